"""Decides which values of an error are saved, and turns them into JSON.

Numbers, booleans, enums, times and the keys of dicts are saved. A text is saved only if the error's message shows it,
if it is one short word under one of the `_CODE_NAMES`, or if the error's class lists its attribute in `SAVED`.
packages/javascript/src/worker/steps/saved-texts.ts has the same rule for texts.

A value that JSON has no type for is stored as an object with the key `$`:

    {"$": "value", "class": …, "value": …}    converts back to an equal value, as a `Decimal` or an enum does
    {"$": "tuple", "value": […]}
    {"$": "headers", "value": {…}}            HTTP headers, with null for each value that is not saved
    {"$": "error", "value": record}           another error; without a value, the error itself
    {"$": "object", "value": record}          any other object: its public attributes
    {"$": "value", "class": "", "value": form}

A worker that does not know one of these forms takes the whole attribute for missing:

    0, 1                                      a string, or bytes, that were not saved
    {"call": …}                               a method that returns this value
    {"enum": …, "member": …}, {"type": …}     a member of an enum by its name, and a class
    {"instance": …, "content": …, "attributes": {…}, "missing": […]}
                                              any other string, number or collection; a dict's content is its pairs
    {"attribute_dict": …, "content": …}       a dict whose items are its attributes
"""

import json
import math
import re
from collections import UserDict, UserList, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from enum import Enum
from http import HTTPMethod
from numbers import Number
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from cqueue.client.values.model_classes import class_in_module, name_of
from cqueue.client.values.values import decode_as, encode
from cqueue.patches import responses
from cqueue.worker.steps import error_fields as fields
from cqueue.worker.steps.partial_values import Placeholder

_CODE_NAMES: Final = re.compile(
    r"_?(?:(?:error|decline|status|pg)?.?code|errno|error|(?:sqlite_)?errorname|(?:error|raw)?.?type|status|reason"
    r"|sqlstate|severity|syscall|(?:constraint|column|table)(?:.?name)?|id|loc|param|method"
    r"|.*request.?id|retry.?after(?:.?ms)?|.*rate.?limit.*)",
    re.IGNORECASE,
)
_ID_NAMES: Final = re.compile(r"(?!(?i:_?(?:secret|token)_?id)$)(?:(?:.*_)?(?:id|uuid|pk)|.+Id)s?")
"""Under these names, a `UUID` is saved, as an integer in its place would be. Elsewhere it may be a credential."""
_WORD: Final = re.compile(r"[\w.-]{1,64}")
_WORD_WITH_PARTS: Final = re.compile(r"(?!.{65})[\w.-]+(?:[/:][\w.-]+)*")
_NAMES_WITH_PARTS: Final = ("code", "type", "error", "reason", "status", "method")
"""Their texts may be like `auth/user-not-found`. An id or the key of a rate limit could be `user:password`."""
_STANDARD_HEADER: Final = re.compile(
    r"(?:content-length|date|retry-after): (?:[0-9]{1,16}|\w{3}, [0-9]{2} \w{3} [0-9]{4} [0-9:]{8} GMT)"
    r"|content-type: [a-z]+/[\w.+-]{1,64}(?:; ?charset=[\w-]{1,16})?",
    re.IGNORECASE,
)
_OF_REQUEST: Final = ("method", "url", "headers")
"""All that is saved of a request. Its body and its credentials can have any other name, and can be numbers or codes."""
_SENT_BODY: Final = re.compile(r"request.?(?:body|content|data|json|payload)", re.IGNORECASE)
RESPONSES: Final = ("httpx:Response", "requests.models:Response")
_RESPONSE_BYTES_MAX: Final = 65_536
"""A larger body is not parsed."""
_RECORD_MARKS: Final = ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__", "model_dump")
_TEXTS: Final = (str, bytes, bytearray, PurePath, UUID)
_WITHOUT_STAND_IN: Final = (BuiltinFunctionType, FunctionType, MethodType, ModuleType, str, int, float)
_OBJECTS_MAX: Final = 2
"""So many levels of objects are read, as for `error.response.request`. Further ones are the inner parts of clients."""
_RECORDS_MAX: Final = 4
"""The same for records, such as dataclasses and the objects of Stripe."""
VALUES_BYTES_MAX: Final = 8_192
"""The size limit of all arguments and attributes of one error. Errors count toward a job's limit for step results."""


def form(content: Any) -> dict[str, Any]:
    """The JSON of a value in one of the forms."""
    return {"$": "value", "class": "", "value": content}


UNSAVED: Final = (form(0), form(1))


