"""Waits in a program that has made its sockets cooperative, but has left `select` as it is.

An example is gevent's `patch_all(select=False)`. In such a program, a wait in `select` would stop all green threads.
"""

import select
import socket
import time
from types import BuiltinFunctionType, MethodDescriptorType
from typing import Final

from cqueue.system.sockets import Direction, is_ready

_STEP_S: Final = 0.01
"""The time between two checks of a full send buffer."""
_EARLY_S: Final = 0.05
"""An event loop may end a wait a little early, but not by this much."""


def select_blocks_them() -> bool:
    """Whether the program has replaced Python's sockets, but not its `select`. Python's own are written in C."""
    has_own_sockets = not isinstance(getattr(socket.socket, "settimeout", None), MethodDescriptorType)
    return has_own_sockets and isinstance(select.select, BuiltinFunctionType)


def wait(descriptor: int, timeout_s: float, direction: Direction) -> bool:
    """Like `sockets.is_ready`, but the other green threads run during the wait. No data is sent or taken."""
    until_s = time.monotonic() + timeout_s
    while not is_ready(descriptor, 0, direction):
        left_s = until_s - time.monotonic()
        if left_s <= 0:
            return False
        if direction == "read":
            _peek(descriptor, left_s)
        else:
            time.sleep(_STEP_S)
    return True


def _peek(descriptor: int, timeout_s: float) -> None:
    """Wait for data in a second socket of the program's kind, because a socket with TLS cannot peek."""
    until_s = time.monotonic() + timeout_s - _EARLY_S
    borrowed = socket.socket(fileno=descriptor)
    try:
        borrowed.settimeout(timeout_s)
        borrowed.recv(1, socket.MSG_PEEK)
    except OSError:
        # A socket that has failed is ready. So an early error of a silent socket was raised by the program.
        if time.monotonic() < until_s and not is_ready(descriptor, 0, "read"):
            raise
    finally:
        borrowed.detach()
