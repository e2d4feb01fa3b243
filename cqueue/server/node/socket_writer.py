"""Buffers output for a non-blocking socket whose peer may read slowly, without copying the unsent rest of a write."""

from typing import Any


class SocketWriter:
    """The output buffer of one connection.

    unsent_bytes: how many bytes the socket has not accepted yet.
    _parts: new output, which the next write joins and sends together.
    _rest: the remainder of an earlier write, which is sent first.
    """

    __slots__ = ("_parts", "_rest", "unsent_bytes")

    def __init__(self) -> None:
        self.unsent_bytes = 0
        self._parts: list[bytes] = []
        self._rest: bytes | memoryview = b""

    def put(self, part: bytes) -> None:
        """Add output, which the next `write` sends."""
        self._parts.append(part)
        self.unsent_bytes += len(part)

    def take(self) -> bytes:
        """Remove and return what is unsent."""
        unsent = b"".join((self._rest, *self._parts))
        self._parts.clear()
        self._rest, self.unsent_bytes = b"", 0
        return unsent

    def write(self, connection: Any) -> bool:
        """Write what the socket accepts now, and return whether that was all. A broken socket raises `OSError`."""
        while self.unsent_bytes:
            if not self._rest:
                self._rest = b"".join(self._parts)
                self._parts.clear()
            try:
                sent = connection.send(self._rest)
            except BlockingIOError:
                return False
            self.unsent_bytes -= sent
            if sent < len(self._rest):
                self._rest = memoryview(self._rest)[sent:]
                return False
            self._rest = b""
        return True
