"""Gives a task's set of strings the same order in every process, so that a loop over it starts the same steps.

The order of a plain set follows the hashes of its items, and each process hashes strings differently. A set inside
another value stays as it is, because the constructor of that value may have kept a reference to it.
"""

import os
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

_HAS_FIXED_HASHES: Final = os.environ.get("PYTHONHASHSEED", "").isdecimal()
"""Whether plain sets have a fixed order already, on which the jobs of earlier versions may rely."""


class StableSet(set[Any]):
    """A set that yields its first strings in sorted order, and then all that was added. A copy is a plain set."""

    __slots__ = ("_order",)

    def __init__(self, items: Iterable[str] = ()) -> None:
        super().__init__(items)
        self._order = sorted(set.__iter__(self), reverse=True)

    def __iter__(self) -> Iterator[Any]:
        while self._order and self._order[-1] not in self:
            self._order.pop()
        if not self._order:  # so that emptying the set takes linear time, also after strings were added
            items = self.copy()  # Another thread may add an item meanwhile.
            self._order = sorted([item for item in items if type(item) is str], reverse=True)
        return chain(filter(self.__contains__, reversed(self._order)), self._added())

    def _added(self) -> Iterator[Any]:
        yield from sorted(self.difference(self._order), key=repr)

    def pop(self) -> Any:
        """Remove and return the first item. If it is added again, the other sorted items come before it."""
        for item in self:
            try:
                self.remove(item)
            except KeyError:  # Another thread has taken the item.
                continue
            if self._order:
                self._order.pop()
            return item
        return super().pop()  # The set is empty, unless other threads have changed it.

    def __repr__(self) -> str:
        return repr(set(self))

    def __reduce__(self) -> tuple[Any, ...]:
        return set, (list(self),)


class StableFrozenset(frozenset[str]):
    """A frozenset that yields its strings in sorted order."""

    __slots__ = ("_order",)

    def __init__(self, _items: Iterable[str] = ()) -> None:
        self._order = sorted(frozenset.__iter__(self))

    def __iter__(self) -> Iterator[str]:
        return iter(self._order)

    def __repr__(self) -> str:
        return repr(frozenset(self))

    def __reduce__(self) -> tuple[Any, ...]:
        return frozenset, (list(self),)


_STABLE: Final[dict[type, type]] = {set: StableSet, frozenset: StableFrozenset}


def in_stable_order(value: Any) -> Any:
    """A newly decoded value, or a stable set in its place if it is a set of strings."""
    stable = _STABLE.get(type(value))
    if stable is None or _HAS_FIXED_HASHES or not value:
        return value
    return stable(value) if all(isinstance(item, str) for item in value) else value
