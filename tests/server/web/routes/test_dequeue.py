"""Dequeue over HTTP: order, leases, single jobs and batches, filters, waiting, and jobs that did not arrive."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

import pytest

from cqueue.server.core.types import constants
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.stream.client import StreamClient
from tests.server.web.web import Web, counts
from tests.support import eventually


def _ms(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1000)


def test_dequeue_returns_the_job(web: Web) -> None:
    """200 with the index, and only the fields that apply to the job."""
    web.send("PUT", "/jobs/enqueue", {"type": "MAIL", "payload": {"to": "a"}})
    reply = web.send("POST", "/jobs/dequeue")
    job = reply.json
    assert reply.status == 200
    assert reply.index == 2
    created_at, expires_at = job.pop("created_at"), job.pop("lease_expires_at")
    assert job == {
        "id": 1,
        "type": "MAIL",
        "status": "IN_PROGRESS",
        "queue": "default",
        "priority": 500,
        "payload": {"to": "a"},
        "attempt": 1,
        "max_attempts": 5,
        "lease_token": 1,
    }
    assert created_at.endswith("Z")
    assert len(created_at) == len("2026-01-02T03:04:05.678Z")
    assert _ms(expires_at) == web.replica.machine.now_ms + constants.LEASE_MS_DEFAULT


def test_a_dequeue_from_an_empty_queue_is_answered_204(web: Web) -> None:
    """Without a body: it is not an error."""
    reply = web.send("POST", "/jobs/dequeue")
    assert (reply.status, reply.body, reply.index) == (204, b"", 1)
    assert "Content-Type" not in reply.headers


def test_an_expired_lease_returns_the_job_to_its_queue(web: Web, replica: StandInReplica) -> None:
    """After the time that the consumer requested; the next attempt has a new token."""
    job = web.given_job_in_progress(lease_seconds=2)
    assert _ms(job["lease_expires_at"]) == replica.machine.now_ms + 2_000
    replica.clock_ahead_ms += 2_000
    again = web.send("POST", "/jobs/dequeue").json
    assert (again["id"], again["attempt"], again["lease_token"]) == (1, 2, 2)


@pytest.mark.parametrize("name", ["worker-1", "a b", "n" * constants.CONSUMER_CHARS_MAX])
def test_a_job_shows_the_name_of_its_consumer(web: Web, name: str) -> None:
    """If the consumer sends `Consumer-Id`."""
    web.given_jobs()
    assert web.send("POST", "/jobs/dequeue", consumer_id=name).json["consumer"] == name


def test_a_consumers_name_may_be_unicode(web: Web) -> None:
    """The header is decoded as UTF-8."""
    web.given_jobs()
    headers = {"Consumer-Id": "zoë".encode().decode("latin-1")}
    assert web.request("POST", "/jobs/dequeue", None, headers).json["consumer"] == "zoë"


def test_a_dequeue_with_a_count_returns_a_list(web: Web) -> None:
    """It has up to `count` jobs, in the order of the queue; also for a count of 1."""
    web.given_jobs(5)
    assert [job["id"] for job in web.send("POST", "/jobs/dequeue", {"count": 3}).json["jobs"]] == [1, 2, 3]
    assert [job["id"] for job in web.send("POST", "/jobs/dequeue", {"count": 1}).json["jobs"]] == [4]
    assert [job["id"] for job in web.send("POST", "/jobs/dequeue", {"count": 1000}).json["jobs"]] == [5]


def test_a_dequeue_with_a_count_from_an_empty_queue_returns_an_empty_list(web: Web) -> None:
    """200, so that a loop over the jobs needs no special case."""
    reply = web.send("POST", "/jobs/dequeue", {"count": 10})
    assert (reply.status, reply.json) == (200, {"jobs": []})


@pytest.mark.parametrize("fields", [{"wait": 0.05}, {"wait": 0}, {"wait": 0.0}])
def test_a_wait_without_a_new_job_is_answered_204(web: Web, fields: dict[str, float]) -> None:
    """With a `count` it returns an empty list."""
    assert web.send("POST", "/jobs/dequeue", fields).status == 204
    assert web.send("POST", "/jobs/dequeue", fields | {"count": 2}).json == {"jobs": []}


def test_waiting_consumers_get_new_jobs(web: Web, replica: StandInReplica) -> None:
    """Several consumers wait on one worker, and each gets a different job."""
    with ThreadPoolExecutor(4) as threads:
        waiting = [threads.submit(web.send, "POST", "/jobs/dequeue", {"wait": 60}) for _ in range(4)]
        eventually(lambda: replica.parked == 4)
        web.given_jobs(4)
        assert sorted(reply.result().json["id"] for reply in waiting) == [1, 2, 3, 4]


def test_queues_are_served_in_the_order_given(web: Web) -> None:
    """The next queue only if those before it are empty. Without a name the queue is `default`."""
    for queue in ("b", "a", "default", "a"):
        web.given_jobs(queue=queue)
    assert web.send("POST", "/jobs/dequeue").json["queue"] == "default"
    assert web.send("POST", "/jobs/dequeue").status == 204
    jobs = web.send("POST", "/jobs/dequeue", {"queues": ["a", "b", "a"], "count": 9}).json["jobs"]
    assert [job["id"] for job in jobs] == [2, 4, 1]


def test_a_single_queue_may_be_named_in_either_field(web: Web) -> None:
    """`queue` is short for `queues` with one name."""
    web.given_jobs(2, queue="a")
    assert web.send("POST", "/jobs/dequeue", {"queue": "a"}).json["id"] == 1
    assert web.send("POST", "/jobs/dequeue", {"queues": ["a"]}).json["id"] == 2


@pytest.mark.parametrize(
    ("wish", "ids"),
    [
        ({"type": "A"}, [1, 4]),
        ({"types": ["A", "B"]}, [1, 2, 4]),
        ({"types": ["C"]}, []),
        ({"tags": {"to": "ada"}}, [2, 3]),
        ({"tags": {"to": "ada", "from": "bob"}}, [3]),
        ({"type": "B", "tags": {"to": "ada"}}, [2]),
        ({"tags": {}}, [1, 2, 3, 4]),
    ],
)
def test_a_dequeue_may_be_limited_to_types_and_tags(web: Web, wish: dict[str, object], ids: list[int]) -> None:
    """Other jobs stay in the queue."""
    web.given_jobs(type="A")
    web.given_jobs(type="B", tags={"to": "ada"})
    web.given_jobs(tags={"to": "ada", "from": "bob"})
    web.given_jobs(type="A")
    jobs = web.send("POST", "/jobs/dequeue", wish | {"count": 9}).json["jobs"]
    assert [job["id"] for job in jobs] == ids
    assert web.send("GET", "/jobs/stats").json["jobs"]["QUEUED"] == 4 - len(ids)


@pytest.mark.parametrize(
    ("prefer", "applied"),
    [
        ("wait=0", "wait=0"),
        ("respond-async, wait=1", "wait=1"),
        ('WAIT = "1"; x=y', "wait=1"),
        ("wait=99", "wait=60"),
        ("handling=strict", None),
        ("await=1", None),
        ("wait=-1", None),
        ("wait=x", None),
    ],
)
def test_the_header_prefer_can_set_the_wait(web: Web, prefer: str, applied: str | None) -> None:
    """RFC 7240: the response confirms a valid preference; others are ignored."""
    web.given_jobs()
    reply = web.send("POST", "/jobs/dequeue", None, Prefer=prefer)
    assert (reply.status, reply.headers.get("Preference-Applied")) == (200, applied)


def test_the_body_takes_precedence_over_a_preference(web: Web) -> None:
    """If both have `wait`, the response does not confirm the preference."""
    reply = web.send("POST", "/jobs/dequeue", {"wait": 0}, Prefer="wait=60")
    assert (reply.status, "Preference-Applied" in reply.headers) == (204, False)


# -- the default wait of a queue -----------------------------------------------------------------------


def test_a_queue_can_let_its_consumers_wait(web: Web, replica: StandInReplica) -> None:
    """If neither the body nor `Prefer` says how long. The first queue decides."""
    web.send("PATCH", "/queues/slow", {"wait_seconds": 60})
    assert web.send("POST", "/jobs/dequeue", {"queue": "slow", "wait": 0}).status == 204
    assert web.send("POST", "/jobs/dequeue", {"queue": "slow"}, Prefer="wait=0").status == 204
    assert web.send("POST", "/jobs/dequeue", {"queues": ["default", "slow"]}).status == 204
    with ThreadPoolExecutor(2) as threads:
        one = threads.submit(web.send, "POST", "/jobs/dequeue", {"queues": ["slow", "default"]})
        many = threads.submit(web.send, "POST", "/jobs/dequeue", {"queue": "slow", "count": 2}, idempotency_key="k")
        eventually(lambda: replica.parked == 2)
        web.given_jobs(queue="slow")
        web.given_jobs(queue="slow")
        assert sorted((one.result().json["id"], many.result().json["jobs"][0]["id"])) == [1, 2]
    web.given_jobs(queue="slow")
    assert web.send("POST", "/jobs/dequeue", {"queue": "slow"}).json["id"] == 3


def test_the_default_wait_applies_to_the_next_job(web: Web, replica: StandInReplica) -> None:
    """That is the field `next` of a conclude."""
    web.send("PATCH", "/queues/default", {"wait_seconds": 60})
    web.given_job_in_progress()
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(web.send, "POST", "/jobs/1/conclude", {"next": {}})
        eventually(lambda: replica.parked == 1)
        web.given_jobs()
        assert waiting.result().json["next"]["id"] == 2
    assert web.send("POST", "/jobs/9/conclude", {"next": {}}).json["code"] == "not_found"


def test_a_client_that_disconnects_during_the_default_wait_gets_no_job(web: Web, replica: StandInReplica) -> None:
    """As with a `wait` of its own."""
    web.send("PATCH", "/queues/default", {"wait_seconds": 60})
    with socket.create_connection(("127.0.0.1", web.port)) as connection:
        connection.sendall(b"POST /jobs/dequeue HTTP/1.1\r\nHost: x\r\n\r\n")
        eventually(lambda: replica.parked == 1)
    eventually(lambda: replica.parked == 0)
    web.given_jobs()
    assert web.send("GET", "/jobs/1").json["status"] == "QUEUED"


# -- the header `Dequeue-Key` ----------------------------------------------------------------------


def test_a_repeated_dequeue_gets_the_jobs_of_the_lost_answer(web: Web) -> None:
    """Those of an answer that arrived stay leased."""
    web.given_jobs(3)
    seen = web.send("POST", "/jobs/dequeue", dequeue_key="b7.1.0")
    lost = web.send("POST", "/jobs/dequeue", dequeue_key=f"b7.2.{seen.index}")

    again = web.send("POST", "/jobs/dequeue", dequeue_key=f"b7.3.{seen.index}")

    assert (seen.json["id"], lost.json["id"], again.json["id"]) == (1, 2, 2)
    assert again.json["attempt"] == 1


@pytest.mark.parametrize("with_key", [{}, {"idempotency_key": "k"}])
def test_the_next_job_can_be_taken_again(web: Web, with_key: dict[str, str]) -> None:
    """Even if the request that settles a job has a key of its own."""
    web.given_jobs(3)
    token = web.send("POST", "/jobs/dequeue").json["lease_token"]
    body = {"lease_token": token, "next": {"count": 2}}
    web.send("POST", "/jobs/1/conclude", body, dequeue_key="b7.1.0", **with_key)

    again = web.send("POST", "/jobs/1/conclude", body, dequeue_key="b7.2.0", **with_key)

    assert [(job["id"], job["attempt"]) for job in again.json["next"]] == [(2, 1), (3, 1)]


def test_a_dequeue_of_no_jobs_returns_those_that_were_lost(web: Web) -> None:
    """It does not wait for others."""
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue", {"count": 2}, dequeue_key="b7.1.0")

    reply = web.send("POST", "/jobs/dequeue", {"count": 0, "wait": 60}, dequeue_key="b7.2.0")

    assert (reply.status, reply.json) == (200, {"jobs": []})
    assert counts(web) == (2, 0)


@pytest.mark.parametrize(
    ("body", "headers", "pointer"),
    [
        ({}, {"dequeue_key": "b7"}, None),
        ({}, {"dequeue_key": "b 7.1.0"}, None),
        ({}, {"dequeue_key": f"b7.{10**15}.0"}, None),
        ({}, {"dequeue_key": "b7.1.0", "idempotency_key": "k l"}, None),
        ({"count": 0}, {}, "/count"),
    ],
)
def test_a_wrong_key_is_refused(web: Web, body: Any, headers: dict[str, str], pointer: str | None) -> None:
    """So is a dequeue of no jobs without one."""
    reply = web.send("POST", "/jobs/dequeue", body, **headers)

    assert (reply.status, reply.json["code"], reply.json.get("pointer")) == (422, "invalid_field", pointer)


def test_a_request_that_was_overtaken_gets_no_job(web: Web) -> None:
    """Its client does not wait for it any more."""
    web.given_jobs(1)
    web.send("POST", "/jobs/dequeue", {"count": 0}, dequeue_key="b7.2.0")

    reply = web.send("POST", "/jobs/dequeue", dequeue_key="b7.1.0")

    assert (reply.status, reply.json["code"]) == (422, "key_reused")
    assert counts(web) == (1, 0)


def test_the_next_stream_gets_the_jobs_that_did_not_arrive(web: Web) -> None:
    """Those that arrived stay leased, as those that the client has reported on."""
    web.given_jobs(4)
    with StreamClient(web.port, headers={"Dequeue-Key": "b7.1.0"}) as stream:
        stream.ask("subscribe", {"credit": 1, "grace_seconds": 60})
        for job_id in (1, 2):
            [job] = stream.jobs(1)
            assert job["id"] == job_id
            if job_id == 1:
                stream.ask("conclude", {"jobs": [{"id": 1, "lease_token": job["lease_token"]}]})
        seen_index = web.send("GET", "/jobs/2").index
        stream.ask("subscribe", {"credit": 2, "grace_seconds": 60})
        assert stream.jobs(1)[0]["id"] == 3

        with StreamClient(web.port, headers={"Dequeue-Key": f"b7.2.{seen_index}"}) as again:
            again.ask("subscribe", {"credit": 1})
            [job] = again.jobs(1)

    assert (job["id"], job["attempt"]) == (3, 1)
    assert [web.send("GET", f"/jobs/{job_id}").json["status"] for job_id in (1, 2)] == ["CONCLUDED", "IN_PROGRESS"]
