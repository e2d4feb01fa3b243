"""Rebuilds the error of a step from its record, for later calls of the handler. `error_records` describes the JSON.

Stored data never causes an import, and no `__init__` of an exception runs: only classes that are loaded are used.
The class matters most, because it chooses the `except` clause. So a value that cannot be restored is only missing.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress
from types import BuiltinFunctionType
from typing import Any, NoReturn, cast

from msgspec import Struct
from msgspec.structs import force_setattr, replace

from cqueue.client.values.model_classes import class_in_module, name_of
from cqueue.client.values.values import decode_as
from cqueue.worker.outcomes import summary_of
from cqueue.worker.step_errors import StoredError, missed_in_printing, printing
from cqueue.worker.steps import dropped_keys
from cqueue.worker.steps.error_fields import base_of, is_named_tuple
from cqueue.worker.steps.error_records import ErrorRecord, message_of, read_record
from cqueue.worker.steps.partial_values import (
    MissingAttribute,
    OnMissing,
    PartialDict,
    Stored,
    StoredHeaders,
    printers_of,
    stored_object,
)


def rebuild(record: ErrorRecord, on_missing: OnMissing) -> tuple[Exception, str | None]:
    """Rebuild the exception from a record. Also returns why it may not have the stored class, or None if it has."""

    def on_read(name: str) -> NoReturn:
        missed = missed_in_printing.get()
        if missed is None:
            on_missing(name)
        missed.append(name)
        raise AttributeError(name)

    if record.dropped:
        args, attributes = dropped_keys.put_back([record.args, record.attributes], record.dropped)
        record = replace(record, args=args, attributes=attributes)
    with printing():  # The rebuild runs code of the error's class, which may read a missing attribute.
        return cast("tuple[Exception, str | None]", _rebuild(record, Exception, on_read))


def _rebuild(record: ErrorRecord, root: type[BaseException], on_missing: OnMissing) -> tuple[BaseException, str | None]:
    """Rebuild an error whose class derives from `root`. The cause of a timeout, for example, is no `Exception`."""
    kinds = [kind for kind in loaded_classes(record.kind) if issubclass(kind, root)]
    why = "the error's class is not loaded; define or import the class at the top of a module"
    if kinds:
        try:
            error = _instance_of(_matching_all(kinds), record, on_missing)
        except Exception as failure:  # noqa: BLE001 - the class may raise anything
            why = summary_of(failure)
        else:
            ambiguous = "several classes have this error's name; define the error's class at module level"
            return error, None if len(kinds) == 1 else ambiguous
    return _stand_in(record, on_missing), why


def _matching_all(kinds: list[type[BaseException]]) -> type[BaseException]:
    """A class that `except` matches with each of these classes of one name, such as those of several boto3 sessions."""
    newest = kinds[-1]
    if len(kinds) > 1:
        names = {"__module__": newest.__module__, "__qualname__": newest.__qualname__, "_is_rebuilt": True}
        with suppress(Exception):  # Not all classes can be combined.
            return type(newest.__name__, tuple(reversed(kinds)), names)
    return newest


def _stand_in(record: ErrorRecord, on_missing: OnMissing) -> BaseException:
    """A `StoredError` that also has the loaded base classes of the error, so that `except ClientError` matches."""
    bases = [base for base in map(class_in_module, record.bases) if base and issubclass(base, Exception)]
    if bases:
        with suppress(Exception):  # The classes may raise anything.
            return _instance_of(type("StoredError", (*bases, StoredError), {"_is_rebuilt": True}), record, on_missing)
    return StoredError(f"{record.kind}: {record.message}")


def _instance_of(kind: type[BaseException], record: ErrorRecord, on_missing: OnMissing) -> BaseException:
    error, members = _restored(kind, record, on_missing)
    with printing() as missed:
        has_text = message_of(error) == record.message
        _repr_of(error, kind, record)
    if has_text and not members and not missed:
        return error
    # A subclass has the stored text, which may depend on what is missing.
    members |= {"__str__": lambda _: record.message, "__repr__": lambda error: _repr_of(error, kind, record)}
    with suppress(Exception):  # Some classes allow no subclass.
        return _restored(_subclass(kind, members), record, on_missing)[0]
    return error


def _repr_of(error: BaseException, kind: type[BaseException], record: ErrorRecord) -> str:
    """The error's own `repr`, or one with the stored message if that needs a missing attribute."""
    outer = missed_in_printing.get()
    with printing() if outer is None else nullcontext(), suppress(Exception):
        return kind.__repr__(error)
    return f"{kind.__name__}({record.message!r})"


