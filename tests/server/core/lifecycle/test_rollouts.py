"""Switching ageing or an expiry on or off reaches the waiting jobs in steps."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types.feature_level import LEVEL, V0_5, V1_3
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import DropQueue, Purge
from tests.server.core.driver import Driver
from tests.simulation.compared import Compared
from tools.simulation.invariants import check

SECOND_MS = 1_000
GROUP_KEYS = pytest.mark.parametrize("group_keys", [None, GroupKeys("ann")])


@pytest.fixture(autouse=True)
def _two_jobs_with_each_entry(limit: Callable[..., None]) -> None:
    limit(SWEEP_JOBS_MAX=2)


def expiring(queue: Driver) -> list[int]:
    """The ids of the jobs that show when they expire."""
    assert check(queue.machine) == []
    return [job.id for job in queue.page().jobs if job.details and job.details.expires_ms]


@GROUP_KEYS
def test_an_expiry_reaches_the_oldest_jobs_first(queue: Driver, group_keys: GroupKeys | None) -> None:
    """A new job has it at once, and a restart loses no step."""
    for priority in (5, 4, 3, 2, 1):
        queue.enqueue("mail", priority=priority, group_keys=group_keys)
    queue.set_queue(expires_in_ms=SECOND_MS)
    assert (sorted(expiring(queue)), queue.machine.next_due_ms()) == ([1, 2], queue.now_ms)
    queue.restart()
    queue.enqueue("mail")
    assert sorted(expiring(queue)) == [1, 2, 3, 4, 6]
    queue.pass_time(0)
    assert sorted(expiring(queue)) == [1, 2, 3, 4, 5, 6]
    assert queue.machine.next_due_ms() == queue.now_ms + SECOND_MS


def test_an_expiry_that_is_switched_off_ends_for_all_jobs_at_once(queue: Driver) -> None:
    """Also if it has not reached all of them yet."""
    queue.enqueue(*["mail"] * 9)
    queue.set_queue(expires_in_ms=SECOND_MS)
    queue.set_queue(expires_in_ms=0)
    assert (expiring(queue), queue.machine.next_due_ms()) == ([], None)


def test_a_timer_that_is_left_for_a_queue_without_an_expiry_ends_no_job(queue: Driver) -> None:
    queue.enqueue("mail")
    queue.machine.state.queue_expiries.move("default", 0, queue.now_ms + SECOND_MS)
    queue.pass_time(SECOND_MS)
    assert (queue.status(1), queue.machine.next_due_ms()) == ("QUEUED", None)


def test_at_level_5_a_switch_reaches_all_jobs_at_once() -> None:
    """A node of version 0.5 decides so."""
    queue = Driver(V0_5)
    queue.enqueue(*["mail"] * 5)
    queue.set_queue(expires_in_ms=SECOND_MS)
    assert len(expiring(queue)) == 5


@GROUP_KEYS
def test_ageing_reaches_all_delayed_jobs(queue: Driver, group_keys: GroupKeys | None) -> None:
    """Their age then counts from when they were due. While it is switched off again, `explain` stays exact."""
    for delay_s in (50, 40, 30, 20, 10):
        queue.enqueue("mail", delay_ms=delay_s * SECOND_MS, group_keys=group_keys)
    for _ in range(5):
        queue.pass_time(10 * SECOND_MS)
    queue.set_queue(ageing_ms=SECOND_MS)
    queue.pass_time(0)
    queue.pass_time(0)
    assert queue.dequeue_ids() == [5]
    queue.set_queue(ageing_ms=0)
    assert [queue.explain(job_id).ahead for job_id in (1, 2, 3, 4)] == [0, 1, 2, 3]
    assert queue.dequeue_ids(9) == [1, 2, 3, 4]
    assert check(queue.machine) == []


def test_a_queue_can_be_deleted_before_a_switch_has_ended(queue: Driver) -> None:
    """The next entry has nothing left to do."""
    ids = queue.enqueue(*["mail"] * 9)
    queue.set_queue(ageing_ms=SECOND_MS)
    queue.perform(Purge(ids), DropQueue("default"))
    assert (queue.has_queue("default"), queue.machine.next_due_ms()) == (False, None)


@pytest.mark.parametrize(("level", "empty_dequeues"), [(LEVEL, 2), (V1_3, 0)])
def test_a_queue_delivers_nothing_while_it_sorts_many_limit_keys(limit, level, empty_dequeues):
    limit(SORTED_JOBS_MAX=3)
    queue, wanted = Compared(), {"types": ("mail",), "tags": {"region": "eu"}}
    queue.level = level
    queue.set_queue(ageing_ms=SECOND_MS)
    for host in range(6):
        queue.now_ms += 10
        queue.enqueue("mail", "mail", priority=9 - host, group_keys=GroupKeys(limit=str(host)), tags=wanted["tags"])
    assert queue.dequeue_ids(**wanted) == [11]

    queue.set_queue(ageing_ms=1)
    queue.restart()

    assert [queue.dequeue_ids(3, **wanted) for _ in range(empty_dequeues + 1)] == [[]] * empty_dequeues + [[1, 2, 3]]
    assert check(queue.machine) == []
