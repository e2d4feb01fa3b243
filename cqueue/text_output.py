"""Escapes untrusted text for terminals, so that it cannot move the cursor or change colours."""

from __future__ import annotations


def escaped(text: str, kept: str = "") -> str:
    r"""Replace characters that are not printable with escapes such as `\x1b`, except the characters in `kept`."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() or each in kept else repr(each)[1:-1] for each in text)
