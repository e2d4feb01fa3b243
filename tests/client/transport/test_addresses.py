"""Both clients and their streams open connections in the same way, whatever the addresses of a name are."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from cqueue import AsyncClient, Client
from cqueue.client.transport import async_connections, connections, streams
from cqueue.client.transport.connections import Connector
from cqueue.client.transport.credentials import Tls
from cqueue.errors import OutcomeUnknown
from cqueue.testing import LocalQueue
from tests.harness.fixtures import StartNode
from tests.server.raft.authority import Authority

NAME = "queue.test"
HOST = "127.0.0.1"
Enqueue = Resolve = Callable[..., None]


@pytest.fixture
def resolve(monkeypatch: pytest.MonkeyPatch) -> Resolve:
    """A function that gives `NAME` its addresses. They differ in their ports, as macOS has one loopback address."""
    real = socket.getaddrinfo

    def give(*ports: int) -> None:
        def look_up(host: str, *arguments: Any, **options: Any) -> list[Any]:
            if host.removesuffix(".") != NAME:
                return real(host, *arguments, **options)
            return [found for port in ports for found in real(HOST, port, type=socket.SOCK_STREAM)]

        monkeypatch.setattr(socket, "getaddrinfo", look_up)

    return give


def over_http(address: str, **settings: Any) -> None:
    """Enqueue a job with `Client`."""
    with Client(address, **settings) as client:
        client.enqueue()


def over_stream(address: str, **settings: Any) -> None:
    """Enqueue a job over a `Stream`."""
    with Client(address, **settings) as client, client.stream(credit=0) as stream:
        stream.enqueue()


def over_async_http(address: str, **settings: Any) -> None:
    """Enqueue a job with `AsyncClient`."""
    asyncio.run(AsyncClient(address, **settings).enqueue())


def over_async_stream(address: str, **settings: Any) -> None:
    """Enqueue a job over an `AsyncStream`."""

    async def main() -> None:
        async with AsyncClient(address, **settings) as client, client.stream(credit=0) as stream:
            await stream.enqueue()

    asyncio.run(main())


WAYS = (over_http, over_stream, over_async_http, over_async_stream)
each_way = pytest.mark.parametrize("enqueue", WAYS)


def port_of(queue: LocalQueue) -> int:
    """The port on which the queue listens."""
    return int(queue.address.rpartition(":")[2])


@each_way
def test_the_next_address_is_tried_while_the_first_does_not_answer(
    enqueue: Enqueue, cqueue_queue: LocalQueue, resolve: Resolve, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first attempt has no time limit here, so only a second attempt beside it can succeed."""
    for module in (connections, async_connections):
        monkeypatch.setattr(module, "CONNECT_S_MAX", 1_000)
    # A listener whose backlog is full ignores attempts to connect, like a machine that is off.
    with (
        socket.create_server((HOST, 0), backlog=0) as off,
        socket.create_connection(off.getsockname()),
        socket.socket() as refusing,
    ):
        refusing.bind((HOST, 0))
        resolve(off.getsockname()[1], refusing.getsockname()[1], port_of(cqueue_queue))
        enqueue(NAME)
    assert Client(cqueue_queue.address).stats().total == 1


@each_way
def test_an_address_that_accepts_connections_and_hangs_is_left(
    enqueue: Enqueue, cqueue_queue: LocalQueue, resolve: Resolve, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The operating system accepts connections for a frozen node."""
    monkeypatch.setattr(streams, "CONNECT_S_MAX", 0.3)
    with socket.create_server((HOST, 0)) as frozen:
        resolve(frozen.getsockname()[1], port_of(cqueue_queue))
        enqueue(NAME, answer_s=0.3)
    assert Client(cqueue_queue.address).stats().total == 1


def test_families_alternate_and_failed_addresses_go_last() -> None:
    """Among the failed addresses, the one that failed first is tried first."""
    six = [connections.Peer(socket.AF_INET6, (f"2001:db8::{number}", 1, 0, 0)) for number in range(2)]
    four = [connections.Peer(socket.AF_INET, (f"192.0.2.{number}", 1)) for number in range(3)]
    connector = Connector(Tls())
    assert connector.in_order(six + four) == [six[0], four[0], six[1], four[1], four[2]]
    for peer in (six[0], four[0], six[0]):
        connector.note_failure(peer)
    assert connector.in_order(six + four) == [six[1], four[1], four[2], four[0], six[0]]


def test_a_call_that_gives_up_leaves_its_node(cqueue_queue: LocalQueue) -> None:
    """The time of the first call is over before it can try the second node."""
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        client = Client(f"127.0.0.1:{frozen.getsockname()[1]}", cqueue_queue.address, timeout_s=0.01, answer_s=0.05)
        with pytest.raises(OutcomeUnknown):
            client.enqueue()
        client._policy.answer_s = 30
        assert client.enqueue().id == 1


def test_a_name_may_end_with_a_dot(start_node: StartNode, resolve: Resolve, tmp_path: Path) -> None:
    """The certificate has the name without the dot."""
    authority = Authority(tmp_path, "ca")
    files = authority.given_files(NAME)
    node = start_node(wait=False, tls_cert=files.cert, tls_key=files.key)
    resolve(node.port)
    for enqueue in WAYS:
        enqueue(f"https://{NAME}.", ca_file=str(authority.path))
    assert Client(f"https://{NAME}", ca_file=str(authority.path)).stats().total == len(WAYS)
