"""Which of the ready jobs of a queue a dequeue asks for, by their types and tags."""

from itertools import islice
from typing import Any, cast

from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures import id_sets
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.ranking import Rank
from cqueue.server.core.structures.searches import Search, Searches, Tag
from cqueue.server.core.types.jobs import WITH_ERRORS
from cqueue.server.core.types.operations import Dequeue


def types_of(queue: Queue, operation: Dequeue) -> tuple[str, ...] | None:
    """The values of `Job.ready_type` that the dequeue may get from a queue now; None if it may get every job."""
    types = _open_types(queue, operation) if queue.gates.waiting else operation.types
    if types is not None:
        if queue.with_step_errors and operation.knows_step_errors:
            types = (*types, *[kind + WITH_ERRORS for kind in types])
        if len(types) <= 1:
            return types
        # A worker may name hundreds of types. They are looked up once here, and not again for each job.
        present, are_all = queue.ready.present(types)
        if are_all:
            return None
        # The selection for many types has to stay the same while types come and go.
        has_selection = len(present) > id_sets.OWN_MAX and isinstance(queue.ready, FairQueue)
        return types if has_selection else tuple(sorted(present))
    if not queue.with_step_errors or operation.knows_step_errors:
        return None
    return tuple(sorted([kind for kind in queue.ready.all_types() if not kind.endswith(WITH_ERRORS)]))


def _open_types(queue: Queue, operation: Dequeue) -> tuple[str, ...] | None:
    """The types that the dequeue asks for, without those that a full cluster holds back; None for all types."""
    closed, types = queue.gates.closed_types(), operation.types
    if not closed:
        return types
    if types is None:
        types = tuple(sorted({kind.removesuffix(WITH_ERRORS) for kind in queue.ready.all_types()}))
    return tuple([kind for kind in types if kind not in closed])


def search_of(queue: Queue, operation: Dequeue) -> Search | None:
    """The search for the tags and types that the dequeue asks for; None if the dequeue names no tags."""
    if not operation.tags:
        return None
    wanted = _open_types(queue, operation) if queue.gates.waiting else operation.types
    types = None if wanted is None else tuple(sorted(set(wanted)))
    tags = tuple([Tag(*tag) for tag in sorted(operation.tags.items())])
    return Search(tags, types, skips_step_errors=queue.with_step_errors > 0 and not operation.knows_step_errors)


def count_wanted(queue: Queue, operation: Dequeue, look_max: int) -> int:
    """How many ready jobs `operation` asks for, whatever limits allow now. A search may stop at `look_max`."""
    types, search, ready = types_of(queue, operation), search_of(queue, operation), queue.ready
    if search is None:
        return len(ready) if types is None else sum(map(ready.size_of, set(types)))
    if not isinstance(ready, FairQueue):
        return min(ready.count_found(search), look_max)
    return sum([alike.size for alike in ready.found_by(search)]) + min(ready.plain.count_found(search), look_max)


def estimate_wanted(queue: Queue, operation: Dequeue, look_max: int) -> int:
    """Like `count_wanted`, for queries. The result is `look_max` while a new search has further jobs to examine."""
    search = search_of(queue, operation)
    if search is None or all(each.is_complete_after(search, look_max) for each in _searches(queue)):
        return count_wanted(queue, operation, look_max)
    return look_max


def _count_of_types(by_type: dict[str, int], types: tuple[str, ...] | None) -> int:
    if types is None:
        return sum(by_type.values())
    return sum([jobs for kind, jobs in by_type.items() if kind in types])


def count_of_paused_keys(queue: Queue, operation: Dequeue, look_max: int) -> int:
    """How many of the jobs that `estimate_wanted` counts have a paused limit key. A search may find too few."""
    paused = [limiter for limiter in queue.overridden() if limiter.override.paused]
    if not paused:
        return 0
    types, search = types_of(queue, operation), search_of(queue, operation)
    if search is None:
        return sum([_count_of_types(each.ready, types) for each in paused])
    if not all(each.is_complete_after(search, 0) for each in _searches(queue)):
        return 0
    rows = (row for alike in queue.as_fair().found_by(search) for row in alike.rows.values())
    limited = [(row, row.limiter) for row in islice(rows, look_max) if row.limiter]
    return sum([len(row) for row, limiter in limited if limiter.override.paused])


def is_prepared(queue: Queue, operation: Dequeue) -> bool:
    """Whether all nodes can find the jobs of a dequeue quickly; see `structures.searches`."""
    search = search_of(queue, operation)
    return search is None or all(each.is_prepared(search) for each in _searches(queue))


def prepare(state: State, queue: Queue, operation: Dequeue) -> None:
    """Continue to index the jobs for a logged dequeue with tags."""
    search = cast("Search", search_of(queue, operation))
    for each in _searches(queue):
        if not each.is_prepared(search):
            state.ready_now.add((queue.name, None))  # so that waiting dequeues try again
        each.prepare(search, state.index)


def _searches(queue: Queue) -> tuple[Searches[Any], ...]:
    ready = queue.ready
    return (ready.plain.searches, ready.tags.searches) if isinstance(ready, FairQueue) else (ready.searches,)


def next_rank(queue: Queue, operation: Dequeue) -> Rank | None:
    """The rank of the best job for `operation` that no limiter hides, in a queue with keys."""
    fair, search = queue.as_fair(), search_of(queue, operation)
    return fair.first(types_of(queue, operation)) if search is None else fair.first_found(search)


def has_next(queue: Queue, operation: Dequeue) -> bool:
    """Whether the queue has a job for `operation` that no limiter hides."""
    has_keys = isinstance(queue.ready, FairQueue)
    return bool(next_rank(queue, operation) if has_keys else count_wanted(queue, operation, 1))


def next_priority(state: State, queue: Queue, operation: Dequeue) -> int | None:
    """The priority of the job that the queue would deliver next, whatever its own limits allow now."""
    ready, search = queue.ready, search_of(queue, operation)
    if isinstance(ready, FairQueue):
        rank = next_rank(queue, operation)
    else:
        rank = ready.first(types_of(queue, operation)) if search is None else next(ready.found_by(search), None)
    return None if rank is None else state.jobs[int(rank[-1])].priority
