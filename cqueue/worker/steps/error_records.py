"""Turns the error of a step into JSON, and rebuilds it from that for later calls of the handler.

Stored data never causes an import, and no `__init__` of an exception runs: only classes that are loaded are used.

A value that JSON has no type for is stored as an object with the key `$`:

    {"$": "value", "class": …, "value": …}    converts back to an equal value, as a `Decimal` or an enum does
    {"$": "tuple", "value": […]}
    {"$": "headers", "value": {…}}            HTTP headers, with null for each value that might be a secret
    {"$": "error", "value": record}           another error; without a value, the error itself
    {"$": "object", "value": record}          any other attribute of an error, of which its own attributes are kept
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from types import MemberDescriptorType
from typing import Any, Final, NoReturn

import msgspec
from msgspec import Struct, field

from cqueue.client.values.decoders import convert
from cqueue.client.values.model_classes import class_in_module, name_of
from cqueue.client.values.values import decode_as, encode
from cqueue.worker.outcomes import summary_of, text_of
from cqueue.worker.step_errors import StoredError

MESSAGE_CHARS_MAX: Final = 2_000
VALUES_BYTES_MAX: Final = 8_192
"""The size limit of all arguments and attributes of one error. Errors count toward a job's limit for step results."""
DEPTH_MAX: Final = 3
"""How many levels of nested errors, such as causes, are stored."""
_NOT_STORED: Final = frozenset(("__notes__", "__suppress_context__"))
_SECRET: Final = re.compile(
    r"(authorization|cookies?|api.?key|password|secret|(access|auth|refresh|security|session).?token)$", re.IGNORECASE
)
"""The names of attributes and keys that are never stored."""
_PUBLIC_HEADER: Final = re.compile(r"retry|rate-?limit|request-?id|^date$|^content-(type|length)$", re.IGNORECASE)
_RATE_LIMIT: Final = re.compile(r"\b429\b|rate.?limit|throttl|too.?many.?requests", re.IGNORECASE)

OnMissing = Callable[[str], NoReturn]
"""A callback that raises when the handler reads an attribute that a stored error has lost. It gets the name."""


class ErrorRecord(Struct, omit_defaults=True):
    """The error of a step as it is stored in the job. docs/reference/api/jobs.md#errors-of-steps describes the JSON.

    missing: the names of the attributes that could not be stored.
    calls: how many calls of the step had raised an error in the handler, including this call.
    before: the record of the earlier calls, if their error had another class.
    tries: how often the function has failed within the current call, if the step has retries left.
    seconds: if the handler cancelled the step, how long the handler had run by then.
    after, number: the name of the newest stored step, and the number of the job's errors, when this error occurred.
    They order the error among the outcomes of parallel steps.
    """

    kind: str = field(name="class")
    message: str = ""
    args: list[Any] = []
    attributes: dict[str, Any] = {}
    missing: list[str] = []
    calls: int = 1
    before: ErrorRecord | None = None
    tries: int = 0
    seconds: float | None = None
    after: str = ""
    number: int = 0

    @property
    def is_rate_limit(self) -> bool:
        """Whether the error has the status 429, or its class or message speaks of a rate limit."""
        has_status = re.search(rb'(status|code)":429\b', encode(self.attributes), re.IGNORECASE)
        return bool(has_status or _RATE_LIMIT.search(f"{self.kind.partition(':')[2]} {self.message}"))

    def of_call(self, call: int) -> ErrorRecord:
        """The record of the error that the n-th call of the step has raised, counted from 1."""
        return self.before.of_call(call) if self.before is not None and call <= self.before.calls else self

    def follow(self, earlier: ErrorRecord | None) -> None:
        """Link this record to the step's earlier errors, and keep up to `DEPTH_MAX` of them.

        Of consecutive errors of the same class, only the last is kept.
        """
        if earlier is not None and (earlier.tries or (earlier.kind == self.kind and not self.tries)):
            earlier = earlier.before
        self.before = oldest = earlier
        for _ in range(DEPTH_MAX - 1):
            oldest = oldest and oldest.before
        if oldest is not None:
            oldest.before = None


def read_record(value: Any) -> ErrorRecord:
    """Parse the stored error of a step. Any other JSON, which another consumer may store, gets an unknown class."""
    try:
        return convert(value, ErrorRecord)
    except msgspec.ValidationError:
        return ErrorRecord("an unknown class", encode(value).decode()[:MESSAGE_CHARS_MAX])


