"""Handlers that wait for a cluster that is down give up their slots. One node plays both clusters."""

import asyncio

import pytest

from cqueue.server.core.types import id_ranges
from cqueue.worker.engine import cluster_outages
from tests.worker.timeline import DONE, play

SOUTH = id_ranges.first_id(1)


def test_the_worker_knows_the_lease_tokens_of_several_clusters():
    assert cluster_outages.TIMED_TOKENS == id_ranges.TIMED_TOKENS


async def begin_outage(line, steps, *, is_one_of_several=True, concurrency=2, prefetch=0):
    """Fill the worker with workflows, whose cluster then goes down. Their steps are noted in `steps`."""

    async def step(name):
        steps.append(name)
        await asyncio.sleep(1)

    async def handler(job, context):
        if job.payload == "workflow":
            await context.step_async("charge", step, job.id)
            await asyncio.sleep(10)

    if is_one_of_several:
        line.node.machine.state.next_token = id_ranges.TIMED_TOKENS
    line.add(*["workflow"] * (concurrency + prefetch))
    options = {"queues": ["default"], "lease_seconds": 60}
    line.start(handler, concurrency=concurrency, prefetch=prefetch, lease_seconds=60, options=options)
    await asyncio.sleep(0.5)
    line.refusals = {b'"id":%d,' % job_id: (503, "not_ready") for job_id in line.ids}


@pytest.mark.parametrize(
    ("settings", "status"),
    [({}, DONE), ({"prefetch": 2}, DONE), ({"concurrency": 1}, "QUEUED"), ({"is_one_of_several": False}, "QUEUED")],
)
def test_jobs_of_another_cluster_run_and_no_step_is_repeated(settings, status):
    async def script(line):
        steps = []
        await begin_outage(line, steps, **settings)
        line.node.machine.state.next_id = SOUTH
        line.add("mail")
        await asyncio.sleep(4)
        assert line.statuses[-1] == "QUEUED"
        await asyncio.sleep(6)
        assert line.statuses[-1] == status
        line.refusals.clear()
        assert set(await line.stop_after(40)) == {DONE}
        assert sorted(steps) == line.ids[:-1]

    play(script)


def test_new_jobs_of_the_returning_cluster_wait_for_a_slot():
    async def script(line):
        steps = []
        await begin_outage(line, steps)
        await asyncio.sleep(10)
        assert line.engine._executors.busy == 0
        assert not list(line.engine._check_ins._in_slots()), "they would count as long runs"
        line.refusals.clear()
        line.add("workflow")
        await asyncio.sleep(5)
        assert steps == [1, 2]
        assert await line.stop_after(30) == [DONE] * 3

    play(script)
