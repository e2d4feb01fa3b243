"""Reports progress and outcomes of the held jobs to the queue, in batches, and takes the next jobs with them.

Pending reports are sent at once, in one request per operation; those that arrive meanwhile go together in the next
request. A single job is therefore reported without delay, and a thousand jobs need few requests. Each report has its
lease token, so that it can be retried safely; only the queue decides whether it arrived in time. Progress and log lines
go first, because a job that has ended takes none. Steps have requests of their own, because handlers wait for them.

A request that concludes jobs also dequeues the next ones, if there is room. It does not wait for a job, so that no
report is delayed; if there is none, the engine's own dequeue waits. Only one request for jobs, of either kind, is in
flight at a time, so that the worker never gets more jobs than it has room for.

An outcome is repeated for as long as no node answers, because no lease expires in a cluster without a leader. But if
an outcome fails for a whole lease although a node answers the extensions, a proxy blocks that outcome. It then gets a
last try in a request of its own, and is given up.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeGuard, TypeVar

import msgspec
from msgspec import Raw, Struct

from cqueue import logs
from cqueue.client import jobs
from cqueue.client.async_client import AsyncClient
from cqueue.client.batching import SHARED_CODES
from cqueue.client.job_reader import RawJob, jobs_of, reader_of
from cqueue.client.jobs import with_next
from cqueue.client.models import Job, Outcome
from cqueue.client.options import DequeueOptions, Settled
from cqueue.client.request import Request, RetryMode, reader, seconds_of
from cqueue.client.retry import NOT_UPGRADED, TIMEOUT_S_DEFAULT
from cqueue.client.values import encode
from cqueue.errors import CqueueError, Refused, Unavailable
from cqueue.worker import children, failures
from cqueue.worker import outcomes as endings
from cqueue.worker.context import Attempt, Owner
from cqueue.worker.lease_keeper import IDS_EACH, JOBS_MAX
from cqueue.worker.outcomes import AttemptOutcome, Cancelled, Dead, Suspended, Verb, code_of, is_decided
from cqueue.worker.steps import NewStep, errors_name

log = logs.of(__name__)

REPORT_BYTES_MAX: Final = 524_288
"""The size limit of all results and errors in one request: half of a node's default. A larger one is sent alone."""
PAUSE_S: Final = 1.0
"""The pause before a request is sent again, after all retries of the client have failed."""
NEXT_S_MAX: Final = 5.0
"""How long the client retries a report that also dequeues jobs, adds jobs or stores steps.

The limit is short, because other requests wait meanwhile, and the report's cluster may be down.
"""
NO_LOG_S: Final = 60.0
"""How long to send no log lines of jobs after a node has refused them, as a node of an older version does."""

T = TypeVar("T")

_VERBS: Final = {"conclude": jobs.conclude_many, "fail": jobs.fail_many, "release": jobs.release_many}


class Concluded(Struct):
    """The response to a conclude that also dequeues: the outcome for each reported job, and the newly leased jobs."""

    results: list[Outcome]
    next: list[Job]


class _RawConcluded(Struct):
    results: list[Outcome]
    next: list[RawJob]


_read_concluded: Final = reader_of(
    Concluded, _RawConcluded, lambda raw: Concluded(raw.results, list(jobs_of(raw.next)))
)


_read_outcome: Final = reader(Outcome)


class Reporters:
    """Keeps one `Reporter` for each cluster, so that a slow cluster does not delay the reports to other clusters."""

    def __init__(self, client: AsyncClient, options: DequeueOptions, owner: Owner) -> None:
        self._make = partial(Reporter, client, options, owner)
        self._by_cluster: dict[int, Reporter] = {}
        self._tasks: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Send reports until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            try:
                await asyncio.Event().wait()
            finally:
                self._tasks = None

    def of(self, attempt: Attempt) -> Reporter:
        """The reporter for the cluster of this job."""
        number = attempt.job.id // IDS_EACH
        reporter = self._by_cluster.get(number)
        if reporter is None:
            reporter = self._by_cluster[number] = self._make()
            if self._tasks is not None:  # else the worker has ended
                self._tasks.create_task(reporter.run())
        return reporter


