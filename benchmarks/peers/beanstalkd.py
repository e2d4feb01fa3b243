"""beanstalkd: its protocol is lines, and many commands may be sent in a row."""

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
    LEASE_S,
    MEMORY,
    Client,
    Peer,
    Stage,
    Talk,
    converse,
    expect,
    lines,
    output,
)

_RESERVED: Final = re.compile(rb"^RESERVED (\d+) ", re.MULTILINE)


def _greet(connection: Connection) -> None:
    expect(converse(connection, lines(b"list-tube-used\r\n", 1)), b"USING", 1)


class Beanstalkd(Peer):
    """Jobs with a time to run, in memory, with a log if it is told to keep one."""

    name = "beanstalkd"
    program = "beanstalkd"
    stages = frozenset(Stage(1, keeps) for keeps in (MEMORY, JOURNAL, FSYNC))
    speech = Speech(_greet, len)

    def version(self) -> str:
        """Of the program."""
        return output("beanstalkd", "-v").split()[-1]

    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """With `-b DIR -F` it never syncs its log, with `-f 0` always."""
        port = servers.free_port()
        kept = {MEMORY: [], JOURNAL: ["-b", str(directory), "-F"], FSYNC: ["-b", str(directory), "-f", "0"]}
        command = ["beanstalkd", "-l", "127.0.0.1", "-p", str(port), *kept[stage.keeps]]
        return [Server(command, port, self.is_up)]

    def takes_batches(self, stage: Stage) -> bool:
        """Commands in a row are synced one by one, which takes seconds for a thousand."""
        return stage.keeps != FSYNC

    def client(self, payloads: list[bytes]) -> Client:
        """A batch is as many commands in a row."""
        return _Client(payloads)


class _Client(Client):
    def __init__(self, payloads: list[bytes]) -> None:
        self._batch = len(payloads)
        self._put = b"".join([b"put 0 0 %d %d\r\n%s\r\n" % (LEASE_S, len(each), each) for each in payloads])
        self._reserve = b"reserve\r\n" * self._batch
        self._delete = b""

    def enqueue(self) -> Talk[None]:
        expect((yield from lines(self._put, self._batch)), b"INSERTED", self._batch)

    def dequeue(self) -> Talk[bytes]:
        answer = yield from lines(self._reserve, 2 * self._batch)
        self._delete = b"".join([b"delete %s\r\n" % job for job in _RESERVED.findall(answer)])
        return answer

    def conclude(self) -> Talk[None]:
        expect((yield from lines(self._delete, self._batch)), b"DELETED", self._batch)
