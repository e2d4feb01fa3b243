"""A failed attempt begins the waits of the job's other branches, and keeps its backoff."""

from __future__ import annotations

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V2_0, V3_0, level_of, without_ignorable
from cqueue.server.core.types.jobs import Backoff
from cqueue.server.core.types.operations import AnswerStep, Fail, FailedAttempt, NewWait, SetQuota
from tests.server.core.driver import START_MS, Driver

FIXED = Backoff("fixed", 5_000, 5_000)
REMINDER = NewWait(("reminder",), 7_000)


def fail(queue: Driver, **how) -> str:
    assert queue.dequeue_ids() == [1]
    return queue.fail(1, **how)


def test_a_wait_keeps_its_deadline_through_failures_and_ends_with_a_backoff(queue):
    queue.enqueue("order", backoff=FIXED)
    for due_ms in (5_000, 10_000):
        assert fail(queue, waits=(REMINDER,)) == "SCHEDULED"
        job = queue.job(1)
        assert (job.due_ms, job.details.waits_for, job.details.steps) == (START_MS + due_ms, "", None)
        assert [wait.ends_ms for wait in job.details.waits] == [START_MS + 7_000]
        queue.pass_time(5_000)
    [job] = queue.dequeue()
    assert (job.attempt, job.details.steps["reminder"].is_timeout, job.details.waits) == (3, True, ())


def test_an_answer_ends_such_a_wait_but_not_the_backoff(queue):
    queue.enqueue("order", backoff=FIXED)
    fail(queue, waits=(REMINDER,))
    queue.perform(AnswerStep([1], "reminder", b"1"))
    job = queue.job(1)
    assert (job.status, job.details.waits, job.details.steps["reminder"].wait) == ("SCHEDULED", (), ("reminder",))


def test_a_job_that_dies_begins_no_wait(queue):
    queue.enqueue("order")
    assert fail(queue, retryable=False, waits=(REMINDER,)) == "DEAD"
    assert queue.job(1).details.waits == ()


def test_a_failure_counts_although_the_job_has_no_room_for_its_waits(queue, monkeypatch):
    monkeypatch.setattr(constants, "STEPS_MAX", 1)
    queue.enqueue("order")
    assert fail(queue, waits=(REMINDER, NewWait(("review",), 1))) == "SCHEDULED"
    assert queue.job(1).details.waits == ()


def test_a_failure_counts_although_its_waits_exceed_the_quota(queue):
    queue.perform(SetQuota("default", 20_000))
    queue.enqueue("order")
    assert fail(queue, waits=(NewWait(tuple(f"{number:0100}" for number in range(900)), 1),)) == "SCHEDULED"
    assert queue.job(1).details.waits == ()


def test_the_backoff_follows_the_failures_of_the_step_if_they_exceed_the_attempts(queue):
    queue.enqueue("order", backoff=Backoff("exponential", 1_000, 60_000, 0))
    due_ms = START_MS
    for failures, wait_ms in ((4, 8_000), (1, 2_000)):
        fail(queue, failures=failures)
        due_ms += wait_ms
        assert queue.job(1).due_ms == due_ms
        queue.pass_time(wait_ms)


def test_a_cluster_with_older_nodes_takes_the_failure_without_these_fields():
    operation = Fail([FailedAttempt(1, error="down", waits=(REMINDER,), failures=2)])
    assert level_of(operation) == V3_0
    assert without_ignorable(operation, V2_0) == Fail([FailedAttempt(1, error="down")])
