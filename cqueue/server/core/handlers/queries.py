"""Answers queries from the current state, without changing it. Queries about jobs have modules of their own."""

from collections.abc import Callable
from hashlib import sha256
from itertools import chain, islice
from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.handlers.busiest_keys import list_keys
from cqueue.server.core.handlers.explanations import explain
from cqueue.server.core.handlers.job_lists import list_jobs
from cqueue.server.core.handlers.job_queries import children_of, graph_of, history_of, parents_of
from cqueue.server.core.handlers.placement import placement
from cqueue.server.core.lifecycle import job_output
from cqueue.server.core.lifecycle.expiry import as_answer
from cqueue.server.core.lifecycle.queue_limits import limits_reached
from cqueue.server.core.state.failure_groups import JOBS_KEPT, Failure
from cqueue.server.core.state.matching import count_of_paused_keys, estimate_wanted
from cqueue.server.core.state.queues import COUNTED, Queue
from cqueue.server.core.state.runnable import count_runnable
from cqueue.server.core.state.state import State
from cqueue.server.core.state.statistics import SECOND_MS, Consumer
from cqueue.server.core.structures.limiters import SharedLimit
from cqueue.server.core.types import constants, results
from cqueue.server.core.types import queries as asked
from cqueue.server.core.types.histograms import MINUTE_MS, FiguresFound
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CONCLUDED,
    DEFAULT_QUEUE,
    IN_PROGRESS,
    QUEUED,
    SCHEDULED,
    STATUSES,
    TRANSIENT,
    Job,
)
from cqueue.server.core.types.operations import Dequeue, Reach, reaches
from cqueue.server.core.types.results import Refusal, Result, first_page
from cqueue.server.core.types.schedules import Schedule


def answer(state: State, query: asked.Query, reach: Reach | None = None) -> Result:
    """Answer `query`. reach: queues that the caller may access; None: all."""
    if isinstance(query, asked.ScopedQuery):
        return answer(state, query.query, query.reach)
    if isinstance(query, asked.JobQuery):
        job = state.jobs.get(query.id)
        if job is None and isinstance(query, asked.GetJob):
            job = state.gone_now.get(query.id)
        if job is None:
            return state.missing(query.id)
        if not reaches(reach, job.queue):
            return out_of_reach(query.id)
        return _JOB_HANDLERS[type(query)](state, job, query, reach)
    handler = _HANDLERS[type(query)]
    return handler(state, query) if reach is None else handler(state, query, reach)


def out_of_reach(job_id: int) -> Refusal:
    """The refusal for a job in a queue that the caller may not access."""
    return Refusal("not_found", f"there is no job {job_id} in the queues that are yours")


def _stats(state: State, query: asked.GetStats, reach: Reach | None = None) -> results.Stats:
    existing = state.queues.values() or (state.new_queue(DEFAULT_QUEUE),)
    queues = [queue for queue in existing if reaches(reach, queue.name)]
    by_queue = {queue.name: queue.counts for queue in queues} if query.by_queue else {}
    queues = [queue for queue in queues if not queue.name.endswith(TRANSIENT)]
    counts = _sums(STATUSES, [queue.counts for queue in queues])
    totals = _sums(COUNTED, [queue.totals for queue in queues])
    with_ready = [queue for queue in queues if len(queue.ready)]
    created_ms = min([state.jobs[queue.ready.oldest()].created_ms for queue in with_ready], default=0)
    ready_ms = min([queue.ready_times.first for queue in with_ready], default=0)
    return results.Stats(counts, by_queue, totals, created_ms, ready_ms)


def _sums[K: str](names: tuple[K, ...], counts: list[dict[K, int]]) -> dict[K, int]:
    """Sum each counter over the dicts in `counts`, whose keys must be `names` in the same order."""
    sums = map(sum, zip(*[each.values() for each in counts], strict=True))
    return dict.fromkeys(names, 0) | dict(zip(names, sums, strict=False))


def _queue(state: State, query: asked.GetQueue) -> results.QueueState | Refusal:
    queue = state.queues.get(query.queue)
    if queue is None:
        return Refusal("queue_not_found", f"there is no queue {query.queue}")
    return queue_state(state, queue)


def _queues(state: State, query: asked.ListQueues, reach: Reach | None = None) -> results.Queues:
    later = [name for name in state.queues if name > query.after]
    names = sorted([name for name in later if reaches(reach, name)])
    page, has_more = first_page((queue_state(state, state.queues[name]) for name in names), query.count)
    return results.Queues(page, page[-1].queue if has_more else None)


