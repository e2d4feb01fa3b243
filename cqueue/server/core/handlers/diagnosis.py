"""Finds what is wrong with the queues, for the status. It reads counters and indexes, and only a few jobs."""

from collections import Counter
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from cqueue.server.core.lifecycle import finished_lists
from cqueue.server.core.lifecycle.queue_limits import limits_reached
from cqueue.server.core.lifecycle.retention import first_deletion_of_dead
from cqueue.server.core.memory.accounts import CHANGE_BYTES
from cqueue.server.core.memory.job_memory import errors_of
from cqueue.server.core.state.failing import failure_of, tries_of
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.state.unread_answers import JOBS_MAX, unread_answers
from cqueue.server.core.structures.budgets import PARTS
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.types import constants
from cqueue.server.core.types.histograms import MINUTE_MS
from cqueue.server.core.types.jobs import (
    BLOCKED,
    BY_CONSUMERS,
    DEAD,
    EXPIRED,
    FAILURES,
    IN_PROGRESS,
    QUEUED,
    TRANSIENT,
    Job,
)
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.results import Diagnosis, Finding, QueueHealth

LATE_MS: Final = 300_000
"""A queue is late if a job has been ready for this long."""
LIMITED_MS: Final = 10_000
"""A limit that holds jobs back for this much longer needs attention. Shorter waits are the daily work of a limit."""
NO_PROGRESS_MS: Final = 3_600_000
"""A running job counts as hung after this time without a progress report, a log line, output or a step."""
NAMED_MAX: Final = 10
"""How many jobs, and how many answers of a job, a problem names."""
VISITS_MAX: Final = 3_000
"""How many leases, limit keys and shared limits are examined. The queues with unfinished jobs share this number."""
SAMPLE_JOBS: Final = 1_000
"""The memory of errors is estimated from about this many jobs."""


def diagnose(state: State, reach: Reach | None, now_ms: int) -> Diagnosis:
    """Answer `Diagnose` as of `now_ms`."""
    queues = [queue for name, queue in state.queues.items() if reaches(reach, name)]
    letters = {queue.settings.dead_letter_queue for queue in queues}
    busy = [queue for queue in queues if not queue.is_idle]
    visits = VISITS_MAX // (len(busy) or 1) + 1
    findings = [finding for queue in busy for finding in _findings(state, queue, now_ms, visits)]
    findings += [
        Finding("spawn_refused", job.queue, 0, job.id, detail)
        for job in map(state.jobs.get, state.refused_spawns)
        if job and (detail := state.why_spawn_waits(job)) and reaches(reach, job.queue)
    ]
    findings += _deleted_early(state, reach, now_ms)
    findings += _paused_keys(queues)
    for name in state.unread_answers.by_queue:
        if reaches(reach, name):
            findings += _unread(state, name, now_ms)
    health = [_health(state, queue, now_ms, visits, takes_dead_letters=queue.name in letters) for queue in queues]
    error_bytes = {name: taken for name, taken in _error_bytes(state).items() if reaches(reach, name)}
    return Diagnosis(
        now_ms=now_ms,
        minute=state.now_ms // MINUTE_MS,
        queues=health,
        findings=findings,
        failed_ranges=state.jobs.marked(),
        error_bytes=error_bytes,
    )


def _paused_keys(queues: list[Queue]) -> Iterator[Finding]:
    """The first limit keys that operators have paused in each queue, also if these keys have no jobs now."""
    for queue in queues:
        if overrides := queue.settings.key_overrides:
            paused = (key for key, override in overrides.items() if override.paused)
            yield from (Finding("key_paused", queue.name, detail=key) for key in islice(paused, NAMED_MAX))


def _deleted_early(state: State, reach: Reach | None, now_ms: int) -> Iterator[Finding]:
    """The queues that have recently lost DEAD jobs to a count or to a lack of memory."""
    for name, deleted in state.early_deletions.items():
        if deleted.is_recent(now_ms) and reaches(reach, name) and not name.endswith(TRANSIENT):
            yield Finding("dead_deleted", name, deleted.at_ms, detail=deleted.describe())


def _error_bytes(state: State) -> Counter[str]:
    """Estimate the memory of the errors of unfinished jobs by queue, if the cluster or a quota is nearly full."""
    taken: Counter[str] = Counter()
    limits = [
        (state.taken_bytes, state.max_bytes),
        *[(it.bytes, it.max_bytes) for it in state.accounts.quotas.values()],
    ]
    if all(100 * used < constants.NEAR_PERCENT * allowed for used, allowed in limits):
        return taken
    step = len(state.jobs) // SAMPLE_JOBS | 1  # odd, because types of jobs often alternate
    for job in islice(filter(None, chain.from_iterable(state.jobs.blocks())), 0, None, step):
        if job.details is None or job.finished_index:
            continue
        for change in errors_of(job.details):
            taken[job.queue] += step * (len(change.error or "") + 2 * CHANGE_BYTES)  # the lease, and its end
    return taken


