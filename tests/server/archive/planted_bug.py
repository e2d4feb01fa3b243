"""A job that meets a bug in the state machine."""

from __future__ import annotations

PAYLOAD = "a customer's payload"


def bug(state, _subject, *_others):
    """Change the state halfway, and raise."""
    state.next_id += 1_000
    raise KeyError(PAYLOAD)
