"""The `Context` that a handler receives, and the worker's records of its handlers, leased jobs and settings.

The handler's thread and the engine's thread share a context. Each field is written by only one of the two threads,
except for the log: see `Context.take_reports`.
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
"""The longest note in a progress report. Source: docs/api/jobs.md#report-on-a-job."""
PERCENT_MAX: Final = 100
LOG_REPORT_LINES_MAX: Final = 100
"""The maximum number of log lines in one report. Source: docs/api/jobs.md#report-on-a-job."""
LOG_LINE_CHARS_MAX: Final = 1_000
LOG_LINES_MAX: Final = 200
"""How many log lines a job keeps, each cut to `LOG_LINE_CHARS_MAX`. Source: docs/api/jobs.md#get-jobsidlog."""
LOG_WITHIN_S: Final = 0.5
"""How long a job's log line may wait, so that later lines go in the same request."""
BATCHED_JOBS_MAX: Final = 20_000
"""The most jobs that a process holds for batches. Beyond it, batches begin after their `wait_s` without being full."""

T = TypeVar("T")

Reason = Literal["cancelled", "lease_lost", "timed_out", "stopping"]
"""Why a handler must stop: the job was cancelled, its lease was lost, its time limit passed, or the worker stops."""


class Link(Protocol):
    """The methods of the worker's engine that a `Context` calls. `slot` and `job` identify the context's attempt."""

    def send_within(self, seconds: float, slot: int, job: Job | None) -> None:
        """Send the pending progress and log lines of a job within this many seconds."""

    def store_step(self, slot: int, job: Job | None, step: NewStep) -> Future[bool]:
        """Store a step's result or error. The future says whether the queue can store errors of steps.

        The future is cancelled if the worker ends first.
        """

    def gather_children(self, slot: int, job: Job | None, wanted: Gathering) -> Future[list[Child] | None]:
        """Add the child jobs that are missing. The future has all children once they have ended, or else None."""

    def read_parents(self, job: Job | None) -> Future[list[Job]]:
        """Start reading the jobs that this job depends on, with their results."""


class NoWorker:
    """Replaces the engine for a `Context` outside of a worker, as in a test. It sends no reports, and keeps no steps.

    send_within, read_parents: functions that a test has given to `Context`.
    """

    def __init__(
        self,
        send_within: Callable[[float], object] | None = None,
        read_parents: Callable[[], Future[list[Job]]] | None = None,
    ) -> None:
        self._send_within, self._read_parents = send_within, read_parents

    def send_within(self, seconds: float, _slot: int, _job: Job | None) -> None:
        """Send nothing, and only call the test's function `send_within`, if it has given one."""
        if self._send_within is not None:
            self._send_within(seconds)

    def store_step(self, _slot: int, _job: Job | None, _step: NewStep) -> Future[bool]:
        """Store nothing, and return a future that is done already."""
        return done(result=False)

    def gather_children(self, _slot: int, _job: Job | None, _wanted: Gathering) -> NoReturn:
        """Raise `Dead`, because child jobs need a queue and a worker."""
        raise Dead("children need a queue and a worker: in a test, run the job with `run_due`")

    def read_parents(self, _job: Job | None) -> Future[list[Job]]:
        """Return the parent jobs from the test's function `read_parents`, or no parents if it has given none."""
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
        """Why the handler must stop, or None if it may continue."""
        self.next_jobs: Sequence[bytes] = ()
        """The JSON of the jobs that the handler has passed to `enqueue_next`."""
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
        """Whether the lease is lost, so that another worker may run the job. The handler's result is then discarded."""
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

        Lines are sent within half a second, and before the outcome of the job. The job keeps its newest 200 lines, and
        the first 1,000 characters of each. After a lost connection, a line may appear twice.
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
        """Enqueue these jobs together with the handler's result: exactly once, and only if this attempt succeeds.

        Raises:
            Dead: the attempt has more than 1,000 such jobs, or one cannot be encoded; or this is called within a step.
        """
        if self._steps is not None:
            self._steps.check_outside("enqueue_next")
        news = encoded(jobs, REPORT_JOBS_MAX - len(self.next_jobs))
        with _creating:
            self.next_jobs = [*self.next_jobs, *news]

    def take_reports(self) -> list[Mapping[str, Any]]:
        """For the engine's thread: return the progress and log lines since the last call, as fields of requests."""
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
        """Whether the job would get no retry if the handler raised now. Storing a step gives all attempts back."""
        return not self.has_attempts_left or (self._steps is not None and not self._steps.may_retry)

    @property
    def has_attempts_left(self) -> bool:
        """For a framework: whether the queue would retry the job if this attempt failed now."""
        job = self._job
        has_advanced = self._steps is not None and self._steps.has_advanced
        return job is not None and (1 if has_advanced else job.attempt - job.uncounted_attempts) < job.max_attempts

    def forbid_retries(self) -> None:
        """For frameworks: declare that the job will not be retried, so that `is_last_attempt` is True."""
        self._own_steps().may_retry = False

    def guard_waits(self, why_not: Callable[[], str | None]) -> None:
        """For frameworks: call `why_not` before the job sleeps or waits. If it returns a text, the job is DEAD."""
        self._own_steps().why_no_wait = why_not

    def end_steps(self) -> None:
        """Wait until the steps that still run are stored. The worker calls this in a `finally` around the handler.

        Raises:
            Cancelled, Dead, Suspended: a step or wait has ended the attempt, although the handler has caught that.
        """
        if self._steps is not None:
            complete(self._steps.end(sys.exception(), sleep_blocking))

    async def end_steps_async(self) -> None:
        """Wait until the steps that still run are stored. The worker calls this after an `async def` handler."""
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
        """Read the jobs that this job `depends_on`, its parents, with their results. Blocks until a node responds.

        Raises:
            ParentsGone: some parents were purged, or deleted to make room.
            CqueueError: no node could answer.
        """
        return self._link.read_parents(self._job).result()

    async def parents_async(self) -> list[Job]:
        """Read the jobs that this job `depends_on`, with their results, in an `async def` handler; see `parents`."""
        return await asyncio.wrap_future(self._link.read_parents(self._job))

    def stop(self, reason: Reason) -> bool:
        """Ask the handler to stop, and return True the first time. Only `lease_lost` replaces an earlier reason."""
        is_new = self.reason is None
        if is_new or reason == "lease_lost":
            self.reason = reason
            if self._cancelled is not None:
                self._cancelled.set()
        return is_new


