"""Redis as a queue, in both ways: a list and a second one for what is being done, and a stream with a group."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from benchmarks.harness import servers
from benchmarks.harness.load import Connection, Speech
from benchmarks.harness.servers import Server
from benchmarks.peers.peer import (
    FSYNC,
    JOURNAL,
    MEMORY,
    WAIT_S,
    Client,
    Peer,
    Stage,
    Talk,
    converse,
    expect,
    lines,
    number,
    output,
)

_ENTRY: Final = re.compile(rb"^(\d+-\d+)\r$", re.MULTILINE)
_ENTRY_LINES: Final = 8
"""Of a stream's entry with one field, as it is read by a group."""
_READ_LINES: Final = 5
"""Before the entries."""


def _command(*words: bytes) -> bytes:
    """A command as clients write it (RESP)."""
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%s\r\n" % (len(word), word) for word in words])


def _greet(connection: Connection) -> None:
    expect(converse(connection, lines(_command(b"PING"), 1)), b"PONG", 1)


class _Redis(Peer):
    program = "redis-server"
    stages = frozenset(Stage(1, keeps) for keeps in (MEMORY, JOURNAL, FSYNC))
    speech = Speech(_greet, len)

    def version(self) -> str:
        """Of the program."""
        return re.findall(r"v=(\S+)", output("redis-server", "--version"))[0]

    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """Without snapshots, which nothing here has instead of the log; `appendfsync` is `no` or `always`."""
        port = servers.free_port()
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory), "--save", ""]
        if stage.keeps != MEMORY:
            command += ["--appendonly", "yes", "--appendfsync", "always" if stage.keeps == FSYNC else "no"]
        return [Server(command, port, self.is_up)]


class RedisList(_Redis):
    """BLMOVE from the queue to a list of the consumer's own, and LREM from there."""

    name = "Redis list"

    def client(self, payloads: list[bytes]) -> Client:
        """LPUSH takes many values; the others are pipelined."""
        return _ListClient(payloads)


class _ListClient(Client):
    def __init__(self, payloads: list[bytes]) -> None:
        mine = b"held:" + number()
        self._batch = len(payloads)
        self._held: list[bytes] = []
        self._push = _command(b"LPUSH", b"jobs", *payloads)
        self._move = _command(b"BLMOVE", b"jobs", mine, b"RIGHT", b"LEFT", b"%d" % WAIT_S) * self._batch
        # From the tail, where the oldest is: LREM finds at once what was moved first.
        self._remove = _command(b"LREM", mine, b"-1", b"").removesuffix(b"$0\r\n\r\n")

    def enqueue(self) -> Talk[None]:
        expect((yield from lines(self._push, 1)), b":", 1)

    def dequeue(self) -> Talk[bytes]:
        answer = yield from lines(self._move, 2 * self._batch)
        self._held = answer.split(b"\r\n")[1::2]
        return answer

    def conclude(self) -> Talk[None]:
        remove = self._remove
        request = b"".join([b"%s$%d\r\n%s\r\n" % (remove, len(job), job) for job in self._held])
        expect((yield from lines(request, self._batch)), b":1\r\n", self._batch)


class RedisStream(_Redis):
    """XADD, XREADGROUP, XACK and XDEL, as what is acknowledged stays in a stream."""

    name = "Redis stream"

    def prepare(self, stage: Stage) -> Talk[None]:
        """Make the group."""
        del stage
        expect((yield from lines(_command(b"XGROUP", b"CREATE", b"jobs", b"all", b"0", b"MKSTREAM"), 1)), b"+OK", 1)

    def client(self, payloads: list[bytes]) -> Client:
        """XADD is pipelined; the others take many entries."""
        return _StreamClient(payloads)


class _StreamClient(Client):
    def __init__(self, payloads: list[bytes]) -> None:
        self._batch = len(payloads)
        self._add = b"".join([_command(b"XADD", b"jobs", b"*", b"p", payload) for payload in payloads])
        read = (
            b"XREADGROUP",
            b"GROUP",
            b"all",
            number(),
            b"COUNT",
            b"%d" % self._batch,
            b"BLOCK",
            b"%d" % (1000 * WAIT_S),
        )
        self._read = _command(*read, b"STREAMS", b"jobs", b">")
        self._held: list[bytes] = []

    def enqueue(self) -> Talk[None]:
        expect((yield from lines(self._add, 2 * self._batch)), b"$", self._batch)

    def dequeue(self) -> Talk[bytes]:
        answer = yield from lines(self._read, _READ_LINES + _ENTRY_LINES * self._batch)
        self._held = _ENTRY.findall(answer)
        return answer

    def conclude(self) -> Talk[None]:
        done = _command(b"XACK", b"jobs", b"all", *self._held) + _command(b"XDEL", b"jobs", *self._held)
        expect((yield from lines(done, 2)), b":%d\r\n" % self._batch, 2)