def _subclass(kind: type, members: dict[str, Any]) -> Any:
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "_is_rebuilt": True}
    return type(kind.__name__, (kind,), members | names)


def _restored(kind: Any, record: ErrorRecord, on_missing: OnMissing) -> tuple[BaseException, dict[str, Any]]:
    """An instance with the stored values, and the members that a subclass needs for the missing or read-only values."""
    missing = list(record.missing)
    members = {}
    args = []
    for value in record.args:
        try:
            args.append(_from_json(value, None, on_missing))
        except Exception:  # noqa: BLE001 - the value's class is gone, or has changed
            missing.append("args")
    if hasattr(kind, "from_exception_data"):  # pydantic's ValidationError
        title, lines = args
        if isinstance(lines, str):
            missing += ["errors", "error_count", "json"]
            lines = []
        error = kind.from_exception_data(title, [_validation_line(kind, line) for line in lines])
        error.args = ()  # as in a live one
    else:
        error = _allocated(kind, args)
    for name, value in record.attributes.items():
        try:
            attribute = _from_json(_as_error(value) if name == "__cause__" else value, error, on_missing)
        except Exception:  # noqa: BLE001 - as above
            if name != "__cause__":  # Each traceback reads it.
                missing.append(name)
            continue
        try:
            object.__setattr__(error, name, attribute)
        except (AttributeError, TypeError):  # such as the `pgcode` of psycopg2
            members[name] = attribute
    return error, members | {name: MissingAttribute(name, on_missing) for name in missing}


def _allocated(kind: Any, args: list[Any]) -> Any:
    """An instance with these `args`, made without any `__new__` in Python, whose arguments are unknown."""
    base = kind
    while not isinstance(base.__new__, BuiltinFunctionType):
        base = base.__base__
    error = base.__new__(kind, *args) if issubclass(kind, BaseExceptionGroup) else base.__new__(kind)
    vars(BaseException)["args"].__set__(error, tuple(args))
    return error


def _validation_line(kind: Any, line: dict[str, Any]) -> dict[str, Any]:
    """A line for pydantic's `from_exception_data`. A type that pydantic does not know becomes a custom error."""
    line = line | {"loc": tuple(line["loc"])}
    try:
        kind.from_exception_data("", [line])
    except (KeyError, TypeError, ValueError):
        line["type"] = sys.modules["pydantic_core"].PydanticCustomError(line["type"], line["msg"], line.get("ctx"))
    return line


def _as_error(cause: dict[str, Any]) -> dict[str, Any]:
    """The JSON of a cause. Version 1.4 has stored some causes, such as a `CancelledError`, as plain objects."""
    return cause | {"$": "error"} if cause["$"] == "object" else cause