def _names_in_use(state: State, _query: asked.ListNamesInUse) -> results.NamesInUse:
    names = [name for name, queue in state.queues.items() if queue.counts[QUEUED]]
    idle = [(name, queue.counts) for name, queue in state.queues.items() if not queue.counts[QUEUED]]
    later = [name for name, counts in idle if sum(counts.values()) > counts[CONCLUDED]]
    return results.NamesInUse(names, later, [schedule.name for schedule in state.schedules])


def _has_held_back(state: State, queue: Queue, dequeue: Dequeue) -> bool:
    """Whether a job for `dequeue` is SCHEDULED only because it was throttled, or briefly put off as a suspect."""
    if state.is_paused(queue):
        return False
    soon_ms = state.now_ms + constants.SUSPECT_AWAITED_MS
    put_off = (job_id for job_id in queue.demand.put_off if state.jobs[job_id].due_ms <= soon_ms)
    jobs = (state.jobs[job_id] for job_id in chain(queue.demand.throttled, put_off))
    if (types := dequeue.types) is not None:
        jobs = (job for job in jobs if job.type in types)
    tags = (dequeue.tags or {}).items()
    return any(tags <= job.tags.items() for job in jobs)


def _left(state: State, query: asked.CountLeft) -> results.Left:
    queues = [state.queues[name] for name in dict.fromkeys(query.dequeue.queues) if name in state.queues]
    counts = _sums(STATUSES, [queue.counts for queue in queues])
    ready = paused = 0
    for queue in queues:
        wanted = estimate_wanted(queue, query.dequeue, constants.LOOK_JOBS_MAX)
        held = wanted if state.is_paused(queue) else count_of_paused_keys(queue, query.dequeue, constants.LOOK_JOBS_MAX)
        ready += wanted - held
        paused += held
    if not ready and _becomes_ready_soon(state, queues, query.dequeue):
        ready = 1  # Otherwise a worker with `until_empty` would stop too early.
    return results.Left(ready, paused, counts[SCHEDULED], counts[BLOCKED], counts[IN_PROGRESS])


def _becomes_ready_soon(state: State, queues: list[Queue], dequeue: Dequeue) -> bool:
    """Whether a job for `dequeue` is about to become ready, although none is ready now."""
    if any(_has_held_back(state, queue, dequeue) for queue in queues):
        return True
    unpaused = [queue for queue in queues if not state.is_paused(queue)]
    # A gate holds back the jobs of a type while enough of them wait for capacity in the cluster.
    if any(queue.gates.guards(dequeue.types) for queue in unpaused):
        return True
    # The next entries go on to notify the dependents of a job that has ended.
    return bool(state.dependencies.ended) and any(queue.counts[BLOCKED] for queue in queues)


def queue_state(state: State, queue: Queue) -> results.QueueState:
    """A queue as shown to clients, without its push secret."""
    settings, secret_digest = queue.settings, ""
    if settings.push_secret:
        secret_digest = sha256(settings.push_secret.encode()).hexdigest()
        settings = replace(settings, push_secret="")
    oldest = state.jobs[queue.ready.oldest()] if len(queue.ready) else None
    return results.QueueState(
        queue=queue.name,
        settings=settings,
        counts=dict(queue.counts),
        totals=dict(queue.totals),
        recent=queue.recent(),
        recent_ms=MINUTE_MS + state.now_ms % MINUTE_MS,
        oldest_ms=0 if oldest is None else oldest.created_ms,
        now_ms=state.now_ms,
        push=queue.push,
        ready_ms=queue.ready_times.first,
        expired_ms=queue.expired_ms,
        bytes=queue.account.bytes,
        limited_by={} if oldest is None else dict(limits_reached(state, queue, oldest)),
        runnable=count_runnable(state, queue, state.now_ms),
        secret_digest=secret_digest,
        parked=len(queue.demand.parked),
    )


def as_of(state: State, now_ms: int, result: Result) -> Result:
    """Advance the queue states in a result to `now_ms`, since the state's own time advances only with log entries."""
    if now_ms <= state.now_ms:
        return result
    if isinstance(result, results.KeysFound):
        return replace(result, now_ms=now_ms)
    if isinstance(result, results.Queues):
        return replace(result, queues=[_aged(state, now_ms, queue) for queue in result.queues])
    return _aged(state, now_ms, result) if isinstance(result, results.QueueState) else result


def _aged(state: State, now_ms: int, shown: results.QueueState) -> results.QueueState:
    runnable = count_runnable(state, state.queues[shown.queue], now_ms)
    return replace(shown, now_ms=now_ms, recent_ms=shown.recent_ms + now_ms - shown.now_ms, runnable=runnable)


