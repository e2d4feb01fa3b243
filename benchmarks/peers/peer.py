"""What a queue has to say to be measured beside others: where it runs, how it is started, what its clients say."""

from __future__ import annotations

import itertools
import os
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Generator
from pathlib import Path
from typing import ClassVar, Final, NamedTuple

from benchmarks.harness.load import Address, Connection, Speech, WrongAnswer
from benchmarks.harness.servers import Server

type Talk[T] = Generator[bytes, bytes, T]
"""A part of a script: yields requests, is sent answers, returns what came of them."""

MEMORY: Final = "memory"
JOURNAL: Final = "journal"
FSYNC: Final = "fsync"

INSTALLED: Final = Path(__file__).parents[2] / ".sdks/peers"
"""Where benchmarks/peers/install.sh puts queues of which conda-forge has a newer version than Debian."""
WAIT_S: Final = 60
"""How long a dequeue may wait for a job."""
LEASE_S: Final = 300
"""How long a job may take, where a queue wants to know."""
_numbers = itertools.count()


class Stage(NamedTuple):
    """Queues that are compared: as many nodes, and jobs kept equally well.

    keeps: MEMORY: a restart loses all; JOURNAL: written to files, and the system decides when to disk: survives a
    killed process; FSYNC: synced to disk before the answer: survives a power cut.
    in_python: loaded by a Python program through client libraries, not by the load generator.
    """

    nodes: int
    keeps: str
    in_python: bool = False

    @property
    def name(self) -> str:
        """`three/fsync`, `python/memory`."""
        return f"{'python' if self.in_python else 'one' if self.nodes == 1 else 'three'}/{self.keeps}"


class Client(ABC):
    """What one client says over its connection. It remembers which jobs it holds."""

    @abstractmethod
    def enqueue(self) -> Talk[None]:
        """Add a batch; done when the queue has acknowledged all of it."""

    @abstractmethod
    def dequeue(self) -> Talk[bytes]:
        """Take a batch, and wait for it if need be; all that was received."""

    @abstractmethod
    def conclude(self) -> Talk[None]:
        """Say that the batch is done. Where others do not wait for an answer to that, neither does this."""

    def leave(self) -> Talk[None]:
        """Say what has not been said yet."""
        yield from ()


class Peer(ABC):
    """A queue. program: found in PATH if it is installed. waits: whether consumers can wait for a job."""

    name: ClassVar[str]
    program: ClassVar[str]
    stages: ClassVar[frozenset[Stage]]
    speech: ClassVar[Speech]
    waits: ClassVar[bool] = True

    def is_there(self) -> bool:
        """Whether it is installed."""
        return shutil.which(self.program) is not None

    def is_up(self, address: Address) -> bool:
        """Whether the server there speaks."""
        with Connection(address, self.speech.whole_bytes) as connection:
            self.speech.greet(connection)
        return True

    @abstractmethod
    def version(self) -> str:
        """Of the installed program."""

    @abstractmethod
    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """Start its nodes. directory: an empty one, for its files."""

    def takes_batches(self, stage: Stage) -> bool:
        """Whether many jobs go in one request, or in a row."""
        del stage
        return True

    def prepare(self, stage: Stage) -> Talk[None]:
        """Make the queue, where one has to be made; tried again until it works."""
        del stage
        yield from ()

    @abstractmethod
    def client(self, payloads: list[bytes]) -> Client:
        """A client whose batches are jobs with these payloads, which are JSON."""


def number() -> bytes:
    """A name that no other client in any process of this run has."""
    return b"%d-%d" % (os.getpid(), next(_numbers))


def converse[T](connection: Connection, talk: Talk[T]) -> T:
    """Have `talk` over a connection of its own."""
    answer = None
    while True:
        try:
            request = next(talk) if answer is None else talk.send(answer)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        answer = connection.exchange(request)


def lines(request: bytes, count: int) -> Talk[bytes]:
    """Send a request and read until that many lines have come."""
    parts = [(yield request)]
    seen = parts[0].count(b"\n")
    while seen < count:
        parts.append((yield b""))
        seen += parts[-1].count(b"\n")
    return b"".join(parts)


def expect(answer: bytes, word: bytes, count: int) -> None:
    """Hold an answer to saying `word` so many times.

    Raises:
        WrongAnswer: it does not.
    """
    if answer.count(word) != count:
        said = answer[:300].decode(errors="replace")
        raise WrongAnswer(f"expected {count} times {word.decode()!r}, got {answer.count(word)}: {said!r}")


def output(*command: str) -> str:
    """What a program says."""
    return subprocess.run(command, capture_output=True, check=True, text=True).stdout
