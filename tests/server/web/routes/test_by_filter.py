"""Cancel, redrive and purge by filter: which jobs match, pages, and the reported progress."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.log_entry import PURGE_JOBS_MAX
from cqueue.server.node import ipc
from cqueue.text.error_lines import failure_id
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web


def _statuses(web: Web) -> list[str]:
    return [job["status"] for job in web.send("GET", "/jobs?limit=1000").json["jobs"]]


@pytest.fixture
def jobs(web: Web) -> list[int]:
    """Six jobs: 1 held, 2 scheduled, 3 dead, 4 of another queue, 5 of another type, 6 with tags."""
    web.given_jobs(queue="first")
    web.send("POST", "/jobs/dequeue", {"queue": "first"}, consumer_id="mailer-1")
    web.given_jobs(delay_seconds=60)
    web.given_jobs(type="DOOMED")
    web.send("POST", "/jobs/dequeue", {"type": "DOOMED"})
    web.send("POST", "/jobs/3/fail", {"retryable": False, "error": "order 17 not found"})
    web.given_jobs(queue="other", payload="über")
    web.given_jobs(type="MAIL")
    web.given_jobs(tags={"to": "ada", "from": "bob"})
    return list(range(1, 7))


@pytest.mark.parametrize(
    ("given", "matched"),
    [
        ({"queue": "other"}, [4]),
        ({"queue": "default"}, [2, 5, 6]),
        ({"queue": "nothing here"}, []),
        ({"status": "SCHEDULED"}, [2]),
        ({"statuses": ["SCHEDULED", "IN_PROGRESS"]}, [1, 2]),
        ({"type": "MAIL"}, [5]),
        ({"types": ["MAIL", "DOOMED"]}, [5]),
        ({"tags": {"to": "ada"}}, [6]),
        ({"tags": {"to": "ada", "from": "eve"}}, []),
        ({"queue": "default", "tags": {"from": "bob"}, "status": "QUEUED"}, [6]),
        ({"created_before": "2001-01-01T00:00:00Z"}, []),
        ({"created_before": "9998-01-01T00:00:00+02:00"}, [1, 2, 4, 5, 6]),
        ({"created_from": "9998-01-01T00:00:00Z"}, []),
        ({"tag_value": "ada"}, [6]),
        ({"text": "ÜBER"}, [4]),
        ({"text": "über", "queue": "first"}, []),
        ({"consumer": "mailer-1"}, [1]),
    ],
)
def test_jobs_that_match_a_filter_are_cancelled(
    web: Web, jobs: list[int], given: dict[str, Any], matched: list[int]
) -> None:
    """All fields have to match. Finished jobs are unchanged; jobs in progress get a cancel request."""
    before = _statuses(web)
    assert web.send("POST", "/jobs/cancel", {"filter": given}).json == {"matched": len(matched), "done": True}
    after = _statuses(web)
    for job_id in jobs:
        if job_id == 1:
            assert web.send("GET", "/jobs/1").json.get("cancel_requested", False) == (1 in matched)
        else:
            assert after[job_id - 1] == ("CANCELLED" if job_id in matched else before[job_id - 1])


def test_a_redrive_by_filter_changes_only_dead_jobs(web: Web, jobs: list[int]) -> None:
    """Cancelled, expired and blocked ones only if it names their status."""
    web.send("POST", "/jobs/cancel", {"ids": [2, 5]})
    assert web.send("POST", "/jobs/redrive", {"filter": {"queue": "default"}}).json == {"matched": 1, "done": True}
    assert web.send("GET", "/jobs/3").json["status"] == "QUEUED"
    wanted = {"filter": {"queue": "default", "statuses": ["CANCELLED", "EXPIRED", "BLOCKED"]}}
    assert web.send("POST", "/jobs/redrive", wanted).json == {"matched": 2, "done": True}
    assert web.send("GET", "/jobs/5").json["status"] == "QUEUED"


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/queues/orders/redrive", None),
        ("/queues/orders-failed/redrive", None),
        ("/jobs/redrive", {"filter": {"queue": "orders"}}),
        ("/jobs/redrive", {"filter": {"dead_letter_source": "orders"}}),
        ("/jobs/redrive", {"filter": {"type": "ORDER"}}),
    ],
)
def test_a_redrive_brings_dead_letters_back(web: Web, path: str, body: Any) -> None:
    """Whichever of the two queues it names. `died` counts the same jobs."""
    web.send("PATCH", "/queues/orders", {"dead_letter_queue": "orders-failed"})
    web.given_jobs(2, queue="orders", type="ORDER")
    web.send("POST", "/jobs/dequeue", {"queue": "orders"})
    web.send("POST", "/jobs/1/fail", {"retryable": False})
    web.given_jobs(queue="orders-failed")
    for queue in ("orders", "orders-failed"):
        assert web.send("GET", f"/jobs/count?died=true&queue={queue}").json["matched"] == 1
    assert web.send("POST", path, body).json == {"matched": 1, "done": True}
    assert web.send("GET", "/jobs/1").json["queue"] == "orders"


def test_a_cancel_tells_how_many_dependents_it_cancels(web: Web) -> None:
    """Those that are not named themselves."""
    web.send("PUT", "/jobs/enqueue", [{}, *[{"queue": "later", "depends_on": [{"position": 0}]}] * 2])
    assert web.send("POST", "/jobs/cancel", {"ids": [1, 2]}).json["results"] == [
        {"id": 1, "status": "CANCELLED", "cancelled_dependents": 1},
        {"id": 2, "status": "CANCELLED"},
    ]
    assert web.send("POST", "/jobs/redrive", {"ids": [1, 2]}).status == 200
    assert web.send("POST", "/jobs/1/cancel").json["cancelled_dependents"] == 2
    assert "cancelled_dependents" not in web.send("GET", "/jobs/1").json
    web.send("POST", "/jobs/1/redrive")
    answer = web.send("POST", "/jobs/cancel", {"filter": {"queue": "default"}}).json
    assert answer == {"matched": 1, "done": True, "cancelled_dependents": 2}


def test_dead_jobs_of_a_group_of_failures_are_redriven(web: Web, jobs: list[int]) -> None:
    """The group is that of their newest error."""
    given = {"failure": failure_id("DOOMED", "order 4711 not found")}
    assert web.send("POST", "/jobs/redrive", {"filter": given | {"type": "MAIL"}}).json["matched"] == 0
    assert web.send("POST", "/jobs/redrive", {"filter": given}).json == {"matched": 1, "done": True}


def test_a_purge_by_filter_keeps_jobs_in_progress(web: Web, jobs: list[int]) -> None:
    """Waiting and finished jobs are deleted."""
    for queue, count in (("first", 0), ("default", 4)):
        assert web.send("POST", "/jobs/purge", {"filter": {"queue": queue}}).json["matched"] == count
    assert web.send("GET", "/jobs/stats").json["total"] == 2


def test_one_request_changes_more_than_a_page_of_jobs(web: Web) -> None:
    """Each page is a separate operation."""
    count = 2 * constants.PAGE_JOBS_MAX + 1
    web.given_jobs(count)
    web.replica.kinds.clear()
    assert web.send("POST", "/jobs/cancel", {"filter": {"queue": "default"}}).json == {"matched": count, "done": True}
    assert web.replica.kinds.count(ipc.OPERATE) == 3


def test_an_idempotency_key_is_refused_with_a_filter(web: Web) -> None:
    """A key stands for one operation, and a filter may need several."""
    reply = web.send("POST", "/jobs/purge", {"filter": {"queue": "a"}}, idempotency_key="k")
    assert (reply.status, reply.json["code"]) == (422, "invalid_field")
    assert "Idempotency-Key" in reply.json["detail"]


def test_progress_before_a_failure_is_reported(web: Web, replica: StandInReplica) -> None:
    """503 means that nothing was changed, so after the first page the response is 200 with `done` false."""
    web.given_jobs(constants.PAGE_JOBS_MAX + 1)
    replica.failure = (ipc.UNAVAILABLE, ipc.Failure("no_leader", "election"))
    replica.failure_after = 1
    assert web.send("POST", "/jobs/cancel", {"filter": {"queue": "default"}}).status == 503
    replica.failure_after = 3
    answer = web.send("POST", "/jobs/cancel", {"filter": {"queue": "default"}})
    assert (answer.status, answer.json) == (
        200,
        {"matched": constants.PAGE_JOBS_MAX, "done": False, "after": constants.PAGE_JOBS_MAX},
    )
    replica.failure = None
    assert web.send("POST", "/jobs/cancel", {"filter": {"status": "QUEUED"}}).json == {"matched": 1, "done": True}


@pytest.mark.parametrize(
    ("path", "body"), [("/jobs/purge", {"filter": {"queue": "default"}}), ("/queues/default/purge", {})]
)
def test_a_change_by_filter_continues_where_it_stopped(
    web: Web, replica: StandInReplica, path: str, body: dict[str, Any]
) -> None:
    """Otherwise a repeated request would search the same jobs again."""
    web.given_jobs(PURGE_JOBS_MAX + 1)
    replica.failure = (ipc.UNAVAILABLE, ipc.Failure("no_leader", "election"))
    replica.failure_after = 2
    answer = web.send("POST", path, body).json
    more = {"after": PURGE_JOBS_MAX} if "filter" in body else {}
    assert answer == {"matched": PURGE_JOBS_MAX, "done": False} | more
    replica.failure = None
    assert web.send("POST", path, body | more).json == {"matched": 1, "done": True}


@pytest.mark.parametrize("verb", ["cancel", "redrive", "purge"])
def test_only_a_filter_takes_after(web: Web, verb: str) -> None:
    """With ids, it would have no meaning."""
    reply = web.send("POST", f"/jobs/{verb}", {"ids": [1], "after": 1})
    assert (reply.status, reply.json["pointer"]) == (422, "/after")


@pytest.mark.parametrize(
    ("given", "pointer"),
    [
        ({"text": ""}, "/filter/text"),
        ({"text": "x" * 201}, "/filter/text"),
        ({"consumer": "a\n"}, "/filter/consumer"),
        ({"tag_value": "\x00"}, "/filter/tag_value"),
        ({"failure": "9f2c"}, "/filter/failure"),
        ({"created_from": "now"}, "/filter/created_from"),
    ],
)
def test_an_invalid_condition_is_refused(web: Web, given: dict[str, str], pointer: str) -> None:
    """With a pointer to it."""
    reply = web.send("POST", "/jobs/cancel", {"filter": given})
    assert (reply.status, reply.json["pointer"]) == (422, pointer)


def test_an_unknown_outcome_is_reported(web: Web, replica: StandInReplica) -> None:
    """504, even if earlier pages were changed."""
    web.given_jobs(constants.PAGE_JOBS_MAX + 1)
    replica.failure = (ipc.UNKNOWN, ipc.Failure("outcome_unknown", "time ran out"))
    replica.failure_after = 3
    assert web.send("POST", "/jobs/cancel", {"filter": {"queue": "default"}}).status == 504


def test_the_answer_counts_the_jobs_that_match_but_were_refused(web: Web) -> None:
    """By the error code. Here another job has the unique key of a dead one."""
    for key in "ab":
        web.given_jobs(unique_key=key, max_attempts=1)
        job = web.send("POST", "/jobs/dequeue").json
        web.send("POST", f"/jobs/{job['id']}/fail")
    web.given_jobs(unique_key="b")
    expected = {"matched": 1, "done": True, "refused": {"unique_key_taken": 1}}
    assert web.send("POST", "/jobs/redrive", {"filter": {"queue": "default"}}).json == expected
