"""The leader plans the next slots of each schedule, and skips missed ones only according to its policy."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta, timezone

import pytest
from msgspec.structs import replace

from cqueue import testing
from cqueue.server.core.types.operations import Enqueue, NewJob, Options, Plan, Rule, ScheduleSettings, SetSchedule
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.node import cron
from cqueue.server.raft.clock import SLEW
from cqueue.server.replica import leader_duties
from cqueue.testing import LocalQueue
from tests.server.replica.simulated import (
    consensus_of,
    do,
    leader_and_others,
    let_pass,
    operate,
    operations_after,
    replica_of,
    until,
)
from tools.simulation.cluster import Setup

MINUTE = timedelta(minutes=1)


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue; its clock stands in the middle of a minute."""
    with testing.queue() as queue:
        queue.advance((90 - queue.now.second) % 60)
        yield queue


def slots(q: LocalQueue) -> list[datetime]:
    """The slots of all jobs, in the order of the jobs."""
    return [job.slot_at for job in q.iter_jobs() if job.slot_at is not None]


def test_slots_continue_after_the_first_plan(q: LocalQueue) -> None:
    """One job a minute, for half an hour."""
    first = q.set_schedule("minutely", job={}, cron="* * * * *").next[0]
    for _ in range(30):
        q.advance(60)
    assert slots(q) == [first + n * MINUTE for n in range(30)]


@pytest.mark.parametrize(("missed", "made_up_for"), [("skip", 0), ("once", 1), ("all", 25)])
def test_the_policy_decides_about_slots_missed_in_an_outage(q: LocalQueue, missed: str, made_up_for: int) -> None:
    """After ten days: the first missed slots, up to the schedule's limit, and the one that is due."""
    more = {"missed_max": 25} if missed == "all" else {}
    first = q.set_schedule("minutely", job={}, cron="* * * * *", missed=missed, **more).next[0]  # type: ignore[arg-type]
    q.advance(10 * 86_400)
    found = slots(q)
    last = first + timedelta(days=10) - MINUTE
    assert found == [*(first + n * MINUTE for n in range(made_up_for)), last]
    skipped = q.get_schedule("minutely").skipped
    assert skipped is not None
    assert skipped.why == "missed"
    assert first + made_up_for * MINUTE <= skipped.slot_at < last


