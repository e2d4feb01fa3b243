"""`AsyncClient` with real nodes. The operations themselves are tested in test_client.py."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any

import pytest

from cqueue import AsyncClient, Client
from cqueue.errors import OutcomeUnknown, Refused, Unavailable
from tests.harness.fixtures import StartNode
from tests.harness.processes import Node


def public(kind: type) -> dict[str, Any]:
    """The public methods of a class."""
    return {name: method for name, method in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")}


def test_both_clients_have_the_same_methods_arguments_and_docstrings() -> None:
    """Only the way to get the result differs."""
    blocking, awaited = public(Client), public(AsyncClient)
    assert list(blocking) == list(awaited)
    for name, method in blocking.items():
        # Texts are compared, because each generic method has a type variable of its own.
        assert str(inspect.signature(method).parameters) == str(inspect.signature(awaited[name]).parameters), name
        assert name == "close" or method.__doc__ == awaited[name].__doc__


def run(addresses: list[Node], what: Callable[[AsyncClient], Awaitable[None]], **settings: Any) -> None:
    """Run `what` with a client of these nodes."""

    async def main() -> None:
        async with AsyncClient(*(f"{node.host}:{node.port}" for node in addresses), **settings) as client:
            await what(client)

    asyncio.run(main())


def test_a_job_goes_from_enqueue_to_its_result(start_node: StartNode) -> None:
    """As with `Client`, also if the job is so long that other clients get it compressed."""
    payload = {"n": 2**80, "text": "long " * 1_000}

    async def what(client: AsyncClient) -> None:
        added = await client.enqueue(payload, queue="mail")
        job = await client.dequeue(queue="mail")
        assert job is not None
        assert (job.payload, job.consumer) == (payload, "tester ü")
        await client.conclude(job, result=[1])
        assert (await client.wait(added.id, 5)).result == [1]
        assert await client.dequeue() is None
        assert [one.id async for one in client.iter_jobs()] == [added.id]
        assert [queue.name async for queue in client.iter_queues()] == ["mail"]
        with pytest.raises(Refused) as caught:
            await client.get(99)
        assert caught.value.code == "not_found"

    run([start_node()], what, consumer="tester ü")


def test_the_error_shows_whether_the_outcome_is_known(start_node: StartNode) -> None:
    """An unreachable node did nothing; a silent one may have."""
    node = start_node()
    node.pause()

    async def silent(client: AsyncClient) -> None:
        with pytest.raises(OutcomeUnknown) as caught:
            await client.enqueue()
        assert caught.value.code == "no_answer"

    run([node], silent, timeout_s=0.1, answer_s=0.1)
    node.resume()
    node.kill()

    async def gone(client: AsyncClient) -> None:
        with pytest.raises(Unavailable) as caught:
            await client.enqueue()
        assert caught.value.code == "unreachable"

    run([node], gone, timeout_s=0.1)


def test_events_arrive_as_they_happen(start_node: StartNode) -> None:
    """As with `Client`; see transport/test_events.py."""

    async def what(client: AsyncClient) -> None:
        await client.enqueue()
        await client.cancel(1)
        async with aclosing(client.events(after="0.0")) as events:
            assert [(await anext(events)).event for _ in range(2)] == ["enqueue", "cancel"]
        async with aclosing(client.events(after="nowhere")) as events:
            with pytest.raises(Refused):
                await anext(events)

    run([start_node()], what)
