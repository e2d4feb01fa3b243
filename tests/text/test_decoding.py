"""Text from editors, shells and chats: what is decoded, and which cause the errors name."""

from __future__ import annotations

import msgspec
import pytest

from cqueue.text.decoding import UnreadableText, parse_json, parse_toml, to_text, to_utf8

TEXT = '{"type":"Grüße"}'


def why(read: object, data: bytes) -> str:
    """The message of the error that `read` raises for `data`."""
    with pytest.raises(UnreadableText) as refused:
        read(data)  # type: ignore[operator]
    return str(refused.value)


def test_a_byte_order_mark_is_removed() -> None:
    """Some Windows editors write one before UTF-8."""
    data = TEXT.encode("utf-8-sig")
    assert to_text(data) == TEXT
    assert to_utf8(data) == TEXT.encode()
    assert parse_json(data) == {"type": "Grüße"}
    assert parse_toml(b"\xef\xbb\xbfport = 1\r\n") == {"port": 1}


@pytest.mark.parametrize("read", [to_text, to_utf8, parse_json, parse_toml])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be"])
def test_the_error_for_utf_16_or_utf_32_names_the_encoding(read: object, encoding: str, wording) -> None:
    """With and without a byte order mark."""
    sentence = why(read, TEXT.encode(encoding))
    assert encoding[:6].upper() in sentence
    assert sentence == wording


def test_the_error_for_a_code_page_has_the_position_of_the_first_invalid_byte(wording) -> None:
    """It suggests common code pages, as the bytes do not identify theirs."""
    sentence = why(to_text, TEXT.encode("windows-1252"))
    assert sentence == wording
    assert "Windows-1252" in sentence


@pytest.mark.parametrize(
    "data",
    [
        b"// a job\n{}",
        b'{"a":1 /* one */}',
        b'{"a":1, # one\n"b":2}',
        b"{} // a job",
        b'{"a":NaN}',
        b'{"a":[-Infinity]}',
        b"```json\n{}\n```",
        b"{}\n```",
        b"{'a':1}",
        b"'{a:1}'",
        b'{"a":1}\r{"a":2}\r',
        b'{"a":1}\n{"a":2}\n',
        b'{"a":"http://example.org" "b"}',
        b'{"a":',
        b"",
    ],
)
def test_the_error_for_invalid_json_names_the_cause(data: bytes, wording) -> None:
    """And the position, where it is known."""
    assert why(parse_json, data) == wording


def test_json_of_the_wrong_type_raises_the_error_of_its_decoder() -> None:
    """That error names the wrong field."""
    with pytest.raises(msgspec.ValidationError):
        parse_json(b"[1]", msgspec.json.Decoder(dict[str, int]).decode)


@pytest.mark.parametrize("data", [b"port = 1\rworkers = 2\r", b"```toml\nport = 1\n```", b"port = \n"])
def test_the_error_for_invalid_toml_names_the_cause(data: bytes, wording) -> None:
    """Worded as for JSON where the cause is the same."""
    assert why(parse_toml, data) == wording
