"""Opens the connections of `AsyncClient` and its streams, by the rules in `connections`.

An attempt includes its handshakes here. If the event loop were handed a connected socket instead, uvloop would close
the socket's descriptor twice when the call is cancelled.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Protocol

from cqueue.client.transport.connections import NEXT_ADDRESS_S, Connector, Peer
from cqueue.client.transport.sends import CONNECT_S_MAX
from cqueue.client.transport.wire import Address


class _Connection(Protocol):
    transport: asyncio.Transport


async def connect[C: _Connection](
    connector: Connector, address: Address, open_at: Callable[[str, int], Awaitable[C]]
) -> tuple[C, Peer]:
    """Like `Connector.connect`. `open_at` opens a connection to an IP address and port, with its handshakes."""

    async def attempt(peer: Peer) -> C:
        async with asyncio.timeout(CONNECT_S_MAX):
            return await open_at(*peer.address[:2])

    connector.check_scheme(address)
    peers = connector.in_order(await _resolve(address))
    untried = peers[::-1]
    attempts: dict[asyncio.Task[C], Peer] = {}
    failures: list[OSError] = []
    try:
        while untried or attempts:
            if untried:
                peer = untried.pop()
                attempts[asyncio.create_task(attempt(peer))] = peer
            wait_s = NEXT_ADDRESS_S if untried else None
            ended, _ = await asyncio.wait(attempts, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
            for task in ended:
                peer = attempts.pop(task)
                try:
                    connection = task.result()
                except OSError as error:
                    failures.append(error)
                else:
                    connector.note_winner(peer, peers)
                    return connection, peer
    finally:
        for task in attempts:
            with suppress(RuntimeError):  # the calling task is discarded after the end of its loop
                task.add_done_callback(_discard)
                task.cancel()
    raise connector.error_for(failures)


def _discard[C: _Connection](attempt: asyncio.Task[C]) -> None:
    """Close the connection of an attempt that has succeeded too late."""
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().transport.abort()


async def _resolve(address: Address) -> list[Any]:
    """Look up a node's name, like `getaddrinfo`. An IP address skips the lookup, which would need a thread."""
    try:
        ip_address(address.host)
    except ValueError:
        return await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    return [Peer(socket.AF_UNSPEC, (address.host, address.port))]
