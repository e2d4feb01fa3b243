"""The routes about nodes and their cluster: state, readiness, members, backups and comparison."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

import cqueue
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.node import ipc
from cqueue.server.node.config import Settings
from cqueue.server.node.ipc import REFUSED, UNKNOWN, Failure, Order
from cqueue.server.raft import snapshots
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.serving.app import create_app
from tests.server.raft import images
from tests.server.web.stand_in_replica import EQUAL, READY, StandInReplica
from tests.server.web.web import Web


def test_cluster_shows_the_node_and_its_members(web: Web) -> None:
    """`/readyz` has the reason why a node is not ready, this route does not."""
    reply = web.send("GET", "/cluster")
    assert reply.status == 200
    assert reply.json == {
        "node": "127.0.0.1:3000",
        "role": "leader",
        "leader": "127.0.0.1:3000",
        "term": 3,
        "commit_index": 7,
        "applied_index": 7,
        "members": [{"id": "127.0.0.1:3000", "state": "self"}],
        "mode": "memory",
        "level": LEVEL,
        "level_max": LEVEL,
        "change": None,
        "consumers_waiting": 0,
        "accepts_jobs": True,
        "disk_low": False,
        "clock_offset_seconds": None,
        "last_index": 8,
        "last_term": 3,
        "origin": "",
        "time": "1970-01-01T00:00:00.000Z",
        "differing": [],
    }


@pytest.mark.parametrize("path", ["/readyz", "/healthz"])
def test_a_node_is_ready_unless_the_replica_reports_a_reason(web: Web, path: str) -> None:
    """Then it is 503 with that reason."""
    reply = web.send("GET", path)
    assert (reply.status, reply.json) == (200, {"status": "ready"})
    web.replica.status = msgspec.structs.replace(READY, leader=None, not_ready="some reason")
    reply = web.send("GET", path)
    assert (reply.status, reply.json["code"], reply.json["detail"]) == (503, "not_ready", "some reason")
    assert reply.headers["Retry-After"] == "1"


def test_a_node_whose_replica_is_silent_soon_says_that_it_is_not_ready(
    link: ReplicaLink, own_replica: StandInReplica, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """Health checks give up long before the request timeout."""
    monkeypatch.setattr("cqueue.server.web.routes.cluster.READY_S_MAX", 0.01)
    own_replica.silent = True
    answer = create_app(link, Settings(body_bytes_max=1024)).test_client().get("/readyz")
    assert (answer.status_code, answer.get_json(force=True)["code"]) == (503, "not_ready")
    assert answer.get_json(force=True)["detail"] == wording


def test_a_web_process_is_alive_even_if_its_replica_is_silent(web: Web) -> None:
    """Liveness does not depend on the replica."""
    web.replica.silent = True
    reply = web.send("GET", "/livez")
    assert (reply.status, reply.json) == (200, {"status": "alive"})


@pytest.mark.parametrize("path", ["/readyz", "/healthz"])
def test_a_stopping_node_is_not_ready(link: ReplicaLink, path: str) -> None:
    """503 shutting_down, so that load balancers choose another node."""
    client = create_app(link, Settings(body_bytes_max=1024)).test_client()
    assert client.get(path).status_code == 200
    link.drain()
    answer = client.get(path)
    assert (answer.status_code, answer.get_json(force=True)["code"]) == (503, "shutting_down")
    assert answer.headers["Retry-After"] == "1"


def test_the_root_lists_the_routes(web: Web) -> None:
    """For people who open the address in a browser."""
    greeting = web.send("GET", "/").json
    assert (greeting["name"], greeting["version"]) == ("cqueue", cqueue.__version__)
    assert {"PUT /jobs/enqueue", "POST /jobs/{id}/conclude", "GET /jobs/stats"} <= set(greeting["routes"])


# -- the routes that change the cluster ------------------------------------------------------------


NODE = "10.0.0.4:4000"


@pytest.mark.parametrize(
    ("method", "path", "sent", "order"),
    [
        ("POST", "/cluster/members", {"id": NODE}, Order("add", NODE, 120_000)),
        ("POST", "/cluster/members", {"id": "[::1]:4000", "wait": 2.5}, Order("add", "[::1]:4000", 2_500)),
        ("DELETE", f"/cluster/members/{NODE}", None, Order("remove", NODE)),
        ("DELETE", "/cluster/members/%5B%3A%3A1%5D%3A4000", None, Order("remove", "[::1]:4000")),
        ("POST", "/cluster/transfer", {"to": NODE}, Order("transfer", NODE)),
        ("POST", "/cluster/transfer", None, Order("transfer")),
        ("POST", "/cluster/bootstrap", {"force": True}, Order("bootstrap")),
        ("POST", "/cluster/bootstrap", {"force": True, "members": [NODE]}, Order("bootstrap", members=[NODE])),
    ],
)
def test_a_membership_change_is_forwarded_to_the_replica(
    web: Web, method: str, path: str, sent: Any, order: Order
) -> None:
    """As one order. The response has the members and the leader after the change."""
    reply = web.send(method, path, sent)
    assert (reply.status, reply.json) == (200, {"members": ["127.0.0.1:4001"], "leader": None})
    assert web.replica.orders == [order]


@pytest.mark.parametrize(
    ("path", "sent", "pointer"),
    [
        ("/cluster/members", None, "/id"),
        ("/cluster/members", {"id": "nowhere"}, "/id"),
        ("/cluster/members", {"id": "host:70000"}, "/id"),
        ("/cluster/members", {"id": NODE, "wait": 0}, "/wait"),
        ("/cluster/members", {"id": NODE, "wait": 3601}, "/wait"),
        ("/cluster/members", {"id": NODE, "voter": True}, "/voter"),
        ("/cluster/transfer", {"to": "nowhere"}, "/to"),
        ("/cluster/bootstrap", None, "/force"),
        ("/cluster/bootstrap", {"force": False}, "/force"),
        ("/cluster/bootstrap", {"force": True, "members": [NODE, "x"]}, "/members/1"),
    ],
)
def test_an_invalid_field_is_refused_and_nothing_is_ordered(web: Web, path: str, sent: Any, pointer: str) -> None:
    """422 with a pointer to the field."""
    reply = web.send("POST", path, sent)
    assert (reply.status, reply.json["code"], reply.json["pointer"]) == (422, "invalid_field", pointer)
    assert web.replica.orders == []


@pytest.mark.parametrize(
    ("code", "status", "retry_after"),
    [
        ("change_in_progress", 409, "1"),
        ("last_member", 409, None),
        ("leader_known", 409, None),
        ("no_cluster", 409, None),
        ("no_majority", 409, None),
        ("not_caught_up", 409, None),
        ("not_found", 404, None),
    ],
)
def test_a_refusal_has_retry_after_only_if_a_retry_may_succeed(
    web: Web, code: str, status: int, retry_after: str | None
) -> None:
    """Another change in progress ends by itself; the other reasons do not."""
    web.replica.failure = REFUSED, Failure(code, "why", 0)
    reply = web.send("POST", "/cluster/transfer")
    assert (reply.status, reply.json["code"], reply.headers.get("Retry-After")) == (status, code, retry_after)


def test_an_order_with_an_unknown_outcome_is_answered_504(web: Web) -> None:
    """The client may send it again."""
    web.replica.failure = UNKNOWN, Failure("outcome_unknown", "the leader did not say")
    assert web.send("POST", "/cluster/members", {"id": NODE}).status == 504


# -- `GET /cluster/backup` and `POST /cluster/verify` ----------------------------------------------


def test_a_backup_is_a_snapshot_of_the_state(web: Web) -> None:
    """The headers have its log index, its size and a file name."""
    for _ in range(3):
        web.given_jobs(payload="x" * 200_000)
    reply = web.send("GET", "/cluster/backup")
    assert reply.status == 200
    assert reply.headers["Content-Type"] == "application/octet-stream"
    assert reply.headers["Content-Length"] == str(len(reply.body))
    assert reply.headers["Content-Disposition"] == f'attachment; filename="cqueue-{reply.index}.backup"'
    index, _, state = images.decode(reply.body)
    assert index == reply.index == 3
    assert StateMachine.restore(state).state.queues["default"].counts["QUEUED"] == 3


def test_a_backup_is_linearizable_unless_it_may_be_stale(web: Web) -> None:
    """A linearizable query precedes it. `?consistency=stale` omits that, and `min_index` waits for an index."""
    for query, kinds in (
        ("", [ipc.QUERY, ipc.BACKUP]),
        ("?consistency=stale", [ipc.BACKUP]),
        ("?consistency=stale&min_index=0", [ipc.AWAIT, ipc.BACKUP]),
    ):
        web.replica.kinds.clear()
        assert web.send("GET", f"/cluster/backup{query}").status == 200
        assert web.replica.kinds == kinds


def test_a_connection_stays_usable_after_a_backup(web: Web) -> None:
    """Keep-alive also works after a file."""
    for _ in range(3):
        assert web.send("GET", "/cluster/backup").status == 200
        assert web.send("GET", "/jobs/stats").status == 200


@pytest.mark.parametrize("code", ["busy", "backup_failed", "no_leader"])
def test_a_failed_backup_is_answered_503(web: Web, replica: StandInReplica, code: str) -> None:
    """With the replica's reason and Retry-After."""
    replica.failure = (ipc.UNAVAILABLE, ipc.Failure(code, "because"))
    reply = web.send("GET", "/cluster/backup?consistency=stale")
    assert (reply.status, reply.json["code"], reply.json["detail"]) == (503, code, "because")
    assert int(reply.headers["Retry-After"]) > 0


