"""How workers share jobs, at simulated nodes."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial

import pytest

from cqueue import Dead, Retry
from cqueue.client.transport.sends import Lost
from cqueue.server.core.types.jobs import CONCLUDED, DEAD
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.node import ipc
from cqueue.server.replica import dispatcher, roster
from cqueue.server.web.schemas import dequeue
from cqueue.worker.engine import check_ins, health
from tests.worker.fleet import scenarios
from tests.worker.fleet.scenarios import simulate, started
from tests.worker.fleet.world import Fleet

at_three_nodes = partial(simulate, 1, nodes=3)


@pytest.mark.slow
def test_fleets_keep_the_three_rules() -> None:
    """`make simulate-workers` runs more seeds."""
    for seed in range(1, 17):
        simulate(seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scenario", "owner", "name", "broken"),
    [
        (scenarios.no_job_waits_beside_a_free_slot, check_ins.CheckIns, "_waiting", lambda *_: []),
        (scenarios.new_work_goes_to_the_least_busy, dispatcher.Dispatcher, "begin", lambda *_: None),
        (scenarios.a_broken_machine_steps_back, health, "SUSPECT_STREAK", 10_000),
        (scenarios.bad_jobs_hold_up_nothing, roster, "_runs_well", lambda *_: True),
    ],
)
def test_a_seed_fails_without_a_rule(
    monkeypatch: pytest.MonkeyPatch, scenario: object, owner: object, name: str, broken: object
) -> None:
    monkeypatch.setattr(owner, name, broken)
    with pytest.raises(AssertionError, match="seed"):
        list(map(partial(simulate, scenario=scenario), range(1, 20)))


@pytest.mark.parametrize(("workers", "each"), [(1, 8), (4, 2)])
def test_a_burst_reaches_the_workers_of_its_node_evenly_in_one_log_entry(workers: int, each: int) -> None:
    async def scenario(fleet: Fleet) -> None:
        node, members = fleet.nodes[0], await started(fleet, *[0] * workers)
        index = node.replica.index
        await fleet.add(*[10] * 8, node=node)
        await asyncio.sleep(0.1)
        assert [member.running for member in members] == [each] * workers
        assert node.replica.index == index + 1

    at_three_nodes(scenario)


@pytest.mark.slow
def test_more_workers_than_are_compared_share_a_backlog_and_are_forgotten_afterwards() -> None:
    async def scenario(fleet: Fleet) -> None:
        workers = await started(fleet, *[0] * (dispatcher.COMPARED_MAX + 1), slots=2)
        await fleet.add(*[1] * 6 * len(workers))
        await fleet.until(lambda: fleet.queue.is_idle, 3.5)
        for worker in workers:
            worker.engine.stop()
        await asyncio.sleep(roster.GONE_S + 3)
        for node in fleet.nodes:
            assert len(vars(node.replica.roster).pop("gone")) == len(workers)
        dispatchers = [node.replica._dispatcher for node in fleet.nodes]
        for part in [part for each in dispatchers for part in (each, each._roster, each._supply)]:
            assert not [kept for kept in vars(part).values() if isinstance(kept, dict | set) and kept]

    at_three_nodes(scenario)


def test_single_jobs_reach_the_workers_of_other_nodes() -> None:
    async def scenario(fleet: Fleet) -> None:
        workers = await started(fleet, 0, 1, 2)
        for _ in range(6):
            await fleet.add(10, node=fleet.nodes[0])
            await asyncio.sleep(0.1)
        assert [worker.running for worker in workers] == [2, 2, 2]

    at_three_nodes(scenario)


def test_a_frozen_worker_delays_only_its_own_jobs() -> None:
    async def scenario(fleet: Fleet) -> None:
        frozen, other = await started(fleet, 0, 0)
        frozen.is_frozen = True
        for _ in range(6):
            await fleet.add(10, node=fleet.nodes[0])
            await asyncio.sleep(0.01)
        assert (frozen.running, other.running) == (1, 5)

    at_three_nodes(scenario)


def test_jobs_wait_only_a_moment_for_the_worker_of_a_frozen_node() -> None:
    async def scenario(fleet: Fleet) -> None:
        here, frozen = [at for at, node in enumerate(fleet.nodes) if node.replica.status().role == "follower"]
        worker, _ = await started(fleet, here, frozen)
        fleet.cluster.nodes[fleet.cluster.ids[frozen]].paused_until_s = fleet.cluster.world.now_s + 60
        await fleet.add(*[10] * 8, node=worker.node)
        await fleet.until(lambda: worker.running == 8, 2 * dispatcher.PATIENCE_S)

    at_three_nodes(scenario)


def test_a_plain_dequeue_gets_its_whole_count_beside_idle_workers() -> None:
    async def scenario(fleet: Fleet) -> None:
        reply = asyncio.create_task(fleet.nodes[0].ask(ipc.OPERATE, ipc.encode(Dequeue(6)), 10_000))
        await started(fleet, 0, 0)
        await fleet.add(*[10] * 8, node=fleet.nodes[0])
        assert len(dequeue.decode((await reply)[3]).jobs) == 6

    at_three_nodes(scenario)


def test_a_worker_keeps_the_jobs_of_an_explicit_prefetch() -> None:
    async def scenario(fleet: Fleet) -> None:
        (worker,) = await started(fleet, 0, slots=1, prefetch=3)
        await fleet.add(*[10] * 4)
        await asyncio.sleep(0.1)
        await started(fleet, 0)
        assert len(worker.waiting) == 3

    at_three_nodes(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "jobs"), [(0.01, 2_000), pytest.param(30, 100, marks=pytest.mark.long)])
def test_no_job_dies_of_a_broken_machine_and_the_repaired_one_gets_its_share(seconds: float, jobs: int) -> None:
    async def scenario(fleet: Fleet) -> None:
        broken, *_ = await started(fleet, 0, 1, 2)
        broken.fails = ("a",)
        await fleet.add(*[seconds] * jobs)
        await fleet.until(lambda: fleet.queue.is_idle, 20 + seconds * jobs / 12)
        assert fleet.queue.counts[CONCLUDED] == jobs
        broken.fails = ()
        await fleet.add(*[max(seconds, 1)] * 1_000)
        await fleet.until(lambda: broken.running == broken.slots, 60)

    at_three_nodes(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("share", [0.1, 0.3])
def test_jobs_that_fail_everywhere_do_not_hide_a_broken_worker(share: float) -> None:
    async def scenario(fleet: Fleet) -> None:
        broken, _ = await started(fleet, 0, 0)
        broken.fails = ("a",)
        times = [None if fleet.random.random() < share else 0.2 for _ in range(600)]
        await fleet.add(*times, max_attempts=3)
        await fleet.until(lambda: fleet.queue.is_idle, 30)
        assert fleet.queue.counts[DEAD] == times.count(None)

    simulate(1, scenario, nodes=1)


def test_a_retry_goes_to_a_busier_worker_if_the_idle_one_fails() -> None:
    async def scenario(fleet: Fleet) -> None:
        await started(fleet, 0)
        await fleet.add(100, type="b")
        (broken,) = await started(fleet, 1)
        broken.fails = ("a",)
        await fleet.add(0, max_attempts=3)
        await fleet.until(lambda: fleet.queue.counts[CONCLUDED], 5)

    at_three_nodes(scenario)


@pytest.mark.parametrize(
    ("error", "settings", "others"),
    [(Retry, {}, "a"), (Dead, {}, "a"), (OSError, {"never_step_back": True}, "a"), (OSError, {}, "b")],
)
def test_a_worker_does_not_step_back_without_cause(error: type, settings: dict[str, bool], others: str) -> None:
    """Its handler fails on purpose, the rule is off, or no other worker has the type."""

    async def scenario(fleet: Fleet) -> None:
        (failing,) = await started(fleet, 0, **settings)
        await started(fleet, 0, types=[others])
        failing.fails, failing.error = ("a",), error
        await fleet.add(*[10] * 100, max_attempts=1)
        await fleet.until(lambda: fleet.queue.counts[DEAD] >= 92, 1)

    at_three_nodes(scenario)


def test_a_worker_stays_back_despite_max_jobs_for_a_worker_with_more_queues() -> None:
    async def scenario(fleet: Fleet) -> None:
        (broken,) = await started(fleet, 0, max_jobs=10)
        await started(fleet, 0, queues=["default", "other"])
        broken.fails = ("a",)
        await fleet.add(*[100] * 30)
        await fleet.until(lambda: sum(run.worker is broken for run in fleet.runs) > 10, 10)
        assert broken.has_stepped_back
        assert not broken.task.done()

    at_three_nodes(scenario)


def test_a_worker_with_a_queue_of_its_own_steps_back_until_that_queue_has_such_jobs() -> None:
    async def scenario(fleet: Fleet) -> None:
        (broken,) = await started(fleet, 0, queues=["default", "own"])
        await started(fleet, 0)
        broken.fails = ("a",)
        await fleet.add(*[100] * 30)
        await fleet.until(lambda: broken.has_stepped_back, 1)
        await fleet.add(*[100] * 5, queue="own")
        await fleet.until(lambda: not broken.has_stepped_back, 1)

    at_three_nodes(scenario)


def test_a_worker_of_all_types_that_has_stepped_back_asks_for_a_type_that_only_others_hold() -> None:
    """Otherwise it would not count as idle, and the others would keep their prefetched jobs of that type."""

    async def scenario(fleet: Fleet) -> None:
        await started(fleet, 0)
        await fleet.add(100, type="b")
        (broken,) = await started(fleet, 0, types=None)
        broken.fails = ("a",)
        await fleet.add(*[100] * 30)
        await fleet.until(lambda: broken.has_stepped_back, 1)
        await asyncio.sleep(2 * check_ins.STEPPED_BACK_S)
        assert "b" in broken.engine._intake.wanted["types"]

    simulate(1, scenario, nodes=1)


def test_a_worker_that_stops_gets_no_job_for_its_waiting_dequeue() -> None:
    async def scenario(fleet: Fleet) -> None:
        (worker,) = await started(fleet, 0)
        (known,) = worker.node.replica.roster.by_id
        leaving = ipc.CheckIn(ipc.Load(known, busy=0, slots=0), Dequeue(1))
        await worker.node.ask(ipc.CHECK_IN, ipc.encode(leaving))
        assert worker.node.replica.status().consumers_waiting == 0

    simulate(1, scenario, nodes=1)


def test_a_worker_resumes_when_the_healthy_worker_has_vanished() -> None:
    async def scenario(fleet: Fleet) -> None:
        broken, healthy = await started(fleet, 0, 1)
        broken.fails = ("a",)
        await fleet.add(*[100] * 30)
        await asyncio.sleep(2 * roster.GONE_S)
        assert Counter(run.worker for run in fleet.runs)[broken] < 30
        assert broken.has_stepped_back
        healthy.is_frozen = True
        await fleet.until(lambda: not broken.has_stepped_back, roster.GONE_S + 2)

    at_three_nodes(scenario)


async def trickle(fleet: Fleet, jobs: int) -> None:
    """Add quick jobs, one after the other."""
    for _ in range(jobs):
        await fleet.add(0.001, node=fleet.nodes[0], max_attempts=1)
        await asyncio.sleep(0.02)


def test_a_spare_dequeue_waits_only_while_quick_jobs_arrive() -> None:
    async def scenario(fleet: Fleet) -> None:
        (worker,) = await started(fleet, 0)
        await trickle(fleet, 10)
        assert worker.node.replica.status().consumers_waiting == 2
        await asyncio.sleep(2)
        assert worker.node.replica.status().consumers_waiting == 1

    simulate(1, scenario, nodes=1)


@pytest.mark.slow
def test_the_jobs_of_a_spare_dequeue_return_if_its_responses_are_lost() -> None:
    async def scenario(fleet: Fleet) -> None:
        (worker,) = await started(fleet, 0)
        send, lost = worker.send, []

        async def losing(request):
            response = await send(request)
            if b'"wait":1.0' in request.body and (lost or b'"id"' in response.body) and fleet.loop.time() < until_s:
                lost.append(response)
                return Lost("cut")
            return response

        worker.send, until_s = losing, fleet.loop.time() + 10
        await trickle(fleet, 400)
        await fleet.until(lambda: fleet.queue.counts[CONCLUDED] == 400, 5)
        assert lost
        assert len(fleet.runs) == 400

    simulate(1, scenario, nodes=1)


def test_a_worker_numbers_its_loads() -> None:
    async def scenario(fleet: Fleet) -> None:
        (worker,) = await started(fleet, 0)
        (known,) = worker.node.replica.roster.by_id.values()
        before = known.record.sequence
        await trickle(fleet, 1)
        assert 0 < before < known.record.sequence

    simulate(1, scenario, nodes=1)
