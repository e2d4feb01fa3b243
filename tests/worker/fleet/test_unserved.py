"""Nodes and workers name the types of ready jobs that no consumer takes."""

from __future__ import annotations

import asyncio

import pytest

from cqueue.server.core.types.operations import Dequeue, SetQueue
from cqueue.server.core.types.queries import Explain
from cqueue.server.node import ipc
from cqueue.server.web.schemas.job import decode_explanation
from tests.worker.fleet.scenarios import simulate, started

pytestmark = pytest.mark.slow

NAMED_S = 15


async def named(fleet):
    """The queues and types that the last node's status has."""
    reply = await fleet.nodes[-1].ask(ipc.STATUS, ipc.WITH_WORKERS)
    return [(each.subject, each.detail) for each in ipc.decode_status(reply[3]).of_workers]


async def reasons(fleet, job_id):
    return decode_explanation((await fleet.nodes[-1].ask(ipc.QUERY, ipc.encode(Explain(job_id))))[3]).reasons


@pytest.fixture
def logged(monkeypatch):
    """The types of which workers have warned."""
    types = []
    monkeypatch.setattr("cqueue.worker.engine.check_ins.log.warning", lambda _, **fields: types.append(fields["type"]))
    return types


@pytest.mark.parametrize(("queue", "kind"), [("default", "new"), ("other", "a")])
def test_a_type_without_a_worker_is_named_until_a_worker_takes_it(logged, queue, kind):
    async def scenario(fleet):
        await started(fleet, *[0] * 6)
        await asyncio.sleep(NAMED_S)
        await fleet.add(0, queue=queue, type=kind)
        assert await named(fleet) == []
        await asyncio.sleep(NAMED_S)
        assert await named(fleet) == [(queue, kind)]
        assert await reasons(fleet, 1) == ["next", "no_consumer"]
        assert logged == [kind] * 3, "only the newest idle workers watch, and each warns once"
        await started(fleet, 1, queues=[queue], types=[kind])
        assert await named(fleet) == []

    simulate(1, scenario, nodes=3)


def test_busy_workers_that_share_a_queue_by_type_are_no_problem(logged):
    async def scenario(fleet):
        await started(fleet, 0, types=["a"], slots=1)
        await started(fleet, 1, types=["b"])
        await fleet.add(100, 100)
        await asyncio.sleep(2 * NAMED_S)
        assert await named(fleet) == logged == []
        assert await reasons(fleet, 2) == ["next", "workers_busy"]

    simulate(1, scenario, nodes=3)


def test_a_task_that_a_deployment_has_removed_is_named():
    async def scenario(fleet):
        (old,) = await started(fleet, 0)
        await fleet.add(0)
        await started(fleet, 0, types=["b"])
        old.engine.stop()
        await old.task
        await fleet.add(0)
        await asyncio.sleep(NAMED_S)
        assert await named(fleet) == [("default", "a")]

    simulate(1, scenario, nodes=1)


@pytest.mark.parametrize("cause", [Dequeue(1), SetQueue("default", paused=True)])
def test_a_plain_consumer_or_a_pause_explains_the_wait(cause):
    async def scenario(fleet):
        await fleet.add(0, 0)
        await fleet.operate(cause)
        await asyncio.sleep(NAMED_S)
        assert await named(fleet) == []

    simulate(1, scenario, nodes=1)
