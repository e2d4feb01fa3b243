"""Makes the status of this cluster, with the one list of problems that the command, the page and the metric show.

Callers with only the role `monitor` get no text that comes from a job, a consumer or a push target.
"""

from collections import Counter, defaultdict
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

import gevent
import msgspec
from msgspec.structs import replace

from cqueue.client.models import NearLimit, StatusProblem, StatusReport
from cqueue.client.values.envelopes import PREFIX, described
from cqueue.server.core.memory.job_memory import BASE_BYTES, RESERVED_FOR_NEW_BYTES
from cqueue.server.core.types import constants
from cqueue.server.core.types.histograms import MINUTE_MS, FiguresFound, Range
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.queries import GetFigures, ListJobs, ListQuotas
from cqueue.server.core.types.results import Diagnosis, Finding, QueueHealth, Quotas
from cqueue.server.node.ipc import QUERY, STATUS, WITH_WORKERS, NodeStatus, decode_status, encode
from cqueue.server.web.auth.principal import VIEWERS, Principal, principal_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.replica import failing_types
from cqueue.server.web.replica.client import STALE, ReplicaClient
from cqueue.server.web.replica.failed_jobs import CALLERS_MAX, FailedJobsReader, healthy_sleepers
from cqueue.server.web.replica.job_warnings import warnings_of
from cqueue.server.web.replica.other_clusters import problems_between_clusters
from cqueue.server.web.schemas import statistics
from cqueue.server.web.schemas.fields import shown_seconds, shown_time, time_if
from cqueue.server.web.schemas.parameters import QueryParameters
from cqueue.server.web.schemas.queues import limited_by
from cqueue.server.web.schemas.quotas import decode_quotas
from cqueue.status_problems import (
    KINDS,
    of_failing,
    problem,
    problems_in,
    with_full_cluster,
    with_large_steps,
    with_problems,
    with_slot_holder,
    with_stored_errors,
)

LEADER_S_MAX: Final = 1.0
"""How long the status waits for the leader. It then shows what this node knows."""
LARGEST_SHOWN: Final = 3
"""How many queues the status names for a limit on memory."""
EMPTY_JOB_BYTES: Final = BASE_BYTES + RESERVED_FOR_NEW_BYTES + len(b"null")
"""A quota with fewer free bytes refuses every job."""
UNSEEN_MS_MAX: Final = 300_000
"""After this time without a status, a problem counts as new, because it may have ended in between."""
_NO_REASON: Final = "your token may not read the reason"
_NEUTRAL_DETAILS: Final = {
    "jobs_parked": "Jobs are parked",
    "answer_unread": "your token may not read the names of the answers",
    "key_paused": "(hidden from your token)",
    "no_worker": "your token may not read their names",
    "throttled": "the queue, a limit key or a job",
    "worker_stepped_back": "your token may not read their names",
}
"""For callers who may not read jobs, these texts or else `_NO_REASON` replace the details of a queue's problems."""


