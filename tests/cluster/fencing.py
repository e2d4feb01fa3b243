"""`python -m tests.cluster.fencing LEDGER HOST:PORT...`: a worker whose jobs must have their effect only once.

The ledger stands for an external system. It would record an effect twice, but refuses lease tokens that are older than
the newest one that has begun the job, as docs/production/workers.md#leases-and-repeated-jobs recommends.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import sqlite3
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final

from cqueue import Context, Retry, Worker
from cqueue.client.models import Job

LEASE_S: Final = 1
WORK_S: Final = 0.1
PATIENCE_S: Final = 60.0
"""For others that write; one of them may stand still with the lock in its hands."""


class Ledger:
    """Effects, in a file that all workers share. The table `effects` has no key, so that duplicates are visible."""

    def __init__(self, path: str) -> None:
        self._path = path
        with self._writing() as database:
            database.execute("CREATE TABLE IF NOT EXISTS fences (job INTEGER PRIMARY KEY, token INTEGER)")
            database.execute("CREATE TABLE IF NOT EXISTS effects (job INTEGER, token INTEGER)")
            database.execute("CREATE INDEX IF NOT EXISTS effects_of_jobs ON effects (job)")
            database.execute("CREATE TABLE IF NOT EXISTS refused (job INTEGER, token INTEGER)")

    def begin(self, job_id: int, token: int) -> bool:
        """Refuse older tokens of this job from now on; returns whether the job has had its effect already."""
        with self._writing() as database:
            database.execute(
                "INSERT INTO fences VALUES (?, ?) ON CONFLICT (job) DO UPDATE SET token = max(token, excluded.token)",
                (job_id, token),
            )
            return database.execute("SELECT count(*) FROM effects WHERE job = ?", (job_id,)).fetchone() != (0,)

    def add(self, job_id: int, token: int) -> bool:
        """Record the effect, unless a newer token has begun the job; returns whether it was recorded."""
        with self._writing() as database:
            passes = database.execute("SELECT token <= ? FROM fences WHERE job = ?", (token, job_id)).fetchone() == (1,)
            database.execute(f"INSERT INTO {'effects' if passes else 'refused'} VALUES (?, ?)", (job_id, token))  # noqa: S608 - one of two names
            return passes

    def told(self, table: str) -> list[tuple[int, int]]:
        """(job, token) of each row in `effects` or `refused`."""
        with self._writing() as database:
            return database.execute(f"SELECT job, token FROM {table} ORDER BY job, token").fetchall()  # noqa: S608

    @contextmanager
    def _writing(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self._path, timeout=PATIENCE_S, isolation_level=None)) as database:
            # The file has to survive killed processes, but no power failure.
            database.execute("PRAGMA synchronous = OFF")
            database.execute("BEGIN IMMEDIATE")
            yield database
            database.execute("COMMIT")


def worker_of(ledger: Ledger, nodes: list[str], chance: random.Random) -> Worker:
    """A worker whose jobs have effects, and sometimes fail before or after them."""
    worker = Worker(*nodes, concurrency=4, prefetch=4, lease_seconds=LEASE_S)

    def fails(share: float) -> None:
        if chance.random() < share:
            raise Retry("it is one of those days", in_seconds=0)

    def effect(job: Job) -> None:
        ledger.add(job.id, job.lease_token or 0)
        fails(0.03)

    @worker.job("sync")
    def sync(job: Job, _context: Context) -> None:
        if not ledger.begin(job.id, job.lease_token or 0):
            tell("begun", job)
            threading.Event().wait(chance.expovariate(1 / WORK_S))
            fails(0.03)
            effect(job)

    @worker.job("async")
    async def awaited(job: Job, _context: Context) -> None:
        if not await asyncio.to_thread(ledger.begin, job.id, job.lease_token or 0):
            tell("begun", job)
            await asyncio.sleep(chance.expovariate(1 / WORK_S))
            fails(0.03)
            # If this were cancelled, it would be unknown whether the effect was recorded.
            await asyncio.shield(asyncio.to_thread(effect, job))

    @worker.job("slow", interrupt=False)  # It has to attempt its effect after its lease is lost.
    def slow(job: Job, context: Context) -> None:
        ledger.begin(job.id, job.lease_token or 0)
        tell("begun", job)
        # It attempts its effect even if it was cancelled: the ledger has to refuse that.
        context.cancelled.wait(PATIENCE_S)
        ledger.add(job.id, job.lease_token or 0)

    return worker


def tell(what: str, job: Job) -> None:
    """Print a line to stdout with a single call."""
    os.write(1, f"{what} {job.id} {job.lease_token}\n".encode())


if __name__ == "__main__":
    logging.basicConfig(level="INFO")
    worker_of(Ledger(sys.argv[1]), sys.argv[2:], random.Random()).run()  # noqa: S311 - no secret
