"""Makes digests of the data in `ctx.deps`, to notice a tool's changes, which a replay would lose.

Clients, connections and attributes that start with an underscore are no data. The values themselves are not stored,
because `deps` often hold credentials.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Final
from uuid import UUID

from pydantic import BaseModel

from cqueue.pydantic_ai.runs import digest_of

DEPTH_MAX: Final = 20
"""Changes of data that is nested more deeply are not noticed."""
_SCALARS: Final = (str, bytes, int, float, Decimal, date, time, timedelta, UUID, Enum, type(None))
_COLLECTIONS: Final = (dict, list, tuple, set, frozenset)


def digests_of(deps: object) -> dict[str, str]:
    """A digest of each field, under a name such as `ctx.deps.cart`. A collection counts as one field."""
    if isinstance(deps, _SCALARS):
        return {}
    if isinstance(deps, _COLLECTIONS):
        return {"ctx.deps": digest_of(_text_of(deps, set(), 0))}
    return {f"ctx.deps.{name}": digest_of(_text_of(value, set(), 0)) for name, value in _fields_of(deps).items()}


def _fields_of(value: object) -> dict[str, object]:
    names = [*getattr(value, "__dict__", ()), *getattr(type(value), "__dataclass_fields__", ())]
    return {name: getattr(value, name, None) for name in names if not name.startswith("_")}


def _text_of(value: object, seen: set[int], depth: int) -> str:
    """The same text for the same data, in any process. Collections are copied, because other tools may change them."""
    if isinstance(value, _SCALARS):
        return repr(value)
    if id(value) in seen or depth > DEPTH_MAX:
        return "..."
    seen.add(id(value))
    if isinstance(value, BaseModel) or is_dataclass(type(value)):
        value = _fields_of(value)
    if not isinstance(value, _COLLECTIONS):
        return type(value).__name__
    if isinstance(value, Mapping):
        entries = [(key, each) for key, each in list(value.items()) if not _is_private(key)]
        texts = [f"{_text_of(key, seen, depth + 1)}: {_text_of(each, seen, depth + 1)}" for key, each in entries]
    else:
        texts = [_text_of(each, seen, depth + 1) for each in list(value)]
    if not isinstance(value, list | tuple):
        texts.sort()
    return f"[{', '.join(texts)}]"


def _is_private(key: object) -> bool:
    return isinstance(key, str) and key.startswith("_")
