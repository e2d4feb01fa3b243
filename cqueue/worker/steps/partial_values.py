"""The parts of a rebuilt error that were stored incompletely. Each gives what was stored, and makes nothing up.

Any other use calls `on_missing`, which parks the job. Printing always works: a text that is not known is
shown as a `Placeholder`.
"""

from __future__ import annotations

import json
import logging
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from contextlib import suppress
from functools import lru_cache
from inspect import isroutine
from types import SimpleNamespace
from typing import Any, Final, NamedTuple, NoReturn, Self, cast

from cqueue.client.values import comparison
from cqueue.client.values.values import encode
from cqueue.worker.step_errors import printing

OnMissing = Callable[[str], NoReturn]
"""A callback that raises when the handler uses a value that a stored error has lost. It gets the name."""

_OWN_METHODS: Final = frozenset(
    (
        "__bool__",
        "__class__",
        "__copy__",
        "__deepcopy__",
        "__del__",
        "__delattr__",
        "__dir__",
        "__eq__",
        "__getattr__",
        "__getattribute__",
        "__getitem__",
        "__getstate__",
        "__hash__",
        "__init__",
        "__ne__",
        "__new__",
        "__reduce__",
        "__reduce_ex__",
        "__repr__",
        "__setattr__",
        "__setstate__",
        "__sizeof__",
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


class Placeholder(str):  # noqa: SLOT000 - a subclass of `str` can have no slots
    """Is printed instead of a text that is not known. Comparing or searching it calls `on_missing`."""

    _name: str
    _on_missing: OnMissing

    @classmethod
    def of(cls, text: str, name: str, on_missing: OnMissing) -> Self:
        """The placeholder for the value with this name."""
        placeholder = cls(text)
        vars(placeholder).update(_name=name, _on_missing=on_missing)
        return placeholder

    def _refuse(self, *_arguments: Any, **_options: Any) -> Any:
        return self._on_missing(self._name)

    def _keep(self, *_arguments: Any) -> Any:
        return self

    def __eq__(self, other: object) -> bool:
        if type(other) is str and str.__eq__(self, other):  # A result is compared with its own JSON.
            return True
        return self._refuse() if isinstance(other, str) else False

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return self._on_missing(self._name)

    def __str__(self) -> str:
        return _for_caller(self)

    __contains__ = startswith = endswith = find = index = split = partition = _refuse
    __deepcopy__ = lower = upper = casefold = strip = _keep


def _for_caller(text: str) -> str:
    """The result of a `__str__`. The message of a log record is a plain string, because formatters search it."""
    is_logged = sys._getframe(2).f_globals is vars(logging)
    return str.__str__(text) if is_logged else text


class ListedKey(str):
    """A key of a `PartialDict` whose value was dropped, as the iteration of that dict yields it."""

    __slots__ = ()


class PartialDict(dict[str, Any]):
    """A dict that has all its keys, but has lost the values of the `dropped` ones.

    Asking for such a value by its name calls `on_missing`. Going through all items, as `json.dumps` and `**` do, gives
    a `Placeholder`. The underlying dict lacks these items, so a result that contains the dict is stored without them.
    """

    def __init__(self, items: dict[str, Any], dropped: list[str], on_missing: OnMissing) -> None:
        super().__init__({key: each for key, each in items.items() if key not in dropped})
        self._order = list(items)
        self._dropped = frozenset(dropped)
        self._on_missing = on_missing

    def _is_lost(self, key: object) -> bool:
        return key in self._dropped and not super().__contains__(key)

    def __missing__(self, key: str) -> Any:
        if not self._is_lost(key):
            raise KeyError(key)
        if type(key) is ListedKey:
            return Placeholder.of("<not stored>", f"[{key!r}]", self._on_missing)
        return self._on_missing(f"[{key!r}]")

    def __contains__(self, key: object) -> bool:
        return key in self._dropped or super().__contains__(key)

    def __iter__(self) -> Iterator[str]:
        keys = [key for key in dict.fromkeys([*self._order, *super().__iter__()]) if key in self]
        return (ListedKey(key) if self._is_lost(key) else key for key in keys)

    def __len__(self) -> int:
        return super().__len__() + sum(map(self._is_lost, self._dropped))

    def __delitem__(self, key: str) -> None:
        if not self._is_lost(key):
            super().__delitem__(key)
        self._dropped -= {key}

    def pop(self, key: str, *default: Any) -> Any:
        """Remove an item. A handler may remove a secret before it logs the rest, so that gives a `Placeholder`."""
        value = self[ListedKey(key)] if self._is_lost(key) else super().pop(key, *default)
        self._dropped -= {key}
        return value

    def __eq__(self, other: object) -> bool:
        return self._equals(other)

    def __ne__(self, other: object) -> bool:
        return not self._equals(other)

    def _equals(self, other: object) -> bool:
        if sys._getframe(2).f_globals is vars(comparison):  # It checks that a step or an argument survives its JSON.
            return encode(self) == encode(other)
        return dict(self) == other

    def __repr__(self) -> str:
        return repr(dict(self))

    __hash__ = None
    get: Any = Mapping.get
    keys: Any = Mapping.keys
    items: Any = Mapping.items
    values: Any = Mapping.values
    clear: Any = MutableMapping.clear
    popitem: Any = MutableMapping.popitem
    setdefault: Any = MutableMapping.setdefault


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
        kind = self._stored.kind or type(self)
        if issubclass(kind, dict | list | tuple) and sys._getframe(1).f_globals is vars(json.encoder):
            self._stored.on_missing("__iter__")  # `json` has encoded the live collection, but is about to raise.
        return kind

    def __bool__(self) -> bool:
        is_true = self._stored.is_true
        if is_true is None and sys._getframe(1).f_globals is vars(logging):  # It tests a mapping that it is to print.
            return False
        return self._stored.on_missing("__bool__") if is_true is None else is_true

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") and name not in self._stored.missing:  # Python and libraries probe for such names.
            raise AttributeError(name)
        return self._stored.on_missing(name)

    def __getitem__(self, key: Any) -> Any:
        if self._stored.has_items and key in vars(self):
            return vars(self)[key]
        kind: Any = self._stored.kind
        if type(key) is int and hasattr(kind, "_fields") and kind.__getitem__ is tuple.__getitem__:  # a named tuple
            return getattr(self, kind._fields[key])
        return self._stored.on_missing(f"[{key!r}]")

    def __eq__(self, other: object) -> bool:
        if other is self or other is None:
            return other is self
        kind: Any = self._stored.kind
        equals_only_its_class = kind is not None and kind.__eq__ in {object.__eq__, SimpleNamespace.__eq__}
        if equals_only_its_class and not isinstance(other, kind):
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
    """A `StoredObject` on which each operator of the live object's class, such as `len` or `<`, is missing."""
    value = _class_for(stored.kind)()
    value._stored = stored  # noqa: SLF001 - a constructor would also be what `type(value)(…)` of a program calls
    vars(value).update(attributes)
    return value


@lru_cache(maxsize=256)
def _class_for(kind: type | None) -> type[StoredObject]:
    if kind is None:
        operators = ["__contains__", "__float__", "__int__", "__iter__", "__len__", "__str__"]
        return type("value", (StoredObject,), {name: _operator(name) for name in operators})
    members = {name: member for base in kind.__mro__[:-1] for name, member in vars(base).items()}
    operators = [name for name, member in members.items() if name.endswith("__") and isroutine(member)]
    methods = {name: _operator(name) for name in operators if name not in _OWN_METHODS}
    return type(kind.__name__, (StoredObject,), methods | {"__module__": kind.__module__})


def printers_of(kind: type, on_missing: OnMissing) -> dict[str, Any]:
    """The methods that print an instance of a subclass of `kind`, even if `kind` needs a missing attribute for that."""
    unknown = f"<stored {kind.__name__}>"
    method = "__repr__" if cast("Any", kind).__str__ is object.__str__ else "__str__"

    def as_text(value: Any) -> str:
        text = _printed(kind, method, value)
        return _for_caller(Placeholder.of(unknown, "__str__", on_missing) if text is None else text)

    return {"__str__": as_text, "__repr__": lambda value: _printed(kind, "__repr__", value) or unknown}


def _printed(kind: type, method: str, value: Any, *arguments: Any) -> str | None:
    """The text that a method of this class makes of a value, or None if the method needs what is missing."""
    with printing() as missed, suppress(Exception):  # The class may raise anything.
        text: str = getattr(kind, method)(value, *arguments)
        if not missed:
            return text
    return None


def _text_of(value: StoredObject, method: str, *arguments: Any) -> str:
    """The text that a method of the live object's class makes of the stored attributes, if it needs no others.

    The live object's own text is not stored, because that text might contain a secret, or need a query.
    """
    stored = value._stored  # noqa: SLF001 - a method
    text = None if stored.kind is None else _printed(stored.kind, method, value, *arguments)
    return Placeholder.of(repr(value), method, stored.on_missing) if text is None else text


def _operator(name: str) -> Any:
    if name in {"__format__", "__str__"}:
        return lambda value, *arguments: _for_caller(_text_of(value, name, *arguments))
    return lambda value, *_arguments, **_options: value._stored.on_missing(name)  # noqa: SLF001 - a method