class StatusReader:
    """Reads the status for callers.

    _seen: by the queues of a caller, the time of its last status, and {(code, subject): since when} of its problems.
    """

    def __init__(self, replica: ReplicaClient) -> None:
        self._replica = replica
        self.failed_jobs = FailedJobsReader(replica)
        self._seen: dict[Reach | None, tuple[int, dict[tuple[str, str], datetime]]] = {}

    def read(self, environ: Environ, given: QueryParameters) -> tuple[StatusReport, int]:
        """The status of the caller's queues, and its log index. Without a leader, it has only the members' problems.

        Raises:
            Problem: there is no leader, and the caller may not see the problems of the members.
        """
        replica, caller = self._replica, principal_of(environ)
        is_current = given.consistency != "stale" and self._catch_up()
        data, index = replica.ask(STATUS, WITH_WORKERS)
        node = decode_status(data)
        if node.leader is None or node.is_excluded:
            return _of_members(node, caller), index
        diagnosis, found, index = self.failed_jobs.read(
            environ, replace(given, consistency="stale"), is_current=is_current
        )
        states, at_ms = diagnosis.queues, diagnosis.now_ms
        failing = _failing(replica, environ, statistics.candidates(diagnosis, found.erred), diagnosis)
        by_queue: defaultdict[str, list[statistics.FailedJob]] = defaultdict(list)
        if failing:
            for job in found.erred:
                by_queue[job.queue].append(job)
        answers = [_failing_answer(each, found._replace(jobs=by_queue[each.queue])) for each in failing]
        if not _reads_jobs(caller):
            answers = [_without_causes(each) for each in answers]
        broken = _broken_types(replica, environ, found, diagnosis)
        failing_queues = {each.queue for each in failing}
        dead_letters = sum([job.is_dead_letter for job in found.jobs])
        report = statistics.StatusAnswer(
            tuple(answers),
            tuple(_attention(states, found, failing_queues, at_ms)),
            len(states),
            _near_limits(node.capacity, replica.query(environ, decode_quotas, ListQuotas(), STALE)[0], states),
            _refused(node, caller),
            dead_letters=dead_letters,
            is_partial=not found.is_all,
            dead=sum([each.dead for each in states]),
            dead_kept_until=_first_deletion(states),
            notes=_notes_of(node) if caller.queues is None else (),
        )
        # The released field `failing` counts attempts. For the problems, the broken types take its place.
        judged = replace(report, failing=(), attention=tuple(_attention(states, found, set(broken), at_ms)))
        problems = with_full_cluster(_problems(judged, node, caller, diagnosis, found), _useful_max_bytes(node))
        problems = [_with_share_of_errors(each, report.limits, diagnosis) for each in problems]
        problems = _with_large_steps(_with_slot_holders(problems, node, caller), node, caller)
        if _reads_jobs(caller):
            problems = _with_errors_of_dead(problems, statistics.died_lately(found.jobs, at_ms))
        problems += [_of_broken(types, found, caller) for types in broken.values()]
        problems += warnings_of(found.jobs, diagnosis, reads_jobs=_reads_jobs(caller))
        problems += problems_between_clusters(replica, environ, _time(at_ms))
        return with_problems(report, self._dated(problems, caller.queues, diagnosis)), index

    def _catch_up(self) -> bool:
        """Wait until this node has applied all that is committed. Returns False if no leader confirms that soon."""
        with suppress(Problem, TimeoutError), gevent.Timeout(LEADER_S_MAX, TimeoutError):
            self._replica.ask(QUERY, encode(ListQuotas()))
            return True
        return False

    def _dated(self, problems: list[StatusProblem], reach: Reach | None, diagnosis: Diagnosis) -> list[StatusProblem]:
        """Keep one problem for each code and subject, with the earliest time that is known for it."""
        seen_ms, known = self._seen.pop(reach, (0, {}))
        known = known if diagnosis.now_ms - seen_ms < UNSEEN_MS_MAX else {}
        known |= {("queue_paused", each.queue): _time(each.paused_ms) for each in diagnosis.queues if each.paused_ms}
        by_key = {(each.code, each.subject): each for each in problems}
        since = {key: min(each.since, known.get(key, each.since)) for key, each in by_key.items()}
        self._seen[reach] = diagnosis.now_ms, since
        if len(self._seen) > CALLERS_MAX:
            del self._seen[next(iter(self._seen))]
        return [replace(each, since=since[key]) for key, each in by_key.items()]


def member_findings(node: NodeStatus, caller: Principal) -> list[Finding]:
    """The problems of the members that this version knows. A caller with only some queues sees only a pause."""
    codes = KINDS.keys() if caller.queues is None else {"all_paused"}
    return [each for each in node.findings if each.code in codes]


def _reads_jobs(caller: Principal) -> bool:
    return not VIEWERS.isdisjoint(caller.roles)


def _without_texts(finding: Finding) -> Finding:
    """Replace the detail of a problem of a queue, which can quote an error, a reason or a key of a job."""
    if finding.code in {"limit_missing", "schedule_unclaimed", "dead_deleted"}:  # the detail says nothing of a job
        return finding
    return replace(finding, detail=_NEUTRAL_DETAILS.get(finding.code, _NO_REASON))


def _without_causes(failing: statistics.FailingAnswer) -> statistics.FailingAnswer:
    return replace(failing, failure=None, error=None, tags={}, consumers={})


def _of_members(node: NodeStatus, caller: Principal) -> StatusReport:
    """The status of a node that has no current state, and so cannot know what is wrong with the queues."""
    if caller.queues is not None:
        raise Problem("no_leader", "no leader is known, so this node cannot report the status of the queues")
    findings = member_findings(node, caller)
    problems = [problem(each.code, each.subject, _time(each.since_ms), detail=each.detail) for each in findings]
    return with_problems(statistics.StatusAnswer((), (), 0, is_partial=True), problems)


def _findings_of_workers(node: NodeStatus, caller: Principal) -> list[Finding]:
    known = [each for each in node.of_workers if each.code in KINDS]
    return [each for each in known if caller.has_queue(each.subject)]


