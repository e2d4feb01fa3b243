"""`Joins`: keeps a step from succeeding after the `except` block around an `asyncio.gather`.

Such a gather *holds* the error of a step until the steps that its members have begun have finished, with their retries.
These members are *left*. A new step or wait of a left member raises `CancelledError`, unless it is part of a clean-up,
the member has awaited the failed step, or the handler awaits that member again. Nothing is stored, because a replay
meets the same error at the same place.
"""

from __future__ import annotations

import asyncio
import sys
from asyncio.tasks import sleep  # The tests of a program may mock `asyncio.sleep`.
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from itertools import takewhile
from typing import Any, NamedTuple

from cqueue.patches import gathers
from cqueue.patches.event_loops import running_task
from cqueue.patches.stacks import outwards
from cqueue.step_parts import GATHERED
from cqueue.system import clock
from cqueue.worker.safe_points import safe_points_of
from cqueue.worker.steps.callers import Caller, may_have_siblings, pause_for_tasks
from cqueue.worker.steps.flow import Flow
from cqueue.worker.steps.live_branches import Waiter
from cqueue.worker.steps.step_tries import StepTries
from cqueue.worker.steps.stored_steps import StoredSteps, part_name
from cqueue.worker.steps.timing import IDLE_S_MAX, POLL_S


class Join(NamedTuple):
    """A gather that holds an error."""

    error: BaseException
    members: set[object]


class Left(NamedTuple):
    """The task that has left a member behind, and the steps whose errors have made it do so."""

    awaiter: object
    failed: set[str]


