"""Frames between web workers and the replica."""

from __future__ import annotations

import struct

import pytest

from cqueue.server.node import ipc

HEADERS = [ipc.REQUEST, ipc.REPLY]
LONG = b"x" * 1_000


@pytest.mark.parametrize("header", HEADERS)
@pytest.mark.parametrize("length", [0, 8, 2**32 - 1])
def test_a_frame_of_an_impossible_length_is_refused(header: struct.Struct, length: int) -> None:
    """It is shorter than its header or too long; other frames may come before or after it."""
    sound, wrong = header.pack(header.size - 4, 7, 1, 0), struct.pack(">I", length)
    for data in (wrong, wrong + sound):
        frames = ipc.FrameReader(header).feed(sound + data)
        assert next(frames) == (7, 1, 0, b"")
        with pytest.raises(ipc.FrameError, match=rf"\b{length + 4}\b"):
            next(frames)


@pytest.mark.parametrize("size", [1, 3, 16, 17, 18, 500, 10_000])
def test_frames_may_arrive_in_any_pieces(size: int) -> None:
    """The body may be empty."""
    requests = ipc.request(7, ipc.STATUS) + ipc.request(8, ipc.OPERATE, LONG, 60_000) + ipc.request(9, ipc.STOP)
    replies = ipc.reply(7, ipc.RESULT, 9) + ipc.reply(8, ipc.UNKNOWN, 2**40, LONG) + ipc.reply(9, ipc.WAIT, 0, b"1")
    for header, data, expected in (
        (ipc.REQUEST, requests, [(7, ipc.STATUS, 0, b""), (8, ipc.OPERATE, 60_000, LONG), (9, ipc.STOP, 0, b"")]),
        (ipc.REPLY, replies, [(7, ipc.RESULT, 9, b""), (8, ipc.UNKNOWN, 2**40, LONG), (9, ipc.WAIT, 0, b"1")]),
    ):
        reader = ipc.FrameReader(header)
        assert [frame for at in range(0, len(data), size) for frame in reader.feed(data[at : at + size])] == expected
