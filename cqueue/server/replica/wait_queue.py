"""Parked requests: dequeues that wait for a job to arrive, and queries that wait for a job to finish or to write.

This module knows which request waits for what. The dispatcher selects the dequeues that try again.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from functools import partial
from heapq import merge
from itertools import product
from typing import Any, Final

from msgspec import Struct

from cqueue.server.core.state.state import Ready
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.operations import Dequeue, Idempotent, Operation
from cqueue.server.core.types.results import Dequeued
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Failure
from cqueue.server.replica.requests import ReplyCallback, Request

NOTHING: Final = ipc.encode(Dequeued([]))
"""The result of a dequeue that found no job."""

Criteria = tuple[tuple[str, ...], tuple[str, ...] | None, tuple[tuple[str, str], ...], bool, bool]
"""(queues, types, tags, knows_step_errors) of a dequeue, which determine its jobs, and whether a worker has sent it."""

What = str | tuple[str | None, tuple[str, str]] | tuple[str, str] | None
"""The key under which a group of waiting dequeues is indexed within a queue.

A job type finds the groups that want that type. (Job type or None, tag) finds groups for a new job with that tag. A tag
alone finds groups for jobs whose limit key allows jobs again. None finds the groups that may take any job.
"""

_KEYS_MAX: Final = 128
"""Maximum number of index keys for a group of waiting dequeues; a group with more is indexed by its queues alone."""

_JOINING_MAX: Final = 64
"""The most groups of dequeues that `take_oldest` searches. The others are woken after the entry."""

_WAITS_MAX: Final = 2_000
"""Maximum number of waiting (consumer, queue) pairs that a node reports to other nodes."""

_TOO_MANY: Final = ipc.encode(
    Failure(
        "too_many_waiting", "too many requests are waiting on this node: try again later, or raise --waiting-max", 5
    )
)


def with_default_wait(reply: ReplyCallback, operation: Operation, machine: StateMachine) -> ReplyCallback:
    """Wrap `reply` so that a dequeue that finds no job is answered with how long it should wait by default.

    The default is the setting `wait_ms` of the dequeue's first queue. Only the replica knows the settings, and only the
    web worker can watch a waiting client. So the web worker sends the dequeue again with that wait, see `node.ipc`.
    """
    if isinstance(operation, Idempotent):
        operation = operation.operation
    queues = operation.queues if isinstance(operation, Dequeue) else ()
    first = machine.state.queues.get(queues[0]) if queues else None
    return partial(_reply, reply, first.settings.wait_ms) if first is not None and first.settings.wait_ms else reply


def _reply(reply: ReplyCallback, wait_ms: int, outcome: int, index: int, body: bytes) -> None:
    if outcome == ipc.RESULT and body == NOTHING:
        reply(ipc.WAIT, index, ipc.encode(wait_ms))
    else:
        reply(outcome, index, body)


class Group(Struct, eq=False):
    """Waiting dequeues that ask for the same queues, job types and tags, and so can get the same jobs.

    parked: the dequeues that wait, oldest first. woken: how many other dequeues of the group are trying again now.
    """

    criteria: Criteria
    keys: list[tuple[str, What]]
    operation: Dequeue
    of_workers: bool
    parked: list[Request] = []
    woken: int = 0


def remove_from(index: dict[Any, dict[Any, dict[Any, None]]], outer: object, inner: object, item: object) -> None:
    """Remove an item from an index {outer: {inner: items}}, and with it the entries that become empty."""
    del index[outer][inner][item]
    if not index[outer][inner]:
        del index[outer][inner]
    if not index[outer]:
        del index[outer]


def _keys_for(what: str | tuple[str | None, tuple[str, str]]) -> tuple[What, ...]:
    """The index keys under which to look for waiting dequeues, when jobs of the type or tag `what` became ready."""
    if isinstance(what, str):
        return what, None
    kind, tag = what
    return (tag, None) if kind is None else (what, (None, tag))


class WaitQueue:
    """All requests that wait on this node. Dequeues that ask for the same jobs are kept together in a group.

    _groups: {criteria: group}, without empty groups. group_of: the group of each dequeue that waits or tries again.
    _found_by: the index {queue: {job type or tag (`What`): groups}}.
    candidates: the groups for which a job may have become available. Other groups are skipped, so that the cost of an
        iteration depends on what changed and not on how many requests wait.
    _watched: {job id: the queries waiting for that job}. _job_of: {query: the id of its job}.

    Args:
        limit: maximum number of waiting requests, of both kinds together.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._groups: dict[Criteria, Group] = {}
        self.group_of: dict[Request, Group] = {}
        self._found_by: dict[str, dict[What, dict[Group, None]]] = {}
        self.candidates: dict[Group, None] = {}
        self._watched: dict[int, dict[Request, None]] = {}
        self._job_of: dict[Request, int] = {}

    def __iter__(self) -> Iterator[Request]:
        """All waiting requests, without the dequeues that are trying again now."""
        for group in self._groups.values():
            yield from group.parked
        yield from self._job_of

    @property
    def capacity(self) -> tuple[int, int]:
        """The number of waiting requests, and the limit for that number."""
        return len(self.group_of) + len(self._job_of), self._limit

    def waits(self, types: list[str]) -> ipc.Waits:
        """Which consumers wait in which queues, each pair once, up to `_WAITS_MAX`; with `types`, for one of these."""
        found: dict[tuple[str | None, str], None] = {}
        for request in self.group_of:
            operation = request.operation
            if not types or operation.types is None or not set(types).isdisjoint(operation.types):
                found.update(dict.fromkeys((operation.consumer, queue) for queue in operation.queues))
            if len(found) >= _WAITS_MAX:
                break
        return list(found)[:_WAITS_MAX]

    def admits(self, request: Request, index: int) -> bool:
        """Whether one more request may wait; if not, the request is answered with an error."""
        if len(self.group_of) + len(self._job_of) < self._limit:
            return True
        request.answer(ipc.UNAVAILABLE, index, _TOO_MANY)
        return False

    def park(self, request: Request, *, of_workers: bool = False) -> None:
        """Park a dequeue that found nothing, until a job may be available."""
        operation: Dequeue = request.operation
        tags = tuple(sorted((operation.tags or {}).items()))
        criteria = (operation.queues, operation.types, tags, operation.knows_step_errors, of_workers)
        group = self._groups.get(criteria)
        if group is None:
            group = self._groups[criteria] = Group(criteria, self._keys_of(criteria), operation, of_workers)
            for queue, what in group.keys:
                self._found_by.setdefault(queue, {}).setdefault(what, {})[group] = None
        request.parked = True
        insort(group.parked, request)
        self.group_of[request] = group
        if of_workers:
            self.candidates[group] = None

    def _keys_of(self, criteria: Criteria) -> list[tuple[str, What]]:
        queues, types, tags, *_ = criteria
        whats: list[What] = list(types or (None,))
        if tags:  # A matching job has all of the tags, so the tag with the fewest groups is enough to find this group.
            rarest = min(tags, key=lambda tag: len(self._found_by.get(queues[0], {}).get(tag, ())))
            whats = [*((kind, rarest) for kind in types or (None,)), *tags]
        return list(dict.fromkeys(product(queues, whats if len(set(queues)) * len(whats) <= _KEYS_MAX else (None,))))

    @property
    def may_wake(self) -> bool:
        """Whether a job may be available for a waiting dequeue."""
        return bool(self.candidates) and any(group.parked for group in self.candidates)

    def add_ready(self, ready: set[Ready]) -> None:
        """Mark the groups that may get the jobs that a log entry made ready as candidates."""
        for queue, what in ready:
            if groups := self._found_by.get(queue):
                keys = groups if what is None else _keys_for(what)
                for key in keys:
                    self.candidates.update(groups.get(key, {}))

    def take(self, request: Request) -> Request:
        """Let a parked dequeue try again. It belongs to its group until `settle`."""
        group = self.group_of[request]
        del group.parked[bisect_left(group.parked, request)]
        group.woken += 1
        request.parked, request.woken = False, True
        return request

    def take_oldest(self, queue: str, kind: str, count: int) -> list[Request]:
        """Take the oldest dequeues for `count` new jobs. If workers wait, too, only mark the groups as candidates."""
        found = self._found_by.get(queue, {})
        groups = found.get(kind, {}) | found.get(None, {})
        if any(group.of_workers and group.parked for group in groups):
            self.candidates |= groups
            return []
        if len(groups) > _JOINING_MAX:
            return []
        waitlists = [group.parked for group in groups if _takes_type(group.operation, kind)]
        oldest = []
        for request in merge(*waitlists):
            oldest.append(request)
            count -= request.operation.count
            if count <= 0:
                break
        return list(map(self.take, oldest))

    def settle(self, request: Request) -> None:
        """Remove a woken dequeue whose attempt is over. It may have left a job, so its group is checked again."""
        request.woken = False
        group = self.group_of.pop(request)
        group.woken -= 1
        self.candidates[group] = None
        self._drop_if_empty(group)

    def watch(self, request: Request, job_id: int) -> None:
        """Park a query until the job is finished, or its output changes."""
        request.parked = True
        self._watched.setdefault(job_id, {})[request] = None
        self._job_of[request] = job_id

    def take_watching(self, job_ids: Iterable[int]) -> list[Request]:
        """Remove and return the queries that waited for these jobs."""
        watched = self._watched
        if not watched:
            return []
        released = [request for job_id in job_ids for request in watched.get(job_id, ())]
        for request in released:
            self.leave(request)
        return released

    def take_all_queries(self) -> list[Request]:
        """Remove and return all waiting queries, and check all dequeues again: a snapshot has replaced the state."""
        self.candidates = dict.fromkeys(self._groups.values())
        return self.take_watching(list(self._watched))

    def leave(self, request: Request) -> None:
        """Remove a parked request."""
        if not request.parked:
            return
        request.parked = False
        job_id = self._job_of.pop(request, None)
        if job_id is not None:
            del self._watched[job_id][request]
            if not self._watched[job_id]:
                del self._watched[job_id]
        else:
            group = self.group_of.pop(request)
            del group.parked[bisect_left(group.parked, request)]
            self._drop_if_empty(group)

    def _drop_if_empty(self, group: Group) -> None:
        if not group.parked and not group.woken:
            del self._groups[group.criteria]
            self.candidates.pop(group, None)
            for queue, what in group.keys:
                remove_from(self._found_by, queue, what, group)


def _takes_type(operation: Dequeue, kind: str) -> bool:
    return operation.types is None or kind in operation.types
