"""Dependencies between jobs over HTTP: how requests name parents, invalid parents, and how jobs show them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from cqueue.server.core.types import constants
from tests.server.web.callers import Callers, given_secured_app_with_replica
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web


def test_parents_are_named_by_id_or_by_position(web: Web) -> None:
    """Positions in the request count from 0; the job shows only ids."""
    web.given_jobs()
    reply = web.send("PUT", "/jobs/enqueue", [{}, {"depends_on": [{"position": 0}, 1], "on_parent_failure": "block"}])
    assert (reply.status, reply.json) == (201, {"ids": [2, 3]})
    job = web.send("GET", "/jobs/3").json
    assert (job["status"], job["depends_on"], job["on_parent_failure"]) == ("BLOCKED", [2, 1], "block")
    assert "depends_on" not in web.send("GET", "/jobs/2").json
    assert web.send("GET", "/jobs/3/explain").json["waits_for"] == [2, 1]


def test_an_empty_list_of_parents_is_accepted(web: Web) -> None:
    """For clients that always send the field."""
    web.send("PUT", "/jobs/enqueue", {"depends_on": [], "on_parent_failure": "run"})
    assert web.send("GET", "/jobs/1").json["status"] == "QUEUED"


def test_a_blocked_job_shows_when_its_delay_ends(web: Web) -> None:
    """In `run_at`, like a job that is SCHEDULED."""
    web.given_jobs()
    web.send("PUT", "/jobs/enqueue", {"depends_on": [1], "run_at": "2040-01-02T03:04:05Z"})
    assert web.send("GET", "/jobs/2").json["run_at"] == "2040-01-02T03:04:05.000Z"


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        ({"depends_on": [{"position": 0}]}, "/depends_on/0/position"),
        ([{}, {"depends_on": [1, {"position": 1}]}], "/1/depends_on/1/position"),
        ([{"depends_on": [{"position": 1}]}, {}], "/0/depends_on/0/position"),
        ({"depends_on": [{"at": 1}]}, "/depends_on/0/at"),
        ({"depends_on": ["1"]}, "/depends_on/0"),
        ({"depends_on": [0]}, "/depends_on/0"),
        ({"depends_on": 1}, "/depends_on"),
        ({"depends_on": [1] * (constants.PARENTS_MAX + 1)}, "/depends_on"),
        ([{"depends_on": [1] * constants.PARENTS_MAX}] * 51, "/50/depends_on"),
        ({"depends_on": [1], "on_parent_failure": "hope"}, "/on_parent_failure"),
        ({"on_parent_failure": "run"}, "/on_parent_failure"),
    ],
)
def test_invalid_parents_are_refused_with_a_pointer(web: Web, body: Any, pointer: str) -> None:
    """No job of the request is added."""
    reply = web.send("PUT", "/jobs/enqueue", body)
    assert (reply.status, reply.json["code"], reply.json["pointer"]) == (422, "invalid_field", pointer)
    assert web.send("GET", "/jobs/stats").json["total"] == 0


def test_a_job_cannot_depend_on_an_unknown_job(web: Web, wording) -> None:
    """409 with the id of the unknown job; no job of the request is added."""
    reply = web.send("PUT", "/jobs/enqueue", [{}, {"depends_on": [17]}])
    assert (reply.status, reply.json["code"]) == (409, "parent_not_found")
    assert reply.json["detail"] == wording
    assert web.send("GET", "/jobs/stats").json["total"] == 0


def test_parents_are_listed_with_their_results(web: Web) -> None:
    """In pages, because results can be large."""
    web.given_jobs(2)
    web.send("PUT", "/jobs/enqueue", {"depends_on": [2, 1]})
    for job_id in (1, 2):
        web.send("POST", "/jobs/dequeue")
        web.send("POST", f"/jobs/{job_id}/conclude", {"result": job_id})
    answer = web.send("GET", "/jobs/3/parents").json
    assert [job["result"] for job in answer["jobs"]] == [2, 1]
    assert answer["next"] is None
    assert [job["id"] for job in web.send("GET", "/jobs/3/parents?cursor=Mg").json["jobs"]] == [1]
    assert web.send("GET", "/jobs/3/parents?cursor=x").status == 422


def test_a_graph_has_the_connected_jobs_and_their_parents(web: Web) -> None:
    """The graph of a parent includes its children."""
    web.send("PUT", "/jobs/enqueue", [{"type": "a"}, {"type": "b", "depends_on": [{"position": 0}]}])
    graph = web.send("GET", "/jobs/1/graph").json
    assert graph == {
        "id": 1,
        "jobs": [
            {"id": 1, "type": "a", "status": "QUEUED", "queue": "default"},
            {"id": 2, "type": "b", "status": "BLOCKED", "queue": "default", "depends_on": [1]},
        ],
        "complete": True,
    }


def test_a_job_may_depend_only_on_jobs_in_the_callers_queues(own_replica: StandInReplica, tmp_path: Path) -> None:
    """The parents of a permitted job are shown whatever their queue; its graph has only jobs of permitted queues."""
    callers = Callers(tmp_path)
    callers.add("ann", "operator")
    callers.add("bob", "operator", queues=("mail",))
    with given_secured_app_with_replica(callers, own_replica) as secured:
        secured.call("ann", "PUT", "/jobs/enqueue", {"queue": "other", "payload": "theirs"})
        refused = secured.call("bob", "PUT", "/jobs/enqueue", {"queue": "mail", "depends_on": [1]})
        assert refused.json is not None
        assert refused.json["code"] == "parent_not_found"
        secured.call("ann", "PUT", "/jobs/enqueue", {"queue": "mail", "depends_on": [1]})
        assert secured.call("bob", "PUT", "/jobs/enqueue", {"queue": "mail", "depends_on": [2]}).status_code == 201
        parents, graph = (
            secured.call("bob", "GET", "/jobs/2/parents").json,
            secured.call("bob", "GET", "/jobs/2/graph").json,
        )
        assert parents is not None
        assert graph is not None
        assert [job["payload"] for job in parents["jobs"]] == ["theirs"]
        assert [job["id"] for job in graph["jobs"]] == [2, 3]
