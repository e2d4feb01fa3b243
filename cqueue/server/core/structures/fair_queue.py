"""The ready jobs of one queue in which some jobs have fairness or limit keys.

Fairness keys take turns, as scheduled by `keyed_jobs`. Within a key the best job comes first, as in `ReadyJobs`, which
still stores the jobs without any key.

A limit key at its limit is closed: its jobs leave the heaps when they reach the front, and return when the key opens
again. So each closed key is skipped only once.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from functools import partial
from heapq import merge
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.memory.job_memory import GROUP_KEYS_BYTES, carried
from cqueue.server.core.structures import id_sets
from cqueue.server.core.structures.id_sets import Few, discard_id, few_of, ids_of
from cqueue.server.core.structures.keyed_jobs import ROUND, KeyedJobs, QueueKeys, Turns, TypeQueue, What, row_keys
from cqueue.server.core.structures.limiters import KeyLimiter
from cqueue.server.core.structures.ranking import UNKNOWN, Ageing, Rank, Ranking
from cqueue.server.core.structures.ready_queue import ReadyJobs
from cqueue.server.core.structures.searches import PartKey, Search, Tag
from cqueue.server.core.structures.selections import Selections, Wanted
from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.structures.tag_index import TagIndex
from cqueue.server.core.types.jobs import GroupKeys, Job
from cqueue.server.core.types.settings import QueueSettings

_NO_KEYS: Final = GroupKeys()
_CLOSED_ROWS_MAX: Final = 10_000
"""How many rows of closed limit keys may be left for a later dequeue to pass."""


class FairQueue:
    """The ready jobs of a queue, served in turns by fairness key, and held back while their limit key is at its limit.

    Attributes:
        plain: the jobs without keys.
        keys: the turns of the fairness keys, and the limiters of the limit keys.
        types: {type: its jobs with keys}, for the first types, those with more than a few jobs, and
            those requested by consumers.
        _few: {type: ids} for all other types.
        _others: the jobs of these types, together.
        _ranking: all `TypeQueue`s of types, ordered by their best job.
        tags: the jobs with keys by tag.
        selections: the jobs with keys of many types together.
        _unlimited: number of jobs with a fairness key only.
        _ids: the ids of the jobs with keys, to find the oldest.
        _size: the number of jobs with keys.
        _closed: {limit key: the keys of the job that has closed it}, oldest first; see `note_closed_keys`.
    """

    def __init__(self, plain: ReadyJobs, settings: QueueSettings) -> None:
        self.plain = plain
        self._jobs, self._account = plain.jobs, plain.account
        self.keys = QueueKeys(settings, plain.account)
        self.order = Ageing(plain.jobs, settings.ageing_ms)
        self.types: dict[str, TypeQueue] = {}
        self._few: Sharded[str, Few] = Sharded()
        self._others = TypeQueue(None, self.order)
        self._ranking: Ranking[TypeQueue] = Ranking()
        self.tags = TagIndex(plain.jobs, self.keys, self.order, plain.account)
        self._unlimited = 0
        self._ids: SortedList[int] = SortedList()
        self.selections = Selections(plain.jobs, self._ids, self.keys, self.order)
        self._size = 0
        self._closed: OrderedDict[str, GroupKeys | None] = OrderedDict()
        if len(plain):
            self.keys.arrive("", len(plain))

    def __len__(self) -> int:
        return len(self.plain) + self._size

    @property
    def is_plain(self) -> bool:
        """Whether no key or ageing affects the order any more, so that the simpler `plain` can replace this object."""
        if self.keys.settings.fairness_by == "time":
            return False
        if self._size or len(self.keys.limiters) or self.order.ageing_ms:
            return False
        flow = self.keys.flows.get("")
        if flow is None:
            return True
        return flow.turn == self.keys.now + ROUND and not flow.usual_ms and not flow.paid_ms

    def append(self, kind: str, priority: int, job_ids: list[int]) -> None:
        """Add new jobs without keys; see `ReadyJobs.append`."""
        self.keys.arrive("", len(job_ids))
        self.plain.append(kind, priority, job_ids)

    def append_tags(self, like: Job, job_ids: list[int]) -> None:
        """Index new jobs without keys by their tags; see `ReadyJobs.append_tags`."""
        self.plain.append_tags(like, job_ids)

    def put_back(self, job: Job) -> None:
        """Add one job, new or returning, with or without keys."""
        flow = self.keys.arrive(job.fairness_key, 1)
        if job.group_keys is None:
            self.plain.put_back(job)
            return
        self._account.grow(-GROUP_KEYS_BYTES)
        limiter_key = job.limiter_key
        limiter = self.keys.limiter(limiter_key) if limiter_key else None
        alike = self._queue_for(job)
        if rank := alike.add(job, flow, limiter):
            self._ranking.enter(alike, rank)
        if job.details is not None:
            self.tags.add(job, flow, limiter)
        if self.selections.by_types:
            self.selections.add(job)
        self._ids.add(job.id)
        self._size += 1
        if limiter is None:
            self._unlimited += 1
        elif not job.group_keys.shared:
            self.keys.count(limiter, job.ready_type, 1)

    def discard(self, job: Job) -> None:
        """Remove a job, which must be present."""
        flow = self.keys.flows[job.fairness_key]
        flow.ready -= 1
        if not flow.ready:
            self.keys.remove(flow)
        if job.group_keys is None:
            self.plain.discard(job)
            return
        self._account.grow(GROUP_KEYS_BYTES)
        alike = self.types.get(job.ready_type)
        if alike is None:
            self._others.discard(job)
            discard_id(self._few, job.ready_type, job.id)
        elif not alike.discard(job):
            del self.types[job.ready_type]
            self._ranking.leave(alike)
        if job.details is not None:
            self.tags.discard(job)
        if self.selections.by_types:
            self.selections.discard(job)
        self._ids.remove(job.id)
        self._size -= 1
        if job.group_keys.shared:
            return
        if job.group_keys.limit:
            self.keys.count(self.keys.limiters[job.group_keys.limit], job.ready_type, -1)
        else:
            self._unlimited -= 1

    def hand_out(self, job: Job) -> None:
        """Remove the job that is next, and move its fairness key to the end of the rotation."""
        flow = self.keys.flows[job.fairness_key]
        self.keys.now = max(self.keys.now, flow.turn)
        self.discard(job)
        if flow.ready:
            self.keys.join(flow)

    def is_simple(self, types: tuple[str, ...] | None) -> bool:
        """Whether only the turns of fairness keys with equal weight determine the order.

        That requires that all jobs have keys and the same, requested type, and no tags, limit keys or ageing.
        """
        if len(self.types) + len(self._few) != 1 or len(self.plain):
            return False
        if len(self.tags) or len(self.keys.limiters) or self.keys.settings.fairness_by == "time":
            return False
        is_requested = types is None or any(map(self._has_type, types))
        return is_requested and not self.keys.settings.fairness_weights and not self.order.ageing_ms

    def hand_out_run(
        self, count: int, bytes_left: int, now_ms: int, *, serves_late_turns: bool
    ) -> tuple[list[Job], int]:
        """Remove up to `count` jobs in fair order, within `bytes_left`. Returns the jobs and the bytes left.

        Call this only if `is_simple`. It stops at the first job that does not fit, has expired or is not next in order;
        use `first` for that job. That includes the job of a key whose turn is late, because dequeues of other types
        have passed the key over. Only old log entries need `serves_late_turns`.
        """
        taken: list[Job] = []
        self.selections.by_types.clear()  # a single type needs none
        first = self._ranking.first()
        if first is None or (first[0] < self.keys.now and not serves_late_turns):
            return taken, bytes_left
        alike, _ = self._ranking.front()
        while len(taken) < count and (rows := alike.front_rows(count - len(taken))):
            served = len(taken)
            bytes_left = self._serve(alike, rows, taken, bytes_left, now_ms)
            if len(taken) - served < len(rows):
                break
        if not isinstance(alike.what, str):
            for job in taken:
                discard_id(self._few, job.ready_type, job.id)
        elif not alike.size:
            del self.types[alike.what]
            self._ranking.leave(alike)
        for job in taken:
            self._ids.remove(job.id)
        self._size -= len(taken)
        self._unlimited -= len(taken)
        self._account.grow(len(taken) * GROUP_KEYS_BYTES)
        return taken, bytes_left

    def sort_again(self) -> None:
        """Repair the order of the keys, which `serves_late_turns` may have damaged."""
        for alike in (self._others, *self.types.values()):
            alike.sort_again()
            self._ranking.enter(alike, UNKNOWN)

    def _serve(
        self, alike: TypeQueue, rows: list[tuple[Rank, KeyedJobs]], taken: list[Job], bytes_left: int, now_ms: int
    ) -> int:
        """Move the best job of each front row (jobs with equal keys) to `taken`, and return the new `bytes_left`.

        It stops at the first job that does not fit, has expired or has an outdated rank: `first` must check that job.

        A rank is (turn, since, priority, place), where `int(place)` is the job's id. A row's `Flow` is its fairness
        key, which moves to the end of the next round. `joined` counts these moves, and so orders keys with equal turns.
        """
        served, requeued, keys = len(taken), [], self.keys
        joined, now = keys.joined, keys.now
        for (rank, row), job in zip(rows, self._jobs.find([int(rank[3]) for rank, _ in rows]), strict=True):
            # A row keeps its old rank when its best job leaves or gets another priority, and when ageing changes.
            if job is None or row.best() != rank[2:]:
                break
            turn, since, _, _ = rank
            flow, details = row.flow, job.details
            # While ageing is being turned off, a fairness key may still have a row of jobs with `GroupKeys.late_ms`.
            if row.by_age is not None or flow.ready != len(row):
                break
            size = len(job.payload) if details is None else carried(job)
            if size > bytes_left or flow.since != since:
                break
            if details is not None and details.has_expired(now_ms):
                break
            bytes_left -= size
            now = turn
            taken.append(job)
            flow.ready -= 1
            left = row.serve()
            if left is None:
                keys.remove(flow)
                alike.rows.remove(row.group_keys)
                continue
            joined += 1
            flow.since = joined
            flow.turn = turn + ROUND
            row.listed = again = (flow.turn, joined, *left)
            requeued.append((again, row))
        keys.now, keys.joined = max(keys.now, now), joined
        alike.serve(len(taken) - served, requeued)
        return bytes_left

    def _queue_for(self, job: Job) -> TypeQueue:
        """The `TypeQueue` for adding `job`: that of its type, or the one that types with few jobs share."""
        alike = self.types.get(job.ready_type)
        if alike is not None:
            return alike
        known = self._few.get(job.ready_type)
        ids = (*ids_of(known), job.id)
        if len(ids) > id_sets.FEW_MAX or (known is None and len(self.types) < id_sets.OWN_MAX):
            return self._separate(job.ready_type)
        self._few.put(job.ready_type, few_of(ids))
        return self._others

    def _separate(self, kind: str) -> TypeQueue:
        """Create the `TypeQueue` of a type, and move the type's jobs there."""
        alike = self.types[kind] = TypeQueue(kind, self.order)
        known = self._few.get(kind)
        if known is not None:
            self._few.remove(kind)
            for job in self._jobs.some(list(ids_of(known))):
                self._others.discard(job)
                if rank := alike.add(job, *self.keys.of(job)):
                    self._ranking.enter(alike, rank)
        return alike

    def note_dequeue(self, wanted: Wanted) -> None:
        """Prepare for this and further dequeues, if the `wanted` types are too many to compare for each job."""
        if isinstance(wanted, Search):
            count = len(self.tags.found_by(wanted))
        else:
            count = len(self.types if wanted is None else wanted)
        are_many = count > id_sets.OWN_MAX
        if are_many or self.selections.by_types:
            self.selections.note_dequeue(wanted, are_many=are_many)

    def note_closed_keys(self, wanted: Wanted, taken: list[Job]) -> None:
        """After a dequeue, take the rows of the oldest closed limit keys out of the order, if very many are closed.

        A key closes when a job of one type is leased, but the key's rows of other types stay until they reach the
        front. One dequeue might then have to pass all these rows. `TypeQueue.rank_again` removes a closed row at once.
        Doing this for every key would slow down each job.
        """
        if self.keys.waiting_jobs <= _CLOSED_ROWS_MAX:
            return
        for job in taken:
            if job.limit_key and not self.keys.limiter(job.limit_key).available:
                self._closed[job.limit_key] = job.group_keys
        lists = self._lists_of(wanted)
        for _ in range(min(len(taken), len(self._closed) - _CLOSED_ROWS_MAX // max(len(lists), 1))):
            _, group_keys = self._closed.popitem(last=False)
            for alike in lists:
                alike.rank_again(group_keys)

    def rank_again(self, job: Job) -> None:
        """After a change of ageing, move the rows of a ready job with keys to their new ranks."""
        selected = [each.jobs for each in self.selections.by_types.values()]
        for alike in (self.types.get(job.ready_type, self._others), *selected, *self.tags.lists_for(job)):
            alike.rank_again(job.group_keys)

    def first(self, types: tuple[str, ...] | None) -> Rank | None:
        """The sort key of the next job of `types` (of any type if None), or None if no job may be handed out."""
        if self.selections.by_types and (selected := self.selections.of(types)) is not None:
            best = selected.first()
        elif types is None or not self._size:
            best = self._ranking.first()
        else:
            ranks = [alike.first() for alike in self._of_types(types)]
            best = min((rank for rank in ranks if rank is not None), default=None)
        plain = self._first_plain(types) if len(self.plain) else None
        if plain is None:
            return best
        rank = self.turn_of(plain)
        return rank if best is None else min(rank, best)

    def _has_type(self, kind: str) -> bool:
        return kind in self.types or kind in self._few

    def _of_types(self, types: tuple[str, ...]) -> list[TypeQueue]:
        kinds = list(filter(self._has_type, set(types)))
        return [self.types.get(kind) or self._separate(kind) for kind in kinds]

    def has_limited(self, key: str, types: tuple[str, ...] | None, search: Search | None) -> bool:
        """Whether a job that `search` finds, or else a job of `types` (any if None), has the limiter of this key."""
        return any(alike.has_limited(self.keys.limiters[key]) for alike in self._lists_of(search or types))

    def _lists_of(self, wanted: Wanted) -> list[TypeQueue]:
        if isinstance(wanted, Search):
            return self.found_by(wanted)
        if (selected := self.selections.of(wanted)) is not None:
            return [selected]
        return [self._others, *self.types.values()] if wanted is None else self._of_types(wanted)

    def found_by(self, search: Search) -> list[TypeQueue]:
        """The lists that together have the jobs with keys that `search` finds."""
        selected = self.selections.of(search)
        return self.tags.found_by(search) if selected is None else [selected]

    def first_found(self, search: Search) -> Rank | None:
        """The sort key (rank) of the next job that `search` finds, or None if no such job may be handed out."""
        plain = self.plain.first_found(search, self.order) if len(self.plain) else None
        ranks = *[alike.first() for alike in self.found_by(search)], plain and self.turn_of(plain)
        return min([rank for rank in ranks if rank is not None], default=None)

    def _first_plain(self, types: tuple[str, ...] | None) -> Rank | None:
        return self.plain.first_aged(types, self.order) if self.order.ageing_ms else self.plain.first(types)

    def turn_of(self, job: Rank) -> Rank:
        """Convert the `(priority, place)` of a job without keys into a rank like those of jobs with keys."""
        flow = self.keys.flows[""]
        return (flow.turn, flow.since, *self.order.rank(job))

    def count(self, types: tuple[str, ...] | None) -> int:
        """Estimate how many jobs of `types` (all if None) may be handed out, ignoring jobs with a shared limit.

        Among many types, jobs with a limit key may be ignored too. So if the result is 0, ask `first`.
        """
        if types is None:
            return self.plain.count(None) + self._unlimited + self.keys.passing
        if (selected := self.selections.of(types)) is not None:
            return self.plain.count(types) + selected.free
        return self.plain.count(types) + sum([self._count_type(kind) for kind in set(types)])

    def present(self, types: tuple[str, ...]) -> tuple[set[str], bool]:
        """Those of `types` that have jobs, and whether no other type has any."""
        found, (plain, are_all) = self.types.keys() & types | self._few.among(types), self.plain.present(types)
        return found | plain, are_all and len(found) == len(self.types) + len(self._few)

    def all_types(self) -> set[str]:
        """The types that have jobs."""
        return {*self.types, *self._few, *self.plain.all_types()}

    def size_of(self, kind: str) -> int:
        """Number of jobs of one type, whether or not they may be handed out."""
        alike = self.types.get(kind)
        return self.plain.size_of(kind) + (len(ids_of(self._few.get(kind))) if alike is None else alike.size)

    def _count_type(self, kind: str) -> int:
        alike, passing = self.types.get(kind), self.keys.passing_by_type.of(kind)
        if alike is not None:
            return passing + alike.free
        return passing + sum([not self._jobs[job_id].limiter_key for job_id in ids_of(self._few.get(kind))])

    def ahead_of(self, job: Job) -> int:
        """Number of ready jobs with the same type and keys as `job` that come before it, by priority and place."""
        place_of = self._jobs.place_of
        keys, rank, alike = _own(job.group_keys), (job.priority, place_of(job)), self.types.get(job.ready_type)
        plain = self.plain.ahead_of(job) if keys == _NO_KEYS else 0
        if alike is None:
            others = self._jobs.some(list(ids_of(self._few.get(job.ready_type))))
            return plain + sum(
                [(other.priority, place_of(other)) < rank for other in others if _own(other.group_keys) == keys]
            )
        rows = alike.rows.get(keys), alike.rows.get(replace(keys, late_ms=1))
        return plain + sum([row.ahead_of(*rank) for row in rows if row is not None])

    def next_like(self, job: Job) -> Job | None:
        """The next of the ready jobs with the type and the keys of `job`, unless that type has only a few jobs."""
        alike = self.types.get(job.ready_type)
        row = None if alike is None else alike.rows.get(row_keys(job.group_keys))
        return None if row is None else self._jobs[int(row.best()[-1])]

    def ids(self, start: int = 0) -> Iterator[int]:
        """The ids of all jobs from `start` on, ascending."""
        return merge(self.plain.ids(start), self._ids.since(start))

    def oldest(self) -> int:
        """The lowest id. There must be a job."""
        own = [self._ids.first] if self._size else []
        return min([*own, self.plain.oldest()] if len(self.plain) else own)

    def update_limiter(self, key: str, change: Callable[[KeyLimiter], None]) -> tuple[KeyLimiter, list[What]]:
        """Apply `change` to the limiter of a key.

        Returns the limiter, and the types and tags of jobs that it no longer holds back; None: any type.
        """
        limiter = self.keys.limiter(key)
        was_closed = not limiter.available
        self.keys.update(limiter, change)
        if not was_closed or not limiter.available:
            return limiter, []
        self._closed.pop(key, None)
        held_back, limiter.held_back = limiter.held_back, {}
        for what, group_keys in held_back:
            if isinstance(what, Tag):
                alike: TypeQueue | None = self.tags.jobs_with(what)
            elif isinstance(what, PartKey | int):
                alike = self.selections.numbered(what) if isinstance(what, int) else self.tags.part(what)
            else:
                alike = own = self._others if what is None else self.types[what]
                self._ranking.enter(own, UNKNOWN)
            if alike is not None:
                alike.wake(limiter, group_keys)
        return limiter, [what for what, _ in held_back]

    def keep_outdated(self, turns: Turns) -> None:
        """Finish loading a snapshot that was taken while a change of the limits had not reached every limit key.

        Such a key has to keep its old limits, as it does on the nodes that loaded no snapshot. `turns` is the keys'
        part of the snapshot, and lists these limits. A key that is busy only because of its leased jobs gets its
        limiter when those jobs are loaded, and so with the new limits. These may have held its jobs back, so
        `update_limiter` wakes them.
        """
        for key, settings in self.keys.outdated(turns).items():
            if self.keys.limiters[key].settings is self.keys.limits:
                self.update_limiter(key, partial(KeyLimiter.refresh, settings=settings, now_ms=0))

    def set_available(self, key: str, available: int) -> int:
        """Override how many jobs the limiter of a key lets through. Returns the number before."""
        before = self.update_limiter(key, lambda _: None)[0].available  # an idle limiter adopts new settings here
        if available != before:
            self.update_limiter(key, lambda limiter: setattr(limiter, "available", available))
        return before

    def change(self, settings: QueueSettings) -> None:
        """Apply new queue settings, keeping the order of fairness keys. The caller then calls `update_limiter`."""
        self.keys.change(settings)
        if settings.ageing_ms != self.order.ageing_ms:
            self.order.change(settings.ageing_ms)


def _own(group_keys: GroupKeys | None) -> GroupKeys:
    """The keys of a job as its client set them, without the `late_ms` that ageing adds."""
    if group_keys is None:
        return _NO_KEYS
    return replace(group_keys, late_ms=0) if group_keys.late_ms else group_keys
