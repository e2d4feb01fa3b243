"""The sort keys (ranks) of ready jobs, and how to find the best rank without computing all ranks for each job."""

from collections.abc import Callable, Iterable
from heapq import heappop, heapreplace
from typing import Any, Final, Protocol

from cqueue.server.core.structures.job_table import Jobs
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.types.places import Rejoined

Rank = tuple[Any, ...]
"""A sort key, lowest first: (priority, place), or (turn, since, priority, place) to compare across fairness keys.

All items are integers, except that a place may be `Rejoined`.
"""
_RANK_MAX: Final = 1 << 50
"""An upper bound in ms for a rank with ageing: a creation time plus the longest ageing period for each priority."""
_ID_LIMIT: Final = 1 << 64
"""All job ids are below this number."""


class Ageing:
    """The order of jobs within a fairness key: by priority, which may improve while they wait.

    ageing_ms: the priority improves by one each time this long passes; 0: never. All waiting jobs
    improve equally, so the rank of a job is constant until that changes.

    _worse_by: added to all ranks.
    """

    __slots__ = ("_worse_by", "ageing_ms", "jobs")

    def __init__(self, jobs: Jobs, ageing_ms: int) -> None:
        self.jobs = jobs
        self.ageing_ms = ageing_ms
        self._worse_by = 0

    def change(self, ageing_ms: int) -> None:
        """Set a new ageing period. All ranks become worse than before, so each `Ranking` re-sorts its items lazily."""
        self.ageing_ms = ageing_ms
        self._worse_by += _RANK_MAX

    def rank(self, job: Rank) -> Rank:
        """The sort key (rank) of a job with ageing applied, given its `(priority, place)`. Lower is served first."""
        if not self._worse_by and not self.ageing_ms:
            return job
        priority, place = self.aged(job) if self.ageing_ms else job
        return self._worse_by + priority, place

    def aged(self, job: Rank) -> Rank:
        """When a job's priority reaches 0, and the job's place, given `(priority, place)` or `(priority, dated_id)`."""
        if type(job[1]) is Rejoined:
            return job[0] * self.ageing_ms + job[1].at_ms, job[1]
        priority, job_id = job[0], job[1] % _ID_LIMIT
        return priority * self.ageing_ms + self._since_ms(job_id), job_id

    def dated_id(self, job_id: int) -> int:
        """A number that sorts jobs by age, and then by id. Its remainder by `_ID_LIMIT` is the id."""
        return self._since_ms(job_id) * _ID_LIMIT + job_id

    def _since_ms(self, job_id: int) -> int:
        job = self.jobs[job_id]
        return job.created_ms + (job.group_keys.late_ms if job.group_keys else 0)


UNKNOWN: Final[Rank] = (-1,)
"""A placeholder rank that sorts before all others, so that a `Ranking` recomputes the item's real rank first."""


class Ranked(Protocol):
    """An item of a `Ranking`. Items that can have equal ranks must also define `<`; any order will do.

    listed: the rank under which the item is stored, which may be outdated; None if the item is in no ranking.
    """

    listed: Rank | None

    def rank(self) -> Rank | None:
        """The item's current sort key, lowest first; None if none of its jobs may be handed out."""


_MOVES_MIN: Final = 256
_SORT_SHARE: Final = 50
"""A `Ranking` sorts all its items anew if it has had to move `_MOVES_MIN` in a row, and more than one in this many."""


class Ranking[R: Ranked]:
    """A priority queue of items whose ranks change with every job that is handed out, best first.

    Ranks almost always get worse: a key had its turn, its best job is gone, a limit is reached. So an item keeps its
    old, better rank here, and is moved, or removed if it has none, only when it reaches the front. Call `enter` for an
    item whose rank improved.
    """

    __slots__ = ("_places", "listed")

    def __init__(self) -> None:
        self._places: SortedList[tuple[Rank, R]] = SortedList()
        self.listed: Rank | None = None

    def __lt__(self, other: object) -> bool:
        return id(self) < id(other)

    @property
    def is_empty(self) -> bool:
        """Whether no item is stored."""
        return not self._places

    def enter(self, thing: R, rank: Rank) -> None:
        """Add or move up an item whose real rank is `rank` or worse, unless it is stored with a better rank."""
        if thing.listed is None or rank < thing.listed:
            self.leave(thing)
            thing.listed = rank
            self._places.add((rank, thing))

    def leave(self, thing: R) -> None:
        """Remove an item, if present."""
        if thing.listed is not None:
            self._places.remove((thing.listed, thing))
            thing.listed = None

    def first(self) -> Rank | None:
        """The best rank, or None if no item has one."""
        places, moved = self._places, 0
        while places:
            moved += 1
            if not moved % _MOVES_MIN and moved * _SORT_SHARE > len(places):
                self._sort_anew()
                continue
            listed, thing = places.first
            rank = thing.rank()
            thing.listed = rank
            if rank is None:
                places.take(1)
            elif rank == listed or places.replace_first((rank, thing)):
                return rank
        return None

    def _sort_anew(self) -> None:
        """Store all items with their current ranks, as after a change of ageing. Moving each one takes far longer."""
        ranked = []
        # In small parts, the old ranks are freed while they are in the CPU cache, and no garbage collection starts.
        while part := self._places.take(_MOVES_MIN):
            for _, thing in part:
                rank = thing.listed = thing.rank()
                if rank is not None:
                    ranked.append((rank, thing))
        self._places.extend(sorted(ranked))

    def front(self) -> tuple[R, Rank | None]:
        """The item with the best rank, and a lower bound for the other ranks. Call `first` immediately before."""
        (_, thing), *others = self._places.front(2)
        return thing, others[0][0] if others else None


class Fronts[K: (int, str)]:
    """A cache of the best job of each type, or of each priority. Discard it when a job is added.

    While jobs are only removed, ranks only get worse. So only the best rank has to be checked again.

    purpose: what the ranks were computed for, such as the ageing period.
    """

    __slots__ = ("_heap", "purpose")

    def __init__(self, purpose: object, keys: Iterable[K], rank_of: Callable[[K], Rank | None]) -> None:
        self.purpose = purpose
        self._heap: list[tuple[Rank, K]] = sorted([(rank, key) for key in keys if (rank := rank_of(key))])

    def first(self, rank_of: Callable[[K], Rank | None]) -> K | None:
        """The key with the best rank, or None if no key has a job left."""
        heap = self._heap
        while heap:
            listed, key = heap[0]
            rank = rank_of(key)
            if rank == listed:
                return key
            if rank is None:
                heappop(heap)
            else:
                heapreplace(heap, (rank, key))
        return None

    def second(self) -> Rank | None:
        """A lower bound for the ranks of all keys but the best one. Call `first` immediately before."""
        return min([rank for rank, _ in self._heap[1:3]], default=None)
