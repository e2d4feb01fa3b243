"""What wakes waiting requests: jobs that became ready or finished, and how many a dequeue could get."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types.jobs import DependsOn
from cqueue.server.core.types.operations import Dequeue, Options, Purge
from tests.server.core.driver import LEASE_MS, Driver, given_a_job

READY = {("default", "mail"), ("default", ("mail", ("to", "ann")))}
"""What a job of these tests makes ready."""


def given_tagged(queue: Driver, **options: Any) -> int:
    """A job of the type mail with the tag to=ann."""
    [job_id] = queue.enqueue("mail", tags={"to": "ann"}, **options)
    return job_id


@pytest.mark.parametrize("what", ["enqueue", "lease over", "due", "release", "retry at once", "redrive", "retry due"])
def test_a_job_that_becomes_ready_is_in_ready_now(queue: Driver, what: str) -> None:
    """By queue and type, and by queue and each tag, so that consumers that wait for them wake up."""
    job_id = given_tagged(queue, delay_ms=LEASE_MS if what == "due" else 0)
    if what != "due":
        queue.dequeue(lease_ms=LEASE_MS)
    if what == "redrive":
        queue.fail(job_id, retryable=False)
    if what == "retry due":
        queue.fail(job_id, retry_in_ms=LEASE_MS)
    queue.pass_time(1)
    assert queue.machine.state.ready_now == set()
    match what:
        case "enqueue":
            given_tagged(queue)
        case "lease over" | "due" | "retry due":
            queue.pass_time(LEASE_MS)
        case "release":
            queue.release(job_id)
        case "retry at once":
            queue.fail(job_id, retry_in_ms=0)
        case _:
            queue.redrive(job_id)
    assert queue.machine.state.ready_now == READY


def test_all_jobs_of_a_resumed_queue_become_ready(queue: Driver) -> None:
    """`ready_now` contains the queue instead of each type and tag."""
    given_tagged(queue)
    queue.enqueue("scan")
    queue.enqueue("mail", queue="other")
    queue.set_queue(paused=True)
    assert queue.machine.state.ready_now == set()
    queue.set_queue(paused=False)
    assert queue.machine.state.ready_now == {("default", None)}


def test_an_entry_that_makes_no_job_ready_wakes_no_consumer(queue: Driver) -> None:
    """Such as one with a delayed job, a hand-out or a conclude."""
    queue.enqueue("mail", "mail")
    for happens in (
        lambda: queue.enqueue("mail", delay_ms=1_000_000),
        lambda: queue.dequeue(2),
        lambda: queue.conclude(1),
        lambda: queue.fail(2, retry_in_ms=1_000_000),
        lambda: queue.pass_time(1),
    ):
        happens()
        assert queue.machine.state.ready_now == set()


def test_the_jobs_that_an_entry_finished_are_in_finished_now(queue: Driver) -> None:
    """However they finished. The next entry replaces the list."""
    queue.enqueue(*["mail"] * 3, expires_in_ms=LEASE_MS)
    queue.dequeue(2)
    queue.conclude(1)
    assert queue.machine.state.finished_now == [1]
    queue.fail(2, retryable=False)
    assert queue.machine.state.finished_now == [2]
    queue.pass_time(1)
    assert queue.machine.state.finished_now == []
    queue.pass_time(LEASE_MS)
    assert queue.machine.state.finished_now == [3]
    cancelled = given_a_job(queue, "CANCELLED")
    assert queue.machine.state.finished_now == [cancelled]


def test_a_waiting_job_that_is_purged_is_in_finished_now(queue: Driver) -> None:
    """Requests that wait for its end are answered; a job that had finished before is not listed again."""
    waiting, finished = given_a_job(queue, "SCHEDULED"), given_a_job(queue, "CANCELLED")
    queue.perform(Purge([waiting, finished]))
    assert queue.machine.state.finished_now == [waiting]


@pytest.mark.parametrize(
    ("of", "expected"),
    [
        ({}, 4),
        ({"queues": ("a",)}, 2),
        ({"queues": ("a", "default", "a")}, 6),
        ({"queues": ("none",)}, 0),
        ({"types": ("mail",)}, 3),
        ({"types": ("mail", "scan"), "queues": ("default", "a")}, 6),
        ({"tags": {"to": "ann"}}, 2),
        ({"tags": {"to": "ann"}, "types": ("scan",)}, 0),
        ({"tags": {"to": "ann"}, "queues": ("default", "a")}, 2),
        ({"tags": {"to": "eve"}}, 0),
    ],
)
def test_available_counts_the_jobs_that_a_dequeue_could_get(
    queue: Driver, of: dict[str, object], expected: int
) -> None:
    """Up to a maximum, and without handing them out."""
    queue.enqueue("mail", "mail", tags={"to": "ann"})
    queue.enqueue("mail", "scan")
    queue.enqueue("scan", "scan", queue="a")
    queue.enqueue("mail", delay_ms=1_000)
    for count_max in (0, 1, 2, 9):
        assert queue.machine.available(Dequeue(1, **of), count_max) == min(expected, count_max)  # type: ignore[arg-type]
    queue.set_queue(paused=True)
    queue.set_queue("a", paused=True)
    assert queue.machine.available(Dequeue(1, **of), 9) == 0  # type: ignore[arg-type]


def test_available_counts_only_jobs_that_a_dequeue_would_find(queue: Driver) -> None:
    """With the tag and of the type, as these come and go."""
    queue.enqueue("mail", "scan", tags={"to": "ann"})
    choosy = Dequeue(1, tags={"to": "ann"}, types=("scan",))
    assert queue.machine.available(choosy, 9) == 1
    queue.enqueue("scan", "scan", "mail", tags={"to": "ann"})
    assert queue.machine.available(choosy, 9) == 3
    queue.cancel(2)
    assert queue.machine.available(choosy, 9) == 2


def test_finds_nothing_predicts_an_empty_dequeue(queue: Driver) -> None:
    """It is false if a job is ready or may be by then, which only the log can decide."""
    anything = Dequeue(1)
    assert queue.machine.finds_nothing(anything, queue.now_ms)
    given_tagged(queue, delay_ms=5_000)
    assert queue.machine.finds_nothing(anything, queue.now_ms + 4_999)
    assert not queue.machine.finds_nothing(anything, queue.now_ms + 5_000)
    queue.pass_time(5_000)
    assert not queue.machine.finds_nothing(anything, queue.now_ms)
    queue.dequeue()
    assert queue.machine.finds_nothing(anything, queue.now_ms)


@pytest.mark.parametrize("setting", [{"paused": True}, {"max_in_progress": 1}, {"rate_milli": 1}, {"delay_ms": 1}])
def test_a_queue_may_hold_new_jobs_back(queue: Driver, setting: dict[str, Any]) -> None:
    """A waiting consumer is then not tried together with them."""
    assert queue.machine.hands_out_at_once("default")
    queue.set_queue(delay_ms=0)
    assert queue.machine.hands_out_at_once("default")
    queue.set_queue(**setting)
    assert not queue.machine.hands_out_at_once("default")
    assert queue.machine.hands_out_at_once("other")


@pytest.mark.parametrize(
    ("options", "is_ready"),
    [
        (Options(priority=1, tags={"to": "ann"}), True),
        (Options(delay_ms=1), False),
        (Options(run_at_ms=1), False),
        (Options(order_key="k"), False),
        (Options(depends_on=DependsOn((1,))), False),
    ],
)
def test_options_can_make_a_new_job_wait(options: Options, is_ready: bool) -> None:  # noqa: FBT001
    """For a time, or for other jobs."""
    assert options.is_ready_at_once == is_ready
