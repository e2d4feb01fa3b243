"""Reads request bodies and decodes them into schemas. Refusals name the offending field with a JSON pointer.

It reads no more than the size limit and accepts only UTF-8 JSON. Types are strict: a number is not a string, `true` is
not 1, and unknown fields are errors; `spellings` has the exceptions. Payloads and results keep the bytes that the
client sent; they are only checked to be valid JSON of limited nesting depth.
"""

import re
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from typing import Any, Final

import msgspec
from gunicorn.http.errors import ParseException
from msgspec import inspect

from cqueue.errors import Refused
from cqueue.server.node.spool import PIECE_BYTES, SMALL_BYTES, SpooledParts
from cqueue.server.web.http import long_lists, permits
from cqueue.server.web.http.connection import CLIENT
from cqueue.server.web.http.spellings import respell
from cqueue.text import hints
from cqueue.text.decoding import NESTING_LEVELS_MAX, UnreadableText, is_deeper_than, to_utf8, why_not_json

SHALLOW_BYTES: Final = NESTING_LEVELS_MAX * 2
"""Each level takes two bytes, so values of at most this size cannot be nested too deeply and need no check."""

BODY: Final = "cqueue.body"
"""Key in the WSGI environment for the body, once it is read and its size and type are checked."""
RECEIVED: Final = "cqueue.received"
"""Key in the WSGI environment for the spooled pieces of a large body that the event loop has received."""


_CONTENT_TYPES: Final = frozenset(("application/json", "application/x-www-form-urlencoded", ""))
"""Content types accepted for JSON bodies. `curl -d` sends the form type by default, and some clients send none.

Browsers send such requests without a preflight; `web.serving.admission` refuses those of pages of other origins.
"""

_PLACE = r"(?: - at (?:`key` in )?`(?P<place>\$(?:\[(?:\d+|\.\.\.)\]|\.\w+)*)`)?"
_UNKNOWN_FIELD: Final = "unknown field"
_UNKNOWN = re.compile(rf"Object contains unknown field `(?P<name>.*?)`{_PLACE}", re.DOTALL)
_MISSING = re.compile(rf"Object missing required field `(?P<name>\w+)`{_PLACE}")
_OTHER = re.compile(rf"(?P<what>.*?){_PLACE}", re.DOTALL)
_STEP = re.compile(r"\[(\d+)\]|\.(\w+)")
_WORDS = {
    "`str`": "a string",
    "`int`": "a whole number",
    "`float`": "a number",
    "`bool`": "a boolean",
    "`object`": "an object",
    "`array`": "an array",
    "`null`": "null",
    "`datetime`": "a time",
}
_WORD = re.compile("|".join(_WORDS))
_NAME_CHARS_MAX = 128


def read(environ: dict[str, Any], bytes_max: int, *, is_json: bool = True) -> bytes:
    """Read the request body, or return b"" if there is none. With `is_json` false, the content type is not checked.

    A large body waits for its permit, which needs a greenlet. `end_permit` has to follow.

    Raises:
        Refused: body_too_large, unsupported_media_type, or invalid_json if the body ends early.
        Unavailable: the process has no memory for a large body at present.
    """
    data: bytes | None = environ.get(BODY)
    if data is not None:
        return data
    content_type = environ.get("CONTENT_TYPE") if is_json else "application/json"
    coding = environ.get("HTTP_CONTENT_ENCODING")
    size = _size_of(
        environ.get("CONTENT_LENGTH"), environ.get("HTTP_TRANSFER_ENCODING"), coding, content_type, bytes_max
    )
    if not size:
        return b""
    try:
        if 0 < size <= SMALL_BYTES and RECEIVED not in environ:
            data = environ["wsgi.input"].read(size)
        else:
            data = _read_with_permit(environ, size, bytes_max)
    except (OSError, ParseException) as error:
        raise Refused(f"the body could not be read: {error}", code="invalid_json") from error
    if len(data) < size:
        raise Refused(f"the body ended after {len(data)} of {size} bytes", code="invalid_json")
    environ[BODY] = data
    return data


