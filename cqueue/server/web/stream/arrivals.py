"""Keeps a WebSocket's large messages in the spool until they are complete, because the parser would buffer them."""

from typing import Final

from cqueue.server.node.spool import SMALL_BYTES, Spooled

LAST: Final = 0x80
"""The FIN bit in the first byte of a frame: no more fragments follow."""
MASKED: Final = 0x80
"""The mask bit in the second byte of a frame. The other bits are the length, or say how many bytes hold the length."""
LENGTH_16: Final = 126
LENGTH_64: Final = 127
_CONTROL: Final = 0x08
"""The bit in the first byte of a frame that marks a ping, a pong or a close. These may come between fragments."""
_MASK_BYTES: Final = 4
_LENGTH_BYTES: Final = {LENGTH_16: 2, LENGTH_64: 8}


class Arrivals:
    """Follows the boundaries of a client's frames (RFC 6455, 5.2). Only the parser checks that they are valid.

    is_excess: whether the spool was full at the last `add`. The data is kept, but the caller ends the connection.
    _head: the received part of an incomplete head. _missing: the bytes to come of the current frame.
    _message_bytes: the announced size of the current message so far. _is_last: whether the current frame ends it.
    """

    def __init__(self, message_bytes_max: int) -> None:
        self._message_bytes_max = message_bytes_max
        self._kept: list[Spooled] = []
        self._missing = self._message_bytes = 0
        self.is_excess = False
        self._head = b""
        self._is_last = True

    @property
    def is_between_messages(self) -> bool:
        """Whether the next byte begins a message."""
        has_begun = self._missing or self._head or self._kept
        return self._is_last and not has_begun

    def add(self, data: bytes) -> list[Spooled]:
        """Add received data, and return all that the parser should get now.

        Only the beginning of a large message waits here for its rest. A small one needs little memory, and one that
        exceeds the limit has to reach the parser, which refuses it.
        """
        end = self._follow(data)
        if not SMALL_BYTES < self._message_bytes <= self._message_bytes_max:
            end = len(data)
        ready: list[Spooled] = []
        if end:
            ready, self._kept = [*self._kept, Spooled(data[:end])], []
        if end < len(data):
            self._kept.append(Spooled(data[end:]))
            self.is_excess = self._kept[-1].is_excess
        return ready

    def _follow(self, data: bytes) -> int:
        """Go through the frames in `data`, and return the last position between two messages, or else 0."""
        known_bytes = len(self._head)
        data, self._head = self._head + data, b""
        at = end = 0
        while at < len(data):
            if not self._missing:
                head_bytes = self._read_head(data, at)
                if not head_bytes:
                    self._head = data[at:]
                    break
                at += head_bytes
            taken = min(self._missing, len(data) - at)
            at, self._missing = at + taken, self._missing - taken
            if self._is_last and not self._missing:
                end, self._message_bytes = at - known_bytes, 0
        return end

    def _read_head(self, data: bytes, at: int) -> int:
        """Note the frame that begins at this position. Returns the size of its head, or 0 if that is incomplete."""
        if at + 1 >= len(data):
            return 0
        size = data[at + 1] & ~MASKED
        length_end = 2 + _LENGTH_BYTES.get(size, 0)
        head_bytes = length_end + (_MASK_BYTES if data[at + 1] & MASKED else 0)
        if at + head_bytes > len(data):
            return 0
        self._missing = int.from_bytes(data[at + 2 : at + length_end]) if size in _LENGTH_BYTES else size
        if not data[at] & _CONTROL:
            self._message_bytes += self._missing
            self._is_last = bool(data[at] & LAST)
        return head_bytes
