"""Sets of job ids that take almost no memory while they are small."""

from collections.abc import Hashable, Iterable

from msgspec import Struct

from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.structures.sorted_list import SortedList

# If every job has its own order number as a tag, for example, there are as many sets as jobs. A list or dictionary for
# each would take more memory than the job itself, and the garbage collector would have to visit it. So a single id is
# stored as an int, and a few ids as a tuple in a struct that the collector ignores.

FEW_MAX = 32
"""The most ids in a small set (`Few`).

The memory accounting for `--max-bytes` depends on this value, so it is part of the log format, like `constants`.
"""
OWN_MAX = 16
"""Number of job types in a queue that get a structure of their own even with few jobs."""


class Several(Struct, frozen=True, gc=False):
    """More than one id, in order of insertion."""

    ids: tuple[int, ...]


Few = int | Several


def few_of(ids: tuple[int, ...]) -> Few:
    """Build the compact form of a small set of ids, which must not be empty."""
    return Several(ids) if len(ids) > 1 else ids[0]


def ids_of(few: Few | None) -> tuple[int, ...]:
    """The ids of a small set as a tuple. None stands for the empty set."""
    if few is None:
        return ()
    return few.ids if isinstance(few, Several) else (few,)


def without(few: Few | None, job_id: int) -> Few | None:
    """The set without `job_id`; None if that leaves it empty."""
    if few == job_id:
        return None
    left = tuple([other for other in ids_of(few) if other != job_id])
    return few_of(left) if left else None


def add_id[K: Hashable](sets: Sharded[K, Few], key: K, job_id: int) -> None:
    """Add a job to the set of a key."""
    sets.put(key, few_of((*ids_of(sets.get(key)), job_id)))


def discard_id[K: Hashable](sets: Sharded[K, Few], key: K, job_id: int) -> None:
    """Remove a job from the set of a key, and the set if that leaves it empty."""
    left = without(sets[key], job_id)
    if left is None:
        sets.remove(key)
    else:
        sets.put(key, left)


Ids = Few | SortedList[int]
"""A set of any number of job ids, ascending: compact while small, a `SortedList` when large."""


def each_of(ids: Ids | None) -> Iterable[int]:
    """The ids of a set of any size. None stands for the empty set."""
    return ids if isinstance(ids, SortedList) else ids_of(ids)


def with_id(ids: Ids | None, job_id: int) -> Ids:
    """Return the set with `job_id` added. A large set is changed in place."""
    if isinstance(ids, SortedList):
        ids.add(job_id)
        return ids
    few = sorted((*ids_of(ids), job_id))
    if len(few) <= FEW_MAX:
        return few_of(tuple(few))
    many: SortedList[int] = SortedList()
    many.extend(few)
    return many


def without_id(ids: Ids | None, job_id: int) -> Ids | None:
    """Return the set without `job_id`, which must be in it; None if it is then empty. Large sets change in place."""
    if isinstance(ids, SortedList):
        ids.remove(job_id)
        return ids or None
    return without(ids, job_id)
