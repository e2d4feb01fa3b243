"""Stores jobs, and other values, by job id. Blocks of ids take less memory than a dict, and never stall to grow."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.places import Place

_BLOCK_BITS: Final = 12
_IN_BLOCK: Final = (1 << _BLOCK_BITS) - 1
_RUN_MIN: Final = 8
"""The fewest consecutive ids for which a lookup by slices is faster than one lookup for each id."""


class Jobs:
    """Jobs by id, in blocks of 4,096 consecutive ids, which need no hashing and are close together in memory.

    _blocks: {id >> 12: [job or None, by id]}, ascending, each with at least one job; the last one
    may be shorter. _left: {id >> 12: number of jobs}. _marks: {id >> 12: the log index of its last `mark`}.

    places: the places of the unfinished jobs that have returned; see `lifecycle.returns`. As a field of `Details`, they
    would take memory in jobs that never return.
    """

    __slots__ = ("_blocks", "_left", "_marks", "_size", "places")

    def __init__(self) -> None:
        self._blocks: dict[int, list[Job | None]] = {}
        self._left: dict[int, int] = {}
        self._marks: dict[int, int] = {}
        self._size = 0
        self.places: ById[Place] = ById()

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[Job]:
        """Every job, by ascending id."""
        return filter(None, chain.from_iterable(self._blocks.values()))

    def blocks(self) -> Iterable[list[Job | None]]:
        """The lists that hold all jobs, by ascending id, with None for each id without a job. Do not change them."""
        return self._blocks.values()

    def __getitem__(self, job_id: int) -> Job:
        """The job, which must be present."""
        return self._blocks[job_id >> _BLOCK_BITS][job_id & _IN_BLOCK]  # type: ignore[return-value]

    def get(self, job_id: int) -> Job | None:
        """The job, or None."""
        block = self._blocks.get(job_id >> _BLOCK_BITS, ())
        at = job_id & _IN_BLOCK
        return block[at] if at < len(block) else None

    def find(self, ids: list[int]) -> list[Job | None]:
        """The job for each id, or None where there is no such job. Consecutive ids take a tenth of the time."""
        if are_consecutive(ids):
            return self.find_run(ids)
        blocks = self._blocks
        try:
            return [blocks[job_id >> _BLOCK_BITS][job_id & _IN_BLOCK] for job_id in ids]
        except LookupError:
            return [self.get(job_id) for job_id in ids]

    def find_run(self, ids: list[int]) -> list[Job | None]:
        """The job for each id, or None where there is no such job. The ids must be consecutive."""
        found: list[Job | None] = []
        for number, start, end in _parts(ids[0], len(ids)):
            part = self._blocks.get(number, [])[start:end]
            found += part
            found += [None] * (end - start - len(part))
        return found

    def some(self, ids: list[int]) -> list[Job]:
        """The jobs with these ids, all of which must be present."""
        return self.find(ids)  # type: ignore[return-value]

    def stored(self, ids: list[int]) -> list[Job]:
        """The jobs with these ids, without those that are not present."""
        return [job for job in self.find(ids) if job is not None]

    def append(self, ids: list[int], jobs: list[Job]) -> None:
        """Add jobs with consecutive ids, above every id added before."""
        at = 0
        self._size += len(ids)
        for number, start, end in _parts(ids[0], len(ids)):
            block = self._blocks.setdefault(number, [])
            if len(block) < start:
                block += [None] * (start - len(block))
            block += jobs[at : at + end - start]
            self._left[number] = self._left.get(number, 0) + end - start
            at += end - start

    def put(self, job: Job) -> None:
        """Replace the job with the same id, which must be present."""
        self._blocks[job.id >> _BLOCK_BITS][job.id & _IN_BLOCK] = job

    def take(self, ids: list[int]) -> list[Job]:
        """Remove and return jobs, which must be present."""
        taken = self.some(ids)
        self._size -= len(ids)
        if are_consecutive(ids):
            for number, start, end in _parts(ids[0], len(ids)):
                self._blocks[number][start:end] = [None] * (end - start)
                self._leave(number, end - start)
        else:
            for job_id in ids:
                self._blocks[job_id >> _BLOCK_BITS][job_id & _IN_BLOCK] = None
                self._leave(job_id >> _BLOCK_BITS, 1)
        return taken

    def _leave(self, number: int, jobs: int) -> None:
        self._left[number] -= jobs
        if not self._left[number]:
            del self._blocks[number], self._left[number]
            self._marks.pop(number, None)

    def place_of(self, job: Job) -> Place:
        """The place of a job among the ready jobs of its priority. Only a job with details can have moved."""
        if job.details is None:
            return job.id
        return self.places.get(job.id) or job.id

    def forget_place(self, job: Job) -> None:
        """Forget the returns of a job that is not among the ready jobs."""
        if self.places.get(job.id) is not None:
            self.places.remove(job.id)

    def mark(self, job_id: int, index: int) -> None:
        """Record that the log entry `index` has changed or deleted a job, so that readers read its block again."""
        if job_id >> _BLOCK_BITS in self._blocks:
            self._marks[job_id >> _BLOCK_BITS] = index

    def marked(self) -> list[tuple[int, int, int]]:
        """The first id, the last id and the newest mark of each block that has a mark."""
        return [(at << _BLOCK_BITS, at << _BLOCK_BITS | _IN_BLOCK, index) for at, index in self._marks.items()]

    def ids(self, start: int, end: int) -> Iterator[int]:
        """Ids from `start` up to, but not including, `end` that may be present; deleted blocks are skipped."""
        numbers = list(self._blocks)
        for number in numbers[bisect_left(numbers, start >> _BLOCK_BITS) :]:
            first = max(start, number << _BLOCK_BITS)
            if first >= end:
                break
            yield from range(first, min(end, (number + 1) << _BLOCK_BITS))

    def ids_down(self, start: int) -> Iterator[int]:
        """Ids from `start` down to 1 that may be present; deleted blocks are skipped."""
        for number in reversed(self._blocks):
            first = number << _BLOCK_BITS
            yield from range(min(start, first + (1 << _BLOCK_BITS) - 1), max(first, 1) - 1, -1)


def are_consecutive(ids: list[int]) -> bool:
    """Whether the ids are consecutive, and numerous enough that a lookup by slices is faster."""
    return len(ids) >= _RUN_MIN and ids[-1] - ids[0] == len(ids) - 1 and ids == list(range(ids[0], ids[-1] + 1))


def _parts(first: int, count: int) -> Iterable[tuple[int, int, int]]:
    """The positions of consecutive ids: (block number, start, end) for each block."""
    start = first & _IN_BLOCK
    if start + count <= _IN_BLOCK + 1:
        return ((first >> _BLOCK_BITS, start, start + count),)
    return _many_parts(first, count)


def _many_parts(first: int, count: int) -> Iterator[tuple[int, int, int]]:
    while count:
        start = first & _IN_BLOCK
        end = min(start + count, _IN_BLOCK + 1)
        yield first >> _BLOCK_BITS, start, end
        first += end - start
        count -= end - start


class ById[V]:
    """Values by job id, in blocks of 4,096 ids; empty blocks are deleted."""

    __slots__ = ("_blocks",)

    def __init__(self) -> None:
        self._blocks: dict[int, dict[int, V]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._blocks.values()))

    def __iter__(self) -> Iterator[tuple[int, V]]:
        """Every `(id, value)`, in no particular order."""
        for block in self._blocks.values():
            yield from block.items()

    def __getitem__(self, job_id: int) -> V:
        return self._blocks[job_id >> _BLOCK_BITS][job_id]

    def get(self, job_id: int) -> V | None:
        """The value, or None."""
        block = self._blocks.get(job_id >> _BLOCK_BITS)
        return None if block is None else block.get(job_id)

    def among(self, ids: list[int]) -> list[int]:
        """Those of `ids` that have a value."""
        blocks = self._blocks
        if not blocks:
            return []
        return [job_id for job_id in ids if job_id in blocks.get(job_id >> _BLOCK_BITS, ())]

    def put(self, job_id: int, value: V) -> None:
        """Set or replace a value."""
        self._blocks.setdefault(job_id >> _BLOCK_BITS, {})[job_id] = value

    def remove(self, job_id: int) -> None:
        """Remove a value, which must be present."""
        block = self._blocks[job_id >> _BLOCK_BITS]
        del block[job_id]
        if not block:
            del self._blocks[job_id >> _BLOCK_BITS]