_creating: Final = threading.Lock()

Handler = Callable[[Job, Context], Any]
"""A function that runs a job, and returns its result. It may be `async def`."""
Around = Callable[[Job, Context], AbstractContextManager[Any]]
"""A middleware: a context manager around the handler, which sees the handler's exception."""
Middleware = Around | Callable[[Job, Context], Iterator[Any]]
"""Code that runs around each handler: a function that returns a context manager, or has one `yield` for the handler."""


Lifespan = Callable[
    [], AbstractContextManager[Any] | AbstractAsyncContextManager[Any] | Iterator[Any] | AsyncIterator[Any]
]
"""Opens and closes the resources of a worker process: a function that returns a context manager, or has one `yield`."""


def is_async(function: Callable[..., Any]) -> bool:
    """Whether a function, or the `__call__` of an object, is `async def`."""
    return iscoroutinefunction(function) or iscoroutinefunction(type(function).__call__)


class Batching(NamedTuple):
    """How the jobs of one type run in batches: up to `size` jobs, which wait up to `wait_s` for the batch to fill.

    function: is called with a list of what the handler has returned for each job, and with the batch's context.
    """

    function: Callable[[list[Any], Any], Any]
    is_async: bool
    size: int
    wait_s: float
    context_class: Callable[[Sequence[Context]], Any]


@dataclass(frozen=True, slots=True)
class Entry:
    """A registered handler, with the settings for running it.

    timeout_s: the handler's time limit. With None, the worker's time limit applies.
    final: the exceptions after which a job is not retried.
    batching: set if jobs run in batches. The handler is then `async def`, and only prepares a job for its batch.
    """

    handler: Callable[[Job, Any], Any]
    is_async: bool
    timeout_s: float | None
    final: tuple[type[Exception], ...] = ()
    context_class: type[Context] = Context
    batching: Batching | None = None


@dataclass(slots=True, eq=False)
class Attempt:
    """A job that this worker has leased, with its handler and its context.

    slot: the job's index in `HeldJobs`, the memory that is shared with the lease keeper.
    taken_s: when the job was received, on the event loop's clock.
    ending: the outcome to report, or None until it is known.
    is_reported: whether the outcome is being sent.
    failed_s: when a report of the outcome has first failed without a decision of a node, or None.
    is_last_try: whether the worker gives the outcome up if its next report fails, too.
    """

    job: Job
    entry: Entry
    context: Context
    slot: int
    taken_s: float
    ending: AttemptOutcome | None = None
    is_reported: bool = False
    failed_s: float | None = None
    is_last_try: bool = False

    def line(self, fields: Mapping[str, Any]) -> Settled:
        """The item for this job in a request about many jobs: its id, its lease token, and these fields."""
        return cast("Settled", {"id": self.job.id, "lease_token": self.job.lease_token, **fields})


