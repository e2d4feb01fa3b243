"""What a worker knows of its jobs: the `Context` that a handler receives, the attempts held, and the `Plan` of all.

The handler's thread and the engine's thread share a context. Each field is written by one of them only, except for the
log: see `Context.take_reports`.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final, Literal, NamedTuple, NoReturn, Protocol, TypeVar, cast

from cqueue.client.job_fields import NewJob
from cqueue.client.models import Job, Outcome
from cqueue.client.options import DequeueOptions, Settled
from cqueue.client.request import without_none
from cqueue.worker.children import REPORT_JOBS_MAX, Child, Gathering, encoded
from cqueue.worker.lease_keeper import BEGUN, COLLECTED, FREE, TAKEN, HeldJobs, KeeperNotice
from cqueue.worker.outcomes import AttemptOutcome, Cancelled, Dead, text_of
from cqueue.worker.step_callers import complete, sleep_blocking, sleep_to_the_end
from cqueue.worker.step_methods import StepAndWaitMethods
from cqueue.worker.steps import NewStep, Steps

NOTE_CHARS_MAX: Final = 1_024
"""Source: docs/api/jobs.md#report-on-a-job."""
PERCENT_MAX: Final = 100
LOG_REPORT_LINES_MAX: Final = 100
"""Log lines in one report. Source: docs/api/jobs.md#report-on-a-job."""
LOG_LINE_CHARS_MAX: Final = 1_000
LOG_LINES_MAX: Final = 200
"""What a job keeps of each line, and how many lines. Source: docs/api/jobs.md#get-jobsidlog."""
LOG_WITHIN_S: Final = 0.5
"""How long log lines may wait for others, to be sent together."""
BATCHED_JOBS_MAX: Final = 20_000
"""Jobs in all batches of a process. Beyond this number, batches begin after their `wait_s` without being full."""

T = TypeVar("T")

Reason = Literal["cancelled", "lease_lost", "timed_out", "stopping"]
"""Why a handler must stop: the job was cancelled, its lease was lost, its time limit passed, or the worker stops."""


class Link(Protocol):
    """What contexts need of the engine. slot, job: tell it whose context it is."""

    def send_within(self, seconds: float, slot: int, job: Job | None) -> None:
        """Send what a context has to report, after up to so many seconds."""

    def store_step(self, slot: int, job: Job | None, step: NewStep) -> Future[bool]:
        """Store a step; see `Reporter.store`. The future is cancelled if the worker ends before."""

    def gather_children(self, slot: int, job: Job | None, wanted: Gathering) -> Future[list[Child] | None]:
        """Add or read the children of a job; see `Gatherer.gather`."""

    def read_parents(self, job: Job | None) -> Future[list[Job]]:
        """Read the parents of a job."""


class NoWorker:
    """The link of a context outside of a worker. It sends no reports, and keeps no steps.

    send_within, read_parents: functions that a test has given to `Context`.
    """

    def __init__(
        self,
        send_within: Callable[[float], object] | None = None,
        read_parents: Callable[[], Future[list[Job]]] | None = None,
    ) -> None:
        self._send_within, self._read_parents = send_within, read_parents

    def send_within(self, seconds: float, _slot: int, _job: Job | None) -> None:
        """See `Link`."""
        if self._send_within is not None:
            self._send_within(seconds)

    def store_step(self, _slot: int, _job: Job | None, _step: NewStep) -> Future[bool]:
        """See `Link`."""
        return done(result=False)

    def gather_children(self, _slot: int, _job: Job | None, _wanted: Gathering) -> NoReturn:
        """See `Link`."""
        raise Dead("children need a queue and a worker: in a test, run the job with `run_due`")

    def read_parents(self, _job: Job | None) -> Future[list[Job]]:
        """See `Link`."""
        return done([]) if self._read_parents is None else self._read_parents()


def done(result: T) -> Future[T]:
    """A future that has this result already."""
    future: Future[T] = Future()
    future.set_result(result)
    return future


