"""Update over HTTP: new values for waiting jobs, one by one, many, and by filter."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types import constants
from cqueue.server.node import ipc
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Reply, Web


def _update(web: Web, job_id: int = 1, **changes: Any) -> Reply:
    return web.send("POST", f"/jobs/{job_id}/update", changes)


def _refusal(reply: Reply) -> tuple[int, str]:
    return reply.status, reply.json["code"]


def _priorities(web: Web) -> list[int]:
    return [job["priority"] for job in web.send("GET", "/jobs?limit=1000").json["jobs"]]


@pytest.mark.parametrize(
    ("changes", "shown"),
    [
        ({"priority": 7}, {"priority": 7}),
        ({"payload": {"to": "bob"}}, {"payload": {"to": "bob"}}),
        ({"payload": None}, {"payload": None}),
        ({"tags": {"shop": "south"}}, {"tags": {"shop": "south"}}),
        ({"max_attempts": 9, "backoff": {"seconds": 5}}, {"max_attempts": 9}),
        ({"run_at": "9000-01-02T03:04:05Z"}, {"status": "SCHEDULED", "run_at": "9000-01-02T03:04:05.000Z"}),
        ({"run_at": "2001-01-01T00:00:00Z"}, {"status": "QUEUED"}),
    ],
)
def test_a_waiting_job_gets_the_new_values(web: Web, changes: dict[str, Any], shown: dict[str, Any]) -> None:
    """The response is the job. Other fields stay as they are."""
    web.given_jobs(payload=1, priority=3, tags={"shop": "north", "to": "ada"})
    before = web.send("GET", "/jobs/1").json
    reply = _update(web, **changes)
    assert (reply.status, reply.json) == (200, before | shown)
    assert web.send("GET", "/jobs/1").json == reply.json
    assert web.send("GET", "/jobs/1/history").json["changes"][1]["event"] == "update"


def test_null_gives_a_value_back_to_the_queue(web: Web, replica: StandInReplica) -> None:
    """Then the job follows the settings of its queue, also those that come later."""
    web.given_jobs(lease_seconds=9, max_attempts=9, expires_in_seconds=9, backoff={"kind": "fixed", "seconds": 9})
    job = _update(web, lease_seconds=None, max_attempts=None, expires_in_seconds=None, backoff=None).json
    assert (job["max_attempts"], "expires_at" in job) == (5, False)
    web.send("PATCH", "/queues/default", {"lease_seconds": 60, "max_attempts": 3, "backoff": {"seconds": 0}})
    replica.clock_ahead_ms += 10_000
    assert web.send("POST", "/jobs/dequeue").json["max_attempts"] == 3
    replica.clock_ahead_ms += 50_000
    assert web.send("POST", "/jobs/1/fail").json["status"] == "QUEUED"
    refused = _update(web, priority=None)
    assert (refused.status, refused.json["pointer"]) == (422, "/priority")


def test_a_waiting_job_gets_another_lease(web: Web, replica: StandInReplica) -> None:
    """Its next consumer holds it for that long."""
    web.given_jobs()
    _update(web, lease_seconds=2)
    web.send("POST", "/jobs/dequeue")
    replica.clock_ahead_ms += 2_000
    assert web.send("POST", "/jobs/dequeue").json["attempt"] == 2


def test_an_empty_object_removes_all_tags(web: Web) -> None:
    """And 0 seconds remove the expiry."""
    web.given_jobs(tags={"shop": "north"}, expires_in_seconds=60)
    assert "expires_at" in _update(web, tags={}).json
    job = _update(web, expires_in_seconds=0).json
    assert not {"tags", "expires_at"} & job.keys()


def test_a_delayed_job_runs_now_without_its_delay(web: Web, replica: StandInReplica) -> None:
    """Also one that backs off after a failure. A new delay counts from now."""
    web.given_jobs(delay_seconds=3_600)
    assert _update(web, delay_seconds=0).json["status"] == "QUEUED"
    web.send("POST", "/jobs/dequeue")
    assert web.send("POST", "/jobs/1/fail", {"retry_in_seconds": 3_600}).json["status"] == "SCHEDULED"
    assert _update(web, delay_seconds=10).json["status"] == "SCHEDULED"
    replica.clock_ahead_ms += 10_000
    assert web.send("POST", "/jobs/dequeue").json["attempt"] == 2


def test_a_waiting_job_moves_to_another_queue(web: Web) -> None:
    """Where its attempts count from 0. A filter moves many."""
    web.given_jobs(3, queue="mail")
    web.send("POST", "/jobs/dequeue", {"queue": "mail"})
    web.send("POST", "/jobs/1/fail", {"retry_in_seconds": 0})
    job = _update(web, queue="slow").json
    assert (job["queue"], job["status"], job["attempt"]) == ("slow", "QUEUED", 0)
    wanted = {"filter": {"queue": "mail"}, "changes": {"queue": "slow", "priority": 5}}
    assert web.send("POST", "/jobs/update", wanted).json == {"matched": 2, "done": True}
    assert web.send("POST", "/jobs/dequeue", {"queue": "mail"}).status == 204
    jobs = web.send("POST", "/jobs/dequeue", {"queue": "slow", "count": 9}).json["jobs"]
    assert [job["id"] for job in jobs] == [2, 3, 1]


def test_a_job_that_does_not_wait_is_refused(web: Web) -> None:
    """409, and nothing changes."""
    job = web.given_job_in_progress()
    assert _refusal(_update(web, priority=1)) == (409, "in_progress")
    assert web.send("GET", "/jobs/1").json == job
    web.send("POST", "/jobs/1/conclude")
    assert _refusal(_update(web, priority=1)) == (409, "already_finished")
    web.given_jobs()
    web.send("POST", "/jobs/dequeue")
    web.send("POST", "/jobs/2/fail", {"retry_in_seconds": 0})
    assert _refusal(_update(web, 2, max_attempts=1)) == (409, "attempts_used")
    assert _update(web, 2, max_attempts=2).status == 200
    assert _refusal(_update(web, 7, priority=1)) == (404, "not_found")


def test_many_jobs_get_the_same_values(web: Web) -> None:
    """Each has its own outcome."""
    web.given_jobs(3)
    web.send("POST", "/jobs/dequeue")
    reply = web.send("POST", "/jobs/update", {"ids": [1, 2, 9], "changes": {"priority": 5}})
    assert reply.json["results"] == [
        {"id": 1, "code": "in_progress"},
        {"id": 2, "status": "QUEUED"},
        {"id": 9, "code": "not_found"},
    ]
    assert _priorities(web) == [500, 5, 500]


def test_a_filter_selects_waiting_jobs(web: Web) -> None:
    """Jobs in progress and finished ones do not match."""
    web.given_jobs(4, queue="mail")
    web.given_jobs(queue="mail", delay_seconds=60)
    web.given_jobs()
    web.send("POST", "/jobs/dequeue", {"queue": "mail"})
    web.send("POST", "/jobs/2/cancel")
    wanted = {"filter": {"queue": "mail"}, "changes": {"priority": 5}}
    assert web.send("POST", "/jobs/update", wanted).json == {"matched": 3, "done": True}
    assert _priorities(web) == [500, 500, 5, 5, 5, 500]
    wanted = {"filter": {"status": "SCHEDULED"}, "changes": {"delay_seconds": 0}}
    assert web.send("POST", "/jobs/update", wanted).json == {"matched": 1, "done": True}
    assert web.send("GET", "/jobs/5").json["status"] == "QUEUED"


def test_an_unfinished_update_tells_where_to_continue(web: Web, replica: StandInReplica) -> None:
    """Changed jobs still match the filter, so a repeated request names the last of them."""
    web.given_jobs(constants.PAGE_JOBS_MAX + 2)
    wanted = {"filter": {"queue": "default"}, "changes": {"priority": 5}}
    replica.failure, replica.failure_after = (ipc.UNAVAILABLE, ipc.Failure("no_leader", "election")), 3
    reply = web.send("POST", "/jobs/update", wanted).json
    assert reply == {"matched": constants.PAGE_JOBS_MAX, "done": False, "after": constants.PAGE_JOBS_MAX}
    replica.failure = None
    reply = web.send("POST", "/jobs/update", wanted | {"after": reply["after"]}).json
    assert reply == {"matched": 2, "done": True}
