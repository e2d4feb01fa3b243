"""Routes that tell what fails now, and what happened to jobs lately.

docs/reference/api/statistics.md is their contract.
"""

from __future__ import annotations

import time
from collections import Counter
from functools import partial
from typing import Final

import gevent
import msgspec
from gevent.lock import RLock
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from cqueue.client.models import NearLimit, StatusReport
from cqueue.core.types import constants
from cqueue.core.types.histograms import Report
from cqueue.core.types.jobs import BLOCKED, CONCLUDED, DEAD, EXPIRED, FINISHED, QUEUED, STATUSES, WAITING, Job
from cqueue.core.types.operations import Reach, reaches
from cqueue.core.types.queries import GetFigures, ListConsumers, ListFailures, ListJobs, ListQuotas
from cqueue.core.types.results import QueueState, Quotas
from cqueue.error_lines import failure_id, last_line
from cqueue.node.ipc import STATUS, WAITS, NodeStatus, decode_status, decode_waits, encode
from cqueue.web.auth.principal import Principal, principal_of
from cqueue.web.clusters.forwarder import for_caller
from cqueue.web.clusters.links import FORWARDED
from cqueue.web.clusters.router import Router
from cqueue.web.http import Environ
from cqueue.web.http.problems import Problem
from cqueue.web.http.response import Answer
from cqueue.web.replica.client import STALE, ReplicaClient
from cqueue.web.routes.route_spec import Application, ResponseSpec, read_spec, route
from cqueue.web.schemas import parameters, statistics
from cqueue.web.schemas.fields import now_ms, shown_seconds, shown_time, time_if
from cqueue.web.schemas.parameters import ConsumersParameters, FailuresParameters, HistoryParameters, QueryParameters
from cqueue.web.schemas.queues import limited_by
from cqueue.web.schemas.quotas import decode_quotas

READ_S_MAX: Final = 0.5
"""The time limit for reading failed jobs in one request, in seconds. The newest jobs are read first."""
OTHERS_S_MAX: Final = 3.0
"""How long other clusters may take for their status."""
KEPT_RATIO: Final = 20
"""The list of failed jobs is cached for this many times as long as it took to read."""
KEPT_S_MIN: Final = 1.0
CALLERS_MAX: Final = 100
"""How many lists of failed jobs are cached. There is one for each set of queues that callers may access."""
QUEUES_COMPARED_MAX: Final = 10
"""For at most this many queues, concluded jobs are read too, to find what sets the failed jobs apart."""
COMPARED_JOBS: Final = 100