class Context(StepAndWaitMethods):
    """Lets a handler store steps, wait, report progress, log, read the results of parents, and notice when to stop.

    `Context()` belongs to no worker: it reports nothing, and its waits end at once. `Context(send_within,
    read_parents)` is the form of version 0.4, with which tests call their handlers; see `NoWorker`.
    """

    __slots__ = (
        *("_cancelled", "_is_log_due", "_job", "_link", "_log", "_progress", "_sent", "_slot", "_steps"),
        *("next_jobs", "reason"),
    )

    def __init__(
        self,
        link: Link | Callable[[float], object] | None = None,
        slot: int | Callable[[], Future[list[Job]]] | None = None,
        job: Job | None = None,
        *,
        send_within: Callable[[float], object] | None = None,
        read_parents: Callable[[], Future[list[Job]]] | None = None,
    ) -> None:
        if not isinstance(slot, int):
            link, slot = NoWorker(send_within or cast("Any", link), read_parents or slot), 0
        self._cancelled: threading.Event | None = None
        self.reason: Reason | None = None
        """Why the handler must stop; None: it may continue."""
        self.next_jobs: Sequence[bytes] = ()
        """The JSON of the jobs that `enqueue_next` has got."""
        self._progress: Mapping[str, Any] | None = None
        self._sent: Mapping[str, Any] | None = None
        self._log: deque[str] | None = None
        self._is_log_due = False
        self._steps: Steps | None = None
        self._link: Link = link  # type: ignore[assignment] # a `cast` would cost a call for each job
        self._slot, self._job = slot, job

    @property
    def cancelled(self) -> threading.Event:
        """An event that is set as soon as the handler must stop, for any reason."""
        # Created on demand: few handlers use the event, and creating it costs more than the rest of the context. `stop`
        # sets `reason` first and then checks for the event; this does the reverse, so one of the two always sets it.
        if self._cancelled is None:
            with _creating:
                self._cancelled = self._cancelled or threading.Event()
        if self.reason is not None:
            self._cancelled.set()
        return self._cancelled

    @property
    def lease_lost(self) -> bool:
        """Whether another consumer may hold the job by now. The result of this handler is discarded."""
        return self.reason == "lease_lost"

    def check(self) -> None:
        """Raise `Cancelled` if the handler must stop."""
        if self.reason is not None:
            raise Cancelled(self.reason)

    def progress(self, percent: int | None = None, note: str | None = None) -> None:
        """Report progress. Does not block; a newer report replaces one that was not sent yet.

        percent: 0 to 100. note: up to 1,024 characters.

        Raises:
            Cancelled: the handler must stop.
            ValueError: an argument is out of range.
        """
        self.check()
        if percent is not None and (type(percent) is not int or not 0 <= percent <= PERCENT_MAX):
            raise ValueError(f"percent: expected a whole number from 0 to {PERCENT_MAX}")
        if note is not None and len(note) > NOTE_CHARS_MAX:
            raise ValueError(f"note: expected at most {NOTE_CHARS_MAX} characters")
        self._progress = without_none({"percent": percent, "note": None if note is None else text_of(note)})
        self._link.send_within(0, self._slot, self._job)

    def log(self, text: str) -> None:
        """Add a line, or several, to the log of the job. Does not block, and never raises `Cancelled`.

        Lines are sent within half a second, and before the outcome of the job. The first 1,000 characters of each are
        kept, and the newest 200 lines. After a lost connection some may be there twice.
        """
        if self._log is None:
            with _creating:
                self._log = deque(maxlen=LOG_LINES_MAX) if self._log is None else self._log
        lines = text.splitlines()[-LOG_LINES_MAX:] or [""]
        self._log.extend([text_of(line[:LOG_LINE_CHARS_MAX]) for line in lines])
        if not self._is_log_due:
            self._is_log_due = True
            self._link.send_within(LOG_WITHIN_S, self._slot, self._job)

    def enqueue_next(self, jobs: Iterable[NewJob]) -> None:
        """Add these jobs if this attempt concludes the job, in the same report. So they are added exactly once.

        Raises:
            Dead: the attempt has more than 1,000 such jobs, or one cannot be encoded; or this is called within a step.
        """
        if self._steps is not None:
            self._steps.check_outside("enqueue_next")
        news = encoded(jobs, REPORT_JOBS_MAX - len(self.next_jobs))
        with _creating:
            self.next_jobs = [*self.next_jobs, *news]

    def take_reports(self) -> list[Mapping[str, Any]]:
        """What was reported since the last call, as fields of requests. For the engine's thread."""
        reports: list[Mapping[str, Any]] = []
        if self._progress is not self._sent:
            self._sent = self._progress
            reports.append(self._sent or {})
        if self._log is not None:
            # First clear the flag, then read the lines. `log` does the reverse, so no line is left without a request.
            self._is_log_due = False
            lines = [self._log.popleft() for _ in range(len(self._log))]
            starts = range(0, len(lines), LOG_REPORT_LINES_MAX)
            reports += [{"log": lines[start : start + LOG_REPORT_LINES_MAX]} for start in starts]
        return reports

    @property
    def is_last_attempt(self) -> bool:
        """Whether an exception would end the job now. That can change: a stored step gives attempts back."""
        return not self.has_attempts_left or (self._steps is not None and not self._steps.may_retry)

    @property
    def has_attempts_left(self) -> bool:
        """For a framework: whether the queue would retry the job if this attempt failed now."""
        job = self._job
        has_advanced = self._steps is not None and self._steps.has_advanced
        return job is not None and (1 if has_advanced else job.attempt - job.uncounted_attempts) < job.max_attempts

    def forbid_retries(self) -> None:
        """For a framework: note that it will not let the job be retried after an exception."""
        self._own_steps().may_retry = False

    def guard_waits(self, why_not: Callable[[], str | None]) -> None:
        """For a framework: make the job DEAD instead of letting it wait while `why_not` returns a reason."""
        self._own_steps().why_no_wait = why_not

    def end_steps(self) -> None:
        """For the executor, in a `finally` around the handler: wait until the steps that still run are stored.

        Raises:
            Cancelled, Dead, Suspended: a step or wait has ended the attempt, although the handler has caught that.
        """
        if self._steps is not None:
            complete(self._steps.end(sys.exception(), sleep_blocking))

    async def end_steps_async(self) -> None:
        """`end_steps` for handlers that are `async def`."""
        if self._steps is not None:
            await self._steps.end(sys.exception(), sleep_to_the_end)

    def _own_steps(self) -> Steps:
        if self._steps is None:
            with _creating:
                store = partial(self._link.store_step, self._slot, self._job)
                gather = partial(self._link.gather_children, self._slot, self._job)
                self._steps = self._steps or Steps(self._job, self, store, gather)
        return self._steps

    def parents(self) -> list[Job]:
        """The parents of this job (`depends_on`) with their results. Blocks until a node responds.

        Raises:
            ParentsGone: some parents were purged, or deleted to make room.
            CqueueError: no node could answer.
        """
        return self._link.read_parents(self._job).result()

    async def parents_async(self) -> list[Job]:
        """`parents` for handlers that are `async def`."""
        return await asyncio.wrap_future(self._link.read_parents(self._job))

    def stop(self, reason: Reason) -> bool:
        """Ask the handler to stop; whether this is the first request. `lease_lost` replaces an earlier reason."""
        is_new = self.reason is None
        if is_new or reason == "lease_lost":
            self.reason = reason
            if self._cancelled is not None:
                self._cancelled.set()
        return is_new