def _from_json(value: Any, error: BaseException | None, on_missing: OnMissing) -> Any:  # noqa: PLR0911 - one for each kind
    """Rebuild an argument or attribute of an exception from its JSON. `error` is the exception that it belongs to."""
    match value:
        case {"$": "value", "class": "", "value": form}:
            return _from_form(form, lambda each: _from_json(each, error, on_missing), on_missing)
        case {"$": "value", "class": name, "value": plain}:
            return _with_fields(decode_as(plain, _loaded(name)), _from_json(value.get("fields", {}), error, on_missing))
        case {"$": dict(positions), **kept}:
            entries = dropped_keys.in_order(_from_json(kept, error, on_missing), positions)
            return PartialDict(entries, list(positions), on_missing)
        case {"$": "headers", "value": headers}:
            return StoredHeaders(headers, on_missing)
        case {"$": "error"}:
            return _rebuild(read_record(value["value"]), BaseException, on_missing)[0] if "value" in value else error
        case {"$": "object", "value": _, "is_true": _}:
            return _object_of(value, error, on_missing)
        case {"$": "tuple", "value": items} | [*items]:
            return (list if isinstance(value, list) else tuple)(_from_json(each, error, on_missing) for each in items)
        case dict():
            return {key: _from_json(each, error, on_missing) for key, each in value.items()}
    return value


def _with_fields(record: Any, fields: dict[str, Any]) -> Any:
    """A dataclass or the like with these fields, even if it is frozen."""
    if is_named_tuple(type(record)):
        return record._replace(**fields)
    assign: Any = force_setattr if isinstance(record, Struct) else object.__setattr__
    for name, each in fields.items():
        assign(record, name, each)
    return record


def _loaded(name: str) -> Any:
    kind = class_in_module(name)
    if kind is None:
        raise TypeError(f"the error contains a value of the class {name}, which is not loaded")
    return kind


def _object_of(stored: dict[str, Any], error: BaseException | None, on_missing: OnMissing) -> object:
    if "whole" in stored:
        with suppress(Exception):  # Without its class, the value still has its attributes.
            return _from_json(stored["whole"], error, on_missing)
    record = read_record(stored["value"])
    attributes = {}
    for name, value in (record.attributes | stored.get("more", {})).items():
        with suppress(Exception):  # The value's class is gone, or has changed, so the attribute is missing.
            attributes[name] = _from_json(value, error, on_missing)
    is_true = None if stored.get("is_sized") else bool(stored["is_true"])
    has_items = stored.get("has_items", False)
    return stored_object(
        Stored(class_in_module(record.kind), record.missing, is_true, on_missing, has_items), attributes
    )


def _from_form(form: Any, from_json: Callable[[Any], Any], on_missing: OnMissing) -> Any:
    """Rebuild a value from one of the forms that version 1.5 does not know."""
    match form:
        case {"enum": name, "member": member}:
            return _loaded(name).__members__[member]
        case {"type": name}:
            return _loaded(name)
        case {"dict": items, "dropped": dropped}:
            return PartialDict(from_json(items), dropped, on_missing)
        case {"attribute_dict": name, "content": content}:
            value = _filled(_loaded(name), from_json(content))
            object.__setattr__(value, "__dict__", value)
            return value
        case {"instance": name, "content": content, "attributes": attributes, "missing": missing}:
            kind = _loaded(name)
            if missing:
                members = {each: MissingAttribute(each, on_missing) for each in missing}
                kind = _subclass(kind, printers_of(kind, on_missing) | members)
            value = _filled(kind, from_json(content))
            for attribute, each in attributes.items():
                object.__setattr__(value, attribute, from_json(each))
            return value
    raise TypeError("a later version has stored the value")


def _filled(kind: type, content: Any) -> Any:
    """An instance of a string, number or collection with this content, made without any code of a subclass."""
    base = base_of(kind)
    if base in {str, int, float, tuple, frozenset}:
        return base.__new__(kind, content)
    value = base.__new__(kind)
    if issubclass(base, dict):
        for key, each in content:
            base.__setitem__(value, key, each)
    elif base in {list, deque}:
        base.extend(value, content)
    else:
        base.update(value, content)
    return value


def loaded_classes(name: str) -> list[type]:
    """The loaded exception classes with this name, oldest first. A class within a function exists once per call."""
    if (found := class_in_module(name)) is not None:
        return [found]
    kinds: list[type] = [Exception]
    for kind in kinds:
        kinds.extend(type.__subclasses__(kind))
    return [kind for kind in dict.fromkeys(kinds) if name_of(kind) == name and "_is_rebuilt" not in vars(kind)]