LARGEST_SHOWN: Final = 3
"""How many queues the status names for a limit on memory."""


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes to `app`."""
    failed_jobs = FailedJobsReader(replica)

    @route(app, "GET /status", read_spec(ResponseSpec("the queues in trouble", (statistics.StatusAnswer,))))
    def get_status(environ: Environ) -> Answer:
        """Shows what fails now, and which other queues need attention."""
        given = parameters.read(environ, QueryParameters)
        node = decode_status(replica.ask(STATUS)[0])
        if given.consistency == "stale" and node.leader is None:
            raise Problem("no_leader", "this node knows no leader, so it cannot know what fails now", retry_after_s=1)
        pages = list(replica.queue_pages(environ, given))
        states, index = [state for page, _ in pages for state in page], pages[-1][1]
        found = failed_jobs.read(environ, given)
        at_ms = max([state.now_ms for state in states], default=0)
        failing = _failing(replica, environ, statistics.candidates(states, found.jobs, at_ms), at_ms)
        answer = statistics.StatusAnswer(
            tuple([_failing_answer(each, found) for each in failing]),
            tuple(_attention(states, found, {each.queue for each in failing}, at_ms)),
            len(states),
            _near_limits(node.capacity, replica.query(environ, decode_quotas, ListQuotas(), STALE)[0], states),
            _refused(node, principal_of(environ)),
            dead_letters=sum([job.is_dead_letter for job in found.jobs]),
            is_partial=not found.is_all,
        )
        if replica.router is None:
            return Answer(200, statistics.encode(answer), index)
        others = {} if FORWARDED in environ else _of_other_clusters(replica.router, environ, given)
        return Answer(200, statistics.of_clusters({replica.router.clusters.own: answer, **others}), index)

    @route(
        app,
        "GET /history",
        read_spec(ResponseSpec("the figures", (statistics.HistoryAnswer,)), query=HistoryParameters),
    )
    def get_figures(environ: Environ) -> Answer:
        """Counts what happened to jobs in the last hour or day."""
        given = parameters.read(environ, HistoryParameters)
        by = None if given.by is UNSET else given.by
        query = GetFigures(given.range, parameters.queue(given.queue), _type(given.type), by is not None)
        found, index = replica.query(environ, statistics.decode_figures, query, given)
        report = Report(found, now_ms())
        # Other requests go on while this one adds up the figures of a thousand queues.
        series = None if by is None else report.totals(by, partial(gevent.sleep, 0))
        return Answer(200, statistics.history_json(report, series, by), index)

    @route(
        app,
        "GET /failures",
        read_spec(ResponseSpec("some failures", (statistics.FailuresAnswer,)), query=FailuresParameters),
    )
    def list_failures(environ: Environ) -> Answer:
        """Lists failed attempts, grouped by type and error."""
        given = parameters.read(environ, FailuresParameters)
        query = ListFailures(
            given.limit,
            given.order == "frequent",
            parameters.cursor_failure(given.cursor),
            parameters.queue(given.queue),
            _type(given.type),
        )
        page, index = replica.query(environ, statistics.decode_failures, query, given)
        cursor = None if page.next is None else parameters.cursor_of(f"{page.next[0]} {page.next[1]}")
        jobs = failed_jobs.read(environ, given) if given.now else None
        return Answer(200, statistics.failures_json(page.failures, cursor, jobs, now_ms()), index)

    @route(
        app,
        "GET /consumers",
        read_spec(ResponseSpec("the consumers", (statistics.ConsumersAnswer,)), query=ConsumersParameters),
    )
    def list_consumers(environ: Environ) -> Answer:
        """Lists consumers with the jobs they hold, and the queues in which they wait for one."""
        given = parameters.read(environ, ConsumersParameters)
        found, index = replica.query(environ, statistics.decode_consumers, ListConsumers(), given)
        reach = principal_of(environ).queues
        waits = [wait for wait in decode_waits(replica.ask(WAITS, encode(given.type))[0]) if reaches(reach, wait[1])]
        return Answer(200, statistics.consumers_json(found.consumers, waits, now_ms() // 1000 * 1000), index)


def _of_other_clusters(router: Router, environ: Environ, given: QueryParameters) -> dict[str, StatusReport | str]:
    """The status of each other cluster, or why it has given none."""
    asked = for_caller(environ, "GET", "/status") | {"QUERY_STRING": f"consistency={given.consistency}"}
    asks = {name: gevent.spawn(router.ask_or_none, name, asked) for name in router.links}
    gevent.joinall(list(asks.values()), timeout=OTHERS_S_MAX)

    def report_of(answer: Answer | None) -> StatusReport | str:
        if answer is None:
            return "it does not answer, or has no leader"
        if answer.status.startswith("200"):
            return msgspec.json.decode(answer.body, type=StatusReport)
        return f"it has answered {answer.status}"

    return {name: report_of(ask.value) for name, ask in asks.items()}


def _refused(node: NodeStatus, caller: Principal) -> str | None:
    """The code of the last refusal at a limit. A caller with only some queues learns only of refusals in those."""
    if caller.queues is None:
        return node.refused
    return next((code for queue, code in reversed(node.refused_by_queue.items()) if caller.has_queue(queue)), None)


def _near_limits(
    capacity: dict[str, tuple[int, int]], quotas: Quotas, states: list[QueueState]
) -> tuple[NearLimit, ...]:
    """Return the limits that are reached or near, the fullest first. `capacity` is {limit: (used, allowed)}."""
    every = [NearLimit(name, used, allowed) for name, (used, allowed) in capacity.items()]
    every += [
        NearLimit("quota", each.bytes - each.deletable_bytes, each.max_bytes, pattern=each.pattern)
        for each in quotas.quotas
    ]
    near = [_with_largest(each, states) for each in every if each.used >= statistics.NEAR * each.allowed]
    return tuple(sorted(near, key=lambda each: each.allowed / (each.used or 1)))


def _with_largest(near: NearLimit, states: list[QueueState]) -> NearLimit:
    """Add to a limit on memory which of the caller's queues, `states`, take the most of it."""
    taken = Counter({each.queue: each.bytes for each in states if reaches((near.pattern or "*",), each.queue)})
    largest = dict((+taken).most_common(LARGEST_SHOWN)) if near.limit in {"bytes", "memory", "quota"} else None
    return statistics.NearLimitAnswer(near.limit, near.used, near.allowed, None, near.pattern, largest or None)


