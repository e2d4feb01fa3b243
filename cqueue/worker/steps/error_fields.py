"""Reads the values within an error, and compares them with their rebuilt copies.

Reading runs no property of the program or its libraries, because a property may read a stream or make a request. The
exceptions are in `_READERS`, and in the `diag` of an error. For the same reason, a value's class is taken from `type`:
`isinstance` would evaluate a lazy object.
"""

from __future__ import annotations

from collections import OrderedDict, UserDict, UserList, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from pathlib import PurePath
from types import (
    BuiltinFunctionType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any, Final
from uuid import UUID

from cqueue.client.values.model_classes import name_of
from cqueue.patches import stripe
from cqueue.worker.steps.error_secrets import (
    are_headers,
    has_auth,
    has_form_secret,
    is_secret_attribute,
    is_secret_item,
    is_secret_pair,
)
from cqueue.worker.steps.partial_values import MissingAttribute

BASES: Final = (OrderedDict, dict, list, tuple, set, frozenset, deque, str, int, float)
"""Instances of these classes and their subclasses are rebuilt from their contents. The first match counts."""
COLLECTIONS: Final = (dict, list, tuple, set, frozenset, deque, UserDict, UserList)
"""The collections that have their items in memory. Asking any other one for its length might run a query."""
_PLAIN_OF: Final[dict[type, Callable[[Any], Any]]] = {str: str.__str__, int: int.__int__, float: float.__repr__}
_LEAVES: Final = (bytes, bytearray, date, time, timedelta, Decimal, Enum, PurePath, UUID)
_RECORD_MARKS: Final = ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__", "model_dump")
_KNOWN_BY_IDENTITY: Final = (type, Enum, BuiltinFunctionType, FunctionType, MethodType, ModuleType)
_SIMPLE_LEVELS_MAX: Final = 4
"""How deep the plain collections in an attribute of a string, number or collection may be. That ends a cycle."""
_NOT_STORED: Final = frozenset(("__notes__", "__suppress_context__", "__pydantic_fields_set__", "__weakref__"))


def _public_properties(value: Any) -> dict[str, Any]:
    return {name: getattr(value, name) for name in dir(type(value)) if not name.startswith("_")}


_READERS: Final[dict[str, Callable[[Any], dict[str, Any]]]] = {
    "psycopg.errors:Diagnostic": _public_properties,
    "psycopg2.extensions:Diagnostics": _public_properties,
    "stripe._stripe_object:StripeObject": stripe.fields_of,
}
"""How to read the classes that keep their fields out of `vars`. Without an entry, such a field parks the job."""
_WITH_DIAG: Final = frozenset(("psycopg:Error", "psycopg.errors:Error", "psycopg2:Error"))


def reader_of(kind: type) -> Callable[[Any], dict[str, Any]] | None:
    """The entry of `_READERS` for a class or one of its bases."""
    return next((_READERS[name] for name in map(name_of, kind.__mro__) if name in _READERS), None)


def fields_of(value: Any) -> dict[str, Any]:
    """The attributes that an object holds itself, also in slots, or as a named tuple."""
    kind = type(value)
    if reader := reader_of(kind):
        return reader(value)
    fields = dict(vars(value)) if kind.__dictoffset__ else {}
    if is_named_tuple(kind):
        fields |= zip(kind._fields, tuple.__iter__(value), strict=True)
    if issubclass(kind, defaultdict):
        fields["default_factory"] = value.default_factory
    for name, slot in _members(kind, MemberDescriptorType):
        if "__slots__" in vars(slot.__objclass__):
            with suppress(AttributeError):  # The slot is not set.
                fields[name] = slot.__get__(value)
    return {name: each for name, each in fields.items() if name not in _NOT_STORED}


def attributes_of(error: BaseException) -> dict[str, Any]:
    """The attributes of an error. A slot of a class in C, such as `errno`, must stay unset if it reads as None."""
    kind = type(error)
    names = [name for name, slot in _members(kind, MemberDescriptorType) if slot.__objclass__ is not BaseExceptionGroup]
    if issubclass(kind, BlockingIOError):
        names.append("characters_written")
    if not _WITH_DIAG.isdisjoint(map(name_of, kind.__mro__)):
        names.append("diag")
    if issubclass(kind, AttributeError):  # Python attaches the whole object, such as all of Django's settings.
        names.remove("obj")
    values = {name: getattr(error, name, None) for name in [*names, "__cause__"] if name not in _NOT_STORED}
    return fields_of(error) | {name: value for name, value in values.items() if value is not None}


def unreadable_names(error: BaseException) -> list[str]:
    """The members that a rebuilt error cannot compute, because a library's code in C keeps their state to itself."""
    kind = type(error)
    names = [name for name, _ in _members(kind, MissingAttribute) if name not in vars(error)]
    if issubclass(kind, AttributeError) and vars(AttributeError)["obj"].__get__(error) is not None:
        names.append("obj")  # See `attributes_of`.
    if hasattr(kind, "from_exception_data"):  # pydantic's ValidationError is rebuilt with that state.
        return names
    in_c = _members(kind, GetSetDescriptorType | MethodDescriptorType)
    return names + [name for name, member in in_c if member.__objclass__.__module__ != "builtins" and name[0] != "_"]


def _members(kind: type, member_kind: Any) -> Iterator[tuple[str, Any]]:
    for base in kind.__mro__:
        yield from ((name, member) for name, member in vars(base).items() if issubclass(type(member), member_kind))


def is_named_tuple(kind: type) -> bool:
    """Whether a class was made by `namedtuple`, or derives from such a class."""
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def base_of(kind: type) -> Any:
    """The first of `BASES` from which a class derives, or None."""
    return next((base for base in BASES if issubclass(kind, base)), None)


def content_of(value: Any) -> Any:
    """What an instance of one of `BASES` holds, as a plain string, number, list or dict. A float becomes its text.

    Raises:
        TypeError: the value has another class, or contains a secret.
    """
    base = base_of(type(value))
    if base is None or (base is deque and value.maxlen is not None):
        raise TypeError("the value is no string, number or plain collection")
    if base in _PLAIN_OF:
        return _PLAIN_OF[base](value)
    is_dict = issubclass(base, dict)
    named = dict(base.items(value)) if is_dict else fields_of(value)
    if is_secret_pair(value) or has_form_secret(named) or any(is_secret_item(key, named) for key in named):
        raise TypeError("the value contains a secret")
    if is_named_tuple(type(value)) and "headers" in named:
        raise TypeError("the headers may contain a secret")
    if _has_login_in_key(value, base):
        raise TypeError("a record with a login gets a stand-in, which has no hash")
    return named if is_dict else list(base.__iter__(value))


def _has_login_in_key(value: Any, base: Any) -> bool:
    return issubclass(base, dict | set | frozenset) and has_login(list(base.__iter__(value)))


def is_simple_attribute(name: str, attributes: dict[str, Any]) -> bool:
    """Whether one of these attributes is public, no secret, and leads to no other objects."""
    is_public = not name.startswith("_") and not is_secret_attribute(name, attributes, of_error=False)
    return is_public and _is_simple(attributes[name], _SIMPLE_LEVELS_MAX)


def _is_simple(value: Any, levels: int) -> bool:
    kind = type(value)
    if kind not in {list, tuple, dict}:
        return kind in {str, int, float, bool, type, type(None)}
    parts = [*value, *value.values()] if kind is dict else value
    return levels > 0 and all(_is_simple(each, levels - 1) for each in parts)


def is_attribute_dict(value: Any) -> bool:
    """Whether the items of a dict are also its attributes, after `self.__dict__ = self`."""
    kind = type(value)
    return issubclass(kind, dict) and kind.__dictoffset__ != 0 and vars(value) is value


def cannot_fit(value: Any, room_bytes: int) -> bool:
    """Whether a collection has more items to store than `room_bytes`, at all levels. It reads no more than so many."""
    pending = [] if is_attribute_dict(value) else [value]  # Such a dict can be stored in part, as an object.
    while pending:
        each = pending.pop()
        base = base_of(type(each))
        if base in {None, *_PLAIN_OF} or reader_of(type(each)):
            continue
        room_bytes -= base.__len__(each)
        if room_bytes < 0:
            return True
        if issubclass(base, dict):
            items = dict(base.items(each))
            public = [key for key in items if not is_secret_item(key, items)]
            pending += [items[key] for key in public if not (type(key) is str and are_headers(key, items[key]))]
        else:
            pending += base.__iter__(each)
    return False


def is_lazy_text(kind: type) -> bool:
    """Whether a class is that of Django's texts that are translated when they are used. Its lazy objects are not."""
    return kind.__module__ == "django.utils.functional" and not _is_lazy_object(kind)


def _is_lazy_object(kind: type) -> bool:
    """Whether any use of an instance would load its value, as for Django's `request.user`."""
    return "django.utils.functional:LazyObject" in map(name_of, kind.__mro__)


def text_of_lazy(text: Any, error: BaseException) -> str:
    """The translation of a lazy text. One with a plural is empty until it is formatted with the error's `params`."""
    params = vars(error).get("params")
    if str(text) or not params:
        return str(text)
    return str(text % params).replace("%", "%%")


def may_convert(kind: type) -> bool:
    """Whether it is safe to try the conversion of task arguments on an instance. Others might load data for it."""
    return issubclass(kind, (*BASES, *_LEAVES)) or is_record(kind) or hasattr(kind, "tolist")


def may_stand_in(kind: type) -> bool:
    """Whether an object with the same attributes can replace an instance. It cannot for `is`, or for code in C."""
    if issubclass(kind, _KNOWN_BY_IDENTITY):
        return False
    if is_named_tuple(kind):
        return True
    return has_fields(kind) and not _is_lazy_object(kind) and not issubclass(kind, (*BASES, *_LEAVES))


def has_fields(kind: type) -> bool:
    """Whether an instance can have attributes of its own."""
    return kind.__dictoffset__ != 0 or bool(getattr(kind, "__slots__", ()))


def is_record(kind: type) -> bool:
    """Whether a class is a dataclass, a model, a named tuple or the like."""
    return is_named_tuple(kind) or any(hasattr(kind, mark) for mark in _RECORD_MARKS)


def comes_back(live: Any, rebuilt: Any) -> bool:
    """Whether a rebuilt value has the classes and the leaves of the live one, and none of them is a secret.

    Whole objects are never compared, because their `==` may ignore a part, such as the `code` of a string.
    """
    kind = type(live)
    if type(rebuilt) is not kind or is_secret_pair(live):
        return False
    if issubclass(kind, _LEAVES):
        return bool(live == rebuilt)
    if not _items_come_back(_declared_fields(live), _declared_fields(rebuilt)):
        return False
    if issubclass(kind, dict):
        return _items_come_back(live, rebuilt)
    if issubclass(kind, list | tuple | deque):
        return len(live) == len(rebuilt) and all(map(comes_back, live, rebuilt))
    return is_record(kind) or bool(live == rebuilt)


def changed_fields(live: Any, rebuilt: Any) -> dict[str, Any]:
    """The fields that a rebuilt record needs beside its JSON, such as the `100` of a field that is declared a float.

    Raises:
        ValueError: the value does not come back even with these fields, or contains a secret.
    """
    if comes_back(live, rebuilt):
        return {}
    kind = type(live)
    if type(rebuilt) is kind and is_record(kind) and live == rebuilt and not _has_secret(live):
        before, after = _declared_fields(live), _declared_fields(rebuilt)
        changed = {name: each for name, each in before.items() if not comes_back(each, after.get(name))}
        if changed and before.keys() == after.keys() and not any(name.startswith("_") for name in changed):
            return changed
    raise ValueError("the value would change if it were stored as JSON")


def has_login(value: Any) -> bool:
    """Whether a record or collection has an object with a login under `auth`, at any level."""
    return any(has_auth(_declared_fields(part)) for part, _ in _parts(value, set()))


def _has_secret(value: Any) -> bool:
    """Whether a record or collection has any other secret, at any level."""
    for part, named in _parts(value, set()):
        if is_secret_pair(part) or any(
            is_secret_item(key, named) or are_headers(str(key), named[key]) for key in named
        ):
            return True
    return False


def _parts(value: Any, seen: set[int]) -> Iterator[tuple[Any, dict[Any, Any]]]:
    """Yield the records and collections at all levels, each with its fields and items. `seen` has their ids."""
    kind = type(value)
    is_collection = issubclass(kind, dict | list | tuple | set | frozenset | deque)
    if id(value) in seen or not (is_collection or is_record(kind)):
        return
    seen.add(id(value))
    named = _declared_fields(value) | (dict(value) if issubclass(kind, dict) else {})
    yield value, named
    for each in [*named.values(), *(value if is_collection else ())]:
        yield from _parts(each, seen)


def _declared_fields(value: Any) -> dict[str, Any]:
    """The fields of a value, also of a `Struct`, but without what a `cached_property` has computed from them."""
    kind = type(value)
    fields = fields_of(value) | {name: getattr(value, name) for name in getattr(kind, "__struct_fields__", ())}
    return {name: each for name, each in fields.items() if not isinstance(getattr(kind, name, None), cached_property)}


def _items_come_back(live: dict[Any, Any], rebuilt: dict[Any, Any]) -> bool:
    if live.keys() != rebuilt.keys() or any(is_secret_item(key, live) for key in live):
        return False
    return all(comes_back(each, rebuilt[key]) for key, each in live.items())
