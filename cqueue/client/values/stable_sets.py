"""Gives the sets that a task gets the same order in every process, so that a loop over one starts the same steps.

The order of a plain set follows the hashes of its items, and each process hashes strings differently.
"""

from __future__ import annotations

import annotationlib
from collections import abc
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import chain
from numbers import Number
from typing import Any, Final, get_args, get_origin, get_type_hints
from uuid import UUID

from msgspec import Struct
from msgspec.structs import force_setattr

from cqueue.client.values.comparison import field_names
from cqueue.client.values.values import encode

_SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)


class StableSet(set[Any]):
    """A set that yields its first items in sorted order, and then those that were added. A copy is a plain set."""

    __slots__ = ("_order",)

    def __init__(self, items: Iterable[Any] = ()) -> None:
        super().__init__(items)
        self._order = _sorted(set.__iter__(self))[::-1]

    def __iter__(self) -> Iterator[Any]:
        first = filter(self.__contains__, reversed(self._order))
        return chain(first, self._added())

    def _added(self) -> Iterator[Any]:
        yield from _sorted(self.difference(self._order))

    def pop(self) -> Any:
        """Remove and return the first item."""
        while self._order and self._order[-1] not in self:
            self._order.pop()
        if not self._order:
            self._order = _sorted(set.__iter__(self))[::-1]
        if not self._order:
            raise KeyError("pop from an empty set")
        item = self._order.pop()
        self.remove(item)
        return item

    def __repr__(self) -> str:
        return repr(set(self))

    def __reduce__(self) -> tuple[Any, ...]:
        return set, (list(self),)


class StableFrozenset(frozenset[Any]):
    """A frozenset that yields its items in sorted order."""

    __slots__ = ("_order",)

    def __init__(self, _items: Iterable[Any] = ()) -> None:
        self._order = _sorted(frozenset.__iter__(self))

    def __iter__(self) -> Iterator[Any]:
        return iter(self._order)

    def __repr__(self) -> str:
        return repr(frozenset(self))

    def __reduce__(self) -> tuple[Any, ...]:
        return frozenset, (list(self),)


def _sorted(items: Iterable[Any]) -> list[Any]:
    listed = list(items)
    if all(type(item) is str for item in listed):
        return sorted(listed)
    try:
        return sorted(listed, key=encode)
    except TypeError, ValueError:  # The task has added an item that JSON cannot describe.
        return listed


def with_stable_sets(value: Any, kind: Any) -> Any:
    """A newly decoded value of this type, with a stable set in the place of each set whose order could change."""
    return _replaced(value) if has_sets(kind) else value


def _replaced(value: Any) -> Any:
    kind = type(value)
    if kind in (set, frozenset):
        if all(map(_has_stable_hash, value)):  # Jobs of earlier versions rely on the order that such a set has.
            return value
        return StableSet(value) if kind is set else StableFrozenset(value)
    if kind in (list, tuple):
        return kind(map(_replaced, value))
    if kind is dict:
        return {key: _replaced(item) for key, item in value.items()}
    if isinstance(value, tuple) and hasattr(kind, "_make"):
        return kind._make(map(_replaced, value))
    for name in field_names(value):
        _replace_field(value, name)
    return value


def _replace_field(record: Any, name: str) -> None:
    """Set the field even if the record is frozen, and without running a validator."""
    field = getattr(record, name, None)
    replaced = _replaced(field)
    if replaced is field:
        return
    assign = force_setattr if isinstance(record, Struct) else object.__setattr__
    with suppress(AttributeError):  # a property without a setter
        assign(record, name, replaced)


def _has_stable_hash(item: Any) -> bool:
    if type(item) is tuple:
        return all(map(_has_stable_hash, item))
    return item is None or isinstance(item, Number | UUID)


def has_sets(kind: Any) -> bool:
    """Whether a value of this type can hold a set."""
    try:
        return _known_to_have_sets(kind)
    except TypeError:  # some annotations cannot be hashed
        return _names_a_set(kind, set())


@lru_cache(1_000)
def _known_to_have_sets(kind: Any) -> bool:
    return _names_a_set(kind, set())


def _names_a_set(kind: Any, seen: set[int]) -> bool:
    origin = get_origin(kind) or kind
    if any(origin is each for each in _SETS):
        return True
    parts = list(get_args(kind))
    if id(origin) not in seen:
        seen.add(id(origin))
        parts += _parts_of(origin)
    return any(_names_a_set(part, seen) for part in parts)


def _parts_of(kind: Any) -> list[Any]:
    """The types of a record's fields, or the type for which an alias stands."""
    model_fields = getattr(kind, "model_fields", None)
    if isinstance(model_fields, dict):
        return [field.annotation for field in model_fields.values()]
    if isinstance(kind, type):
        with suppress(Exception):  # The annotations of a class that makes its own values may be anything.
            return list(get_type_hints(kind, format=annotationlib.Format.FORWARDREF).values())
    return [getattr(kind, name) for name in ("__value__", "__supertype__") if hasattr(kind, name)]