def _type(name: str | UnsetType) -> str | None:
    return None if name is UNSET else parameters.types([name])[0]


def _failing(replica: ReplicaClient, environ: Environ, names: set[str], at_ms: int) -> list[statistics.Failing]:
    """Return the queues among `names` that are failing now, those with the most failed attempts first."""
    if not names:
        return []
    query = GetFigures("hour", by_series=True)
    hour, _ = replica.query(environ, statistics.decode_figures, query, STALE)
    minutes = statistics.ended_by_queue(hour)
    found = [statistics.failing(name, minutes.get(name, {}), at_ms) for name in names]
    failing = [each for each in found if each is not None]
    if any(statistics.is_from_before(each, at_ms) for each in failing):
        day, _ = replica.query(environ, statistics.decode_figures, GetFigures("day", by_series=True), STALE)
        half_hours = statistics.ended_by_queue(day)
        failing = [
            statistics.since_yesterday(each, half_hours.get(each.queue, {}))
            if statistics.is_from_before(each, at_ms)
            else each
            for each in failing
        ]
    return sorted(failing, key=lambda each: (-each.failed, each.since_ms, each.queue))


def _failing_answer(each: statistics.Failing, found: statistics.FailedJobs) -> statistics.FailingAnswer:
    jobs = [job for job in found.jobs if job.queue == each.queue and job.at_ms >= each.since_ms]
    failure, error = statistics.most_frequent_error(jobs) if jobs else (None, None)
    return statistics.FailingAnswer(
        queue=each.queue,
        since=shown_time(each.since_ms),
        per_second=round(each.failed * 1000 / each.over_ms, 3),
        ratio=round(each.failed / each.ended, 3),
        jobs=len(jobs),
        dead=sum([job.is_dead for job in jobs]),
        failure=failure,
        error=error,
        cluster=None,
        **statistics.shared(found, jobs),
    )


def _attention(
    states: list[QueueState], found: statistics.FailedJobs, failing: set[str], at_ms: int
) -> list[statistics.AttentionAnswer]:
    """List the queues that need attention, sorted by reason, then by the most dead and waiting jobs.

    Dead jobs are no reason for the queues in `failing`, which are reported separately.
    """
    died = statistics.died_lately(found.jobs, at_ms)
    letters = {state.settings.dead_letter_queue for state in states}
    answers = []
    for state in states:
        dead = [] if state.queue in failing else died.get(state.queue, [])
        stuck = found.stuck[state.queue]
        reasons = statistics.reasons(state, len(dead), stuck, takes_dead_letters=state.queue in letters, now_ms=at_ms)
        if reasons:
            answers.append(
                statistics.AttentionAnswer(
                    queue=state.queue,
                    reasons=tuple(reasons),
                    depth=statistics.depth_of(state),
                    dead=len(dead),
                    since=time_if(min([job.at_ms for job in dead], default=0)),
                    oldest_age_seconds=shown_seconds(max(at_ms - state.ready_ms, 0)) if state.ready_ms else None,
                    ready=state.counts[QUEUED] if "no_consumer" in reasons else 0,
                    expired=state.counts[EXPIRED] if "expired" in reasons else 0,
                    expired_at=time_if(state.expired_ms if "expired" in reasons else 0),
                    parent_failed=stuck,
                    limited_by=limited_by(state) if "limited" in reasons else {},
                )
            )
    return sorted(
        answers, key=lambda each: (statistics.REASONS.index(each.reasons[0]), -each.dead, -each.depth, each.queue)
    )