def _read_with_permit(environ: dict[str, Any], size: int, bytes_max: int) -> bytes:
    """Receive a body that is large or chunked, and take it from the spool when its permit has begun."""
    if RECEIVED in environ:
        received = SpooledParts()
        for part in environ.pop(RECEIVED):
            received.add(part)
    else:
        received = SpooledParts(_pieces_of(environ["wsgi.input"], bytes_max + 1 if size < 0 else size))
    if received.size > bytes_max:
        raise _too_large(bytes_max)
    if received.size > SMALL_BYTES:
        environ[permits.PERMIT] = permits.of_process.wait(received.size, environ.get(CLIENT))
    return received.read()


def _pieces_of(source: Any, size: int) -> Iterator[bytes]:
    """Read up to `size` bytes."""
    while size > 0 and (data := source.read(min(size, PIECE_BYTES))):
        size -= len(data)
        yield data
        del data  # The client may stall.


def end_permit(environ: dict[str, Any]) -> None:
    """If a request has a permit, end it, and forget the body."""
    if permits.PERMIT in environ:
        environ.pop(permits.PERMIT).end()
        environ.pop(BODY, None)


def is_plain(environ: dict[str, Any], bytes_max: int) -> bool:
    """Whether the headers announce an acceptable JSON body of a known size, so that `read` has nothing to check."""
    length, kind = environ.get("CONTENT_LENGTH"), environ.get("CONTENT_TYPE")
    coding = environ.get("HTTP_CONTENT_ENCODING")
    try:
        return _size_of(length, None, coding, kind, bytes_max) >= 0
    except Refused:
        return False


@lru_cache(maxsize=1024)
def _size_of(
    length: str | None, encoding: str | None, coding: str | None, content_type: str | None, bytes_max: int
) -> int:
    """Check the headers of a body, and return its size, or -1 if it is chunked. Cached, as clients repeat headers."""
    size = int(length) if length else -1 if encoding else 0
    if size > bytes_max:
        raise _too_large(bytes_max)
    if size and coding is not None and coding.strip().lower() not in {"", "identity"}:
        raise Refused(f"the body is compressed ({coding[:100]}): send it uncompressed", code="unsupported_media_type")
    if size and content_type != "application/json":
        _check_content_type(content_type or "")
    return size


def decode[T](decoder: Callable[[bytes], T], data: bytes, shape: Any = None, unknown: str = "") -> T:
    """Decode a whole request body.

    shape: the type of the body, unless `decoder` is the method of a `Decoder`.
    unknown: the hint for an unknown field that resembles no field of that type.

    Raises:
        Refused: invalid_json, or invalid_field with a JSON pointer.
    """
    try:
        if not data.isascii():
            data = to_utf8(data)
        if long_lists.has_many_objects(data):
            _check_lengths(data, _kind_of(decoder, shape))
        try:
            return decoder(data)
        except msgspec.ValidationError:
            whole = _decode_raw(data)
            return decoder(respell(bytes(whole), _kind_of(decoder, shape)))
    except msgspec.ValidationError as error:
        pointer, what = fault_of(str(error))
        if what == _UNKNOWN_FIELD:
            *steps, name = pointer.split("/")[1:]
            known = _fields_at(_kind_of(decoder, shape), steps)
            what += hints.for_option(name, known, is_about_tasks=False) or unknown
        raise invalid_field(pointer, what) from error
    except msgspec.DecodeError as error:
        raise Refused(f"the body {why_not_json(data, error)}", code="invalid_json") from error
    except UnreadableText as error:
        raise Refused(f"the body {error}", code="invalid_json") from error
    except RecursionError as error:
        raise _nested_too_deeply(None) from error


_type_info: Final = cache(inspect.type_info)
_decode_raw: Final = msgspec.json.Decoder(msgspec.Raw).decode


def _kind_of(decoder: Callable[[bytes], object], shape: Any) -> inspect.Type:
    return _type_info(shape or getattr(getattr(decoder, "__self__", None), "type", Any))


