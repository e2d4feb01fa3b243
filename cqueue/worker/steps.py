"""Stores the outcomes of a handler's steps and waits in its job, and replays them when the handler is called again.

    result    is stored before the handler gets it
    error     is stored before the next new step or wait begins, and removed if it ends the attempt after all
    wait      has a number under its name; the n-th wait gets the n-th outcome
    children  are stored under their name; the step `NAME#gathered` records that the handler has got their outcomes

`StepMethods` has the methods for handlers, and docs/steps.md is the guide. Steps may run side by side, in threads or
tasks, called branches. packages/javascript/src/steps.ts has the same rules.
"""

from __future__ import annotations

import asyncio
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from inspect import iscoroutine
from typing import Any, Final, NamedTuple, NoReturn, Protocol, TypeVar

import msgspec

from cqueue.client.job_fields import BackoffOptions
from cqueue.client.models import Job
from cqueue.client.request import Seconds, seconds_of
from cqueue.client.values import check_arrival, decode_as, encode, is_plain
from cqueue.worker.children import (
    Child,
    ChildrenFailed,
    FailedPositions,
    Gathering,
    check_all,
    check_same,
    outcomes_of,
)
from cqueue.worker.outcomes import RETRY_S_MAX, Cancelled, Dead, GivenBack, Retry, Suspended, Wait, summary_of
from cqueue.worker.step_callers import POLL_S, BlockingCaller, Branches, Caller, Position, Returned, suspended_class
from cqueue.worker.step_errors import ErrorRecord, causes_of, read_record, rebuild, record_of
from cqueue.worker.wait_numbers import WaitCall, WaitNumbers

STEPS_MAX: Final = 1_000
NAME_CHARS_MAX: Final = 128
"""The longest name of a step. Source: docs/api/jobs.md#report-on-a-job."""
ASKED_S: Final = 1.0
"""How long a new step waits for parallel branches to replay all steps that a worker of version 0.5 has stored."""
CANCELLED_WITHIN_S: Final = 1.0
"""A step that the handler once cancelled waits this much longer for the same cancellation, and then runs again."""
LOST_RACE_S: Final = 1.0
"""How long a wait that was already open lets other branches reach their next step before the job sleeps again.

The wait may have lost a race against a step, and then must not suspend the handler.
"""
NAMED_MAX: Final = 10
"""How many names of steps an error or a log line lists at most."""

T = TypeVar("T")

_inside: Final[ContextVar[Steps | None]] = ContextVar("cqueue_steps", default=None)
"""The `Steps` of the job while the function of one of its steps runs, to detect nested steps; otherwise None."""


class NewStep(NamedTuple):
    """The result or the error of a step, as JSON to be stored in the job.

    An `error` of `null` removes the stored error. Beside a `result`, `error` is that of earlier calls of the step.
    """

    name: str
    result: bytes | None = None
    error: bytes | None = None
    will_retry: bool = False


class Host(Protocol):
    """The part of a handler's `Context` that steps use."""

    @property
    def reason(self) -> str | None:
        """Why the handler must stop, or None if it may go on."""

    def log(self, text: str) -> None:
        """Add a line to the log of the job."""


@dataclass(frozen=True, slots=True)
class Retries:
    """The retry policy of a single step, as given to `Context.retrying`."""

    max_attempts: int
    backoff: BackoffOptions
    on: type[Exception] | tuple[type[Exception], ...]

    def __post_init__(self) -> None:
        if type(self.max_attempts) is not int or self.max_attempts < 1:
            raise ValueError("max_attempts: expected a whole number from 1")
        kinds = self.on if isinstance(self.on, tuple) else (self.on,)
        if not all(isinstance(kind, type) and issubclass(kind, Exception) for kind in kinds):
            raise ValueError(f"on: expected a class of exceptions, or a tuple of these, but got {self.on}")
        try:
            self._backoff_s(1)
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"backoff: expected the fields of a job's backoff, but got {self.backoff}") from error

    def pause_s(self, error: Exception, tries: int) -> float | None:
        """The seconds until the next try, after `tries` failures. None means no retry: the handler gets the error."""
        if tries >= self.max_attempts or isinstance(error, Dead) or not isinstance(error, (self.on, Retry)):
            return None
        return error.in_seconds if isinstance(error, Retry) and error.in_seconds is not None else self._backoff_s(tries)

    def _backoff_s(self, tries: int) -> float:
        backoff = self.backoff
        if unknown := backoff.keys() - BackoffOptions.__optional_keys__:
            raise KeyError(unknown)
        factor = {"fixed": 1, "linear": tries, "exponential": 2 ** min(tries - 1, 62)}[
            backoff.get("kind", "exponential")
        ]
        cap_s = min(seconds_of(backoff.get("cap_seconds", 3_600)), RETRY_S_MAX)
        jitter = random.random() * backoff.get("jitter", 10) / 100  # noqa: S311 - not for cryptography
        return max(float(min(seconds_of(backoff.get("seconds", 1)) * factor, cap_s)) * (1 - jitter), 0.0)


