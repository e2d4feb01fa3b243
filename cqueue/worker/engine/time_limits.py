"""Enforces the time limits of handlers for the engine."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from cqueue import logs
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.engine.executors import Executors, timed_out
from cqueue.worker.outcomes import AttemptOutcome

log = logs.of("cqueue.worker.engine")

CLEANUP_S_MIN: Final = 0.5
"""Time for an event loop to cancel a task; a loop that needs longer is blocked."""
STALLED_S: Final = 1.0
"""Only this much of a handler's wait for an answer of the queue counts for its time limit."""
HUNG_MAX: Final = 100
"""With this many hanging handlers, a worker process that no other process can replace ends with an error."""
BLOCKED_S_MAX: Final = 30.0
"""How long a hanging handler may block the handlers' event loop before an irreplaceable process ends with an error."""

_Step = Callable[[Attempt, float], None]


class TimeLimits:
    """Enforces the time limits of handlers: the attempt fails, and a handler that does not end is replaced.

        at the limit         ask the handler to stop; the attempt of a blocking one fails, and its thread is replaced
        `cleanup_s` later    a handler that is still running hangs; the attempt of an `async def` fails now

    The next job of an order key must not run beside the handler. So an attempt with such a key fails only when its
    handler has ended, or hangs. The same holds with the option `interrupt`, so that no retry begins during a cleanup.

    Only the end of its process ends a thread that hangs, so the process is replaced where that is possible. The same
    holds for an event loop that a coroutine blocks. While it is blocked, the limits of other coroutines are paused.
    A limit is also paused while a step or gather waits for a node that does not answer.

    end: gives an attempt its outcome.
    replace: has a new process replace this one because of a hanging handler, and returns whether that is possible.
    """

    def __init__(
        self,
        executors: Executors,
        end: Callable[[Attempt, AttemptOutcome], None],
        replace: Callable[[Attempt], bool],
        cleanup_s: float,
    ) -> None:
        self._executors, self._end_attempt, self._replace = executors, end, replace
        self._cleanup_s = max(cleanup_s, CLEANUP_S_MIN)
        self._next: dict[Attempt, tuple[float, _Step]] = {}
        """For each running attempt that has a limit: its next deadline, and the method to call then."""
        self._checked_s = 0.0
        self._failing: set[Attempt] = set()
        """Attempts that have exceeded their limit, and fail when their handler ends."""

    def end(self, attempt: Attempt) -> None:
        """Record that a handler has ended."""
        self._next.pop(attempt, None)
        if attempt in self._failing:
            self._fail(attempt)

    def enforce(self, now_s: float) -> None:
        """Act on all deadlines that have passed.

        Raises:
            RuntimeError: too many handlers hang, or one blocks the others for too long.
        """
        coroutines = self._executors.coroutines
        blocking = self._executors.blocking = coroutines.blocking()
        waiting = set() if blocking is None else {*coroutines.running()} - {blocking}
        for attempt in list(self._executors.limited):
            due_s, step = self._next.get(attempt) or (attempt.due_s, self._stop)
            is_stalled = attempt.requests and attempt.phase == "running" and now_s > attempt.asked_s + STALLED_S
            if attempt in waiting or is_stalled:
                self._next[attempt] = due_s + now_s - self._checked_s, step
                if is_stalled:
                    self._executors.held.slots.due_s[attempt.slot] += now_s - self._checked_s
            elif due_s <= now_s:
                step(attempt, now_s)
        self._checked_s = now_s

    def _stop(self, attempt: Attempt, now_s: float) -> None:
        self._next[attempt] = now_s + self._cleanup_s, self._hang
        # Look first: an interrupted coroutine may end at once in its own thread, and then reports the failure itself.
        is_coroutine = attempt in self._executors.coroutines.running()
        self._executors.interrupt(attempt, "timed_out")
        if is_coroutine:
            return
        if attempt.fails_after_cleanup:
            self._failing.add(attempt)
            self._executors.write_off(attempt)
        else:
            self._fail(attempt)

    def _hang(self, attempt: Attempt, now_s: float) -> None:
        self._next[attempt] = now_s + BLOCKED_S_MAX, self._end
        self._fail(attempt)
        hanging = sum(step == self._end for _, step in self._next.values())
        job = attempt.job
        log.warning("handler_hangs", id=job.id, type=job.type, attempt=job.attempt, hanging=hanging)
        if not self._replace(attempt) and hanging >= HUNG_MAX:
            raise RuntimeError(f"{HUNG_MAX} handlers hang and cannot be stopped: restart this process")

    def _end(self, attempt: Attempt, _now_s: float) -> None:
        self._next[attempt] = math.inf, self._end
        if attempt is self._executors.blocking and not self._replace(attempt):
            raise RuntimeError(f"a handler of {attempt.job.type} blocks the event loop: restart this process")

    def _fail(self, attempt: Attempt) -> None:
        """Fail an attempt that is over its time limit, and let another job start in place of its handler."""
        self._failing.discard(attempt)
        if attempt.ending is None:
            ending = timed_out(attempt)
            attempt.log_failure(ending)
            self._end_attempt(attempt, ending)
            attempt.entry.on_timeout(attempt.job, ending.fields["error"])
        self._executors.write_off(attempt)
