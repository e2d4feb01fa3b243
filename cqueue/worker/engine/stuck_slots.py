"""Keeps one slot working while the cluster has no memory for the steps of the jobs in all slots.

A handler whose step is refused waits in its slot, and the worker sends the step again, because a finished step may have
cost money. But only jobs that end can free the memory. So if all slots have been *stuck* in this way for `STUCK_S`, the
worker drops the steps of one job, and releases that job without using an attempt.

The next job of that type would probably get stuck, too. So the worker then *pauses* the type, for longer after each
drop. While jobs of the type are stuck, the worker also starts only those of its jobs that have steps already, so that
a backlog does not repeat its first step. Both rules end when the cluster stores a step that it might have refused.
packages/javascript/src/worker/engine/stuck-slots.ts has the same rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from cqueue import logs
from cqueue.client.models import Job
from cqueue.worker.engine.attempts import Attempt, Attempts
from cqueue.worker.engine.executors import Executors

log = logs.of("cqueue.worker.engine")

STUCK_S: Final = 5.0
"""A shorter lack of memory, as during a snapshot, costs no step."""
PAUSE_S_MIN: Final = 1.0
PAUSE_S_MAX: Final = 300.0
PAUSE_FACTOR: Final = 4
SMALL_BYTES: Final = 1024
"""Nodes take a step of this size even while they refuse others; see `cqueue.replica.memory`."""
REMEDY: Final = "the cluster has no memory for this step, which will run again: follow the advice of `cqueue status`"


class StuckSlots:
    """The refused steps of one engine. release: gives back jobs that have not begun.

    _refused: {the future for which a handler waits: its attempt, and the time of the first refusal}.
    _pauses_s: {a type of which a step was dropped: the length of the pause after the last drop}.
    """

    def __init__(
        self, concurrency: int, held: Attempts, executors: Executors, release: Callable[[Sequence[Attempt]], None]
    ) -> None:
        self._concurrency, self._held, self._executors, self._release = concurrency, held, executors, release
        self._loop = asyncio.get_running_loop()
        self._refused: dict[asyncio.Future[Any], tuple[Attempt, float]] = {}
        self._pauses_s: dict[str, float] = {}
        self._paused = held.paused_types

    def drops(self, attempt: Attempt, answer: asyncio.Future[Any]) -> bool:
        """Note that a step was refused for lack of memory, and return whether to drop the step."""
        if answer.done() or attempt.phase != "running":
            return False
        if answer not in self._refused:
            self._refused[answer] = attempt, self._loop.time()
            attempt.stuck_steps += 1
            self._release(self._executors.take_back())  # The cluster decides anew which of these jobs should start.
        if not attempt.has_dropped_steps and len(self._stuck(STUCK_S)) >= self._concurrency:
            self._free_slot(attempt)
        return attempt.has_dropped_steps

    def _stuck(self, for_s: float) -> set[Attempt]:
        """The attempts in slots that have waited for this long to store a step."""
        until_s = self._loop.time() - for_s
        waiting = {attempt for attempt, since_s in self._refused.values() if since_s <= until_s}
        return {attempt for attempt in waiting if attempt.phase == "running" and not attempt.has_dropped_steps}

    def _free_slot(self, attempt: Attempt) -> None:
        attempt.has_dropped_steps = True
        kind = attempt.job.type
        last_s = self._pauses_s.get(kind, 0.0)
        pause_s = self._pauses_s[kind] = min(max(PAUSE_FACTOR * last_s, PAUSE_S_MIN), PAUSE_S_MAX)
        log.warning("step_dropped", id=attempt.job.id, type=kind, type_paused_s=pause_s, remedy=REMEDY)
        self._pause(kind, pause_s)
        self._release(self._executors.take_back())

    def _pause(self, kind: str, seconds: float) -> None:
        if kind in self._paused:
            self._paused[kind].cancel()
        self._paused[kind] = self._loop.call_later(seconds, self._resume, kind)

    def _resume(self, kind: str) -> None:
        self._paused.pop(kind).cancel()
        self._held.changed.set()

    def forget(self, answer: asyncio.Future[Any]) -> bool:
        """Note that a handler no longer waits for a step, and return whether that step had been refused."""
        if answer not in self._refused:
            return False
        attempt, _ = self._refused.pop(answer)
        attempt.stuck_steps -= 1
        return True

    def note_stored(self, size_bytes: int, *, was_refused: bool) -> None:
        """Note that a node has stored a step. If the node might have refused that step, the memory has recovered."""
        if self._pauses_s and (size_bytes > SMALL_BYTES or was_refused):
            self._pauses_s.clear()
            for kind in list(self._paused):
                self._resume(kind)

    def admit(self, attempts: list[Attempt]) -> list[Attempt]:
        """Return the new attempts that may run, and release those that would only get stuck."""
        if not self._pauses_s:
            return attempts
        stuck_types = {attempt.job.type for attempt in self._stuck(0)} & self._pauses_s.keys()
        refused = dict.fromkeys([attempt for attempt in attempts if self._refuses(attempt.job, stuck_types)])
        for attempt in refused:
            if attempt.job.type not in self._paused:  # The next dequeue would get the same job.
                self._pause(attempt.job.type, PAUSE_S_MIN)
        self._release(list(refused))
        return [attempt for attempt in attempts if attempt not in refused]

    def _refuses(self, job: Job, stuck_types: set[str]) -> bool:
        has_steps = any(step.attempt for step in job.steps)
        return job.type in self._paused or (job.type in stuck_types and not has_steps)
