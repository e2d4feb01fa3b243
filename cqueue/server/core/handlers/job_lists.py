"""Lists and counts the jobs that match a filter. The work of each query is limited."""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain, islice
from json import dumps
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.handlers import edits
from cqueue.server.core.handlers.content_search import ContentSearch
from cqueue.server.core.handlers.explanations import LEASES_MAX, has_failed_parent, listed_reason, why_later
from cqueue.server.core.lifecycle.expiry import as_answer
from cqueue.server.core.lifecycle.steps import awaited_names
from cqueue.server.core.memory.job_memory import carried, errors_of
from cqueue.server.core.state.children import groups_of, ids_in
from cqueue.server.core.state.failing import is_failing, tries_of
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.timers import NEVER_MS
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CONCLUDED,
    DEAD,
    FINISHED,
    IN_PROGRESS,
    RESULTS,
    SCHEDULED,
    STATUSES,
    TRANSIENT,
    WAITING,
    Details,
    Job,
    Unique,
)
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.queries import ListJobs
from cqueue.server.core.types.results import Page, ResponseBudget

_NO_PAYLOAD: Final = b"null"
_RUN_IDS: Final = 500
"""Ids that are looked up at a time."""
PREVIEW_BYTES: Final = 200


def list_jobs(state: State, query: ListJobs, reach: Reach | None = None) -> Page:
    """Answer `ListJobs`. reach: queues that the caller may access; None: all."""
    page = _find_page(state, query, reach)
    if query.show in {"summary", "preview"}:
        later = [state.jobs[job.id] for job in page.jobs if job.status in {SCHEDULED, BLOCKED}]
        return replace(page, reasons={job.id: reason for job in later if (reason := listed_reason(job))})
    return replace(page, jobs=[], ids=[job.id for job in page.jobs]) if query.show == "ids" else page


def _find_page(state: State, query: ListJobs, reach: Reach | None) -> Page:
    newest = state.next_id - 1
    counted = ListJobs(count=query.count, queue=query.queue, statuses=query.statuses, show="count")
    if query == replace(counted, without_results=query.without_results):
        return Page([], None, newest, _counted(state, query, reach))
    until = _within_period(state, query, min(query.until or newest, newest))
    step = -1 if query.newest_first else 1
    last = 1 if query.newest_first else until
    search = ContentSearch.of(query)
    jobs: list[Job] = []
    matched = read = 0
    budget = ResponseBudget()
    ids = _ids(state, query, until)
    while run := list(islice(ids, min(_RUN_IDS, constants.LOOK_JOBS_MAX - read))):
        read += len(run)
        found = _without_failed(_matching(state.jobs.find(run), query, reach), query)
        for job in _with_failed_parent(state, found, query):
            if search is None or search.finds(job):
                if query.show == "count":
                    matched += 1
                elif query.show == "ids":
                    jobs.append(job)
                elif budget.admits(carried(shown := _shown(as_answer(state, job), query))):
                    jobs.append(shown)
                else:
                    return Page(jobs, job.id - step, newest)
            is_out_of_budget = search is not None and search.left <= 0
            if len(jobs) == query.count or is_out_of_budget:
                return Page(jobs, job.id if job.id != last else None, newest, matched)
        if read == constants.LOOK_JOBS_MAX:
            return Page(jobs, run[-1] if run[-1] != last else None, newest, matched)
    return Page(jobs, None, newest, matched)


def _with_failed_parent(state: State, found: list[Job], query: ListJobs) -> list[Job]:
    """The jobs that a failed dependency blocks, if the query asks for only those."""
    if not query.has_failed_parent:
        return found
    return [job for job in found if has_failed_parent(state, job)]


def _without_failed(found: list[Job], query: ListJobs) -> list[Job]:
    """The jobs that have a result or may still get one, if the query asks for results."""
    if query.show != "result":
        return found
    return list(filter(_may_have_result, found))