def _problems(
    report: StatusReport, node: NodeStatus, caller: Principal, diagnosis: Diagnosis, found: statistics.FailedJobs
) -> list[StatusProblem]:
    # Decoding turns the times of the response, which are strings, into datetimes.
    report = msgspec.json.decode(statistics.encode(report), type=StatusReport)
    report = replace(report, refused=None) if node.refused_by_queue else report
    problems = list(problems_in(report, _time(diagnosis.now_ms), EMPTY_JOB_BYTES))
    findings = [*diagnosis.findings, *_findings_of_workers(node, caller)]
    full = tuple([each.subject for each in problems if each.code in {"quota_full", "queue_full"}])
    for queue, refusal in node.refused_by_queue.items():
        if caller.has_queue(queue) and not reaches(full, queue):
            findings.append(Finding("jobs_refused", queue, detail=refusal.detail))
    if not _reads_jobs(caller):
        findings = list(dict.fromkeys(map(_without_texts, findings)))
    waiting = {each.queue: f"; the queue has {each.depth:,} waiting" for each in diagnosis.queues if each.depth}
    for each in (*member_findings(node, caller), *findings):
        detail = waiting.get(each.subject, "") if each.code == "no_progress" else _readable_detail(each)
        since = _time(each.since_ms or diagnosis.now_ms)
        jobs = {"parked": ["true"]} if each.code == "jobs_parked" else None
        problems.append(problem(each.code, each.subject, since, jobs, job_id=each.job_id, detail=detail))
    for queue, job in {job.queue: job for job in found.jobs if job.cleanup_id and job.is_dead}.items():
        error = job.error if _reads_jobs(caller) else None
        problems.append(problem("cleanup_dead", queue, _time(job.at_ms), job_id=job.cleanup_id, error=error))
    if caller.queues is not None:
        problems = [each for each in problems if each.code != "limit_near"]
    return _with_types_joined(problems)


def _useful_max_bytes(node: NodeStatus) -> int:
    """The highest `--max-bytes` that fits into the nodes' memory; 0 unless that limit would admit further jobs."""
    return node.fitting_bytes if node.fitting_bytes > max(node.capacity.get("bytes", (0, 0))) else 0


def _with_slot_holders(problems: list[StatusProblem], node: NodeStatus, caller: Principal) -> list[StatusProblem]:
    """Name the cause of a backlog, if a failing type occupies the queue's workers."""
    holders: dict[str, str | None] = {}
    for finding in node.of_workers:
        if finding.code == "slots_held":
            queue, _, kind = finding.detail.partition("\n")
            holders[finding.subject] = kind if _reads_jobs(caller) and caller.has_queue(queue) else None
    return [with_slot_holder(each, holders[each.subject]) if each.subject in holders else each for each in problems]


def _with_large_steps(problems: list[StatusProblem], node: NodeStatus, caller: Principal) -> list[StatusProblem]:
    """Name the cause of a shortage of memory, if that cause is the steps of jobs."""
    steps = next((each for each in node.of_workers if each.code == "steps_fill_memory"), None)
    if steps is None:
        return problems
    queue = steps.subject if caller.has_queue(steps.subject) else None
    kind = steps.detail if queue is not None and _reads_jobs(caller) else None
    return [with_large_steps(each, queue, kind) for each in problems]


def _with_share_of_errors(found: StatusProblem, limits: tuple[NearLimit, ...], diagnosis: Diagnosis) -> StatusProblem:
    """Say how much of a limit on memory is stored errors, if the problem is about such a limit."""
    for near in limits:
        of_quota = found.scope == "quota" and found.subject == near.pattern
        of_cluster = near.limit == "bytes" and (found.scope, found.subject) == ("limit", "bytes")
        is_refusal = near.limit == "bytes" and found.code == "jobs_refused"
        if of_quota or of_cluster or is_refusal:
            patterns = (near.pattern or "*",)
            taken = [size for queue, size in diagnosis.error_bytes.items() if reaches(patterns, queue)]
            return with_stored_errors(found, sum(taken), near.used)
    return found


def _with_errors_of_dead(
    problems: list[StatusProblem], died: dict[str, list[statistics.FailedJob]]
) -> list[StatusProblem]:
    """Give each problem `jobs_dead` the most frequent error of its jobs."""
    errors = {queue: statistics.most_frequent_error(jobs)[1] or None for queue, jobs in died.items()}
    return [replace(each, error=errors[each.subject]) if each.code == "jobs_dead" else each for each in problems]


