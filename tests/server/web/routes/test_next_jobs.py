"""The field `next`: a request settles jobs and gets the next ones."""

from __future__ import annotations

import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from werkzeug.test import Client

from cqueue.server.node import ipc
from cqueue.server.node.ipc import Failure
from cqueue.server.web.replica.link import ReplicaLink
from tests.server.web.conftest import given_app
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import ANSWER_S, Reply, Web, counts
from tests.support import eventually

UNKNOWN = ipc.UNKNOWN, Failure("outcome_unknown", "who knows")
NO_LEADER = ipc.UNAVAILABLE, Failure("no_leader", "election", 1)


def refusal(reply: Reply) -> tuple[int, str]:
    """The status and code of a problem."""
    return reply.status, reply.json["code"]


@pytest.mark.parametrize(
    ("path", "status", "next_id"),
    [
        ("/jobs/1/conclude", "CONCLUDED", 2),
        ("/jobs/conclude/1", "CONCLUDED", 2),
        ("/jobs/1/fail", "SCHEDULED", 2),
        ("/jobs/1/release", "QUEUED", 1),
    ],
)
def test_a_request_settles_a_job_and_gets_the_next_one(web: Web, path: str, status: str, next_id: int) -> None:
    """Both jobs are as in the responses of the separate calls. A released job is the next one again."""
    web.given_jobs(2)
    token = web.send("POST", "/jobs/dequeue").json["lease_token"]
    reply = web.send("POST", path, {"lease_token": token, "next": {"lease_seconds": 60}}, consumer_id="mailer-1")
    assert reply.status == 200
    assert (reply.json["job"]["id"], reply.json["job"]["status"]) == (1, status)
    found = reply.json["next"]
    assert (found["id"], found["consumer"], found["lease_token"]) == (next_id, "mailer-1", token + 1)
    read = web.send("GET", f"/jobs/{next_id}").json
    assert found == {name: value for name, value in read.items() if name != "tries"}  # Only reads show the tries.


def test_without_a_job_next_is_null_or_an_empty_list(web: Web) -> None:
    """A list if the request has `count`."""
    web.given_jobs(4)
    web.send("POST", "/jobs/dequeue", {"count": 2})
    assert [job["id"] for job in web.send("POST", "/jobs/1/conclude", {"next": {"count": 5}}).json["next"]] == [3, 4]
    assert web.send("POST", "/jobs/2/conclude", {"next": {"count": 5}}).json["next"] == []
    assert web.send("POST", "/jobs/3/conclude", {"next": {}}).json["next"] is None


def test_many_jobs_are_settled_independently(web: Web) -> None:
    """The next job is handed out, whatever the outcomes are."""
    web.given_jobs(3)
    web.send("POST", "/jobs/dequeue")
    reply = web.send("POST", "/jobs/conclude", {"ids": [1, 2], "next": {}})
    assert reply.json["results"] == [{"id": 1, "status": "CONCLUDED"}, {"id": 2, "code": "not_in_progress"}]
    assert reply.json["next"]["id"] == 2
    reply = web.send("POST", "/jobs/fail", {"jobs": [{"id": 1}], "next": {"count": 1}})
    assert reply.json["results"] == [{"id": 1, "code": "not_in_progress"}]
    assert [job["id"] for job in reply.json["next"]] == [3]


def test_a_settled_job_that_is_no_longer_kept_is_a_result(web: Web) -> None:
    """With its id and status, as without `next`."""
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue")
    web.send("POST", "/jobs/1/conclude", {}, idempotency_key="k")
    web.send("POST", "/jobs/1/purge")
    reply = web.send("POST", "/jobs/1/conclude", {"next": {}}, idempotency_key="k").json
    assert (reply["job"], reply["next"]["id"]) == ({"id": 1, "status": "CONCLUDED"}, 2)


# -- refusals ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("key", [{}, {"idempotency_key": "k"}], ids=["without a key", "with a key"])
def test_a_refusal_releases_the_jobs_that_were_handed_out(web: Web, key: dict[str, str]) -> None:
    """The response is the problem, and the next consumer gets the job as its first attempt."""
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue")
    reply = web.send("POST", "/jobs/1/conclude", {"lease_token": 9, "next": {}}, **key)
    assert refusal(reply) == (409, "lease_lost")
    eventually(lambda: counts(web) == (1, 1))
    job = web.send("POST", "/jobs/dequeue").json
    assert (job["id"], job["attempt"]) == (2, 1)


