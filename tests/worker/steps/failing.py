"""Errors of steps, and steps that raise them."""

from __future__ import annotations

import enum
from typing import Any

import msgspec

from cqueue.worker.outcomes import encode
from cqueue.worker.steps.error_records import read_record, record_of
from cqueue.worker.steps.rebuilt_errors import rebuild
from tests.worker.steps.running import Effects


class Reason(enum.Enum):
    """Why a card was declined."""

    FUNDS = "funds"


class Response:
    """As that of an HTTP library."""

    def __init__(self) -> None:
        self.status_code, self.connection = 402, object()

    def __bool__(self) -> bool:
        return False


class Declined(Exception):
    """Its constructor does not take its `args`."""

    def __init__(self, *, amount: Any = None) -> None:
        super().__init__("declined", amount)
        self.amount, self.reason, self.response, self.lock = amount, Reason.FUNDS, Response(), object()


def failing(effects: Effects, name: str, *errors: Exception) -> str:
    """The function of a step, which raises these errors in its first runs."""
    effects.append(name)
    if effects.count(name) <= len(errors):
        raise errors[effects.count(name) - 1]
    return name


def missing(name: str) -> Any:
    """What happens when an attribute is read that was not stored."""
    raise LookupError(name)


def again(error: Exception) -> Any:
    """The error as a later call of the handler gets it."""
    rebuilt, flaw = rebuild(read_record(msgspec.json.decode(encode(record_of(error)))), missing)
    assert flaw is None
    return rebuilt
