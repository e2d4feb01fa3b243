"""Decodes text from people and programs: UTF-8 with or without a byte order mark, as JSON or TOML.

Errors name the cause, such as another encoding or a comment in JSON. The cause is determined only after a parser has
failed. This module handles bytes; it does not know files or HTTP.
"""

import codecs
import re
import tomllib
from collections.abc import Callable
from itertools import accumulate
from typing import Any, Final

import msgspec

_ENCODINGS: Final = {
    # UTF-32 first: its little-endian mark starts with that of UTF-16.
    codecs.BOM_UTF32_LE: "UTF-32",
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}
"""Encodings by byte order mark."""
_ZEROS_OF_UTF32: Final = 3
"""Zero bytes among the four bytes of an ASCII character."""
_FENCE: Final = b"```"
_FENCED: Final = f"the text is in a Markdown code fence: remove the lines with {_FENCE.decode()}"
_OLD_MAC: Final = "the lines end with CR alone, as on old Macs: save the file with LF line endings"
_UNQUOTED_OBJECT: Final = re.compile(rb"'?\{\s*\w+\s*:")
_LOST_QUOTES: Final = (
    "its names need double quotes. If you have typed these, a shell has removed them, as those of Windows do: put the"
    " JSON into a file, and send that, as with curl -d @FILE"
)
_JSON_CAUSES: Final = (
    ((b"//", b"/*", b"#"), "JSON does not allow comments"),
    ((b"NaN", b"Infinity"), "JSON does not allow NaN or Infinity: send null or a string"),
    ((b"'",), "JSON requires double quotes, not single quotes"),
    ((_FENCE,), _FENCED),
)
"""Common mistakes in JSON: the texts that may stand where the parser stopped, and the explanation for them."""
_MALFORMED: Final = re.compile(r"JSON is malformed: (?P<what>.*) \(byte (?P<at>\d+)\)")
_LONE_SURROGATE: Final = re.compile(
    rb"\\u[dD][89aAbB][0-9a-fA-F]{2}(?!\\u[dD][c-fC-F])|(?<!\\u[dD][89aAbB][0-9a-fA-F]{2})\\u[dD][c-fC-F]"
)
NESTING_LEVELS_MAX: Final = 128
"""Levels of arrays and objects in one payload or result: few enough for every JSON parser to read it back."""
_LEVEL_CHANGES: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
"""Turns each bracket into 1 or -1, as a signed byte."""
_NEITHER_BRACKET_NOR_QUOTE: Final = bytes(set(range(256)).difference(b'[{]}"'))


class UnreadableText(ValueError):
    """The text cannot be decoded. The message continues a sentence that names the text: "is not UTF-8 (byte 12)"."""


def to_text(data: bytes) -> str:
    """Decode `data`, and remove a byte order mark. Raises `UnreadableText` if it is not UTF-8."""
    try:
        text = data.decode()
    except UnicodeDecodeError as error:
        hint = "the text may be Windows-1252 or Latin-1; save or send it as UTF-8"
        raise UnreadableText(_why_not_utf8(data) or f"is not UTF-8 (byte {error.start}): {hint}") from error
    if "\0" in text[:4]:
        raise UnreadableText(_why_not_utf8(data))
    return text.removeprefix("\ufeff")


def to_utf8(data: bytes) -> bytes:
    """Remove a byte order mark from `data`. Raises `UnreadableText` if it is not UTF-8."""
    to_text(data)
    return data.removeprefix(codecs.BOM_UTF8)


def parse_json[T](data: bytes, decode: Callable[[bytes], T] = msgspec.json.decode) -> T:
    """Decode `data` with `decode`, a decoder of msgspec.

    Raises:
        UnreadableText: `data` is not JSON in UTF-8.
        msgspec.ValidationError: `data` is JSON, but does not match the decoder's type.
    """
    data = to_utf8(data)
    try:
        return decode(data)
    except msgspec.ValidationError:
        raise
    except msgspec.DecodeError as error:
        raise UnreadableText(why_not_json(data, error)) from error