_creating: Final = threading.Lock()

Handler = Callable[[Job, Context], Any]
"""Runs a job; may be `async def`."""
Around = Callable[[Job, Context], AbstractContextManager[Any]]
"""A middleware: a context manager around the handler, which sees the handler's exception."""
Middleware = Around | Callable[[Job, Context], Iterator[Any]]
"""An `Around`, or a generator function with one `yield`, where the handler runs."""


Lifespan = Callable[
    [], AbstractContextManager[Any] | AbstractAsyncContextManager[Any] | Iterator[Any] | AsyncIterator[Any]
]
"""Makes a context manager around the jobs of a process, or is a generator function with one `yield`."""


def is_async(function: Callable[..., Any]) -> bool:
    """Whether a function, or the `__call__` of an object, is `async def`."""
    return iscoroutinefunction(function) or iscoroutinefunction(type(function).__call__)


class Batching(NamedTuple):
    """How jobs run together. function: gets what the handler has returned for each job, and the batch's context."""

    function: Callable[[list[Any], Any], Any]
    is_async: bool
    size: int
    wait_s: float
    context_class: Callable[[Sequence[Context]], Any]


@dataclass(frozen=True, slots=True)
class Entry:
    """A handler, and how to run it.

    timeout_s: its time limit; None: that of the worker. final: the exceptions after which a job is not retried.
    batching: the handler is `async def`, and only prepares a job for its batch.
    """

    handler: Callable[[Job, Any], Any]
    is_async: bool
    timeout_s: float | None
    final: tuple[type[Exception], ...] = ()
    context_class: type[Context] = Context
    batching: Batching | None = None


