"""The parts of a rebuilt error that were stored incompletely. Each gives what was stored, and makes nothing up.

Any other use calls `on_missing`, which parks the job. Only `repr` always works, so that an error can be printed.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from inspect import isroutine
from typing import Any, Final, NamedTuple, NoReturn

OnMissing = Callable[[str], NoReturn]
"""A callback that raises when the handler uses a value that a stored error has lost. It gets the name."""

_OWN_METHODS: Final = frozenset(
    (
        *("__bool__", "__class__", "__copy__", "__deepcopy__", "__del__", "__delattr__", "__dir__", "__eq__"),
        *("__getattr__", "__getattribute__", "__getitem__", "__getstate__", "__hash__", "__init__", "__ne__"),
        *("__new__", "__reduce__", "__reduce_ex__", "__repr__", "__setattr__", "__setstate__", "__sizeof__"),
    )
)
"""The special methods that `StoredObject` has itself, or that do not tell anything about an object's value."""


class MissingAttribute:
    """Replaces an attribute that could not be stored, in a subclass of its owner's class."""

    def __init__(self, name: str, on_missing: OnMissing) -> None:
        self._name = name
        self._on_missing = on_missing

    def __get__(self, owner: object, kind: type | None = None) -> Any:
        if owner is None:
            return self
        # A traceback has details such as the `obj` of an `AttributeError`, and is printed without those that are None.
        if sys._getframe(1).f_globals is vars(traceback):
            return None
        return self._on_missing(self._name)


class StoredHeaders(Mapping[str, str]):
    """Replaces the HTTP headers in a rebuilt error. Their names are case-insensitive."""

    def __init__(self, headers: dict[str, str | None], on_missing: OnMissing) -> None:
        self._headers = headers
        self._on_missing = on_missing

    def __getitem__(self, name: str) -> str:
        text = self._headers[name.lower()]
        return self._on_missing(f"headers[{name!r}]") if text is None else text

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # Python and libraries probe for such names.
            raise AttributeError(name)
        return self._on_missing(f"headers.{name}")

    def __contains__(self, name: object) -> bool:
        return str(name).lower() in self._headers

    def __iter__(self) -> Iterator[str]:
        return (name for name, text in self._headers.items() if text is not None)

    def __len__(self) -> int:
        return sum(1 for _ in self)


class PartialDict(dict[str, Any]):
    """A dict that has all its keys, but has lost the values of the `dropped` ones."""

    def __init__(self, items: dict[str, Any], dropped: list[str], on_missing: OnMissing) -> None:
        lost = stored_object(Stored(None, [], is_true=None, on_missing=on_missing), {})
        super().__init__(items | dict.fromkeys(dropped, lost))
        self._lost = lost
        self._on_missing = on_missing

    def __getitem__(self, key: str) -> Any:
        value = super().__getitem__(key)
        return self._on_missing(f"[{key!r}]") if value is self._lost else value

    def __iter__(self) -> Iterator[str]:  # With its own `__iter__`, `dict(…)` and `**` use `__getitem__`.
        return super().__iter__()

    get: Any = Mapping.get
    items: Any = Mapping.items
    values: Any = Mapping.values


class Stored(NamedTuple):
    """What is known of an object beside its attributes.

    kind: its class, if that is loaded.
    missing: the names of its attributes that were not stored.
    is_true: its truth value, if that is known.
    has_items: whether `value[name]` gives the same as `value.name`.
    """

    kind: type | None
    missing: list[str]
    is_true: bool | None
    on_missing: OnMissing
    has_items: bool = False


class StoredObject:
    """Replaces an object in a rebuilt error, such as an HTTP response, and has only the attributes that were stored."""

    __slots__ = ("__dict__", "__weakref__", "_stored")
    _stored: Stored

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """The class of the live object, for `isinstance` and `match`."""
        return self._stored.kind or type(self)

    def __bool__(self) -> bool:
        is_true = self._stored.is_true
        return self._stored.on_missing("__bool__") if is_true is None else is_true

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") and name not in self._stored.missing:  # Python and libraries probe for such names.
            raise AttributeError(name)
        return self._stored.on_missing(name)

    def __getitem__(self, key: Any) -> Any:
        if self._stored.has_items and key in vars(self):
            return vars(self)[key]
        return self._stored.on_missing(f"[{key!r}]")

    def __eq__(self, other: object) -> bool:
        if other is self or other is None:
            return other is self
        kind: Any = self._stored.kind
        is_compared_by_identity = kind is not None and kind.__eq__ is object.__eq__
        if is_compared_by_identity and not isinstance(other, kind):
            return False
        return self._stored.on_missing("__eq__")

    def __hash__(self) -> int:
        return self._stored.on_missing("__hash__")

    def __repr__(self) -> str:
        return f"<stored {type(self).__name__}>"

    def __dir__(self) -> list[str]:
        return list(vars(self))

    def __copy__(self) -> StoredObject:
        return self

    def __deepcopy__(self, _memo: object) -> StoredObject:
        return self


def stored_object(stored: Stored, attributes: dict[str, Any]) -> StoredObject:
    """A `StoredObject` on which each operator of the live object's class, such as `str` or `<`, is missing."""
    value = _class_for(stored.kind)()
    value._stored = stored  # noqa: SLF001 - a constructor would also be what `type(value)(…)` of a program calls
    vars(value).update(attributes)
    return value


@lru_cache(maxsize=256)
def _class_for(kind: type | None) -> type[StoredObject]:
    if kind is None:
        operators = ["__contains__", "__float__", "__int__", "__iter__", "__len__", "__str__"]
        return type("value", (StoredObject,), {name: _missing_operator(name) for name in operators})
    members = {name: member for base in kind.__mro__[:-1] for name, member in vars(base).items()}
    operators = [name for name, member in members.items() if name.endswith("__") and isroutine(member)]
    methods = {name: _missing_operator(name) for name in operators if name not in _OWN_METHODS}
    return type(kind.__name__, (StoredObject,), methods | {"__module__": kind.__module__})


def _missing_operator(name: str) -> Any:
    return lambda value, *_arguments, **_options: value._stored.on_missing(name)  # noqa: SLF001 - a method