def parse_toml(data: bytes) -> dict[str, Any]:
    """Decode a TOML document. Raises `UnreadableText` if `data` is not valid TOML in UTF-8."""
    text = to_text(data)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        cause = str(error)
        if data.lstrip().startswith(_FENCE):
            cause = _FENCED
        elif _has_old_mac_lines(data):
            cause = _OLD_MAC
        raise UnreadableText(f"is not TOML: {cause}") from error


def why_not_json(data: bytes, error: msgspec.DecodeError) -> str:
    """Explain why msgspec rejected `data` with `error`, as the end of a sentence: "is not JSON: ..."."""
    other_encoding = _why_not_utf8(data)
    if other_encoding is not None:
        return other_encoding
    if _LONE_SURROGATE.search(data):
        return r"is not JSON: a \u escape is one half of a surrogate pair, and the other half is missing"
    if _has_lost_quotes(data):
        return f"is not JSON: {_LOST_QUOTES}"
    return _why_malformed(data, error)


def _why_malformed(data: bytes, error: msgspec.DecodeError) -> str:
    """Explain the place at which msgspec has stopped."""
    match = _MALFORMED.fullmatch(str(error))
    if match is None:
        return f"is not JSON: {'it ends too early' if 'truncated' in str(error) else error}"
    at, what = int(match["at"]), match["what"]
    if what == "trailing characters":
        at -= 1  # msgspec reports the byte after the first one
        if _has_old_mac_lines(data):
            return f"is not JSON: {_OLD_MAC}"
    for beginnings, cause in _JSON_CAUSES:
        if data.startswith(beginnings, at):
            return f"is not JSON: {cause} (byte {at})"
    return f"is not JSON: {what} (byte {at})"


def _has_lost_quotes(data: bytes) -> bool:
    """Whether a text is an object without any double quotes, as cmd.exe and PowerShell 5 pass `'{"a": 1}'` on."""
    return b'"' not in data and _UNQUOTED_OBJECT.match(data) is not None


def _why_not_utf8(data: bytes) -> str | None:
    """Return an error message if a byte order mark or zero bytes show UTF-16 or UTF-32 (RFC 4627, 3), else None."""
    encoding = next((name for mark, name in _ENCODINGS.items() if data.startswith(mark)), None)
    if encoding is None:
        zeros = data[:4].count(0)
        if not zeros:
            return None
        encoding = "UTF-32" if zeros == _ZEROS_OF_UTF32 else "UTF-16"
    return f"is {encoding}: save or send it as UTF-8"


def _has_old_mac_lines(data: bytes) -> bool:
    return b"\r" in data and b"\n" not in data


def is_deeper_than(levels: int, value: bytes) -> bool:
    """Whether valid JSON has more than this many levels of arrays and objects."""
    if len(value) <= levels:
        return False
    end = max(value.rfind(b"["), value.rfind(b"{")) + 1  # skips a long text much faster than `count` does
    value = value[:end]
    marks = value.translate(_LEVEL_CHANGES, _NEITHER_BRACKET_NOR_QUOTE)
    if marks.count(1) <= levels:
        return False
    if b"\\" in value:
        value = value.replace(b"\\\\", b"").replace(b'\\"', b"")  # Each quote that is left begins or ends a string.
        marks = value.translate(_LEVEL_CHANGES, _NEITHER_BRACKET_NOR_QUOTE)
    changes = marks.translate(None, b'"')
    if len(changes) + 2 * marks.count(b'""') < len(marks):  # A string has a bracket.
        changes = b"".join(marks.replace(b'""', b"").split(b'"')[::2])
    changes = changes.replace(b"\xff\x01", b"")  # One container that follows another adds no level.
    return max(accumulate(memoryview(changes).cast("b"), initial=0)) > levels
