"""The `Context` that a handler receives.

The handler's thread and the engine's thread share a context. Each field is written by only one of the two threads,
except for the log: see `Context._take_reports`.
"""

from __future__ import annotations

import asyncio
import math
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import UTC, datetime
from functools import cache, partial
from inspect import iscoroutinefunction
from typing import Any, Final, Literal, Protocol, TypeVar, cast

from cqueue import logs
from cqueue.client.codecs import Codecs, MissingKey
from cqueue.client.job_checks import check_jobs
from cqueue.client.job_fields import NewJob
from cqueue.client.models import Job
from cqueue.client.requests.coded_requests import require_keys
from cqueue.client.requests.request import without_none
from cqueue.client.values.values import encode, well_formed
from cqueue.errors import Refused
from cqueue.system.old_names import keep_old_names
from cqueue.worker.bugs import PARKED_AT_FAILURE, parked_for_bug
from cqueue.worker.ended_frames import clear_frames
from cqueue.worker.if_unread import condition_of
from cqueue.worker.outcomes import Cancelled, Dead, Parked, text_of
from cqueue.worker.steps.accepted import Accepted
from cqueue.worker.steps.callers import complete, sleep_blocking, sleep_to_the_end
from cqueue.worker.steps.child_pages import REPORT_JOBS_MAX, Child
from cqueue.worker.steps.children import Gathering, NewChildren, encoded, with_limit_key_of
from cqueue.worker.steps.flow import NO_SAFEGUARDS
from cqueue.worker.steps.live_branches import LiveBranches
from cqueue.worker.steps.methods import StepAndWaitMethods
from cqueue.worker.steps.steps import Steps
from cqueue.worker.steps.stored_steps import NewStep
from cqueue.worker.unsent_output import UnsentOutput

log = logs.of(__name__)

DONE_PERCENT: Final = 100
NOTE_CHARS_MAX: Final = 1_024
"""The longest note in a progress report. Source: docs/reference/api/jobs.md#report-on-a-job."""
COST_MAX: Final = 1_000_000_000
PERCENT_MAX: Final = 100
LOG_REPORT_LINES_MAX: Final = 100
"""The maximum number of log lines in one report. Source: docs/reference/api/jobs.md#report-on-a-job."""
LOG_LINE_CHARS_MAX: Final = 1_000
LOG_LINES_MAX: Final = 200
"""How many log lines a job keeps, each cut to `LOG_LINE_CHARS_MAX`.

Source: docs/reference/api/jobs.md#get-jobsidlog.
"""
LOG_WITHIN_S: Final = 0.5
"""How long a job's log line may wait, so that later lines go in the same request."""

T = TypeVar("T")

Reason = Literal["cancelled", "lease_lost", "timed_out", "stopping"]
"""Why a handler must stop: the job was cancelled, its lease was lost, its time limit passed, or the worker stops."""
CALLED_OFF: Final = frozenset(("cancelled", "lease_lost"))
"""The reasons that force a handler to stop only with `interrupt="always"`."""


class Link(Protocol):
    """The methods of the worker's engine that a `Context` calls. `slot` and `job` identify the context's attempt."""

    def send_within(self, seconds: float, slot: int, job: Job | None) -> None:
        """Send the pending progress and log lines of a job within this many seconds."""

    def send_output_in(self, seconds: float, slot: int, job: Job | None) -> None:
        """Send the unsent output of a job after this many seconds."""

    def store_step(self, slot: int, job: Job | None, step: NewStep) -> Future[bool]:
        """Store a step's result or error. The future says whether the queue can store errors of steps.

        The future is cancelled if the worker ends first.
        """

    def gather_children(self, slot: int, job: Job | None, wanted: Gathering) -> Future[list[Child] | None]:
        """Add the child jobs that are missing. The future has all children once they have ended, or else None."""

    def store_defaults(self, slot: int, job: Job | None, defaults: Mapping[str, Any]) -> Future[None]:
        """Store the options that a job lacks. Nodes that are too old for that leave the job as it is."""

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

    def send_output_in(self, _seconds: float, _slot: int, _job: Job | None) -> None:
        """Send nothing."""

    def store_step(self, _slot: int, _job: Job | None, _step: NewStep) -> Future[bool]:
        """Store nothing, and return a future that is done already."""
        return done(result=False)

    def store_defaults(self, _slot: int, _job: Job | None, _defaults: Mapping[str, Any]) -> Future[None]:
        """Store nothing, and return a future that is done already."""
        return done(None)

    def gather_children(self, _slot: int, _job: Job | None, _wanted: Gathering) -> Future[list[Child] | None]:
        """Raise `Dead`, because child jobs need a queue and a worker."""
        raise Dead("child jobs cannot run without a queue and a worker: in a test, run the job with `run_due`")

    def read_parents(self, _job: Job | None) -> Future[list[Job]]:
        """Return the parent jobs from the test's function `read_parents`, or no parents if it has given none."""
        return done([]) if self._read_parents is None else self._read_parents()


