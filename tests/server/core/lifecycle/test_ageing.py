"""With ageing a priority improves while a job waits."""

from __future__ import annotations

import pytest

from cqueue.server.core.structures import id_sets
from cqueue.server.core.structures.ranking import Ageing
from cqueue.server.core.types.jobs import GroupKeys
from tests.server.core.driver import Driver
from tools.simulation.invariants import check

SECOND_MS = 1_000
GROUP_KEYS = pytest.mark.parametrize(
    "group_keys", [None, GroupKeys("ann"), GroupKeys("", "smtp"), GroupKeys("ann", "smtp")]
)


def given_jobs_of_an_hour(queue: Driver, group_keys: GroupKeys | None, **options: object) -> None:
    """Jobs 1, 2 and 3 with the priorities 500, 497 and 480, each 5 s after the one before."""
    for priority in (500, 497, 480):
        queue.enqueue("mail", priority=priority, group_keys=group_keys, **options)
        queue.now_ms += 5 * SECOND_MS


@GROUP_KEYS
@pytest.mark.parametrize("of", [{}, {"types": ("mail", "scan")}, {"tags": {"to": "x"}}])
def test_waiting_for_one_ageing_period_improves_a_priority_by_one(
    queue: Driver, group_keys: GroupKeys | None, of: dict[str, object]
) -> None:
    """With and without keys, for dequeues by type, by tag and without a filter."""
    queue.set_queue(ageing_ms=SECOND_MS)
    given_jobs_of_an_hour(queue, group_keys, tags={"to": "x"})
    assert queue.dequeue_ids(9, **of) == [3, 1, 2]


@GROUP_KEYS
def test_a_changed_ageing_period_applies_to_waiting_jobs(queue: Driver, group_keys: GroupKeys | None) -> None:
    """Also after a restart from a snapshot."""
    given_jobs_of_an_hour(queue, group_keys)
    queue.set_queue(ageing_ms=SECOND_MS)
    assert queue.dequeue_ids() == [3]
    queue.release(3)
    queue.set_queue(ageing_ms=10 * SECOND_MS)
    assert queue.dequeue_ids(2) == [3, 2]
    queue.release(3)
    queue.release(2)
    queue.restart()
    queue.set_queue(ageing_ms=1)
    assert queue.dequeue_ids(9) == [1, 2, 3]
    for job_id in (1, 2, 3):
        queue.release(job_id)
    queue.set_queue(ageing_ms=0)
    assert queue.dequeue_ids(9) == [3, 2, 1]
    assert check(queue.machine) == []


def test_a_delayed_job_is_as_young_when_ageing_begins_later(queue: Driver) -> None:
    """Its age counts from when it was ready, whatever the settings were then."""
    queue.enqueue("mail", priority=9, delay_ms=60 * SECOND_MS)
    queue.pass_time(60 * SECOND_MS)
    queue.set_queue(ageing_ms=SECOND_MS)
    queue.enqueue("mail", priority=0)
    assert [queue.explain(job_id).ahead for job_id in (1, 2)] == [1, 0]
    assert queue.dequeue_ids(2) == [2, 1]


def test_jobs_that_became_ready_at_different_times_are_alike(queue: Driver) -> None:
    """Those ahead of a job count with ageing, and also after it was turned off."""
    queue.set_queue(ageing_ms=SECOND_MS)
    for delay_ms in (0, 1, 2):
        queue.enqueue("mail", delay_ms=delay_ms, group_keys=GroupKeys("ann"))
    queue.pass_time(1)
    queue.pass_time(1)
    assert [queue.explain(job_id).ahead for job_id in (1, 2, 3)] == [0, 1, 2]
    queue.set_queue(ageing_ms=0)
    assert [queue.explain(job_id).ahead for job_id in (1, 2, 3)] == [0, 1, 2]
    assert {job.group_keys for job in queue.machine.state.jobs} == {GroupKeys("ann")}
    assert check(queue.machine) == []


def test_ageing_applies_to_a_tag_that_many_jobs_have(queue: Driver) -> None:
    """Also if ageing is turned on while they wait."""
    jobs = id_sets.FEW_MAX + 1
    queue.enqueue(*["mail"] * jobs, group_keys=GroupKeys("ann"), tags={"to": "x"})
    queue.now_ms += 60 * SECOND_MS
    queue.enqueue("mail", priority=499, group_keys=GroupKeys("ann"), tags={"to": "x"})
    queue.set_queue(ageing_ms=SECOND_MS)
    assert queue.dequeue_ids(2, tags={"to": "x"}) == [1, 2]


