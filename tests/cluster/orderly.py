"""`python -m tests.cluster.orderly SEED HOST:PORT...`: consumers that use the client, and are never killed.

They are closed, disconnected and cancelled at any time, while jobs wait for them or are on their way. None of that may
use up the attempts of a job. They report as in `tests.cluster.churn`.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import random
import sys
from typing import Final

from cqueue import AsyncClient
from cqueue.client.async_client import AsyncStream
from cqueue.client.models import Job, Outcome
from cqueue.errors import CqueueError

QUEUE: Final = "orderly"
CONSUMERS: Final = 8
LEASE_S: Final = 4
WORK_S: Final = 0.05
PAUSE_S: Final = 0.1
"""Before the next try, if no node answers."""


def tell(what: str, job: Job) -> None:
    """Write a line with a single call."""
    os.write(1, json.dumps([what, job.id, job.lease_token]).encode() + b"\n")


async def stream(client: AsyncClient, chance: random.Random) -> None:
    """Take some jobs from a stream, which is closed or disconnected while others wait in it."""
    async with client.stream(queues=[QUEUE], credit=chance.randint(1, 20), lease_seconds=LEASE_S) as jobs:
        for _ in range(chance.randint(1, 10)):
            async with asyncio.timeout(chance.uniform(0, 1)):
                job = await anext(jobs)
            await work(job, jobs, chance)
            if chance.random() < 0.1 and (connection := jobs._links.get()._connection) is not None:
                connection.transport.abort()


async def dequeue(client: AsyncClient, chance: random.Random) -> None:
    """Wait for a job for a limited time."""
    async with asyncio.timeout(chance.uniform(0, 1)):
        job = await client.dequeue(queue=QUEUE, lease_seconds=LEASE_S, wait=chance.choice((0, 1)))
    if job is not None:
        await work(job, client, chance)


async def work(job: Job, at: AsyncClient | AsyncStream, chance: random.Random) -> None:
    """Process a job that has just begun, whatever happens to its connection."""
    tell("handed", job)
    await asyncio.sleep(chance.expovariate(1 / WORK_S))
    outcome: Outcome
    (outcome,) = await at.conclude_many([job])
    tell(outcome.code or "concluded", job)


async def consume(nodes: tuple[str, ...], chance: random.Random) -> None:
    """Consume jobs until the process ends."""
    while True:
        async with AsyncClient(*nodes) as client:
            for _ in range(chance.randint(1, 20)):
                try:
                    await chance.choice((stream, dequeue))(client, chance)
                except TimeoutError:
                    pass
                except CqueueError:
                    await asyncio.sleep(PAUSE_S)


async def main(seed: str, *nodes: str) -> None:
    """Run the consumers."""
    chance = random.Random(seed)  # noqa: S311 - it has to be repeatable
    async with asyncio.TaskGroup() as consumers:
        for _ in range(CONSUMERS):
            consumers.create_task(consume(nodes, chance))


if __name__ == "__main__":
    logging.disable()  # the test reads the output
    asyncio.run(main(*sys.argv[1:]))
