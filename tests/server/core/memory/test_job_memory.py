"""Memory of jobs: the counted bytes match the allocated ones, and the garbage collector has few objects to visit."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from cqueue.server.core.memory import job_memory
from cqueue.server.core.memory.arenas import IdStock
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.structures import id_sets
from cqueue.server.core.types.jobs import Attribute, DependsOn, GroupKeys, Unique
from cqueue.server.core.types.operations import (
    Conclude,
    Conclusion,
    Enqueue,
    Fail,
    FailedAttempt,
    NewJob,
    Options,
    Progress,
    Report,
    SetBounds,
)
from cqueue.server.core.types.results import Enqueued, Refusal
from tests.server.core.driver import Driver
from tools.simulation.invariants import check

JOBS = 500
JOBS_IF_LARGE = 100
"""Of the shapes that begin with a number of options."""
HOUR_MS = 3_600_000

SHAPES: dict[str, Callable[[int], dict[str, Any]]] = {
    "nothing": lambda _: {},
    "a tag that all have": lambda _: {"tags": {"shop": "north"}},
    "a tag of its own": lambda n: {"tags": {"order": f"{n:08}"}},
    "16 tags of its own": lambda n: {"tags": {f"t{k}": f"{n:08}.{k}" for k in range(16)}},
    "a unique key": lambda n: {"unique": Unique(f"order-{n:08}")},
    "a fairness key that some have": lambda n: {"group_keys": GroupKeys(f"customer-{n % 20}")},
    "a fairness key of its own": lambda n: {"group_keys": GroupKeys(f"customer-{n:08}")},
    "a limit key of its own": lambda n: {"group_keys": GroupKeys(limit=f"host-{n:08}")},
    "both keys of its own": lambda n: {"group_keys": GroupKeys(f"customer-{n:08}", f"host-{n:08}")},
    "a shared limit that some have": lambda n: {"group_keys": GroupKeys(shared=f"api-{n % 20}")},
    "a shared limit of its own": lambda n: {"group_keys": GroupKeys(shared=f"api-{n:08}")},
    "a fairness key of its own, and tags that all have": lambda n: {
        "group_keys": GroupKeys(f"customer-{n:08}"),
        "tags": {f"t{k}": "north" for k in range(4)},
    },
    "delay": lambda n: {"delay_ms": HOUR_MS + n},
    "a job it depends on": lambda n: {"depends_on": DependsOn((0,))} if n else {},
    "an order key that some have": lambda n: {"order_key": f"account-{n % 20}"},
    "an order key of its own": lambda n: {"order_key": f"account-{n:08}"},
    "an attribute of its own": lambda n: {"attributes": {"order": Attribute("String", f"{n:08}")}},
    "50 attributes of its own": lambda n: {
        "attributes": {f"attribute-{k}": Attribute("Number", f"{n:08}.{k}") for k in range(50)}
    },
    "all of its own": lambda n: {
        "tags": {"order": f"{n:08}"},
        "unique": Unique(f"order-{n:08}"),
        "group_keys": GroupKeys(f"customer-{n:08}"),
    },
}

RETURNS: dict[str, Callable[[Driver, int], object]] = {
    "after a failed attempt": lambda queue, job_id: queue.fail(job_id, retry_in_ms=HOUR_MS),
    "after a release": lambda queue, job_id: queue.release(job_id),
    "for a step": lambda queue, job_id: queue.release(job_id, delay_ms=HOUR_MS, wait_for="nap"),
    "for its second step": lambda queue, job_id: (
        queue.progress(job_id, first=b"1"),
        queue.release(job_id, delay_ms=HOUR_MS, wait_for="second"),
    ),
}
"""Ways in which a leased job begins to wait again."""


def add_jobs(queue: Driver, shape: str, jobs: int = JOBS) -> None:
    """Add jobs with payloads of 100 bytes. As in decoded requests, no two jobs share their options."""
    kinds = [f"type-{n:08}" if shape == "all of its own" else "mail" for n in range(jobs)]
    news = [NewJob(kind, b"1" * 100, options=Options(**SHAPES[shape](n))) for n, kind in enumerate(kinds)]
    assert isinstance(queue.perform(Enqueue(news))[0], Enqueued)
    queue.pass_time(0)  # the next entry forgets what this one made ready
    queue.machine.state.id_stock = IdStock()  # the ids of future jobs are bounded, and belong to no job
    queue.log.clear()


def taken_by_core() -> int:
    """Bytes that the state machine has allocated and not freed, without those of other threads.

    Those of its statistics, which are bounded whatever the number of jobs, do not count either.
    """
    gc.collect()
    by_file = {each.traceback[0].filename: each.size for each in tracemalloc.take_snapshot().statistics("filename")}
    others = ("/core/state/statistics.py", "/core/types/histograms.py")
    return sum(size for file, size in by_file.items() if "/cqueue/server/core/" in file and not file.endswith(others))


def lives(queue: Driver, shape: str, jobs: int) -> Iterator[str]:
    """Takes jobs through their lifecycle, and yields after each step."""
    add_jobs(queue, shape, jobs)
    yield "wait"
    held = [job for _ in range(0, jobs, 100) for job in queue.dequeue(100, consumer="worker-1")]
    queue.log.clear()
    yield "are held"
    queue.perform(Conclude([Conclusion(job.id, job.lease_token, b'{"ok":true}') for job in held]))
    del held
    queue.log.clear()
    yield "are done"


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.no_cover
def test_the_counted_memory_of_jobs_matches_the_allocated_memory(queue: Driver, shape: str) -> None:
    """Within about a quarter, with each kind of option, whether the jobs wait, are leased or are concluded."""
    assert len(list(lives(Driver(), shape, 10))) == 3  # fills the interpreter's caches before the measurement
    jobs = JOBS_IF_LARGE if shape[:2].isdecimal() else JOBS
    tracemalloc.start()
    try:
        for step in lives(queue, shape, jobs):
            taken, counted = taken_by_core(), queue.machine.state.taken_bytes
            assert 0.72 < counted / taken < 1.25, f"{step}: {counted} bytes are counted, {taken} taken"
    finally:
        tracemalloc.stop()


@pytest.mark.long
@pytest.mark.parametrize("shape", ["nothing", "delay", "a tag that all have", "a unique key"])
@pytest.mark.parametrize("how", RETURNS)
@pytest.mark.no_cover
def test_the_counted_memory_matches_when_jobs_wait_after_a_lease(queue: Driver, how: str, shape: str) -> None:
    """Within 25% of the allocated memory."""
    for machine, jobs in ((Driver(), 10), (queue, JOBS)):
        tracemalloc.start()
        add_jobs(machine, shape, jobs)
        machine.pass_time(2 * HOUR_MS)
        for job in machine.dequeue(jobs, consumer="worker-1"):
            RETURNS[how](machine, job.id)
        machine.log.clear()
        taken = taken_by_core()
        tracemalloc.stop()
    assert 0.75 < queue.machine.state.taken_bytes / taken < 1.25


def test_the_first_change_of_a_job_counts_twice_from_level_5_on(queue: Driver) -> None:
    """On replicas that applied all entries, and on those that restored a snapshot of an older level."""
    former = Driver(level=4)
    for each in (queue, former):
        each.enqueue("mail", "mail", "mail")
        for job_id in each.dequeue_ids(2):
            each.fail(job_id)
    taken_bytes = queue.machine.state.taken_bytes
    assert taken_bytes - former.machine.state.taken_bytes == 2 * job_memory.CHANGE_BYTES
    restored = StateMachine.restore(former.machine.snapshot())
    former.level = queue.level
    former.pass_time(0)
    restored.apply(len(former.log), former.log[-1])
    assert former.machine.state.taken_bytes == restored.state.taken_bytes == taken_bytes


@pytest.mark.no_cover
def test_the_counted_memory_includes_the_history_of_retries(queue: Driver) -> None:
    """Within 25% of the allocated memory."""
    for machine, jobs in ((Driver(), 10), (queue, 100)):
        tracemalloc.start()
        machine.perform(Enqueue([NewJob("mail", b"1" * 100, options=Options(max_attempts=99)) for _ in range(jobs)]))
        for _ in range(20):
            machine.now_ms += 10
            ids = machine.dequeue_ids(jobs, consumer="worker-1")
            machine.perform(Fail([FailedAttempt(job_id, error="x" * 20, retry_in_ms=0) for job_id in ids]))
            machine.log.clear()
        taken = taken_by_core()
        tracemalloc.stop()
    assert 0.75 < queue.machine.state.taken_bytes / taken < 1.25


@pytest.mark.no_cover
def test_the_counted_memory_includes_the_logs_of_jobs(queue: Driver) -> None:
    """Within 25% of the allocated memory."""
    for machine, jobs in ((Driver(), 10), (queue, 100)):
        tracemalloc.start()
        machine.perform(Enqueue([NewJob("mail", b"1" * 100) for _ in range(jobs)]))
        ids = machine.dequeue_ids(jobs, consumer="worker-1")
        for _ in range(5):
            machine.now_ms += 10
            machine.perform(Progress([Report(job_id, log=("x" * 50, "y" * 50)) for job_id in ids]))
            machine.log.clear()
        taken = taken_by_core()
        tracemalloc.stop()
    assert 0.75 < queue.machine.state.taken_bytes / taken < 1.25


def test_the_garbage_collector_does_not_track_jobs(queue: Driver) -> None:
    """Whatever options they have: visiting millions of objects would delay every request."""
    add_jobs(queue, "all of its own")
    queue.pass_time(1)
    gc.collect()
    before = len(gc.get_objects())
    add_jobs(queue, "16 tags of its own")
    add_jobs(queue, "50 attributes of its own")
    queue.pass_time(1)
    gc.collect()
    dictionaries = 2 * JOBS  # Python tracks every dict.
    assert len(gc.get_objects()) - before - dictionaries < JOBS // 2  # Coverage adds some objects of its own.


def test_a_discarded_state_is_freed_without_the_garbage_collector(queue: Driver) -> None:
    """It contains no reference cycles, so a restore frees the old state at once."""
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue("mail", "scan", "mail", group_keys=GroupKeys("ann", "smtp"), tags={"to": "ann"})
    assert queue.dequeue_ids(3) == [1]
    assert queue.dequeue_ids(tags={"to": "ann"}) == []
    gc.collect()
    gc.disable()
    try:
        queue.restart()
        assert gc.collect() == 0
    finally:
        gc.enable()


def test_levels_1_and_2_count_memory_by_the_old_rules(queue: Driver) -> None:
    """So that different versions in one cluster decide alike: 512 bytes for each job, plus its data."""
    former = Driver(level=2)
    for each in (queue, former):
        each.enqueue("mail", tags={"to": "ann"}, group_keys=GroupKeys("ann"))
        each.restart()
        each.pass_time(1)
    assert former.machine.state.taken_bytes == former.machine.state.bytes == 512 + 4 + 5
    assert queue.machine.state.taken_bytes > 1_000
    former.level = 3
    former.pass_time(1)
    assert former.machine.state.taken_bytes == queue.machine.state.taken_bytes


def test_an_enqueue_needs_free_memory_for_the_options_of_its_jobs(queue: Driver) -> None:
    """So the memory taken never exceeds the limit."""
    new = NewJob(
        "mail", b"1", options=Options(tags={"to": "ann"}, group_keys=GroupKeys("ann", "smtp"), unique=Unique("k"))
    )
    needed = job_memory.BASE_BYTES + len(new.payload) + job_memory.options_needed([new])
    queue.perform(SetBounds(10, needed - 1))
    assert isinstance(queue.perform(Enqueue([new]))[0], Refusal)
    queue.perform(SetBounds(10, needed))
    assert isinstance(queue.perform(Enqueue([new]))[0], Enqueued)
    assert queue.machine.state.taken_bytes == needed


def test_the_counted_memory_includes_the_tag_index_of_jobs_with_keys(
    queue: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It grows when many jobs with different keys share a tag, and shrinks as they leave."""
    monkeypatch.setattr(id_sets, "FEW_MAX", 2)
    for customer in "abcd":
        before_bytes = queue.machine.state.usage.bytes
        queue.enqueue("mail", group_keys=GroupKeys(customer), tags={"to": "ann"})
        assert check(queue.machine) == []
    assert queue.machine.state.usage.bytes - before_bytes > job_memory.TAG_ROW_BYTES
    for job_id in (2, 4, 1, 3):
        queue.cancel(job_id)
        assert check(queue.machine) == []
        queue.purge(job_id)
    assert queue.machine.state.usage.bytes == 0
