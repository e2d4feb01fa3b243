"""The service model of SQS in botocore: operations, their parameters and results, errors and limits.

`make sqs` installs two. The current one is that of the JSON protocol. The last one of the query protocol also has the
names in forms and XML, and the codes and statuses of errors. They have the same operations.
"""

from __future__ import annotations

import gzip
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

SDKS: Final = Path(__file__).parents[5] / ".sdks"
EVERY: Final = object()
"""A value with every member."""
_MARKUP: Final = re.compile(r"<[^>]+>")
_RANGE: Final = re.compile(r"Val(?:id values|ues? range)(?: is|:) (\d+) to (\d+)")
_MOST: Final = re.compile(r"(?:up to|length of \w+ is|limit is|maximum value for [\w ]+ is) (\d+)")
_OF_ATTRIBUTES: Final = re.compile(
    r"(\w+) \u2013 [^\u2013]*?[Aa]n integer[^\u2013]*? (\d[\d,]*)[^\u2013]*? (?:to|and) (\d[\d,]*)"
)


class ServiceModel:
    """A service model, without any operation if it is not installed. environment: a folder in `.sdks`."""

    def __init__(self, environment: str) -> None:
        files = [*(SDKS / environment).glob("lib/python*/site-packages/botocore/data/sqs/*/service-2.json*")]
        data = files[0].read_bytes() if files else b'{"metadata": {}, "operations": {}, "shapes": {}}'
        model = json.loads(gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data)
        self.metadata, self.operations, self.shapes = model["metadata"], model["operations"], model["shapes"]
        self.errors = {name: shape for name, shape in self.shapes.items() if shape.get("exception")}

    def shape_of(self, operation: str, part: str) -> str:
        """The name of a shape. part: `input`, or `output`, which some operations do not have: ""."""
        shape: str = self.operations[operation].get(part, {"shape": ""})["shape"]
        return shape

    def members(self, shape: str, value: Any = EVERY, prefix: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
        """The members that a value of this shape has, and those in them, such as `Entries` and `Entries.Id`."""
        details = self.shapes.get(shape, {"type": "none"})
        if details["type"] == "structure":
            for name, member in details["members"].items():
                if value is EVERY or (isinstance(value, dict) and name in value):
                    yield prefix + name, member
                    inner = EVERY if value is EVERY else value[name]
                    yield from self.members(member["shape"], inner, f"{prefix}{name}.")
        elif details["type"] in {"list", "map"}:
            inner = details["member" if details["type"] == "list" else "value"]["shape"]
            values = value.values() if isinstance(value, dict) else value if isinstance(value, list) else [value]
            for each in values:
                yield from self.members(inner, each, prefix)

    def limits(self, operation: str) -> Iterator[tuple[str, int, int]]:
        """The limits that the descriptions of parameters name: of numbers, and of the length of text."""
        for path, member in self.members(self.shape_of(operation, "input")):
            text = _text_of(member)
            if self.shapes[member["shape"]]["type"] in {"integer", "string"}:
                if (found := _RANGE.search(text)) is not None:
                    yield path, int(found[1]), int(found[2])
                elif (found := _MOST.search(text)) is not None:
                    yield path, 1, int(found[1])

    def limits_of_attributes(self) -> Iterator[tuple[str, int, int]]:
        """The limits of attributes of queues."""
        members = dict(self.members("SetQueueAttributesRequest"))
        for name, least, most in _OF_ATTRIBUTES.findall(_text_of(members.get("Attributes", {}))):
            yield name, int(least.replace(",", "")), int(most.replace(",", ""))


def _text_of(member: dict[str, Any]) -> str:
    """The description of a member, without markup."""
    return " ".join(_MARKUP.sub(" ", member.get("documentation", "")).split())


CURRENT: Final = ServiceModel("sqs")
QUERY: Final = ServiceModel("sqs-query")

# -- what tests have used --------------------------------------------------------------------------------

_used: Final[set[str]] = set()


def record(operation: str, parameters: Any = None, result: Any = None, errors: tuple[str, ...] = ()) -> None:
    """Note what a call used: its parameters, and those of its result or the names of its error."""
    _used.add(operation)
    for part, value in (("input", parameters), ("output", result)):
        if value is not None:
            _used.update(
                f"{operation} {part} {path}" for path, _ in CURRENT.members(CURRENT.shape_of(operation, part), value)
            )
    _used.update(errors)


def coverage() -> str:
    """How much of the current model the calls so far have used."""
    members = {
        f"{operation} {part} {path}"
        for operation in CURRENT.operations
        for part in ("input", "output")
        for path, _ in CURRENT.members(CURRENT.shape_of(operation, part))
    }
    parts = {"operations": {*CURRENT.operations}, "members": members, "errors": {*CURRENT.errors}}
    return ", ".join(f"{len(names & _used)} of {len(names)} {part}" for part, names in parts.items())