@dataclass(slots=True, eq=False)
class Attempt:
    """A job that this worker has leased.

    slot: its index in `HeldJobs`. taken_s: when it was received, on the loop's clock. ending: its outcome, once known.
    is_reported: the outcome is being sent.
    """

    job: Job
    entry: Entry
    context: Context
    slot: int
    taken_s: float
    ending: AttemptOutcome | None = None
    is_reported: bool = False

    def line(self, fields: Mapping[str, Any]) -> Settled:
        """The entry for this job in a batch request."""
        return cast("Settled", {"id": self.job.id, "lease_token": self.job.lease_token, **fields})


class Owner(Protocol):
    """Owns the attempts, and decides about each: the engine, as its parts see it."""

    def begin(self, attempt: Attempt) -> bool:
        """Record that a handler starts, in its thread; returns whether it may."""

    def has_expired(self, attempt: Attempt) -> bool:
        """Whether a job has reached its deadline while it waited in this worker."""

    def ended(self, attempt: Attempt, ending: AttemptOutcome) -> bool:
        """Take an outcome, in the handler's thread; returns whether another job can have the room of this one now."""

    def mark_collected(self, attempt: Attempt, *, is_collected: bool) -> None:
        """Record that a job waits for its batch, so that it loses no attempt if the process dies; or that it runs."""

    def give_up_room(self, attempt: Attempt) -> bool:
        """Let another job have the room of one that waits for its batch; returns whether the job still had room."""

    def settled(self, attempt: Attempt, outcome: Outcome) -> None:
        """Take the queue's response to the outcome of an attempt."""

    def answered(self, attempt: Attempt, outcome: Outcome) -> None:
        """Take the queue's response about a job that may still be held."""

    def begin_taking(self) -> int:
        """How many jobs to request now; if not 0, no other request takes any until `end_taking`."""

    def end_taking(self, jobs: Sequence[Job]) -> None:
        """Take the jobs of a response."""


