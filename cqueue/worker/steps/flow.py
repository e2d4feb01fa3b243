"""`Flow`: what the steps, waits and gathers of one call of a handler have to know about each other.

They may run side by side, in threads or tasks, called branches. So the state is mostly in sets, which threads can
change at the same time.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import weakref
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, NoReturn, Protocol

import msgspec

from cqueue.client.job_fields import Step
from cqueue.worker.outcomes import Cancelled, Dead, GivenBack, Parked, StoppedAgain, Suspended, Unreported
from cqueue.worker.steps.accepted import UnknownResult, name_in_code
from cqueue.worker.steps.callers import (
    POLL_S,
    Caller,
    Position,
    Returned,
    is_branch,
    may_have_siblings,
    suspended_class,
)
from cqueue.worker.steps.live_branches import LiveBranches
from cqueue.worker.steps.markers import missed_markers, parked_at
from cqueue.worker.steps.order import NEW, OutcomeOrder
from cqueue.worker.steps.other_paths import StandIns
from cqueue.worker.steps.stored_steps import NAME_CHARS_MAX, StoredSteps, listed

ASKED_S: Final = 1.0
"""How long a new step or marker waits for other branches to come to the steps that have to be replayed first."""

inside: Final[ContextVar[Flow | None]] = ContextVar("cqueue_steps", default=None)
"""The `Flow` of the job while the function of one of its steps runs, to detect nested steps; otherwise None."""
running_step: Final[ContextVar[str]] = ContextVar("cqueue_step", default="")
"""The name of that step."""


class Safeguards(NamedTuple):
    """What a worker does against handlers that go wrong on a replay.

    bugs, changed_steps: the worker's settings `park_bugs` and `park_changed_steps`.
    other_paths: whether the two rules of `defaults="1.5"` hold; see the module `other_paths`.
    restarts: whether the handler starts over after each step, as the `replay` of a test queue asks.
    """

    bugs: bool = False
    changed_steps: bool = False
    other_paths: bool = False
    restarts: bool = False


NO_SAFEGUARDS: Final = Safeguards()


class Host(Protocol):
    """The part of a handler's `Context` that steps use."""

    _failed_step_s: float
    _firm_reason: Any
    _has_seen_doubt: bool
    _is_cut_short: bool
    max_attempts: int
    _parks: Safeguards

    @property
    def _gets_no_retry(self) -> bool:
        """Whether the job would die if this attempt failed now."""

    @property
    def reason(self) -> str | None:
        """Why the handler must stop, or None if it may go on."""

    def log(self, text: str) -> None:
        """Add a line to the log of the job."""


