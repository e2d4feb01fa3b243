"""PostgreSQL as a queue: a table, and consumers that skip what others have locked."""

from __future__ import annotations

import os
import re
import shutil
import struct
from pathlib import Path
from typing import Final

from benchmarks.harness import servers
from benchmarks.harness.load import Connection, Speech, WrongAnswer
from benchmarks.harness.servers import Server
from benchmarks.peers.peer import FSYNC, INSTALLED, JOURNAL, Client, Peer, Stage, Talk, output

_READY: Final = b"Z\x00\x00\x00\x05I"
"""What every answer ends with."""
_ROW: Final = re.compile(rb"D.{4}\x00\x02.{4}(\d+)", re.DOTALL)
_TABLE: Final = """
    CREATE TABLE IF NOT EXISTS jobs (id bigserial PRIMARY KEY, taken_at timestamptz, payload text NOT NULL);
    CREATE INDEX IF NOT EXISTS waiting ON jobs (id) WHERE taken_at IS NULL"""
_STATEMENTS: Final = {
    b"enqueue": b"INSERT INTO jobs (payload) SELECT unnest($1::text[])",
    b"dequeue": b"UPDATE jobs SET taken_at = now() WHERE id = ANY (ARRAY (SELECT id FROM jobs WHERE taken_at IS NULL "
    b"ORDER BY id FOR UPDATE SKIP LOCKED LIMIT $1::int)) RETURNING id, payload",
    b"conclude": b"DELETE FROM jobs WHERE id = ANY ($1::bigint[])",
}


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack(">I", len(body) + 4) + body


_SYNC: Final = _message(b"S", b"")
_PARSE: Final = b"".join([_message(b"P", name + b"\0" + text + b"\0\0\0") for name, text in _STATEMENTS.items()])


def _whole_bytes(received: bytes) -> int | None:
    return len(received) if received.endswith(_READY) else None


def _check(answer: bytes) -> None:
    if answer.startswith(b"E"):
        raise WrongAnswer(f"PostgreSQL refused: {answer[:300].decode(errors='replace')!r}")


def _greet(connection: Connection) -> None:
    _check(connection.exchange(_message(b"", struct.pack(">I", 3 << 16) + b"user\0postgres\0database\0postgres\0\0")))
    _check(connection.exchange(_message(b"Q", _TABLE.encode() + b"\0")))
    _check(connection.exchange(_PARSE + _SYNC))
    # Its process is a new one, which has to read about the table first.
    for name, nothing in ((b"enqueue", b"{}"), (b"dequeue", b"0"), (b"conclude", b"{}")):
        _check(connection.exchange(_execute(name, nothing)))


def _execute(name: bytes, argument: bytes) -> bytes:
    """Run a prepared statement, whose one argument is text."""
    bound = b"\0" + name + struct.pack(">xHHI", 0, 1, len(argument)) + argument + b"\0\0"
    return _message(b"B", bound) + _message(b"E", b"\0\0\0\0\0") + _SYNC


def _array(items: list[bytes]) -> bytes:
    return b"{" + b",".join(items) + b"}"


class PostgreSQL(Peer):
    """With `synchronous_commit` off it answers before its log is on the disk."""

    name = "PostgreSQL"
    program = "setpriv"
    stages = frozenset(Stage(1, keeps) for keeps in (JOURNAL, FSYNC))
    speech = Speech(_greet, _whole_bytes)
    waits = False

    def _programs(self) -> Path:
        """Debian keeps them out of PATH, by version."""
        if (INSTALLED / "bin/initdb").exists():
            return INSTALLED / "bin"
        found = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))
        return found[-1] if found else Path()

    def is_there(self) -> bool:
        """Whether it is installed, and what root needs to run it as somebody else."""
        return (self._programs() / "initdb").exists() and super().is_there()

    def version(self) -> str:
        """Of the program."""
        return output(str(self._programs() / "postgres"), "--version").split()[2]

    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """A cluster of its own."""
        port = servers.free_port()
        data = directory / "data"
        user = []
        if os.getuid() == 0:
            shutil.chown(directory, "postgres")
            user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=KILL"]
        programs = self._programs()
        output(*user, str(programs / "initdb"), "-D", str(data), "-U", "postgres", "--auth=trust", "--no-sync")
        settings = {
            "listen_addresses": "127.0.0.1",
            "port": port,
            "unix_socket_directories": "",
            "max_connections": 100,
            "synchronous_commit": "on" if stage.keeps == FSYNC else "off",
        }
        command = [*user, str(programs / "postgres"), "-D", str(data)]
        command += [f"--{name}={value}" for name, value in settings.items()]
        return [Server(command, port, self.is_up)]

    def client(self, payloads: list[bytes]) -> Client:
        """One prepared statement a verb."""
        return _Client(payloads)


class _Client(Client):
    def __init__(self, payloads: list[bytes]) -> None:
        quoted = [b'"' + each.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"' for each in payloads]
        self._batch = len(payloads)
        self._enqueue = _execute(b"enqueue", _array(quoted))
        self._held: list[bytes] = []

    def enqueue(self) -> Talk[None]:
        _check((yield self._enqueue))

    def dequeue(self) -> Talk[bytes]:
        self._held, answer = [], b""
        # A statement does not see what was added since it began, and others may take what it saw.
        while len(self._held) < self._batch:
            answer = yield _execute(b"dequeue", b"%d" % (self._batch - len(self._held)))
            _check(answer)
            self._held += _ROW.findall(answer)
        return answer

    def conclude(self) -> Talk[None]:
        _check((yield _execute(b"conclude", _array(self._held))))