def test_ageing_works_with_thousands_of_jobs(queue: Driver) -> None:
    """The sorted list then consists of several parts."""
    queue.set_queue(ageing_ms=SECOND_MS)
    queue.enqueue(*["mail"] * 1_500, group_keys=GroupKeys("ann"))
    queue.now_ms += SECOND_MS
    queue.enqueue("mail", group_keys=GroupKeys("ann"), priority=499)
    queue.enqueue("mail", group_keys=GroupKeys("ann"), priority=498)
    assert queue.dequeue_ids(2) == [1_502, 1]


def test_a_queue_stops_taking_turns_when_its_last_job_with_a_key_ends(queue: Driver) -> None:
    """Its ready jobs are stored by priority and id again, without any state of keys."""
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue("mail", group_keys=GroupKeys("", "smtp"))
    queue.enqueue("mail", "mail", "mail")
    state = queue.machine.state
    assert queue.dequeue_ids(2) == [1, 2]
    assert state.queues["default"].ready is state.queues["default"].as_fair()
    queue.conclude(1)
    assert queue.dequeue_ids() == [3]
    assert queue.queue_state().counts["QUEUED"] == len(state.queues["default"].ready) == 1
    assert state.queues["default"].dump().turns is None


def test_ageing_begins_while_jobs_with_keys_and_tags_wait(queue: Driver) -> None:
    """Whether consumers have asked for a tag before or not."""
    for tag in ("a", "b"):
        queue.enqueue("mail", tags={"for": tag}, group_keys=GroupKeys("ann"), priority=5)
        queue.enqueue("mail", tags={"for": tag}, group_keys=GroupKeys("ann"), priority=1)
    assert queue.dequeue_ids(tags={"for": "a"}) == [2]
    queue.set_queue(ageing_ms=1_000)
    assert [queue.dequeue_ids(tags={"for": tag}) for tag in ("a", "b", "b")] == [[1], [4], [3]]


def _add_late_jobs(queue: Driver, count: int, group_keys: GroupKeys | None) -> None:
    """Add jobs that become ready one after the other, the newest first."""
    for number in range(count):
        queue.enqueue("mail", group_keys=group_keys, delay_ms=(count - number) * 1_000)
    for _ in range(count):
        queue.pass_time(1_000)


@GROUP_KEYS
def test_a_dequeue_does_not_rank_every_job_that_was_delayed(queue, monkeypatch, group_keys) -> None:
    queue.set_queue(ageing_ms=1_000)
    _add_late_jobs(queue, 300, group_keys)
    ranked, rank = [], Ageing.aged
    monkeypatch.setattr(Ageing, "aged", lambda order, job: ranked.append(job) or rank(order, job))
    assert queue.dequeue_ids(3) == [300, 299, 298]
    assert len(ranked) < 60
    assert check(queue.machine) == []


def test_delayed_jobs_are_delivered_while_ageing_is_being_turned_off(queue, limit) -> None:
    queue.set_queue(ageing_ms=1_000)
    _add_late_jobs(queue, 20, GroupKeys("ann"))
    limit(SWEEP_JOBS_MAX=1)
    queue.set_queue(ageing_ms=0)
    assert queue.dequeue_ids(20) == list(range(1, 21))
    assert check(queue.machine) == []


@GROUP_KEYS
@pytest.mark.parametrize("wanted", [{}, {"tags": {"to": "x"}}, {"types": ("mail",)}])
def test_many_priorities_are_not_compared_again_for_each_job(queue, monkeypatch, group_keys, wanted) -> None:
    ranked, rank = [], Ageing.aged
    monkeypatch.setattr(Ageing, "aged", lambda order, job: ranked.append(job) or rank(order, job))
    queue.set_queue(ageing_ms=1_000)
    for priority in range(300):
        queue.enqueue("mail", group_keys=group_keys, priority=priority, tags={"to": "x"})
    assert queue.dequeue_ids(300, **wanted) == list(range(1, 301))
    assert len(ranked) < 300 * 20
