"""Formats sizes for people, and escapes untrusted text, so that it cannot move the cursor or change colours."""

from __future__ import annotations

BYTE_UNITS = {"B": 1, "KiB": 2**10, "MiB": 2**20, "GiB": 2**30, "TiB": 2**40}


def size_text(count: int) -> str:
    """A number of bytes with a unit, as in `1.5 GiB`."""
    unit = [unit for unit, factor in BYTE_UNITS.items() if factor <= max(count, 1)][-1]
    return f"{count / BYTE_UNITS[unit]:.{int(unit != 'B')}f} {unit}"


def escaped(text: str, kept: str = "") -> str:
    r"""Replace characters that are not printable with escapes such as `\x1b`, except the characters in `kept`."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() or each in kept else repr(each)[1:-1] for each in text)
