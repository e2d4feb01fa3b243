"""Indexes of the ready jobs that dequeues select by several tags, or by tags and types.

An index has all jobs with its tags, divided by type, so that it also serves a worker whose list of types changes. An
index changes no result, so it is in no snapshot, and its memory is not counted.

Indexing a large backlog at once would stall all nodes. So each logged dequeue fills a part of its index, and a node
logs a dequeue with a count of 0 until the index is *prepared*. A node that still lacks an index when it has to deliver
jobs, as after a restart, fills the rest at once.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from itertools import islice, starmap
from typing import Final

from msgspec import Struct

from cqueue.server.core.structures.job_table import ById, Jobs
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import WITH_ERRORS, Job
from cqueue.server.core.types.places import Place

_FILL_JOBS: Final = 2_000
"""How many jobs one log entry examines for a new index."""


class Tag(Struct, frozen=True, gc=False):
    """A tag as a dictionary key. Unlike a tuple, it does not make the garbage collector visit the dictionary."""

    name: str
    value: str


def tags_of(job: Job) -> list[Tag]:
    """The tags of a job, as keys."""
    return list(starmap(Tag, job.tags.items()))


class Search(Struct, frozen=True, gc=False):
    """A dequeue's filter: jobs must have all `tags` (at least one), and one of the `types` unless that is None."""

    tags: tuple[Tag, ...]
    types: tuple[str, ...] | None
    skips_step_errors: bool = False

    @property
    def is_one_tag(self) -> bool:
        """Whether the search asks only for a single tag, so that the index by tag already has its jobs."""
        return len(self.tags) == 1 and self.types is None and not self.skips_step_errors

    @property
    def key(self) -> IndexKey:
        """The key of the index that serves this search."""
        return IndexKey(self.tags, self.types is not None)

    @property
    def kinds(self) -> tuple[str, ...]:
        """The names of the parts of that index which this search asks for."""
        kinds = ("",) if self.types is None else self.types
        return kinds if self.skips_step_errors else (*kinds, *[kind + WITH_ERRORS for kind in kinds])

    def fits(self, job: Job) -> bool:
        """Whether `job` matches this search."""
        if self.skips_step_errors and job.ready_type != job.type:
            return False
        if self.types is not None and job.type not in self.types:
            return False
        return self.key.fits(job)


class IndexKey(Struct, frozen=True, gc=False):
    """Names an index. An index for searches without types only separates the jobs with errors of steps."""

    tags: tuple[Tag, ...]
    is_by_type: bool

    def fits(self, job: Job) -> bool:
        """Whether `job` has all the tags."""
        own = job.tags
        return all(own.get(tag.name) == tag.value for tag in self.tags)

    def kind_of(self, job: Job) -> str:
        """The name of the part of the index to which `job` belongs."""
        return job.ready_type if self.is_by_type else job.ready_type.removeprefix(job.type)


class PartKey(Struct, frozen=True, gc=False):
    """Names one part of an index."""

    index: IndexKey
    kind: str


class Index[Part]:
    """The ready jobs with some tags.

    Attributes:
        parts: {`IndexKey.kind_of`: jobs}, none of them empty.
        pending: the places of the jobs that had the rarest tag at the start, and are not examined yet.
        seen: {id of a job that was examined, or has come or gone since the start: whether it is in `parts`}; None once
            the index is complete.
        logged_index: the last log entry with a dequeue for these tags; 0 if only queries of this node have asked.
    """

    __slots__ = ("logged_index", "parts", "pending", "seen")

    def __init__(self, pending: Iterator[Place]) -> None:
        self.parts: dict[str, Part] = {}
        self.pending = pending
        self.seen: ById[bool] | None = ById()
        self.logged_index = 0


