"""Connections of both clients: TLS, tokens, pooling, and no retries beside those of the policy."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from cqueue import AsyncClient, Client
from cqueue.errors import OutcomeUnknown, Refused, Unavailable
from tests.client.transport.listener import listening
from tests.harness.fixtures import StartNode
from tests.server.raft.authority import Authority
from tests.server.web.callers import Callers


def blocking(address: str, **settings: Any) -> None:
    """Add two jobs on one connection."""
    with Client(address, **settings) as client:
        client.enqueue()
        client.enqueue()


def awaited(address: str, **settings: Any) -> None:
    """Add two jobs on one connection, with `AsyncClient`."""

    async def main() -> None:
        async with AsyncClient(address, **settings) as client:
            await client.enqueue()
            await client.enqueue()

    asyncio.run(main())


both = pytest.mark.parametrize("add_two", [blocking, awaited])
AddTwo = Callable[..., None]


@both
def test_a_connection_does_not_repeat_a_request(add_two: AddTwo) -> None:
    """Only the retry policy knows keys; without keys the caller gets the error."""
    with listening(answers=1) as listener:
        with pytest.raises(OutcomeUnknown):
            add_two(listener.address, keys=False)
        assert len(listener.heads) == 2


@both
def test_a_tls_error_in_the_response_leaves_the_outcome_unknown(add_two: AddTwo, tmp_path: Path) -> None:
    """The request had already arrived."""
    authority = Authority(tmp_path, "ca")
    files = authority.given_files("127.0.0.1")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(files.cert, files.key)
    with listening(answers=0, tls=tls) as listener:
        with pytest.raises(OutcomeUnknown):
            add_two(f"https://{listener.address}", ca_file=str(authority.path), keys=False)
        assert len(listener.heads) == 1


@both
def test_connections_are_kept(add_two: AddTwo) -> None:
    """Two requests use one connection."""
    with listening(answers=2) as listener:
        add_two(listener.address)
        assert len(listener.heads) == 2


@both
def test_certificates_are_checked_against_ca_file(add_two: AddTwo, tmp_path: Path) -> None:
    """A certificate of another authority ends the connection before a request is sent."""
    authority, other = Authority(tmp_path, "ca"), Authority(tmp_path, "other")
    files = authority.given_files("127.0.0.1")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(files.cert, files.key)
    with listening(answers=2, tls=tls) as listener:
        add_two(f"https://{listener.address}", ca_file=str(authority.path))
        assert len(listener.heads) == 2
        with pytest.raises(Unavailable, match=r"(?i)certificate"):
            add_two(f"https://{listener.address}", ca_file=str(other.path), timeout_s=0.1)
        assert len(listener.heads) == 2


@both
def test_a_client_certificate_is_sent_if_the_server_requires_one(add_two: AddTwo, tmp_path: Path) -> None:
    """Without one, no request is sent."""
    authority = Authority(tmp_path, "ca")
    files, own = authority.given_files("127.0.0.1"), authority.given_files("client", name="client")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(authority.path))
    tls.load_cert_chain(files.cert, files.key)
    tls.verify_mode = ssl.CERT_REQUIRED
    with listening(answers=2, tls=tls) as listener:
        add_two(
            f"https://{listener.address}", ca_file=str(authority.path), cert_file=str(own.cert), key_file=str(own.key)
        )
        assert len(listener.heads) == 2
        with pytest.raises((Unavailable, OutcomeUnknown)):
            add_two(f"https://{listener.address}", ca_file=str(authority.path), timeout_s=0.1)
        assert len(listener.heads) == 2


def test_the_token_is_sent_with_requests_events_and_streams(start_node: StartNode, tmp_path: Path) -> None:
    """Without it they are refused, with the reason."""
    callers = Callers(tmp_path)
    token = callers.add("ann", "operator")
    node = start_node(tokens=str(callers.path))
    address = f"{node.host}:{node.port}"
    with Client(address, token=token) as client, client.stream() as stream:
        stream.enqueue()
        assert next(stream).id == 1
        with closing(client.events(after="0.0")) as events:
            assert next(events).id == 1
    with Client(address) as client, client.stream() as stream, closing(client.events()) as events:
        for ask in (client.stats, lambda: next(stream), lambda: next(events)):
            with pytest.raises(Refused) as caught:
                ask()
            assert caught.value.code == "unauthenticated"


def test_threads_may_share_a_client(start_node: StartNode) -> None:
    """There are more threads than pooled connections."""
    node = start_node()
    with Client(f"{node.host}:{node.port}") as client, ThreadPoolExecutor(40) as pool:
        ids = [added.id for added in pool.map(client.enqueue, range(400))]
    assert sorted(ids) == list(range(1, 401))
