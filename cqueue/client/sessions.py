"""The sessions of this process, from which its clients take their idempotency keys. Does no I/O.

A session has one request at a time, and numbers its requests. With each request it tells the node that no earlier
answer is awaited, so that the node keeps one key for each session instead of one for each request.

All clients of a process share the idle sessions, because many programs create a client for each request. A node keeps
the sessions of its callers apart, and does not mind gaps in their numbers.
"""

from __future__ import annotations

import os
import time
from collections import deque
from typing import Final

KEY: Final = "Idempotency-Key"
AWAITED: Final = "Idempotency-Awaited"

IDLE_S_MAX: Final = 5.0
"""A session that was idle for longer is not used again. The process may have been restored from a snapshot since, as on
serverless platforms, and its copies must not send the same keys."""
IDLE_SESSIONS_MAX: Final = 1_000
"""Beyond them, the session that was idle for longest is dropped."""


class Session:
    """A random name, and the number of the last request under it.

    _process_id: of the process that may use it; a fork starts new ones. _idle_since_s: on the wall clock, which also
    goes on while a process is frozen.
    """

    __slots__ = ("_idle_since_s", "_name", "_number", "_process_id")

    def __init__(self) -> None:
        self._name = os.urandom(16).hex()
        self._number = 0
        self._process_id = os.getpid()
        self._idle_since_s = 0.0

    @classmethod
    def take(cls) -> Session:
        """The session that was used last if it is idle, or a new one."""
        try:
            session = _idle.pop()
        except IndexError:
            return cls()
        is_usable = session._process_id == os.getpid() and abs(time.time() - session._idle_since_s) <= IDLE_S_MAX
        return session if is_usable else cls()

    def next_headers(self) -> dict[str, str]:
        """The headers of the next request, for all of its attempts."""
        self._number += 1
        return {KEY: f'"{self._name}.{self._number}"', AWAITED: str(self._number)}

    def give_back(self) -> None:
        """Let another request use the session. Call this only if no attempt with the last key will follow."""
        self._idle_since_s = time.time()
        _idle.append(self)


_idle: Final[deque[Session]] = deque(maxlen=IDLE_SESSIONS_MAX)
"""Threads and signal handlers share it without a lock: `append` and `pop` are atomic."""