class Reporter:
    """Sends the progress, steps and outcomes of jobs to one cluster. `options` say which jobs to dequeue with them."""

    def __init__(self, client: AsyncClient, options: DequeueOptions, owner: Owner) -> None:
        self._client, self._options, self._owner = client, {**options, "wait": 0}, owner
        self._lease_s = seconds_of(options["lease_seconds"])
        self._takes_next = True
        """Whether a conclude also dequeues jobs. It becomes False when a node is too old to accept that."""
        self._ended: deque[Attempt] = deque()
        self._progressed: dict[Attempt, None] = {}
        self._log_from_s = 0.0
        self._has_reports = asyncio.Event()
        self._steps: deque[_Unstored] = deque()
        self._storing = asyncio.Lock()

    def ended(self, attempt: Attempt) -> None:
        """Report the outcome of an attempt."""
        self._ended.append(attempt)
        self._has_reports.set()

    def progressed(self, attempt: Attempt) -> None:
        """Report the progress and the log lines of an attempt."""
        self._progressed[attempt] = None
        self._has_reports.set()

    async def store(self, attempt: Attempt, step: NewStep) -> bool:
        """Send a step's result or error, in one request with other pending steps, and wait until it is stored.

        Returns whether the queue can store errors of steps. Until all nodes have version 0.6, errors are left out.

        Raises:
            Cancelled: the attempt is over.
            Dead: the queue has refused the step.
            Suspended: a client has sent a value for the step meanwhile. The next attempt goes on with that value.
        """
        unstored = _Unstored(attempt, step, asyncio.get_running_loop().create_future())
        self._steps.append(unstored)
        while not unstored.stored.done():
            async with self._storing:  # for one request only, so that a step that keeps failing holds up no other
                if not unstored.stored.done():
                    await self._store(
                        _batch(self._steps, lambda each: len(each.step.result or b"") + len(each.step.error or b""))
                    )
        return unstored.stored.result()

    async def run(self) -> None:
        """Send reports until cancelled."""
        while True:
            await self._has_reports.wait()
            self._has_reports.clear()
            ended = [each for each in _batch(self._ended, _weight_of) if not each.context.lease_lost]
            for attempt in ended:
                attempt.is_reported = True
            await self._send_progress(ended)
            by_verb: dict[Verb, list[Attempt]] = {}
            requests = []
            for attempt in ended:
                if attempt.ending is not None and attempt.ending.verb == "conclude" and attempt.context.next_jobs:
                    requests.append(self._conclude_with_jobs(attempt, attempt.ending))
                elif attempt.ending is not None and attempt.is_last_try:
                    requests.append(self._settle(attempt.ending.verb, [attempt]))
                elif attempt.ending is not None:
                    by_verb.setdefault(attempt.ending.verb, []).append(attempt)
            # Handlers that end wake this task first, then the engine's, which would send a dequeue of its own.
            done = by_verb.pop("conclude", None)
            requests += [self._settle(verb, attempts) for verb, attempts in by_verb.items()]
            if done:
                count = self._owner.begin_taking() if self._takes_next else 0
                requests.append(self._settle("conclude", done, count))
            # Without `gather` a single request leaves at once, and this task is back before the next handler ends.
            await (requests[0] if len(requests) == 1 else asyncio.gather(*requests))
            if self._ended:
                self._has_reports.set()

    async def _settle(self, verb: Verb, attempts: Sequence[Attempt], count: int = 0) -> None:
        """Report outcomes, and take up to `count` jobs in the same request."""
        lines = [attempt.line(attempt.ending.fields) for attempt in attempts if attempt.ending]
        final = NOT_UPGRADED if verb == "release" else ""
        report = _VERBS[verb](lines)._replace(final_code=final, timeout_s=min(self._lease_s, TIMEOUT_S_DEFAULT))
        try:
            outcomes = await self._send(report, count)
        except (CqueueError, msgspec.MsgspecError) as error:
            unbegun = [attempt for attempt in attempts if attempt.ending is endings.UNBEGUN]
            if unbegun and code_of(error) == NOT_UPGRADED:  # Nodes before version 0.6 know only ordinary releases.
                for attempt in unbegun:
                    attempt.ending = endings.RELEASED
                await self._settle(verb, attempts)
                return
            is_too_new = isinstance(error, Unavailable) and error.code == NOT_UPGRADED == final
            if isinstance(error, CqueueError) and (is_too_new or _is_refused(error, len(attempts))):
                await self._refused(verb, attempts, error)
                return
            self._retry_later(verb, attempts, error)
        else:
            for attempt, outcome in zip(attempts, outcomes, strict=True):
                if outcome.code == "steps_full":  # the job's new wait would be one step too many
                    self._fail(attempt, endings.failed("the job has no room for another step", retryable=False))
                else:
                    self._owner.settled(attempt, outcome)

    async def _conclude_with_jobs(self, attempt: Attempt, ending: AttemptOutcome) -> None:
        """Conclude one job, and add the jobs that its handler has given to `enqueue_next`."""
        news: Any = list(map(Raw, attempt.context.next_jobs))
        call: Any = jobs.conclude(attempt.job, enqueue=news, **ending.fields)
        try:
            # The answer has the job, or its outcome if it is no longer kept. `Outcome` reads both.
            call = call._replace(read=_read_outcome, timeout_s=NEXT_S_MAX, final_code="queue_full")
            self._owner.settled(attempt, await self._client.run(call))
        except (CqueueError, msgspec.MsgspecError) as error:
            code = code_of(error)
            if code in children.LOST:
                self._owner.settled(attempt, Outcome(attempt.job.id, code=code))
            elif code in children.NO_ROOM:
                attempt.ending = endings.raised(children.given_back(attempt, error))
                self._retry([attempt])
            elif is_decided(error):
                why = f"the result or the next jobs were refused: {error.detail}"
                self._fail(attempt, endings.failed(why, retryable=False))
            else:
                self._retry_later("conclude", [attempt], error)

    async def _send(self, report: Request[list[Outcome]], count: int) -> list[Outcome]:
        if count:
            jobs: Sequence[Job] = ()
            try:
                request = with_next(report, {**self._options, "count": count}, _read_concluded)
                concluded = await self._client.run(request._replace(timeout_s=NEXT_S_MAX))
            except Refused as error:
                # The dequeue may be the reason, so send the report alone.
                if (error.pointer or "").startswith("/next"):
                    self._takes_next = False
            else:
                jobs = concluded.next
                return concluded.results
            finally:
                self._owner.end_taking(jobs)
        return await self._client.run(report)

    async def _refused(self, verb: Verb, attempts: Sequence[Attempt], error: CqueueError) -> None:
        """Handle a refused batch: one entry is invalid, or the batch is too large. Bisect it to find out which."""
        if len(attempts) > 1:
            half = len(attempts) // 2
            await self._settle(verb, attempts[:half])
            await self._settle(verb, attempts[half:])
            return
        (attempt,) = attempts
        if verb == "conclude":
            self._fail(attempt, endings.refused(error.detail))
        elif attempt.ending is not None and (plainer := endings.plainer(attempt.ending)):
            log.warning("settling_failed", verb=verb, jobs=1, code=code_of(error))
            attempt.ending = plainer
            self._retry(attempts)
        else:
            self._owner.settled(attempt, Outcome(attempt.job.id, code=error.code))

    def _fail(self, attempt: Attempt, ending: AttemptOutcome) -> None:
        """Report the failure `ending` for an attempt whose original outcome the queue has refused."""
        attempt.ending = ending
        failures.report(attempt, ending)
        self._retry([attempt])

    def _retry_later(self, verb: Verb, attempts: Sequence[Attempt], error: Exception) -> None:
        """Repeat outcomes after a pause, or give them up. Other reports and the extensions go on meanwhile."""
        loop, code, again = asyncio.get_running_loop(), code_of(error), []
        log.warning("settling_failed", verb=verb, jobs=len(attempts), code=code)
        for attempt in attempts:
            if isinstance(error, Unavailable):  # no node could be reached, or the answer asks for a later try
                attempt.failed_s, attempt.is_last_try = None, False
            elif attempt.is_last_try:
                self._owner.settled(attempt, Outcome(attempt.job.id, code=code))
                continue
            else:
                attempt.failed_s = attempt.failed_s or loop.time()
                attempt.is_last_try = self._owner.extended_s(attempt) >= attempt.failed_s + self._lease_s
            again.append(attempt)
        loop.call_later(PAUSE_S, self._retry, again)

    def _retry(self, attempts: Sequence[Attempt]) -> None:
        for attempt in reversed(attempts):
            attempt.is_reported = False
            self._ended.appendleft(attempt)
        self._has_reports.set()

    async def _store(self, steps: Sequence[_Unstored], *, with_errors: bool = True) -> None:
        call = jobs.progress_many([step.line(with_errors=with_errors) for step in steps])
        try:
            outcomes = await self._client.run(call._replace(timeout_s=NEXT_S_MAX, final_code=NOT_UPGRADED))
        except (CqueueError, msgspec.MsgspecError) as error:
            if with_errors and code_of(error) == NOT_UPGRADED:
                await self._store(steps, with_errors=False)
            elif code_of(error) == NOT_UPGRADED or not _is_refused(error, len(steps)):
                log.warning("storing_steps_failed", jobs=len(steps), code=code_of(error))
                await asyncio.sleep(PAUSE_S)
                for step in reversed(steps):
                    if step.attempt.context.lease_lost or step.attempt.is_reported:
                        step.stored.set_exception(Cancelled("lease_lost"))
                    else:
                        self._steps.appendleft(step)
            elif len(steps) > 1:  # one is invalid, or they are too large together
                half = len(steps) // 2
                await self._store(steps[:half])
                await self._store(steps[half:])
            else:
                steps[0].stored.set_exception(Dead(f"the step {steps[0].step.name} was refused: {error.detail}"))
            return
        for step, outcome in zip(steps, outcomes, strict=True):
            self._stored(step, outcome, with_errors=with_errors)

    def _stored(self, unstored: _Unstored, outcome: Outcome, *, with_errors: bool) -> None:
        attempt, step, stored = unstored
        match outcome.code:
            case "step_exists":
                stored.set_exception(Suspended(step.name, 0, []))
            case "steps_full":
                stored.set_exception(Dead(f"the job has no room for the step {step.name}"))
            case None:
                stored.set_result(with_errors)
                self._owner.answered(attempt, outcome)
            case _:
                self._owner.answered(attempt, outcome)
                stored.set_exception(Cancelled("lease_lost"))

    async def _send_progress(self, ended: Sequence[Attempt]) -> None:
        """Send pending progress and log lines, including those of the `ended` attempts, whose outcomes follow."""
        attempts = [attempt for attempt in self._progressed if not attempt.is_reported]
        self._progressed = {}
        reports = deque((each, fields) for each in (*attempts, *ended) for fields in each.context.take_reports())
        while reports:
            await self._send_reports(_batch(reports, lambda report: len(encode(report[1]))))

    async def _send_reports(self, reports: Sequence[_Report]) -> None:
        if self._log_from_s > asyncio.get_running_loop().time():
            reports = _without_log(reports)
        if not reports:
            return
        call = jobs.progress_many([attempt.line(fields) for attempt, fields in reports])
        try:
            # Without a key, a repeated request may add lines twice. With keys, busy workers could reach the limit for
            # keys, and then no client could enqueue safely.
            outcomes = await self._client.run(call._replace(again=RetryMode.ALWAYS, final_code=NOT_UPGRADED))
        except (CqueueError, msgspec.MsgspecError) as error:
            log.warning("telling_progress_failed", jobs=len(reports), code=code_of(error))
            others = _without_log(reports)
            if len(others) < len(reports) and (is_decided(error) or code_of(error) == NOT_UPGRADED):
                self._log_from_s = asyncio.get_running_loop().time() + NO_LOG_S
                await self._send_reports(others)
            return
        for (attempt, _), outcome in zip(reports, outcomes, strict=True):
            self._owner.answered(attempt, outcome)