def causes_of(error: BaseException) -> Iterator[BaseException]:
    """Yield an error, the members of its exception group, and the errors that it was raised `from`, each once.

    `__context__` is not followed, because Python sets it for any error within an `except` block, such as the error of
    the next step. The exception is `asyncio.timeout`, which has its cause there up to Python 3.11.2.
    """
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        each = pending.pop()
        if each is not None and id(each) not in seen:
            seen.add(id(each))
            yield each
            pending += [each.__cause__, *(each.exceptions if isinstance(each, BaseExceptionGroup) else ())]
            if isinstance(each, TimeoutError) and not isinstance(each.__context__, Exception):
                pending.append(each.__context__)


# -- to JSON ---------------------------------------------------------------------------------------


def record_of(error: BaseException, depth: int = 0) -> ErrorRecord:
    """The record of an error. Arguments that cannot be stored become text."""
    args = error.args
    if hasattr(error, "from_exception_data"):  # pydantic's ValidationError, which has no arguments
        with suppress(Exception):
            args = (error.title, msgspec.json.decode(error.json(include_url=False)))  # type: ignore[attr-defined]
    named = [*((str(at), value) for at, value in enumerate(args)), *_attributes_of(error)]
    record = _record_of(error, named, lambda value: _attribute(value, error, depth))
    record.message = _message_of(error)
    texts = [type(value).__name__ if hasattr(value, "headers") else _message_of(value) for value in args]
    record.args = [record.attributes.pop(str(at), text) for at, text in enumerate(texts)]
    record.missing = [name for name in record.missing if not name.isdecimal() and name != "__cause__"]
    return record


def _record_of(owner: object, named: Iterable[tuple[str, Any]], to_json: Callable[[Any], Any]) -> ErrorRecord:
    """Make a record of the class of `owner`, with as many `named` values as fit the size limit, smallest first."""
    record = ErrorRecord(name_of(type(owner)))
    encoded: dict[str, bytes] = {}
    values = dict(named)
    for name, value in values.items():
        with suppress(Exception):  # Encoding and comparing run code of the value.
            if not _SECRET.search(name):
                encoded[name] = encode(_headers(name, value) or to_json(value))
    room_bytes = getattr(type(owner), "STORED_BYTES_MAX", VALUES_BYTES_MAX)
    for name, data in sorted(encoded.items(), key=lambda item: len(item[1])):
        room_bytes -= len(name) + len(data)
        if room_bytes >= 0:
            record.attributes[name] = msgspec.json.decode(data)
    record.missing = [name for name in values if name not in record.attributes]
    return record


def _headers(name: str, value: Any) -> dict[str, Any] | None:
    """The JSON of an attribute or item with HTTP headers; None for any other."""
    if not (name.lower().endswith(("headers", "hdrs")) and hasattr(value, "items")):
        return None
    kept = {key.lower(): str(text) if _PUBLIC_HEADER.search(key) else None for key, text in value.items()}
    return {"$": "headers", "value": kept}


def _attribute(value: Any, error: BaseException, depth: int) -> Any:
    """The JSON of an error's attribute. Of an object such as an HTTP response, only the public attributes are kept."""
    try:
        return _to_json(value, error, depth)
    except (TypeError, ValueError, msgspec.DecodeError):
        public = [(name, each) for name, each in vars(value).items() if not name.startswith("_")]
        record = _record_of(value, public, lambda each: _to_json(each, error, DEPTH_MAX))
        return {"$": "object", "value": record, "is_true": bool(value)}