def withheld(value: Any) -> Any:
    """The JSON of a value of which nothing is saved but its class."""
    kind = type(value)
    if value is None or (kind is str and not value):
        return value
    if issubclass(kind, str | bytes) and len(value):
        return UNSAVED[issubclass(kind, bytes)]
    return {"$": "object", "value": {"class": name_of(kind)}, "is_true": True, "is_sized": True}


class Reader(NamedTuple):
    """Converts the values at one place within an error. Its methods raise if nothing of a value can be saved.

    shown: the messages of the error, and of the errors around it.
    record_of: makes the record of an error within the error, whose values may take so many bytes.
    bytes_max: what each error or object within a value may take.
    is_listed: whether the place is within an attribute that the error's class lists.
    objects: how many objects lead to the place.
    budget: has an item for each value that may still be read, so that the reading of a large value ends early.
    """

    error: BaseException
    shown: str
    record_of: Callable[[BaseException, int], Any]
    bytes_max: int
    is_listed: bool = False
    objects: int = 0
    budget: Iterator[int] = iter(())

    def attributes(self, values: Mapping[str, Any], listed: Collection[str] = (), *, of_error: bool) -> dict[str, Any]:
        """The JSON of as many attributes as fit into `bytes_max`, smallest first. Large ones lose their attributes."""
        saved: dict[str, Any] = {}
        left_bytes = self.bytes_max
        hidden = _hidden_names(values, of_error=of_error)
        pending = dict(values)
        for inner_bytes in (left_bytes, left_bytes // 2, left_bytes // 16, 0):
            encoded = {}
            for name, value in list(pending.items()):
                reader = self._replace(bytes_max=inner_bytes, budget=iter(range(self.bytes_max)))
                reader = reader._replace(is_listed=self.is_listed or name in listed)
                try:
                    encoded[name] = encode(withheld(value) if name in hidden else reader.json(name, value))
                except Exception:  # noqa: BLE001 - Reading runs code of the value.
                    del pending[name]
            for name, data in sorted(encoded.items(), key=lambda item: len(item[1])):
                if len(name) + len(data) <= left_bytes:
                    left_bytes -= len(name) + len(data)
                    saved[name] = msgspec.json.decode(data)
                    del pending[name]
        return {name: saved[name] for name in values if name in saved}

    def json(self, name: str, value: Any) -> Any:
        """The JSON of a value under this name. The items of a list have the name of the list."""
        if next(self.budget, None) is None:
            raise ValueError("the value is too large")
        kind = type(value)
        is_finite_float = kind is float and math.isfinite(value)
        if value is None or kind in {int, bool} or is_finite_float:
            return value
        if issubclass(kind, BaseException):
            record = {} if value is self.error else {"value": self.record_of(value, self.bytes_max)}
            return {"$": "error", **record}
        if issubclass(kind, Enum | type):
            return _named(value)
        if issubclass(kind, _TEXTS) or _is_lazy_text(kind):
            return self._text(name, value)
        if issubclass(kind, Number | date | time | timedelta):
            with suppress(TypeError, ValueError, msgspec.DecodeError):
                return _converted(value)
        return self._composite(name, value)

    def _composite(self, name: str, value: Any) -> Any:
        kind = type(value)
        if name.lower().endswith(("headers", "hdrs")) and hasattr(kind, "items"):
            return {"$": "headers", "value": {key.lower(): self._header(key, str(each)) for key, each in value.items()}}
        if fields.base_of(kind) is None or fields.reader_of(kind):
            return self._object(value)
        if not kind.__dictoffset__:
            return self._instance(name, value)
        if self.bytes_max:
            with suppress(TypeError, ValueError):
                return self._instance(name, value)
        return self._object(value)  # Without its items, a collection still has attributes, such as a status.

    def _is_harmless(self, name: str, text: str) -> bool:
        word = _WORD_WITH_PARTS if name.lower().endswith(_NAMES_WITH_PARTS) else _WORD
        if word.fullmatch(text) and _CODE_NAMES.fullmatch(name):
            return True
        return len(text) <= len(self.shown) and (text in self.shown or repr(text)[1:-1] in self.shown)

    def _text(self, name: str, value: Any) -> Any:
        kind = type(value)
        if kind is Placeholder:
            return UNSAVED[0]
        if kind is UUID and _ID_NAMES.fullmatch(name):
            return _converted(value)
        is_binary = issubclass(kind, bytes | bytearray)
        if _is_lazy_text(kind):
            value, kind = str(value), str
            if not value:  # A translation with a plural is empty until it is formatted.
                return UNSAVED[0]
        text = value.decode("latin-1") if is_binary else str.__str__(value if issubclass(kind, str) else str(value))
        if not self.is_listed and not self._is_harmless(name, text):
            return withheld(value)
        if kind is str:
            return value
        return self._instance(name, value) if issubclass(kind, str) else _converted(value)

    def _header(self, name: str, text: str) -> str | None:
        """A header is not saved merely because its owner is listed: a response has cookies."""
        return text if _STANDARD_HEADER.fullmatch(f"{name}: {text}") or self._is_harmless(name, text) else None

    def _key(self, key: Any) -> Any:
        """A text is saved as a key, but the texts within a record follow the rule. No stand-in can be a key."""
        if type(key) is tuple:
            return {"$": "tuple", "value": list(map(self._key, key))}
        saved = self._replace(is_listed=self.is_listed or issubclass(type(key), _TEXTS)).json("", key)
        if not _is_whole(saved):
            raise ValueError("a part of the key is not saved")
        return saved

    def _items(self, items: Mapping[Any, Any]) -> list[Any]:
        hidden = _hidden_names(items, of_error=False)
        return [withheld(each) if key in hidden else self.json(str(key), each) for key, each in items.items()]

    def _instance(self, name: str, value: Any) -> Any:
        """The JSON of a collection, or of an instance of a subclass of `str`, `int` or `float`."""
        kind, content = type(value), self._content(name, value)
        if kind is dict and all(map(_is_ordinary_key, value)):
            return dict(content)
        if kind in {list, tuple}:
            return content if kind is list else {"$": "tuple", "value": content}
        if _is_attribute_dict(value):
            return form({"attribute_dict": _loaded_name(kind), "content": content})
        own = fields.fields_of(value)
        saved = self._public_attributes(own)
        missing = [each for each in own if each not in saved]
        return form({"instance": _loaded_name(kind), "content": content, "attributes": saved, "missing": missing})

    def _content(self, name: str, value: Any) -> Any:
        base = fields.base_of(type(value))
        if base in {str, int, float}:
            return {str: str.__str__, int: int.__int__, float: float.__repr__}[base](value)
        if base.__len__(value) > VALUES_BYTES_MAX and not self.is_listed:
            raise ValueError("the value is too large")
        if issubclass(base, dict):
            items = dict(base.items(value))
            return list(zip(map(self._key, items), self._items(items), strict=True))
        if fields.is_named_tuple(type(value)):
            return self._items(dict(zip(value._fields, base.__iter__(value), strict=True)))
        if base is deque and value.maxlen is not None:
            raise TypeError("the limit of a deque is not saved")
        return [self.json(name, each) for each in base.__iter__(value)]

    def _public_attributes(self, values: Mapping[str, Any], objects_max: int = _OBJECTS_MAX) -> dict[str, Any]:
        if self.objects >= objects_max:
            return {}
        public = {name: each for name, each in values.items() if not name.startswith("_")}
        return self._replace(objects=self.objects + 1).attributes(public, of_error=False)

    def _object(self, value: Any) -> dict[str, Any]:
        """The JSON of any other object. A replay gets a stand-in, unless it is a record that has lost nothing."""
        kind = type(value)
        has_reader = fields.reader_of(kind) is not None
        _check_stand_in(kind, has_reader=has_reader)
        is_record = any(hasattr(kind, mark) for mark in _RECORD_MARKS)
        own = fields.fields_of(value) | {name: getattr(value, name) for name in getattr(kind, "__struct_fields__", ())}
        own |= own.pop("__pydantic_extra__", None) or {}
        saved = self._public_attributes(own, _RECORDS_MAX if is_record or has_reader else _OBJECTS_MAX)
        if is_record and _has_all_fields(saved, own) and _is_whole(saved):
            with suppress(TypeError, ValueError, msgspec.DecodeError):
                return _converted(value)
        if not set(RESPONSES).isdisjoint(fields.names_of_classes(kind)):
            saved |= self._body(value)
        record = {"class": name_of(kind), "attributes": saved, "missing": [each for each in own if each not in saved]}
        return {"$": "object", "value": record, **_traits_of(value, has_reader=has_reader)}

    def _body(self, response: Any) -> dict[str, Any]:
        """The JSON of `text` and `json()`. The codes in a body are saved as those in any other dict are."""
        body = responses.body_of(response)
        if body is None:
            return {}
        saved: dict[str, Any] = {"text": UNSAVED[0], "content": UNSAVED[1]} if body else {"text": ""}
        if self.is_listed and len(body) <= self.bytes_max // 2:
            saved["text"] = response.text
        if len(body) <= _RESPONSE_BYTES_MAX:
            with suppress(ValueError, RecursionError):
                parsed = self._replace(bytes_max=self.bytes_max // 2).attributes({"": json.loads(body)}, of_error=False)
                if parsed:
                    saved["json"] = form({"call": parsed[""]})
        return saved


def _traits_of(value: Any, *, has_reader: bool) -> dict[str, bool]:
    """What a stand-in knows of its object beside the attributes."""
    kind = type(value)
    is_in_memory = has_reader or fields.base_of(kind) or issubclass(kind, UserDict | UserList)
    if hasattr(kind, "__len__") and not is_in_memory:  # A lazy collection would run its query.
        return {"is_true": True, "is_sized": True}
    has_items = (has_reader and hasattr(kind, "__getitem__")) or _is_attribute_dict(value)
    return {"is_true": bool(value), "has_items": has_items}


def _is_ordinary_key(key: Any) -> bool:
    """Whether a key can stand in a JSON object. The key `$` marks the values that JSON lacks."""
    return type(key) is str and key != "$"


def _has_all_fields(saved: Mapping[str, Any], own: Mapping[str, Any]) -> bool:
    """Whether all fields of an object are saved, apart from internal ones that begin with two underscores."""
    return all(name in saved or name.startswith("__") for name in own)


def _hidden_names(values: Mapping[Any, Any], *, of_error: bool) -> set[Any]:
    """The names of those attributes or items that are never saved, not even as numbers, or if the class lists them."""
    string_names = [name for name in values if type(name) is str]
    hidden = {name for name in string_names if _SENT_BODY.search(name)}
    if values.get("hide_parameters") is True:  # SQLAlchemy
        hidden.add("params")
    method = values.get("method")
    has_method = issubclass(type(method), str) and str.upper(values["method"]) in HTTPMethod.__members__
    has_status = any(name in values for name in ("status", "status_code", "statusCode"))
    if has_method and not has_status and not of_error:
        hidden.update(name for name in values if name not in _OF_REQUEST)
    return hidden


def _check_stand_in(kind: type, *, has_reader: bool) -> None:
    """Raise `TypeError` if no object with the same attributes can replace an instance, as for code in C."""
    has_slots = any(getattr(kind, name, None) for name in ("__slots__", "__struct_fields__"))
    has_fields = has_reader or has_slots or kind.__dictoffset__ != 0
    if not has_fields or issubclass(kind, _WITHOUT_STAND_IN) or _is_lazy_object(kind):
        raise TypeError("the value has no stand-in")


def _is_whole(saved: Any) -> bool:
    """Whether this JSON has no placeholder, no stand-in and no error. Their live values must not be converted."""
    if isinstance(saved, dict):
        is_partial = saved in UNSAVED or saved.get("$") in {"object", "headers", "error"} or saved.get("missing")
        return not is_partial and all(map(_is_whole, saved.values()))
    return not isinstance(saved, list) or all(map(_is_whole, saved))


def _is_attribute_dict(value: Any) -> bool:
    """Whether the items of a dict are also its attributes, after `self.__dict__ = self`."""
    return issubclass(type(value), dict) and type(value).__dictoffset__ != 0 and vars(value) is value


def _is_lazy_text(kind: type) -> bool:
    """Whether a class is that of Django's texts that are translated when they are used."""
    return kind.__module__ == "django.utils.functional" and not _is_lazy_object(kind)


def _is_lazy_object(kind: type) -> bool:
    """Whether any use of an instance would load its value, as for Django's `request.user`."""
    return "django.utils.functional:LazyObject" in fields.names_of_classes(kind)


def _loaded_name(kind: type) -> str:
    if class_in_module(name_of(kind)) is not kind:
        raise TypeError("a replay would not find the class")
    return name_of(kind)


def _named(value: Any) -> dict[str, Any]:
    """The JSON of a class, or of a member of an enum."""
    if isinstance(value, type):
        return form({"type": _loaded_name(value)})
    with suppress(TypeError, ValueError, msgspec.DecodeError):
        return _converted(value)
    return form({"enum": _loaded_name(type(value)), "member": value.name})


def _has_changed(value: Any, rebuilt: Any) -> bool:
    """Whether a value has come back from JSON with another class, value or `repr`."""
    if type(rebuilt) is not type(value) or rebuilt != value:
        return True
    if isinstance(value, date | time):  # Its zone becomes an offset, which changes the `repr`.
        return False
    return repr(rebuilt) != repr(value)


def _converted(value: Any) -> dict[str, Any]:
    """The JSON of a value that the conversion of task arguments brings back. It is tried out here."""
    name, plain = _loaded_name(type(value)), msgspec.json.decode(encode(value))
    rebuilt = decode_as(plain, type(value))
    if _has_changed(value, rebuilt):
        raise ValueError("the value would change if it were stored as JSON")
    return {"$": "value", "class": name, "value": plain}
