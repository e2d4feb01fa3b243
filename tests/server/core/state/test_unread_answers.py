"""The status names the jobs that have finished without reading an answer."""

import pytest

from cqueue.server.core.state.unread_answers import JOBS_MAX
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.constants import LATELY_MS
from cqueue.server.core.types.queries import Diagnose
from tests.server.core.driver import Driver


def unread(queue: Driver, reach=None) -> list[int]:
    return [each.job_id for each in queue.machine.query(Diagnose(reach)).findings if each.code == "answer_unread"]


def given_an_answered_job(queue: Driver) -> int:
    queue.enqueue("dunning")
    [job_id] = queue.dequeue_ids()
    queue.answer(job_id, "transfer", b"900")
    return job_id


def test_an_unread_answer_is_a_problem_for_an_hour_even_if_its_job_is_deleted(queue: Driver) -> None:
    queue.conclude(given_an_answered_job(queue))
    queue.restart()
    assert (unread(queue), unread(queue, ("other",))) == ([1], [])
    queue.purge(1)
    queue.pass_time(LATELY_MS - 1)
    assert unread(queue) == [1]
    queue.pass_time(1)
    assert unread(queue) == []
    queue.pass_time(60_000)
    assert queue.machine.state.unread_answers.by_queue == {}


def test_a_redrive_that_reads_the_answer_ends_the_problem(queue: Driver) -> None:
    queue.fail(given_an_answered_job(queue), retryable=False)
    assert unread(queue) == [1]
    queue.redrive(1)
    assert unread(queue) == []
    queue.dequeue()
    queue.settle(ops.Progress([ops.Report(1, answers_read=(("transfer", ""),))]))
    queue.conclude(1)
    queue.purge(1)
    assert unread(queue) == []


@pytest.mark.parametrize("is_delivered", [False, True])
def test_an_awaited_answer_is_read_with_the_next_delivery(queue: Driver, *, is_delivered: bool) -> None:
    queue.enqueue("dunning")
    queue.dequeue()
    queue.release(1, delay_ms=60_000, wait_for="transfer")
    queue.pass_time(1)
    queue.answer(1, "transfer", b"900")
    if is_delivered:
        queue.release(*queue.dequeue_ids())
    queue.cancel(1)
    assert unread(queue) == ([] if is_delivered else [1])


def test_the_newest_jobs_of_many_are_named(queue: Driver, wording) -> None:
    ids = queue.enqueue(*["dunning"] * (JOBS_MAX + 1))
    queue.perform(ops.AnswerStep(ids, "transfer", b"900"), ops.Cancel(ids))
    assert [each.detail for each in queue.machine.query(Diagnose()).findings] == wording


@pytest.mark.parametrize(("tags", "expected"), [({"task_id": "7"}, []), ({}, [1])])
def test_the_revoke_of_a_celery_task_is_no_unread_answer(queue: Driver, tags, expected) -> None:
    queue.enqueue("add", tags=tags)
    queue.dequeue()
    queue.answer(1, "revoked", b"true")
    queue.conclude(1)
    assert unread(queue) == expected
