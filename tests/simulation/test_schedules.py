"""Schedules in a simulated cluster: each slot has one job, whichever node leads."""

from __future__ import annotations

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.operations import NewJob, Options, Plan, Planned, Rule, ScheduleSettings, SetSchedule
from cqueue.server.core.types.results import Accepted
from cqueue.server.node import cron, ipc
from tests.simulation.clusters import given_cluster, leader_of, run, until
from tools.simulation.cluster import Cluster
from tools.simulation.rule_checkers import TAG, Slots
from tools.simulation.virtual_time import World

EVERY_MS = 500
MANY = 1_000
OFTEN = SetSchedule(
    "s", ScheduleSettings(Rule(every_ms=EVERY_MS), NewJob("A", b"1", "q", Options(tags={TAG: "s"})), MANY)
)


def given_schedule(cluster: Cluster, through: str) -> None:
    """Create a schedule through a node, and wait for the response."""
    outcomes: list[int] = []
    replica = cluster.nodes[through].replica
    assert replica is not None
    replica.submit(ipc.OPERATE, ipc.encode(OFTEN), 0, lambda outcome, *_: outcomes.append(outcome))
    cluster.wake(through)
    until(cluster, lambda: outcomes == [ipc.RESULT])


def slots(cluster: Cluster, node_id: str) -> list[int]:
    """The slots of all jobs, as a node knows them."""
    replica = cluster.nodes[node_id].replica
    assert replica is not None
    return [job.details.slot_ms for job in replica.machine.state.jobs if job.details is not None]


@pytest.mark.slow
def test_each_slot_has_one_job_when_leaders_crash(world: World) -> None:
    """Their wall clocks differ; missed slots get their jobs later."""
    cluster = given_cluster(world)
    given_schedule(cluster, cluster.first_ids[0])
    for _ in range(4):
        run(cluster, 2.0)
        leader = leader_of(cluster)
        assert leader is not None
        cluster.crash(leader, wipe=False)
        until(cluster, lambda leader=leader: leader_of(cluster) not in {None, leader}, 5.0)
        cluster.start(leader)
        until(cluster, lambda: leader_of(cluster) is not None)
    run(cluster, 10.0)
    found = [slots(cluster, node_id) for node_id in cluster.first_ids]
    assert found[0] == found[1] == found[2]
    assert len(found[0]) >= 8 * 1_000 // EVERY_MS
    assert found[0] == list(range(found[0][0], found[0][-1] + 1, EVERY_MS))
    assert cluster.violations == []


def test_wrong_plans_and_duplicate_slots_are_detected(wording) -> None:
    """A missing slot, an additional one, and one with two jobs."""
    machine, first_ms = StateMachine(), 1_000_000
    for index, operation in enumerate((OFTEN, Plan([Planned("s", 1, first_ms, (first_ms + 1_000,))])), 1):
        data = log_entry.stamp(log_entry.encode(0, 0, 0, [ipc.encode(operation)]), first_ms, LEVEL)
        applied = machine.apply(index, data)
    assert applied.results == [Accepted()]
    plan = Plan([Planned("s", 1, first_ms, (first_ms + 1_000,))])
    assert " ".join(Slots().check(machine, [plan], [])) == wording
    odd = Plan([Planned("s", 1, first_ms, (first_ms + 3, first_ms + 1_000))])
    assert " ".join(Slots().check(machine, [odd], [])) == wording
    assert next(cron.slots(OFTEN.settings.rule, first_ms)) == first_ms + EVERY_MS
    machine.apply(3, log_entry.stamp(log_entry.TICK, first_ms + constants.OCCURRENCE_LATE_MS, LEVEL))
    seen = Slots()
    assert list(seen.check(machine, [], [])) == []
    seen.first_id = 1
    assert " ".join(seen.check(machine, [], [])) == wording
