"""The functions that the steps of generated programs call, and the `Worker` that runs these programs."""

from __future__ import annotations

import asyncio
import json
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import Any

from cqueue import Client, Context, Dead, Encryption, Job, Refused, Worker
from tests.worker.generated_handlers.programs import TYPES, Declined, result_of
from tests.worker.generated_handlers.source import compiled

TRIES = 5
_late_step_ran_again = threading.Event()


def codec_of_run() -> Encryption | None:
    """The codec of the programs and their workers, which get its key in `STEPS_KEY`."""
    return Encryption({"steps": key}, default="steps") if (key := os.environ.get("STEPS_KEY")) else None


@dataclass
class World:
    """What one call of a handler acts on. Each run of a step is a line in the file `ledger` of the folder.

    code: see worker.py. interrupt: is called before and after each effect, and hears whether that point is new.
    """

    context: Context
    client: Client
    folder: Path
    code: str = "old"
    interrupt: Callable[[Context, bool], None] = lambda _context, _is_new: None
    seen: list[str] = field(default_factory=list)

    @property
    def has_never_waited(self):
        return all(step.attempt for step in self.context.job.steps)

    def has_changed(self, run):
        return self.code == "new" and self._run_at_detour >= run

    @cached_property
    def _run_at_detour(self):
        return next(number for number in count(1) if self._is_first(f"run {number}"))

    def read(self, name):
        if self._is_first(f"read {name}"):
            raise ConnectionError

    def work(self, name, kind, caught):
        self.interrupt(self.context, self._is_first(f"before {name}"))
        job = self.client.get(self.context.job)
        failed = {each.name for each in job.step_errors if not each.will_retry}
        is_stored = name in [step.name for step in job.steps] or (kind in {"declined", "spent"} and name in failed)
        is_undone = kind == "down" and self._mark_of(f"begun {name} undo").exists()
        self._is_first(f"begun {name}")
        self._write("ledger", name, is_stored or is_undone, sorted(set(caught) - failed))
        time.sleep(0.01 if kind == "slow" else 0)
        self.interrupt(self.context, self._is_first(f"after {name}"))
        if kind in {"flaky", "retried"} and self._is_first(name):
            raise ConnectionError
        if kind == "shaky" and any(self._is_first(f"{name} try {number}") for number in range(TRIES - 1)):
            raise ConnectionError
        if is_undone:
            return name
        if kind == "late" and self._is_first(name):
            _late_step_ran_again.wait(30)
        elif kind == "late":
            _late_step_ran_again.set()
        return result_of(name, kind)

    async def work_async(self, name, kind, caught):
        if kind == "timeout":
            await asyncio.wait_for(asyncio.sleep(60), 0.001)
        return await asyncio.to_thread(self.work, name, kind, caught)

    async def answer_async(self, name, *, fails=False):
        with suppress(Refused):  # An earlier step has sent this answer.
            await asyncio.to_thread(self.client.answer, self.context.job, name, 1)
        if fails:
            raise Declined(step=name)

    def send(self, name, values):
        """Send each value twice, as a sender does whose first response is lost."""
        for at, value in [*enumerate(values)] * 2:
            self.client.send(name, value, job=self.context.job.id, message_id=f"{name} {at}")

    async def send_async(self, name, values):
        await asyncio.to_thread(self.send, name, values)

    def compare(self, decision, stored):
        if decision != stored:
            self._write("decisions", stored, decision)

    def with_seen(self, trace):
        """The trace, and at its end what the changed place has seen, if that place has seen anything."""
        return [*trace, {"seen": self.seen}] if self.seen else trace

    def _write(self, file, *values):
        with (self.folder / file).open("a") as lines:
            lines.write(json.dumps([self.context.job.id, *values]) + "\n")

    def _mark_of(self, event):
        return self.folder / f"{self.context.job.id} {event.replace('/', ' ')}"

    def _is_first(self, event):
        mark = self._mark_of(event)
        is_first = not mark.exists()
        mark.touch()
        return is_first


def worker_for(address: str, world_of: Callable[[Context], World]) -> Worker:
    """A worker for the programs and their children."""
    worker = Worker(address, concurrency=50, grace_s=0, cleanup_s=30, lease_seconds=86_400, codec=codec_of_run())
    worker.job("part of str", "part of int", "clean-up")(lambda _job, _context: None)

    @worker.job("child")
    def child(job: Job, _context: Context) -> str:
        name, fails = job.payload
        if fails:
            raise Dead(name)
        return name

    @worker.job(*(name for name in TYPES if name.startswith("threads")))
    def in_threads(job: Job, context: Context) -> Any:
        world = world_of(context)
        return world.with_seen(compiled(job.payload, is_async=False)(context, world))

    @worker.job(*(name for name in TYPES if name.startswith("tasks")))
    async def in_tasks(job: Job, context: Context) -> Any:
        world = world_of(context)
        return world.with_seen(await compiled(job.payload, is_async=True)(context, world))

    return worker
