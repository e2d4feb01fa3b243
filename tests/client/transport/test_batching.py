"""Enqueues that several callers make at the same time share requests, and nothing else."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec
import pytest

from cqueue import AsyncClient, Client
from cqueue.client.requests import jobs
from cqueue.client.transport.batching import CALLS_MAX
from cqueue.client.transport.sends import Lost, Send
from cqueue.errors import OutcomeUnknown
from cqueue.testing import LocalQueue
from tests.client.traced import with_features
from tests.client.wire import Wire, in_loop

__all__ = ["with_features"]


async def outcomes_of(*calls: Coroutine[Any, Any, Any]) -> list[Any]:
    """The result or exception of each call."""
    return await asyncio.gather(*calls, return_exceptions=True)


def test_a_raw_payload_cannot_become_two_jobs_of_a_batch(cqueue_queue: LocalQueue) -> None:
    """It is refused, as it would be on its own."""

    async def use(client: AsyncClient, _wire: Wire) -> None:
        others = [client.enqueue() for _ in range(CALLS_MAX + 2)]
        *_, malformed = await outcomes_of(*others, client.enqueue(msgspec.Raw(b'1},{"payload":2')))
        assert (malformed.code, (await client.stats()).total) == ("invalid_json", CALLS_MAX + 2)

    in_loop(cqueue_queue.address, use)


def test_without_batching_each_call_has_a_request(cqueue_queue: LocalQueue) -> None:
    """As the constructor's argument says."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        await asyncio.gather(*(client.enqueue() for _ in range(20)))
        assert len(wire.sent) == 20

    in_loop(cqueue_queue.address, use, batching=False)


def test_all_calls_raise_an_error_of_the_connection() -> None:
    """Here the file with the certificates does not exist."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        errors = await outcomes_of(*(client.enqueue() for _ in range(20)))
        assert set(map(type, errors)) == {FileNotFoundError}

    in_loop("https://localhost:1", use, ca_file="/does/not/exist.pem")

    def enqueue(client: Client) -> type[BaseException]:
        with pytest.raises(FileNotFoundError) as caught:
            client.enqueue()
        return caught.type

    with Client("https://localhost:1", ca_file="/does/not/exist.pem") as client, ThreadPoolExecutor(20) as threads:
        assert set(threads.map(enqueue, [client] * 40)) == {FileNotFoundError}


@pytest.mark.parametrize("keys", [True, False])
def test_a_cancelled_task_leaves_its_batch(cqueue_queue: LocalQueue, keys: bool) -> None:  # noqa: FBT001
    """The others get their answers from the same request, even if it was the one that sent it."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        tasks = [asyncio.create_task(client.enqueue(number)) for number in range(20)]
        while not wire.batches:  # noqa: ASYNC110 - the client sends no event
            await asyncio.sleep(0)
        for number in (CALLS_MAX, CALLS_MAX + 1, 10):
            tasks[number].cancel()
        found = Counter(type(outcome).__name__ for outcome in await outcomes_of(*tasks))  # type: ignore[arg-type]
        assert found == {"Enqueued": 17, "CancelledError": 3}
        assert len(wire.batches) == 1

    in_loop(cqueue_queue.address, use, keys=keys)


def test_a_batch_keeps_its_key_after_the_call_that_sent_it_has_given_up(cqueue_queue, with_features):
    """The next request in the same session would outdate the key, and a job would run twice."""

    async def give_up_and_enqueue(client: AsyncClient) -> None:
        with pytest.raises(OutcomeUnknown):
            await client.run(jobs.enqueue("abandoned")._replace(timeout_s=0))
        cqueue_queue.enqueue("later")

    async def use(client: AsyncClient, wire: Wire) -> None:
        alone = [client.enqueue() for _ in range(CALLS_MAX)]
        await asyncio.gather(*alone, give_up_and_enqueue(client), client.enqueue("waiting"))
        assert len(wire.batches) == 2

    losses = [Lost("connection reset")]

    def lose_the_response_to_the_first_batch(request: Send) -> Lost | None:
        if not losses or not request.body.startswith(b"["):
            return None
        cqueue_queue._http.send(request)
        return losses.pop()

    in_loop(cqueue_queue.address, use, lose_the_response_to_the_first_batch, with_features(AsyncClient))
    with with_features(Client)(cqueue_queue.address) as reader:
        payloads = [job.payload for job in reader.iter_jobs() if job.payload]
    assert sorted(payloads) == ["abandoned", "later", "waiting"]


def test_a_task_cancelled_before_its_batch_is_sent_adds_no_job(cqueue_queue: LocalQueue) -> None:
    """The next one sends the batch without it."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        tasks = [asyncio.create_task(client.enqueue(number)) for number in range(20)]
        await asyncio.sleep(0)
        assert wire.batches == []
        for number in (CALLS_MAX, 10):
            tasks[number].cancel()
        await outcomes_of(*tasks)  # type: ignore[arg-type]
        payloads = {job.payload async for job in client.iter_jobs()}
        assert payloads == set(range(20)) - {CALLS_MAX, 10}

    in_loop(cqueue_queue.address, use)


def test_no_request_outlives_its_calls(cqueue_queue: LocalQueue) -> None:
    """It is cancelled with the last of them."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        tasks = [asyncio.create_task(client.enqueue()) for _ in range(20)]
        while not wire.batches:  # noqa: ASYNC110 - the client sends no event
            await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await outcomes_of(*tasks)  # type: ignore[arg-type]
        await asyncio.sleep(0)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    in_loop(cqueue_queue.address, use)


def test_calls_under_way_survive_close(cqueue_queue: LocalQueue) -> None:
    """As those with a request of their own do, on new connections."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        calls = asyncio.gather(*(client.enqueue() for _ in range(50)))
        while not wire.batches:  # noqa: ASYNC110 - the client sends no event
            await asyncio.sleep(0)
        await client.close()
        assert len({each.id for each in await calls}) == 50

    in_loop(cqueue_queue.address, use)


def test_tasks_of_several_loops_do_not_wait_for_each_other(cqueue_queue: LocalQueue) -> None:
    """Each loop has batches of its own."""
    client = AsyncClient(cqueue_queue.address)

    async def enqueue() -> int:
        return len(await asyncio.gather(*(client.enqueue() for _ in range(50))))

    with ThreadPoolExecutor(3) as threads:
        assert list(threads.map(lambda _: asyncio.run(enqueue()), range(6))) == [50] * 6
    assert cqueue_queue.stats().total == 300
