"""What a job keeps when it changes queues, and when its time to wait begins: docs/tasks/retries.md."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.lifecycle.job_changes import renew
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import Unique
from cqueue.server.core.types.operations import Dequeue, Idempotent
from tests.server.core.driver import LEASE_MS, START_MS, Driver, is_sound


@pytest.fixture(params=[4, LEVEL])
def queue(request: pytest.FixtureRequest) -> Driver:
    """The queue "videos" has short leases, and the dead-letter queue "failed".

    Up to level 4, jobs copied these settings, with the same effect as long as they do not change.
    """
    queue = Driver(request.param)
    queue.set_queue("videos", lease_ms=1_000, max_attempts=3, expires_in_ms=50_000, dead_letter_queue="failed")
    queue.set_queue("failed", lease_ms=9_000, max_attempts=7)
    return queue


def die(queue: Driver, job_id: int) -> None:
    """Let the job move to the dead-letter queue."""
    queue.dequeue(queues=("videos",))
    assert queue.fail(job_id, retryable=False) == "QUEUED"


def settings_of(queue: Driver, job_id: int) -> tuple[int, int, int]:
    """Its lease time, its number of attempts, and how long it may wait from now."""
    job, expires_ms = queue.job(job_id), queue.details(job_id).expires_ms
    of = queue.machine.state.queues[job.queue]
    return of.lease_ms(job), of.attempts_max(job), expires_ms and expires_ms - queue.now_ms


@pytest.mark.parametrize("to", ["videos", "others"])
@pytest.mark.parametrize(
    ("own", "expected"),
    [
        ({}, {"videos": (1_000, 3, 50_000), "others": (300_000, 5, 0)}),
        # As in the dead-letter queue: the job has them even so.
        ({"lease_ms": 9_000, "max_attempts": 7}, {"videos": (9_000, 7, 50_000), "others": (9_000, 7, 0)}),
        ({"expires_in_ms": 70_000}, {"videos": (1_000, 3, 70_000), "others": (300_000, 5, 70_000)}),
    ],
)
def test_a_job_has_its_own_values_again_after_a_dead_letter_queue(
    queue: Driver, own: dict[str, Any], expected: dict[str, tuple[int, int, int]], to: str
) -> None:
    """There it has those of that queue, whose consumers only look at it."""
    queue.enqueue("cut", queue="videos", **own)
    queue.pass_time(500)
    die(queue, 1)
    assert settings_of(queue, 1) == (9_000, 7, 0)
    queue.pass_time(80_000)
    assert queue.update(1, queue=to) == "QUEUED"
    assert settings_of(queue, 1) == expected[to]
    assert is_sound(queue)


def test_an_update_in_the_dead_letter_queue_stays_after_the_way_back(queue: Driver) -> None:
    """As the values are now those of the job."""
    queue.enqueue("cut", queue="videos")
    die(queue, 1)
    queue.update(1, max_attempts=4, expires_in_ms=5_000)
    queue.update(1, queue="videos")
    assert settings_of(queue, 1) == (1_000, 4, 5_000)


def test_a_moved_job_keeps_the_end_of_its_own_expiry(queue: Driver) -> None:
    """One without has that of the new queue, from the end of its delay."""
    queue.enqueue("cut", queue="videos", expires_in_ms=7_000)
    queue.enqueue("cut", queue="videos", delay_ms=2_000)
    queue.set_queue("others", expires_in_ms=60_000)
    queue.pass_time(1_000)
    for job_id in (1, 2):
        queue.update(job_id, queue="others")
    assert [queue.details(job_id).expires_ms - START_MS for job_id in (1, 2)] == [7_000, 62_000]
    assert is_sound(queue)


def test_the_expiry_of_a_queue_follows_a_new_delay(queue: Driver) -> None:
    """A job's own does not, and `explain` shows which one ends too early."""
    queue.enqueue("cut", queue="videos")
    queue.enqueue("cut", queue="videos", expires_in_ms=7_000)
    for job_id in (1, 2):
        queue.update(job_id, delay_ms=60_000)
    assert [queue.details(job_id).expires_ms - START_MS for job_id in (1, 2)] == [110_000, 7_000]
    assert [queue.explain(job_id).reasons for job_id in (1, 2)] == [["delayed"], ["delayed", "expires_first"]]


def test_receives_are_counted_over_all_queues(queue: Driver) -> None:
    """A repeated dequeue shows them as they were."""
    queue.enqueue("cut", queue="videos")
    die(queue, 1)
    take = Idempotent("k", b"", Dequeue(1, LEASE_MS, queues=("failed",)))
    for _ in range(2):
        [taken] = queue.perform(take)
        assert [(job.attempt, job.receives) for job in taken.jobs] == [(1, 2)]
        queue.fail(1, retryable=False)
    assert queue.redrive(1) == "QUEUED"
    assert (queue.job(1).attempt, queue.job(1).receives) == (0, 2)


def test_the_age_of_a_queue_counts_from_when_a_job_was_ready(queue: Driver) -> None:
    """Not from the enqueue of one that was delayed. An update does not make it younger."""
    queue.enqueue("cut", "cut", delay_ms=60_000)
    assert queue.queue_state().ready_ms == 0
    queue.pass_time(20_000)
    queue.enqueue("cut")
    queue.pass_time(40_000)
    queue.update(1, priority=1)
    state = queue.queue_state()
    assert (state.oldest_ms - START_MS, state.ready_ms - START_MS) == (0, 20_000)
    queue.purge(3)
    assert queue.queue_state().ready_ms == START_MS + 60_000


def test_a_debounced_job_moves_with_the_values_of_the_last_request(queue: Driver) -> None:
    """Also if it had left a queue before."""
    unique = Unique("k")
    queue.enqueue("cut", queue="videos", unique=unique, lease_ms=2_000)
    queue.update(1, queue="others")
    queue.enqueue("cut", queue="others", unique=unique, lease_ms=4_000, debounce_ms=0)
    queue.update(1, queue="videos")
    assert settings_of(queue, 1) == (4_000, 3, 50_000)
    assert is_sound(queue)


def test_a_change_that_restarts_nothing_keeps_all_properties(queue: Driver) -> None:
    """As the table says, for example of a lost lease."""
    queue.enqueue("cut", queue="videos", lease_ms=7)
    queue.dequeue(queues=("videos",))
    queue.pass_time(LEASE_MS)
    before = queue.machine.snapshot()
    for change in ("lost lease", "parent failed"):
        renew(queue.machine.state, queue.machine.state.jobs[1], change)
    assert queue.machine.snapshot() == before