def _may_have_result(job: Job) -> bool:
    if job.status == CONCLUDED:  # A job with a clean-up has failed, whatever was reported on its dead letter.
        return not job.cleanup.job_id
    return job.status not in FINISHED and not job.is_dead_letter


def _within_period(state: State, query: ListJobs, until: int) -> int:
    """Lower `until` for a first page, so that it skips the jobs that were created after its period of changes."""
    if query.after or not query.changed_before_ms:
        return until

    def created_ms(job_id: int) -> int:
        nearest = next(filter(None, map(state.jobs.get, state.jobs.ids_down(job_id))), None)
        return nearest.created_ms if nearest else 0

    return bisect_left(range(1, until + 1), query.changed_before_ms, key=created_ms)


def _counted(state: State, query: ListJobs, reach: Reach | None) -> int:
    """Count the jobs with the query's queue and statuses from the counters of the queues, without reading any job."""
    queues = list(state.queues.values())
    if query.queue is not None:
        queues = [each for each in queues if each.name == query.queue]
    if query.without_results:
        queues = [each for each in queues if not each.name.endswith(RESULTS)]
    counts = [each.counts for each in queues if reaches(reach, each.name)]
    statuses = query.statuses or STATUSES
    return sum([each[status] for each in counts for status in statuses])


def _ids(state: State, query: ListJobs, until: int) -> Iterator[int]:
    """The ids to read for a list, in its order."""
    if query.ids:
        return iter(sorted({job_id for job_id in query.ids if query.after < job_id <= until}))
    return _matching_ids(state, query, until)


def _matching_ids(state: State, query: ListJobs, until: int) -> Iterator[int]:
    """The same for a list that names no ids."""
    queue = query.queue or ""
    if query.held_keys:
        holders = {state.uniques.holder(queue, key, state.now_ms) or 0 for key in query.held_keys}
        return iter(sorted([job_id for job_id in holders if query.after < job_id <= until]))
    holder = None
    if query.is_for_answer:
        holder = edits.receiver_id(state, queue, query.unique_key)
    is_celery_result = query.statuses == (SCHEDULED,) and queue.endswith(TRANSIENT)
    if query.unique_key and is_celery_result:
        holder = state.uniques.holder(queue, query.unique_key, state.now_ms) or 0
    if holder is not None:
        return iter([holder] if query.after < holder <= until else [])
    if query.parent_id:
        return _child_ids(state, query, until)
    return _any_ids(state, query, until)


def _any_ids(state: State, query: ListJobs, until: int) -> Iterator[int]:
    """The same for a list that names neither a key nor a parent."""
    lowest, highest = _bounds(query, until)
    if query.statuses == (IN_PROGRESS,):  # Running jobs are few, and may lie behind millions of waiting jobs.
        leased = list(islice(chain(*[queue.leased for queue in state.queues.values()]), LEASES_MAX + 1))
        if len(leased) <= LEASES_MAX:
            return iter(sorted([each for each in leased if lowest <= each <= highest], reverse=query.newest_first))
    return state.jobs.ids_down(highest) if query.newest_first else state.jobs.ids(lowest, highest + 1)


def _bounds(query: ListJobs, until: int) -> tuple[int, int]:
    """The lowest and the highest id that a list has not passed yet."""
    if query.newest_first:
        return 1, min(query.after - 1, until) if query.after else until
    return query.after + 1, until


def _child_ids(state: State, query: ListJobs, until: int) -> Iterator[int]:
    """The same for a list of the children of a job."""
    parent = state.jobs.get(query.parent_id)
    by_name = groups_of(parent) if parent else {}
    groups = [ranges for name, ranges in by_name.items() if query.gather in {"", name}]
    lowest, highest = _bounds(query, until)
    if query.newest_first:
        return chain(*[range(min(last, highest), first - 1, -1) for first, last in sorted(chain(*groups))[::-1]])
    return ids_in([(max(first, lowest), min(last, highest)) for first, last in sorted(chain(*groups))])


