"""Output to a socket whose other end reads slowly."""

from __future__ import annotations

import socket

import pytest

from cqueue.server.node.socket_writer import SocketWriter


class SlowSocket:
    """Accepts `room` bytes, then no more until it gets room again. tried: the object behind each piece of data."""

    def __init__(self) -> None:
        self.room = 0
        self.received = b""
        self.tried: list[object] = []

    def send(self, data: bytes | memoryview) -> int:
        """Accept some of the data."""
        self.tried.append(memoryview(data).obj)
        if not self.room:
            raise BlockingIOError
        accepted = bytes(data[: self.room])
        self.received += accepted
        self.room -= len(accepted)
        return len(accepted)


def test_what_a_slow_reader_leaves_is_not_copied() -> None:
    """However many writes it takes, and whatever is added meanwhile."""
    writer, slow, answer = SocketWriter(), SlowSocket(), b"x" * 1_000
    writer.put(answer)
    for _ in range(9):
        slow.room = 100
        assert not writer.write(slow)
        writer.put(b"y")
    assert all(tried is answer for tried in slow.tried)
    assert writer.unsent_bytes == 100 + 9
    slow.room = 1_000
    assert writer.write(slow)
    assert slow.received == answer + b"y" * 9
    assert writer.unsent_bytes == 0


def test_parts_of_one_iteration_are_written_together() -> None:
    """One system call for all of them."""
    writer, slow = SocketWriter(), SlowSocket()
    slow.room = 10
    for part in (b"a", b"b", b"c"):
        writer.put(part)
    assert writer.write(slow)
    assert (slow.received, len(slow.tried)) == (b"abc", 1)
    assert writer.write(slow)
    assert len(slow.tried) == 1


def test_a_broken_connection_is_reported() -> None:
    """The caller closes it."""
    writer = SocketWriter()
    ours, theirs = socket.socketpair()
    with ours:
        theirs.close()
        writer.put(b"x")
        with pytest.raises(OSError, match="Broken pipe"):
            writer.write(ours)
