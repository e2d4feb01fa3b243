"""Runs a handler with steps until its job ends or waits, and records its effects."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from cqueue import Context, Worker
from cqueue.client.models import Job
from cqueue.testing import LocalQueue

DAY_S = 86_400


def worker_of(q: LocalQueue, handler: Callable[[Job, Context], Any], **settings: Any) -> Worker:
    """A worker with one handler."""
    worker = Worker(q.address, **settings)
    worker.job()(handler)
    return worker


def run(q: LocalQueue, handler: Callable[[Job, Context], Any], payload: Any = None, **settings: Any) -> Job:
    """Run a handler for a new job until the job waits or ends."""
    added = q.enqueue(payload, backoff={"seconds": 3600})
    worker_of(q, handler, **settings).run(until_empty=True)
    return q.get(added.id)


def resume(q: LocalQueue, handler: Callable[[Job, Context], Any], **settings: Any) -> Job:
    """Run a handler for the due jobs, and return the first job."""
    worker_of(q, handler, **settings).run(until_empty=True)
    return q.get(1)


def leave_as_version_1(q: LocalQueue, failed: str, results: dict[str, Any], **ending: Any) -> None:
    """Add a job with what a worker of version 1 without `defaults` has stored: an error that had only one try."""
    q.enqueue()
    job = q.dequeue()
    error = {"class": "builtins:ConnectionError", "message": failed, "args": [failed]}
    line = {"id": job.id, "lease_token": job.lease_token}
    q.progress_many([{**line, "step_errors": [{"name": failed, "error": error}]}])
    for name, value in results.items():
        q.progress_many([{**line, "steps": [{"name": name, "value": value}], "step_errors": []}])
    q.release(job, **ending)


class Effects(list[str]):
    """Records what functions of steps have done."""

    def add(self, name: str, result: Any = None) -> Any:
        """The function of a step."""
        self.append(name)
        return result

    async def add_async(self, name: str, result: Any = None) -> Any:
        """The same for handlers that are `async def`."""
        await asyncio.sleep(0)
        return self.add(name, result)