class _Raised(NamedTuple):
    """An error that a step has raised in the handler. `flaw` says why a rebuilt error may have the wrong class."""

    name: str
    error: BaseException
    flaw: str | None = None


class Steps:
    """Runs the steps and waits of one call of a handler: replays the outcomes that the job has, and stores new ones.

    job: the running job, or None outside of a worker.
    store: sends a step to the queue. Its future says whether the queue can store errors of steps.
    gather: adds and reads child jobs, as `Gatherer.gather` does.
    """

    # Mostly sets and dictionaries, as threads can change these at the same time.

    def __init__(  # noqa: PLR0915
        self,
        job: Job | None,
        host: Host,
        store: Callable[[NewStep], Future[bool]],
        gather: Callable[[Gathering], Future[list[Child] | None]],
    ) -> None:
        self._job, self._host, self._store, self._gather = job, host, store, gather
        steps, errors, waits = ((), (), ()) if job is None else (job.steps, job.step_errors, job.waits)
        self._stored = {step.name: step for step in steps}
        self._indexes = {name: index for index, name in enumerate(self._stored)}
        self._newest = next(reversed(self._stored), "")
        """The step that was stored last."""
        self._errors = {each.name: read_record(each.error) for each in errors}
        """The last error of each step, by the step's name, or by `NAME#errors` if the step has a result by now."""
        self._begun_waits = {wait.names for wait in waits}
        self._backing_off = {name for name in self._errors if (name,) in self._begun_waits}
        is_own = job is not None and job.dead_letter_source is None  # dead letters may have another handler
        of_handler = [*(step.name for step in steps if not step.timed_out), *self._errors]
        self._unasked = dict.fromkeys(of_handler if is_own else ())
        """The names of the stored results, errors and answers that this call of the handler has not asked for."""
        self._of_old_workers = {step.name for step in steps if step.attempt and not step.with_errors}
        self._names = {*self._stored, *self._errors}
        """All names that count for `STEPS_MAX`."""
        self._asked: set[str] = set()
        """The steps that run, or have returned."""
        self._added: dict[str, bytes] = {}
        """The JSON of the results that this call of the handler has stored, by the name of the step."""
        self._returned: dict[str, Any] = {}
        """The results that this call of the handler has stored, as the objects that the functions returned."""
        self._failed: Counter[str] = Counter()
        """How many calls of each step have raised."""
        self._numbers = WaitNumbers()
        self._raised: list[_Raised] = []
        self._dealt_with: set[int] = set()
        """The ids of the errors in whose `except` blocks the handler has called a step or wait."""
        self._outcomes = 0
        """Counts the outcomes of steps and waits. After each, a thread or task of the handler may begin a step."""
        self._unsent: dict[str, NewStep] = {}
        """Errors of steps that are not sent yet, because they are stored only if the handler goes on after them."""
        self._sent: list[Future[bool]] = []
        self._lock = threading.Lock()
        self._running: set[str] = set()
        self._waits: list[Wait] = []
        self._begun_s = time.monotonic()
        self._is_over = False
        """Whether the handler has ended, so that no step may begin."""
        self._left: Suspended | Cancelled | Dead | GivenBack | None = None
        """The exception that ends the attempt, even if the handler catches it."""
        self._replaying: set[Position] = set()
        """The positions of stored outcomes that wait until the handler has got the outcomes stored before them."""
        self._reading: set[Position] = set()
        """The positions of `gather` calls whose children are being read. Outcomes stored later wait for them."""
        positions = [(self._indexes[step.name], 0) for step in steps if step.attempt and not step.has_children]
        self.blocking = BlockingCaller([*positions, *map(self._position_of, self._errors.values())])
        self.branches = Branches(lambda: host.reason)
        self.has_advanced = False
        """Whether a result was stored, so that the queue no longer counts the earlier attempts."""
        self.may_retry = True
        """False if a framework will not let this job be retried, even if the job has attempts left."""
        self.why_no_wait: Callable[[], str | None] = lambda: None
        """Returns the reason why the job must not sleep or wait at this point, or None if it may."""

    # -- steps -------------------------------------------------------------------------------------

    async def step(
        self, name: str, function: Callable[[], object], retries: Retries | None, caller: Caller
    ) -> Returned:
        """Return the stored result or error of a step. If there is none, run the function, and store its outcome.

        Raises:
            Cancelled, Dead, Suspended: the attempt ends.
            DecodeError: Python cannot represent the stored value.
            ValueError: the name is invalid.
        """
        with self._guarded(name):
            if name in self._asked or self._numbers.ended[name]:
                raise Dead(f"the handler has two steps with the name {name}")
            self._asked.add(name)
            self._unasked.pop(name, None)
            self._unasked.pop(errors_name(name), None)
            try:
                returned = await self._replay(name, caller) or await self._run(name, function, retries, caller)
                caller.check()
            except BaseException:
                self._asked.discard(name)
                raise
        if returned.error is not None:
            self._asked.discard(name)  # the handler may call it again
        return returned

    async def _replay(self, name: str, caller: Caller) -> Returned | None:
        """Return the outcome that this call of a step had in an earlier run, or None if the function has to run."""
        if name in self._added:
            return Returned(msgspec.json.decode(self._added[name]))
        record = self._errors.get(name) or self._errors.get(errors_name(name))
        if record is not None and self._failed[name] < record.calls:
            return await self._replay_error(name, record.of_call(self._failed[name] + 1), caller)
        return await self._replay_result(name, caller)

    async def _replay_result(self, name: str, caller: Caller) -> Returned | None:
        if name not in self._stored:
            return None
        await self._take_turn((self._indexes[name], 0), caller)
        return Returned(self._stored[name].value)

    async def _replay_error(self, name: str, record: ErrorRecord, caller: Caller) -> Returned | None:
        if record.seconds is None:
            await self._take_turn(self._position_of(record), caller)
            error, flaw = rebuild(record, partial(self._lacks, name))
            self._note_raised(_Raised(name, error, flaw))
            if flaw is not None:
                self._host.log(f"the error {record.kind} of the step {name} may not be recognized: {flaw}")
            return Returned(error=error)
        # The handler has cancelled the step, as `asyncio.timeout` does. Only the handler can do that again.
        with self._adding(name):
            try:
                await caller.sleep(record.seconds + CANCELLED_WITHIN_S)
            except asyncio.CancelledError as cancellation:
                self._note_raised(_Raised(name, cancellation))
                raise
        return await self._replay_result(name, caller)

    async def _take_turn(self, position: Position, caller: Caller) -> None:
        self._replaying.add(position)
        try:
            await caller.take_turn(position)
            while any(other < position for other in list(self._reading)):
                await caller.sleep(POLL_S)
                await caller.take_turn(position)
        finally:
            self._replaying.discard(position)
            self._outcomes += 1

    def _position_of(self, record: ErrorRecord) -> Position:
        return self._indexes.get(record.after, -1), record.number + 1

    async def _run(
        self, name: str, function: Callable[[], object], retries: Retries | None, caller: Caller
    ) -> Returned:
        """Call the function of a step, and store its result. If a failure is to be retried, let the job sleep."""
        await self._check_new([name], caller)
        while True:
            pause_s = None  # if the backoff has begun earlier, the queue knows when it ends
            if name not in self._backing_off:
                with self._adding(name):
                    returned = await self._call(name, function, caller)
                    if returned.error is None:
                        return Returned(await self._store_result(name, returned.value, caller))
                    pause_s = self._note_failure(name, returned.error, retries)
                if pause_s is None:
                    return returned
            await self._leave({"names": [name], "seconds": pause_s or 0.0, "answers_seen": 0}, caller)

    async def _call(self, name: str, function: Callable[[], object], caller: Caller) -> Returned:
        await self._store_errors(caller)
        token = _inside.set(self)
        try:
            return await caller.call(function)
        except asyncio.CancelledError as cancellation:
            if self._host.reason is None:
                record = ErrorRecord("asyncio:CancelledError", seconds=round(time.monotonic() - self._begun_s, 3))
                self._note_raised(_Raised(name, cancellation))
                self._note_error(name, record)
            raise
        finally:
            _inside.reset(token)

    async def _store_result(self, name: str, result: Any, caller: Caller) -> Any:
        """Store the result of a step, and return it decoded from JSON, as later calls of the handler will get it."""
        if iscoroutine(result):
            result.close()
            raise Dead(f"the function of the step {name} is `async def`: await `step_async` instead of `step`")
        try:
            data = encode(result)
        except Exception as error:  # Encoding runs code of the result. The step must not do its work again.
            raise Dead(f"the result of the step {name} cannot be stored: {summary_of(error)}") from error
        # Later calls of the handler have to get the errors before the result, too: a loop may count them, or wait. The
        # queue keeps an error by itself, but not the record of a retry.
        last = self._errors.get(name)
        earlier = last.before if last is not None and last.tries else None
        self._names.update([errors_name(name)] if last is not None and last.calls else ())
        self.has_advanced |= await caller.wait(self._store(NewStep(name, data, encode(earlier) if earlier else None)))
        self._added[name], self._returned[name], self._newest = data, result, name
        self._errors.pop(name, None)
        self._outcomes += 1
        return msgspec.json.decode(data)

    def convert(self, name: str, value: Any, kind: type[T]) -> T:
        """The JSON value of a step as an instance of `kind`.

        Raises:
            Dead: the value does not fit. It stays stored, so the step does not run again.
        """
        try:
            return decode_as(value, kind)
        except (msgspec.ValidationError, TypeError) as error:
            self._left = self._left or Dead(f"the value of the step {name} does not fit its type: {error}")
            raise self._left from error

    def check_converted(self, name: str, converted: Any) -> None:
        """Check that a newly stored result, converted back from JSON, equals what the step's function returned.

        Raises:
            Dead: the handler would go on with another value than the function has returned. The result stays stored.
        """
        try:
            if name in self._returned:
                check_arrival(self._returned[name], converted, f"the step {name}", keeps_classes=True)
        except ValueError as error:
            self._left = self._left or Dead(str(error))
            raise self._left from None

    def check_plain(self, name: str) -> None:
        """Check that a newly stored result has only plain JSON types, so that it comes back with the same types.

        Raises:
            Dead: the handler would get another type than it expects. The result stays stored.
        """
        if not is_plain(result := self._returned.get(name)):
            self._left = self._left or Dead(
                f"the function of the step {name} has no return annotation, and its {type(result).__name__} is no plain"
                " JSON: annotate the function, or name the type with `step_as`"
            )
            raise self._left

    # -- errors of steps ---------------------------------------------------------------------------

    def _note_failure(self, name: str, error: Exception, retries: Retries | None) -> float | None:
        """Record that a step's function has raised. Returns the seconds until its retry, or None for no retry."""
        if self._host.reason is not None:  # The stop may have caused the error, so the next worker runs the step.
            raise Cancelled(self._host.reason) from error
        if error is self._left:
            raise error
        record, before = record_of(error), self._errors.get(name)
        tries = 1 + (before.tries if before else 0)
        pause_s = None if retries is None else retries.pause_s(error, tries)
        if pause_s is None:
            self._note_raised(_Raised(name, error))
        else:
            record.tries = tries
            self._host.log(f"the step {name} runs again in {pause_s:.3g} s, after {summary_of(error)}")
        self._note_error(name, record)
        return pause_s

    def _note_raised(self, raised: _Raised) -> None:
        self._failed[raised.name] += 1
        self._raised.append(raised)
        self._outcomes += 1

    def _lacks(self, name: str, attribute: str) -> NoReturn:
        """Raise `Dead` as the handler reads an attribute that a stored error has lost. A guess could mislead it."""
        self._left = self._left or Dead(
            f"the handler reads the attribute {attribute} of the error of the step {name}, which could not be stored."
            " Read it within the step, and raise an error of your own"
        )
        raise self._left

    def _note_error(self, name: str, record: ErrorRecord) -> None:
        record.calls, record.after, record.number = self._failed[name], self._newest, len(self._errors)
        record.follow(self._errors.get(name) or self._errors.get(errors_name(name)))
        self._errors[name] = record
        with self._lock:
            self._unsent[name] = NewStep(name, error=encode(record), will_retry=record.tries > 0)

    def _send_errors(self) -> list[Future[bool]]:
        """Send the errors of steps that are not sent yet, and return the futures of all that are not stored yet."""
        with self._lock:
            unsent, self._unsent = self._unsent, {}
            self._sent = [*(sent for sent in self._sent if not _is_stored(sent)), *map(self._store, unsent.values())]
            return self._sent

    async def _store_errors(self, caller: Caller) -> None:
        """Store all errors so far: the handler has gone on, and what it does next may depend on them."""
        for sent in self._send_errors():
            await caller.wait(sent)
        caller.check()

    # -- children ----------------------------------------------------------------------------------

    async def gather(
        self, name: str, jobs: Sequence[bytes], convert: Callable[[list[Any]], list[Any]], caller: Caller
    ) -> Returned:
        """Add these child jobs once, and return their results, or `ChildrenFailed` as the error if some failed.

        convert: gets the list of each child's result or `ChildFailed`, and returns the list for the handler.

        Raises:
            Cancelled, Dead, GivenBack, Suspended: the attempt ends.
            ValueError: the name is invalid.
        """
        gathered = gathered_name(name)
        with self._guarded(name):
            children = await self._children(name, jobs, caller)
            check_same(name, jobs, children)
        failed = (await self.step(gathered, partial(check_all, children), None, caller)).error
        with self._guarded(name):
            if failed is not None and not isinstance(failed, FailedPositions):
                raise Dead(f"a worker in another language has stored which children of the step {name} have failed")
            outcomes = convert(outcomes_of(name, children, failed))
        if failed is None:
            return Returned(outcomes)
        error = ChildrenFailed(name, outcomes)
        error.__cause__ = failed  # If this error ends the attempt, the stored one is removed.
        return Returned(error=error)

    async def _children(self, name: str, jobs: Sequence[bytes], caller: Caller) -> list[Child]:
        """Add the child jobs that are missing, and return all children. Suspends the job until all have ended."""
        step = self._stored.get(name)
        if name in self._asked or self._numbers.ended[name] or (step is not None and not step.has_children):
            raise Dead(f"the handler has two steps with the name {name}")
        self._asked.add(name)
        self._unasked.pop(name, None)
        stored = 0 if step is None else sum(last - first + 1 for first, last in step.value)
        position = self._gathered_at(gathered_name(name))
        if stored > len(jobs) or (position is not None and stored != len(jobs)):
            raise Dead(
                f"the step {name} has {stored:,} children, but the handler now gives {len(jobs):,}: let an earlier step"
                " make the list"
            )
        if not jobs:
            return []
        if step is None:
            await self._check_new([name], caller)
        self._reading.update([position] if position else [])
        try:
            with self._adding(name):
                await self._store_errors(caller)
                children = await caller.wait(self._gather(Gathering(name, jobs, stored, position is not None)))
        finally:
            self._reading.discard(position or (-1, -1))
        caller.check()
        self.has_advanced |= stored < len(jobs)
        if children is None:
            await self._leave({"names": [name], "seconds": RETRY_S_MAX}, caller)
        return children or []

    def check_outside(self, what: str) -> None:
        """Raise `Dead` if the method `what` is called inside a step: a stored step would not repeat that call."""
        if _inside.get() is self:
            self._left = self._left or Dead(
                f"{what} is called within a step, which does not run again: call it after the step"
            )
            raise self._left

    def _gathered_at(self, name: str) -> Position | None:
        """The position of a step's result or error in the order of stored outcomes; None if neither is stored."""
        if name in self._errors:
            return self._position_of(self._errors[name])
        return (self._indexes[name], 0) if name in self._stored else None

    # -- waits -------------------------------------------------------------------------------------

    async def wait(
        self, names: Sequence[str], duration: Seconds | None, caller: Caller, *, is_sleep: bool = False
    ) -> tuple[str, Any] | None:
        """Return the name and value of the first answer under these names, or None after the timeout.

        If the job has neither an answer nor a timeout yet, it is suspended. A negative `duration` is over at once, and
        None means 366 days. Outside of a worker, every wait is over at once.

        Raises:
            Cancelled, Dead, Suspended: the attempt ends.
            ValueError: a name is invalid, or `duration` is too long.
        """
        seconds = RETRY_S_MAX if duration is None else max(float(seconds_of(duration)), 0.0)
        if not seconds <= RETRY_S_MAX:
            raise ValueError(f"expected up to {RETRY_S_MAX:,} seconds")
        with self._guarded(*names):
            if steps := [name for name in names if name in self._asked or name in self._errors]:
                raise Dead(f"the handler has two steps with the name {steps[0]}")
            # Only in an event loop can a handler go on without a wait that it has called.
            may_take_over = not is_sleep and caller is not self.blocking
            with self._numbers.waiting(names, self._outcomes, may_take_over=may_take_over) as call:
                outcomes = {_numbered(name, number): name for name, number in call.numbers.items()}
                ended = sorted(outcomes.keys() & self._stored.keys(), key=self._indexes.__getitem__)
                if not ended:
                    await self._check_new(list(outcomes), caller)
                    await self._leave(self._new_wait(call, seconds), caller)
                    return None
                first = self._stored[ended[0]]
                await self._take_turn((self._indexes[first.name], 0), caller)
                # An answer uses up only its own name, so that the other names can be waited for later.
                used = [each for each in ended if self._stored[each].timed_out] if first.timed_out else ended[:1]
                self._numbers.end(call, [outcomes[each] for each in used])
            for each in used:
                self._unasked.pop(each, None)
            return None if first.timed_out else (outcomes[first.name], first.value)

    def _new_wait(self, call: WaitCall, seconds: float) -> Wait:
        wait: Wait = {"names": list(call.numbers), "seconds": seconds}
        earlier = {_numbered(name, at) for name, number in call.numbers.items() for at in range(1, number)}
        if earlier:
            wait["answers_seen"] = sum(not self._stored[name].timed_out for name in earlier & self._stored.keys())
        if call.given_up:
            wait["number"] = min(call.given_up, STEPS_MAX)
        return wait

    async def _leave(self, wait: Wait, caller: Caller) -> None:
        """Raise `Suspended` as soon as no step runs, with this wait and the waits of all parallel branches."""
        if self._job is None:
            return
        if why_not := self.why_no_wait():
            raise Dead(f"the job cannot wait for {wait['names'][0]}: {why_not}")
        self._waits.append(wait)
        quiet_s = LOST_RACE_S if tuple(wait["names"]) in self._begun_waits and "number" not in wait else 0.0
        outcomes, until_s = -1, 0.0
        try:
            while self._left is None:
                if self._running or self._replaying or outcomes != self._outcomes:
                    outcomes, until_s = self._outcomes, time.monotonic() + quiet_s
                await caller.let_others_begin()
                self._check_not_over()
                if self._running or time.monotonic() < until_s:
                    await caller.sleep(POLL_S)
                    continue
                await self._store_errors(caller)
                if not self._running and not self._replaying and outcomes == self._outcomes:
                    self._left = self._left or suspended_class()(wait["names"][0], wait["seconds"], self._waits)
        except asyncio.CancelledError:
            if self._left is None:  # the handler no longer wants this wait
                self._waits.remove(wait)
            raise
        raise self._left

    # -- what steps and waits have in common -------------------------------------------------------

    @contextmanager
    def _guarded(self, *names: str) -> Iterator[None]:
        """Surround a step or wait: check that it may begin, and remember any exception that must end the attempt.

        `Cancelled`, `Dead`, `Suspended` and `GivenBack` end the attempt even if the handler catches them.
        """
        if not names or not all(map(_is_name, names)):
            raise ValueError(f"name: expected 1 to {NAME_CHARS_MAX} printable characters")
        self._dealt_with.add(id(sys.exception()))
        try:
            if self._host.reason is not None:
                raise Cancelled(self._host.reason)  # noqa: TRY301
            if self._left is not None:
                raise self._left
            if _inside.get() is self:
                raise Dead(f"the step {names[0]} is within another step")  # noqa: TRY301
            yield
        except (Cancelled, asyncio.CancelledError):
            if self._host.reason is not None:
                self._left = self._left or Cancelled(self._host.reason)
            raise
        except (Dead, Suspended, GivenBack) as error:
            self._left = self._left or error
            raise

    async def _check_new(self, names: Sequence[str], caller: Caller) -> None:
        """Raise `Dead` if a new step is one too many, or if the handler has skipped steps that version 0.5 stored."""
        self._names.update(names)
        if len(self._names) > STEPS_MAX:
            raise Dead(f"the step {names[0]} is one too many: a job has up to {STEPS_MAX:,}")
        # Version 0.5 stored no errors. So a step that looks new may have failed then, and must not run again.
        for _ in range(round(ASKED_S / POLL_S)):
            if not (unasked := [name for name in list(self._unasked) if name in self._of_old_workers]):
                return
            await caller.sleep(POLL_S)
        raise Dead(
            f"the program no longer fits the steps of this job: {names[0]} would be a new one, but the handler has not"
            f" asked for {_listed(unasked)}, which an earlier attempt has stored"
        )

    @contextmanager
    def _adding(self, name: str) -> Iterator[None]:
        """Count a step as running during the `with` block. Raises `Cancelled` if the handler has ended."""
        self._running.add(name)
        try:
            # `end` sets the flag first, and then looks at the running steps. So no step begins unnoticed.
            self._check_not_over()
            yield
        finally:
            self._running.discard(name)

    def _check_not_over(self) -> None:
        if self._is_over:
            raise Cancelled("the handler has ended")

    # -- the end of the attempt --------------------------------------------------------------------

    async def end(self, error: BaseException | None, sleep: Callable[[float], Awaitable[None]]) -> None:
        """After the handler has ended, with `error` or with None, wait until its running steps are stored.

        Raises:
            Cancelled, Dead, Suspended: a step or wait has raised this. It overrides the handler's own outcome.
        """
        if self._is_over:  # a framework has called this within the handler
            return
        self._is_over = True
        await self._until(lambda: not self._running, sleep)
        # Only `Suspended` is overridden by another error of the handler, such as the error of a parallel step.
        others = error.split(Suspended)[1] if isinstance(error, BaseExceptionGroup) else error
        gives_way = isinstance(self._left, Suspended) and others is not None and not isinstance(others, Suspended)
        ending = error if self._left is None or gives_way else self._left
        if ending is None or (self._host.reason and isinstance(ending, Cancelled | asyncio.CancelledError)):
            sent = self._send_errors()
        else:
            sent = [self._store(NewStep(name, error=b"null")) for name in self._passed_errors(ending)]
        await self._until(lambda: all(each.done() for each in sent), sleep)
        if ending is None and self._unasked:
            self._host.log(f"the handler did not ask for these stored steps: {_listed(list(self._unasked))}")
        if ending is not None and ending is not error:
            raise ending

    def _passed_errors(self, ending: BaseException) -> set[str]:
        """The names of the steps whose errors have caused the exception `ending`, and which have to run again.

        Raises:
            Dead: such an error could not be rebuilt as its stored class, which the handler might have caught.
        """
        causes = {id(cause) for cause in causes_of(ending)}
        # `except TimeoutError: raise Retry` asks for just that, although another branch may have stored the error.
        causes |= {id(each.__context__) for each in causes_of(ending) if isinstance(each, Retry)} - self._dealt_with
        passed = [raised for raised in self._raised if id(raised.error) in causes]
        for name, error, flaw in passed:
            if flaw is not None:
                record = self._errors.get(name) or self._errors[errors_name(name)]
                raise Dead(
                    f"the step {name} has failed earlier with {record.kind} ({record.message}), and the handler went"
                    f" on. That error cannot be rebuilt: {flaw}. Correct the program and redrive the job, or redrive"
                    " the job from this step to run the step again"
                ) from error
        return {raised.name for raised in passed} & self._errors.keys()

    async def _until(self, is_done: Callable[[], bool], sleep: Callable[[float], Awaitable[None]]) -> None:
        """Poll until `is_done`, or until the job is lost, cancelled or timed out. A stopping worker keeps waiting."""
        pause_s = POLL_S / 16
        while not is_done() and self._host.reason in {None, "stopping"}:
            await sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_S)


def errors_name(name: str) -> str:
    """The name under which a step that has a result keeps the errors of its earlier calls."""
    return f"{name}#errors"[-NAME_CHARS_MAX:]


def gathered_name(name: str) -> str:
    """The name of the step which stores that the handler has got the outcomes of its children."""
    return f"{name}#gathered"[-NAME_CHARS_MAX:]


def _is_stored(sent: Future[bool]) -> bool:
    return sent.done() and not sent.cancelled() and sent.exception() is None


def _is_name(name: object) -> bool:
    return isinstance(name, str) and 0 < len(name) <= NAME_CHARS_MAX and name.isprintable()


def _numbered(name: str, number: int) -> str:
    """The name under which the n-th wait for `name` stores its outcome. Source: docs/api/jobs.md#steps."""
    return name if number == 1 else f"{name}#{number}"


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMED_MAX]) + (f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else "")
