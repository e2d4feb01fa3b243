"""NATS JetStream: a work-queue stream and a durable pull consumer, replicated three times on three nodes."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any, Final

from benchmarks.harness import servers
from benchmarks.harness.load import Connection, Speech
from benchmarks.harness.servers import Server
from benchmarks.peers.peer import (
    JOURNAL,
    LEASE_S,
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

_ACK: Final = re.compile(rb"\$JS\.ACK\.\S+")
_NS: Final = 1_000_000_000
_MANY: Final = 1_000_000


def _greet(connection: Connection) -> None:
    connection.exchange(b"")  # INFO
    hello = b'CONNECT {"verbose":false,"pedantic":false}\r\nPING\r\n'
    expect(converse(connection, lines(hello, 1)), b"PONG", 1)


def _publish(subject: bytes, body: bytes, answer_to: bytes = b"") -> bytes:
    return b"PUB %s %s %d\r\n%s\r\n" % (subject, answer_to, len(body), body)


def _inbox() -> tuple[bytes, bytes]:
    """The request that makes one, and the subject to answer to."""
    name = number()
    return b"SUB _INBOX.%s %s\r\n" % (name, name), b"_INBOX." + name


def _messages(request: bytes, count: int) -> Talk[bytes]:
    """Send a request and read until that many messages have come; each is two lines."""
    answer = yield from lines(request, 2 * count)
    # The server asks whether anybody is there; it waits for minutes until it minds that nobody says so.
    while answer.count(b"\n") - answer.count(b"PING\r\n") < 2 * count:
        answer += yield b""
    return answer


class Nats(Peer):
    """With its default settings, by which files are synced every two minutes."""

    name = "NATS JetStream"
    program = "nats-server"
    stages = frozenset(Stage(nodes, keeps) for nodes in (1, 3) for keeps in (MEMORY, JOURNAL))
    speech = Speech(_greet, len)

    def version(self) -> str:
        """Of the program."""
        return output("nats-server", "--version").split("v")[-1].strip()

    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """With JetStream, and routes between the nodes."""
        ports = [servers.free_port() for _ in range(stage.nodes)]
        routes = [f"nats://127.0.0.1:{servers.free_port()}" for _ in ports]
        nodes = []
        for port, route in zip(ports, routes, strict=True):
            command = ["nats-server", "-a", "127.0.0.1", "-p", str(port), "-n", str(port)]
            command += ["-js", "-sd", str(directory / str(port))]
            if stage.nodes > 1:
                others = ",".join(other for other in routes if other != route)
                command += ["--cluster_name", "peers", "--cluster", route, "--routes", others]
            nodes.append(Server(command, port, self.is_up))
        return nodes

    def prepare(self, stage: Stage) -> Talk[None]:
        """Make the stream and its consumer."""
        storage = "memory" if stage.keeps == MEMORY else "file"
        stream = {"name": "JOBS", "subjects": ["jobs"], "retention": "workqueue", "storage": storage}
        consumer = {"durable_name": "all", "ack_policy": "explicit", "ack_wait": LEASE_S * _NS}
        consumer |= {"max_ack_pending": _MANY, "max_waiting": _MANY, "mem_storage": stage.keeps == MEMORY}
        yield from _ask(b"STREAM.CREATE.JOBS", stream | {"num_replicas": stage.nodes})
        yield from _ask(b"CONSUMER.DURABLE.CREATE.JOBS.all", {"stream_name": "JOBS", "config": consumer})

    def client(self, payloads: list[bytes]) -> Client:
        """Publishes in a row, fetches by the batch."""
        return _Client(payloads)


def _ask(what: bytes, body: dict[str, Any]) -> Talk[None]:
    subscribe, inbox = _inbox()
    request = subscribe + _publish(b"$JS.API." + what, json.dumps(body).encode(), inbox)
    expect((yield from _messages(request, 1)), b'"error"', 0)


class _Client(Client):
    """unsaid: what goes out with the next request: nobody waits for an answer to it."""

    def __init__(self, payloads: list[bytes]) -> None:
        self._unsaid, inbox = _inbox()
        self._batch = len(payloads)
        self._enqueue = b"".join([_publish(b"jobs", payload, inbox) for payload in payloads])
        wanted = b'{"batch":%d,"expires":%d}' % (self._batch, WAIT_S * _NS)
        self._dequeue = _publish(b"$JS.API.CONSUMER.MSG.NEXT.JOBS.all", wanted, inbox)

    def enqueue(self) -> Talk[None]:
        request, self._unsaid = self._unsaid + self._enqueue, b""
        expect((yield from _messages(request, self._batch)), b'"seq":', self._batch)

    def dequeue(self) -> Talk[bytes]:
        request, self._unsaid = self._unsaid + self._dequeue, b""
        answer = yield from _messages(request, self._batch)
        held = _ACK.findall(answer)
        self._unsaid = b"".join([_publish(each, b"+ACK") for each in held])
        return answer

    def conclude(self) -> Talk[None]:
        yield from ()

    def leave(self) -> Talk[None]:
        expect((yield from lines(self._unsaid + b"PING\r\n", 1)), b"PONG", 1)