def _check_lengths(data: bytes, kind: inspect.Type) -> None:
    too_long = next(long_lists.find(bytes(_decode_raw(data)), kind), None)
    if too_long is not None:
        pointer, most = too_long
        raise invalid_field(pointer, f"expected an array of length <= {most}")


def _fields_at(kind: inspect.Type, steps: list[str]) -> list[str]:
    """The fields that an object may have, at the end of these steps of a JSON pointer."""
    match kind:
        case inspect.Metadata():
            return _fields_at(kind.type, steps)
        case inspect.UnionType():
            return [name for each in kind.types for name in _fields_at(each, steps)]
        case inspect.ListType():
            return _fields_at(kind.item_type, steps[1:])
        case inspect.StructType():
            fields = {field.encode_name: field.type for field in kind.fields}
            return _fields_at(fields.get(steps[0], inspect.AnyType()), steps[1:]) if steps else list(fields)
    return []


def check_nesting(value: bytes, pointer: str, name: str) -> None:
    """Refuse `value`, the valid JSON of field `name` in the object at `pointer`, if it is nested too deeply."""
    if is_deeper_than(NESTING_LEVELS_MAX, value):
        raise _nested_too_deeply(f"{pointer}/{name}")


def invalid_field(pointer: str, what: str) -> Refused:
    """Build the error for the invalid field at the JSON pointer `pointer`. `what` describes the fault."""
    return Refused(f"{pointer or 'the body'}: {what}", code="invalid_field", pointer=pointer)


def fault_of(message: str) -> tuple[str, str]:
    """Split msgspec's error message into a JSON pointer and a description of the fault."""
    # msgspec puts both into one sentence; these are its forms.
    if match := _UNKNOWN.fullmatch(message):
        return f"{_pointer(match['place'])}/{step(match['name'])}", _UNKNOWN_FIELD
    if match := _MISSING.fullmatch(message):
        return f"{_pointer(match['place'])}/{match['name']}", "the field is required"
    match = _OTHER.fullmatch(message)
    place, what = (match["place"], match["what"]) if match else (None, message)
    what = _WORD.sub(lambda word: _WORDS[word[0]], what)
    what = what.replace("with a timezone component", "with a time zone, such as Z or +02:00 at its end")
    return _pointer(place), what[:1].lower() + what[1:]


def step(name: str) -> str:
    """Escape `name` as one segment of a JSON pointer. Very long names are truncated."""
    if len(name) > _NAME_CHARS_MAX:
        name = name[:_NAME_CHARS_MAX] + "..."
    return name.replace("~", "~0").replace("/", "~1")


def _pointer(place: str | None) -> str:
    """Convert msgspec's path of a field to a JSON pointer: `$.jobs[3].id` becomes `/jobs/3/id`.

    The whole body has the empty pointer, and an entry of a map has the pointer of the map.
    """
    steps = _STEP.findall(place or "")
    return "".join(f"/{index or name}" for index, name in steps)


def _nested_too_deeply(pointer: str | None) -> Refused:
    return Refused(
        f"{pointer or 'the body'}: nested too deeply; the limit is {NESTING_LEVELS_MAX} levels of arrays and objects",
        code="invalid_json",
        pointer=pointer,
    )


def _too_large(bytes_max: int) -> Refused:
    return Refused(f"the body is larger than {bytes_max} bytes", code="body_too_large")


def _check_content_type(value: str) -> None:
    kind, _, parameters = value.partition(";")
    kind = kind.strip().lower()
    if kind not in _CONTENT_TYPES:
        what = f"the body has the unsupported type {kind[:100]!r}; send JSON with Content-Type: application/json"
        raise Refused(what, code="unsupported_media_type")
    charset = parameters.replace(" ", "").replace('"', "").lower()
    if charset and charset != "charset=utf-8":
        raise Refused(
            "the body must be UTF-8: send Content-Type: application/json with charset=utf-8 or no parameter",
            code="unsupported_media_type",
        )
