"""The parser of a WebSocket gets a large message only when all of it has arrived."""

from __future__ import annotations

from random import Random

import pytest
from websockets.frames import Frame, Opcode

from cqueue.server.web.stream.arrivals import Arrivals


def frame(size, opcode=Opcode.TEXT, *, fin=True):
    return Frame(opcode, b"x" * size, fin).serialize(mask=True)


def passed(arrivals, data):
    return b"".join([part.read() for part in arrivals.add(data)])


def test_a_large_message_waits_for_its_last_fragment_and_an_earlier_message_does_not():
    arrivals, small = Arrivals(1_000_000), frame(10)
    large = frame(70_000, fin=False) + frame(0, Opcode.PING) + frame(300, Opcode.CONT)
    assert passed(arrivals, small + large[:-1]) == small
    assert not arrivals.is_between_messages
    assert passed(arrivals, large[-1:]) == large
    assert arrivals.is_between_messages


def test_the_parser_learns_at_once_of_a_message_above_the_limit():
    start = frame(70_000)[:100]
    assert passed(Arrivals(60_000), start) == start


@pytest.mark.parametrize("seed", range(5))
def test_all_bytes_arrive_in_order_wherever_they_are_split(seed):
    random, arrivals = Random(seed), Arrivals(1_000_000)  # noqa: S311 - no secret
    data = b"".join([frame(random.choice((0, 5, 125, 126, 20_000, 65_536))) for _ in range(30)])
    received, at = b"", 0
    while at < len(data):
        size = random.choice((1, 1, 3, 9, 5_000, 40_000))
        received += passed(arrivals, data[at : at + size])
        at += size
    assert received == data
    assert arrivals.is_between_messages