class Flow:
    """Tracks which steps run or are replayed, and which exception ends the attempt."""

    def __init__(self, host: Host, stored: StoredSteps, live: LiveBranches) -> None:
        self.host, self._stored = host, stored
        self.live = live
        self.is_check = False
        """Whether the handler is only replayed, by `cqueue check`. Its first new step then ends it, as a wait does."""
        self.new_names: list[str] = []
        """The steps and waits that the handler has come to, and for which the job has no outcome."""
        self.is_at_new_step = False
        """In a check, whether the handler has come to a new step, and not only to new waits."""
        self.sample_of: Callable[[str], str | None] = lambda _name: None
        self.is_removed: Callable[[str], bool] = lambda _name: False
        """In a check, these two are the methods of `Accepted` for the job's type."""
        self.passed: list[str] = []
        """In a check, the accepted new steps and waits that the replay has passed over."""
        self.unknown: list[str] = []
        """Those of them whose result is an `UnknownResult`."""
        self.needed: str | None = None
        """The step whose `UnknownResult` the handler has used."""
        self.has_branches = False
        """Whether the handler has called a step or wait in a task or thread of its own, or two at the same time."""
        self._under_way: list[None] = []
        self.asked: set[str] = set()
        """The steps that run, or have returned."""
        self.running: set[str] = set()
        self.cut_short: set[str] = set()
        """The steps in whose functions `Cancelled` was raised."""
        self._calling_threads: set[threading.Thread] = set()
        """The threads that have called a step or wait."""
        self.replayed: list[str] = []
        """The stored steps whose results the handler has got, in this order."""
        self.order = OutcomeOrder()
        self.stand_ins = StandIns()
        self.calls = 0
        """Counts the handler's calls of steps and waits."""
        self.outcomes = 0
        """Counts the outcomes of steps and waits. After each, a thread or task of the handler may begin a step."""
        self.dealt_with: dict[int, BaseException | None] = {}
        """The errors in whose `except` blocks the handler has called a step or wait, by their ids."""
        self.is_over = False
        """Whether the handler has ended, so that no step may begin."""
        self.left: BaseException | None = None
        """The exception that ends the attempt, even if the handler catches it."""
        self._endings: list[BaseException] = []
        """The exceptions that have ended or cancelled branches, for `detach`."""
        self._is_detached = False
        self._late_calls: set[tuple[str, ...]] = set()
        """The steps and waits that the handler has called since then."""
        self.first_names: tuple[str, ...] = ()
        """Those of the handler's first step or wait."""

    def detach(self) -> list[BaseException | None]:
        """See `Steps.detach`. A branch that outlives the handler still gets an exception at its next step."""
        errors = [self.left, *self.dealt_with.values(), *self._endings]
        self._is_detached = True
        self.dealt_with = {}
        self._endings = []
        if self.left is not None:
            self.left = self._late_ending()
        self.host = weakref.proxy(self.host)
        return errors

    def _late_ending(self) -> BaseException:
        """A new exception for a branch that outlives the handler. A stored one would keep the branch's variables."""
        if isinstance(self.left, Suspended):
            return type(self.left)(self.left.name, self.left.seconds, self.left.waits)
        return Cancelled(self.host._firm_reason or "the handler has ended")

    def dead(self, error: str) -> BaseException:
        """Make the job DEAD, unless the attempt is ending already, and return the exception to raise."""
        self.left = self.left or Dead(error)
        return self.left

    def park(self, reason: str) -> BaseException:
        """Park the job, unless the attempt is ending already, and return the exception to raise."""
        self.left = self.left or Parked(reason)
        return self.left

    async def check_new(self, names: Sequence[str], caller: Caller) -> None:
        """Let a new step or wait begin, once the handler has come to all stored steps that it must not skip.

        Raises:
            Dead: see `StoredSteps.count_new`.
            Parked: the handler has skipped a marker, or a step that version 0.5 has stored. That version stored no
                errors, so a step that looks new may have failed then, and must not run again.
        """
        stored = self._stored
        stored.count_new(names)
        self.new_names += names
        if not stored.unreached():
            return
        for polls_left in range(round(ASKED_S / POLL_S), -1, -1):
            markers = missed_markers(stored)
            old = [name for name in stored.unreached() if name in stored.of_old_workers]
            if not (markers or old):
                await self._check_unchanged(names[0], caller)
                if parked := self.parked_after_stand_in(names[0]):
                    raise parked
                return
            if not polls_left or not (old or self.has_branches or any(each.in_branch for each in markers.values())):
                break
            with self.adding(names[0]):
                await caller.sleep(POLL_S)
                await self._let_line_pass(caller)  # The branch with the marker may be waiting for its turn.
        if markers:
            raise parked_at(next(iter(markers)), f"would begin the step {names[0]}")
        raise Parked(
            f"the code no longer matches this job's stored steps: the handler called the new step {names[0]} without "
            f"first calling {listed(old)}, which an earlier attempt has stored"
        )

    async def _let_line_pass(self, caller: Caller) -> None:
        """Wait until the other branches have got the stored outcomes that they have asked for."""
        if self.order.line:
            place = self.order.enter(NEW)
            try:
                await self.order.wait_for_turn(place, self, caller)
            finally:
                self.order.leave(place)

    def parked_after_stand_in(self, new_step: str | None) -> Parked | None:
        """The exception for a handler that comes to a new step or to its end on another path than before, if any."""
        is_strict = self.host._parks.other_paths and not self.has_branches
        return self.stand_ins.parked(self._stored, new_step, is_strict=is_strict)

    async def _check_unchanged(self, name: str, caller: Caller) -> None:
        """With `park_changed_steps`, raise `Parked` if the new step `name` comes before stored work.

        With branches, that also happens to unchanged code, because one branch may wait for a thread or lock of another.
        """
        if not self.host._parks.changed_steps or self._stored.has_begun(name) or not self._stored.bypassed():
            return
        with self.adding(name):
            await caller.let_others_begin()
        if not self.has_branches and (names := list(dict.fromkeys(map(name_in_code, self._stored.bypassed())))):
            raise Parked(
                f"the code would begin the new step {name} before it has reached {listed(names)}, so it may repeat"
                " work. Keep the old names, or put the change behind `patched`"
            )

    def work_ahead(self, *, of_any_step: bool = False) -> list[str]:
        """In a check, the unreached work that is newer than the last passed wait, or with `of_any_step`, step.

        An added step shows nothing: a job may have stored it after the work that follows it in the code.
        """

        def is_landmark(step: Step) -> bool:
            is_wait = step.has_children or not step.attempt
            return (is_wait or of_any_step) and not self.has_branches and self.sample_of(step.name) is None

        return self._stored.unreached_after(is_landmark)

    def pass_over(self, name: str) -> Returned | None:
        """In a check, the stand-in for the result of an accepted new step that has stored work behind it; else None."""
        sample = self.sample_of(name)
        if sample is None or name.endswith("#gathered"):
            return None
        ahead = self.work_ahead(of_any_step=True)
        own = [each for each in ahead if name_in_code(each) == name]  # such as the children of a gather
        if all(each in own or self.is_removed(each) for each in ahead):
            return None
        self._stored.reach(*own)
        self.passed.append(name)
        self.outcomes += 1
        if sample:
            return Returned(msgspec.json.decode(sample))

        def stop() -> NoReturn:
            self.needed = name
            self.left = self.left or suspended_class()(name, 0, [])
            raise self.left

        self.unknown.append(name)
        return Returned(UnknownResult(stop))

    def writing_step(self) -> str:
        """The step to which output belongs that is written here and now; "" outside of steps.

        A thread of a pool has no context variables of the step that uses the pool. It writes for a running step, so
        that its output is not lost when the handler is called again.
        """
        if inside.get() is self:
            return running_step.get()
        return min(list(self.running), default="") if is_branch() else ""

    def note_cut(self) -> None:
        """Record which steps are cut short by a `Cancelled` that is raised here and now.

        A thread that has called no step may belong to the pool of any running step.
        """
        if inside.get() is self:
            self.cut_short.add(running_step.get())
        elif is_branch() and threading.current_thread() not in self._calling_threads:
            self.cut_short.update(self.running)

    def check_outside(self, what: str) -> None:
        """Raise `Dead` if the method `what` is called inside a step: a stored step would not repeat that call."""
        if inside.get() is self:
            raise self.dead(
                f"{what} cannot be called inside a step, because a replay skips completed steps: call it after the step"
            )

    @contextmanager
    def guarded(self, *names: str) -> Iterator[None]:
        """Surround a step or wait: check that it may begin, and remember any exception that must end the attempt.

        `Cancelled`, `Dead`, `Suspended`, `GivenBack` and `Unreported` end the attempt even if the handler catches them.
        """
        if not names or not all(map(_is_name, names)):
            raise ValueError(f"name: expected 1 to {NAME_CHARS_MAX} printable characters")
        self._check_late_call(names)
        self.calls += 1
        self.first_names = self.first_names or names
        self.dealt_with[id(sys.exception())] = sys.exception()
        self.has_branches = self.has_branches or bool(self._under_way) or may_have_siblings()
        self._under_way.append(None)
        self._calling_threads.add(threading.current_thread())
        try:
            if self.host.reason is not None:
                raise Cancelled(self.host.reason)  # noqa: TRY301
            if self.left is not None:
                raise self.left
            if inside.get() is self:
                raise Dead(f"the step {names[0]} is nested in another step: call the steps one after the other")  # noqa: TRY301
            yield
        except (Cancelled, asyncio.CancelledError) as error:
            self._endings.append(error)
            if self.host.reason is not None:
                self.host._is_cut_short = True
                self.left = self.left or Cancelled(self.host.reason)
            raise
        except (Dead, Suspended, GivenBack, Unreported) as error:
            self.left = self.left or error
            self._endings.append(error)
            raise
        finally:
            self._under_way.pop()

    def _check_late_call(self, names: tuple[str, ...]) -> None:
        """Raise if the run has ended, or if the handler repeats a call although its attempt is ending."""
        if isinstance(self.left, Exception):
            if names in self._late_calls:
                raise StoppedAgain from self.left
            self._late_calls.add(names)
        if self._is_detached:
            raise self._late_ending()

    @contextmanager
    def adding(self, name: str) -> Iterator[None]:
        """Count a step as running during the `with` block. Raises `Cancelled` if the handler has ended."""
        self.running.add(name)
        try:
            # `Steps.end` sets the flag first, and then looks at the running steps. So no step begins unnoticed.
            self.check_not_over()
            yield
        finally:
            self.running.discard(name)

    def check_not_over(self) -> None:
        """Raise `Cancelled` if the handler has ended."""
        if self.is_over:
            raise Cancelled("the handler has ended")

    @property
    def may_have_branches(self) -> bool:
        """Whether the handler has branches, counting the tasks and pool calls that have not called a step yet."""
        return self.has_branches or bool(self.live)

    def expected_positions(self) -> list[Position]:
        """The positions of the stored outcomes that unchanged code asks for again."""
        return self._stored.expected_positions(self.is_removed)

    async def take_turn(self, position: Position, caller: Caller) -> None:
        """Wait until the handler has got the outcomes before the one at `position`."""
        if not self.may_have_branches:
            await caller.let_tasks_start()
        if not self.may_have_branches:
            self.order.pass_alone(position)
            self.outcomes += 1
            return
        place = self.order.enter(position)
        try:
            await self.order.wait_for_turn(place, self, caller)
        finally:
            self.outcomes += 1
            self.order.leave(place)

    async def until(self, is_done: Callable[[], bool], sleep: Callable[[float], Awaitable[None]]) -> None:
        """Poll until `is_done`, or until the job is lost, cancelled or timed out. A stopping worker keeps waiting."""
        pause_s = POLL_S / 16
        while not is_done() and self.host._firm_reason in {None, "stopping"}:
            await sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_S)

    async def until_no_step_runs(self, sleep: Callable[[float], Awaitable[None]]) -> None:
        """Wait for the running steps while the job is held, so that no retry or clean-up starts beside them."""
        await self.until(lambda: not self.running, sleep)
        while self.running and self.host._firm_reason != "lease_lost":
            await sleep(POLL_S)


def _is_name(name: object) -> bool:
    return isinstance(name, str) and 0 < len(name) <= NAME_CHARS_MAX and name.isprintable()
