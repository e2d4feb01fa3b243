"""Reads the JSON that a consumer has stored as the error of a step. Source: docs/reference/api/jobs.md#errors-of-steps.

The groups of failures store `StepError.line`, so changing that line needs a rule.
"""

from typing import Final, NamedTuple

import msgspec
from msgspec import Raw, Struct, field

from cqueue.server.core.types.jobs import Amount
from cqueue.text.error_lines import LINE_CHARS_MAX, first_line, last_line

_ENVELOPE: Final = "$cqueue:"
_DELAYS: Final = ("in_seconds", "inSeconds")
"""The attribute of cqueue's exception `Retry` with which a step chooses its delay, in Python and in JavaScript."""


class StepError(NamedTuple):
    """The line that names an error, the tries that its worker has counted, and whether the step only polls."""

    line: str
    tries: int = 0
    is_poll: bool = False


class _Record(Struct):
    message: str = ""
    kind: str = field(name="class", default="")
    name: str = ""
    tries: Amount = 0
    attributes: dict[str, Raw] = {}


_decode: Final = msgspec.json.Decoder(_Record | str).decode


def read_step_error(value: bytes) -> StepError:
    """Read any JSON value. The line is the same as if the error had ended an attempt, so that both share a group."""
    try:
        record = _decode(value)
    except msgspec.DecodeError, UnicodeDecodeError:
        record = _Record()
    if isinstance(record, str):
        is_encoded = record.startswith(_ENVELOPE)
        return StepError(last_line(f"error: {record.split(':', 2)[1]}" if is_encoded else record))
    kind = record.name or record.kind.removeprefix("builtins:").removeprefix("__main__:").replace(":", ".")
    text = ": ".join(filter(None, (kind, record.message)))
    text = text or value[:LINE_CHARS_MAX].decode(errors="ignore").replace("\n", " ")
    is_poll = any(bytes(record.attributes.get(name, b"null")) not in {b"null", b"0", b"0.0"} for name in _DELAYS)
    return StepError(first_line(text), record.tries, is_poll)
