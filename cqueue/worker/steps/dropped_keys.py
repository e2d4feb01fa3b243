"""Keeps the keys of dropped credentials beside the values of an error record, where version 1.5 ignores them.

A worker of that version then reads a plain dict without the credentials, as in its own records. While a record is made
or rebuilt, such a dict has its `Positions` under the key `$`. In the stored record, they are under the number of the
dict among all JSON objects of the values. A number is shorter than a path, so the record stays within its limit.
"""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from typing import Any

Positions = dict[str, int]
"""The dropped keys of one dict, each with its index among all keys of the live dict."""


def take_out(values: Any) -> dict[str, Positions]:
    """Remove the positions from the dicts within this JSON, and return them by the numbers of the dicts."""
    numbered = enumerate(_objects_in(values))
    return {str(number): each.pop("$") for number, each in numbered if type(each.get("$")) is dict}


def put_back(values: Any, dropped: dict[str, Positions]) -> Any:
    """A copy of the JSON as it was before `take_out`."""
    values = deepcopy(values)
    for number, each in enumerate(list(_objects_in(values))):
        if str(number) in dropped:
            each["$"] = dropped[str(number)]
    return values


def in_order(items: dict[str, Any], positions: Positions) -> dict[str, Any]:
    """The items of a dict, with None for each dropped key, at its place."""
    pairs = list(items.items())
    for key in sorted(positions, key=positions.__getitem__):
        pairs.insert(positions[key], (key, None))
    return dict(pairs)


def _objects_in(value: Any) -> Iterator[dict[str, Any]]:
    """Yield each JSON object before its parts, in an order that does not depend on the order of the keys."""
    if type(value) is dict:
        yield value
        value = [value[key] for key in sorted(value)]
    if type(value) is list:
        for each in value:
            yield from _objects_in(each)
