"""End a lease early: as if it had run out, now or after a time that the consumer chooses."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types.jobs import Status
from cqueue.server.core.types.operations import Dequeue, EarlyEnd, EndLease, Scoped
from tests.server.core.driver import LEASE_MS, START_MS, Driver, given_a_job, word
from tools.simulation import invariants


def test_a_job_whose_lease_was_ended_is_ready_at_once(queue: Driver) -> None:
    """The attempt counts, and no error is recorded."""
    queue.enqueue("mail")
    [job] = queue.dequeue(consumer="ann")
    assert queue.end_lease(1, job.lease_token) == "QUEUED"
    assert queue.events(1) == ["enqueue", "hand_out", "lose_lease"]
    assert queue.changes(1)[-1].error is None
    [job] = queue.dequeue()
    assert job.attempt == 2
    assert invariants.check(queue.machine) == []


def test_a_lease_can_end_after_a_time(queue: Driver) -> None:
    """Until then the consumer holds the job; it can still conclude or extend it."""
    queue.enqueue("mail", "mail", "mail")
    queue.dequeue(3)
    for job_id in (1, 2, 3):
        assert queue.end_lease(job_id, in_ms=1_000) == "IN_PROGRESS"
    assert queue.machine.next_due_ms() == START_MS + 1_000
    queue.now_ms += 999
    assert queue.conclude(1) == "CONCLUDED"
    queue.extend(2)
    queue.pass_time(1)
    assert queue.statuses(1, 2, 3) == ["CONCLUDED", "IN_PROGRESS", "QUEUED"]
    assert invariants.check(queue.machine) == []


def test_the_last_attempt_of_a_job_can_be_ended(queue: Driver) -> None:
    """The job is dead then."""
    queue.enqueue("mail", max_attempts=1)
    queue.dequeue()
    assert queue.end_lease(1) == "DEAD"
    assert queue.events(1)[-1] == "lose_last_lease"


def test_a_job_with_a_cancel_request_is_cancelled_when_its_lease_is_ended(queue: Driver) -> None:
    """Now, or when the time has passed."""
    queue.enqueue("mail", "mail")
    queue.dequeue(2)
    queue.cancel(1)
    queue.cancel(2)
    assert queue.end_lease(1) == "CANCELLED"
    queue.end_lease(2, in_ms=5)
    queue.pass_time(5)
    assert queue.status(2) == "CANCELLED"


@pytest.mark.parametrize("status", ["SCHEDULED", "BLOCKED", "QUEUED", "CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"])
def test_only_a_lease_that_exists_can_be_ended(queue: Driver, status: Status) -> None:
    """The refusal is `lease_lost` with a lease token, and `not_in_progress` without one."""
    job_id = given_a_job(queue, status)
    before = repr(queue.job(job_id))
    assert queue.end_lease(job_id, queue.job(job_id).lease_token) == "lease_lost"
    assert queue.end_lease(job_id) == "not_in_progress"
    assert repr(queue.job(job_id)) == before


def test_only_the_consumer_that_holds_a_job_can_end_its_lease(queue: Driver, limit: Callable[..., None]) -> None:
    """An outdated token is refused, and so is none if the queue requires it."""
    queue.set_queue(require_lease_token=True)
    queue.enqueue("mail")
    token = queue.dequeue()[0].lease_token
    limit(SWEEP_JOBS_MAX=0)
    queue.pass_time(LEASE_MS)
    assert queue.end_lease(1, token) == "lease_lost"
    queue.dequeue()
    assert queue.end_lease(1, token) == "lease_lost"
    assert queue.end_lease(1) == "token_required"
    assert queue.status(1) == "IN_PROGRESS"


def test_each_lease_of_a_request_is_ended_separately(queue: Driver) -> None:
    """A job that is named twice is not leased the second time."""
    queue.enqueue("mail", "mail")
    queue.enqueue("mail", queue="a")
    queue.dequeue(3, queues=("default", "a"))
    [settled] = queue.perform(Scoped(("default",), EndLease([EarlyEnd(1), EarlyEnd(1), EarlyEnd(2, 9), EarlyEnd(3)])))
    assert list(map(word, settled.outcomes)) == ["QUEUED", "not_in_progress", "lease_lost", "not_found"]


def test_an_ended_job_can_be_handed_out_in_the_same_entry(queue: Driver) -> None:
    """Each answer shows the job with its own lease."""
    queue.enqueue("mail")
    taken, ended, again = queue.perform(Dequeue(1, LEASE_MS, "ann"), EndLease([EarlyEnd(1)]), Dequeue(1, 5, "bob"))
    told = [(job.status, job.attempt, job.consumer) for job in (taken.jobs[0], ended.job, again.jobs[0])]
    assert told == [("IN_PROGRESS", 1, "ann"), ("QUEUED", 1, "ann"), ("IN_PROGRESS", 2, "bob")]


def test_the_change_feed_shows_when_the_lease_ends(queue: Driver) -> None:
    """A later end like an extension, an end now like that of any lease."""
    queue.machine.keep_feed(100)
    queue.enqueue("mail")
    queue.dequeue()
    queue.end_lease(1, in_ms=5)
    queue.end_lease(1)
    feed = queue.machine.state.feed
    assert feed is not None
    assert [change.event for change in feed.look(ChangeFilter(), feed.since)[0]] == [
        "enqueue",
        "hand_out",
        "extend",
        "lose_lease",
    ]
