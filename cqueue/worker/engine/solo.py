"""Runs the jobs of a crash one by one in a process of their own, so that the job at fault harms no other job again.

Each job that ran in a process when the process crashed is a *suspect*. A worker process that leases a suspect holds it,
and passes it to its *solo process*, which the parent starts on demand. The worker process runs other jobs meanwhile.
If no solo process can start, the suspects take turns in the worker process.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from typing import Final

from cqueue.client.models import Job
from cqueue.worker.engine.attempts import Attempt, Attempts
from cqueue.worker.engine.lease_keeper import BLOCKED, CRASHED
from cqueue.worker.processes.handover import FULL, READY, STARTING, UNAVAILABLE, WANTED, Handover

CHECK_S: Final = 0.01
"""The pause between two checks of the handover, while a job or the solo process waits."""
WAIT_S_MAX: Final = 5.0
"""A suspect that has waited for a busy solo process for this long returns to the queue, for another worker."""

_Take = Callable[[Sequence[Attempt]], None]


def is_suspect(job: Job) -> bool:
    """Whether the last failure of a job was a crash or a blocked process, and the job has stored no step since."""
    if not job.errors:
        return False
    last = job.errors[-1]
    has_advanced = any(step.attempt and step.at > last.at for step in job.steps)
    error = last.error or ""
    has_blocked = error.startswith("timed out") and BLOCKED in error
    return (error.startswith(CRASHED) or has_blocked) and not has_advanced


class Suspects:
    """The suspects that a worker process holds until its solo process is free.

    release: returns jobs to the queue.
    run_here: runs jobs in this process after all.
    """

    def __init__(self, handover: Handover, held: Attempts, release: _Take, run_here: _Take) -> None:
        self._handover, self._held, self._release, self._run_here = handover, held, release, run_here
        self._loop = asyncio.get_running_loop()
        self._waiting: list[Attempt] = []
        self._here: Attempt | None = None
        """The last suspect that has run in this process, because no solo process can start."""
        self._starting_s = -math.inf
        """When the solo process was last seen starting. A slow import does not count as being busy."""

    def set_apart(self, attempts: Sequence[Attempt]) -> None:
        """Keep the suspects among these new attempts."""
        for attempt in attempts:
            if is_suspect(attempt.job):
                self._held.move(attempt, "apart")
                self._waiting.append(attempt)
        if self._waiting and not self._handover.flags[WANTED]:
            self._handover.flags[WANTED] = 1
            self._loop.call_soon(self._offer)

    def release_all(self) -> None:
        """Return the suspects to the queue, because this process stops or retires."""
        self._release(self._waiting)

    @property
    def _is_busy_here(self) -> bool:
        return self._here is not None and self._here.phase in {"waiting", "running"}

    def _release_overdue(self) -> None:
        now_s = self._loop.time()
        self._release([each for each in self._waiting if each.context.reason or now_s >= each.expires_s])
        if self._handover.flags[STARTING]:
            self._starting_s = now_s
        is_busy = self._is_busy_here or (self._held.slots.handed_over[0] and not self._handover.can_send)
        if is_busy and now_s >= self._starting_s + WAIT_S_MAX:
            self._release([each for each in self._waiting if now_s >= each.taken_s + WAIT_S_MAX])

    def _offer(self) -> None:
        self._release_overdue()
        self._waiting = [attempt for attempt in self._waiting if attempt.phase == "apart"]
        if self._waiting and self._handover.flags[UNAVAILABLE] and not self._is_busy_here:
            self._here = self._waiting.pop(0)
            if self._held.move(self._here, "waiting"):
                self._run_here([self._here])
        if self._waiting and self._handover.can_send:
            attempt = self._waiting.pop(0)
            self._held.slots.handed_over[0] = attempt.job.lease_token or 0
            self._held.move(attempt, "settled")
            self._handover.send(attempt.job)
        if self._waiting:
            self._loop.call_later(CHECK_S, self._offer)
        else:
            self._handover.flags[WANTED] = 0


async def next_suspect(handover: Handover) -> Job | None:
    """In a solo process: wait for the next job. Returns None if the worker process has no more."""
    handover.flags[STARTING] = 0
    handover.flags[READY] = 1
    while handover.flags[WANTED] and not handover.flags[FULL]:  # noqa: ASYNC110 - written by another process
        await asyncio.sleep(CHECK_S)
    handover.flags[READY] = 0
    return handover.receive() if handover.flags[FULL] else None