class FailedJobsReader:
    """Reads and caches the jobs whose last attempt failed.

    The replicated state only counts past failures. This class reads the jobs themselves, so redriven and deleted jobs
    are left out. Reading thousands of jobs is slow, so a result is cached for a multiple of the time it took, and
    serves requests that accept stale data.

    `_errors` caches the failure id and the error line by a hash of the error, as computing them is the slowest part.
    """

    def __init__(self, replica: ReplicaClient) -> None:
        self._replica = replica
        self._kept: dict[Reach | None, tuple[float, statistics.FailedJobs]] = {}
        self._errors: dict[int, tuple[str, str]] = {}
        self._lock = RLock()

    def read(self, environ: Environ, given: QueryParameters) -> statistics.FailedJobs:
        """The failed jobs in the queues that the caller may access, at least as new as `given` requires."""
        reach = principal_of(environ).queues
        least = 0 if given.min_index is UNSET else given.min_index
        with self._lock:
            until_s, found = self._kept.pop(reach, (0.0, None)) if given.consistency == "stale" else (0.0, None)
            if found is None or found.at_index < least or time.monotonic() >= until_s:
                begun_s = time.monotonic()
                found = self._read(environ, given)
                now_s = time.monotonic()
                until_s = now_s + max(KEPT_S_MIN, KEPT_RATIO * (now_s - begun_s))
            self._kept[reach] = until_s, found
            if len(self._kept) > CALLERS_MAX:
                del self._kept[next(iter(self._kept))]
            return found

    def _read(self, environ: Environ, given: QueryParameters) -> statistics.FailedJobs:
        statuses = tuple(status for status in STATUSES if status not in FINISHED or status == DEAD)
        query = ListJobs(
            count=constants.PAGE_JOBS_MAX, newest_first=True, statuses=statuses, show="summary", has_failed=True
        )
        jobs: list[statistics.FailedJob] = []
        errors: dict[int, tuple[str, str]] = {}
        is_all, at_index = False, 0
        for page, page_index in self._replica.pages(environ, query, given, READ_S_MAX):
            jobs += [self._record_of(job, errors) for job in page.jobs]
            is_all, at_index = page.next is None, page_index
        self._errors = errors
        most = Counter([job.queue for job in jobs]).most_common(QUEUES_COMPARED_MAX)
        usual = {queue: self._usual(environ, queue) for queue, _ in most}
        return statistics.FailedJobs(jobs, usual, is_all, at_index, self._stuck(environ))

    def _stuck(self, environ: Environ) -> Counter[str]:
        """The BLOCKED jobs of each queue that wait for a failed job. Without BLOCKED jobs, no job is read."""
        query = ListJobs(count=constants.PAGE_JOBS_MAX, statuses=(BLOCKED,), show="count")
        blocked, _ = next(self._replica.pages(environ, query, STALE, READ_S_MAX))
        query = replace(query, show="summary", has_failed_parent=True)
        pages = self._replica.pages(environ, query, STALE, READ_S_MAX) if blocked.matched else ()
        return Counter([job.queue for page, _ in pages for job in page.jobs])

    def _record_of(self, job: Job, errors: dict[int, tuple[str, str]]) -> statistics.FailedJob:
        details = job.with_details()
        change = details.changes[-1]
        key = hash((job.type, change.error))
        known = errors.get(key) or self._errors.get(key)
        failure, line = errors[key] = known or (failure_id(job.type, change.error), last_line(change.error or ""))
        source = details.dead_letter_source if job.status in WAITING else ""  # as in the filter `died_from`
        is_dead = bool(source) or job.status == DEAD
        traits = _traits_of(job, change.consumer)
        return statistics.FailedJob(failure, source or job.queue, is_dead, bool(source), line, change.at_ms, traits)

    def _usual(self, environ: Environ, queue: str) -> frozenset[statistics.Trait]:
        """Return the tags and consumers that most of the queue's newest concluded jobs have."""
        query = ListJobs(queue=queue, count=COMPARED_JOBS, newest_first=True, statuses=(CONCLUDED,), show="summary")
        # The failed jobs are in this cluster, even if the queue belongs to another one, so the query has to stay here.
        page, _ = next(self._replica.pages(environ | {FORWARDED: "1"}, query, STALE, READ_S_MAX))
        return frozenset(statistics.frequent([_traits_of(job, job.consumer) for job in page.jobs]))


def _traits_of(job: Job, consumer: str | None) -> tuple[statistics.Trait, ...]:
    tags = [("tag", f"{name}:{value}") for name, value in job.tags.items()]
    return (*tags, *([("consumer", consumer)] if consumer else []))
