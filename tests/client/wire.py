"""Records the requests of a client, and can answer them instead of the node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from cqueue import AsyncClient, Client
from cqueue.client.transport.sends import Send, SendOutcome

Answering = Callable[[Send], SendOutcome | None]
DEADLINE_S = 30


class Wire:
    """What goes over the connections of a client. answer: replies instead of the node, unless it returns None."""

    def __init__(self, client: Client | AsyncClient, answer: Answering = lambda _: None) -> None:
        self.sent: list[Send] = []
        self._answer = answer
        self._send: Any = client._http.send
        send = self._await if isinstance(client, AsyncClient) else self._block
        client._http.send = send  # type: ignore[method-assign, assignment]
        if client._batcher is not None:
            client._batcher._send = send  # type: ignore[assignment]

    def _block(self, request: Send) -> SendOutcome:
        self.sent.append(request)
        return self._answer(request) or self._send(request)

    async def _await(self, request: Send) -> SendOutcome:
        self.sent.append(request)
        await asyncio.sleep(0)  # as a connection does
        reply: SendOutcome = self._answer(request) or await self._send(request)
        return reply

    @property
    def batches(self) -> list[Send]:
        """The requests with several jobs."""
        return [request for request in self.sent if (request.body or b"").startswith(b"[")]


def in_loop(
    address: str,
    use: Callable[[AsyncClient, Wire], Coroutine[Any, Any, None]],
    answer: Answering = lambda _: None,
    kind: Callable[..., AsyncClient] = AsyncClient,
    **settings: Any,
) -> None:
    """Run `use` with a new client."""

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S), kind(address, **settings) as client:
            await use(client, Wire(client, answer))

    asyncio.run(main())
