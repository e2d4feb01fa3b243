"""Maps for millions of keys, which never stall while they grow.

A dict copies itself when it outgrows its table: that takes 85 ms at 700,000 keys, and 190 ms at 1,400,000. These maps
consist of many small parts instead.
"""

from collections.abc import Hashable, Iterator, Sized
from itertools import chain
from typing import TYPE_CHECKING, Any, ClassVar, Final

from cqueue.server.core.memory.shared_pages import copy_of

if TYPE_CHECKING:
    from msgspec.msgpack import Decoder

_PART_KEYS: Final = 1_024
"""Average number of keys in a part of `Sharded`; splitting one takes a millisecond."""
_SPLITS_PER_PART: Final = 4
"""While `_PART_KEYS` keys are added, at most so many parts are split, so that postponed splits cause no stall."""


class Sharded[K: Hashable, V]:
    """A hash map made of many small dicts, which are split or joined one at a time.

    The lowest bits of a key's hash, as selected by `_mask`, are the number of its part; if there is no such part yet,
    the highest of these bits is ignored. The iteration order differs between processes.

    Source: Litwin: Linear Hashing (1980).
    """

    __slots__ = ("_mask", "_parts", "_size")

    forks: ClassVar[Sized] = ()
    """The forked processes that share this process's memory. While there is one, parts may grow to twice their size.

    A split refers to a thousand old keys all over the memory, so that the kernel has to copy a thousand pages.
    """

    def __init__(self) -> None:
        self._parts: list[dict[K, V]] = [{}]
        self._mask = 0
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[K]:
        return (key for part in self._parts for key in part)

    def __contains__(self, key: K) -> bool:
        return key in self._part(key)

    def __getitem__(self, key: K) -> V:
        """The value of a key, which must be present."""
        return (self._part(key) if self._mask else self._parts[0])[key]

    def among(self, keys: tuple[K, ...]) -> set[K]:
        """Those of `keys` that are present."""
        return set(filter(self.__contains__, keys)) if self._mask else self._parts[0].keys() & keys

    def get(self, key: K) -> V | None:
        """The value of `key`, or None."""
        parts = self._parts
        mask = self._mask
        if not mask:
            return parts[0].get(key)
        number = hash(key) & mask  # `_part` inlined: this is the most frequent call
        return parts[number if number < len(parts) else number & (mask >> 1)].get(key)

    def put(self, key: K, value: V) -> None:
        """Set or replace the value of `key`."""
        part = self._part(key) if self._mask else self._parts[0]
        before = len(part)
        part[key] = value
        if len(part) > before:
            self._grow()

    def add(self, key: K, value: V) -> V | None:
        """Set the value of `key` unless it has one. Returns the existing value, or None."""
        part = self._part(key) if self._mask else self._parts[0]
        before = len(part)
        held = part.setdefault(key, value)
        if len(part) == before:
            return held
        self._grow()
        return None

    def remove(self, key: K) -> None:
        """Remove a key, which must be present."""
        part = self._part(key) if self._mask else self._parts[0]
        del part[key]
        if not part:
            part.clear()  # an empty dict keeps its table otherwise
        self._size -= 1
        if self._mask and self._size * 4 < _PART_KEYS * len(self._parts):
            self._join()

    def items(self) -> Iterator[tuple[K, V]]:
        """Every `(key, value)`."""
        return (item for part in self._parts for item in part.items())

    def values(self) -> Iterator[V]:
        """Every value."""
        return chain.from_iterable(map(dict.values, self._parts))

    def copied_values[T](self, decoder: Decoder[dict[Any, T]]) -> Iterator[list[T]]:
        """Copies of all values, in lists of about a thousand; see `shared_pages.copy_of`."""
        for part in self._parts:
            yield list(copy_of(part, decoder).values())

    def _part(self, key: K) -> dict[K, V]:
        number = hash(key) & self._mask
        return self._parts[number if number < len(self._parts) else number & (self._mask >> 1)]

    def _grow(self) -> None:
        """Count a new key, and split a part if the average size is exceeded."""
        self._size += 1
        number = len(self._parts)
        if self._size <= _PART_KEYS * number or not self._may_split():
            return
        if number > self._mask:
            self._mask = 2 * self._mask + 1
        mask = self._mask
        part = self._parts[number & (self._mask >> 1)]
        leaving = [key for key in part if hash(key) & mask == number]
        self._parts.append({key: part.pop(key) for key in leaving})

    def _may_split(self) -> bool:
        if self.forks and self._size <= 2 * _PART_KEYS * len(self._parts):
            return False
        return (self._size - 1) * _SPLITS_PER_PART % _PART_KEYS == 0

    def _join(self) -> None:
        last = self._parts.pop()
        number = len(self._parts)
        self._parts[number & (self._mask >> 1)].update(last)
        if number == (self._mask >> 1) + 1:
            self._mask >>= 1


class Counts[K: Hashable](Sharded[K, int]):
    """A map from keys to counts. A key whose count reaches 0 is removed."""

    __slots__ = ()

    def of(self, key: K) -> int:
        """The count of `key`, or 0 if the key is absent."""
        return self.get(key) or 0

    def change(self, key: K, by: int) -> None:
        """Add `by`, which may be negative, to the count of `key`."""
        part = self._part(key) if self._mask else self._parts[0]
        before = part.get(key, 0)
        if before + by:
            part[key] = before + by
            if not before:
                self._grow()
        else:
            self.remove(key)
