"""Generates idempotency keys from sessions: random names under which requests are numbered. Does no I/O.

A session has one request at a time, and numbers its requests. With each request it tells the node that no earlier
response is awaited, so that the node keeps one key for each session instead of one for each request.

All clients of a process share the idle sessions, because many programs create a client for each request. A node keeps
the sessions of its callers apart, and does not mind gaps in their numbers.
"""

import os
import re
import time
from collections import deque
from typing import Final

from cqueue.client.transport.per_process import PerProcess

KEY: Final = "Idempotency-Key"
AWAITED: Final = "Idempotency-Awaited"

IDLE_S_MAX: Final = 5.0
"""A session that was idle for longer is not used again. The process may have been restored from a snapshot since, as on
serverless platforms, and its copies must not send the same keys."""
IDLE_SESSIONS_MAX: Final = 1_000
"""The most idle sessions to keep. Beyond this number, the session that was idle longest is dropped."""


def quoted(key: object) -> str:
    """A caller's own key as the value of `Idempotency-Key`, which is a string of RFC 8941, 3.3.3."""
    escaped = str(key).replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def unquoted(value: str) -> str:
    """The key in a value of `Idempotency-Key`."""
    return re.sub(r"\\(.)", r"\1", value[1:-1])


class Session:
    """A source of idempotency keys for one request at a time: a random name, and the number of the last request.

    _pool: the idle sessions of the process that has started this session.
    _idle_since_s: when the session became idle, on the wall clock, which keeps running while a process is frozen.
    """

    __slots__ = ("_idle_since_s", "_name", "_number", "_pool")

    def __init__(self, pool: deque[Session]) -> None:
        self._name = os.urandom(16).hex()
        self._number = 0
        self._pool = pool
        self._idle_since_s = 0.0

    @classmethod
    def take(cls) -> Session:
        """Take the most recently used idle session, or create a session if no idle one is usable."""
        pool = _idle.get()
        try:
            session = pool.pop()
        except IndexError:
            return cls(pool)
        return session if abs(time.time() - session._idle_since_s) <= IDLE_S_MAX else cls(pool)

    def next_headers(self) -> dict[str, str]:
        """Return the headers with a new idempotency key, which all attempts of one request must use."""
        self._number += 1
        number = f"{self._number}"
        return {KEY: f'"{self._name}.{number}"', AWAITED: number}

    def give_back(self) -> None:
        """Let another request use the session. Call this only if no attempt with the last key will follow."""
        self._idle_since_s = time.time()
        self._pool.append(self)


_idle: Final[PerProcess[deque[Session]]] = PerProcess(lambda: deque(maxlen=IDLE_SESSIONS_MAX))
"""The idle sessions. Threads and signal handlers share them without a lock: `append` and `pop` are atomic."""
