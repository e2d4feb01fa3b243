"""History and explain: what happened to a job, and why it is not running."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types.jobs import Change, DependsOn, Status
from cqueue.server.core.types.queries import Explain, GetHistory
from cqueue.server.core.types.results import History, Refusal
from tests.server.core.driver import LEASE_MS, START_MS, Driver, given_a_job


def test_a_history_lists_the_enqueue_the_hand_out_and_the_conclude(queue: Driver) -> None:
    """Each with its time, its log index and its lease."""
    queue.enqueue("mail")
    queue.now_ms += 10
    queue.dequeue(consumer="ann")
    queue.now_ms += 10
    queue.conclude(1)
    assert queue.changes(1) == [
        Change("enqueue", "QUEUED", START_MS, 1),
        Change("hand_out", "IN_PROGRESS", START_MS + 10, 2, 1, 1, "ann"),
        Change("conclude", "CONCLUDED", START_MS + 20, 3, 1, 1, "ann"),
    ]


def test_a_history_lists_all_events_in_order(queue: Driver) -> None:
    """Each once. Extensions and progress reports are not listed."""
    queue.enqueue("mail", delay_ms=1_000, max_attempts=3)
    queue.pass_time(1_000)
    queue.dequeue(consumer="ann")
    queue.release(1)
    queue.dequeue(consumer="ann")
    queue.pass_time(LEASE_MS)
    queue.dequeue(consumer="bob")
    queue.fail(1, error="no", retry_in_ms=1_000)
    queue.pass_time(1_000)
    queue.dequeue(consumer="bob")
    queue.extend(1)
    queue.progress(1, percent=3)
    queue.fail(1, error="never")
    queue.redrive(1)
    queue.dequeue(consumer="cid")
    queue.cancel(1)
    queue.cancel(1)
    queue.conclude(1)
    told = [
        (change.event, change.status, change.lease_token, change.consumer, change.error) for change in queue.changes(1)
    ]
    assert told == [
        ("enqueue", "SCHEDULED", 0, None, None),
        ("become_due", "QUEUED", 0, None, None),
        ("hand_out", "IN_PROGRESS", 1, "ann", None),
        ("release", "QUEUED", 1, "ann", None),
        ("hand_out", "IN_PROGRESS", 2, "ann", None),
        ("lose_lease", "QUEUED", 2, "ann", None),
        ("hand_out", "IN_PROGRESS", 3, "bob", None),
        ("retry", "SCHEDULED", 3, "bob", "no"),
        ("become_due", "QUEUED", 3, "bob", None),
        ("hand_out", "IN_PROGRESS", 4, "bob", None),
        ("give_up", "DEAD", 4, "bob", "never"),
        ("redrive", "QUEUED", 4, "bob", None),
        ("hand_out", "IN_PROGRESS", 5, "cid", None),
        ("request_cancel", "IN_PROGRESS", 5, "cid", None),
        ("cancel", "CANCELLED", 5, "cid", None),
    ]


def test_a_history_keeps_only_the_newest_changes(queue: Driver, limit: Callable[..., None]) -> None:
    """The enqueue and the current lease are still listed, and the number of dropped changes."""
    limit(CHANGES_KEPT_MAX=3)
    queue.enqueue("mail")
    for _ in range(3):
        queue.dequeue()
        queue.release(1)
    queue.dequeue()
    history = queue.machine.query(GetHistory(1))
    assert isinstance(history, History)
    assert history.forgotten == 3
    assert [(change.event, change.lease_token) for change in history.changes] == [
        ("enqueue", 0),
        ("release", 2),
        ("hand_out", 3),
        ("release", 3),
        ("hand_out", 4),
    ]


def test_a_snapshot_contains_the_history_of_a_job(queue: Driver) -> None:
    """With the errors of failed attempts."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.fail(1, error="no", retry_in_ms=0)
    before = queue.changes(1)
    queue.restart()
    assert queue.changes(1) == before


