"""Plays an ordinary load on a fleet, and measures the waits and the throughput of each of its streams of jobs."""

from __future__ import annotations

import asyncio
from copy import deepcopy
from dataclasses import dataclass, field
from random import Random
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from cqueue.server.core.types.operations import SetQueue
from cqueue.worker.engine.batches import BatchContext
from cqueue.worker.plan import Batching, Entry
from tests.worker.fleet.scenarios import simulate
from tests.worker.fleet.world import Member

BATCH = 20
"""The size of the batches of the type `index`."""


class Stream(NamedTuple):
    """Similar jobs: a `backlog` after `start_s`, and then `per_s` at random times.

    seconds: the length of a run, give or take a quarter.
    bad: the share of jobs that instead fail after exactly `timeout_s`; with `in_step`, in a step that is retried.
    sleeps: how often a job sleeps for 0.1 s, and then runs again.
    keys: the fields that name the job's customer, who is one of `customers`.
    """

    type: str
    seconds: float = 0.1
    backlog: int = 0
    per_s: float = 0
    bad: float = 0
    timeout_s: float = 10
    in_step: bool = False
    sleeps: int = 0
    keys: tuple[str, ...] = ()
    customers: int = 1
    start_s: float = 0
    options: dict = {}  # noqa: RUF012 - never changed


class Load:
    """Named streams. The first has the workers to itself for half a second. queue, worker: their settings."""

    def __init__(self, *, span_s=60, workers=1, queue=None, worker=None, **streams):
        self.span_s, self.workers, self.streams = span_s, workers, streams
        self.queue, self.worker = queue or {}, worker or {}


@dataclass
class Tally:
    """What has become of a stream. Times are by the number of the job."""

    added_s: list = field(default_factory=list)
    begun_s: dict = field(default_factory=dict)
    done_s: dict = field(default_factory=dict)
    runs: int = 0
    end_s: float = 0

    def wait_s(self, percentile):
        """The wait for the first run. A wait that has not ended counts with its length so far."""
        waits = sorted(self.begun_s.get(number, self.end_s) - at_s for number, at_s in enumerate(self.added_s))
        return waits[len(waits) * percentile // 100]

    def __str__(self):
        counts = f"jobs {len(self.added_s):4}  runs {self.runs:4}  done {len(self.done_s):4}"
        return f"{counts}  wait: median {self.wait_s(50):5.1f} s, p90 {self.wait_s(90):5.1f} s"


class Player(Member):
    """A worker that runs each job as its stream says."""

    def __init__(self, fleet, load, tallies, slots=8, **settings):
        self._streams, self._tallies = load.streams, tallies
        types = sorted({"mail", *(stream.type for stream in load.streams.values())})
        super().__init__(fleet, fleet.nodes[0], slots, **{"types": types, **settings})

    def _entry(self, kind):
        batching = Batching(self._run_batch, True, BATCH, 5, BatchContext) if kind == "index" else None
        return Entry(self._handle, is_async=True, timeout_s=None, batching=batching)

    async def _handle(self, job, context):
        work = SimpleNamespace(**job.payload)
        stream = self._streams[work.stream]
        if job.type == "index":
            return work
        if stream.in_step:
            await context.retrying(max_attempts=25).step_async("call", lambda: self._run(work))
        else:
            await self._run(work)
        for _ in range(stream.sleeps):
            await context.sleep_async("pause", 0.1)
        return self._finish(work)

    async def _run(self, work):
        await self._spend([work])
        if work.is_bad:
            raise TimeoutError

    async def _run_batch(self, works, _context):
        await self._spend(works)
        return [TimeoutError() if work.is_bad else self._finish(work) for work in works]

    async def _spend(self, works):
        tally = self._tallies[works[0].stream]
        tally.runs += 1
        for work in works:
            tally.begun_s.setdefault(work.number, self._fleet.loop.time())
        await asyncio.sleep(works[0].seconds)

    def _finish(self, work):
        self._tallies[work.stream].done_s[work.number] = self._fleet.loop.time()


async def _produce(fleet, name, stream, tally):
    choose = Random(name)  # noqa: S311 - the same jobs, whatever the workers do

    def new_job():
        is_bad, number = choose.random() < stream.bad, len(tally.added_s)
        seconds = stream.timeout_s if is_bad else stream.seconds * choose.uniform(0.75, 1.25)
        tally.added_s.append(fleet.loop.time())
        payload = {"stream": name, "number": number, "seconds": seconds, "is_bad": is_bad}
        keys = dict.fromkeys(stream.keys, f"{name}-{number % stream.customers}")
        return {"type": stream.type, "payload": payload, "max_attempts": 25, **keys, **stream.options}

    if stream.start_s:
        await asyncio.sleep(stream.start_s)
    for left in range(stream.backlog, 0, -1_000):
        await fleet.enqueue([new_job() for _ in range(min(left, 1_000))])
    while stream.per_s:
        await asyncio.sleep(choose.expovariate(stream.per_s))
        await fleet.enqueue([new_job()])


def play(load, queue=None, seed=1, **settings):
    """Return the `Tally` of each stream, with these further settings of the queue and the workers."""
    tallies = {name: Tally() for name in load.streams}

    async def scenario(fleet):
        for name in load.worker.get("queues", ["default"]):
            await fleet.operate(SetQueue(name, **load.queue, **(queue or {})))
        for _ in range(load.workers):
            fleet.workers.append(Player(fleet, load, tallies, **load.worker, **settings))
        producers = []
        with patch("cqueue.worker.steps.steps.clock", SimpleNamespace(monotonic=fleet.loop.time)):
            for name, stream in load.streams.items():
                await asyncio.sleep(0.5)
                producers.append(asyncio.create_task(_produce(fleet, name, stream, tallies[name])))
            await asyncio.sleep(load.span_s)
        for tally in tallies.values():
            tally.end_s = fleet.loop.time()
        assert not any(each.exception() for each in producers if each.done())
        measured = deepcopy(tallies)
        for worker in fleet.workers:
            worker.engine.stop()
        await asyncio.wait([worker.task for worker in fleet.workers])
        return measured

    with patch("tools.simulation.cluster.STATES_EVERY", 1 << 60):  # One node has no state to compare.
        return simulate(seed, scenario, nodes=1)