def made_up_job(**fields: Any) -> Job:
    """Make a dummy job in its first attempt, for code that runs without a queue. `fields` override the defaults."""
    defaults = {"id": 0, "type": "", "status": "IN_PROGRESS", "queue": "default", "priority": 500, "payload": None}
    attempt = {"created_at": datetime.now(UTC), "attempt": 1, "max_attempts": 5, "lease_token": 1}
    return Job(**{**defaults, **attempt, **fields})


def done(result: T) -> Future[T]:
    """A future that has this result already."""
    future: Future[T] = Future()
    future.set_result(result)
    return future


class Context(StepAndWaitMethods):
    """Lets a handler store steps, wait, report progress, write output, log, read its parents, and notice when to stop.

    `Context()` belongs to no worker: it reports nothing, and its waits end at once. `Context(send_within,
    read_parents)` is the form of version 0.4, with which tests call their handlers; see `NoWorker`.
    """

    __slots__ = (
        *("__weakref__", "_cancelled", "_codecs", "_failed_step_s", "_firm_reason", "_has_returned"),
        *("_has_seen_doubt", "_interruption", "_is_cut_short", "_is_in_doubt", "_is_log_due", "_job"),
        *("_line_watch", "_link", "_live", "_log", "_max_attempts", "_next_condition", "_next_jobs"),
        *("_on_stop", "_parks", "_passes_limit_key", "_progress", "_sent", "_slot", "_slow", "_steps"),
        *("_trace_tags", "_unsent_output", "_used_cost", "result"),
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
        self._firm_reason: Reason | None = None
        """For frameworks: `reason` without a lease that is only in doubt. Reading this has no effect on the job."""
        self._has_seen_doubt = self._is_in_doubt = False
        self._is_cut_short = False
        """For frameworks: whether a stop was raised in the handler, so that half of its work may be undone."""
        self._has_returned = False
        """For the worker: whether an `async def` handler has returned, so that a stop can no longer cut it short."""
        self._next_jobs: Sequence[bytes] = ()
        """The JSON of the jobs that the handler has passed to `enqueue_next`."""
        self._next_condition: dict[str, Any] | None = None
        """For the worker: the fields of the conclusion that make some of `_next_jobs` depend on unread messages."""
        self._trace_tags: dict[str, str] | None = None
        """For the worker: the tags with which children and next jobs continue the trace of this job."""
        self._used_cost: int | None = None
        """The sum of what the handler has passed to `used`; None if it has passed nothing."""
        self._unsent_output: UnsentOutput | None = None
        """For the worker: what the handler has passed to `write`; None if it has passed nothing."""
        self._codecs: Codecs | None = None
        """For the worker: its codecs, if it has any and they do not block, so that the handler may call them."""
        self._max_attempts = 0
        """For the worker: the job's `max_attempts` after it has taken defaults; 0 if it has not."""
        self._parks = NO_SAFEGUARDS
        """For the worker: what else parks the job, apart from stored data that does not fit."""
        self._passes_limit_key = False
        """For the worker: whether children and next jobs may inherit the job's limit key."""
        self._failed_step_s = 0.0
        """For the worker: the duration of the longest try of a step that has failed in this run."""
        self.result: Any = None
        """For middleware, after its `yield`: what the handler has returned."""
        self._on_stop: Callable[[Context, str], None] | None = None
        """For the worker: the function that interrupts the handler, if the reason allows that."""
        self._line_watch: Any = None
        """For the worker: the `LineWatch` of the thread in which the handler can be interrupted now, or None."""
        self._interruption: Any = None
        """For the worker: the `Interruption` of the handler once it is being interrupted, or None."""
        self._progress: Mapping[str, Any] | None = None
        self._sent: Mapping[str, Any] | None = None
        self._log: deque[str] | None = None
        self._slow: Mapping[str, Any] | None = None
        self._is_log_due = False
        self._steps: Steps | None = None
        self._live: LiveBranches | None = None
        self._link: Link = link  # type: ignore[assignment] # a `cast` would cost a call for each job
        self._slot, self._job = slot, job

    @property
    def job(self) -> Job:
        """The running job. Outside of a worker, this is a dummy job with the id 0."""
        return self._job or made_up_job()

    @property
    def reason(self) -> Reason | None:
        """Why the handler must stop, or None if it may continue.

        A handler that learns here of a lease in doubt may return early, so its job is given back, whatever it returns.
        """
        if self._is_in_doubt:
            self._has_seen_doubt = True
        return "lease_lost" if self._has_seen_doubt else self._firm_reason

    @reason.setter
    def reason(self, reason: Reason | None) -> None:
        self._firm_reason = reason

    @property
    def cancelled(self) -> threading.Event:
        """An event that is set as soon as the handler must stop, for any reason."""
        # Created on demand: few handlers use the event, and creating it costs more than the rest of the context.
        if self._cancelled is None:
            with _creating:
                self._cancelled = self._cancelled or _StopEvent(self)
                self._update_event()
        return self._cancelled

    def _update_event(self) -> None:
        if self._cancelled is not None and (self._firm_reason or self._is_in_doubt or self._has_seen_doubt):
            self._cancelled.set()

    @property
    def lease_lost(self) -> bool:
        """Whether the lease is lost or in doubt, so that another worker may run the job. The result is discarded."""
        return self.reason == "lease_lost"

    def check(self) -> None:
        """Raise `Cancelled` if the handler must stop."""
        if (reason := self.reason) is not None:
            self._note_cut()
            raise Cancelled(reason)

    def _note_cut(self) -> None:
        """For the worker: record that `Cancelled` is about to be raised in the current thread or task."""
        self._is_cut_short = True
        if self._steps is not None:
            self._steps.flow.note_cut()

    def progress(self, percent: float | None = None, note: str | None = None) -> None:
        """Report progress. Does not block; a newer report replaces one that was not sent yet.

        percent: is rounded, and clamped to the range from 0 to 100. NaN is ignored.
        note: is cut to 1,024 characters.

        Raises:
            Cancelled: the handler must stop.
        """
        whole = _whole_percent(percent)
        if whole != DONE_PERCENT or self._firm_reason != "stopping":  # Otherwise finished work would run again.
            self.check()
        is_ignored = whole is None and percent is not None
        if is_ignored and note is None:
            return
        text = None if note is None else text_of(str(note)[:NOTE_CHARS_MAX])
        self._progress = without_none({"percent": whole, "note": text})
        self._link.send_within(0, self._slot, self._job)

    def log(self, text: str) -> None:
        """Add a line, or several, to the log of the job. Does not block, and never raises `Cancelled`.

        Lines are sent within half a second, and before the outcome of the job. The job keeps its newest 200 lines, and
        the first 1,000 characters of each. After a lost connection, a line may appear twice.
        """
        if self._log is None:
            with _creating:
                self._log = deque(maxlen=LOG_LINES_MAX) if self._log is None else self._log
        lines = str(text).splitlines()[-LOG_LINES_MAX:] or [""]
        self._log.extend([text_of(line[:LOG_LINE_CHARS_MAX]) for line in lines])
        if not self._is_log_due:
            self._is_log_due = True
            self._link.send_within(LOG_WITHIN_S, self._slot, self._job)

    def write(self, chunk: Any, *, step: str | None = None) -> None:
        """Add a JSON value, such as a piece of text, to the output that readers of the job follow. Does not block.

        Chunks are sent within 0.2 seconds, and before the result of their step or job. Work that runs again replaces
        its output. A job keeps 1 MiB; beyond that, its readers are told that the output is cut.

        step: the running step to which the chunk belongs, or "" for none. Only a thread of a pool has to say that.

        Raises:
            Cancelled: the handler must stop.
            TypeError, ValueError: the chunk cannot be encoded as JSON, or the step does not run.
        """
        self.check()
        data, flow = _encode_chunk(chunk), self._steps and self._steps.flow
        if step and not (flow and step in flow.running):
            raise ValueError(f"step: expected the name of a step that is running, but got {step!r}")
        if self._unsent_output is None:
            with _creating:
                self._unsent_output = self._unsent_output or UnsentOutput()
        found, replayed = (flow.writing_step(), flow.replayed) if flow else ("", [])
        if (seconds := self._unsent_output.add(data, found if step is None else step, replayed)) is not None:
            self._link.send_output_in(seconds, self._slot, self._job)

    def used(self, cost: float) -> None:
        """Say what this attempt has really cost, such as the tokens of a call. The sum replaces the job's estimate.

        Raises:
            ValueError: `cost` is negative, or no number.
        """
        if not hasattr(cost, "__float__") or not 0 <= cost < math.inf:
            raise ValueError(f"used: expected a number of at least 0, but got {cost!r}")
        with _creating:
            self._used_cost = min((self._used_cost or 0) + math.ceil(cost), COST_MAX)

    def enqueue_next(self, jobs: Iterable[NewJob], *, if_unread: str | Iterable[str] | None = None) -> None:
        """Enqueue these jobs together with the handler's result: exactly once, and only if this attempt succeeds.

        A job that takes over this job's unique key also gets the unread messages.

        if_unread: enqueue the jobs only if this job ends with an unread message that has one of these names. No other
        call of `enqueue_next` may follow.

        Raises:
            Dead: the attempt has more than 1,000 such jobs, or one is invalid; or this is called within a step.
        """
        if self._steps is not None:
            self._steps.flow.check_outside("enqueue_next")
        if self._next_condition:
            raise Dead("enqueue_next was called after a call with if_unread: make the call with if_unread the last one")
        news = encoded(self._with_limit_key(jobs), REPORT_JOBS_MAX - len(self._next_jobs))
        try:
            check_jobs(news, len(self._next_jobs))
        except Refused as error:
            raise Dead(f"a new job is invalid: {error}") from None
        if self._codecs is not None:
            try:
                require_keys(self._codecs, self.job.id, news)
            except MissingKey as error:
                raise Dead(f"a new job cannot be encoded: {error}") from error
        with _creating:
            if if_unread is not None:
                self._next_condition = condition_of(self.job, if_unread, self._next_jobs, news)
            self._next_jobs = [*self._next_jobs, *news]

    def _with_limit_key(self, jobs: Iterable[NewJob]) -> list[NewJob]:
        return [with_limit_key_of(self.job, new) for new in jobs] if self._passes_limit_key else list(jobs)

    @property
    def _messages_read(self) -> Sequence[Mapping[str, str]]:
        """For the engine's thread: the field `answers_read` for the release of the job."""
        return () if self._steps is None else self._steps.stored.messages_read

    def _report_slow_steps(self) -> None:
        """For the engine's thread: have the steps reported that have been running for some seconds, each once."""
        if self._steps is not None and self._slow is None:
            self._slow = self._steps.stored.report_of_slow_steps()
            if self._slow is not None:
                self._link.send_within(0, self._slot, self._job)

    @property
    def _has_reports(self) -> bool:
        """For the engine's thread: whether `_take_reports` would return progress or log lines."""
        return self._progress is not self._sent or bool(self._log)

    def _take_reports(self) -> list[Mapping[str, Any]]:
        """For the engine's thread: return the progress and log lines since the last call, as fields of requests."""
        reports: list[Mapping[str, Any]] = []
        if self._progress is not self._sent:
            self._sent = self._progress
            reports.append(self._sent or {})
        if self._slow is not None:
            reports.append(self._slow)
            self._slow = None
        if self._log is not None:
            # First clear the flag, then read the lines. `log` does the reverse, so no line is left without a request.
            self._is_log_due = False
            lines = [self._log.popleft() for _ in range(len(self._log))]
            starts = range(0, len(lines), LOG_REPORT_LINES_MAX)
            reports += [{"log": lines[start : start + LOG_REPORT_LINES_MAX]} for start in starts]
        return reports

    @property
    def max_attempts(self) -> int:
        """How often the job may run. A stored step resets the count, so detect the last run with `is_last_attempt`."""
        return self._max_attempts or self.job.max_attempts

    @max_attempts.setter
    def max_attempts(self, attempts: int) -> None:
        self._max_attempts = attempts

    @property
    def is_last_attempt(self) -> bool:
        """Whether the job has no attempt left after this one. Storing a step gives all attempts back.

        After a step's error from a last attempt, a replay gets True again, so that the handler takes the same path.
        With `defaults="1.5"`, the handler may then run a refund step, and raise the error again to end the job.
        An error that is never retried, such as `Dead`, ends the job even if this value is False.
        """
        return self._gets_no_retry if self._steps is None else self._steps.read_is_last_attempt()

    @property
    def _gets_no_retry(self) -> bool:
        """Whether the job would die if this attempt failed now."""
        if self._is_cut_short and self._firm_reason == "stopping":
            return False
        return not self._has_attempts_left or (self._steps is not None and not self._steps.may_retry)

    @property
    def _has_attempts_left(self) -> bool:
        """For a framework: whether the queue would retry the job if this attempt failed now."""
        if self._job is None:
            return False
        return self._counted_attempt() < self.max_attempts

    def _counted_attempt(self) -> int:
        """The number of this attempt, counted from the job's last stored step."""
        if self._steps is not None and self._steps.stored.has_advanced:
            return 1
        return self.job.attempt - self.job.uncounted_attempts

    def _request_defaults(self, defaults: Mapping[str, Any]) -> Future[None] | None:
        """For frameworks: start to store those of a handler's options that the job lacks. None: it lacks none.

        defaults: the field of that name in a progress report; see docs/reference/api/jobs.md#report-on-a-job.
        """
        job = self.job
        has_other_attempts = defaults.get("max_attempts", job.max_attempts) != job.max_attempts
        lacks = (
            ("on_failure" in defaults and not job.on_failure and not job.cleanup_of)
            or ("backoff" in defaults and "backoff" not in job.own_values)
            or (has_other_attempts and "max_attempts" not in job.own_values)
        )
        return self._link.store_defaults(self._slot, job, defaults) if lacks and not job.dead_letter_source else None

    def _forbid_retries(self) -> None:
        """For frameworks: declare that the job will not be retried, so that `is_last_attempt` is True."""
        self._own_steps().may_retry = False

    def _guard_waits(self, why_not: Callable[[], str | None]) -> None:
        """For frameworks: call `why_not` before the job sleeps or waits. If it returns a text, the job is DEAD."""
        self._own_steps().waits.why_no_wait = why_not

    def _parked_for_bug(self, error: BaseException) -> Parked | Dead | None:
        """For frameworks: the exception that replaces this error if `park_bugs` applies. See `bugs.parked_for_bug`."""
        if not self._parks.bugs or self._firm_reason not in {None, "stopping"}:
            return None
        if self._counted_attempt() < PARKED_AT_FAILURE and not self._gets_no_retry:
            return None
        return parked_for_bug(self.job, self._own_steps(), error)

    def _only_replay(self, accepted: Accepted) -> Steps:
        """For `cqueue check`: let the handler end at its first new step. The result shows how far the handler came."""
        flow = self._own_steps().flow
        flow.is_check = True
        flow.sample_of = cache(partial(accepted.sample_of, self.job.type))
        flow.is_removed = cache(partial(accepted.is_removed, self.job.type))
        return self._own_steps()

    def _end_steps(self) -> None:
        """Wait until the steps that still run are stored. The worker calls this in a `finally` around the handler.

        Raises:
            Cancelled, Dead, Suspended: a step or wait has ended the attempt, although the handler has caught that.
        """
        if self._steps is not None or (self._job is not None and self._job.steps):  # it may have a marker
            complete(self._own_steps().end(sys.exception(), sleep_blocking))

    async def _end_steps_async(self) -> None:
        """Wait until the steps that still run are stored. The worker calls this after an `async def` handler."""
        if self._steps is not None or (self._job is not None and self._job.steps):
            await self._own_steps().end(sys.exception(), sleep_to_the_end)

    def _free_variables(self, error: BaseException | None = None) -> None:
        """For the worker: free the variables of the ended handler, once its `error` has been logged."""
        if self._steps is not None:
            clear_frames([error, *self._steps.detach()])
        elif error is not None:
            clear_frames([error])

    def _own_steps(self) -> Steps:
        if self._steps is None:
            live = self._live_branches()
            with _creating:
                store = partial(self._link.store_step, self._slot, self._job)
                self._steps = self._steps or Steps(self._job, self, store, live)
        return self._steps

    def _live_branches(self) -> LiveBranches:
        with _creating:
            if self._live is None:
                self._live = LiveBranches()
        return self._live

    def _note_new_task(self) -> None:
        if self._steps is not None:
            self._steps.note_new_task()

    def _children_of(self, name: str, jobs: Iterable[Any]) -> NewChildren:
        news = self._with_limit_key(jobs)
        if self.job.queue != "default" and any(isinstance(new, Mapping) and not new.get("queue") for new in news):
            hint = (
                "a child job without `queue` goes to the queue `default`, not to its parent's queue: set `queue` on "
                "each child job"
            )
            logs.warn_once(log, "child_without_queue", type=self.job.type, hint=hint)
        return super()._children_of(name, news)

    def _request_children(self, wanted: Gathering) -> Future[list[Child] | None]:
        return self._link.gather_children(self._slot, self._job, wanted)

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
        is_new = self._firm_reason is None and not self._has_seen_doubt
        if self._firm_reason is None or reason == "lease_lost":
            with _creating:
                self._firm_reason = reason
                self._update_event()
        if (on_stop := self._on_stop) is not None:
            on_stop(self, reason)
        return is_new

    def _doubt_lease(self, *, is_in_doubt: bool) -> None:
        """Ask the handler to stop because no node extends its lease. False withdraws a request that it has not seen."""
        with _creating:
            if self._cancelled is not None and self._is_in_doubt and not (self._firm_reason or self._has_seen_doubt):
                self._cancelled.clear()
            self._is_in_doubt = is_in_doubt
            self._update_event()


keep_old_names(
    Context,
    *("codecs", "doubt_lease", "end_steps", "end_steps_async", "failed_step_s", "firm_reason"),
    *("forbid_retries", "guard_waits", "has_attempts_left", "has_reports", "has_returned"),
    *("has_seen_doubt", "interruption", "is_cut_short", "line_watch", "next_jobs", "note_cut", "on_stop"),
    *("only_replay", "parked_for_bug", "parks", "passes_limit_key", "request_defaults", "take_reports"),
    *("trace_tags", "unsent_output", "used_cost"),
)


def _whole_percent(percent: Any) -> int | None:
    """The nearest whole number from 0 to 100, or None for NaN and other values that are no number."""
    try:
        number = float(percent)
    except (TypeError, ValueError, OverflowError):
        return None
    if math.isnan(number):
        return None
    return int(min(max(number, 0), PERCENT_MAX) + 0.5)


def _encode_chunk(chunk: Any) -> bytes:
    """The JSON of a chunk of output, with a replacement character for each half of a surrogate pair."""
    try:
        return encode(chunk)
    except ValueError:
        return encode(well_formed(chunk))


class _StopEvent(threading.Event):
    """The event `Context.cancelled`. A handler that finds it set has seen `Context.reason`."""

    def __init__(self, context: Context) -> None:
        super().__init__()
        self._context = context

    def is_set(self) -> bool:
        # Without a reason, either the request has just been withdrawn, or the handler has set the event itself.
        return super().is_set() and (self._context.reason is not None or super().is_set())

    def wait(self, timeout: float | None = None) -> bool:
        while super().wait(timeout):
            if self.is_set():
                return True
        return False


_creating: Final = threading.Lock()

Handler = Callable[[Job, Context], Any]
"""A function that runs a job, and returns its result. It may be `async def`."""
Around = Callable[[Job, Context], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]
"""A middleware: a context manager around the handler, which sees the handler's exception."""
Middleware = Around | Callable[[Job, Context], Iterator[Any] | AsyncIterator[Any]]
"""Code that runs around each handler: a function that returns a context manager, or has one `yield` for the handler."""


Lifespan = Callable[
    [], AbstractContextManager[Any] | AbstractAsyncContextManager[Any] | Iterator[Any] | AsyncIterator[Any]
]
"""Opens and closes the resources of a worker process: a function that returns a context manager, or has one `yield`."""


def is_async(function: Callable[..., Any]) -> bool:
    """Whether a function, or the `__call__` of an object, is `async def`."""
    return iscoroutinefunction(function) or iscoroutinefunction(type(function).__call__)
