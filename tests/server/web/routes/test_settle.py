"""Conclude, fail, release, extend, end-lease, progress, cancel, redrive and purge over HTTP: one job, and many."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types import constants
from cqueue.server.web.schemas.settle import VERBS
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import NEEDED, Reply, Web

spellings = pytest.mark.parametrize("path", ["/jobs/conclude/{}", "/jobs/{}/conclude"])


def _refusal(reply: Reply) -> tuple[int, str]:
    return reply.status, reply.json["code"]


@spellings
def test_both_paths_conclude_the_job(web: Web, path: str) -> None:
    """200 with the job, without the fields of its lease."""
    job = web.given_job_in_progress()
    reply = web.send("POST", path.format(job["id"]))
    done = reply.json
    assert reply.status == 200
    assert reply.index == 3
    assert done.pop("finished_at") >= done["created_at"]
    for name in ("lease_token", "lease_expires_at"):
        del job[name]
    assert done == job | {"status": "CONCLUDED"}


@spellings
def test_concluding_twice_changes_nothing(web: Web, path: str) -> None:
    """The second response equals the first one, even if the request has another result."""
    job = web.given_job_in_progress()
    body = {"lease_token": job["lease_token"], "result": [1, None]}
    first = web.send("POST", path.format(1), body)
    assert first.json["result"] == [1, None]
    again = web.send("POST", path.format(1), body | {"result": "other"})
    assert (again.status, again.body) == (200, first.body)


def test_a_null_result_is_shown(web: Web) -> None:
    """Without a result the job has no such field."""
    web.given_job_in_progress()
    assert web.send("POST", "/jobs/1/conclude", {"result": None}).json["result"] is None


@spellings
def test_a_job_without_a_lease_cannot_be_concluded(web: Web, path: str) -> None:
    """409 not_in_progress with the index; the job can still be dequeued."""
    web.given_jobs()
    reply = web.send("POST", path.format(1))
    assert _refusal(reply) == (409, "not_in_progress")
    assert reply.index == 2
    assert web.send("POST", "/jobs/dequeue").json["id"] == 1


@spellings
def test_a_stale_token_is_refused(web: Web, replica: StandInReplica, path: str) -> None:
    """409 lease_lost: another consumer has the job now."""
    stale = web.given_job_in_progress(lease_seconds=1)["lease_token"]
    replica.clock_ahead_ms += 1_000
    fresh = web.send("POST", "/jobs/dequeue").json["lease_token"]
    assert _refusal(web.send("POST", path.format(1), {"lease_token": stale})) == (409, "lease_lost")
    assert web.send("POST", path.format(1), {"lease_token": fresh}).status == 200


@spellings
def test_an_unknown_job_cannot_be_concluded(web: Web, path: str) -> None:
    """404 not_found."""
    assert _refusal(web.send("POST", path.format(7))) == (404, "not_found")
    assert _refusal(web.send("POST", path.format(2**63 - 1))) == (404, "not_found")


def test_a_job_that_is_no_longer_retained_is_gone(web: Web) -> None:
    """410, for a conclude and for a query."""
    web.send("PATCH", "/queues/default", {"retention_jobs": 1})
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue", {"count": 2})
    web.send("POST", "/jobs/conclude", {"ids": [1, 2]})
    assert _refusal(web.send("POST", "/jobs/1/conclude")) == (410, "gone")
    assert _refusal(web.send("GET", "/jobs/1")) == (410, "gone")


def test_jobs_of_a_batch_are_concluded_independently(web: Web) -> None:
    """A status or a code for each id, in the order of the request."""
    web.given_jobs(3)
    web.send("POST", "/jobs/dequeue", {"count": 2})
    reply = web.send("POST", "/jobs/conclude", {"ids": [2, 9, 1, 3, 2]})
    assert reply.status == 200
    assert reply.index == 3
    assert reply.json == {
        "results": [
            {"id": 2, "status": "CONCLUDED"},
            {"id": 9, "code": "not_found"},
            {"id": 1, "status": "CONCLUDED"},
            {"id": 3, "code": "not_in_progress"},
            {"id": 2, "status": "CONCLUDED"},
        ]
    }


def test_jobs_of_a_batch_may_have_tokens_and_results(web: Web) -> None:
    """A wrong token affects only its job."""
    web.given_jobs(2)
    tokens = [job["lease_token"] for job in web.send("POST", "/jobs/dequeue", {"count": 2}).json["jobs"]]
    reply = web.send(
        "POST",
        "/jobs/conclude",
        {"jobs": [{"id": 1, "lease_token": tokens[0], "result": {"ok": True}}, {"id": 2, "lease_token": 99}]},
    )
    assert reply.json == {"results": [{"id": 1, "status": "CONCLUDED"}, {"id": 2, "code": "lease_lost"}]}
    assert web.send("GET", "/jobs/1").json["result"] == {"ok": True}


def test_an_invalid_batch_concludes_no_job(web: Web) -> None:
    """422 with a pointer to the first error."""
    web.given_jobs(2)
    web.send("POST", "/jobs/dequeue", {"count": 2})
    reply = web.send("POST", "/jobs/conclude", {"jobs": [{"id": 1}, {"id": "2"}]})
    assert _refusal(reply) == (422, "invalid_field")
    assert reply.json["pointer"] == "/jobs/1/id"
    assert web.send("GET", "/jobs/stats").json["jobs"]["IN_PROGRESS"] == 2


# -- fail, release, extend, end-lease, progress, cancel, redrive and purge over HTTP ---------------


HELD = ("conclude", "fail", "release", "extend", "end-lease", "progress")
ANYONES = ("cancel", "redrive", "purge")


def _say(web: Web, verb: str, job_id: int = 1, **said: Any) -> Reply:
    return web.send("POST", f"/jobs/{job_id}/{verb}", said)


def _job(web: Web, job_id: int = 1) -> dict[str, Any]:
    job: dict[str, Any] = web.send("GET", f"/jobs/{job_id}").json
    return job


def test_every_verb_is_in_one_of_the_groups() -> None:
    """So that the tests below omit none."""
    assert set(VERBS) == {*HELD, *ANYONES, *NEEDED}


# -- jobs in progress ------------------------------------------------------------------------------


def test_a_failed_job_is_retried_after_its_backoff(web: Web, replica: StandInReplica) -> None:
    """The response has the job with the time of its next attempt and the error."""
    web.given_jobs(backoff={"kind": "fixed", "seconds": 10, "jitter": 0})
    token = web.send("POST", "/jobs/dequeue", consumer_id="c1").json["lease_token"]
    job = _say(web, "fail", lease_token=token, error="no route\nto host").json
    assert job["status"] == "SCHEDULED"
    assert job["run_at"] > job["created_at"]
    [error] = job["errors"]
    assert error.pop("at") >= job["created_at"]
    assert error == {"attempt": 1, "event": "retry", "error": "no route\nto host", "consumer": "c1"}
    assert web.send("POST", "/jobs/dequeue").status == 204
    replica.clock_ahead_ms += 10_000
    assert web.send("POST", "/jobs/dequeue").json["attempt"] == 2


@pytest.mark.parametrize(
    ("said", "status"),
    [
        ({}, "SCHEDULED"),
        ({"retry_in_seconds": 0.5}, "SCHEDULED"),
        ({"retry_in_seconds": 0}, "QUEUED"),
        ({"retryable": False}, "DEAD"),
        ({"retryable": True, "error": ""}, "SCHEDULED"),
    ],
)
def test_the_fields_of_a_failure_control_the_retry(web: Web, said: dict[str, Any], status: str) -> None:
    """Whether the job is retried, and when."""
    web.given_job_in_progress()
    assert _say(web, "fail", **said).json["status"] == status


def test_a_job_released_with_a_delay_is_scheduled(web: Web) -> None:
    """Its attempt does not count either."""
    web.given_job_in_progress()
    job = _say(web, "release", delay_seconds=5).json
    assert (job["status"], job["attempt"]) == ("SCHEDULED", 0)


def test_an_extended_lease_starts_now(web: Web, replica: StandInReplica) -> None:
    """For `lease_seconds` of the request, or else of the job."""
    web.given_jobs(lease_seconds=20)
    first = web.send("POST", "/jobs/dequeue", {"lease_seconds": 5}).json
    replica.clock_ahead_ms += 4_000
    longer = _say(web, "extend", lease_seconds=60).json
    assert longer["lease_token"] == first["lease_token"]
    replica.clock_ahead_ms += 59_000
    assert _say(web, "extend").json["status"] == "IN_PROGRESS"
    replica.clock_ahead_ms += 20_000
    assert _refusal(_say(web, "extend", lease_token=first["lease_token"])) == (409, "lease_lost")


def test_a_lease_can_end_early(web: Web, replica: StandInReplica) -> None:
    """Now or later: the attempt counts, as if the lease had expired."""
    web.given_jobs(max_attempts=2)
    token = web.send("POST", "/jobs/dequeue").json["lease_token"]
    job = _say(web, "end-lease", lease_token=token).json
    assert (job["status"], job["attempt"], job["errors"][0]["event"]) == ("QUEUED", 1, "lose_lease")
    held = web.send("POST", "/jobs/dequeue").json
    assert _say(web, "end-lease", in_seconds=5).json["lease_expires_at"] < held["lease_expires_at"]
    replica.clock_ahead_ms += 5_000
    assert _refusal(_say(web, "extend", lease_token=held["lease_token"])) == (409, "lease_lost")
    assert _job(web)["status"] == "DEAD"


def test_of_a_long_error_the_end_is_kept(web: Web) -> None:
    """A traceback names the error in its last line. Errors of earlier attempts are cut further."""
    web.given_job_in_progress()
    text = "x" * constants.ERROR_CHARS_MAX + "its tail"
    [error] = _say(web, "fail", error=text, retry_in_seconds=0).json["errors"]
    assert len(error["error"]) == constants.ERROR_CHARS_MAX
    assert error["error"].endswith("x" * 1_000 + "its tail")
    web.send("POST", "/jobs/dequeue")
    errors = _say(web, "fail", error="no").json["errors"]
    assert [len(error["error"]) for error in errors] == [constants.OLD_ERROR_CHARS_MAX, 2]
    assert errors[0]["error"].endswith("its tail")


def test_a_consumer_can_log_lines(web: Web) -> None:
    """They are kept with their time and attempt, also after the job has ended; long ones are cut."""
    assert _refusal(web.send("GET", "/jobs/1/log")) == (404, "not_found")
    web.given_job_in_progress()
    assert web.send("GET", "/jobs/1/log").json == {"lines": [], "forgotten": 0}
    _say(web, "progress", log=["page 1", "", "é" * (constants.LOG_LINE_CHARS_MAX + 1)])
    _say(web, "release")
    web.send("POST", "/jobs/dequeue")
    web.send("POST", "/jobs/progress", {"jobs": [{"id": 1, "log": ["page 2"], "percent": 5}]})
    _say(web, "conclude")
    log = web.send("GET", "/jobs/1/log").json
    assert all(line.pop("at") >= _job(web)["created_at"] for line in log["lines"])
    texts = ["page 1", "", "é" * constants.LOG_LINE_CHARS_MAX, "page 2"]
    assert log == {"lines": [{"attempt": 1, "text": text} for text in texts], "forgotten": 0}
    assert "log" not in _job(web)


def test_a_job_keeps_its_newest_log_lines(web: Web) -> None:
    """`forgotten` counts the others."""
    web.given_job_in_progress()
    for part in range(3):
        _say(web, "progress", log=[f"{part}.{line}" for line in range(constants.LOG_REPORT_LINES_MAX)])
    log = web.send("GET", "/jobs/1/log").json
    assert (len(log["lines"]), log["lines"][0]["text"], log["forgotten"]) == (constants.LOG_LINES_MAX, "1.0", 100)


def test_progress_is_shown_until_the_job_is_handed_out_again(web: Web) -> None:
    """Fields that a later report omits are kept."""
    web.given_job_in_progress()
    assert "progress" not in _job(web)
    _say(web, "progress", percent=40, note="resizing")
    progress = _say(web, "progress", percent=60).json["progress"]
    assert progress.pop("at") >= _job(web)["created_at"]
    assert progress == {"percent": 60, "note": "resizing"}
    _say(web, "release")
    assert "progress" not in web.send("POST", "/jobs/dequeue").json


@pytest.mark.parametrize("verb", HELD)
def test_a_stale_token_changes_nothing(web: Web, replica: StandInReplica, verb: str) -> None:
    """409 lease_lost for every verb that takes a token; the current token is accepted."""
    stale = web.given_job_in_progress(lease_seconds=1)["lease_token"]
    replica.clock_ahead_ms += 1_000
    web.send("POST", "/jobs/dequeue")
    before = _job(web)
    assert _refusal(_say(web, verb, lease_token=stale)) == (409, "lease_lost")
    assert _job(web) == before
    assert _say(web, verb, lease_token=before["lease_token"]).status == 200


@pytest.mark.parametrize("verb", HELD)
def test_a_job_without_a_lease_is_not_in_progress(web: Web, verb: str) -> None:
    """409 not_in_progress without a token, 409 lease_lost with one."""
    web.given_jobs()
    assert _refusal(_say(web, verb)) == (409, "not_in_progress")
    assert _refusal(_say(web, verb, lease_token=1)) == (409, "lease_lost")


@pytest.mark.parametrize("verb", HELD)
def test_a_queue_may_require_lease_tokens(web: Web, verb: str) -> None:
    """409 token_required without one, and the job is unchanged."""
    web.send("PATCH", "/queues/default", {"require_lease_token": True})
    job = web.given_job_in_progress()
    assert _refusal(_say(web, verb)) == (409, "token_required")
    assert web.send("POST", f"/jobs/{verb}", {"ids": [1]}).json == {"results": [{"id": 1, "code": "token_required"}]}
    assert _job(web) == job
    assert _say(web, verb, lease_token=job["lease_token"]).status == 200


@pytest.mark.parametrize("verb", VERBS)
def test_an_unknown_job_is_not_found(web: Web, verb: str) -> None:
    """404 for a single job, and the code not_found in a batch."""
    needed = NEEDED.get(verb, {})
    assert _refusal(_say(web, verb, 7, **needed)) == (404, "not_found")
    many = {"ids": [7]} | ({"changes": needed} if verb == "update" else needed)
    assert web.send("POST", f"/jobs/{verb}", many).json == {"results": [{"id": 7, "code": "not_found"}]}
    if not needed:
        assert web.send("POST", f"/jobs/{verb}", {"jobs": [{"id": 7}]}).json["results"][0]["code"] == "not_found"


@pytest.mark.parametrize("verb", HELD)
def test_a_batch_has_one_outcome_per_job(web: Web, verb: str) -> None:
    """Both with `jobs`, which have fields, and with `ids`."""
    web.given_jobs(3)
    jobs = web.send("POST", "/jobs/dequeue", {"count": 2}).json["jobs"]
    said = [{"id": 1, "lease_token": jobs[0]["lease_token"]}, {"id": 2, "lease_token": 99}, {"id": 3}]
    results = web.send("POST", f"/jobs/{verb}", {"jobs": said}).json["results"]
    assert [result["id"] for result in results] == [1, 2, 3]
    assert results[0] == {"id": 1, "status": _job(web)["status"]}
    assert [result.get("code") for result in results[1:]] == ["lease_lost", "not_in_progress"]
    assert web.send("POST", f"/jobs/{verb}", {"ids": [2]}).json == {
        "results": [{"id": 2, "status": _job(web, 2)["status"]}]
    }


def test_a_failure_begins_the_waits_of_other_branches(web: Web) -> None:
    web.given_job_in_progress()
    job = _say(web, "fail", waits=[{"names": ["reminder"], "seconds": 60}], failures=3).json
    assert ([wait["names"] for wait in job["waits"]], job.get("waiting_for")) == ([["reminder"]], None)


def test_each_failure_of_a_batch_has_its_own_fields(web: Web) -> None:
    """`error`, `retryable` and `retry_in_seconds`."""
    web.given_jobs(3)
    web.send("POST", "/jobs/dequeue", {"count": 3})
    said = [{"id": 1, "error": "a"}, {"id": 2, "retryable": False}, {"id": 3, "retry_in_seconds": 0}]
    results = web.send("POST", "/jobs/fail", {"jobs": said}).json["results"]
    assert [result["status"] for result in results] == ["SCHEDULED", "DEAD", "QUEUED"]
    assert _job(web)["errors"][0]["error"] == "a"


# -- cancel ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("fields", [{}, {"delay_seconds": 60}])
def test_a_waiting_job_is_cancelled_at_once(web: Web, fields: dict[str, Any]) -> None:
    """A second request has the same response."""
    web.given_jobs(**fields)
    assert _say(web, "cancel").json["status"] == "CANCELLED"
    assert _say(web, "cancel").json["status"] == "CANCELLED"
    assert web.send("POST", "/jobs/dequeue").status == 204


@pytest.mark.parametrize("verb", ["conclude", "fail", "release"])
def test_the_consumer_of_a_running_job_gets_the_cancel_request(web: Web, verb: str) -> None:
    """With its next extend or progress. The job is CANCELLED when the attempt ends."""
    web.given_job_in_progress()
    assert "cancel_requested" not in _say(web, "extend").json
    job = _say(web, "cancel").json
    assert (job["status"], job["cancel_requested"]) == ("IN_PROGRESS", True)
    assert _say(web, "extend").json["cancel_requested"] is True
    assert _say(web, "progress", percent=5).json["cancel_requested"] is True
    heard = {"results": [{"id": 1, "status": "IN_PROGRESS", "cancel_requested": True}]}
    assert web.send("POST", "/jobs/extend", {"ids": [1]}).json == heard
    assert web.send("POST", "/jobs/cancel", {"ids": [1]}).json == heard
    job = _say(web, verb).json
    assert job["status"] == "CANCELLED"
    assert "cancel_requested" not in job


def test_a_concluded_job_cannot_be_cancelled(web: Web) -> None:
    """409 already_finished."""
    web.given_job_in_progress()
    _say(web, "conclude")
    assert _refusal(_say(web, "cancel")) == (409, "already_finished")
    assert web.send("POST", "/jobs/cancel", {"ids": [1]}).json["results"] == [{"id": 1, "code": "already_finished"}]


# -- redrive, purge --------------------------------------------------------------------------------


def test_a_redriven_job_has_all_its_attempts_again(web: Web) -> None:
    """It is QUEUED and keeps its errors."""
    web.given_job_in_progress()
    assert _refusal(_say(web, "redrive")) == (409, "not_dead")
    _say(web, "fail", retryable=False, error="bad")
    job = _say(web, "redrive").json
    assert (job["status"], job["attempt"]) == ("QUEUED", 0)
    assert "finished_at" not in job
    assert job["errors"][0]["error"] == "bad"


@pytest.mark.parametrize(("method", "path"), [("DELETE", "/jobs/1"), ("POST", "/jobs/1/purge")])
def test_a_purged_job_is_gone(web: Web, method: str, path: str) -> None:
    """204 on both paths, then 410. A job in progress cannot be purged."""
    web.given_job_in_progress()
    assert _refusal(web.send(method, path)) == (409, "in_progress")
    _say(web, "release")
    reply = web.send(method, path)
    assert (reply.status, reply.body) == (204, b"")
    assert _refusal(web.send("GET", "/jobs/1")) == (410, "gone")
    assert _refusal(web.send(method, path)) == (410, "gone")


@pytest.mark.parametrize(("method", "path"), [("DELETE", "/jobs/1"), ("POST", "/jobs/1/purge")])
def test_a_forced_purge_takes_a_job_from_its_consumer(web: Web, method: str, path: str) -> None:
    """Its later reports get 410."""
    job = web.given_job_in_progress()
    assert web.send(method, path, {"force": False}).status == 409
    assert web.send(method, path, {"force": True}).status == 204
    reply = web.send("POST", "/jobs/1/conclude", {"lease_token": job["lease_token"]})
    assert (reply.status, reply.json["code"]) == (410, "gone")


def test_many_jobs_in_progress_can_be_purged(web: Web) -> None:
    """By their ids, or by a filter, which may name their status."""
    web.given_jobs(5)
    web.send("POST", "/jobs/dequeue", {"count": 4})
    codes = [result.get("code") for result in web.send("POST", "/jobs/purge", {"ids": [1]}).json["results"]]
    assert codes == ["in_progress"]
    for named in ({"ids": [1]}, {"jobs": [{"id": 2}]}):
        results = web.send("POST", "/jobs/purge", {**named, "force": True}).json["results"]
        assert [result.get("code") for result in results] == [None]
    held = {"filter": {"status": "IN_PROGRESS"}, "force": True}
    assert web.send("POST", "/jobs/purge", held).json == {"matched": 2, "done": True}
    assert [job["id"] for job in web.send("GET", "/jobs").json["jobs"]] == [5]


def test_jobs_of_a_batch_are_purged_independently(web: Web) -> None:
    """The response has the last status of each job."""
    web.given_jobs(3)
    web.send("POST", "/jobs/dequeue")
    assert web.send("POST", "/jobs/purge", {"ids": [1, 2, 3, 4]}).json == {
        "results": [
            {"id": 1, "code": "in_progress"},
            {"id": 2, "status": "QUEUED"},
            {"id": 3, "status": "QUEUED"},
            {"id": 4, "code": "not_found"},
        ]
    }
