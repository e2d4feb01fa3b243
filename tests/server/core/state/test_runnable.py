"""A queue counts the jobs that run now or could start within a minute. Each count is compared with the model's."""

from __future__ import annotations

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.queries import GetQueue
from cqueue.server.core.types.settings import LimitSettings
from tests.simulation.compared import Compared
from tools.simulation import invariants

JOBS = ["mail"] * 30
API = GroupKeys(shared="api")


@pytest.fixture
def queue():
    queue = Compared()
    yield queue
    assert invariants.check(queue.machine) == []


def runnable(queue, name="default"):
    queue.compare()
    return queue.queue_state(name).runnable


def test_a_paused_queue_counts_only_the_jobs_that_still_run(queue):
    queue.enqueue(*JOBS)
    queue.dequeue(2)
    assert runnable(queue) == 30
    queue.set_queue(paused=True)
    assert runnable(queue) == 2


@pytest.mark.parametrize(
    ("settings", "before", "after"),
    [({"max_in_progress": 4}, 4, 4), ({"rate_milli": 100}, 7, 7), ({"cost_milli": 1_000, "cost_burst": 5}, 7, 7)],
)
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_limit_bounds_the_count_before_and_after_a_job_starts(queue, settings, before, after, is_shared):
    queue.perform(ops.SetLimit("api", LimitSettings(**settings)) if is_shared else ops.SetQueue("default", **settings))
    queue.enqueue(*JOBS, cost=10, group_keys=API if is_shared else None)
    assert runnable(queue) == before
    queue.dequeue()
    assert runnable(queue) == after


def test_the_count_is_steady_at_a_saturated_rate(queue):
    queue.set_queue(rate_milli=200)
    queue.enqueue(*JOBS)
    counts = set()
    for _ in range(20):
        for job in queue.dequeue():
            queue.conclude(job.id)
        queue.pass_time(1_300)
        counts.add(runnable(queue))
    assert counts <= {12, 13}


def test_a_throttled_queue_counts_its_jobs_in_the_last_minute_of_the_pause(queue):
    queue.enqueue(*JOBS)
    (job,) = queue.dequeue()
    queue.settle(ops.Release([ops.Held(job.id, job.lease_token, pause_ms=90_000)]))
    assert runnable(queue) == 0
    queue.pass_time(30_000)
    assert runnable(queue) == 30


def test_a_delayed_job_counts_shortly_before_it_is_due_even_if_no_entry_moves_the_time(queue):
    queue.enqueue("mail", delay_ms=600_000)
    assert runnable(queue) == 0
    assert queue.machine.query(GetQueue("default"), queue.now_ms + 540_000).runnable == 1


def test_the_count_follows_a_delayed_job_that_is_changed_moved_and_restored(queue):
    queue.perform(ops.SetLimit("api", LimitSettings(max_in_progress=1)))
    first, second, third, _ = queue.enqueue(*JOBS[:4], delay_ms=30_000, group_keys=API)
    assert runnable(queue) == 1
    queue.update(first, delay_ms=600_000)
    queue.update(second, queue="other")
    queue.purge(third)
    queue.restart()
    queue.perform(ops.DropLimit("api"))
    assert (runnable(queue), runnable(queue, "other")) == (1, 1)


def test_each_limit_key_counts_with_its_whole_allowance(queue):
    queue.set_queue(key_max_in_progress=2)
    for key in "ada", "bob":
        queue.enqueue(*JOBS[:10], group_keys=GroupKeys(limit=key))
    queue.enqueue("without a key")
    assert runnable(queue) == 5


def test_a_job_that_is_heavier_than_its_shared_limit_counts_alone(queue):
    queue.perform(ops.SetLimit("api", LimitSettings(max_in_progress=2, rate_milli=10)))
    queue.enqueue(*JOBS, group_keys=GroupKeys(shared="api", weight=5))
    assert runnable(queue) == 1


@pytest.mark.parametrize(("delay_ms", "count"), [(0, 1), (86_400_000, 3)])
def test_a_heavy_job_does_not_hide_the_light_jobs_of_a_busy_limit(queue, delay_ms, count):
    queue.perform(ops.SetLimit("api", LimitSettings(rate_milli=1_000, rate_burst=300)))
    heavy = GroupKeys(shared="api", weight=300)
    queue.enqueue("uses up the burst", group_keys=heavy)
    (job,) = queue.dequeue()
    queue.conclude(job.id)
    queue.enqueue("heavy", group_keys=heavy, delay_ms=delay_ms)
    queue.enqueue(*JOBS[:3], group_keys=API)
    assert runnable(queue) == count


@pytest.mark.parametrize(("consumers_adjust", "count"), [(True, 1), (False, 0)])
def test_a_debt_that_a_running_job_may_give_back_leaves_one_job_in_the_count(queue, consumers_adjust, count):
    queue.perform(ops.SetLimit("api", LimitSettings(cost_milli=100_000, consumers_adjust=consumers_adjust)))
    queue.enqueue("expensive", queue="busy", cost=8_000, group_keys=API)
    (job,) = queue.dequeue(queues=("busy",))
    queue.enqueue(*JOBS, group_keys=API)
    assert runnable(queue) == count
    queue.conclude(job.id)
    assert runnable(queue) == 0


def test_too_many_shared_limits_are_ignored(queue, monkeypatch):
    monkeypatch.setattr(constants, "RUNNABLE_LIMITS_MAX", 1)
    queue.perform(ops.SetLimit("api", LimitSettings(max_in_progress=1)))
    queue.enqueue(*JOBS, group_keys=API)
    queue.enqueue("mail", group_keys=GroupKeys(shared="another"))
    assert runnable(queue) == 31
