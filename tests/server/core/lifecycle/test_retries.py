"""New work, such as a duplicate or a message, brings a retry forward, unless a program has chosen its delay."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.feature_level import V1_0, V1_1, V1_5, V1_6
from cqueue.server.core.types.jobs import Backoff, Options, Unique
from cqueue.server.core.types.operations import AnswerStep, NewJob, SendMessage
from tests.server.core.driver import Driver
from tests.server.core.schedules import given_schedule, plan
from tests.simulation.compared import Compared

KEYED = {"unique": Unique("k"), "max_attempts": 12}


@pytest.fixture
def queue():
    compared = Compared()
    yield compared
    compared.compare()


def fail(queue, times, **how):
    """Fail job 1 this often, each time as soon as it is due."""
    for _ in range(times):
        queue.pass_time(max(queue.job(1).due_ms - queue.now_ms, 0))
        queue.fail(*queue.dequeue_ids(), **how)


def test_a_skipped_slot_brings_the_retry_forward(queue):
    given_schedule(queue, job=NewJob("sync", b"1", options=Options(max_attempts=25)), overlap="skip")
    plan(queue, queue.now_ms + 1)
    queue.pass_time(1)
    fail(queue, 10)
    plan(queue, queue.now_ms + 1)
    queue.pass_time(1)
    queue.pass_time(9_999)
    assert queue.dequeue_ids(2) == [1]


def test_a_flood_of_duplicates_causes_one_attempt_in_ten_seconds(queue):
    queue.enqueue("sync", **KEYED)
    fail(queue, 10)
    for _ in range(30):
        queue.enqueue("sync", **KEYED)
        queue.pass_time(1_000)
        for job_id in queue.dequeue_ids():
            queue.fail(job_id)
    assert (queue.job(1).attempt, queue.job(1).counted_attempts) == (13, 10)


def message(message_id):
    return SendMessage("default", "k", "say", b"1", message_id)


def test_a_flood_of_messages_causes_one_uncounted_attempt_in_ten_seconds(queue):
    queue.enqueue("sync", **KEYED)
    fail(queue, 10)
    for number in range(30):
        queue.perform(message(f"m{number}"))
        queue.pass_time(1_000)
        for job_id in queue.dequeue_ids():
            queue.fail(job_id)
    assert (queue.job(1).attempt, queue.job(1).counted_attempts) == (13, 10)


def test_a_repeated_message_and_a_plain_answer_are_no_new_work(queue):
    queue.enqueue("sync", **KEYED)
    queue.perform(message("a"))
    fail(queue, 10)
    due_ms = queue.job(1).due_ms
    queue.perform(message("a"))
    queue.perform(AnswerStep([1], "ok", b"1"))
    assert queue.job(1).due_ms == due_ms


@pytest.mark.parametrize(("level", "chosen_ms"), [(V1_5, None), (V1_6, 90_000)])
def test_a_message_ends_no_chosen_delay_and_no_backoff_of_level_14(level, chosen_ms):
    queue = Driver(level)
    queue.enqueue("sync", **KEYED)
    fail(queue, 10, retry_in_ms=chosen_ms)
    due_ms = queue.job(1).due_ms
    queue.perform(message("a"))
    assert queue.job(1).due_ms == due_ms


def test_a_unique_call_brings_forward_the_job_that_has_its_order_key(queue):
    queue.enqueue("sync", order_key="o", max_attempts=12)
    fail(queue, 10)
    queue.pass_time(10_000)
    queue.enqueue("sync", order_key="o")
    assert queue.status(1) == "SCHEDULED"
    queue.enqueue("sync", order_key="o", **KEYED)
    assert queue.status(1) == "QUEUED"


def test_each_debounce_replaces_the_backoff_with_its_own_delay(queue):
    queue.enqueue("sync", **KEYED)
    fail(queue, 10)
    for delay_ms in (9_000, 5_000):
        queue.enqueue("sync", debounce_ms=0, delay_ms=delay_ms, **KEYED)
        assert queue.job(1).due_ms == queue.now_ms + delay_ms


def test_a_job_dies_at_the_same_time_with_and_without_early_attempts():
    alone, urged = Driver(), Compared()
    for queue in (alone, urged):
        queue.enqueue("sync", **KEYED)
    fail(alone, 12)
    while urged.status(1) != "DEAD":
        urged.pass_time(min(max(urged.job(1).due_ms - urged.now_ms, 0), 60_000))
        urged.enqueue("sync", **KEYED)
        urged.fail(*urged.dequeue_ids())
    assert (urged.job(1).finished_ms, urged.job(1).attempt > 30) == (alone.job(1).finished_ms, True)


@pytest.mark.parametrize("debounce_ms", [None, 0])
@pytest.mark.parametrize("why", ["level 10", "short wait", "own backoff", "queue's backoff", "Retry", "operator"])
def test_a_delay_stays(why, debounce_ms):
    queue, backoff = Driver(V1_0 if why == "level 10" else V1_1), Backoff("fixed", 90_000, 90_000)
    if why == "queue's backoff":
        queue.set_queue(backoff=backoff)
    queue.enqueue("sync", backoff=backoff if why == "own backoff" else None, **KEYED)
    fail(queue, 5 if why == "short wait" else 6, retry_in_ms=90_000 if why == "Retry" else None)
    if why == "operator":
        queue.update(1, delay_ms=90_000)
    due_ms = queue.job(1).due_ms
    queue.enqueue("sync", debounce_ms=debounce_ms, **KEYED)
    assert queue.job(1).due_ms == due_ms > queue.now_ms


def test_a_duplicate_within_a_time_window_is_no_new_work(queue):
    options = KEYED | {"unique": Unique("k", "window", 3_600_000)}
    queue.enqueue("sync", **options)
    fail(queue, 6)
    assert (queue.enqueue("sync", **options), queue.status(1)) == ([1], "SCHEDULED")