def _health(state: State, queue: Queue, now_ms: int, visits: int, *, takes_dead_letters: bool) -> QueueHealth:
    settings, counts, depth = queue.settings, queue.counts, queue.depth
    ready_ms, limited_by = _longest_wait(state, queue, now_ms)
    is_transient = queue.name.endswith(TRANSIENT)
    may_wait = state.is_paused(queue) or takes_dead_letters or is_transient  # Dead letters wait for a person.
    needs_consumer = counts[QUEUED] and not may_wait
    waited_ms = now_ms - ready_ms if needs_consumer else 0
    reasons = []
    has_expired = counts[EXPIRED] or settings.retention_ms < constants.LATELY_MS  # else they were redriven or purged
    if has_expired and not is_transient and queue.expired_ms > max(now_ms - constants.LATELY_MS, 0):
        reasons.append("expired")
    if 0 < constants.NEAR_PERCENT * settings.max_depth <= 100 * depth:
        reasons.append("full" if depth >= settings.max_depth else "nearly_full")
    if settings.paused:
        reasons.append("paused")
    if waited_ms >= LATE_MS:
        reasons += ["late", "limited"] if limited_by or _denies_consumers(queue) else ["late"]
    elif limited_by and max(limited_by.values()) >= now_ms + LIMITED_MS:
        reasons.append("limited")
    if waited_ms >= constants.UNATTENDED_MS and not (limited_by or _may_be_attended(state, queue, now_ms)):
        reasons.append("no_consumer")
    dead = first_deletion_ms = 0
    if not is_transient:
        dead = counts[DEAD]
        first_deletion_ms = first_deletion_of_dead(state, queue)
    return QueueHealth(
        queue=queue.name,
        reasons=reasons,
        depth=depth,
        ready=counts[QUEUED],
        blocked=counts[BLOCKED],
        expired=counts[EXPIRED],
        failed=queue.count_recent(FAILURES),
        concluded=queue.count_recent(("conclude",)),
        bytes=queue.account.bytes,
        ready_ms=ready_ms,
        expired_ms=queue.expired_ms,
        paused_ms=queue.pauses[-1][0] if queue.pauses else 0,
        limited_by=limited_by,
        dead=dead,
        dead_until_ms=first_deletion_ms,
        behind_retries=_behind_retries(state, queue, visits),
        last_dead_id=_last_dead_id(state, queue, visits),
    )


def _last_dead_id(state: State, queue: Queue, visits: int) -> int:
    if not queue.counts[DEAD]:
        return 0
    lasts = []
    for rank in (finished_lists.FAILURES, finished_lists.SPARED_FAILURES):
        jobs = filter(None, map(state.jobs.get, queue.retention_lists[rank].last_added(visits)))
        of_queue = (job for job in jobs if job.queue == queue.name)
        dead = (job for job in of_queue if job.status == DEAD)
        lasts += [(job.finished_ms, job.id) for job in islice(dead, 1)]
    return max(lasts, default=(0, 0))[1]


def _longest_wait(state: State, queue: Queue, now_ms: int) -> tuple[int, dict[str, int]]:
    """Since when the oldest ready job waits, and the limits that hold it back.

    If that job's key is paused, or a job that no limit holds back waits too long, the next job of the other keys
    counts. Otherwise one key would hide missing workers.
    """
    ready = queue.ready
    has_limits = queue.counts[QUEUED] and (queue.is_limited or type(ready) is FairQueue)
    limited_by = dict(limits_reached(state, queue, state.jobs[ready.oldest()])) if has_limits else {}
    may_hide_others = limited_by and type(ready) is FairQueue and "age_order" not in queue.unreached
    if may_hide_others and (rank := queue.as_fair().first(None)):
        job = state.jobs[int(rank[-1])]
        own_limits = dict(limits_reached(state, queue, job))
        is_neglected = not own_limits and now_ms >= job.ready_ms + constants.UNATTENDED_MS
        if is_neglected or "key_paused" in limited_by:
            return job.ready_ms, own_limits
    return queue.ready_times.first, limited_by


def _denies_consumers(queue: Queue) -> bool:
    """Whether a limit is saturated, although it is open for a moment before each delivery.

    If no job has moved lately, the consumers that were denied a job have become busy, or have gone.
    """
    return bool(queue.denied) and queue.count_recent(BY_CONSUMERS) > 0