class Joins:
    """The joins of one call of a handler. Only the thread of the handler's event loop writes."""

    def __init__(self, stored: StoredSteps, flow: Flow, tries: StepTries) -> None:
        self._stored, self._flow, self._tries = stored, flow, tries
        self._held: dict[object, Join] = {}
        """By the future of the gather."""
        self._left: dict[object, Left] = {}
        self._informed: dict[str, list[object]] = {}
        """For each step that has raised, the tasks that were awaiting it. They may react with a refund."""
        self._working: list[object] = []
        """The tasks whose steps run, or wait for their next try."""
        self._unraised = {name for name, record in stored.errors.items() if record.final_calls}
        self._last_activity = -1, 0.0
        """The number of outcomes so far, and when `_is_idle` first saw it."""

    @property
    def keeps_awake(self) -> bool:
        """Whether the job must not sleep, because the handler is about to get an error."""
        return any(not self._is_working(join) for join in list(self._held.values()))

    @contextmanager
    def working(self) -> Iterator[None]:
        """Surround a new step with all its tries."""
        task = running_task()
        self._working.append(task)
        try:
            yield
        finally:
            self._working.remove(task)

    def close(self) -> None:
        """Drop the tasks of a handler that has ended."""
        self._left = {}
        self._informed = {}

    # -- the gather

    def note_error(self, name: str) -> None:
        """Watch the gathers that the error of this step may leave. The current task gets that error now."""
        self._unraised.discard(name)
        lineage = self._informed[name] = self._lineage(running_task())
        for task in lineage:
            if (gather := gathers.gather_of(task)) is not None:
                gathers.intercept(gather, partial(self._holds, task, gather))

    def _holds(self, awaiter: asyncio.Task[Any], gather: asyncio.Future[Any], error: BaseException) -> bool:
        flow = self._flow
        if flow.is_over or flow.ending is not None or flow.host.firm_reason is not None:
            return False
        if gather in self._held:
            return True
        members = gathers.members_of(gather)
        if not (members and isinstance(error, Exception) and flow.errors.comes_from_step(error)):
            return False
        causing = flow.errors.causing(error) or flow.errors.all  # The error may only have that of a step as context.
        failed = {each.name for each in causing}
        informed = [task for name in failed for task in self._informed.get(name, ())]
        for member in set(members).difference(informed):
            self._left[member] = Left(awaiter, failed)
            asyncio.future_discard_from_awaited_by(member, awaiter)
        join = self._held[gather] = Join(error, set(members))
        # As a busy branch, this task shows that the gather's awaiter will continue, whatever its members do.
        flow.live.add_task(asyncio.create_task(self._hold(gather, join)))
        return True

    async def _hold(self, gather: asyncio.Future[Any], join: Join) -> None:
        flow = self._flow
        try:
            while not (gather.done() or flow.is_over or flow.ending):
                outcomes = flow.outcomes
                await pause_for_tasks()
                if self._is_working(join) or self._is_replaying(join) or self._may_be_reading(join):
                    await sleep(POLL_S)
                elif outcomes == flow.outcomes:
                    break
        finally:
            del self._held[gather]
            flow.note_outcome()
            gathers.end(gather, flow.ending or join.error)

    def _is_working(self, join: Join) -> bool:
        return self._has_member_among(join, self._working.copy())

    def _has_member_among(self, join: Join, tasks: list[object]) -> bool:
        return any(not join.members.isdisjoint(self._lineage(task)) for task in tasks)

    def _is_replaying(self, join: Join) -> bool:
        """Whether a member is about to get a stored outcome.

        Version 2.0 may have stored that outcome after the steps of the `except` block, which then has to go first.
        """
        flow = self._flow
        if not self._has_member_among(join, flow.order.replaying_tasks()):
            return False
        gap = flow.order.gap(flow)
        if gap is None or gap not in map(self._stored.position_of_work, flow.path.skipped()):
            return True
        here = Waiter.current()
        return flow.live.has_busy([here, *(here._replace(task=task) for task in flow.under_way.copy())])

    def _may_be_reading(self, join: Join) -> bool:
        """Whether a member may be on its way to a step that it has begun in an earlier run; see rule 3 of `order`."""
        if not (self._stored.unreached() or self._stored.untried()) or self._is_idle():
            return False
        in_calls = {each for task in self._flow.under_way.copy() for each in self._lineage(task)}
        return any(isinstance(each, asyncio.Task) and not each.done() for each in join.members - in_calls)

    def _is_idle(self) -> bool:
        """Whether no branch has got an outcome for `IDLE_S_MAX`. A running step may be waiting for the caller."""
        outcomes, since_s = self._last_activity
        if outcomes != self._flow.outcomes:
            self._last_activity = self._flow.outcomes, clock.monotonic()
            return False
        return clock.monotonic() - since_s >= IDLE_S_MAX

    def _lineage(self, task: Any) -> list[Any]:
        """A task, and the tasks that await it or have left it, directly or through others."""
        found = [task]
        for each in found:
            outer = [*gathers.awaiters_of(each), *self._left.get(each, ())[:1]]
            found += [other for other in outer if other not in found]
        return found

    # -- the members

    async def stop_if_left(self, name: str, caller: Caller) -> set[str] | None:
        """Before the step or wait `name`, raise `CancelledError` if it is new, and its task is left.

        An error frees its branch's slot before it reaches the gather or task group, so a new step first pauses. After
        such a pause, this returns the steps that had raised before it. The new step follows no other error.
        """
        flow = self._flow
        if not (flow.errors.all or self._unraised) or running_task() is None or not may_have_siblings():
            return None
        if not self._is_new(name):
            return None
        may_pause = not caller.blocks_tasks()
        if flow.live.handled_error() is not None or _is_in_cleanup():
            if may_pause:
                await self._let_retry_go_first(caller)
            return None
        if may_pause:
            await self._let_final_errors_go_first(caller)
        earlier = set(flow.errors.counts)
        if may_pause:
            await caller.let_others_begin()
        if self._is_left(running_task(), earlier):
            await self._stop(caller, earlier)
        return earlier

    def _is_new(self, name: str) -> bool:
        """Whether the handler has never come to this step before. A gather without children stores only its end."""
        stored = self._stored
        is_known = name in stored.results or name in stored.tries or stored.has_begun(name)
        return not (is_known or stored.has_begun(part_name(name, GATHERED)) or self._flow.errors.counts[name])

    async def _let_final_errors_go_first(self, caller: Caller) -> None:
        """In a replay, pause until the final errors are raised again, because they may have stopped this task."""
        while self._unraised and not self._is_idle():
            await self._poll(caller)
        self._unraised.clear()

    async def _let_retry_go_first(self, caller: Caller) -> None:
        """Pause while a held error may still fail the attempt, and be retried. A step would make it final."""
        causes = self._flow.errors.causing
        while any(self._tries.is_held(each.name) for join in list(self._held.values()) for each in causes(join.error)):
            await self._poll(caller)

    def _is_left(self, task: object, earlier: set[str]) -> bool:
        """Whether the error of one of the `earlier` steps has left a task, and no other task awaits it."""
        if task in self._working:  # Its step awaits the caller, and the gather waits for that step.
            return False
        if awaiters := gathers.awaiters_of(task):
            return all(self._is_left(each, earlier) for each in awaiters)
        return task in self._left and not self._left[task].failed.isdisjoint(earlier)

    async def _stop(self, caller: Caller, earlier: set[str]) -> None:
        """Cancel a left task. The handler may await a task of its own again, but it may also need that task's lock."""
        task = running_task()
        may_be_awaited = not (gathers.is_made_by_gather(task) or caller.blocks_tasks())
        self._flow.live.stopped.add(task)
        try:
            while may_be_awaited and self._is_left(task, earlier) and (self._held or not self._is_idle()):
                await self._poll(caller)
        finally:
            self._flow.live.stopped.discard(task)
        if self._is_left(task, earlier):
            raise asyncio.CancelledError

    async def _poll(self, caller: Caller) -> None:
        await caller.sleep(POLL_S)
        await caller.let_others_begin()
        self._flow.check_not_over()
        if self._flow.ending is not None:
            raise self._flow.ending


def _is_in_cleanup() -> bool:
    """Whether the current task is in a `finally` block, or enters or leaves a `with`, even without an exception."""
    callers = outwards(sys._getframe(1))
    coroutines = takewhile(lambda frame: frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR), callers)
    return any(frame.f_lineno in safe_points_of(frame.f_code).cleanup_lines for frame in coroutines)