def test_an_unreadable_rule_does_not_delay_other_schedules(q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node with newer time zones accepted it; it gets slots when such a node leads."""
    monkeypatch.setattr(cron, "why_no_zone", lambda _: None)
    monkeypatch.setattr(cron, "why_no_cron", lambda *_: None)
    assert q.set_schedule("of the future", job={}, cron="* * * * *", time_zone="Mars/Olympus").next == ()
    q.set_schedule("minutely", job={}, every_seconds=60)
    q.advance(60)
    assert {job.tags["schedule"] for job in q.iter_jobs()} == {"minutely"}


def test_a_rare_rule_is_planned_once(q: LocalQueue) -> None:
    """Nothing is logged while no slot is due."""
    q.set_schedule("leap day", job={}, cron="0 0 29 2 *")
    q.advance(1)
    q.stats()
    planned_at = q.index
    q.advance(86_400)
    q.stats()
    assert q.index == planned_at


@pytest.mark.parametrize(("before", "after"), [(3, 2), (2, 3), (3, 1), (1, 3)])
@pytest.mark.parametrize("cron_fields", ["0 3 * * *", "0 3 * * */2", "0 3 1 * *"])
def test_new_time_zone_data_neither_repeats_nor_skips_a_slot(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch, cron_fields: str, before: int, after: int
) -> None:
    """It applies from the second slot on, since the next one is in the log already."""

    def upgrade_to(hours_east: int) -> None:
        monkeypatch.setattr(cron, "_zone", lambda _: timezone(timedelta(hours=hours_east)))
        cron.next_slots.cache_clear()

    upgrade_to(before)
    planned = q.set_schedule("nightly", job={}, cron=cron_fields, time_zone="Europe/Berlin").next
    for slot in range(5):
        if slot == 2:
            upgrade_to(after)
        q.advance((q.get_schedule("nightly").next[0] - q.now).total_seconds() + 1)
    moved = timedelta(hours=before - after)
    assert slots(q) == [*planned[:3], *(each + moved for each in planned[3:5])]


def test_the_first_slot_after_a_change_of_the_rule_is_kept() -> None:
    """Even if the rule was changed in the millisecond of its last slot, which is no moved slot of the new one."""
    settings = ScheduleSettings(Rule("* * * * *", "UTC"), NewJob("send", b"1"))
    schedule = Schedule("s", settings, changed_index=2, planned_ms=31_500, last_id=1, last_ms=31_500)
    assert cron.plan_end_ms(schedule) == 31_500


MINUTE_MS = 60_000
HOURLY = ScheduleSettings(Rule(every_ms=60 * MINUTE_MS), NewJob("send", b"1"))


@pytest.mark.parametrize(
    ("fields", "minutes"),
    [
        ({}, [1, 99, 100]),
        ({"slots": (1,)}, []),
        ({"came_up_ms": 10 * MINUTE_MS}, [1, 11, 12]),
    ],
    ids=["one outage", "a logged slot comes up first", "a second outage has its own missed slots"],
)
def test_of_the_missed_slots_only_those_are_planned_that_the_log_has_to_see(fields, minutes) -> None:
    settings = ScheduleSettings(Rule(every_ms=MINUTE_MS), NewJob("send", b"1"), missed_max=0)
    planned = leader_duties._next_occurrences(Schedule("s", settings, 1, 1, **fields), 100 * MINUTE_MS)
    assert [slot_ms // MINUTE_MS for slot_ms in planned[:3]] == minutes


@pytest.mark.slow
def test_the_time_of_the_log_approaches_the_wall_clock_of_the_leader(calm) -> None:
    leader, _, _ = leader_and_others(calm)
    consensus, clock = consensus_of(calm, leader), calm.nodes[leader].clock
    clock.skew_ms += 3_600_000
    behind_ms = clock.wall_ms() - consensus.now_ms()
    let_pass(calm, 2)
    assert behind_ms - (clock.wall_ms() - consensus.now_ms()) == pytest.approx(2_000 / SLEW, rel=0.5)


@pytest.mark.slow
def test_a_timer_gets_one_tick_however_slow_the_commit_is(calm) -> None:
    leader, *followers = leader_and_others(calm)
    do(calm, leader, Enqueue([NewJob("A", b"1", options=Options(delay_ms=50))]))
    before = replica_of(calm, leader).index
    for follower in followers:
        calm.network.stall(follower, leader)
    let_pass(calm, 0.25)
    assert operations_after(calm, leader, before) == [[]]


@pytest.mark.slow
def test_only_the_leader_plans_and_it_plans_each_change_once_and_at_once(calm) -> None:
    leader, *followers = leader_and_others(calm)
    before = replica_of(calm, leader).index
    for node_id in followers:
        calm.network.slow[node_id, leader] = 0.1
    for hours in (1, 2):
        do(calm, leader, SetSchedule("s", replace(HOURLY, rule=Rule(every_ms=hours * 60 * MINUTE_MS))))
        until(calm, lambda: replica_of(calm, leader).machine.state.schedules["s"].slots, 0.4)
    let_pass(calm, 0.3)
    assert [type(each) for [each] in operations_after(calm, leader, before)] == [SetSchedule, Plan] * 2


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_a_lost_plan_is_proposed_again(calm) -> None:
    (node_id,) = calm.ids
    consensus, schedules = consensus_of(calm, node_id), replica_of(calm, node_id).machine.state.schedules
    asked = operate(calm, node_id, SetSchedule("s", HOURLY))
    until(calm, lambda: asked.request.proposed or asked.reply, step_s=0.0001)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(consensus, "propose", lambda _data: None)
        let_pass(calm, 0.5)
    assert not schedules["s"].slots
    until(calm, lambda: schedules["s"].slots, leader_duties.PROPOSE_AGAIN_S)


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_the_schedules_that_exceed_the_time_for_planning_follow_in_later_entries(calm, monkeypatch) -> None:
    monkeypatch.setattr(leader_duties, "PLANNING_S_MAX", 0)
    (node_id,) = calm.ids
    asked = [operate(calm, node_id, SetSchedule(name, HOURLY)) for name in "abc"]
    let_pass(calm, 0.5)
    plans = [plan.plans for [plan] in operations_after(calm, node_id, asked[-1].answer[1])]
    assert [[each.name for each in plan] for plan in plans] == [["a"], ["b"], ["c"]]
