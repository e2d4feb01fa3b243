"""`DelayedSteps`: lets the error of a step end the handler before the new steps of other branches make it final.

A branch that fails frees its semaphore or thread, so the next item calls its step. The engine cannot tell that step
from a refund. So after a step has used all its tries, the new steps of other branches wait for `BUSY_BRANCH_S`. If the
error ends the handler meanwhile, nothing has followed it, and the job is retried. Otherwise the steps begin, and the
error is final. A wrong guess therefore costs a second, or the job's attempts, but never repeats a step after its
undoing. Code that may have caught an error does not wait, because its step may well be a refund.

A waiting step must not get lost if the handler catches the error. So the step begins before any refund, and before the
job ends. Where the step cannot begin any more, because it was cancelled or its loop stands still, the attempt is *cut*:
no further step begins. The attempt is also cut if a pool's `with` block lets the error wait for the queued calls. If
the error then fails the attempt, all is well. Otherwise the error becomes final, and the handler is called again at
once, now without a delay. packages/javascript/src/worker/steps/delayed-steps.ts needs no such cut.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable

from cqueue.system import clock
from cqueue.worker.outcomes import Suspended
from cqueue.worker.steps.attempt_end import End
from cqueue.worker.steps.callers import Caller, may_have_siblings, suspended_class
from cqueue.worker.steps.error_records import causes_of
from cqueue.worker.steps.flow import Flow
from cqueue.worker.steps.step_tries import StepTries, ends_job
from cqueue.worker.steps.stored_steps import StoredSteps
from cqueue.worker.steps.timing import BUSY_BRANCH_S, LONG_WAIT_S, POLL_S


class DelayedSteps:
    """The steps of one call of a handler that wait before they begin.

    Each branch writes its own step. The thread that has called the handler calls `before_end` and `corrected`.
    """

    def __init__(self, stored: StoredSteps, flow: Flow, tries: StepTries) -> None:
        self._stored = stored
        self._flow = flow
        self._tries = tries
        self._releases = 0
        """Counts how often all waiting steps were told to begin."""
        self._is_cut = False

    async def wait(self, name: str, caller: Caller) -> None:
        """Return when the step `name` may begin.

        Raises:
            Cancelled, Suspended: the attempt ends, and the step has not begun.
        """
        flow = self._flow
        if not self._tries.follows_held_error(name):
            return
        if caller.blocks_tasks():  # Neither the error nor a waiting step could continue meanwhile.
            if flow.delayed.names:
                self._cut(name)
        elif self._may_react_to_error():
            await self._release(caller.sleep)
        else:
            flow.delayed.names.add(name)
            try:
                await self._wait_for_error(name, caller)
            finally:
                flow.delayed.names.discard(name)
            if flow.live.is_in_reaction():
                await self._release(caller.sleep)
        flow.check_not_ending()

    def _may_react_to_error(self) -> bool:
        live = self._flow.live
        if not may_have_siblings() or sys.exception() is not None or live.is_in_reaction():
            return True
        return live.may_have_seen(self._tries.receivers())

    async def _wait_for_error(self, name: str, caller: Caller) -> None:
        flow, releases = self._flow, self._releases
        called_s = clock.monotonic()
        latest_s = called_s + LONG_WAIT_S  # The other step's try may in turn be waiting for this step.
        # `now_s` is read before each sleep, so that the error can still arrive after a pause of the whole process.
        now_s = hindered_s = self._tries.held_s
        # A pool records a call only after its start, so `is_in_reaction` may become true a moment later.
        while releases == self._releases and self._tries.follows_held_error(name) and not flow.live.is_in_reaction():
            if self._keeps_error_in_pool():
                self._cut(name)
                return
            if now_s < latest_s and self._is_error_behind_a_try():
                hindered_s = clock.monotonic()
            elif now_s >= max(hindered_s + BUSY_BRANCH_S, self._tries.held_s):  # A later error gets only one poll.
                return
            else:
                flow.restart_time_limit()
            now_s = clock.monotonic()
            flow.delayed.note_waiting()
            try:
                await caller.sleep(POLL_S)
            except asyncio.CancelledError:
                # A cancellation that comes at once also reaches a step without a delay before its function begins.
                if clock.monotonic() - called_s >= POLL_S:
                    self._cut(name)
                raise
            flow.check_not_ending()
            flow.check_not_over()

    def _cut(self, name: str) -> None:
        """End the attempt as a wait of no length does, unless the attempt is ending anyway."""
        flow = self._flow
        if flow.ending is None and not flow.is_over and flow.host.firm_reason is None:
            self._is_cut = True
            flow.end_with(suspended_class()(name, 0, []))

    def _is_error_behind_a_try(self) -> bool:
        """Whether a held error has ended a call in a pool, while another step still has its tries.

        A handler that reads its results in order, as `pool.map` does, comes to that error only after the other step.
        """
        if self._flow.running.isdisjoint(self._stored.tries) and not self._tries.has_withheld:
            return False
        return any(map(self._comes_from_held_error, self._flow.live.errors_of_calls()))

    def _keeps_error_in_pool(self) -> bool:
        """Whether the handler is leaving a pool's `with` block with a held error, and waits for the current call."""
        live = self._flow.live
        leaving = live.error_of_submitter()
        if leaving is None or live.is_submitter_busy([]):
            return False
        return live.is_in_ordinary_branch() and self._comes_from_held_error(leaving)

    def _comes_from_held_error(self, error: BaseException | None) -> bool:
        if error is None:
            return False
        contexts = [each.__context__ for each in causes_of(error) if each.__context__]
        return any(self._tries.is_held_error(cause) for each in (error, *contexts) for cause in causes_of(each))

    async def _release(self, sleep: Callable[[float], Awaitable[None]]) -> None:
        """Let the waiting steps begin, and return when they have. Cut the attempt if one of them stands still."""
        flow = self._flow
        self._releases += 1
        waiting = flow.delayed.names.copy()
        await flow.until(lambda: waiting.isdisjoint(flow.delayed.names) or not flow.delayed.will_begin, sleep)
        if stuck := waiting & flow.delayed.names:
            self._cut(min(stuck))

    async def before_end(self, error: BaseException | None, sleep: Callable[[float], Awaitable[None]]) -> None:
        """Let the waiting steps begin after all, unless the handler has ended with a held error that is retried."""
        if not self._flow.delayed.names:
            return
        if not self._comes_from_held_error(error) or ends_job(error, self._flow):
            await self._release(sleep)

    def corrected(self, end: End) -> End:
        """The end of the attempt. A cut attempt that does not fail with its error becomes a replay."""
        flow = self._flow
        if not self._is_cut or end.is_withheld or flow.host.firm_reason is not None:
            return end
        has_continued = flow.may_have_refused_undoing or isinstance(end.exception, Suspended)
        if not has_continued and not ends_job(end.exception, flow):
            return end
        self._tries.make_open_errors_final()
        return End(Suspended("", 0, []), set())
