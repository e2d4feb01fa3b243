"""Workers that are killed with all their processes, so that only the expired leases show it."""

from __future__ import annotations

import asyncio

from cqueue.server.core.types.jobs import CONCLUDED, DEAD
from cqueue.worker.engine.batches import BatchContext
from cqueue.worker.plan import Batching, Entry
from tests.worker.fleet.world import Member


class Container(Member):
    """A worker that its platform starts again `restart_s` after a kill. A job of the type `b` gets it killed."""

    def __init__(self, fleet, *, slots=8, batch=0, restart_s=5, **settings):
        self._batch, self._restart_s = batch, restart_s
        self._again = lambda: Container(fleet, slots=slots, batch=batch, restart_s=restart_s, **settings)
        super().__init__(fleet, fleet.nodes[0], slots, lease_s=30, **settings)
        fleet.workers.append(self)

    def _entry(self, _kind):
        batching = Batching(self._run, True, self._batch, 1, BatchContext) if self._batch else None
        return Entry(self._handle, is_async=True, timeout_s=None, batching=batching)

    async def _handle(self, job, context):
        return job if self._batch else await self._run([job], context)

    async def _run(self, jobs, _context):
        poison = [job for job in jobs if job.type == "b"]
        await asyncio.sleep((poison or jobs)[0].payload)
        if poison and not self.is_frozen:
            self.kill()

    def kill(self):
        """End the worker without a further request."""
        self.is_frozen = True
        self.task.cancel()
        self.engine._executors.take_back()  # so that no prefetched job begins
        self._fleet.workers.remove(self)
        self._fleet.loop.call_later(self._restart_s, self._again)


async def ends_of_healthy_jobs(fleet, count, within_s):
    """Wait for the jobs of the type `a`, of which none may die. Returns how many seconds each of them has taken."""
    jobs = fleet.nodes[0].replica.machine.state.jobs
    for _ in range(within_s // 5):
        await asyncio.sleep(5)
        assert not [job.id for job in jobs if job.type == "a" and job.status == DEAD]
        if fleet.queue.counts[CONCLUDED] == count:
            return [(job.finished_ms - job.created_ms) / 1000 for job in jobs if job.type == "a"]
    raise AssertionError(fleet.queue.counts)


async def one_poison_job(fleet, healthy, workers, *, attempts=5, job_s=10, within_s=600, **settings):
    """Run healthy jobs, and one that kills its worker within 9 seconds. Returns the seconds of each healthy job."""
    for _ in range(workers):
        Container(fleet, **settings)
    news = [{"type": "a", "payload": job_s, "max_attempts": attempts}] * healthy
    poison = {"type": "b", "payload": fleet.random.choice((0, 0.5, 3, 9)), "max_attempts": attempts}
    news.insert(fleet.random.randrange(8), poison)
    await fleet.enqueue(news)
    return await ends_of_healthy_jobs(fleet, healthy, within_s)


async def two_lost_machines(fleet, count, job_s, **settings):
    """Kill a worker, and then the worker that has taken over its jobs. Returns the seconds of each job."""
    await fleet.add(*[job_s] * count)
    Container(fleet, **settings)
    await asyncio.sleep(1)
    held = len(fleet.queue.leased)
    fleet.workers[0].kill()
    await fleet.until(lambda: fleet.queue.totals["lose_lease"] >= held > 0, 60)
    await asyncio.sleep(1)
    fleet.workers[0].kill()
    return await ends_of_healthy_jobs(fleet, count, 4 * 3_600)
