"""Defaults of a queue for the delay and the expiry of its jobs."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types.jobs import Unique
from cqueue.server.core.types.operations import Dequeue, DropQueue, Enqueue, Held, NewJob, Options, Release, Scoped
from cqueue.server.core.types.results import Enqueued
from tests.server.core.driver import START_MS, Driver
from tests.server.core.schedules import MINUTE_MS, change, given_schedule, given_slots
from tools.simulation import invariants


def times(queue: Driver, job_id: int) -> tuple[int, int]:
    """The delay and the expiry of a job, in ms since the start; 0: none."""
    details = queue.details(job_id)
    return tuple(max(at_ms - START_MS, 0) for at_ms in (details.run_at_ms, details.expires_ms))  # type: ignore[return-value]


@pytest.fixture
def queue() -> Driver:
    """A queue whose jobs wait for 2 seconds and expire after 9."""
    queue = Driver()
    queue.set_queue(delay_ms=2_000, expires_in_ms=9_000)
    return queue


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, (2_000, 11_000)),
        ({"priority": 1}, (2_000, 11_000)),
        ({"delay_ms": 500}, (500, 9_500)),
        ({"run_at_ms": START_MS + 700}, (700, 9_700)),
        ({"run_at_ms": 1}, (0, 9_000)),
        ({"expires_in_ms": 3_000}, (2_000, 3_000)),
        ({"delay_ms": 1, "expires_in_ms": 3_000, "tags": {"to": "ann"}}, (1, 3_000)),
    ],
)
def test_a_job_takes_missing_times_from_its_queue(
    queue: Driver, options: dict[str, Any], expected: tuple[int, int]
) -> None:
    """Their default expiry starts when they are due. A time in the past means no delay."""
    queue.enqueue("mail", **options)
    queue.enqueue("mail", queue="a")
    assert times(queue, 1) == expected
    assert queue.status(1) == ("SCHEDULED" if expected[0] else "QUEUED")
    assert (times(queue, 2), queue.status(2)) == ((0, 0), "QUEUED")
    assert invariants.check(queue.machine) == []


def test_a_delay_applies_to_jobs_that_are_added_later_and_an_expiry_to_all(queue: Driver) -> None:
    """And a default of 0 removes it."""
    queue.enqueue("mail")
    queue.set_queue(delay_ms=0)
    queue.enqueue("mail")
    assert [times(queue, job_id) for job_id in (1, 2)] == [(2_000, 11_000), (0, 9_000)]
    queue.set_queue(expires_in_ms=0)
    assert [times(queue, job_id) for job_id in (1, 2)] == [(2_000, 0), (0, 0)]
    assert queue.machine.state.default_times == {}


def test_the_defaults_apply_to_consecutive_requests_of_an_entry(queue: Driver) -> None:
    """They are applied as one batch only without defaults. Later dequeues find no job that is delayed."""
    requests = [Enqueue([NewJob("mail", b"1", name)]) for name in ("default", "a", "default")]
    *added, taken = queue.perform(*requests, Dequeue(9, queues=("default", "a")))
    assert added == [Enqueued([1]), Enqueued([2]), Enqueued([3])]
    assert [job.id for job in taken.jobs] == [2]
    assert [times(queue, job_id) for job_id in (1, 2, 3)] == [(2_000, 11_000), (0, 0), (2_000, 11_000)]
    assert queue.perform(*[Enqueue([NewJob("mail", b"1", "a")])] * 2) == [Enqueued([4]), Enqueued([5])]


def test_the_defaults_apply_within_one_request(queue: Driver) -> None:
    """To each job by its own queue, also if the caller may use only some queues."""
    news = [NewJob("mail", b"1"), NewJob("mail", b"1", "a"), NewJob("mail", b"1", options=Options(delay_ms=5))]
    queue.perform(Scoped(("*",), Enqueue(news)))
    assert [times(queue, job_id) for job_id in (1, 2, 3)] == [(2_000, 11_000), (0, 0), (5, 9_005)]


def test_the_defaults_apply_to_the_jobs_of_schedules(queue: Driver) -> None:
    """For slots, and for jobs that a client starts."""
    queue.set_queue("reports", delay_ms=3_000, expires_in_ms=8_000)
    given_slots(queue, 1)
    queue.pass_time(MINUTE_MS)
    assert times(queue, 1) == (MINUTE_MS + 3_000, MINUTE_MS + 11_000)
    given_schedule(queue, "again", NewJob("report", b"1", "reports", Options(expires_in_ms=5_000)))
    assert change(queue, "run", "again") == Enqueued([2])
    assert times(queue, 2) == (MINUTE_MS + 3_000, MINUTE_MS + 5_000)
    assert invariants.check(queue.machine) == []


def test_a_debounced_job_waits_for_the_default_delay_again(queue: Driver) -> None:
    """It counts from the last enqueue."""
    for _ in range(2):
        queue.enqueue("mail", unique=Unique("k"), debounce_ms=0)
        queue.now_ms += 1_500
    assert queue.job(1).due_ms == START_MS + 3_500


@pytest.mark.parametrize("verb", ["fail", "release"])
def test_the_expiry_of_a_queue_ends_with_the_first_consumer_of_a_job(queue: Driver, verb: str) -> None:
    """From then on, the attempts count."""
    queue.set_queue(delay_ms=0, expires_in_ms=1_000)
    queue.enqueue("mail")
    queue.dequeue()
    if verb == "fail":
        queue.fail(1, retry_in_ms=5_000)
    else:
        queue.perform(Release([Held(1, None, 5_000)]))
    queue.pass_time(60_000)
    assert queue.status(1) == "QUEUED"


@pytest.mark.parametrize("restarts", [False, True])
def test_the_job_that_was_ready_first_expires_first(queue: Driver, *, restarts: bool) -> None:
    """Whatever its id and its changes, and also on a node that was restarted since."""
    queue.set_queue("a", expires_in_ms=5_000)
    queue.enqueue("mail", queue="b")
    queue.enqueue("mail", queue="a")
    queue.pass_time(2_000)
    queue.update(1, queue="a")
    queue.update(2, priority=7)
    if restarts:
        queue.restart()
    assert queue.machine.next_due_ms() == START_MS + 5_000
    queue.pass_time(3_000)
    assert queue.statuses(1, 2) == ["QUEUED", "EXPIRED"]


def test_the_defaults_are_restored_from_a_snapshot_and_end_with_their_queue(queue: Driver) -> None:
    """A new queue with the same name has none."""
    queue.restart()
    queue.enqueue("mail")
    assert times(queue, 1) == (2_000, 11_000)
    queue.purge(1)
    queue.perform(DropQueue("default"))
    queue.enqueue("mail")
    assert times(queue, 2) == (0, 0)


def test_the_other_settings_for_consumers_are_shown(queue: Driver) -> None:
    """The state machine only stores how long a dequeue waits."""
    settings = queue.set_queue("a", wait_ms=5_000, accept_late_conclude=True).settings
    assert (settings.wait_ms, settings.accept_late_conclude, settings.delay_ms, settings.expires_in_ms) == (
        5_000,
        True,
        0,
        0,
    )
    assert queue.set_queue("a", paused=True).settings.wait_ms == 5_000
