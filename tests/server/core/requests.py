"""Builds the operations that the tests of several features send."""

from __future__ import annotations

import hashlib
from typing import Any

from msgspec.structs import replace

from cqueue.server.core.types.operations import Dequeue, Enqueue, Idempotent, NewJob
from cqueue.server.core.types.queries import CountLeft
from cqueue.server.core.types.results import Left
from tests.server.core.driver import LEASE_MS, Driver, encode

ONE_JOB = Enqueue([NewJob("mail", b"1")])
SESSION = "5f0c9a17e2b84d36"


def left(queue: Driver, **of: object) -> Left:
    """`of`: queues, types, tags."""
    return queue.machine.query(CountLeft(Dequeue(1, LEASE_MS, **of)))


def under(key: str, operation: Any, caller: str = "") -> Idempotent:
    """The operation with an Idempotency-Key, as web workers send it."""
    return Idempotent(key, hashlib.sha256(encode(operation)).digest(), operation, caller)


def request(number: int, awaited: int | None = None, caller: str = "", session: str = SESSION) -> Idempotent:
    """An enqueue with this number in its session; by default, no earlier answer is awaited."""
    return replace(under(f"{session}.{number}", ONE_JOB, caller), awaited=number if awaited is None else awaited)
