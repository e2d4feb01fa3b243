"""Formats values for people, and escapes untrusted text, so that it cannot move the cursor or change colours."""

import re
from collections.abc import Sequence

BYTE_UNITS = {"B": 1, "KiB": 2**10, "MiB": 2**20, "GiB": 2**30, "TiB": 2**40}
NOT_PLAIN = r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff]"
"""Control characters, line separators, direction overrides, and the code points that UTF-8 or XML cannot carry."""
PLAIN_TEXT = "text without control characters, line breaks or direction overrides"


def is_plain_text(text: str) -> bool:
    """Whether `text` is one line of ordinary text. Unlike `str.isprintable`, this allows all spaces and joiners."""
    return text.isprintable() or re.search(NOT_PLAIN, text) is None


def size_text(count: int) -> str:
    """A number of bytes with a unit, as in `1.5 GiB`."""
    unit = [unit for unit, factor in BYTE_UNITS.items() if factor <= max(count, 1)][-1]
    return f"{count / BYTE_UNITS[unit]:.{int(unit != 'B')}f} {unit}"


def escaped(text: str, kept: str = "") -> str:
    r"""Replace characters that are not plain text with escapes such as `\x1b`, except the characters in `kept`."""
    if is_plain_text(text):
        return text
    return "".join(each if is_plain_text(each) or each in kept else repr(each)[1:-1] for each in text)


def first_of(items: Sequence[object], most: int) -> str:
    """Join the first `most` items with commas, and say how many were left out: `a, b and 3 more`."""
    shown = ", ".join(map(str, items[:most]))
    return f"{shown} and {len(items) - most} more" if len(items) > most else shown


def duration_text(seconds: float) -> str:
    """A duration with a unit, as in `3 ms`, `1.5 s` or `20 min`."""
    if seconds < 1:
        return f"{seconds * 1000:.0f} ms"
    for unit, unit_s in (("days", 86_400), ("hours", 3_600), ("min", 60)):
        if seconds >= 2 * unit_s:  # "1 min" would be too rough
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{seconds:.1f} s"