def find_limit(state: State, name: str) -> results.LimitState | Refusal:
    """The limit `name`, or a refusal if it does not exist."""
    limit = state.shared_limits.defined.get(name)
    if limit is None:
        return Refusal("limit_not_found", f"there is no shared limit {name}")
    return limit_state(state, limit)


def _limits(state: State, query: asked.ListLimits) -> results.Limits:
    known = state.shared_limits
    unset = [each.name for each in islice(known, constants.LOOK_JOBS_MAX) if _is_unset(state, each, query.reach)]
    names = sorted([name for name in (*known.defined, *unset) if name > query.after])
    page, has_more = first_page((limit_state(state, known[name]) for name in names), query.count)
    return results.Limits(page, page[-1].limit if has_more else None)


def _quotas(state: State, query: asked.ListQuotas) -> results.Quotas:
    shown = [
        results.QuotaState(
            pattern=pattern,
            max_bytes=quota.max_bytes,
            bytes=quota.bytes,
            deletable_bytes=sum(quota.finished_bytes[:-1]),  # The jobs of the last retention list are never evicted.
            reserved_bytes=quota.reserved,
        )
        for pattern, quota in state.accounts.quotas.items()
        if reaches(query.reach, pattern)
    ]
    return results.Quotas(shown, state.max_bytes)


def _is_unset(state: State, limit: SharedLimit, reach: Reach | None) -> bool:
    """Whether a shared limit is undefined, although jobs in queues that the caller may access (`reach`) name it."""
    if limit.name in state.shared_limits.defined:
        return False
    return reach is None or any(reaches(reach, queue) for _, queue, _ in limit.places)


def limit_state(state: State, limit: SharedLimit) -> results.LimitState:
    """A limit as shown to clients."""
    is_set = limit.name in state.shared_limits.defined
    until_ms = max([end_ms for _, end_ms in limit.reasons(1, state.now_ms)], default=0)
    return results.LimitState(limit.name, limit.settings, limit.in_use, until_ms, is_set)


def is_accessible(schedule: Schedule, reach: Reach | None) -> bool:
    """Whether the caller may access the queue of a schedule's jobs. If `reach` is None, it may access every queue."""
    return reaches(reach, schedule.settings.job.queue)


def find_schedule(state: State, name: str, reach: Reach | None) -> Schedule | Refusal:
    """The schedule `name`, or a refusal if it does not exist or the caller may not access its queue (`reach`)."""
    schedule = state.schedules.get(name)
    if schedule is None or not is_accessible(schedule, reach):
        return Refusal("schedule_not_found", f"there is no schedule {name}")
    return schedule


def _schedule(state: State, query: asked.GetSchedule) -> results.ScheduleFound | Refusal:
    schedule = find_schedule(state, query.name, query.reach)
    return schedule if isinstance(schedule, Refusal) else results.ScheduleFound(schedule)


def _schedules(state: State, query: asked.ListSchedules) -> results.SchedulesFound:
    later = [each for each in state.schedules if each.name > query.after]
    found = [each for each in later if is_accessible(each, query.reach)]
    found.sort(key=lambda schedule: schedule.name)
    page, has_more = first_page(found, query.count)
    return results.SchedulesFound(page, page[-1].name if has_more else None)


def _figures(state: State, query: asked.GetFigures) -> FiguresFound:
    """The history of the last hour or day.

    The `rows` of a period have the encoded figures of all series, where a series is a queue and a type. Decoding them
    would delay the replica, so the web process does that, and keeps only the series in `names`.
    """
    is_whole = query.queue is None and query.kind is None and query.reach is None
    if state.statistics is None:
        return FiguresFound(query.over, [], [], is_whole)
    state.statistics.count()  # Concluded jobs are counted lazily. This changes no job, and no result of the log.
    if query.attempts_of is not None:
        history = state.statistics.history
        wanted = {name for name in query.attempts_of if reaches(query.reach, name)}
        names = [(each.number, each.queue, each.type) for each in history if each.queue in wanted]
        return FiguresFound(query.over, history.attempts(query.over), names, is_whole)
    periods = state.statistics.history.periods(query.over, state.work_queues())
    if is_whole and not query.by_series:
        return FiguresFound(query.over, [replace(period, rows=b"") for period in periods], [], is_whole)
    names = [
        (series.number, series.queue, series.type)
        for series in state.statistics.history
        if _is_wanted(query, series.queue, series.type)
    ]
    return FiguresFound(query.over, periods, names, is_whole)