def _readable_detail(finding: Finding) -> str:
    """The detail of a finding. An encoded reason for parking is replaced with the command that decodes the reason."""
    start, prefix, rest = finding.detail.partition(f": {PREFIX}")
    if finding.code != "jobs_parked" or not prefix:
        return finding.detail
    return f"{start}: {described(PREFIX + rest)}. Read it with `cqueue show {finding.job_id} --app MODULE:NAME`"


def _with_types_joined(problems: list[StatusProblem]) -> list[StatusProblem]:
    """A queue without any consumer has only the problem `no_consumer`, which then names the types, too."""
    of_types = {each.subject: each for each in problems if each.code == "no_worker"}
    joined = []
    for each in problems:
        if each.code == "no_consumer" and each.subject in of_types:
            joined.append(replace(each, message=f"{each.message} {of_types.pop(each.subject).message}"))
        elif each.code != "no_worker":
            joined.append(each)
    return [*joined, *of_types.values()]


def _broken_types(
    replica: ReplicaClient, environ: Environ, found: statistics.FailedJobs, diagnosis: Diagnosis
) -> dict[str, list[failing_types.Broken]]:
    """The broken types by queue, those with the most failing jobs first."""
    candidates, now_ms = failing_types.candidates(found.jobs), diagnosis.now_ms
    if not candidates:
        return {}

    def figures(over: Range) -> FiguresFound:
        query = GetFigures(over, attempts_of=frozenset([queue for queue, _ in candidates]))
        of_period: FiguresFound = replica.query(environ, statistics.decode_figures, query, STALE)[0]
        return of_period

    of_hour = figures("hour")
    hour, day = map(failing_types.concluded_by_type, (of_hour, figures("day")))
    of_queues = {each.queue: each.concluded for each in diagnosis.queues}
    by_queue: defaultdict[str, list[failing_types.Broken]] = defaultdict(list)
    for key, jobs in sorted(candidates.items(), key=lambda item: -len(item[1])):
        queue = jobs[0].queue
        if key in hour and key in day:
            periods = failing_types.last_day(hour[key], day[key], now_ms)
        else:  # the history has no separate figures for rarely used types
            periods = {(diagnosis.minute - 1) * MINUTE_MS: of_queues.get(queue, 0)}
        failed = failing_types.with_replaced_attempts(jobs, of_hour)
        if not failing_types.judge(failed, periods, now_ms):
            continue
        of_type = ListJobs(queue=queue, types=(jobs[0].type,), created_from_ms=max(min(periods), 0), count=1_000)
        sleepers = healthy_sleepers(replica, environ, of_type, failing_types.SLEEPERS_READ_S / len(candidates))
        if broken := failing_types.judge(failed, failing_types.with_sleepers(periods, sleepers), now_ms):
            by_queue[queue].append(broken)
    return by_queue


def _of_broken(types: list[failing_types.Broken], found: statistics.FailedJobs, caller: Principal) -> StatusProblem:
    """The problem `failing` of a queue with these broken types."""
    jobs = [job for each in types for job in each.jobs]
    failure, error = statistics.most_frequent_error(jobs)
    failing = statistics.FailingAnswer(
        queue=jobs[0].queue,
        since=_time(min([job.first_ms for job in jobs])),
        per_second=0,
        ratio=0,
        jobs=len(jobs),
        dead=sum([job.is_dead for job in jobs]),
        failure=failure,
        error=error,
        cluster=None,
        **statistics.shared(found, jobs),
    )
    worst = max(types, key=lambda each: len(each.jobs))
    detail = worst.text(names_type=_reads_jobs(caller))
    if len(types) > 1:
        detail += f" ({len(types):,} types fail in all)"
    if not _reads_jobs(caller):
        return of_failing(_without_causes(failing), detail, is_partial=not found.is_all)
    return replace(of_failing(failing, detail, is_partial=not found.is_all), type=worst.jobs[0].type)


def _first_deletion(states: list[QueueHealth]) -> Any:
    return time_if(min([each.dead_until_ms for each in states if each.dead_until_ms], default=0))


def _time(at_ms: int) -> datetime:
    return datetime.fromtimestamp(at_ms / 1000, UTC)


def _refused(node: NodeStatus, caller: Principal) -> str | None:
    """The code of the last refusal at a limit. A caller with only some queues learns only of refusals in those."""
    if caller.queues is None:
        return node.refused
    return next((each.code for queue, each in reversed(node.refused_by_queue.items()) if caller.has_queue(queue)), None)