def _matching(jobs: list[Job | None], query: ListJobs, reach: Reach | None) -> list[Job]:
    """The jobs that pass the query's filters, except its content search. A filter that is not set costs nothing."""
    found = _with_properties([job for job in jobs if job is not None], query)
    for name, key in query.keys.items():
        found = [job for job in found if getattr(job, name) == key]
    found = _in_named_queue(found, query)
    if query.without_cleanups:
        found = [job for job in found if not job.cleanup.failed_id]
    found = _waiting_as_asked(found, query)
    if query.unique_key or query.results_of:
        keys = [(job, details.unique) for job, details in _with_details(found) if details.unique]
        found = [job for job, unique in keys if _has_key(job, unique, query)]
    asks_for_tags = query.tags or query.tag_value is not None
    if asks_for_tags or query.dead_letter_source is not None or query.is_parked:
        found = [job for job, details in _with_details(found) if _has_details(job, details, query)]
    return _in_wanted_queues(_retrying(found, query), query, reach)


def _with_details(jobs: list[Job]) -> list[tuple[Job, Details]]:
    """The jobs that have details, each with them. Most jobs have none, so this is the first test of many filters."""
    return [(job, job.details) for job in jobs if job.details is not None]


def _is_dead_or_moved(job: Job) -> bool:
    return job.status == DEAD or _source_of(job) is not None


def _in_named_queue(found: list[Job], query: ListJobs) -> list[Job]:
    """The jobs of the query's queue. For some queries, those include the jobs that have died there."""
    if query.died_from_ms is not None:
        return [job for job in filter(_is_dead_or_moved, found) if _has_died(job, query)]
    if query.queue is None:
        return found
    if query.has_died or query.is_for_answer:
        return [job for job in found if query.queue in {job.queue, _source_of(job)}]
    return [job for job in found if job.queue == query.queue]


def _waiting_as_asked(found: list[Job], query: ListJobs) -> list[Job]:
    """The jobs that have dependencies, wait for a name, or sleep, if the query asks for only those."""
    if query.has_failed_parent:
        found = [job for job, details in _with_details(found) if details.parents]
    if query.waiting_for:
        unfinished = [job for job in found if job.status not in FINISHED]
        found = [job for job in unfinished if query.waiting_for in awaited_names(job)]
    if query.is_asleep:
        asleep = [job for job, details in _with_details(found) if details.waits_for]
        found = [job for job in asleep if job.status in WAITING]
    return found


def _with_properties(found: list[Job], query: ListJobs) -> list[Job]:
    """The jobs with the status, type, times, consumer and failure that the query asks for."""
    if statuses := frozenset(query.statuses):
        found = [job for job in found if job.status in statuses]
    if query.types:
        found = [job for job in found if job.type in query.types]
    if query.created_from_ms or query.created_before_ms:
        times_ms = range(query.created_from_ms, query.created_before_ms or NEVER_MS)
        found = [job for job in found if job.created_ms in times_ms]
    if query.consumer is not None:
        found = [job for job in found if job.consumer == query.consumer]
    if query.has_failed:
        found = _with_errors(found, or_failing=query.or_failing)
    if query.has_died:
        found = list(filter(_is_dead_or_moved, found))
    if query.changed_from_ms or query.changed_before_ms:
        period_ms = range(query.changed_from_ms, query.changed_before_ms or NEVER_MS)
        found = [job for job in found if _has_changed_in(job, period_ms, by_failure=query.has_failed)]
    return found


def _with_errors(found: list[Job], *, or_failing: bool) -> list[Job]:
    if or_failing:
        return [job for job, details in _with_details(found) if _has_error_or_is_failing(job, details)]
    return [job for job, details in _with_details(found) if errors_of(details)]


def _has_error_or_is_failing(job: Job, details: Details) -> bool:
    return bool(errors_of(details)) or is_failing(job)