def test_a_refusal_ends_the_wait_for_the_next_job(web: Web, replica: StandInReplica) -> None:
    """The response comes at once, and a later job is for others."""
    assert refusal(web.send("POST", "/jobs/7/conclude", {"next": {"wait": 60}})) == (404, "not_found")
    eventually(lambda: replica.parked == 0)
    web.given_jobs()
    assert counts(web) == (1, 0)


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        ({"next": 7}, "/next"),
        ({"next": {"queu": "a"}}, "/next/queu"),
        ({"next": {"queue": "a/b"}}, "/next/queue"),
        ({"next": {"queues": {"a": 0}}}, "/next/queues/a"),
        ({"next": {"queue": "a", "queues": ["b"]}}, "/next/queues"),
        ({"next": {"types": ["\n"]}}, "/next/types/0"),
        ({"next": {"tags": {"a:b": ""}}}, "/next/tags/a:b"),
        ({"next": {"count": 0}}, "/next/count"),
    ],
)
def test_an_invalid_field_settles_nothing(web: Web, body: dict[str, Any], pointer: str) -> None:
    """422 with a pointer into `next`."""
    web.given_job_in_progress()
    for path, more in (("/jobs/1/conclude", {}), ("/jobs/conclude", {"ids": [1]})):
        reply = web.send("POST", path, body | more)
        assert (*refusal(reply), reply.json["pointer"]) == (422, "invalid_field", pointer)
    assert counts(web) == (0, 1)


@pytest.mark.parametrize("verb", ["extend", "end-lease", "progress", "cancel", "redrive", "purge", "update"])
def test_other_calls_have_no_such_field(web: Web, verb: str) -> None:
    """Their caller still holds the job, or is no consumer."""
    for path, more in ((f"/jobs/1/{verb}", {}), (f"/jobs/{verb}", {"ids": [1]})):
        reply = web.send("POST", path, more | {"next": {}})
        assert (*refusal(reply), reply.json["pointer"]) == (422, "invalid_field", "/next")


# -- waiting ----------------------------------------------------------------------------------------


def test_the_request_waits_for_the_next_job(web: Web, replica: StandInReplica) -> None:
    """The other job is settled at once. The header `Prefer` works, too."""
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue", {"count": 2})
    with ThreadPoolExecutor(2) as threads:
        first = threads.submit(web.send, "POST", "/jobs/1/conclude", {"next": {"wait": 60}}, consumer_id="a")
        eventually(lambda: replica.parked == 1)
        second = threads.submit(web.send, "POST", "/jobs/2/conclude", {"next": {}}, consumer_id="b", prefer="wait=60")
        eventually(lambda: replica.parked == 2)
        assert counts(web) == (0, 0)
        web.given_jobs(2)
        replies = [first.result(ANSWER_S), second.result(ANSWER_S)]
    assert [(reply.json["job"]["id"], reply.json["next"]["consumer"]) for reply in replies] == [(1, "a"), (2, "b")]
    assert [reply.headers.get("Preference-Applied") for reply in replies] == [None, "wait=60"]
    assert replies[0].index > 4


def test_a_client_that_disconnects_while_it_waits_gets_no_job(web: Web, replica: StandInReplica) -> None:
    """Its job stays concluded, and the next one is for others."""
    web.given_job_in_progress()
    body = b'{"next":{"wait":60}}'
    with socket.create_connection(("127.0.0.1", web.port), timeout=ANSWER_S) as connection:
        head = f"POST /jobs/1/conclude HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
        connection.sendall(head.encode() + body)
        eventually(lambda: replica.parked == 1)
    eventually(lambda: replica.parked == 0)
    web.given_jobs()
    assert counts(web) == (1, 0)
    assert web.send("GET", "/jobs/1").json["status"] == "CONCLUDED"


def test_a_stopping_node_answers_with_the_settled_job(own_web: Web) -> None:
    """SIGTERM ends the wait for the next one."""
    own_web.given_job_in_progress()
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(own_web.send, "POST", "/jobs/1/conclude", {"next": {"wait": 60}})
        eventually(lambda: own_web.replica.parked == 1)
        own_web.process.send_signal(signal.SIGTERM)
        reply = waiting.result(ANSWER_S).json
    assert (reply["job"]["status"], reply["next"]) == ("CONCLUDED", None)
    assert own_web.process.wait(ANSWER_S) == 0