class Searches[Part](ABC):
    """The indexes of a queue's recent searches. Subclasses store the parts, for jobs with keys and for those without.

    indexes: the least recently used index first.
    _is_crowded: whether the last dropped index was incomplete. Then too many searches compete to be filled in steps.
    """

    __slots__ = ("_is_crowded", "_jobs", "indexes")

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._is_crowded = False
        self.indexes: dict[IndexKey, Index[Part]] = {}

    def is_prepared(self, search: Search) -> bool:
        """Whether a dequeue with this search takes little time on all nodes."""
        index = self.indexes.get(search.key)
        if index is not None and index.seen is None and index.logged_index:
            return True
        return search.is_one_tag or self._is_crowded or min(map(self._count, search.tags)) <= _FILL_JOBS

    def prepare(self, search: Search, log_index: int) -> None:
        """Continue to fill the index of a logged dequeue, once in each log entry."""
        if search.is_one_tag:
            return
        key = search.key
        if key in self.indexes and not self.indexes[key].logged_index:
            del self.indexes[key]  # The other nodes start now, and this node has to know when they are done.
        index = self._use(key)
        if index.logged_index != log_index:
            index.logged_index = log_index
            self._fill(key, index, _FILL_JOBS)

    def is_complete_after(self, search: Search, look_max: int) -> bool:
        """For a query: examine up to `look_max` further jobs, and return whether the search has found all its jobs."""
        if self.is_prepared(search):
            return True
        index = self._use(search.key)
        if not index.logged_index:  # Otherwise this node would get ahead of the other nodes.
            self._fill(search.key, index, look_max)
        return index.seen is None

    def parts(self, search: Search) -> list[Part]:
        """The parts that together have the jobs of a search."""
        parts = self.complete(search.key)
        if not parts:
            return []
        return [parts[kind] for kind in search.kinds if kind in parts]

    def complete(self, key: IndexKey) -> dict[str, Part]:
        """Fill the rest of an index, and return all its parts."""
        index = self._use(key)
        while index.seen is not None:
            self._fill(key, index, _FILL_JOBS)
        return index.parts

    def add(self, job: Job) -> None:
        """Add a job with tags that has become ready."""
        for key, index in self.indexes.items():
            self._examine(key, index, job)
            self._fill(key, index, 1)  # If its consumer has left, `seen` must not grow for ever.

    def add_alike(self, like: Job, job_ids: list[int]) -> None:
        """Add new jobs that have the same tags as `like`."""
        for key, index in self.indexes.items():
            if index.seen is not None or key.fits(like):
                for job in self._jobs.some(job_ids):
                    self._examine(key, index, job)
                self._fill(key, index, len(job_ids))

    def discard(self, job: Job) -> None:
        """Remove a job with tags that is no longer ready."""
        for key, index in self.indexes.items():
            if index.seen is None:
                is_present = key.fits(job)
            else:
                is_present = bool(index.seen.get(job.id))
                index.seen.put(job.id, False)
            if is_present and not self._remove(index.parts[key.kind_of(job)], job):
                del index.parts[key.kind_of(job)]

    def _use(self, key: IndexKey) -> Index[Part]:
        """Return an index, which is created if necessary, and mark it as the most recently used."""
        index = self.indexes.pop(key, None)
        if index is None:
            index = Index(self._places(min(key.tags, key=self._count)))
            if len(self.indexes) >= constants.SEARCHES_MAX:
                self._is_crowded = self.indexes.pop(next(iter(self.indexes))).seen is not None
        self.indexes[key] = index
        return index

    def _fill(self, key: IndexKey, index: Index[Part], count: int) -> None:
        if index.seen is None:
            return
        ids = list(map(int, islice(index.pending, count)))
        for job_id in ids:
            if index.seen.get(job_id) is None:
                self._examine(key, index, self._jobs[job_id])
        if len(ids) < count:
            index.seen = None

    def _examine(self, key: IndexKey, index: Index[Part], job: Job) -> None:
        fits = key.fits(job)
        if index.seen is not None:
            index.seen.put(job.id, fits)
        if fits:
            kind = key.kind_of(job)
            if kind not in index.parts:
                index.parts[kind] = self._new_part(PartKey(key, kind))
            self._insert(index.parts[kind], job)

    @abstractmethod
    def _count(self, tag: Tag) -> int:
        """The number of ready jobs with a tag."""

    @abstractmethod
    def _places(self, tag: Tag) -> Iterator[Place]:
        """The places of the ready jobs with a tag. Jobs may come and go during the iteration."""

    @abstractmethod
    def _new_part(self, key: PartKey) -> Part:
        """Create an empty part."""

    @abstractmethod
    def _insert(self, part: Part, job: Job) -> None:
        """Add a job to a part."""

    @abstractmethod
    def _remove(self, part: Part, job: Job) -> int:
        """Remove a job from a part. Returns how many jobs are left."""
