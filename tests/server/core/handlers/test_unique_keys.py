"""Unique keys: one job per key and queue, within the scope of the key."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import FINISHED, DependsOn, Status, Unique
from cqueue.server.core.types.operations import DropQueue, Enqueue, NewJob, Options, Redrive
from cqueue.server.core.types.results import Accepted, Enqueued
from tests.server.core.driver import LEASE_MS, START_MS, Driver, given_a_dead_job
from tools.simulation import invariants

QUEUED = Unique("k", "queued")
UNFINISHED = Unique("k")
WINDOW = Unique("k", "window", 10_000)


def is_taken(queue: Driver, unique: Unique) -> int | None:
    """The job that has the key, or None. A job that is added to find out is purged at once."""
    [result] = queue.perform(Enqueue([NewJob("probe", b"null", options=Options(unique=unique, shares_key=True))]))
    assert isinstance(result, Enqueued)
    if result.duplicates:
        return result.ids[0]
    queue.purge(result.ids[0])
    return None


def test_a_job_whose_unique_key_is_taken_is_not_added(queue: Driver) -> None:
    """The answer has the id of the job with the key."""
    assert queue.perform(Enqueue([NewJob("mail", b"1", options=Options(unique=UNFINISHED))])) == [Enqueued([1])]
    assert queue.perform(Enqueue([NewJob("mail", b"2", options=Options(unique=UNFINISHED))])) == [Enqueued([1], [0])]
    assert queue.stats() == {"QUEUED": 1}
    assert queue.enqueue("mail") == [2]


def test_a_key_is_taken_within_one_request(queue: Driver) -> None:
    """By the first job that has it. The answer lists the positions of the duplicates."""
    jobs = [
        NewJob("mail", b"null", options=Options(unique=Unique(key)) if key else None)
        for key in ("k", "", "l", "k", "l")
    ]
    assert queue.perform(Enqueue(jobs)) == [Enqueued([1, 2, 3, 1, 3], [3, 4])]


def test_a_request_of_nothing_but_duplicates_adds_nothing(queue: Driver) -> None:
    """Not even a queue. Here the key is taken for longer than its finished job is kept."""
    unique = Unique("k", "window", constants.RETENTION_MS_DEFAULT + 1)
    queue.enqueue("mail", queue="a", unique=unique)
    queue.cancel(1)
    queue.pass_time(constants.RETENTION_MS_DEFAULT)
    assert not queue.has_queue("a")
    assert queue.enqueue("mail", queue="a", unique=unique) == [1]
    assert not queue.has_queue("a")


def test_equal_keys_of_different_queues_are_independent(queue: Driver) -> None:
    """There is one unfinished job per key and queue."""
    assert queue.enqueue("mail", queue="a", unique=UNFINISHED) == [1]
    assert queue.enqueue("mail", queue="b", unique=UNFINISHED) == [2]


def test_a_key_is_taken_until_its_job_is_finished(queue: Driver) -> None:
    """Also while the job is leased, and while it waits for a retry."""
    queue.enqueue("mail", unique=UNFINISHED, delay_ms=1_000)
    assert is_taken(queue, UNFINISHED) == 1
    queue.pass_time(1_000)
    queue.dequeue()
    assert is_taken(queue, UNFINISHED) == 1
    queue.fail(1, retry_in_ms=1_000)
    assert is_taken(queue, UNFINISHED) == 1
    queue.pass_time(1_000)
    queue.dequeue()
    queue.conclude(1)
    assert is_taken(queue, UNFINISHED) is None


@pytest.mark.parametrize("end", ["cancel", "expire", "die", "purge"])
def test_every_end_of_a_job_frees_its_key(queue: Driver, end: str) -> None:
    """Not only a conclude."""
    queue.enqueue("mail", unique=UNFINISHED, expires_in_ms=1_000)
    match end:
        case "cancel":
            queue.cancel(1)
        case "purge":
            queue.purge(1)
        case "expire":
            queue.pass_time(1_000)
        case _:
            queue.dequeue()
            queue.fail(1, retryable=False)
    assert is_taken(queue, UNFINISHED) is None


def test_a_key_with_the_scope_queued_is_free_while_its_job_is_leased(queue: Driver) -> None:
    """So changes that the consumer has missed can be enqueued. If the job returns, it has the key again."""
    queue.enqueue("mail", unique=QUEUED)
    assert is_taken(queue, QUEUED) == 1
    queue.dequeue()
    assert is_taken(queue, QUEUED) is None
    queue.pass_time(LEASE_MS)
    assert (queue.status(1), is_taken(queue, QUEUED)) == ("QUEUED", 1)


def test_a_returned_job_does_not_take_its_key_back_from_another(queue: Driver) -> None:
    """If another job needs it, it waits without the key, and both jobs are handed out."""
    queue.enqueue("mail", unique=QUEUED)
    queue.dequeue()
    assert queue.enqueue("mail", unique=QUEUED) == [2]
    queue.enqueue("mail", depends_on=DependsOn((1,)))
    queue.release(1)
    assert is_taken(queue, QUEUED) == 2
    assert queue.dequeue_ids(2) == [1, 2]
    assert is_taken(queue, QUEUED) is None


@pytest.mark.parametrize("unique", [QUEUED, UNFINISHED, WINDOW])
def test_a_dead_job_is_redriven_only_if_no_other_has_its_key(queue: Driver, unique: Unique, wording) -> None:
    """There is one unfinished job per key; the refusal names it."""
    for _ in range(2):
        given_a_dead_job(queue, unique=unique)
        queue.pass_time(10_000)
    refused, redriven = queue.perform(Redrive([2, 1]))[0].outcomes
    assert redriven.status == "QUEUED"
    assert (refused.code, refused.detail) == ("unique_key_taken", wording)
    assert is_taken(queue, unique) == 1
    assert queue.statuses(1, 2) == ["QUEUED", "DEAD"]
    queue.purge(1)
    assert queue.redrive(2) == "QUEUED"
    assert is_taken(queue, unique) == 2


def test_a_redriven_job_has_its_key_for_a_full_window_again(queue: Driver) -> None:
    """From the redrive on, even if the first window has not ended."""
    dead = given_a_dead_job(queue, unique=WINDOW)
    queue.pass_time(5_000)
    queue.redrive(dead)
    queue.pass_time(9_999)
    assert is_taken(queue, WINDOW) == dead
    queue.pass_time(1)
    assert is_taken(queue, WINDOW) is None
    assert invariants.check(queue.machine) == []


@pytest.mark.parametrize("status", ["QUEUED", "SCHEDULED", "CONCLUDED", "DEAD"])
def test_a_purge_frees_a_key_before_its_window_ends(queue: Driver, status: Status) -> None:
    """So the same job can be enqueued again."""
    queue.enqueue("mail", unique=WINDOW, delay_ms=5 if status == "SCHEDULED" else 0)
    if status in FINISHED:
        queue.dequeue()
        queue.conclude(1) if status == "CONCLUDED" else queue.fail(1, retryable=False)
    assert queue.status(1) == status
    queue.purge(1)
    assert queue.machine.next_due_ms() is None
    assert is_taken(queue, WINDOW) is None


def test_dropping_a_queue_frees_the_keys_of_its_jobs(queue: Driver) -> None:
    """In a new queue with the same name, none of them is taken."""
    queue.enqueue("mail", queue="a", unique=WINDOW)
    queue.cancel(1)
    assert queue.perform(DropQueue("a")) == [Accepted()]
    assert queue.enqueue("mail", queue="a", unique=WINDOW) == [2]


def test_a_window_ends_exactly_at_its_time(queue: Driver, limit: Callable[..., None]) -> None:
    """Even if the job was concluded and deleted before, and whether or not the sweep has processed it."""
    queue.set_queue(retention_jobs=1)
    queue.enqueue("mail", unique=WINDOW)
    queue.dequeue()
    queue.conclude(1)
    queue.enqueue("mail")
    queue.conclude(*queue.dequeue_ids())
    assert queue.status(1) == "gone"
    limit(SWEEP_JOBS_MAX=0)
    queue.pass_time(9_999)
    assert is_taken(queue, WINDOW) == 1
    queue.pass_time(1)
    assert queue.machine.next_due_ms() == START_MS + 10_000
    [other] = queue.enqueue("mail", unique=WINDOW)
    assert is_taken(queue, WINDOW) == other
    queue.pass_time(9_999)
    assert is_taken(queue, WINDOW) == other


def test_a_key_is_deleted_when_its_window_ends(queue: Driver) -> None:
    """By a tick, without any request."""
    queue.enqueue("mail", unique=WINDOW)
    queue.pass_time(10_000)
    assert queue.machine.next_due_ms() is None
    assert len(queue.machine.state.uniques) == 0


def test_the_scope_of_a_key_is_that_of_the_job_that_has_it(queue: Driver) -> None:
    """Not that of a new job with the same key."""
    queue.enqueue("mail", unique=UNFINISHED)
    queue.dequeue()
    assert is_taken(queue, QUEUED) == 1
    assert is_taken(queue, WINDOW) == 1


def test_a_snapshot_contains_the_unique_keys(queue: Driver) -> None:
    """With the remaining time of their windows."""
    queue.enqueue("mail", unique=WINDOW)
    queue.enqueue("mail", unique=Unique("l"))
    queue.pass_time(5_000)
    queue.restart()
    assert (is_taken(queue, WINDOW), is_taken(queue, Unique("l"))) == (1, 2)
    queue.pass_time(5_000)
    assert (is_taken(queue, WINDOW), is_taken(queue, Unique("l"))) == (None, 2)


def test_a_job_that_returns_to_a_queue_has_its_key_there_for_the_whole_window(queue: Driver) -> None:
    """Also if the window began again in another queue."""
    queue.enqueue("mail", unique=WINDOW)
    queue.update(1, queue="other")
    queue.pass_time(5_000)
    queue.cancel(1)
    queue.redrive(1)
    queue.update(1, queue="default")
    queue.pass_time(9_999)
    assert is_taken(queue, WINDOW) == 1
    queue.pass_time(1)
    assert is_taken(queue, WINDOW) is None
    assert invariants.check(queue.machine) == []