class Owner(Protocol):
    """The methods of the worker's engine that executors, batches and reporters call about leased jobs."""

    def begin(self, attempt: Attempt) -> bool:
        """Record, in the handler's thread, that the handler is about to start. Returns False if it must not run."""

    def has_expired(self, attempt: Attempt) -> bool:
        """Whether a job has passed its `expires_at` while it waited in this worker."""

    def ended(self, attempt: Attempt, ending: AttemptOutcome) -> bool:
        """Accept a handler's outcome, in the handler's thread. Returns whether the executor may start another job."""

    def mark_collected(self, attempt: Attempt, *, is_collected: bool) -> None:
        """Record that a job waits for its batch, so that a crash costs it no attempt; or with False, that it runs."""

    def give_up_room(self, attempt: Attempt) -> bool:
        """Stop counting a job that waits for its batch against `concurrency`. Returns whether it still counted."""

    def settled(self, attempt: Attempt, outcome: Outcome) -> None:
        """Accept the queue's response to the reported outcome of an attempt, and stop holding the job."""

    def answered(self, attempt: Attempt, outcome: Outcome) -> None:
        """Accept the queue's response about a running job, which may say that the job is lost or cancelled."""

    def extended_s(self, attempt: Attempt) -> float:
        """When a node has last answered an extension of the job's lease, on the event loop's clock."""

    def begin_taking(self) -> int:
        """Return how many jobs to dequeue now. Unless that is 0, no other dequeue may start before `end_taking`."""

    def end_taking(self, jobs: Sequence[Job]) -> None:
        """Accept the jobs that a dequeue has returned, and allow the next dequeue."""


class Attempts:
    """The jobs that a worker has leased, oldest first. Each has a slot in the memory that the lease keeper reads."""

    def __init__(self, slots: HeldJobs, link: Link) -> None:
        self._slots, self._link = slots, link
        self._free = list(range(slots.slots - 1, -1, -1))
        self._held: dict[int, Attempt] = {}
        """The attempts by their index in the shared memory."""
        self._news = 0

    def __len__(self) -> int:
        return len(self._held)

    def __contains__(self, attempt: Attempt) -> bool:
        return self._held.get(attempt.slot) is attempt

    def __iter__(self) -> Iterator[Attempt]:
        return iter(self._held.values())

    def add(self, job: Job, entry: Entry, now_s: float) -> Attempt:
        """Make an attempt for a newly leased job, and write the job to a free slot of the shared memory."""
        slots, slot = self._slots, self._free.pop()
        attempt = self._held[slot] = Attempt(job, entry, entry.context_class(self._link, slot, job), slot, now_s)
        slots.ids[slot] = job.id
        slots.tokens[slot] = job.lease_token or 0
        slots.taken_s[slot] = now_s
        slots.answers[slot] = 0
        slots.states[slot] = TAKEN
        return attempt

    def begin(self, attempt: Attempt, now_s: float) -> bool:
        """Mark an attempt as started. Returns False if the lease keeper has claimed it, or has another notice on it.

        now_s: when the handler's time limit starts. It is not used without a time limit.
        """
        slots, slot, limit_s = self._slots, attempt.slot, attempt.entry.timeout_s
        if limit_s is None:
            slots.limit_s[slot] = 0.0
        else:
            slots.begun_s[slot], slots.limit_s[slot] = now_s, limit_s
        # First write the state, then read the answer: see `HeldJobs`.
        slots.states[slot] = BEGUN
        return not slots.answers[slot] or slots.answer_to(slot, attempt.job.lease_token or 0) is None

    def mark_collected(self, attempt: Attempt, *, is_collected: bool) -> None:
        """Record for the lease keeper that a job waits for its batch to begin, or with False, that it runs."""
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
    """The settings and handlers with which the engine of a worker process runs; see docs/worker.md#settings.

    options: which jobs to dequeue.
    prefetch: how many jobs to lease ahead. With None, that follows the rate at which jobs finish.
    lifespan: an async context manager around all jobs, entered in the handlers' event loop.
    entries: the handlers by job type. The key None has the handler for all other types.
    replace: starts a process to replace this one, which then only finishes its jobs. It is None if that is impossible.
    in_main_thread: has the main thread call a function, to run `def` handlers there. With None, they get new threads.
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
        """How many jobs may be held for batches: for each handler, `concurrency` running batches and one more."""
        sizes = sum(entry.batching.size for entry in self.entries.values() if entry.batching)
        return min(sizes * (self.concurrency + 1), BATCHED_JOBS_MAX)
