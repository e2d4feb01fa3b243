"""What the state machine does for Celery: a margin for its results, a lookup of many keys, and priority over queues."""

import pytest

from cqueue.server.core.state.change_feed import Changed, ChangeFilter
from cqueue.server.core.types.feature_level import LEVEL, V0_8
from cqueue.server.core.types.jobs import RESULTS, GroupKeys, Unique
from cqueue.server.core.types.operations import Enqueue, NewJob, SetBounds, Spawn, Spawning
from cqueue.server.core.types.results import Enqueued
from tests.server.core.driver import Driver


def fits(queue, name, size=0):
    return isinstance(queue.perform(Enqueue([NewJob("A", b"1" * size or b"1", name)]))[0], Enqueued)


@pytest.mark.parametrize(("level", "results"), [(V0_8, 0), (LEVEL, 2)])
def test_results_may_exceed_the_limit_of_jobs_by_a_quarter(level, results):
    queue = Driver(level)
    queue.perform(SetBounds(8, 10**6))
    queue.enqueue(*"A" * 8)
    assert not fits(queue, "default")
    assert sum(fits(queue, RESULTS) for _ in range(3)) == results


def test_results_may_exceed_the_limit_of_bytes_and_evict_no_dead_job(queue):
    """Nor does a step evict the job because of their excess."""
    [dead, running] = queue.enqueue("A", "A", payload=b"1" * 10_000)
    queue.dequeue(2)
    queue.fail(dead, retryable=False)
    queue.perform(SetBounds(100, queue.machine.state.taken_bytes))
    assert [fits(queue, RESULTS, 2_000) for _ in range(3)] == [True, True, False]
    queue.progress(running, begun=b"true")
    assert queue.status(dead) == "DEAD"


@pytest.mark.parametrize(("level", "children", "fits_in"), [(V0_8, 1, False), (LEVEL, 1, True), (LEVEL, 2, False)])
def test_a_lone_child_may_exceed_the_limits(level, children, fits_in):
    queue = Driver(level)
    queue.perform(SetBounds(8, 10**6))
    [parent, *_] = queue.enqueue(*"A" * 8)
    queue.dequeue()
    queue.perform(Spawn([Spawning(parent, 1, [NewJob("A", b"1")] * children, "next")]))
    assert queue.machine.state.live == 8 + fits_in


def test_lists_and_events_leave_out_results_unless_asked(queue):
    [task] = queue.enqueue("A")
    [result] = queue.enqueue("A", queue=f"shop-{RESULTS}")
    assert [job.id for job in queue.page().jobs] == [task, result]
    assert [job.id for job in queue.page(without_results=True).jobs] == [task]
    assert queue.page(without_results=True, show="count").matched == 1
    assert [job.id for job in queue.page(without_transient=True).jobs] == [task]
    changed = Changed(1, 1, "enqueue", result, RESULTS, "A", "QUEUED", 0, 0, 0, None, None)
    filters = ChangeFilter(), ChangeFilter(queue=RESULTS), ChangeFilter(id=result)
    assert [each.has(changed) for each in filters] == [False, True, True]


def test_a_lookup_finds_the_holders_of_unique_keys(queue):
    ids = [queue.enqueue("A", unique=Unique(key))[0] for key in "abc"]
    wanted = {"queue": "default", "held_keys": ("c", "x", "a", "a")}
    assert [job.id for job in queue.page(**wanted).jobs] == [ids[0], ids[2]]
    assert [job.id for job in queue.page(**wanted, after=ids[0]).jobs] == [ids[2]]


@pytest.mark.parametrize("options", [{}, {"tags": {"a": "b"}}, {"group_keys": GroupKeys("key")}])
def test_the_priority_can_count_before_the_order_of_queues(queue, options):
    places = (("a", 9), ("b", 5), ("a", 5), ("b", 1))
    ids = [queue.enqueue("A", queue=name, priority=priority, **options)[0] for name, priority in places]
    taken = queue.dequeue_ids(9, queues=("a", "b"), by_priority=True, tags=options.get("tags"))
    assert taken == [ids[3], ids[2], ids[1], ids[0]]


def test_weights_divide_the_jobs_of_the_same_priority(queue):
    for name in "ab":
        queue.enqueue(*"A" * 40, queue=name)
    taken = queue.dequeue(40, queues=("a", "b"), weights=(3, 1), by_priority=True)
    assert sum(job.queue == "a" for job in taken) in range(29, 32)
