"""Rewrites the spellings of ordinary JSON encoders into those that a schema accepts.

Encoders write `null` for a field that is not set, `60.0` for a whole number, and in PHP `[]` for an empty object.
A body is rewritten only after its decoder has refused it, so other bodies cost nothing. Payloads keep their bytes.
"""

from collections.abc import Collection
from functools import cache
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct, inspect

_EXACT_MAX: Final = 2**53
"""From here on, a float may have been rounded, and so may be the id of another job."""
_decode_items: Final = msgspec.json.Decoder(list[Raw]).decode
_decode_members: Final = msgspec.json.Decoder(dict[str, Raw]).decode


class NullableBody(Struct, forbid_unknown_fields=True, gc=False):
    """A request in which a field that is null counts as omitted.

    Filters and updates do not derive from this class, because there an omitted field selects or changes more jobs.
    """

    @classmethod
    def refuses_null(cls, _given: Collection[str]) -> Collection[str]:
        """The fields that must not be null, in a request whose `_given` fields have values."""
        return ()


def respell(data: bytes, kind: inspect.Type, *, drops_null: bool = True) -> bytes:
    """Return the JSON `data` in the spelling of the type `kind`. A value that cannot fit the type stays as it is."""
    match kind, data[:1]:
        case inspect.Metadata(type=inner), _:
            return respell(data, inner, drops_null=drops_null)
        case inspect.UnionType(types=choices), _:
            for choice in choices:
                data = respell(data, choice, drops_null=drops_null)
        case inspect.IntType(), first if first in b"-0123456789":
            number = float(data)
            if number.is_integer() and abs(number) < _EXACT_MAX:
                return b"%d" % number
        case inspect.ListType(item_type=inner, max_length=most), b"[":
            items = _decode_items(data)
            if most is None or len(items) <= most:
                return b"[%b]" % b",".join([respell(bytes(item), inner, drops_null=drops_null) for item in items])
        case inspect.StructType() | inspect.DictType(), b"[" if not data[1:-1].strip():
            return b"{}"
        case inspect.StructType() | inspect.DictType() as owner, b"{":
            return _respell_object(data, owner, drops_null=drops_null)
    return data


def _respell_object(data: bytes, kind: inspect.StructType | inspect.DictType, *, drops_null: bool) -> bytes:
    members = _decode_members(data)
    given = {name for name, value in members.items() if bytes(value) != b"null"}
    if isinstance(kind, inspect.DictType):
        kinds = dict.fromkeys(members, kind.value_type)
        optional = set() if _is_any(kind.value_type) else set(members)
    else:
        kinds = _kinds_of(kind.cls)
        optional = nullable_fields(kind.cls, given)
    if not drops_null:
        optional = set()
    kept = {}
    for name, value in members.items():
        if name in given and name in kinds:
            kept[name] = Raw(respell(bytes(value), kinds[name], drops_null=name in optional))
        elif name not in optional:
            kept[name] = value
    return msgspec.json.encode(kept)


def nullable_fields(body: type[Struct], given: Collection[str]) -> set[str]:
    """The fields of `body` in which null counts as omitted, if the `given` fields have values."""
    if not issubclass(body, NullableBody):
        return set()
    return _typed_fields(body).difference(body.refuses_null(given))


@cache
def _typed_fields(body: Any) -> set[str]:
    return {name for name, kind in _kinds_of(body).items() if not _is_any(kind)}


@cache
def _kinds_of(body: Any) -> dict[str, inspect.Type]:
    struct: Any = inspect.type_info(body)
    return {field.encode_name: field.type for field in struct.fields}


def _is_any(kind: inspect.Type) -> bool:
    """Whether the type takes any JSON value, as a payload does. There, null is a value like any other."""
    if isinstance(kind, inspect.Metadata):
        return _is_any(kind.type)
    return isinstance(kind, inspect.RawType)
