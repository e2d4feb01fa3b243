"""Enqueues that several callers make at the same time share requests, and nothing else."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec
import pytest

from cqueue import AsyncClient, Client
from cqueue.client import batching
from cqueue.client.batching import CALLS_MAX, JOB_BYTES_MAX, JOBS_MAX
from cqueue.client.models import Enqueued
from cqueue.client.retry import Lost, Response, Send, SendOutcome
from cqueue.errors import CqueueError, OutcomeUnknown, Refused, Unavailable
from cqueue.testing import LocalQueue
from tests.client.wire import Wire, in_loop


async def outcomes_of(*calls: Coroutine[Any, Any, Any]) -> list[Any]:
    """The result or exception of each call."""
    return await asyncio.gather(*calls, return_exceptions=True)


def test_a_thousand_tasks_need_a_handful_of_requests(cqueue_queue: LocalQueue) -> None:
    """Each gets the id of its own job."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        added = await asyncio.gather(*(client.enqueue(number) for number in range(1000)))
        assert len(wire.sent) == CALLS_MAX + 1
        payloads = {job.id: job.payload async for job in client.iter_jobs()}
        assert [payloads[each.id] for each in added] == list(range(1000))

    in_loop(cqueue_queue.address, use)


def test_a_batch_has_a_maximum_of_jobs(cqueue_queue: LocalQueue) -> None:
    """Further calls form the next one."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        await asyncio.gather(*(client.enqueue() for _ in range(CALLS_MAX + JOBS_MAX + 2)))
        assert [len(json.loads(each.body or b"")) for each in wire.batches] == [JOBS_MAX, 2]

    in_loop(cqueue_queue.address, use)


def test_a_batch_has_a_maximum_size(cqueue_queue: LocalQueue) -> None:
    """That of a request that nodes accept by default. Large jobs are sent on their own."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        text = "x" * (JOB_BYTES_MAX - 100)
        await asyncio.gather(*(client.enqueue(text) for _ in range(40)), client.enqueue(text * 2))
        assert len(wire.batches) == 3
        assert max(len(each.body or b"") for each in wire.batches) <= batching.BYTES_MAX
        assert sum(len(each.body or b"") > JOB_BYTES_MAX for each in wire.sent) == 3 + 1
        assert (await client.stats()).total == 41

    in_loop(cqueue_queue.address, use)


@pytest.mark.realtime
def test_each_call_gets_its_own_outcome(cqueue_queue: LocalQueue) -> None:
    """With the error, duplicate or replacement that it would get on its own."""
    cqueue_queue.configure_queue("small", max_depth=1)
    cqueue_queue.enqueue("old", unique_key="b", delay_seconds=60)

    async def use(client: AsyncClient, wire: Wire) -> None:
        first = [client.enqueue() for _ in range(CALLS_MAX)]
        outcomes = await outcomes_of(
            *first,
            client.enqueue(priority=-1),
            client.enqueue(depends_on=[{"position": 0}]),
            client.enqueue(msgspec.Raw(b'1},{"payload":2')),
            client.enqueue(queue="small"),
            client.enqueue(queue="small"),
            client.enqueue(unique_key="a"),
            client.enqueue(unique_key="a"),
            client.enqueue("new", unique_key="b", unique_replace=True),
            client.enqueue("last"),
        )
        invalid, dependent, malformed, *others, replaced, last = outcomes[CALLS_MAX:]
        assert len(wire.batches) > 1
        assert facts_of(invalid) == facts_of(error_of(lambda: cqueue_queue.enqueue(priority=-1)))
        assert facts_of(dependent) == facts_of(error_of(lambda: cqueue_queue.enqueue(depends_on=[{"position": 0}])))
        assert facts_of(malformed)[:2] == (Refused, "invalid_json")
        # The halves of a refused batch are sent at the same time, so either of two equal calls may be the first.
        full, small = sorted(others[:2], key=lambda outcome: isinstance(outcome, Enqueued))
        assert facts_of(full)[:2] == (Unavailable, "queue_full")
        assert (await client.get(small)).queue == "small"
        unique, duplicate = sorted(others[2:], key=lambda outcome: outcome.duplicate)
        assert (duplicate.id, unique.duplicate, duplicate.duplicate) == (unique.id, False, True)
        assert replaced == Enqueued(1, duplicate=True, replaced=True)
        assert (await client.get(1)).payload == "new"
        assert (await client.get(last)).payload == "last"
        assert (await client.stats()).total == 1 + CALLS_MAX + 3

    in_loop(cqueue_queue.address, use, timeout_s=1)