# -- one of the two operations fails ------------------------------------------------------------------


@pytest.mark.parametrize("failure", [UNKNOWN, NO_LEADER], ids=["unknown", "no leader"])
def test_if_only_the_next_job_cannot_be_had_there_is_none(
    web: Web, replica: StandInReplica, failure: tuple[int, Failure]
) -> None:
    """The response tells that the other job is settled."""
    web.given_job_in_progress()
    replica.failure_after, replica.failure = 1, failure
    reply = web.send("POST", "/jobs/1/fail", {"next": {"wait": 60}})
    assert reply.status == 200
    assert (reply.json["job"]["status"], reply.json["next"]) == ("SCHEDULED", None)


def test_if_the_job_was_not_settled_the_response_is_that_problem(web: Web, replica: StandInReplica) -> None:
    """503 with Retry-After: nothing was done."""
    web.given_job_in_progress()
    replica.failure = NO_LEADER
    reply = web.send("POST", "/jobs/1/conclude", {"next": {}})
    assert (*refusal(reply), reply.headers["Retry-After"]) == (503, "no_leader", "1")


def test_an_overloaded_node_settles_jobs_and_hands_out_none(monkeypatch: pytest.MonkeyPatch) -> None:
    """As with separate requests: those about held jobs are refused last."""
    with given_app() as app:
        client = Client(app)
        client.put("/jobs/enqueue", json=[{}, {}])
        client.post("/jobs/dequeue").get_data()
        monkeypatch.setattr(ReplicaLink, "is_behind", lambda _link, factor=1: factor == 1)
        reply = client.post("/jobs/1/conclude", json={"next": {"wait": 60}}).json
        assert reply is not None
        assert (reply["job"]["status"], reply["next"]) == ("CONCLUDED", None)


# -- idempotency keys ---------------------------------------------------------------------------------


@pytest.mark.parametrize("path", ["/jobs/1/conclude", "/jobs/1/fail", "/jobs/1/release"])
def test_a_repeated_request_with_a_key_gets_the_same_jobs(web: Web, path: str) -> None:
    """Nothing is done a second time."""
    web.given_jobs(3)
    web.send("POST", "/jobs/dequeue")
    body = {"lease_token": 1, "next": {"types": ["NOT_TIME_CRITICAL"], "count": 1}}
    first = web.send("POST", path, body, idempotency_key="k")
    after = counts(web)
    again = web.send("POST", path, body, idempotency_key="k")
    assert again.json["next"] == first.json["next"] != []
    assert again.json["job"]["id"] == 1
    assert counts(web) == after
    assert refusal(web.send("POST", path, body | {"next": {}}, idempotency_key="k")) == (422, "key_reused")


@pytest.mark.parametrize("done", [0, 1])
def test_a_repeated_request_with_a_key_does_what_is_missing(web: Web, replica: StandInReplica, done: int) -> None:
    """504 first, with or without the job settled. The repeated request settles it once, and gets the next one."""
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue")
    replica.failure_after, replica.failure = done, UNKNOWN
    assert refusal(web.send("POST", "/jobs/1/fail", {"next": {}}, idempotency_key="k")) == (504, "outcome_unknown")
    replica.failure = None
    reply = web.send("POST", "/jobs/1/fail", {"next": {}}, idempotency_key="k").json
    assert (reply["job"]["id"], reply["job"]["attempt"], reply["next"]["id"]) == (1, 1, 2)
    assert counts(web) == (0, 1)


def test_a_key_without_the_field_next_is_that_of_the_first_operation(web: Web) -> None:
    """A client may add `next` when it repeats a request."""
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue")
    settled = web.send("POST", "/jobs/1/release", {}, idempotency_key="k").json
    reply = web.send("POST", "/jobs/1/release", {"next": {}}, idempotency_key="k").json
    assert (reply["job"]["id"], reply["next"]["id"]) == (settled["id"], 1)


def test_a_job_with_an_unfit_payload_enqueues_no_jobs(web: Web) -> None:
    """A node of 2.0 would not store that mark, and the leader removes it only from a plain release."""
    web.given_jobs(1)
    token = web.send("POST", "/jobs/dequeue").json["lease_token"]
    body = {"lease_token": token, "parked": "unknown argument", "unfit_payload": True, "enqueue": [{}]}
    reply = web.send("POST", "/jobs/1/release", body)
    assert (reply.json["pointer"], counts(web)) == ("/unfit_payload", (0, 1))
