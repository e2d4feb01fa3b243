"""Shortens an error that repeats an earlier error of its job, so that the retries of an outage take little memory."""

import re
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.memory.job_memory import is_error, tail
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Details
from cqueue.text.error_lines import last_line

_ADDRESS: Final = re.compile(r"0x(?:(?<= at 0x)[0-9a-fA-F]+|[0-9a-fA-F]{9,16}\b)|@[0-9a-f]{6,8}(?![\w.-])", re.ASCII)
"""The address of an object, as Python, Go, Ruby and Java print it. Error codes such as 0x80070005 are no addresses."""
_CUT: Final = re.compile(r"…[0-9a-fA-Fx]*")
"""The start of a text that was cut, which may have the rest of an address."""
_ENVELOPE: Final = "$cqueue:"
"""Marks an encoded error, whose end has the encoded main line. Source: docs/contributing/encoded-values.md."""


def shorten_if_repeated(details: Details, whole: str) -> int:
    """Keep only the main line of a job's last error, if an earlier error is the same. Returns the growth of `size`.

    whole: the text of the last error before its start was cut off, because the main line may be there.
    """
    changes = details.changes
    with_text = {at: change.error for at, change in enumerate(changes) if change.error}
    texts = {at: text for at, text in with_text.items() if is_error(changes[at])}
    at, error = texts.popitem()
    short = _main_line(whole)
    if len(short) >= len(error) or not _is_among(error, list(texts.values())):
        return 0
    details.changes = (*changes[:at], replace(changes[at], error=short), *changes[at + 1 :])
    return len(short) - len(error)


def last_error(details: Details) -> str:
    """The newest error text in a job's history, or "" if there is none."""
    for change in reversed(details.changes):
        if change.error and is_error(change):
            return change.error
    return ""


def _main_line(error: str) -> str:
    chars_max = constants.SHORT_ERROR_CHARS_MAX
    if _ENVELOPE in error:
        return tail(error, chars_max)
    line = last_line(error)
    return line if len(line) <= chars_max else f"{line[: chars_max - 1]}…"


def _is_among(error: str, earlier: list[str]) -> bool:
    if error in earlier:
        return True
    general, addresses = _ADDRESS.subn("0x", error)
    return addresses > 0 and any(_are_alike(general, _ADDRESS.sub("0x", each)) for each in earlier)


def _are_alike(one: str, other: str) -> bool:
    """Whether two errors without addresses are equal. Addresses of different lengths shift the cut of a long error."""
    shorter, longer = sorted((one, other), key=len)
    cut = _CUT.match(shorter)
    if cut is None or not longer.startswith("…"):
        return one == other
    return longer.endswith(shorter[cut.end() :])