def _has_changed_in(job: Job, period_ms: range, *, by_failure: bool) -> bool:
    """Whether the job's history has a change in the period. With `by_failure`, only an error counts."""
    if by_failure:
        return any(error.at_ms in period_ms for error in errors_of(job.with_details()))
    if job.created_ms in period_ms:
        return True
    if job.lease_token and job.started_ms in period_ms:
        return True
    if job.status in FINISHED and job.finished_ms in period_ms:
        return True
    return job.details is not None and any(change.at_ms in period_ms for change in job.details.changes)


def _retrying(found: list[Job], query: ListJobs) -> list[Job]:
    """The jobs that are failing, or wait for their next attempt, if the query asks for only those."""
    if query.is_failing:
        tried = [job for job, _ in _with_details(found) if job.lease_token]
        found = list(filter(is_failing, tried))
    if not query.is_retrying:
        return found
    # Most delayed jobs have no changes, which is the fastest check.
    scheduled = [job for job in found if job.status == SCHEDULED]
    changed = [job for job, details in _with_details(scheduled) if details.changes]
    return [job for job in changed if why_later(job) == "backing_off"]


def _in_wanted_queues(found: list[Job], query: ListJobs, reach: Reach | None) -> list[Job]:
    """The jobs in queues that the caller may access, and that the query does not leave out."""
    names = {job.queue for job in found}
    unwanted = {name for name in names if _is_left_out(name, query, reach)}
    if not unwanted:
        return found
    return [job for job in found if job.queue not in unwanted]


def _is_left_out(queue: str, query: ListJobs, reach: Reach | None) -> bool:
    if query.without_transient and queue.endswith(TRANSIENT):
        return True
    if query.without_results and queue.endswith(RESULTS):
        return True
    return not reaches(reach, queue)


def _has_key(job: Job, unique: Unique, query: ListJobs) -> bool:
    if not query.results_of:
        return unique.key == query.unique_key
    _, is_result, task_id = unique.key.partition("celery-task-meta-")
    return bool(is_result) and task_id in query.results_of and job.queue.endswith(TRANSIENT)


def _has_details(job: Job, details: Details, query: ListJobs) -> bool:
    if query.tags and not query.tags.items() <= job.tags.items():
        return False
    if query.tag_value is not None and query.tag_value not in job.tags.values():
        return False
    if query.dead_letter_source is not None and details.dead_letter_source != query.dead_letter_source:
        return False
    return not query.is_parked or job.parking is not None


def _has_died(job: Job, query: ListJobs) -> bool:
    """Whether a DEAD job or a waiting dead letter died in the queue of the query, and late enough."""
    errors = errors_of(job.with_details())
    is_in_queue = query.queue in {None, _source_of(job) or job.queue}
    died_ms = errors[-1].at_ms if errors else 0
    return is_in_queue and died_ms >= (query.died_from_ms or 0)


def _source_of(job: Job) -> str | None:
    """The queue from which a waiting dead letter came; None if the job is not a waiting dead letter."""
    if job.details is None or job.status not in WAITING:
        return None
    return job.details.dead_letter_source or None


def _shown(job: Job, query: ListJobs) -> Job:
    if query.show == "all":
        return job
    if query.show == "result":
        return replace(job, payload=_NO_PAYLOAD, details=None)
    details = job.details and _summary_of(job, job.details)
    payload = _NO_PAYLOAD
    if query.show == "preview":
        start = job.payload[:PREVIEW_BYTES].decode(errors="ignore")
        payload = dumps(start + "…" * (len(job.payload) > PREVIEW_BYTES)).encode()
    return replace(job, payload=payload, result=None, details=details)


def _summary_of(job: Job, details: Details) -> Details:
    """A job's details with only the errors that `cqueue.server.core.state.failing` reads."""
    has_history = details.tries or details.changes
    tries = tries_of(job) if has_history else None
    stored = details.steps or {}
    steps = None
    if tries and tries.step in stored:
        steps = {tries.step: stored[tries.step]}
    return replace(details, changes=tuple(errors_of(details)[-1:]), attributes=None, log=None, steps=steps, tries=tries)
