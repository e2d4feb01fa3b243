"""The ready jobs of one queue, ordered by priority (lower first), then by place, which for most jobs is the id.

Taking a job costs the same for a million jobs as for ten, also when filtering by type: types with many jobs have a list
of their own, the others share one. Jobs with tags are also indexed by each of their tags. Here, the type of a job is
its `ready_type`.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import starmap
from typing import Any, Final

from cqueue.server.core.memory.accounts import Account
from cqueue.server.core.memory.job_memory import TAG_KEY_BYTES
from cqueue.server.core.structures import id_sets
from cqueue.server.core.structures.grouping import grouped
from cqueue.server.core.structures.id_sets import Few, discard_id, few_of, ids_of, without
from cqueue.server.core.structures.job_table import Jobs
from cqueue.server.core.structures.ranking import Ageing, Fronts, Rank, Ranking
from cqueue.server.core.structures.searches import PartKey, Search, Searches, Tag, tags_of
from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.places import Place, Rejoined

_COMPARED_MAX: Final = 8
"""With ageing, up to this many priorities are compared for each job, which needs less memory than `Fronts`."""


class ReadyJobs:
    """The ready jobs of a queue in which no job has a fairness or limit key.

    Attributes:
        types: {type: its jobs}, for the first types and for those with more than a few jobs.
        _ranking: the lists of `types`, ordered by their best job.
        _few: {type: ids} for all other types.
        _others: the jobs of these types, together.
        _fronts: the types of the last dequeue, by their best job.
        _priorities: the priorities that the jobs have had so far.
        _rejoined: the ids of the jobs whose place is `Rejoined`.
        _may_be_ahead: whether one of these places may lie before its job's id.
        tags: {tag: its jobs}; only ids if there are few.
        searches: the indexes of recent searches.
    """

    __slots__ = (
        "_few",
        "_fronts",
        "_may_be_ahead",
        "_others",
        "_priorities",
        "_ranking",
        "_rejoined",
        "_size",
        "account",
        "jobs",
        "searches",
        "tags",
        "types",
    )

    def __init__(self, jobs: Jobs, account: Account) -> None:
        self.jobs = jobs
        self.account = account
        self.types: dict[str, PriorityLists] = {}
        self._few: Sharded[str, Few] = Sharded()
        self._others = PriorityLists()
        self._ranking: Ranking[PriorityLists] = Ranking()
        self._fronts: Fronts[str] | None = None
        self._priorities: set[int] = set()
        self._rejoined: SortedList[int] = SortedList()
        self._may_be_ahead = False
        self.tags: Sharded[Tag, Few | PriorityLists] = Sharded()
        self.searches = _PlainSearches(jobs, self.tags)
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def lists(self) -> Iterator[PriorityLists]:
        """The lists that together contain every job once."""
        yield self._others
        yield from self.types.values()

    def append(self, kind: str, priority: int, job_ids: list[int]) -> None:
        """Add new jobs of the type `kind`, at least one. The ids must ascend and be above all ids added before."""
        lists = self._lists_for(kind, job_ids)
        if lists is self._others:
            for job_id in job_ids:
                lists.put_back(priority, job_id)
        else:
            lists.extend(priority, job_ids)
            self._ranking.enter(lists, (priority, job_ids[0]))
        self._priorities.add(priority)
        self._size += len(job_ids)

    def put_back(self, job: Job) -> None:
        """Add a job that was leased or waiting before, at its place."""
        lists, place = self._lists_for(job.ready_type, [job.id]), self.jobs.place_of(job)
        lists.put_back(job.priority, place)
        if lists is not self._others:
            self._ranking.enter(lists, (job.priority, place))
        if type(place) is Rejoined:
            self._may_be_ahead = place.behind < job.id or (self._may_be_ahead and bool(self._rejoined))
            self._rejoined.add(job.id)
        self._priorities.add(job.priority)
        self._size += 1
        self._append_tags(job, place)

    def discard(self, job: Job) -> None:
        """Remove a job, which must be present."""
        lists, place = self.types.get(job.ready_type), self.jobs.place_of(job)
        if type(place) is Rejoined:
            self._rejoined.remove(job.id)
        if lists is None:
            self._others.discard(job.priority, place)
            discard_id(self._few, job.ready_type, job.id)
        else:
            lists.discard(job.priority, place)
            self._drop_if_empty(job.ready_type, lists)
        self._size -= 1
        self.discard_tags(job)

    def discard_plain(self, jobs: list[Job]) -> None:
        """Remove jobs without details, which must be present."""
        for kind, of_type in grouped([job.type for job in jobs], jobs):
            if (lists := self.types.get(kind)) is None:
                for job in of_type:
                    self.discard(job)
                continue
            for priority, ids in grouped([job.priority for job in of_type], [job.id for job in of_type]):
                lists.discard_all(priority, sorted(ids))
            self._drop_if_empty(kind, lists)
            self._size -= len(of_type)

    def _append_tags(self, job: Job, place: Place) -> None:
        """Index a job by its tags."""
        if job.details is None or not job.details.tags:
            return
        if self.searches.indexes:
            self.searches.add(job)
        for tag in starmap(Tag, job.details.tags.items()):
            held = self.tags.add(tag, job.id)
            if held is None:
                self.account.grow(TAG_KEY_BYTES)
                continue
            if isinstance(held, PriorityLists):
                held.put_back(job.priority, place)
                continue
            ids = (*ids_of(held), job.id)
            self.tags.put(tag, few_of(ids) if len(ids) <= id_sets.FEW_MAX else self._gather(ids))

    def append_tags(self, like: Job, job_ids: list[int]) -> None:
        """Index jobs by their tags. All have the same tags and priority as `like`, and `job_ids` must ascend."""
        if len(job_ids) == 1:
            self._append_tags(like, like.id)
            return
        if self.searches.indexes:
            self.searches.add_alike(like, job_ids)
        for tag in tags_of(like):
            held = self.tags.get(tag)
            if held is None:
                self.account.grow(TAG_KEY_BYTES)
            if not isinstance(held, PriorityLists):
                ids = (*ids_of(held), *job_ids)
                if len(ids) <= id_sets.FEW_MAX:
                    self.tags.put(tag, few_of(ids))
                    continue
                held = PriorityLists() if held is None else self._gather(ids_of(held))
                self.tags.put(tag, held)
            held.extend(like.priority, job_ids)

    def discard_tags(self, job: Job) -> None:
        """Remove a job from the index by tags."""
        if job.details is None or not job.details.tags:
            return
        if self.searches.indexes:
            self.searches.discard(job)
        for tag in starmap(Tag, job.details.tags.items()):
            held = self.tags[tag]
            left: Few | PriorityLists | None = held
            if isinstance(held, PriorityLists):
                held.discard(job.priority, self.jobs.place_of(job))
                left = held if len(held) else None
            else:
                left = without(held, job.id)
            if left is None:
                self.tags.remove(tag)
                self.account.grow(-TAG_KEY_BYTES)
            elif left is not held:
                self.tags.put(tag, left)

    def take(self, count: int, types: tuple[str, ...] | None) -> list[int]:
        """Remove up to `count` jobs, best first. The caller must call `discard_tags` for them."""
        taken: list[Any] = []
        while len(taken) < count:
            part = self._take(count - len(taken)) if types is None else self._take_of(types, count - len(taken))
            if not part:
                break
            taken += part
        self._size -= len(taken)
        if not self._rejoined:
            return taken
        for place in taken:
            if type(place) is Rejoined:
                self._rejoined.remove(place.id)
        return list(map(int, taken))

    def _take(self, count: int) -> list[Place]:
        """Remove the best job of any type and some that directly follow it, at most `count`. Returns their places."""
        others = self._others
        other = others.first() if len(others) else None
        front = self._ranking.first()
        if front is None or (other is not None and other < front):
            taken = [] if other is None else others.take(count, front)
            for job_id in map(int, taken):
                discard_id(self._few, self.jobs[job_id].ready_type, job_id)
            return taken
        lists, bound = self._ranking.front()
        bounds = [rank for rank in (bound, other) if rank is not None]
        taken = lists.take(count, min(bounds, default=None))
        self._drop_if_empty(lists.kind, lists)
        return taken

    def _take_of(self, types: tuple[str, ...], count: int) -> list[Place]:
        """Remove the best job of `types` and some that directly follow it, at most `count`. Returns their places."""
        kind, bound = self._best_type(types, 0, self._front)
        if kind is None:
            return []
        lists = self.types.get(kind)
        if lists is not None:
            taken = lists.take(count, bound)
            self._drop_if_empty(kind, lists)
            return taken
        ranks = sorted(self._ranks(self._few[kind]))
        if bound is not None:
            ranks = [rank for rank in ranks if rank < bound]
        ranks = ranks[:count]
        for priority, place in ranks:
            self._others.discard(priority, place)
            discard_id(self._few, kind, int(place))
        return [place for _, place in ranks]

    def first(self, types: tuple[str, ...] | None) -> Rank | None:
        """The `(priority, place)` of the best job of `types` (of any type if None), or None if there is no job."""
        if types is not None:
            kind, _ = self._best_type(types, 0, self._front)
            return None if kind is None else self._front(kind)
        fronts = [self._ranking.first(), self._others.first() if len(self._others) else None]
        return min((front for front in fronts if front is not None), default=None)

    def first_aged(self, types: tuple[str, ...] | None, order: Ageing) -> Rank | None:
        """Like `first`, in a queue with ageing."""

        def front(kind: str) -> Rank | None:
            return self._aged_front(self.types.get(kind) or self._few.get(kind), order)

        best, _ = self._best_type(types, order.ageing_ms, lambda kind: (job := front(kind)) and order.aged(job))
        fronts = [None if best is None else front(best), self._others.first_aged(order) if types is None else None]
        return min(filter(None, fronts), key=order.aged, default=None)

    def _best_type(
        self, types: tuple[str, ...] | None, ageing_ms: int, rank_of: Callable[[str], Rank | None]
    ) -> tuple[str | None, Rank | None]:
        """The one of `types` (None: `self.types`) with the best job, and a lower bound for the ranks of the others."""
        if self._fronts is None or self._fronts.purpose != (types, ageing_ms):
            self._fronts = Fronts((types, ageing_ms), self.types if types is None else set(types), rank_of)
        return self._fronts.first(rank_of), self._fronts.second()

    def count(self, types: tuple[str, ...] | None) -> int:
        """Number of ready jobs of these types, or of all types if `types` is None."""
        if types is None or not self._size:
            return self._size
        return sum(_size(self.types.get(kind) or self._few.get(kind)) for kind in set(types))

    def present(self, types: tuple[str, ...]) -> tuple[set[str], bool]:
        """Those of `types` that have jobs, and whether no other type has any."""
        found = self.types.keys() & types | self._few.among(types) if self._size else set()
        return found, len(found) == len(self.types) + len(self._few)

    def all_types(self) -> set[str]:
        """The types that have jobs."""
        return {*self.types, *self._few}

    def size_of(self, kind: str) -> int:
        """Number of jobs of one type."""
        return _size(self.types.get(kind) or self._few.get(kind))

    def found_by(self, search: Search) -> Iterator[Rank]:
        """Every `(priority, place)` that a search finds, best first, without removing it."""
        return merge(
            *[held if isinstance(held, PriorityLists) else sorted(self._ranks(held)) for held in self._found(search)]
        )

    def count_found(self, search: Search) -> int:
        """Number of jobs that a search finds."""
        return sum(map(_size, self._found(search)))

    def first_found(self, search: Search, order: Ageing) -> Rank | None:
        """The `(priority, place)` of the best job that a search finds, or None."""
        if search.is_one_tag:
            return self._best_of(self.tags.get(search.tags[0]), order)
        parts = self.searches.complete(search.key)

        def rank_of(kind: str) -> Rank | None:
            job = self._best_of(parts[kind], order) if kind in parts else None
            return order.aged(job) if job and order.ageing_ms else job

        if self._fronts is None or self._fronts.purpose != (search, order.ageing_ms):
            self._fronts = Fronts((search, order.ageing_ms), search.kinds, rank_of)
        best = self._fronts.first(rank_of)
        return None if best is None else self._best_of(parts[best], order)

    def _best_of(self, held: Few | PriorityLists | None, order: Ageing) -> Rank | None:
        if order.ageing_ms:
            return self._aged_front(held, order)
        return held.first() if isinstance(held, PriorityLists) else min(self._ranks(held), default=None)

    def _found(self, search: Search) -> Sequence[Few | PriorityLists | None]:
        return [self.tags.get(search.tags[0])] if search.is_one_tag else self.searches.parts(search)

    def ahead_of(self, job: Job) -> int:
        """Number of jobs of its type that are handed out before `job`."""
        lists, rank = self.types.get(job.ready_type), (job.priority, self.jobs.place_of(job))
        if lists is not None:
            return lists.ahead_of(rank)
        return sum([each < rank for each in self._ranks(self._few.get(job.ready_type))])

    def ids(self, start: int = 0) -> Iterator[int]:
        """The ids of all jobs from `start` on, ascending."""
        of_types = [lists.places(start) for lists in self.lists() if len(lists)]
        if self._may_be_ahead:  # Many places may come before the first id. A filter skips them far faster than `merge`.
            of_types = [filter(int.__instancecheck__, places) for places in of_types]
        return (place for place in merge(self._rejoined.since(start), *of_types) if isinstance(place, int))

    def oldest(self) -> int:
        """The lowest id. There must be a job."""
        if self._may_be_ahead and self._rejoined:
            return next(self.ids())
        if len(self._priorities) == 1:  # The totals ask each queue, so this saves a visit to all types of all queues.
            firsts = [self._ranking.first(), *self._others.firsts()]
        else:
            firsts = [first for lists in self.lists() for first in lists.firsts()]
        return min([int(first[1]) for first in firsts if first] + self._rejoined.front(1))

    def _lists_for(self, kind: str, job_ids: list[int]) -> PriorityLists:
        """The list for jobs of this type that are about to be added. Creates one if the type has too many to share."""
        self._fronts = None
        lists = self.types.get(kind)
        if lists is not None:
            return lists
        known = self._few.get(kind)
        if known is not None or len(self.types) >= id_sets.OWN_MAX:
            ids = (*ids_of(known), *job_ids)
            if len(ids) <= id_sets.FEW_MAX:
                self._few.put(kind, few_of(ids))
                return self._others
        lists = self.types[kind] = PriorityLists(kind)
        if known is not None:
            self._few.remove(kind)
            for rank in self._ranks(known):
                self._others.discard(*rank)
                lists.put_back(*rank)
                self._ranking.enter(lists, rank)
        return lists

    def _drop_if_empty(self, kind: str, lists: PriorityLists) -> None:
        if not len(lists):
            del self.types[kind]
            self._ranking.leave(lists)

    def _gather(self, ids: tuple[int, ...]) -> PriorityLists:
        lists = PriorityLists()
        for rank in self._ranks(few_of(ids)):
            lists.put_back(*rank)
        return lists

    def _front(self, kind: str) -> Rank | None:
        lists = self.types.get(kind)
        return min(self._ranks(self._few.get(kind)), default=None) if lists is None else lists.first()

    def _aged_front(self, held: Few | PriorityLists | None, order: Ageing) -> Rank | None:
        if isinstance(held, PriorityLists):
            return held.first_aged(order)
        return min(self._ranks(held), key=order.aged, default=None)

    def _ranks(self, ids: Few | None) -> list[Rank]:
        jobs = self.jobs
        return [(job.priority, jobs.place_of(job)) for job in map(jobs.__getitem__, ids_of(ids))]


def _size(held: Few | PriorityLists | None) -> int:
    return len(held) if isinstance(held, PriorityLists) else len(ids_of(held))


class PriorityLists:
    """The places of jobs, ordered by priority, then by place.

    Attributes:
        kind: the type of the jobs; "": mixed.
        listed: see `Ranked`.
        _order: the priorities in use, ascending.
        _fronts: with ageing, the priorities by their best job.
    """

    __slots__ = ("_by_priority", "_fronts", "_order", "_size", "kind", "listed")

    def __init__(self, kind: str = "") -> None:
        self.kind = kind
        self.listed: Rank | None = None
        self._by_priority: dict[int, SortedList[Any]] = {}
        self._order: list[int] = []
        self._fronts: Fronts[int] | None = None
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __lt__(self, other: object) -> bool:
        """Break ties arbitrarily. Ranks are equal only if a job changed its type and left an outdated rank."""
        return self.kind < other.kind if isinstance(other, PriorityLists) else NotImplemented

    def __iter__(self) -> Iterator[Rank]:
        """Every `(priority, place)`, best first, without removing it."""
        for priority in self._order:
            for place in self._by_priority[priority]:
                yield priority, place

    def extend(self, priority: int, places: list[int] | list[Place]) -> None:
        """Add jobs with any places, in ascending order."""
        self._list_for(priority).add_all(places)
        self._size += len(places)

    def put_back(self, priority: int, place: Place) -> None:
        """Add a job with any place."""
        self._list_for(priority).add(place)
        self._size += 1

    def discard(self, priority: int, place: Place) -> None:
        """Remove a job, which must be present."""
        self._by_priority[priority].remove(place)
        self._size -= 1
        self._drop_if_empty(priority)

    def discard_all(self, priority: int, job_ids: list[int]) -> None:
        """Remove jobs, which must be present. The ids must ascend."""
        self._by_priority[priority].remove_all(job_ids)
        self._size -= len(job_ids)
        self._drop_if_empty(priority)

    def first(self) -> Rank:
        """The best `(priority, place)`. Must not be empty."""
        priority = self._order[0]
        return priority, self._by_priority[priority].first

    def rank(self) -> Rank:
        """The `(priority, place)` of the best job, by which a `Ranking` orders this list."""
        return self.first()

    def firsts(self) -> Iterator[Rank]:
        """The best `(priority, place)` of each priority."""
        return ((priority, place_list.first) for priority, place_list in self._by_priority.items())

    def first_aged(self, order: Ageing) -> Rank | None:
        """The `(priority, place)` of the best job in a queue with ageing, or None if there is no job."""
        if len(self._order) <= _COMPARED_MAX:
            return min(self.firsts(), key=order.aged, default=None)

        def rank_of(priority: int) -> Rank | None:
            place_list = self._by_priority.get(priority)
            return None if place_list is None else order.aged((priority, place_list.first))

        if self._fronts is None or self._fronts.purpose != order.ageing_ms:
            self._fronts = Fronts(order.ageing_ms, self._order, rank_of)
        best = self._fronts.first(rank_of)
        return None if best is None else (best, self._by_priority[best].first)

    def take(self, count: int, below: Rank | None) -> list[Place]:
        """Remove up to `count` jobs of the best priority: the first one, then those better than `below`."""
        priority = self._order[0]
        place_list = self._by_priority[priority]
        taken = place_list.take(count, below[1] if below is not None and below[0] == priority else None)
        self._size -= len(taken)
        self._drop_if_empty(priority)
        return taken

    def serve(self) -> Rank | None:
        """Remove the best job. Returns the `(priority, place)` of the next job, or None if no job is left."""
        self.take(1, None)
        return self.first() if self._order else None

    def ahead_of(self, rank: Rank) -> int:
        """Number of jobs better than `rank`."""
        priority, place = rank
        better = sum(len(self._by_priority[other]) for other in self._order if other < priority)
        place_list = self._by_priority.get(priority)
        return better if place_list is None else better + place_list.below(place)

    def places(self, start: int) -> Iterator[Place]:
        """The places over all priorities from the id `start` on, ascending."""
        return merge(*[place_list.since(start) for place_list in self._by_priority.values()])

    def walk(self) -> Iterator[Place]:
        """Every place. Jobs may come and go during the iteration, which may or may not include these jobs."""
        for place_list, last in [(place_list, place_list.last) for place_list in self._by_priority.values()]:
            place = place_list.first if place_list else None
            while place is not None and not last < place:
                yield place
                place = place_list.after(place)

    def _list_for(self, priority: int) -> SortedList[Any]:
        """The list for jobs of this priority that are about to be added."""
        self._fronts = None
        place_list = self._by_priority.get(priority)
        if place_list is None:
            place_list = self._by_priority[priority] = SortedList()
            insort(self._order, priority)
        return place_list

    def _drop_if_empty(self, priority: int) -> None:
        if not self._by_priority[priority]:
            del self._by_priority[priority]
            del self._order[bisect_left(self._order, priority)]


class _PlainSearches(Searches[PriorityLists]):
    """The searches among the jobs without keys."""

    __slots__ = ("_by_tag",)

    def __init__(self, jobs: Jobs, by_tag: Sharded[Tag, Few | PriorityLists]) -> None:
        super().__init__(jobs)
        self._by_tag = by_tag

    def _count(self, tag: Tag) -> int:
        return _size(self._by_tag.get(tag))

    def _places(self, tag: Tag) -> Iterator[Place]:
        held = self._by_tag.get(tag)
        return held.walk() if isinstance(held, PriorityLists) else iter(ids_of(held))

    def _new_part(self, key: PartKey) -> PriorityLists:
        return PriorityLists(key.kind)

    def _insert(self, part: PriorityLists, job: Job) -> None:
        part.put_back(job.priority, self._jobs.place_of(job))

    def _remove(self, part: PriorityLists, job: Job) -> int:
        part.discard(job.priority, self._jobs.place_of(job))
        return len(part)
