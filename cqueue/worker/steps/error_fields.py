"""Reads the attributes of an error, and of the objects within it.

Reading runs no property of the program or its libraries, because a property may read a stream or make a request. The
exceptions are in `_READERS` and `_PROPERTIES`, and those that the error's class lists. For the same reason, a value's
class is taken from `type`: `isinstance` would evaluate a lazy object.
"""

from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import GetSetDescriptorType, MemberDescriptorType, MethodDescriptorType
from typing import Any, Final

from cqueue.client.values.model_classes import name_of
from cqueue.patches import stripe
from cqueue.worker.steps.partial_values import MissingAttribute

_BASES: Final = (OrderedDict, dict, list, tuple, set, frozenset, deque, str, int, float)
"""Instances of these classes and their subclasses are rebuilt from their contents. The first match counts."""
_NOT_STORED: Final = frozenset(("__notes__", "__suppress_context__", "__pydantic_fields_set__", "__weakref__"))


def _public_properties(value: Any) -> dict[str, Any]:
    return {name: getattr(value, name) for name in dir(type(value)) if not name.startswith("_")}


_READERS: Final[dict[str, Callable[[Any], dict[str, Any]]]] = {
    "psycopg.errors:Diagnostic": _public_properties,
    "psycopg2.extensions:Diagnostics": _public_properties,
    "stripe._stripe_object:StripeObject": stripe.fields_of,
}
"""How to read the classes that keep their fields out of `vars`. Without an entry, such a field parks the job."""
_PROPERTIES: Final = {
    "django.core.exceptions:ValidationError": ("messages", "message_dict"),
    "psycopg:Error": ("diag",),
    "psycopg.errors:Error": ("diag",),
    "psycopg2:Error": ("diag",),
}
"""The properties of errors that a replay could not compute from the saved attributes."""


def names_of_classes(kind: type) -> list[str]:
    """The names of a class and of its bases, nearest first."""
    return list(map(name_of, kind.__mro__))


def reader_of(kind: type) -> Callable[[Any], dict[str, Any]] | None:
    """The entry of `_READERS` for a class or one of its bases."""
    return next((_READERS[name] for name in names_of_classes(kind) if name in _READERS), None)


def listed_names(kind: type) -> list[str]:
    """The attributes that an error's class and its bases list in `SAVED`."""
    names: list[str] = []
    for base in kind.__mro__:
        listed = vars(base).get("SAVED", ())
        if isinstance(listed, str):
            names.append(listed)
        else:
            names.extend(listed)
    return names


def fields_of(value: Any) -> dict[str, Any]:
    """The attributes that an object holds itself, also in `__slots__`."""
    kind = type(value)
    if reader := reader_of(kind):
        return reader(value)
    fields = dict(vars(value)) if kind.__dictoffset__ else {}
    if issubclass(kind, defaultdict):
        fields["default_factory"] = value.default_factory
    for name, member in _members(kind, MemberDescriptorType):
        if "__slots__" in vars(member.__objclass__):
            with suppress(AttributeError):  # The attribute is not set.
                fields[name] = member.__get__(value)
    return {name: each for name, each in fields.items() if name not in _NOT_STORED}


def attributes_of(error: BaseException) -> dict[str, Any]:
    """The attributes of an error. A member of a class in C, such as `errno`, must stay unset if it reads as None."""
    kind = type(error)
    names = [
        name for name, member in _members(kind, MemberDescriptorType) if member.__objclass__ is not BaseExceptionGroup
    ]
    names += [name for each in names_of_classes(kind) for name in _PROPERTIES.get(each, ())]
    names += [name for name in listed_names(kind) if name != "args"]
    if issubclass(kind, BlockingIOError):
        names.append("characters_written")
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
    of_libraries = [name for name, member in in_c if member.__objclass__.__module__ != "builtins"]
    return names + [name for name in of_libraries if name[0] != "_"]


def _members(kind: type, member_kind: Any) -> Iterator[tuple[str, Any]]:
    for base in kind.__mro__:
        yield from ((name, member) for name, member in vars(base).items() if issubclass(type(member), member_kind))


def is_named_tuple(kind: type) -> bool:
    """Whether a class was made by `namedtuple`, or derives from such a class."""
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def base_of(kind: type) -> Any:
    """The first of `_BASES` from which a class derives, or None."""
    return next((base for base in _BASES if issubclass(kind, base)), None)