def _near_limits(
    capacity: dict[str, tuple[int, int]], quotas: Quotas, states: list[QueueHealth]
) -> tuple[NearLimit, ...]:
    """Return the limits that are reached or near, the fullest first. `capacity` is {limit: (used, allowed)}."""
    every = [NearLimit(name, used, allowed) for name, (used, allowed) in capacity.items()]
    every += [
        NearLimit("quota", each.bytes - each.deletable_bytes, each.max_bytes, pattern=each.pattern)
        for each in quotas.quotas
    ]
    near = [_with_largest(each, states) for each in every if 100 * each.used >= constants.NEAR_PERCENT * each.allowed]
    return tuple(sorted(near, key=lambda each: each.allowed / (each.used or 1)))


def _with_largest(near: NearLimit, states: list[QueueHealth]) -> NearLimit:
    """Add to a limit on memory which of the caller's queues, `states`, take the most of it."""
    patterns = (near.pattern or "*",)
    taken = Counter({each.queue: each.bytes for each in states if reaches(patterns, each.queue)})
    largest = dict((+taken).most_common(LARGEST_SHOWN)) if near.limit in {"bytes", "memory", "quota"} else None
    return statistics.NearLimitAnswer(
        limit=near.limit,
        used=near.used,
        allowed=near.allowed,
        cluster=None,
        pattern=near.pattern,
        largest=largest or None,
    )


def _failing(
    replica: ReplicaClient, environ: Environ, names: set[str], diagnosis: Diagnosis
) -> list[statistics.Failing]:
    """Return the queues among `names` that are failing now, those with the most failed attempts first."""
    if not names:
        return []
    at_ms, query = diagnosis.now_ms, GetFigures("hour", attempts_of=frozenset(names))
    hour, _ = replica.query(environ, statistics.decode_figures, query, STALE)
    minutes = statistics.ended_by_queue(hour)
    for each in diagnosis.queues:  # the history has no separate figures for rarely used queues
        minutes.setdefault(each.queue, {diagnosis.minute: (each.failed, each.failed + each.concluded)})
    found = [statistics.failing(name, minutes.get(name, {}), at_ms) for name in names]
    failing = [each for each in found if each is not None]
    if any(statistics.is_from_before(each, at_ms) for each in failing):
        day, _ = replica.query(environ, statistics.decode_figures, replace(query, over="day"), STALE)
        half_hours = statistics.ended_by_queue(day)
        failing = [
            statistics.since_yesterday(each, half_hours.get(each.queue, {}))
            if statistics.is_from_before(each, at_ms)
            else each
            for each in failing
        ]
    return sorted(failing, key=lambda each: (-each.failed, each.since_ms, each.queue))


def _failing_answer(each: statistics.Failing, found: statistics.FailedJobs) -> statistics.FailingAnswer:
    jobs = [job for job in found.jobs if job.at_ms >= each.since_ms]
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
    states: list[QueueHealth], found: statistics.FailedJobs, failing: set[str], at_ms: int
) -> list[statistics.AttentionAnswer]:
    """List the queues that need attention, sorted by reason, then by the most dead and waiting jobs.

    Dead jobs are no reason for the queues in `failing`, which are reported separately.
    """
    died = statistics.died_lately(found.jobs, at_ms)
    answers = []
    for state in states:
        dead = [] if state.queue in failing else died.get(state.queue, [])
        stuck = found.stuck[state.queue]
        given = {"dead": bool(dead), "parent_failed": stuck > 0} | dict.fromkeys(state.reasons, True)
        reasons = [reason for reason in statistics.REASONS if given.get(reason)]
        if reasons:
            answers.append(
                statistics.AttentionAnswer(
                    queue=state.queue,
                    reasons=tuple(reasons),
                    depth=state.depth,
                    dead=len(dead),
                    since=time_if(min([job.at_ms for job in dead], default=0)),
                    oldest_age_seconds=shown_seconds(max(at_ms - state.ready_ms, 0)) if state.ready_ms else None,
                    ready=state.ready if "no_consumer" in reasons else 0,
                    expired=state.expired if "expired" in reasons else 0,
                    expired_at=time_if(state.expired_ms if "expired" in reasons else 0),
                    parent_failed=stuck,
                    limited_by=limited_by(state) if "limited" in reasons else {},
                )
            )
    return sorted(
        answers, key=lambda each: (statistics.REASONS.index(each.reasons[0]), -each.dead, -each.depth, each.queue)
    )


def _notes_of(node: NodeStatus) -> tuple[str, ...]:
    """The facts that an operator should know, although they are no problems."""
    if node.mode != "memory":
        return node.notes
    restart = "a restart" if len(node.members) <= 1 else "a restart of most nodes"
    return (
        *node.notes,
        f"Jobs are kept only in memory, so {restart} loses them. Give --data-dir a directory instead",
    )
