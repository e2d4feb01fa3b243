"""Steps, waits and answers with the Python client."""

from __future__ import annotations

import copy
import pickle
from datetime import timedelta

import msgspec
import pytest

from cqueue import DecodeError, Refused
from cqueue.client.models import Job
from cqueue.testing import LocalQueue


def _taken(q: LocalQueue) -> Job:
    job = q.dequeue()
    assert job is not None
    return job


def test_the_next_consumer_gets_the_steps_of_the_last_one(cqueue_queue: LocalQueue) -> None:
    """In their order, with the attempt that stored each."""
    q = cqueue_queue
    q.enqueue()
    first = _taken(q)
    assert (first.steps, first.waiting_for) == ((), None)
    q.progress(first, steps={"charge": {"id": "ch_1"}, "note": None})
    q.fail(first, retry_in_seconds=0)
    second = _taken(q)
    q.progress(second, percent=50, steps={"pack": [1, 2]})
    steps = q.get(1).steps
    assert [(step.name, step.value, step.attempt) for step in steps] == [
        ("charge", {"id": "ch_1"}, 1),
        ("note", None, 1),
        ("pack", [1, 2], 2),
    ]
    assert second.steps == steps[:2]
    assert second.created_at <= steps[0].at <= steps[2].at


def test_a_job_waits_for_an_answer(cqueue_queue: LocalQueue) -> None:
    """It is handed out at once when it comes, which costs no attempt."""
    q = cqueue_queue
    q.enqueue()
    waiting = q.release(_taken(q), wait_for="approval", delay_seconds=timedelta(days=14))
    assert (waiting.status, waiting.waiting_for, waiting.attempt) == ("SCHEDULED", "approval", 0)
    assert q.explain(1).reasons == ("asleep",)
    assert q.dequeue() is None
    assert q.answer(1, "approval", value=True).status == "QUEUED"
    job = _taken(q)
    assert [(step.name, step.value, step.attempt) for step in job.steps] == [("approval", True, 0)]
    assert (job.waiting_for, job.attempt) == (None, 1)


def test_a_wait_without_an_answer_ends_with_none(cqueue_queue: LocalQueue) -> None:
    """By default it lasts a year."""
    q = cqueue_queue
    q.enqueue_many([{}, {}])
    jobs = q.dequeue_many(2)
    q.release_many(jobs[:1], wait_for="approval", delay_seconds=60)
    lasting = q.release(jobs[1], wait_for="approval")
    assert lasting.run_at is not None
    assert lasting.run_at - q.now > timedelta(days=365)
    q.advance(61)
    assert [(step.name, step.value) for step in _taken(q).steps] == [("approval", None)]
    assert q.dequeue() is None


def test_answers_to_many_jobs(cqueue_queue: LocalQueue) -> None:
    """One that has another value already is refused; repeating an answer is allowed."""
    q = cqueue_queue
    q.enqueue_many([{}, {}])
    q.answer(2, "approval", value=False)
    outcomes = q.answer_many([1, 2], "approval", value=True)
    assert [(outcome.status, outcome.code) for outcome in outcomes] == [("QUEUED", None), (None, "step_exists")]
    assert q.answer(1, "approval", value=True).status == "QUEUED"


def test_a_job_starts_again_from_a_step(cqueue_queue: LocalQueue, wording) -> None:
    """By a redrive, or by an update if it waits."""
    q = cqueue_queue
    q.enqueue()
    job = _taken(q)
    q.progress(job, steps={"charge": 1, "pack": 2, "ship": 3})
    q.fail(job, retryable=False)
    with pytest.raises(Refused) as refused:
        q.redrive(1, from_step="bill")
    assert str(refused.value) == wording
    assert refused.value.code == "step_not_found"
    assert [step.name for step in q.redrive(1, from_step="ship").steps] == ["charge", "pack"]
    assert [step.name for step in q.update(1, from_step="pack").steps] == ["charge"]
    q.cancel(1)
    assert q.redrive_where(queue="default", status="CANCELLED", from_step="charge").matched == 1
    assert q.get(1).steps == ()


def test_a_step_that_python_cannot_represent_raises_when_it_is_read(cqueue_queue: LocalQueue, wording) -> None:
    """Numbers stay as they were sent."""
    q = cqueue_queue
    q.enqueue("ok")
    q.answer(1, "price", msgspec.Raw(b"1e400"))
    q.answer(1, "paid", value=True)
    job = _taken(q)
    assert (job.payload, job.steps[1].value) == ("ok", True)
    with pytest.raises(DecodeError) as caught:
        job.steps[0].value  # noqa: B018
    assert str(caught.value) == wording
    assert caught.value.raw == b"1e400"
    for same in (copy.deepcopy(job), pickle.loads(pickle.dumps(job))):  # noqa: S301
        assert same.steps[0].value_json == b"1e400"


def test_an_id_that_is_a_text_is_refused_with_the_reason(cqueue_queue: LocalQueue, wording) -> None:
    """Django gives the ids of its tasks as texts."""
    with pytest.raises(TypeError) as raised:
        cqueue_queue.answer("17", "paid", value=True)
    assert str(raised.value) == wording