def _behind_retries(state: State, queue: Queue, visits: int) -> int:
    jobs = [state.jobs[job_id] for job_id in islice(queue.demand.ordered_retries, visits)]
    failing = [job for job in jobs if tries_of(job).failures >= constants.RETRYING_ATTEMPTS]
    behind = 0
    for job in failing:
        last = failure_of(job)
        if last and not last.is_poll:
            behind += state.order_keys.count_behind(job)
    return behind


def _may_be_attended(state: State, queue: Queue, now_ms: int) -> bool:
    """Whether a consumer may have had a job of the queue within the last minute, or may wait for a slow rate limit."""
    settings = queue.settings
    is_slow = 0 < settings.rate_milli * MINUTE_MS < PARTS or 0 < settings.key_rate_milli * MINUTE_MS < PARTS
    if queue.counts[IN_PROGRESS] or settings.push_url or is_slow:
        return True
    minute_ends_ms = (state.now_ms // MINUTE_MS + 1) * MINUTE_MS
    return now_ms < minute_ends_ms + constants.UNATTENDED_MS and queue.count_recent(BY_CONSUMERS) > 0


def _findings(state: State, queue: Queue, now_ms: int, visits: int) -> Iterator[Finding]:
    if queue.leased and (hung := _hung_job(state, queue, now_ms - NO_PROGRESS_MS, visits)):
        yield Finding("no_progress", queue.name, _progress_ms(hung), hung.id)
    if queue.demand.parked:
        yield _parked(state, queue, visits)
    if queue.push is not None and queue.push.state != "taking":
        yield Finding("push_failing", queue.name, queue.push.error_ms, detail=queue.push.error or "")
    if queue.budget is not None and queue.budget.paused_ms > now_ms:
        yield Finding("throttled", queue.name, queue.budget.at_ms, detail="the queue")
    elif type(queue.ready) is FairQueue and (keys := queue.ready.keys.paused_keys(visits)):
        yield Finding("throttled", queue.name, detail=f"the limit key {keys[0]}")
    elif queue.demand.throttled:
        yield Finding("throttled", queue.name, detail=f"job {next(iter(queue.demand.throttled))}")
    for name in islice(queue.demand.shares, visits):
        limit = state.shared_limits.defined.get(name)
        if limit is None:
            yield Finding("limit_missing", name, detail=queue.name)
        elif limit.budget is not None and limit.budget.paused_ms > now_ms:
            yield Finding("limit_throttled", name, limit.budget.at_ms)


def _parked(state: State, queue: Queue, visits: int) -> Finding:
    """The parked jobs of a queue, with the oldest reason among `visits` of them, and the jobs that wait behind them."""
    count, jobs = len(queue.demand.parked), state.jobs.some(list(islice(queue.demand.parked, visits)))
    since_ms, job_id, reason = min([(job.parking.since_ms, job.id, job.parking.reason) for job in jobs if job.parking])
    detail = "1 job is parked" if count == 1 else f"{count:,} jobs are parked"
    if behind := sum([state.order_keys.count_behind(job) for job in jobs if job.order_key]):
        detail += f", with {'at least ' * (len(jobs) < count)}{behind:,} waiting behind for the same order key"
    return Finding("jobs_parked", queue.name, since_ms, job_id, f"{detail}. The reason for job {job_id}: {reason}")


def _unread(state: State, queue: str, now_ms: int) -> Iterator[Finding]:
    """The jobs of a queue that have finished within the last hour without reading an answer, the newest first."""
    noted = state.unread_answers.by_queue[queue]
    texts = {}
    for job_id in sorted(noted, key=lambda each: (noted[each], each), reverse=True):
        job = state.jobs.get(job_id)
        names = ["no longer kept"] if job is None else unread_answers(job)
        if names and noted[job_id] > now_ms - constants.LATELY_MS:
            texts[job_id] = f"job {job_id} ({', '.join(names[:NAMED_MAX])})"
    if texts:
        detail = ", ".join(islice(texts.values(), NAMED_MAX))
        if len(texts) > NAMED_MAX:
            detail += f" and {'at least ' * (len(texts) == JOBS_MAX)}{len(texts) - NAMED_MAX} more"
        yield Finding("answer_unread", queue, min([noted[each] for each in texts]), next(iter(texts)), detail)


def _hung_job(state: State, queue: Queue, before_ms: int, visits: int) -> Job | None:
    """The job with the oldest lease among those that have made no progress after `before_ms`."""
    for job_id in islice(queue.leased, visits):
        job = state.jobs[job_id]
        if job.started_ms > before_ms:
            break
        if _progress_ms(job) <= before_ms:
            return job
    return None


def _progress_ms(job: Job) -> int:
    """When a running job last showed progress. Extending the lease does not count: workers do that for hung jobs."""
    return max(job.started_ms, job.details.progress_ms if job.details else 0)