def test_head_of_a_backup_returns_its_size(web: Web) -> None:
    """HEAD has the headers of GET, without the body."""
    reply = web.send("HEAD", "/cluster/backup")
    assert (reply.status, reply.body) == (200, b"")
    assert int(reply.headers["Content-Length"]) > snapshots.HEADER_BYTES


def test_a_comparison_has_a_result_for_each_member(web: Web, replica: StandInReplica) -> None:
    """200 whether the members are equal or differ."""
    reply = web.send("POST", "/cluster/verify")
    assert reply.status == 200
    assert reply.json == {
        "index": 7,
        "result": "equal",
        "members": [{"id": "127.0.0.1:3000", "state": "equal", "digest": "ab" * 32}],
    }
    replica.verdict = ipc.Verdict(7, "differ", [*EQUAL.members, ipc.MemberDigest("b:1", "differs", "00")])
    assert web.send("POST", "/cluster/verify", {"wait": 1.5}).json["result"] == "differ"


@pytest.mark.parametrize("body", [{"wait": -1}, {"wait": 601}, {"wait": "1"}, {"time": 1}])
def test_an_invalid_field_of_a_comparison_is_refused(web: Web, body: object) -> None:
    """422 with a pointer to the field."""
    reply = web.send("POST", "/cluster/verify", body)
    assert (reply.status, reply.json["code"]) == (422, "invalid_field")
    assert reply.json["pointer"] in {"/wait", "/time"}


@pytest.mark.parametrize(("method", "path"), [("GET", "/cluster/backup?x=1"), ("POST", "/cluster/verify?wait=1")])
def test_unknown_parameters_are_refused(web: Web, method: str, path: str) -> None:
    """422 invalid_field."""
    reply = web.send(method, path)
    assert (reply.status, reply.json["code"]) == (422, "invalid_field")