@pytest.mark.parametrize(
    ("status", "reasons", "until_ms"),
    [
        ("SCHEDULED", ["delayed"], START_MS + 1_000),
        ("QUEUED", ["next"], 0),
        ("IN_PROGRESS", ["held"], START_MS + LEASE_MS),
        ("CONCLUDED", ["finished"], 0),
        ("DEAD", ["finished"], 0),
        ("CANCELLED", ["finished"], 0),
        ("EXPIRED", ["finished"], 0),
    ],
)
def test_explain_gives_the_reason_why_a_job_is_not_running(
    queue: Driver, status: Status, reasons: list[str], until_ms: int
) -> None:
    """And until when, if time alone changes it."""
    told = queue.explain(given_a_job(queue, status))
    assert (told.status, told.reasons, told.until_ms, told.ahead) == (status, reasons, until_ms, 0)


def test_explain_distinguishes_a_backoff_from_a_delay(queue: Driver) -> None:
    """Both have the status SCHEDULED."""
    queue.enqueue("mail", delay_ms=500)
    queue.pass_time(500)
    queue.dequeue()
    queue.fail(1, retry_in_ms=1_000)
    assert (queue.explain(1).reasons, queue.explain(1).until_ms) == (["backing_off"], START_MS + 1_500)


def test_explain_counts_the_jobs_ahead_of_a_queued_one(queue: Driver) -> None:
    """Of its type and in its queue, by priority and id."""
    queue.enqueue(*["mail"] * 3, "TIME_CRITICAL")
    queue.enqueue("mail", queue="a")
    queue.enqueue("scan", priority=400)
    queue.enqueue("mail", priority=600)
    assert [queue.explain(job_id).ahead for job_id in (1, 2, 3, 4, 5, 6, 7)] == [0, 1, 2, 0, 0, 0, 3]
    assert [queue.explain(job_id).reasons for job_id in (3, 4, 5)] == [["behind"], ["next"], ["next"]]
    queue.cancel(2)
    queue.dequeue()
    assert [queue.explain(job_id).ahead for job_id in (1, 3, 7)] == [0, 1, 2]
    queue.release(4)
    assert queue.explain(3).ahead == 1


def test_explain_names_a_paused_queue(queue: Driver) -> None:
    """Only for waiting jobs; leased ones are not affected."""
    queue.enqueue("mail", "mail")
    queue.enqueue("mail", delay_ms=1_000)
    queue.dequeue()
    queue.set_queue(paused=True)
    assert [queue.explain(job_id).reasons for job_id in (1, 2, 3)] == [
        ["held"],
        ["next", "queue_paused"],
        ["delayed", "queue_paused"],
    ]


def test_explain_names_a_cancel_request(queue: Driver) -> None:
    """As long as the job is leased."""
    queue.cancel(given_a_job(queue, "IN_PROGRESS"))
    assert queue.explain(1).reasons == ["held", "cancel_requested"]


def test_explain_names_each_job_that_a_blocked_one_waits_for_once(queue: Driver) -> None:
    """Also a parent that has the same order key."""
    queue.enqueue("mail", order_key="o")
    queue.enqueue("mail", order_key="o", depends_on=DependsOn((1,)))
    assert (queue.explain(2).reasons, queue.explain(2).waits_for) == (["blocked", "order"], (1,))


def test_an_unknown_job_has_no_history_and_no_explanation(queue: Driver) -> None:
    """The answer is `gone` for a deleted job, and `not_found` for an id that was never assigned."""
    queue.purge(given_a_job(queue, "QUEUED"))
    for query, code in (
        (GetHistory(1), "gone"),
        (Explain(1), "gone"),
        (GetHistory(2), "not_found"),
        (Explain(2), "not_found"),
    ):
        answer = queue.machine.query(query)
        assert isinstance(answer, Refusal)
        assert answer.code == code
