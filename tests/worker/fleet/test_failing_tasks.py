"""A task that fails slowly leaves half of the slots to healthy tasks, and no worker is blamed for bad jobs."""

from __future__ import annotations

import asyncio

import pytest

from cqueue.server.core.types.operations import SetQueue
from cqueue.server.core.types.queries import Explain, ScopedQuery
from cqueue.server.node import ipc
from cqueue.server.web.schemas.job import decode_explanation
from cqueue.worker.engine.slow_failures import PAUSE_S
from cqueue.worker.outcomes import Retry
from tests.worker.fleet.scenarios import simulate, started

pytestmark = pytest.mark.slow

TIMEOUT_S = 2
MAIL_S = 0.05


async def outage(fleet, hanging=("a",), queue="default", options=None, **settings):
    """Start a worker behind 100 jobs of each hanging type."""
    news = [{"type": kind, "payload": 0.5, "queue": queue, **(options or {})} for kind in hanging]
    await fleet.enqueue(news * 100)
    worker = fleet.start(**settings)
    worker.fails, worker.fails_after_s = hanging, TIMEOUT_S
    return worker


async def mail_waits(fleet, count=16, **options):
    """Add two mails a second, and return how long those have waited that have begun."""
    added_s = []
    for _ in range(count):
        added_s.append(fleet.loop.time())
        await fleet.add(MAIL_S, type="b", **options)
        await asyncio.sleep(0.5)
    await asyncio.sleep(TIMEOUT_S)
    begun = sorted([(run.job_id, run.begun_s) for run in fleet.runs if run.type == "b"])
    return [begun_s - at_s for (_, begun_s), at_s in zip(begun, added_s, strict=False)]


def begun_since(fleet, since_s, kind="a"):
    return len([run for run in fleet.runs if run.type == kind and run.begun_s >= since_s])


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        ({}, {}),
        ({"types": None}, {}),
        ({"slots": 1, "processes": 4}, {}),
        ({"hanging": ("a", "c"), "types": ("a", "b", "c")}, {}),
        ({"queues": ("default", "later")}, {"tags": {"to": "ada"}, "fairness_key": "ada", "limit_key": "host"}),
    ],
    ids=["default", "one handler for all types", "a process for each job", "two tasks", "keys and ageing"],
)
def test_mails_wait_for_about_one_timeout_and_the_worker_stays_busy(settings, options):
    async def scenario(fleet):
        await fleet.operate(SetQueue("default", ageing_ms=1_000 * bool(options), key_max_in_progress=20))
        worker = await outage(fleet, options=options, **settings)
        waits = await mail_waits(fleet, **options)
        assert len(waits) == 16
        assert max(waits) < 1.2 * TIMEOUT_S
        assert len([run for run in fleet.runs if run.type != "b"]) >= 4.5 * worker.slots
        assert ipc.decode_status((await fleet.nodes[0].ask(ipc.STATUS, b""))[3]).of_workers == []

    simulate(1, scenario, nodes=1)


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        ({"never_step_back": True}, {}),
        ({"slots": 1}, {}),
        ({}, {"priority": 900}),
        ({"queues": ("default", "later")}, {"queue": "later"}),
    ],
    ids=["turned off", "one job at a time", "a worse priority", "a later queue"],
)
def test_failing_jobs_do_not_yield(settings, options):
    async def scenario(fleet):
        worker = await outage(fleet, **settings)
        assert await mail_waits(fleet, **options) == []
        assert len(fleet.runs) >= 5 * worker.slots

    simulate(1, scenario, nodes=1)


def test_a_type_that_fails_slowly_is_left_out():
    async def scenario(fleet):
        await outage(fleet)
        assert len(await mail_waits(fleet)) == 16

    simulate(1, scenario, nodes=1)


def test_failing_jobs_keep_half_of_the_slots_beside_a_backlog_until_one_succeeds():
    async def scenario(fleet):
        worker = await outage(fleet)
        worker.error = Retry
        await fleet.add(*[0.5] * 200, type="b")
        await asyncio.sleep(TIMEOUT_S - 0.5)
        since_s = fleet.loop.time()
        await asyncio.sleep(3 * TIMEOUT_S)
        assert begun_since(fleet, since_s) == 3 * 4
        worker.fails = ()
        await asyncio.sleep(TIMEOUT_S + 1)
        since_s = fleet.loop.time()
        await asyncio.sleep(1)
        assert begun_since(fleet, since_s, "b") == 0

    simulate(1, scenario, nodes=1)


def test_a_type_is_forgotten_when_its_failures_pause():
    async def scenario(fleet):
        worker = fleet.start()
        worker.fails, worker.fails_after_s = ("a",), TIMEOUT_S
        await fleet.add(0, max_attempts=1)
        await asyncio.sleep(PAUSE_S)
        assert list(worker.engine._check_ins.slow_failures.slow) == ["a"]
        await asyncio.sleep(2 * TIMEOUT_S + 6)
        assert not worker.engine._check_ins.slow_failures.slow

    simulate(1, scenario, nodes=1)


def test_explain_and_the_status_name_the_task_that_holds_the_slots():
    async def scenario(fleet):
        await outage(fleet, queue="hooks", queues=("hooks", "default"))
        await fleet.add(0, type="b")
        await asyncio.sleep(1.5 * TIMEOUT_S)
        ask = fleet.nodes[0].ask
        found = decode_explanation((await ask(ipc.QUERY, ipc.encode(Explain(101))))[3])
        assert (found.reasons, found.busy_with) == (["next", "workers_busy", "failing_type"], "a")
        found = decode_explanation((await ask(ipc.QUERY, ipc.encode(ScopedQuery(("default",), Explain(101)))))[3])
        assert (found.reasons, found.busy_with) == (["next", "workers_busy"], "")
        findings = ipc.decode_status((await ask(ipc.STATUS, ipc.WITH_WORKERS))[3]).of_workers
        assert {(each.subject, each.detail) for each in findings} == {("hooks", "hooks\na"), ("default", "hooks\na")}

    simulate(1, scenario, nodes=1)


@pytest.mark.parametrize(("error", "steps_back"), [(OSError, False), (MemoryError, True)])
def test_retries_count_against_a_worker_only_with_another_error(error, steps_back):
    async def scenario(fleet):
        (old,) = await started(fleet, 0, slots=1)
        await fleet.add(*[None] * 12, 0, 100, max_attempts=20, backoff={"kind": "fixed", "seconds": 3})
        await fleet.until(lambda: old.running and fleet.runs[-1].job_id == 14, 1)
        (new,) = await started(fleet, 0, queues=("another", "default"))
        new.error = error
        await asyncio.sleep(7)
        assert len([run for run in fleet.runs if run.worker is new]) >= 5
        findings = ipc.decode_status((await fleet.nodes[0].ask(ipc.STATUS, b""))[3]).of_workers
        assert [each.subject for each in findings] == ["default"] * steps_back

    simulate(1, scenario, nodes=1)
