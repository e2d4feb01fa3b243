"""Finds a list that is longer than its schema allows, before its items are decoded.

msgspec checks the length of a list only after it has decoded all items. An empty job has three bytes in a request and
250 in memory, so a request of 900 kB would take 75 MiB before it is refused.
"""

from collections.abc import Iterator
from functools import cache
from typing import Any, Final

import msgspec
from msgspec import Raw, inspect
from msgspec.structs import astuple

OBJECTS_MAX: Final = 40_000
"""JSON with at most so many objects is decoded without a check, because they take at most 10 MB."""
_SMALL_BYTES: Final = OBJECTS_MAX * len("{},")

_decode_members: Final = msgspec.json.Decoder(dict[str, Raw]).decode


def has_many_objects(data: bytes) -> bool:
    """Whether the JSON may have more than `OBJECTS_MAX` objects."""
    if len(data) <= _SMALL_BYTES:
        return False
    without_braces = data.replace(b"{", b"", OBJECTS_MAX + 1)  # ten times as fast as `count`
    return len(data) - len(without_braces) > OBJECTS_MAX


def find(data: bytes, kind: inspect.Type, pointer: str = "") -> Iterator[tuple[str, int]]:
    """Yield the JSON pointer and the limit of each list that is too long. `data` is one valid JSON value."""
    match kind, data[:1]:
        case inspect.Metadata(type=inner), _:
            yield from find(data, inner, pointer)
        case inspect.UnionType(types=choices), _:
            for choice in choices:
                yield from find(data, choice, pointer)
        case inspect.ListType(item_type=inner, max_length=int(most)), b"[":
            items = items_within(data, most)
            if items is None:
                yield pointer, most
            for position, item in enumerate(items or ()):
                yield from _find_in_large(item, inner, f"{pointer}/{position}")
        case inspect.StructType(fields=fields), b"{":
            members = _decode_members(data)
            for field in fields:
                if field.encode_name in members:
                    yield from _find_in_large(members[field.encode_name], field.type, f"{pointer}/{field.encode_name}")


def _find_in_large(value: Raw, kind: inspect.Type, pointer: str) -> Iterator[tuple[str, int]]:
    if len(value) > _SMALL_BYTES:
        yield from find(bytes(value), kind, pointer)


def items_within(data: bytes, most: int) -> list[Raw] | None:
    """The items of a JSON array, or None as soon as there are more than `most`."""
    try:
        items = astuple(_bounded_decoder(most).decode(data))
    except msgspec.ValidationError:
        return None
    return list(filter(None, items))


@cache
def _bounded_decoder(most: int) -> msgspec.json.Decoder[Any]:
    """Unlike a list, a struct that is written as an array is refused at its first extra item."""
    fields = [(f"item_{position}", Raw, Raw()) for position in range(most)]
    return msgspec.json.Decoder(msgspec.defstruct("Items", fields, array_like=True, forbid_unknown_fields=True))
