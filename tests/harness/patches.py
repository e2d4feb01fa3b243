"""Patches for the programs that tests start, which have no fixture `monkeypatch`."""

from __future__ import annotations


def patch(owner: object, **values: object) -> None:
    """Replace attributes for the rest of this process.

    Raises:
        AttributeError: an attribute does not exist, so the patch would change nothing.
    """
    for name, value in values.items():
        getattr(owner, name)
        setattr(owner, name, value)
