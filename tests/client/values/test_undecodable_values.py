"""Valid JSON that Python cannot represent: each value affects only its own job."""

from __future__ import annotations

import asyncio
import copy
import pickle
from itertools import islice
from typing import Any

import msgspec
import pytest

from cqueue import AsyncClient, DecodeError, Job
from cqueue.testing import LocalQueue

ODD = ["1e400", '{"deep": [-1e999]}', "1" * 5001]


def enqueue(q: LocalQueue, *payloads: str) -> None:
    """Add jobs with these payloads, given as JSON."""
    q.enqueue_many([{"payload": msgspec.Raw(payload.encode())} for payload in payloads])


def seen(job: Job) -> Any:
    """The payload, or its JSON if it cannot be decoded."""
    try:
        return job.payload
    except DecodeError:
        return job.payload_json


@pytest.mark.parametrize("odd", ODD)
def test_an_undecodable_payload_raises_when_it_is_read(cqueue_queue: LocalQueue, odd: str, wording) -> None:
    """The error names it and has its JSON; the job can be settled."""
    enqueue(cqueue_queue, odd)
    job = cqueue_queue.dequeue()
    assert job is not None
    with pytest.raises(DecodeError) as caught:
        job.payload  # noqa: B018
    assert str(caught.value) == wording
    assert caught.value.raw == job.payload_json == odd.encode()
    for same in (copy.copy(job), pickle.loads(pickle.dumps(job)), msgspec.structs.replace(job, attempt=2)):  # noqa: S301
        assert seen(same) == odd.encode()
    assert cqueue_queue.fail(job, retryable=False).status == "DEAD"
    assert cqueue_queue.redrive(job).status == "QUEUED"


def test_an_undecodable_payload_does_not_affect_its_batch(cqueue_queue: LocalQueue) -> None:
    """In each list of jobs."""
    q = cqueue_queue
    enqueue(q, '"first"', "1e400", '{"last": null}')
    expected = ["first", b"1e400", {"last": None}]
    assert [seen(job) for job in q.iter_jobs()] == expected
    jobs = q.dequeue_many(10)
    assert [seen(job) for job in jobs] == expected
    assert type(jobs[0]) is Job
    assert [one.status for one in q.conclude_many(jobs)] == ["CONCLUDED"] * 3
    child = q.enqueue(depends_on=[job.id for job in jobs])
    assert [seen(job) for job in q.parents(child).jobs] == expected


def test_an_undecodable_payload_does_not_affect_a_stream(cqueue_queue: LocalQueue) -> None:
    """Of both clients."""
    enqueue(cqueue_queue, "1e400", "1")
    with cqueue_queue.stream() as stream:
        jobs = list(islice(stream, 2))
        assert [seen(job) for job in jobs] == [b"1e400", 1]
        stream.release_many(jobs)

    async def main() -> None:
        async with AsyncClient(cqueue_queue.address) as client, client.stream() as stream:
            assert [seen(await anext(stream)) for _ in range(2)] == [b"1e400", 1]

    asyncio.run(main())


def test_an_undecodable_result_raises_when_it_is_read(cqueue_queue: LocalQueue, wording) -> None:
    """The payload of the same job can be read."""
    job_id = cqueue_queue.enqueue("payload").id
    cqueue_queue.conclude(cqueue_queue.dequeue() or 0, result=msgspec.Raw(b"1e400"))
    job = cqueue_queue.get(job_id)
    assert (job.payload, job.result_json) == ("payload", b"1e400")
    with pytest.raises(DecodeError) as raised:
        cqueue_queue.result(job_id)
    assert str(raised.value) == wording


def test_an_undecodable_payload_does_not_affect_other_schedules(cqueue_queue: LocalQueue) -> None:
    """It stays JSON, which `set_schedule` accepts."""
    q = cqueue_queue
    q.set_schedule("a", every_seconds=60, job={"payload": msgspec.Raw(b"1e400"), "queue": "odd"})
    q.set_schedule("b", every_seconds=60, job={"payload": 1})
    odd, other = q.iter_schedules()
    assert (bytes(odd.job["payload"]), odd.job["queue"], other.job["payload"]) == (b"1e400", "odd", 1)
    assert bytes(q.set_schedule("c", every_seconds=60, job={"payload": odd.job["payload"]}).job["payload"]) == b"1e400"


def test_a_page_of_children_still_says_how_many_are_unfinished(cqueue_queue: LocalQueue) -> None:
    """Otherwise their parent would go on before they have ended."""
    cqueue_queue.enqueue()
    parent = cqueue_queue.dequeue()
    assert parent is not None
    cqueue_queue.progress(parent, enqueue=[{"payload": msgspec.Raw(b"1e400")}], children="parts")
    assert cqueue_queue.children(parent, "parts").unfinished == 1


def test_a_payload_and_a_result_that_can_be_decoded_are_also_available_as_json(cqueue_queue: LocalQueue) -> None:
    job_id = cqueue_queue.enqueue("payload").id
    cqueue_queue.conclude(cqueue_queue.dequeue() or 0, result=[1])
    job = cqueue_queue.get(job_id)
    assert (job.payload_json, job.result_json) == (b'"payload"', b"[1]")