class _Unstored(NamedTuple):
    """A step that waits to be sent. The future `stored` is done once the queue has the step, or has refused it."""

    attempt: Attempt
    step: NewStep
    stored: asyncio.Future[bool]

    def line(self, *, with_errors: bool) -> Settled:
        """The item that stores this step in a progress request for many jobs. `with_errors` includes its error."""
        name, result, error, will_retry = self.step
        failed = name if result is None else errors_name(name)
        errors = [] if error is None else [{"name": failed, "error": Raw(error), "will_retry": will_retry}]
        fields = {} if result is None else {"steps": [{"name": name, "value": Raw(result)}]}
        return self.attempt.line(fields | ({"step_errors": errors} if with_errors else {}))


_Report = tuple[Attempt, Mapping[str, Any]]
"""An attempt, and fields of a progress report."""


def _batch(items: deque[T], weight_of: Callable[[T], int]) -> list[T]:
    """Remove and return the first items, as many as fit into one request. `weight_of` gives an item's bytes."""
    batch: list[T] = []
    weight_bytes = 0
    while items and len(batch) < JOBS_MAX:
        weight_bytes += weight_of(items[0])
        if batch and weight_bytes > REPORT_BYTES_MAX:
            break
        batch.append(items.popleft())
    return batch


def _is_refused(error: Exception, items: int) -> TypeGuard[Refused]:
    """Whether a request is not to be repeated as it is: its refusal is final, or may be due to one of several items."""
    return is_decided(error) or (items > 1 and isinstance(error, Refused) and error.code not in SHARED_CODES)


def _weight_of(attempt: Attempt) -> int:
    return attempt.ending.weight_bytes if attempt.ending else 0


def _without_log(reports: Iterable[_Report]) -> list[_Report]:
    return [report for report in reports if "log" not in report[1]]
