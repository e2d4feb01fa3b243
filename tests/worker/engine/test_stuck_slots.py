"""What a worker does while the nodes have no memory for its large steps."""

from asyncio import gather, sleep
from collections import Counter

import pytest

from cqueue.core.types.operations import Dequeue
from tests.worker.timeline import DONE, play

NO_MEMORY = (503, "queue_full")
LARGE = "large" * 500


class Shop:
    """A worker with reviews, which store their payload as a step, and mails. runs: how often each step has run."""

    def __init__(self, line, *, names_types=True, **settings):
        self.line, self.runs = line, Counter()
        line.refusals[b"largelarge"] = NO_MEMORY
        options = {"queues": ["default"], "types": ["review", "mail"]} if names_types else {"queues": ["default"]}
        line.start(self.handle, options=options, **settings)

    async def handle(self, job, context):
        async def fetch():
            self.runs[job.id] += 1
            return job.payload

        if job.steps and job.steps[0].name == "earlier":
            await context.step_async("earlier", fetch)
        if job.type == "review":
            await context.step_async("fetch", fetch)

    @property
    def drops(self):
        return self.line.logged("step_dropped")

    async def recover(self, seconds=30):
        """Give the nodes memory, and return the statuses at the end."""
        self.line.refusals.clear()
        return await self.line.stop_after(seconds)


def test_a_small_step_is_not_stuck_in_the_request_of_a_large_one():
    async def script(line):
        line.add(LARGE, LARGE, "small", type="review")
        shop = Shop(line, concurrency=3)
        await sleep(60)
        assert len(line.sent("progress")[0]["jobs"]) == 3
        assert (line.statuses, shop.drops) == (["IN_PROGRESS", "IN_PROGRESS", DONE], [])
        assert await shop.recover() == [DONE] * 3
        assert set(shop.runs.values()) == {1}

    play(script)


def test_a_brief_lack_of_memory_costs_no_step():
    async def script(line):
        line.add(LARGE, LARGE, type="review")
        shop = Shop(line)
        await sleep(4)
        assert await shop.recover() == [DONE] * 2
        assert shop.drops == []

    play(script)


def test_one_step_is_dropped_for_other_jobs_and_the_backlog_does_not_repeat_its_first_step():
    async def script(line):
        line.add(*[LARGE] * 10, type="review", max_attempts=1)
        line.add(None)
        shop = Shop(line, prefetch=3)
        await sleep(120)
        line.add(None)
        await sleep(2)
        assert line.statuses[-2:] == [DONE] * 2
        assert (len(shop.drops), shop.runs.total()) == (1, 2)
        assert await shop.recover(15) == [DONE] * 12
        assert shop.runs.total() == 11

    play(script)


def test_a_job_with_steps_gets_the_freed_slot():
    async def script(line):
        line.add("small", type="review")
        line.node.apply(Dequeue(1))
        line.intervene("progress", 1, steps=[{"name": "fetch", "value": "small"}])
        line.intervene("release", 1, delay_seconds=20)
        line.add(*[LARGE] * 6, type="review")
        shop = Shop(line, concurrency=4, shares_slots=True)
        for _ in range(25):  # Mails would have a claim to the last slot if the stuck jobs counted as long runs.
            line.add(None)
            await sleep(1)
        assert (line.statuses[0], len(shop.drops)) == (DONE, 1)
        await shop.recover()

    play(script)


@pytest.mark.parametrize("prefetch", [None, 0, 3])
def test_no_step_is_dropped_if_no_other_job_could_use_the_slot(prefetch):
    async def script(line):
        line.add(*[LARGE] * 5, type="review", max_attempts=1)
        shop = Shop(line, concurrency=1, prefetch=prefetch)
        await sleep(60)
        assert await shop.recover(4) == [DONE] * 5
        assert (shop.drops, shop.runs.total()) == ([], 5)

    play(script)


@pytest.mark.parametrize("settings", [{"prefetch": None}, {"prefetch": 0}, {"prefetch": 3}, {"names_types": False}])
def test_a_single_slot_drops_one_step_for_all_mails_and_continues_as_soon_as_memory_recovers(settings):
    async def script(line):
        line.add(*[LARGE] * 5, type="review")
        line.advice["ready_types"] = ["mail", "review"]
        shop = Shop(line, concurrency=1, **settings)
        for _ in range(6):
            line.add(None, type="mail")
            await sleep(20)
            assert line.statuses[-1] == DONE
        assert (len(shop.drops), shop.runs.total()) == (1, 1)
        assert await shop.recover(4) == [DONE] * 11
        assert shop.runs.total() == 6

    play(script)


def test_woken_jobs_that_keep_growing_pause_their_type_for_longer_each_time_until_memory_recovers():
    async def script(line):
        line.add(LARGE, LARGE, type="review")
        line.node.apply(Dequeue(2))
        for job_id in (1, 2):
            line.intervene("progress", job_id, steps=[{"name": "earlier", "value": "small"}])
            line.intervene("release", job_id)
        shop = Shop(line, concurrency=1)
        await sleep(70)
        assert [drop["type_paused_s"] for drop in shop.drops] == [1, 4, 16, 64]
        assert await shop.recover(4) == [DONE] * 2

    play(script)


@pytest.mark.parametrize(("options", "settings"), [({"expires_in_seconds": 604_800}, {}), ({}, {"max_jobs": 2})])
def test_no_step_is_dropped_if_its_job_could_expire_or_its_process_retires(options, settings):
    async def script(line):
        line.add(LARGE, type="review", **options)
        line.add(None, type="mail")
        shop = Shop(line, concurrency=1, **settings)
        await sleep(20)
        assert await shop.recover(4) == [DONE] * 2
        assert shop.drops == []

    play(script)


def test_a_dropped_job_is_ready_at_once():
    """A worker with `until_empty` would not wait for a job that is scheduled."""

    async def script(line):
        line.add(LARGE, type="review")
        line.add(None, type="mail")
        shop = Shop(line, concurrency=1)
        await sleep(9)
        assert (len(shop.drops), line.statuses[0]) == (1, "QUEUED")
        assert await shop.recover(4) == [DONE] * 2

    play(script)


@pytest.mark.parametrize("other_value", ["small", LARGE], ids=["small", "large"])
def test_a_job_is_not_stuck_while_another_of_its_steps_runs(other_value):
    async def returns(value, after_s):
        await sleep(after_s)
        return value

    async def handle(job, context):
        if job.type == "review":
            await gather(context.step_async("a", returns, LARGE, 0), context.step_async("b", returns, other_value, 30))

    async def script(line):
        line.add(None, type="review")
        line.add(None, type="mail")
        line.refusals[b"largelarge"] = NO_MEMORY
        line.start(handle, options={"queues": ["default"], "types": ["review", "mail"]}, concurrency=1)
        await sleep(29)
        assert line.logged("step_dropped") == []
        await sleep(15)
        assert line.statuses[1] == DONE
        line.refusals.clear()
        assert await line.stop_after(40) == [DONE] * 2

    play(script)