def _failures(state: State, query: asked.ListFailures) -> results.FailuresFound:
    """A page of failures, each with its figures of all queues that the caller may access."""
    groups: dict[str, list[Failure]] = {}
    for failure in reversed(list(state.statistics.failures) if state.statistics is not None else []):
        if _is_wanted(query, failure.queue, failure.type):
            groups.setdefault(failure.id, []).append(failure)

    def rank(group: results.FailureGroup) -> tuple[int, str]:
        return group.attempts + group.step_tries if query.by_attempts else group.last_ms, group.id

    found = sorted(map(_group_of, groups.values()), key=rank, reverse=True)
    if query.after is not None:
        found = [each for each in found if rank(each) < query.after]
    page, has_more = first_page(found, query.count)
    return results.FailuresFound(page, rank(page[-1]) if has_more else None)


def _group_of(failures: list[Failure]) -> results.FailureGroup:
    """Merge the records of one error from several queues into one group. `failures` has the most recent first."""
    newest = failures[0]
    jobs = list(dict.fromkeys([job_id for each in failures for job_id in each.jobs]))
    attempts = sum([each.attempts for each in failures])
    dead = sum([each.dead for each in failures])
    step_tries = sum([each.step_tries for each in failures])
    return results.FailureGroup(
        id=newest.id,
        type=newest.type,
        error=newest.error,
        attempts=attempts,
        dead=dead,
        first_ms=min([each.first_ms for each in failures]),
        last_ms=newest.last_ms,
        queues=[each.queue for each in failures],
        jobs=jobs[:JOBS_KEPT],
        step_tries=step_tries,
    )


def _consumers(state: State, query: asked.ListConsumers) -> results.ConsumersFound:
    """All consumers: those that have held a job for the longest time first, then the most recent."""
    by_name: dict[str | None, list[Consumer]] = {}
    if state.statistics is not None:
        state.statistics.count()
        for consumer in state.statistics.consumers:
            if reaches(query.reach, consumer.queue):
                by_name.setdefault(consumer.name, []).append(consumer)
    consumers = [_consumer_of(name, parts) for name, parts in by_name.items()]
    consumers.sort(key=lambda each: (not each.in_progress, each.since_ms, -each.seen_ms, each.name or ""))
    return results.ConsumersFound(consumers)


def _consumer_of(name: str | None, parts: list[Consumer]) -> results.ConsumerState:
    """Sum up one consumer's activity from `parts`, which has its record for each queue."""
    leases = [each for part in parts for each in part.held.items()]
    held = [(second, jobs) for second, jobs in leases if jobs > 0]
    queues = sorted(part.queue for part in parts)
    held_jobs = sum([jobs for _, jobs in held])
    held_since_s = min([second for second, _ in held], default=0)
    concluded = sum([part.concluded for part in parts])
    failed = sum([part.failed for part in parts])
    seen_s = max([part.seen for part in parts])
    return results.ConsumerState(
        name=name,
        queues=queues,
        in_progress=held_jobs,
        since_ms=held_since_s * SECOND_MS,
        concluded=concluded,
        failed=failed,
        seen_ms=seen_s * SECOND_MS,
    )


def _is_wanted(query: asked.GetFigures | asked.ListFailures, queue: str, kind: str) -> bool:
    is_asked_for = query.queue in {None, queue} and query.kind in {None, kind}
    return is_asked_for and reaches(query.reach, queue)


_JOB_HANDLERS: Final[dict[type, Callable[[State, Job, Any, Reach | None], Result]]] = {
    asked.GetJob: lambda state, job, _query, _reach: results.Found(as_answer(state, job)),
    asked.GetHistory: lambda _state, job, _query, _reach: history_of(job),
    asked.Explain: lambda state, job, _query, reach: explain(state, job, reach),
    asked.GetParents: lambda state, job, query, _reach: parents_of(state, job, query.after),
    asked.GetChildren: lambda state, job, query, _reach: children_of(state, job, query),
    asked.GetGraph: lambda state, job, _query, reach: graph_of(state, job, reach),
    asked.GetOutput: lambda state, job, query, _reach: job_output.read(state, job, query),
}
_HANDLERS: Final[dict[type, Callable[..., Result]]] = {
    asked.GetStats: _stats,
    asked.ListJobs: list_jobs,
    asked.GetQueue: _queue,
    asked.ListKeys: list_keys,
    asked.ListQueues: _queues,
    asked.ListNamesInUse: _names_in_use,
    asked.GetPlacement: placement,
    asked.GetSchedule: _schedule,
    asked.ListSchedules: _schedules,
    asked.GetLimit: lambda state, query: find_limit(state, query.limit),
    asked.ListLimits: _limits,
    asked.ListQuotas: _quotas,
    asked.GetFigures: _figures,
    asked.ListFailures: _failures,
    asked.ListConsumers: _consumers,
    asked.CountLeft: _left,
}