def error_of(enqueue: Callable[[], object]) -> CqueueError:
    """The error of a call that is made on its own."""
    with pytest.raises(CqueueError) as caught:
        enqueue()
    return caught.value


def facts_of(error: CqueueError) -> tuple[Any, ...]:
    """What callers see of an error, but for the id of the request."""
    return type(error), error.code, error.pointer, error.detail


def test_a_call_with_a_key_of_its_own_is_sent_on_its_own(cqueue_queue: LocalQueue) -> None:
    """So that a later repeat adds no second job."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        added = await asyncio.gather(*(client.enqueue(number, key=f"order-{number}") for number in range(10)))
        assert [await client.enqueue(number, key=f"order-{number}") for number in range(10)] == added
        assert wire.batches == []

    in_loop(cqueue_queue.address, use)


def test_without_batching_each_call_has_a_request(cqueue_queue: LocalQueue) -> None:
    """As the constructor's argument says."""

    async def use(client: AsyncClient, wire: Wire) -> None:
        await asyncio.gather(*(client.enqueue() for _ in range(20)))
        assert len(wire.sent) == 20

    in_loop(cqueue_queue.address, use, batching=False)


def test_a_batch_with_an_unknown_outcome_is_repeated_as_it_was(cqueue_queue: LocalQueue) -> None:
    """With the same key, so that each job is added once."""
    full = Response(503, {"retry-after": "0"}, b'{"detail":"it is full","code":"queue_full"}')
    failures = [full, Lost("connection reset")]

    def fail_twice(request: Send) -> SendOutcome | None:
        if not failures or not (request.body or b"").startswith(b"["):
            return None
        failure = failures.pop()
        if isinstance(failure, Lost):
            # The node executes the request, but its answer does not arrive.
            with Client(cqueue_queue.address) as other:
                assert isinstance(other._http.send(request), Response)
        return failure

    async def use(client: AsyncClient, wire: Wire) -> None:
        added = await asyncio.gather(*(client.enqueue() for _ in range(50)))
        assert len(wire.batches) == 3
        assert len({request.body for request in wire.batches}) == 1
        assert len({request.headers["Idempotency-Key"] for request in wire.batches}) == 1
        assert len({each.id for each in added}) == (await client.stats()).total == 50

    in_loop(cqueue_queue.address, use, fail_twice)


def test_without_keys_no_batch_is_repeated(cqueue_queue: LocalQueue) -> None:
    """Its calls raise `OutcomeUnknown`, and decide themselves."""

    def lose(request: Send) -> SendOutcome | None:
        return Lost("connection reset") if (request.body or b"").startswith(b"[") else None

    async def use(client: AsyncClient, wire: Wire) -> None:
        found = Counter(map(type, await outcomes_of(*(client.enqueue() for _ in range(50)))))
        assert found[OutcomeUnknown] == 50 - CALLS_MAX
        assert len(wire.batches) == 1
        assert "Idempotency-Key" not in wire.batches[0].headers

    in_loop(cqueue_queue.address, use, lose, keys=False)


def test_a_refusal_that_no_job_caused_is_not_retried_for_each() -> None:
    """A wrong token would otherwise be sent a thousand times."""
    wrong = Response(401, {}, b'{"detail":"the token is wrong","code":"invalid_token"}')

    async def use(client: AsyncClient, wire: Wire) -> None:
        errors = await outcomes_of(*(client.enqueue() for _ in range(100)))
        assert {(type(error), error.code) for error in errors} == {(Refused, "invalid_token")}
        assert len(set(map(id, errors))) == 100
        assert len(wire.sent) == CALLS_MAX + 1

    in_loop("localhost:1", use, lambda _: wrong)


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
