"""Rebuilds the error of a step from its record, for later calls of the handler. `error_records` describes the JSON.

Stored data never causes an import, and no `__init__` of an exception runs: only classes that are loaded are used.
The class matters most, because it chooses the `except` clause. So a value that cannot be restored is only missing.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from types import BuiltinFunctionType
from typing import Any, NoReturn, cast

from cqueue.client.values.model_classes import class_in_module, name_of
from cqueue.client.values.values import decode_as
from cqueue.worker.outcomes import summary_of
from cqueue.worker.step_errors import StoredError
from cqueue.worker.steps.error_records import ErrorRecord, message_of, read_record

OnMissing = Callable[[str], NoReturn]
"""A callback that raises when the handler reads an attribute that a stored error has lost. It gets the name."""


def rebuild(record: ErrorRecord, on_missing: OnMissing) -> tuple[Exception, str | None]:
    """Rebuild the exception from a record. Also returns why it may not have the stored class, or None if it has."""
    is_built = False

    def on_read(name: str) -> NoReturn:
        if not is_built:  # The rebuild itself tries the error's `__str__`, which may read a missing attribute.
            raise AttributeError(name)
        on_missing(name)

    rebuilt = _rebuild(record, Exception, on_read)
    is_built = True
    return cast("tuple[Exception, str | None]", rebuilt)


def _rebuild(record: ErrorRecord, root: type[BaseException], on_missing: OnMissing) -> tuple[BaseException, str | None]:
    """Rebuild an error whose class derives from `root`. The cause of a timeout, for example, is no `Exception`."""
    kinds = [kind for kind in loaded_classes(record.kind) if issubclass(kind, root)]
    why = "the error's class is not loaded; define or import the class at the top of a module"
    if kinds:
        try:
            error = _instance_of(kinds[-1], record, on_missing)
        except Exception as failure:  # noqa: BLE001 - the class may raise anything
            why = summary_of(failure)
        else:
            ambiguous = "several classes have this error's name; define the error's class at module level"
            return error, None if len(kinds) == 1 else ambiguous
    return _stand_in(record, on_missing), why


def _stand_in(record: ErrorRecord, on_missing: OnMissing) -> BaseException:
    """A `StoredError` that also has the loaded base classes of the error, so that `except ClientError` matches."""
    bases = [base for base in map(class_in_module, record.bases) if base and issubclass(base, Exception)]
    if bases:
        with suppress(Exception):  # The classes may raise anything.
            return _instance_of(type("StoredError", (*bases, StoredError), {"_is_rebuilt": True}), record, on_missing)
    return StoredError(f"{record.kind}: {record.message}")


def _instance_of(kind: type[BaseException], record: ErrorRecord, on_missing: OnMissing) -> BaseException:
    error, members = _restored(kind, record, on_missing)
    if not members and message_of(error) == record.message:
        return error
    # A subclass has the stored text, which may depend on what is missing.
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "_is_rebuilt": True}
    with suppress(Exception):  # Some classes allow no subclass.
        subclass = type(kind.__name__, (kind,), members | names | {"__str__": lambda _: record.message})
        return _restored(subclass, record, on_missing)[0]
    return error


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
    else:
        error = _allocated(kind, args)
    for name, value in record.attributes.items():
        try:
            attribute = _from_json(_as_error(value) if name == "__cause__" else value, error, on_missing)
        except Exception:  # noqa: BLE001 - as above
            missing.append(name)
            continue
        try:
            object.__setattr__(error, name, attribute)
        except (AttributeError, TypeError):  # such as the `pgcode` of psycopg2
            members[name] = attribute
    return error, members | {name: property(lambda _, name=name: on_missing(name)) for name in missing}  # type: ignore[misc]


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
        case {"$": "value", "class": name, "value": plain}:
            kind = class_in_module(name)
            if kind is None:
                raise TypeError(f"the error contains a value of the class {name}, which is not loaded")
            return decode_as(plain, kind)
        case {"$": "headers", "value": headers}:
            return _StoredHeaders(headers, on_missing)
        case {"$": "error"}:
            return _rebuild(read_record(value["value"]), BaseException, on_missing)[0] if "value" in value else error
        case {"$": "object", "value": record, "is_true": is_true}:
            attributes = _from_json(read_record(record).attributes, error, on_missing)
            return _StoredObject(attributes, on_missing, is_true=is_true)
        case {"$": "tuple", "value": items} | [*items]:
            return (list if isinstance(value, list) else tuple)(_from_json(each, error, on_missing) for each in items)
        case dict():
            return {key: _from_json(each, error, on_missing) for key, each in value.items()}
    return value


class _StoredHeaders(Mapping[str, str]):
    """Replaces the HTTP headers in a rebuilt error. Their names are case-insensitive."""

    def __init__(self, headers: dict[str, str | None], on_missing: OnMissing) -> None:
        self._headers = headers
        self._on_missing = on_missing

    def __getitem__(self, name: str) -> str:
        text = self._headers[name.lower()]
        return self._on_missing(f"headers[{name!r}]") if text is None else text

    def __iter__(self) -> Iterator[str]:
        return (name for name, text in self._headers.items() if text is not None)

    def __len__(self) -> int:
        return sum(1 for _ in self)


class _StoredObject:
    """Replaces an object in a rebuilt error, such as an HTTP response, and has only the attributes that were stored."""

    def __init__(self, attributes: dict[str, Any], on_missing: OnMissing, *, is_true: bool) -> None:
        vars(self).update(attributes, _on_missing=on_missing, _is_true=is_true)

    def __bool__(self) -> bool:
        return bool(self._is_true)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # Python and libraries probe for such names
            raise AttributeError(name)
        return self._on_missing(name)


def loaded_classes(name: str) -> list[type]:
    """The loaded exception classes with this name, oldest first. A class within a function exists once per call."""
    if (found := class_in_module(name)) is not None:
        return [found]
    kinds: list[type] = [Exception]
    for kind in kinds:
        kinds.extend(type.__subclasses__(kind))
    return [kind for kind in dict.fromkeys(kinds) if name_of(kind) == name and "_is_rebuilt" not in vars(kind)]
