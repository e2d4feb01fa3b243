"""Machines sleep for minutes or days. Afterwards the cluster has the right time, and workers still have their jobs.

python -m tests.worker.fleet.test_suspends 1 500
"""

import asyncio
import sys
from datetime import UTC, datetime
from itertools import product
from math import inf

import pytest

from cqueue.server.raft.clock import SLEW
from tests.worker.fleet.scenarios import simulate

DAYS_S = 3 * 86_400
WAKE_S_MAX = 3
"""A node that wakes late reads a late message, whose time it keeps if it is elected. A wrong clock keeps that lag."""
ADJUSTING_S = 30
"""The least time between that election and the job's `run_at`, in which a right clock reduces the lag by `SLEW`."""


async def suspend_all(fleet, seconds):
    """As on a laptop, with messages under way. The nodes may wake up at different times."""
    world = fleet.cluster.world
    if fleet.random.random() < 0.5:  # A busy node has unread messages.
        fleet.random.choice([*fleet.cluster.nodes.values()]).paused_until_s = world.now_s + 0.3
        await asyncio.sleep(0.25)
    world.slept_s += seconds
    for node in fleet.cluster.nodes.values():
        node.paused_until_s = world.now_s + fleet.random.choice((0, 0, fleet.random.uniform(0, WAKE_S_MAX)))


async def suspend_one(fleet, seconds):
    """The first node sleeps. Only two minutes of that are played, and the other nodes skip the rest."""
    node = fleet.cluster.nodes[fleet.cluster.ids[0]]
    node.paused_until_s = inf
    await asyncio.sleep(60)
    fleet.cluster.world.slept_s += seconds - 120
    await asyncio.sleep(60)
    node.paused_until_s = 0
    fleet.cluster.wake(node.id)


CASES = list(product([(suspend_all, 1), (suspend_all, 3), (suspend_one, 3)], [120, DAYS_S]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2 * len(CASES)))
def test_after_a_suspend_run_at_is_on_time_and_no_lease_has_expired(seed):
    (suspend, count), seconds = CASES[seed % len(CASES)]

    async def scenario(fleet):
        nodes = [*fleet.cluster.nodes.values()]
        for node in nodes:
            node.clock.skew_ms += nodes[0].consensus.now_ms() - node.clock.wall_ms()
        for lease_s in (10, 30, 3_600):
            fleet.start(2, fleet.nodes[-1], lease_s=lease_s)
        await fleet.add(*[DAYS_S] * 5)
        await asyncio.sleep(fleet.random.uniform(2, 4))
        wall_s = lambda: (nodes[0].clock.wall_ms() - nodes[0].clock.far_ms) / 1000  # noqa: E731
        due_s = wall_s() + seconds + 40
        await fleet.add(0, run_at=datetime.fromtimestamp(due_s, UTC).isoformat())

        await suspend(fleet, seconds)
        woken_late_s = max(node.paused_until_s for node in nodes) - fleet.cluster.world.now_s
        lag_s = max(woken_late_s - ADJUSTING_S / SLEW, 0)
        wrong_ms = fleet.random.choice((0, 0, 3_600_000, -3_600_000))
        fleet.random.choice(nodes).clock.far_ms = wrong_ms
        await fleet.until(lambda: len(fleet.runs) > 5, 50)
        assert sorted(run.job_id for run in fleet.runs) == [1, 2, 3, 4, 5, 6], "a job has run twice"
        assert abs(wall_s() - due_s) < (WAKE_S_MAX + 50 / SLEW if wrong_ms else 0.5 + lag_s), "run_at is not on time"
        jobs = fleet.nodes[-1].replica.machine.state.jobs.some([1, 2, 3, 4, 5])
        assert {(job.status, job.attempt) for job in jobs} == {("IN_PROGRESS", 1)}, "a lease has expired"

    simulate(seed, scenario, count)


if __name__ == "__main__":
    for each in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        test_after_a_suspend_run_at_is_on_time_and_no_lease_has_expired(each)
