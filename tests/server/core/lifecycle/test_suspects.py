"""Jobs that have lost two leases in a row wait for their backoff, and start apart."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.feature_level import V1_0, V1_1
from cqueue.server.core.types.jobs import Backoff, GroupKeys
from cqueue.server.core.types.operations import Held, Progress, Release, Report
from tests.server.core.driver import Driver
from tests.server.core.requests import left
from tests.simulation.compared import Compared

HOUR_MS = 3_600_000


@pytest.fixture
def queue():
    compared = Compared()
    yield compared
    compared.compare()


def take(queue, **of):
    """The ids that a worker gets."""
    return queue.dequeue_ids(100, lease_ms=HOUR_MS, knows_step_errors=True, **of)


def lose(queue, times=2, **of):
    for _ in range(times):
        assert queue.dequeue(100, lease_ms=1, **of)
        queue.pass_time(1)


def starts_s(queue, seconds, **of):
    """{id: second} for the jobs that a worker starts, which asks every second."""
    found = {}
    for second in range(seconds):
        found |= dict.fromkeys(take(queue, **of), second)
        queue.pass_time(1_000)
    return found


@pytest.mark.parametrize("keys", [None, GroupKeys("customer")])
def test_suspects_start_one_by_one_beside_other_jobs(queue, keys):
    queue.enqueue(*"abcd", group_keys=keys)
    lose(queue)
    queue.enqueue("new", "new")
    assert (take(queue), list(queue.explain(1).reasons)) == ([5, 6], ["backing_off"])
    assert list(starts_s(queue, 40).values()) == [3, 11, 19, 27]


@pytest.mark.parametrize(("losses", "gap_s"), [(2, 15), (3, 30), (4, 600), (9, 600)])
def test_a_worker_that_returns_late_keeps_the_gap_across_its_queues(queue, losses, gap_s):
    for name in "ab":
        queue.enqueue("mail", queue=name, max_attempts=25)
    lose(queue, losses, queues=("a", "b"))
    queue.pass_time(HOUR_MS)
    assert take(queue, queues=("a", "b")) == [1]
    queue.restart()
    queue.pass_time(gap_s * 1_000 - 5_000)
    assert starts_s(queue, 6, queues=("a", "b")) == {2: 5}


def test_the_gap_ends_with_the_running_suspect(queue):
    queue.enqueue("a", "b")
    lose(queue, 4)
    queue.pass_time(HOUR_MS)
    queue.conclude(*take(queue))
    assert starts_s(queue, 6) == {2: 1}


@pytest.mark.parametrize(("level", "losses", "is_worker"), [(V1_1, 1, True), (V1_1, 2, False), (V1_0, 2, True)])
def test_a_first_loss_a_plain_consumer_and_level_10_delay_nothing(level, losses, is_worker):
    queue = Driver(level)
    queue.enqueue("a", "b")
    lose(queue, losses)
    assert queue.dequeue_ids(2, knows_step_errors=is_worker) == [1, 2]


def test_a_report_or_a_step_clears_a_job_but_a_return_before_its_start_does_not(queue):
    queue.enqueue("fails", "steps", "unbegun", max_attempts=9)
    lose(queue)
    queue.dequeue(3)
    queue.fail(1, retry_in_ms=0)
    queue.perform(Progress([Report(2, steps=(("paid", b"1"),))]), Release([Held(3, is_unbegun=True)]))
    queue.end_lease(2)
    assert [queue.job(each).suspect_round for each in (1, 2, 3)] == [0, 0, 1]


def test_a_suspect_that_no_worker_takes_holds_up_no_other(queue):
    queue.enqueue("removed", "mail")
    lose(queue)
    assert starts_s(queue, 9, types=("mail",)) == {2: 3}


def test_a_worker_that_exits_when_idle_waits_for_the_suspects_that_it_could_take(queue):
    queue.enqueue("mail", "mail")
    lose(queue)
    assert take(queue) == []
    queue.restart()
    assert [left(queue, **of).ready for of in ({}, {"types": ("scan",)}, {"tags": {"gpu": "yes"}})] == [1, 0, 0]
    queue.set_queue(paused=True)
    assert left(queue).ready == 0


def test_a_worker_that_exits_when_idle_waits_for_no_long_backoff_of_a_suspect(queue):
    queue.enqueue("mail", backoff=Backoff("fixed", HOUR_MS, HOUR_MS, 0))
    lose(queue)
    assert (take(queue), left(queue).ready, left(queue).scheduled) == ([], 0, 1)
