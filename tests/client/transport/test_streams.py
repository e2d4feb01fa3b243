"""`Client.stream`: pushed jobs, and reconnecting to another node."""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from threading import Event
from types import SimpleNamespace
from typing import Any

import pytest

from cqueue import AsyncClient, Client
from cqueue.client.async_client import AsyncStream
from cqueue.client.requests import jobs
from cqueue.client.sync_client import Stream
from cqueue.client.transport.streams import StreamProtocol
from cqueue.errors import OutcomeUnknown, Refused, Unavailable
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.processes import Node


@pytest.fixture
def node(start_node: StartNode) -> Node:
    """One node."""
    return start_node()


def address_of(node: Node) -> str:
    """The node's `host:port`."""
    return f"{node.host}:{node.port}"


def test_jobs_are_pushed_and_settled_on_one_connection(node: Node) -> None:
    """Never more than the credit at once."""
    with Client(address_of(node), consumer="tester ü") as client, client.stream(credit=2, queue="mail") as stream:
        added = stream.enqueue_many([{"payload": number, "queue": "mail"} for number in range(5)])
        taken = []
        for job in islice(stream, 5):
            taken.append(job)
            assert job.consumer == "tester ü"
            assert client.stats().jobs["IN_PROGRESS"] <= 2
            (outcome,) = stream.conclude_many([{"id": job.id, "lease_token": job.lease_token or 0, "result": job.id}])
            assert outcome.status == "CONCLUDED"
        assert [job.id for job in taken] == [one.id for one in added]
        assert client.get(added[0].id).result == added[0].id


def test_every_operation_works_on_a_stream(node: Node) -> None:
    """With the same outcomes as over HTTP."""
    with Client(address_of(node)) as client, client.stream(credit=1) as stream:
        stream.enqueue("one")
        job = next(stream)
        assert [one.status for one in stream.progress_many([job], percent=5)] == ["IN_PROGRESS"]
        assert [one.status for one in stream.extend_many([job], lease_seconds=60)] == ["IN_PROGRESS"]
        assert [one.status for one in stream.release_many([job])] == ["QUEUED"]
        job = next(stream)
        assert [one.status for one in stream.end_lease_many([job])] == ["QUEUED"]
        job = next(stream)
        assert [one.status for one in stream.fail_many([job], retryable=False)] == ["DEAD"]
        assert [one.status for one in stream.redrive_many([job])] == ["QUEUED"]
        job = next(stream)
        assert [one.cancel_requested for one in stream.cancel_many([job])] == [True]
        assert [one.status for one in stream.conclude_many([job])] == ["CANCELLED"]
        assert [one.status for one in stream.purge_many([job])] == ["CANCELLED"]
        later = stream.enqueue(delay_seconds=60)
        assert [one.status for one in stream.update_many([later], priority=1)] == ["SCHEDULED"]
        with pytest.raises(Refused) as caught:
            stream.enqueue(priority=-1)
        assert (caught.value.code, caught.value.pointer) == ("invalid_field", "/priority")


def test_threads_may_share_a_stream(node: Node) -> None:
    """Each job goes to one of them."""
    with Client(address_of(node)) as client, client.stream(credit=8) as stream, ThreadPoolExecutor(4) as pool:
        client.enqueue_many([{}] * 40)

        def work(_: int) -> list[int]:
            seen = []
            for job in islice(stream, 10):
                seen.append(job.id)
                stream.conclude_many([job])
            return seen

        seen = [job_id for ids in pool.map(work, range(4)) for job_id in ids]
    assert sorted(seen) == list(range(1, 41))


def test_invalid_options_are_refused(node: Node) -> None:
    """The error is raised on iteration and by later requests."""
    with Client(address_of(node)) as client, client.stream(credit=-1) as stream:
        with pytest.raises(Refused) as caught:
            next(stream)
        assert caught.value.code == "invalid_field"
        with pytest.raises(Refused):
            stream.enqueue()


def test_an_unreachable_node_raises_unavailable(node: Node) -> None:
    """After the client's `timeout_s`."""
    node.kill()
    with Client(address_of(node), timeout_s=0.3) as client, client.stream() as stream, pytest.raises(Unavailable):
        next(stream)


def test_closing_a_stream_ends_iteration(node: Node) -> None:
    """Also in a thread that waits for a job."""
    with Client(address_of(node)) as client, ThreadPoolExecutor(1) as pool, client.stream() as stream:
        waiting = pool.submit(list, stream)
        stream.close()
        assert waiting.result(timeout=30) == []


