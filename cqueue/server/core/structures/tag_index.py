"""Finds the ready jobs with fairness or limit keys by their tags."""

from collections.abc import Iterator

from cqueue.server.core.memory.accounts import Account
from cqueue.server.core.memory.job_memory import TAG_KEY_BYTES, TAG_ROW_BYTES
from cqueue.server.core.structures import id_sets
from cqueue.server.core.structures.id_sets import Few, few_of, ids_of, without
from cqueue.server.core.structures.job_table import Jobs
from cqueue.server.core.structures.keyed_jobs import Flow, QueueKeys, TypeQueue
from cqueue.server.core.structures.limiters import KeyLimiter
from cqueue.server.core.structures.ranking import Ageing
from cqueue.server.core.structures.searches import PartKey, Search, Searches, Tag, tags_of
from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.places import Place


class TagIndex:
    """An index by tag of the ready jobs with fairness or limit keys, in fair order. Rare tags store only ids.

    searches: the indexes of recent searches.
    """

    __slots__ = ("_account", "_by_tag", "_jobs", "_keys", "_order", "searches")

    def __init__(self, jobs: Jobs, keys: QueueKeys, order: Ageing, account: Account) -> None:
        self._jobs = jobs
        self._keys = keys
        self._order = order
        self._account = account
        self._by_tag: Sharded[Tag, Few | TypeQueue] = Sharded()
        self.searches = _KeyedSearches(jobs, self._by_tag, keys, order)

    def __len__(self) -> int:
        return len(self._by_tag)

    def add(self, job: Job, flow: Flow, limiter: KeyLimiter | None) -> None:
        """Index a job by its tags."""
        if self.searches.indexes:
            self.searches.add(job)
        for tag in tags_of(job):
            held = self._by_tag.add(tag, job.id)
            if held is None:
                self._account.grow(TAG_KEY_BYTES)
            elif isinstance(held, TypeQueue):
                before_bytes = _row_bytes(held)
                held.add(job, flow, limiter)
                if grown_bytes := _row_bytes(held) - before_bytes:
                    self._account.grow(grown_bytes)
            else:
                ids = (*ids_of(held), job.id)
                self._by_tag.put(tag, few_of(ids))
                if len(ids) > id_sets.FEW_MAX:
                    self._account.grow(_row_bytes(self.jobs_with(tag)))

    def discard(self, job: Job) -> None:
        """Remove a job, which must be present."""
        if self.searches.indexes:
            self.searches.discard(job)
        for tag in tags_of(job):
            held = self._by_tag[tag]
            if isinstance(held, TypeQueue):
                self._account.grow(-_row_bytes(held))
                left: Few | TypeQueue | None = held if held.discard(job) else None
                self._account.grow(_row_bytes(held))
            else:
                left = without(held, job.id)
            if left is None:
                self._by_tag.remove(tag)
                self._account.grow(-TAG_KEY_BYTES)
            elif left is not held:
                self._by_tag.put(tag, left)

    def found_by(self, search: Search) -> list[TypeQueue]:
        """The lists that together have the jobs of a search, each in the order of their turns."""
        return [self.jobs_with(search.tags[0])] if search.is_one_tag else self.searches.parts(search)

    def lists_for(self, job: Job) -> list[TypeQueue]:
        """The lists of tags and of searches that may have a ready job."""
        by_tag = map(self._by_tag.get, tags_of(job))
        parts = [index.parts.get(key.kind_of(job)) for key, index in self.searches.indexes.items()]
        return [each for each in (*by_tag, *parts) if isinstance(each, TypeQueue)]

    def part(self, key: PartKey) -> TypeQueue | None:
        """A part of the index of a search, unless that part was dropped."""
        index = self.searches.indexes.get(key.index)
        return None if index is None else index.parts.get(key.kind)

    def jobs_with(self, tag: Tag) -> TypeQueue:
        """The jobs with this tag, in the order of their turns."""
        held = self._by_tag.get(tag)
        if isinstance(held, TypeQueue):
            return held
        tagged = TypeQueue(tag, self._order)
        for job in self._jobs.some(list(ids_of(held))):
            tagged.add(job, *self._keys.of(job))
        if tagged.size:
            self._by_tag.put(tag, tagged)
        return tagged


class _KeyedSearches(Searches[TypeQueue]):
    """The searches among the jobs with keys."""

    __slots__ = ("_by_tag", "_keys", "_order")

    def __init__(self, jobs: Jobs, by_tag: Sharded[Tag, Few | TypeQueue], keys: QueueKeys, order: Ageing) -> None:
        super().__init__(jobs)
        self._by_tag = by_tag
        self._keys = keys
        self._order = order

    def _count(self, tag: Tag) -> int:
        held = self._by_tag.get(tag)
        return held.size if isinstance(held, TypeQueue) else len(ids_of(held))

    def _places(self, tag: Tag) -> Iterator[Place]:
        held = self._by_tag.get(tag)
        if not isinstance(held, TypeQueue):
            return iter(ids_of(held))
        return (place for row in list(held.rows.values()) for place in row.walk())

    def _new_part(self, key: PartKey) -> TypeQueue:
        return TypeQueue(key, self._order)

    def _insert(self, part: TypeQueue, job: Job) -> None:
        part.add(job, *self._keys.of(job))

    def _remove(self, part: TypeQueue, job: Job) -> int:
        return part.discard(job)


def _row_bytes(tagged: TypeQueue) -> int:
    """The bytes counted for a tag's groups of jobs with equal keys; 0 if the tag has only a few jobs."""
    return len(tagged.jobs_by_keys) * TAG_ROW_BYTES if tagged.size > id_sets.FEW_MAX else 0