class Attempts:
    """The held attempts in the order of their arrival, and their slots in the memory of the lease keeper."""

    def __init__(self, slots: HeldJobs, link: Link) -> None:
        self._slots, self._link = slots, link
        self._free = list(range(slots.slots - 1, -1, -1))
        self._held: dict[int, Attempt] = {}
        """By slot."""
        self._news = 0

    def __len__(self) -> int:
        return len(self._held)

    def __contains__(self, attempt: Attempt) -> bool:
        return self._held.get(attempt.slot) is attempt

    def __iter__(self) -> Iterator[Attempt]:
        return iter(self._held.values())

    def add(self, job: Job, entry: Entry, now_s: float) -> Attempt:
        """Hold one more attempt."""
        slots, slot = self._slots, self._free.pop()
        attempt = self._held[slot] = Attempt(job, entry, entry.context_class(self._link, slot, job), slot, now_s)
        slots.ids[slot] = job.id
        slots.tokens[slot] = job.lease_token or 0
        slots.taken_s[slot] = now_s
        slots.answers[slot] = 0
        slots.states[slot] = TAKEN
        return attempt

    def begin(self, attempt: Attempt, now_s: float) -> bool:
        """Mark an attempt as started; False: the lease keeper has released it. now_s: only needed with a time limit."""
        slots, slot, limit_s = self._slots, attempt.slot, attempt.entry.timeout_s
        if limit_s is None:
            slots.limit_s[slot] = 0.0
        else:
            slots.begun_s[slot], slots.limit_s[slot] = now_s, limit_s
        # First write the state, then read the answer: see `HeldJobs`.
        slots.states[slot] = BEGUN
        return not slots.answers[slot] or slots.answer_to(slot, attempt.job.lease_token or 0) is None

    def mark_collected(self, attempt: Attempt, *, is_collected: bool) -> None:
        """See `Owner`."""
        if attempt in self:
            self._slots.states[attempt.slot] = COLLECTED if is_collected else BEGUN

    def forget(self, attempt: Attempt) -> None:
        """Stop holding an attempt, and free its slot."""
        if attempt in self:
            del self._held[attempt.slot]
            self._slots.states[attempt.slot] = FREE
            self._free.append(attempt.slot)

    def find(self, slot: int, job: Job | None) -> Attempt | None:
        """The attempt for a job, if it is still held."""
        attempt = self._held.get(slot)
        return attempt if attempt is not None and attempt.job is job else None

    def is_waiting(self, attempt: Attempt) -> bool:
        """Whether the handler has not started."""
        return attempt.ending is None and self._slots.states[attempt.slot] == TAKEN

    def answers(self) -> list[tuple[Attempt, KeeperNotice]]:
        """The lease keeper's messages since the last call."""
        if self._news == self._slots.flags[1]:
            return []
        self._news = self._slots.flags[1]
        each = ((attempt, self._slots.answer_to(attempt.slot, attempt.job.lease_token or 0)) for attempt in self)
        return [(attempt, answer) for attempt, answer in each if answer is not None]

    def not_extended_since(self, then_s: float) -> list[Attempt]:
        """Attempts whose leases were last extended before `then_s`."""
        taken_s = self._slots.taken_s
        return [each for each in self if taken_s[each.slot] < then_s]


@dataclass(frozen=True, slots=True)
class Plan:
    """What to run, and how; see docs/worker.md#settings.

    options: which jobs to dequeue. prefetch: None: depends on the rate at which jobs finish. entries: handlers by job
    type; None: the handler for all other types. replace: has another process replace this one, which then only
    finishes the jobs it holds; None: not possible. in_main_thread: calls a function in the main thread, which then runs
    the handlers; None: they have threads of their own. lifespan: surrounds all jobs, in the handlers' event loop.
    """

    options: DequeueOptions
    lease_seconds: int
    concurrency: int
    prefetch: int | None
    grace_s: float
    cleanup_s: float
    max_jobs: int | None = None
    max_memory_mib: int | None = None
    until_empty: bool = False
    lifespan: AbstractAsyncContextManager[Any] | None = None
    entries: dict[str | None, Entry] = field(default_factory=dict)
    middleware: list[Around] = field(default_factory=list)
    replace: Callable[[], None] | None = None
    in_main_thread: Callable[[Callable[[], object]], None] | None = None

    @property
    def batched_jobs_max(self) -> int:
        """How many jobs may be held in batches: those of the running batches, and of one more for each handler."""
        sizes = sum(entry.batching.size for entry in self.entries.values() if entry.batching)
        return min(sizes * (self.concurrency + 1), BATCHED_JOBS_MAX)
