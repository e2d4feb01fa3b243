"""A sorted list for millions of items. It consists of small parts, so that no change has to move all items."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import chain, filterfalse, islice
from operator import itemgetter
from typing import Any, Final

_PART_MAX: Final = 1_024
_FIRST: Final = itemgetter(0)


class SortedList[T: Any]:
    """Distinct, comparable items in ascending order. _parts: none of them is empty."""

    __slots__ = ("_parts",)

    def __init__(self) -> None:
        self._parts: list[list[Any]] = []

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def __bool__(self) -> bool:
        return bool(self._parts)

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(self._parts)

    @property
    def first(self) -> T:
        """The lowest item. Must not be empty."""
        return self._parts[0][0]  # type: ignore[no-any-return]

    @property
    def last(self) -> T:
        """The highest item. Must not be empty."""
        return self._parts[-1][-1]  # type: ignore[no-any-return]

    def front(self, count: int) -> list[T]:
        """Up to `count` items from the front, not removed. It may return fewer, but at least two if it can."""
        parts = self._parts
        front = parts[0][:count] if parts else []
        return [*front, parts[1][0]] if len(front) == 1 < min(count, len(parts)) else front

    def after(self, item: T) -> T | None:
        """The lowest item above `item`, or None."""
        parts = self._parts
        at = bisect_right(parts, item, key=_FIRST)
        if at:
            part = parts[at - 1]
            place = bisect_right(part, item)
            if place < len(part):
                return part[place]  # type: ignore[no-any-return]
        return parts[at][0] if at < len(parts) else None

    def since(self, item: T) -> Iterator[T]:
        """The items that are not lower than `item`, ascending."""
        at = max(bisect_right(self._parts, item, key=_FIRST) - 1, 0)
        for part in islice(self._parts, at, None):
            yield from islice(part, bisect_left(part, item), None)

    def below(self, item: T) -> int:
        """Number of items lower than `item`."""
        parts = self._parts
        at = bisect_left(parts, item, key=_FIRST)
        return sum(map(len, parts[: at - 1])) + bisect_left(parts[at - 1], item) if at else 0

    def add(self, item: T) -> None:
        """Add an item at its sorted position."""
        parts = self._parts
        if not parts or parts[-1][-1] < item:
            if parts and len(parts[-1]) < _PART_MAX:
                parts[-1].append(item)
            else:
                parts.append([item])
            return
        at = max(bisect_right(parts, item, key=_FIRST) - 1, 0)
        part = parts[at]
        insort(part, item)
        if len(part) > _PART_MAX:
            middle = len(part) // 2
            parts.insert(at + 1, part[middle:])
            del part[middle:]

    def add_all(self, items: list[T]) -> None:
        """Add ascending items, at least one, at their sorted positions."""
        if self._parts and items[0] < self._parts[-1][-1]:
            for item in items:
                self.add(item)
        else:
            self.extend(items)

    def extend(self, items: list[T]) -> None:
        """Append ascending items, all higher than the present ones."""
        parts = self._parts
        if parts and len(parts[-1]) + len(items) <= _PART_MAX:
            parts[-1] += items
        else:
            parts += [items[start : start + _PART_MAX] for start in range(0, len(items), _PART_MAX)]

    def remove(self, item: T) -> None:
        """Remove an item, which must be present."""
        parts = self._parts
        at = bisect_right(parts, item, key=_FIRST) - 1
        part = parts[at]
        del part[bisect_left(part, item)]
        if not part:
            del parts[at]

    def discard(self, item: T) -> None:
        """Remove an item if it is present."""
        parts = self._parts
        at = bisect_right(parts, item, key=_FIRST) - 1
        if at < 0:
            return
        part = parts[at]
        place = bisect_right(part, item) - 1
        if part[place] == item:
            del part[place]
            if not part:
                del parts[at]

    def remove_all(self, items: list[T]) -> None:
        """Remove ascending items, which must be present, with one pass over each part that has any."""
        parts = self._parts
        done = 0
        while done < len(items):
            at = bisect_right(parts, items[done], key=_FIRST) - 1
            part = parts[at]
            gone = items[done : bisect_right(items, part[-1], done)]
            span = slice(bisect_left(part, gone[0]), bisect_right(part, gone[-1]))
            part[span] = filterfalse(set(gone).__contains__, part[span])
            if not part:
                del parts[at]
            done += len(gone)

    def replace_first(self, item: T) -> bool:
        """Replace the first item by `item`, at its sorted position. Returns whether `item` is the first one now."""
        others = self.front(2)[1:]
        if not others or item < others[0]:
            self._parts[0][0] = item
            return True
        self.take(1)
        self.add(item)
        return False

    def take(self, count: int, below: T | None = None) -> list[T]:
        """Remove up to `count` items from the front: the first one, then those lower than `below`."""
        parts = self._parts
        taken: list[T] = []
        while parts and len(taken) < count:
            part = parts[0]
            if below is not None and taken and not part[0] < below:
                break
            end = min(count - len(taken), len(part))
            if below is not None:
                end = max(bisect_left(part, below, 0, end), 1)
            taken += part[:end]
            if end < len(part):
                del part[:end]
                break
            del parts[0]
        return taken