def _to_json(value: Any, error: BaseException, depth: int) -> Any:
    """Convert a value within `error` to JSON from which an equal value can be rebuilt. Raises if that is impossible."""
    kind = type(value)
    if value is None or kind in {str, int, bool} or (kind is float and math.isfinite(value)):
        return value
    if kind.__module__ == "django.utils.functional":  # a text that is translated when it is used
        return str(value)
    if kind in {list, tuple}:
        items = [_to_json(each, error, depth) for each in value]
        return items if kind is list else {"$": "tuple", "value": items}
    if kind is dict and all(type(key) is str and key != "$" for key in value):
        public = {key: each for key, each in value.items() if not (isinstance(each, str) and _SECRET.search(key))}
        return {key: _headers(key, each) or _to_json(each, error, depth) for key, each in public.items()}
    if isinstance(value, Exception) and depth < DEPTH_MAX:
        return {"$": "error"} if value is error else {"$": "error", "value": record_of(value, depth + 1)}
    plain = msgspec.json.decode(encode(value))
    if hasattr(value, "headers") or class_in_module(name_of(kind)) is not kind or decode_as(plain, kind) != value:
        raise ValueError("the value would change if it were stored as JSON")
    return {"$": "value", "class": name_of(kind), "value": plain}


def _attributes_of(error: BaseException) -> Iterator[tuple[str, Any]]:
    """Yield an error's attributes, also those in slots, such as `errno`. Slots that read as None must stay unset."""
    yield from ((name, value) for name, value in vars(error).items() if name not in _NOT_STORED)
    kinds = [kind for kind in type(error).__mro__ if kind is not BaseExceptionGroup]  # its slots are its arguments
    slots = [name for kind in kinds for name, member in vars(kind).items() if isinstance(member, MemberDescriptorType)]
    for name in [*slots, "__cause__"]:
        if name not in _NOT_STORED and (value := getattr(error, name, None)) is not None:
            yield name, value


# -- from JSON -------------------------------------------------------------------------------------


def rebuild(record: ErrorRecord, on_missing: OnMissing) -> tuple[Exception, str | None]:
    """Rebuild the exception from a record. Also returns why it may not have the stored class, or None if it has."""
    kinds = [kind for kind in _loaded_classes(record.kind) if issubclass(kind, Exception)]
    why = "the error's class is not loaded; define or import the class at the top of a module"
    if kinds:
        try:
            error = _instance_of(kinds[-1], record, on_missing)
        except Exception as failure:  # noqa: BLE001 - the class may raise anything
            why = summary_of(failure)
        else:
            ambiguous = "several classes have this error's name; define the error's class at module level"
            return error, None if len(kinds) == 1 else ambiguous
    return StoredError(f"{record.kind}: {record.message}"), why


def _instance_of(kind: type[Exception], record: ErrorRecord, on_missing: OnMissing) -> Exception:
    def made_by(made: type[Exception]) -> Exception:
        args = [_from_json(value, None, on_missing) for value in record.args]
        if hasattr(made, "from_exception_data"):
            lines = [line | {"loc": tuple(line["loc"])} for line in args[1]]
            return made.from_exception_data(args[0], lines)  # type: ignore[no-any-return]
        error = made.__new__(made, *args) if issubclass(made, BaseExceptionGroup) else made.__new__(made)
        object.__setattr__(error, "args", tuple(args))
        for name, value in record.attributes.items():
            object.__setattr__(error, name, _from_json(value, error, on_missing))
        return error

    if not record.missing and _message_of(error := made_by(kind)) == record.message:
        return error
    # A subclass has the stored text, which may depend on what is missing.
    members = {name: property(lambda _, name=name: on_missing(name)) for name in record.missing}  # type: ignore[misc]
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "_is_rebuilt": True}
    return made_by(type(kind.__name__, (kind,), members | names | {"__str__": lambda _: record.message}))


def _from_json(value: Any, error: Exception | None, on_missing: OnMissing) -> Any:  # noqa: PLR0911 - one for each kind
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
            return rebuild(read_record(value["value"]), on_missing)[0] if "value" in value else error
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
        self._headers, self._on_missing = headers, on_missing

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


# -- classes ---------------------------------------------------------------------------------------


def _message_of(value: object) -> str:
    try:
        return text_of(str(value)[:MESSAGE_CHARS_MAX])
    except Exception:  # noqa: BLE001 - `__str__` may raise anything
        return type(value).__qualname__


def _loaded_classes(name: str) -> list[type]:
    """The loaded exception classes with this name, oldest first. A class within a function exists once per call."""
    if (found := class_in_module(name)) is not None:
        return [found]
    kinds: list[type] = [Exception]
    for kind in kinds:
        kinds.extend(type.__subclasses__(kind))
    return [kind for kind in dict.fromkeys(kinds) if name_of(kind) == name and "_is_rebuilt" not in vars(kind)]
