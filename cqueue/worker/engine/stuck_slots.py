"""Keeps one slot working while the cluster has no memory for the steps of the jobs in all slots.

A handler whose step is refused waits in its slot, and the worker sends the step again, because a finished step may have
cost money. But only jobs that end can free the memory. So if all slots have been *stuck* in this way for `STUCK_S`, the
worker looks for a job that could use a slot: one of another type, or one that has steps already. Only for such a job
does the worker drop the steps of a stuck job, which it releases without using an attempt. A job is not stuck while
another of its steps still runs, and a job that could expire in the queue is never dropped.

The next job of that type would probably get stuck, too. So the worker then *pauses* the type, for longer after each
drop. After the pause it starts only those jobs of the type that have steps, so that a backlog does not repeat its first
step. Both rules end when the memory has recovered. To learn of that, the worker keeps sending the dropped step: a node
checks the memory before the lease, so the node's answer changes from `queue_full` to `lease_lost`.
A process that retires after `max_jobs` drops nothing, because its successor would not know of the pause.
packages/javascript/src/worker/engine/stuck-slots.ts has the same rules.
"""

from __future__ import annotations

import asyncio
from asyncio.tasks import sleep  # The tests of a program may mock `asyncio.sleep`.
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from cqueue import logs
from cqueue.client.models import Job
from cqueue.worker.engine.attempts import Attempt, Attempts
from cqueue.worker.engine.executors import Executors
from cqueue.worker.engine.lease_keeper import IDS_EACH
from cqueue.worker.settings import Settings

log = logs.of("cqueue.worker.engine")

STUCK_S: Final = 5.0
"""A shorter lack of memory, as during a snapshot, costs no step."""
PAUSE_S_MIN: Final = 1.0
PAUSE_S_MAX: Final = 300.0
PAUSE_FACTOR: Final = 4
REMEDY: Final = "the cluster has no memory for this step, which will run again: follow the advice of `cqueue status`"

Kind = tuple[int, str]
"""The number of a job's cluster, and the job's type."""


class StuckSlots:
    """The refused steps of one engine. release: gives back jobs that have not begun.

    _refused: {the future for which a handler waits: its attempt, and the time of the first refusal}.
    _pauses_s: {a kind of job of which a step was dropped: the length of the pause after the last drop}.
    _has_other_work: whether the worker has found a job that could use one of the stuck slots.
    """

    def __init__(
        self, settings: Settings, held: Attempts, executors: Executors, release: Callable[[Sequence[Attempt]], None]
    ) -> None:
        self._settings, self._held, self._executors, self._release = settings, held, executors, release
        self._loop = asyncio.get_running_loop()
        self._refused: dict[asyncio.Future[Any], tuple[Attempt, float]] = {}
        self._pauses_s: dict[Kind, float] = {}
        self._paused = held.paused_types
        self._has_other_work = self._is_awaiting_memory = False

    def drops(self, attempt: Attempt, answer: asyncio.Future[Any]) -> bool:
        """Note that a step was refused for lack of memory, and return whether to drop the step."""
        if answer.done() or attempt.phase != "running":
            return False
        if answer not in self._refused:
            self._refused[answer] = attempt, self._loop.time()
            attempt.stuck_steps += 1
            self._release(self._executors.take_back())  # The cluster decides anew which of these jobs should start.
        may_drop = self._settings.max_jobs is None and attempt.job.expires_at is None
        if may_drop and _only_waits(attempt) and self._stuck_kinds():
            if self._has_other_work:
                self._free_slot(attempt)
            else:
                self._look_for_work()
            self._release(self._executors.take_back())
        return attempt.has_dropped_steps

    def _stuck_kinds(self) -> set[Kind]:
        """The kinds of the jobs in the slots if all slots have been stuck for `STUCK_S`; otherwise no kind."""
        until_s = self._loop.time() - STUCK_S
        waiting = {attempt for attempt, since_s in self._refused.values() if since_s <= until_s}
        stuck = [attempt for attempt in waiting if _only_waits(attempt)]
        return {_kind_of(attempt.job) for attempt in stuck} if len(stuck) >= self._settings.concurrency else set()

    def _look_for_work(self) -> None:
        self._held.looks_for_work = True
        self._held.changed.set()

    def _free_slot(self, attempt: Attempt) -> None:
        attempt.has_dropped_steps = True
        self._has_other_work = False
        kind = _kind_of(attempt.job)
        last_s = self._pauses_s.get(kind, 0.0)
        pause_s = self._pauses_s[kind] = min(max(PAUSE_FACTOR * last_s, PAUSE_S_MIN), PAUSE_S_MAX)
        log.warning("step_dropped", id=attempt.job.id, type=attempt.job.type, type_paused_s=pause_s, remedy=REMEDY)
        self._pause(attempt.job.type, pause_s)

    def _pause(self, job_type: str, seconds: float) -> None:
        if job_type in self._paused:
            self._paused[job_type].cancel()
        self._paused[job_type] = self._loop.call_later(seconds, self._resume, job_type)

    def _resume(self, job_type: str) -> None:
        self._paused.pop(job_type).cancel()
        self._held.changed.set()

    def forget(self, answer: asyncio.Future[Any]) -> None:
        """Note that a handler no longer waits for a step."""
        if answer in self._refused:
            attempt, _ = self._refused.pop(answer)
            attempt.stuck_steps -= 1
            self._has_other_work = self._held.looks_for_work = False

    async def await_memory(self, is_refused: Callable[[], Awaitable[bool]]) -> None:
        """End all pauses when the memory has recovered. is_refused: sends a dropped step again."""
        if self._is_awaiting_memory:
            return
        self._is_awaiting_memory = True
        await sleep(PAUSE_S_MIN)
        while await is_refused():
            await sleep(PAUSE_S_MIN)
        self._is_awaiting_memory = False
        self._pauses_s.clear()
        for job_type in list(self._paused):
            self._resume(job_type)

    def admit(self, attempts: list[Attempt]) -> list[Attempt]:
        """Return the new attempts that may run, and release those that would only get stuck."""
        if not self._pauses_s and not self._refused:
            return attempts
        stuck_kinds = self._stuck_kinds()
        refused = dict.fromkeys([attempt for attempt in attempts if self._refuses(attempt.job, stuck_kinds)])
        for attempt in refused:
            if attempt.job.type not in self._paused:  # The next dequeue would get the same job.
                self._pause(attempt.job.type, PAUSE_S_MIN)
        self._release(list(refused))
        admitted = [attempt for attempt in attempts if attempt not in refused]
        if stuck_kinds and admitted:
            self._has_other_work = True
        elif stuck_kinds and refused:
            self._look_for_work()
        return admitted

    def _refuses(self, job: Job, stuck_kinds: set[Kind]) -> bool:
        has_steps = any(step.attempt for step in job.steps)
        lacks_memory = _kind_of(job) in stuck_kinds or _kind_of(job) in self._pauses_s
        return lacks_memory and (job.type in self._paused or not has_steps)


def _kind_of(job: Job) -> Kind:
    return job.id // IDS_EACH, job.type


def _only_waits(attempt: Attempt) -> bool:
    """Whether the handler still waits for its refused steps, and no other step of the handler runs."""
    steps = attempt.run.steps
    has_running_step = steps is not None and len(steps.flow.running) > attempt.stuck_steps
    return attempt.phase == "running" and not attempt.has_dropped_steps and not has_running_step