def test_a_closed_stream_releases_the_jobs_that_were_not_taken(node: Node) -> None:
    """At once, and their attempts do not count. Those taken are still held."""

    async def close_async_stream() -> None:
        async with AsyncClient(address_of(node)) as client, client.stream(credit=10) as stream:
            assert (await anext(stream)).id == 2

    with Client(address_of(node)) as client:
        client.enqueue_many([{}] * 10)
        with client.stream(credit=10) as stream:
            assert next(stream).id == 1
        assert [(job.status, job.attempt) for job in client.iter_jobs()] == [("IN_PROGRESS", 1), *[("QUEUED", 0)] * 9]
        asyncio.run(close_async_stream())
        assert [job.attempt for job in client.iter_jobs()] == [1, 1, *[0] * 8]


@pytest.mark.parametrize("does_connect_again", [True, False])
def test_jobs_that_were_lost_with_a_connection_use_up_no_attempt(
    node: Node, monkeypatch: pytest.MonkeyPatch, *, does_connect_again: bool
) -> None:
    """The next connection releases them, or the end of the stream."""
    receive, lost = StreamProtocol.receive, Event()

    def lose(protocol: StreamProtocol, frame: str | bytes) -> None:
        if b'"jobs"' in str(frame).encode() and not lost.is_set():
            lost.set()
            raise ConnectionResetError
        receive(protocol, frame)

    monkeypatch.setattr(StreamProtocol, "receive", lose)
    with Client(address_of(node)) as client:
        client.enqueue_many([{"max_attempts": 1}] * 3)
        with client.stream(credit=2) as stream:
            assert lost.wait(30)
            if does_connect_again:
                assert [(job.id, job.attempt) for job in islice(stream, 2)] == [(1, 1), (2, 1)]
                stream.conclude_many([1, 2])
        left = [job for job in client.iter_jobs() if not job.is_finished]
        assert {(job.status, job.attempt) for job in left} == {("QUEUED", 0)}


def test_a_release_that_is_cancelled_is_left_to_the_end_of_the_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    """Closing a stream cancels what it does in the background."""
    job: Any = SimpleNamespace(id=1, lease_token=2)

    async def main() -> None:
        link = AsyncClient("localhost:1").stream()._links.get()
        monkeypatch.setattr(link, "_release", lambda _request: asyncio.sleep(60))
        link._protocol.jobs.dropped = [job]
        release = asyncio.create_task(link._release_dropped())
        await asyncio.sleep(0)
        assert link._protocol.jobs.dropped == []
        release.cancel()
        await asyncio.wait([release])
        assert link._protocol.jobs.dropped == [job]

    asyncio.run(main())


def test_killing_a_node_loses_neither_jobs_nor_responses(start_cluster: StartCluster) -> None:
    """Open requests are sent to another node with the same keys, which also pushes jobs."""
    cluster = start_cluster()
    doomed, *others = cluster.nodes
    concluded: Counter[object] = Counter()
    with Client(*map(address_of, [doomed, *others])) as client, client.stream(credit=10, lease_seconds=2) as stream:
        for number in range(30):
            stream.enqueue(number)
        for job in stream:
            if len(concluded) == 10 and doomed.processes():
                doomed.kill()
                for number in range(30, 40):
                    stream.enqueue(number)
            (outcome,) = stream.conclude_many([job])
            concluded[job.payload] += outcome.status == "CONCLUDED"
            if len(+concluded) == 40:
                break
        assert set(concluded.values()) == {1}
        with Client(*map(address_of, others)) as other:
            assert other.stats().jobs["CONCLUDED"] == other.stats().total == 40


def test_both_streams_have_the_same_methods() -> None:
    """Only the way to get the result differs."""
    blocking, awaited = (
        {name for name, _ in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")}
        for kind in (Stream, AsyncStream)
    )
    assert blocking == awaited
    assert blocking - {"close", "run"} <= set(vars(jobs)) | set(vars(jobs))


def test_jobs_are_pushed_to_an_async_stream(node: Node) -> None:
    """As with `Client`."""

    async def main() -> None:
        async with AsyncClient(address_of(node)) as client, client.stream(credit=3) as stream:
            await asyncio.gather(*(stream.enqueue(number) for number in range(9)))
            seen = []
            async for job in stream:
                seen.append(job.payload)
                await stream.conclude_many([job])
                if len(seen) == 9:
                    break
            assert sorted(seen) == list(range(9))
            with pytest.raises(Refused):
                await stream.enqueue(priority=-1)
            waiting = asyncio.create_task(anext(stream))
            await stream.close()
            with pytest.raises(StopAsyncIteration):
                await waiting
        async with AsyncClient(address_of(node)) as client, client.stream(credit=-1) as stream:
            with pytest.raises(Refused):
                await anext(stream)
        node.kill()
        async with AsyncClient(address_of(node), timeout_s=0.3) as client, client.stream() as stream:
            with pytest.raises((Unavailable, OutcomeUnknown)):
                await anext(stream)

    asyncio.run(main())
