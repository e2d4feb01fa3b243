"""Debounce: an enqueue whose unique key is taken can replace the waiting job, under its id."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest

from cqueue.server.core.types.jobs import Attribute, Backoff, DependsOn, GroupKeys, Status, Unique
from cqueue.server.core.types.operations import Changes, Enqueue, Idempotent, NewJob, Options, Scoped, SetBounds, Update
from cqueue.server.core.types.results import Enqueued
from tests.compatibility import replicated_texts
from tests.server.core.driver import LEASE_MS, START_MS, Driver, encode
from tools.simulation import invariants

UNIQUE = Unique("k")


def new(payload: bytes, delay_ms: int = 1_000, unique: Unique | None = UNIQUE, **options: Any) -> NewJob:
    """A job that replaces the payload and the delay of the one that has its unique key."""
    return NewJob("mail", payload, options=Options(unique=unique, delay_ms=delay_ms, **{"debounce_ms": 0} | options))


def enqueue(queue: Driver, *news: NewJob) -> Enqueued:
    """Add these jobs in one request."""
    [result] = queue.perform(Enqueue(list(news)))
    assert isinstance(result, Enqueued)
    return result


def test_the_newest_payload_waits_for_its_full_delay(queue: Driver) -> None:
    """So a burst of changes leads to one job, after the last of them."""
    assert enqueue(queue, new(b"1")) == Enqueued([1])
    for payload in (b"2", b"3"):
        queue.pass_time(900)
        assert enqueue(queue, new(payload)) == Enqueued([1], [0], [0])
    queue.pass_time(999)
    assert queue.dequeue() == []
    queue.pass_time(1)
    assert [(job.id, job.payload) for job in queue.dequeue()] == [(1, b"3")]
    assert queue.events(1) == ["enqueue", "update", "update", "become_due", "hand_out"]
    assert invariants.check(queue.machine) == []


def test_the_delay_ends_at_the_latest_after_the_maximal_wait(queue: Driver) -> None:
    """It counts from the creation of the job, however often that is replaced."""
    for payload in (b"1", b"2", b"3"):
        enqueue(queue, new(payload, debounce_ms=2_500))
        queue.pass_time(800)
    enqueue(queue, new(b"4", debounce_ms=2_500))
    assert queue.job(1).due_ms == START_MS + 2_500
    queue.pass_time(100)
    assert [job.payload for job in queue.dequeue()] == [b"4"]


def test_a_job_that_has_waited_long_enough_runs_at_once(queue: Driver) -> None:
    """With the newest payload."""
    enqueue(queue, new(b"1", 9_000))
    queue.pass_time(2_500)
    assert enqueue(queue, new(b"2", debounce_ms=2_000)).replaced == [0]
    assert [job.payload for job in queue.dequeue()] == [b"2"]


def test_a_key_that_is_named_several_times_in_a_request_has_the_last_payload(queue: Driver) -> None:
    """One job is added. The answer lists the others as replaced."""
    other = Unique("l")
    news = [new(b"1"), new(b"2", 0, other), new(b"3", 2_000), NewJob("mail", b"4"), new(b"5", 3_000, other)]
    assert enqueue(queue, *news) == Enqueued([1, 2, 1, 3, 2], [2, 4], [2, 4])
    assert [queue.job(job_id).payload for job_id in (1, 2, 3)] == [b"3", b"5", b"4"]
    assert [queue.job(job_id).due_ms for job_id in (1, 2)] == [START_MS + 2_000, START_MS + 3_000]
    assert queue.events(2) == ["enqueue", "update", "delay"]
    assert invariants.check(queue.machine) == []


def test_only_the_jobs_that_ask_for_it_replace_others(queue: Driver) -> None:
    """The option belongs to the new job, not to the key."""
    enqueue(queue, new(b"1", debounce_ms=None))
    assert enqueue(queue, new(b"2", debounce_ms=None), new(b"3"), new(b"4", debounce_ms=None)) == Enqueued(
        [1, 1, 1], [0, 1, 2], [1]
    )
    assert queue.job(1).payload == b"3"


@pytest.mark.parametrize("scope", ["unfinished", "window"])
@pytest.mark.parametrize("status", ["IN_PROGRESS", "CONCLUDED", "DEAD", "gone"])
def test_a_job_that_was_handed_out_is_not_replaced(queue: Driver, status: Status, scope: Any) -> None:
    """It keeps the key as long as its scope says, and the answer lists a plain duplicate."""
    unique = Unique("k", scope, 9_000)
    enqueue(queue, new(b"1", 0, unique))
    queue.dequeue()
    if status == "CONCLUDED":
        queue.conclude(1)
    elif status != "IN_PROGRESS":
        queue.fail(1, retryable=False)
    if status == "gone":
        queue.set_queue(retention_ms=0)
        queue.pass_time(1)
    assert queue.status(1) == status
    is_taken = status == "IN_PROGRESS" or scope == "window"
    assert enqueue(queue, new(b"2", 0, unique)) == (Enqueued([1], [0]) if is_taken else Enqueued([2]))
    if status != "gone":
        assert queue.job(1).payload == b"1"
    assert invariants.check(queue.machine) == []


def test_with_the_scope_queued_a_leased_job_is_followed_by_a_new_one(queue: Driver) -> None:
    """Which later enqueues replace, and which is not undone by the older one."""
    unique = Unique("k", "queued")
    enqueue(queue, new(b"1", 0, unique))
    queue.dequeue()
    assert enqueue(queue, new(b"2", 0, unique)) == Enqueued([2])
    assert enqueue(queue, new(b"3", 0, unique)) == Enqueued([2], [0], [0])
    queue.pass_time(LEASE_MS)
    assert [job.payload for job in queue.dequeue(2)] == [b"3"]
    assert queue.changes(1)[-1].error == replicated_texts.SUPERSEDED.format(newer=2)


def test_a_job_that_backs_off_gets_the_new_payload_but_waits_as_long(queue: Driver) -> None:
    """An enqueue does not repeat a failed attempt earlier, and has all its attempts."""
    enqueue(queue, new(b"1", 0, backoff=Backoff("fixed", 60_000, 60_000)))
    queue.dequeue()
    queue.fail(1)
    enqueue(queue, new(b"2", 500))
    queue.pass_time(59_999)
    assert queue.dequeue() == []
    queue.pass_time(1)
    assert [(job.payload, job.attempt) for job in queue.dequeue()] == [(b"2", 1)]


def test_a_blocked_job_is_replaced_while_it_waits_for_others(queue: Driver) -> None:
    """Its dependencies stay; its other options are those of the last request."""
    [parent] = queue.enqueue("scan", queue="a")
    enqueue(queue, new(b"1", depends_on=DependsOn((parent,)), priority=3, tags={"to": "ann"}))
    assert enqueue(queue, new(b"2", 5_000, priority=4, tags={"to": "bob"})).replaced == [0]
    job = queue.job(2)
    assert (job.status, job.payload, job.priority, job.tags) == ("BLOCKED", b"2", 4, {"to": "bob"})
    queue.cancel(parent)
    assert queue.status(2) == "CANCELLED"
    assert invariants.check(queue.machine) == []


def test_a_job_that_is_cancelled_as_it_is_added_is_not_replaced(queue: Driver) -> None:
    """Its parent is dead. A later job of the request has the same key."""
    [parent] = queue.enqueue("scan")
    queue.cancel(parent)
    assert enqueue(queue, new(b"1", depends_on=DependsOn((parent,))), new(b"2")) == Enqueued([2, 2], [1])
    assert (queue.status(2), queue.job(2).payload) == ("CANCELLED", b"1")


def test_a_replacement_needs_free_memory(queue: Driver) -> None:
    """A refused request replaces nothing and adds nothing."""
    enqueue(queue, new(b"1"))
    queue.perform(SetBounds(9, queue.machine.state.taken_bytes + 2_000))
    [refused] = queue.perform(Enqueue([NewJob("mail", b"1"), new(b"2" * 2_000)]))
    assert refused.code == "queue_full"
    assert (queue.job(1).payload, queue.stats()) == (b"1", {"SCHEDULED": 1})


def test_a_repeated_request_replaces_once(queue: Driver) -> None:
    """Its answer lists the same positions, although the job has another payload by now."""
    enqueue(queue, new(b"1"))
    operation = Enqueue([NewJob("mail", b"0"), new(b"2")])
    request = Idempotent("k", hashlib.sha256(encode(operation)).digest(), operation)
    assert queue.perform(request) == [Enqueued([2, 1], [1], [1])]
    enqueue(queue, new(b"3"))
    queue.restart()
    assert queue.perform(request) == [Enqueued([2, 1], [1], [1])]
    assert queue.job(1).payload == b"3"


def test_an_earlier_answer_of_the_same_entry_keeps_the_old_payload(queue: Driver) -> None:
    """It shows the job as its own operation left it."""
    enqueue(queue, new(b"1"))
    operation = Scoped(("default",), Enqueue([new(b"3")]))
    updated, replaced = queue.perform(Update([1], Changes(payload=b"2")), operation)
    assert (updated.job.payload, replaced.replaced, queue.job(1).payload) == (b"2", [0], b"3")


@pytest.mark.parametrize("group_keys", [None, GroupKeys("ann")])
def test_the_last_request_decides_on_all_options(queue: Driver, group_keys: GroupKeys | None) -> None:
    """Those that it does not name have their defaults. The job has all its attempts again."""
    enqueue(queue, new(b"1", 0, priority=1, tags={"to": "ann"}, lease_ms=5, group_keys=GroupKeys("bob")))
    queue.enqueue("mail", group_keys=group_keys)
    queue.dequeue(lease_ms=1)
    queue.pass_time(1)
    attributes = {"shop": Attribute("String", "north")}
    options = Options(
        unique=UNIQUE, debounce_ms=0, attributes=attributes, group_keys=group_keys, max_attempts=1, expires_in_ms=9
    )
    assert enqueue(queue, NewJob("scan", b"2", options=options)).replaced == [0]
    job, details = queue.job(1), queue.details(1)
    assert (job.type, job.priority, job.tags, job.group_keys, job.max_attempts) == ("scan", 500, {}, group_keys, 1)
    assert (job.attempt, job.receives, details.attributes, details.expires_ms) == (0, 1, attributes, queue.now_ms + 9)
    assert invariants.check(queue.machine) == []
    assert queue.dequeue_ids(2) == [1, 2]


@pytest.mark.parametrize("later", [{"depends_on": DependsOn((1,))}, {"order_key": "other"}])
def test_dependencies_and_order_keys_cannot_be_replaced(queue: Driver, later: dict[str, Any]) -> None:
    """The job might wait for itself. Nothing is added, and the job stays as it is."""
    queue.enqueue("scan", queue="a")
    first = new(b"1", order_key="o")
    for news in ([first, new(b"2", **later)], [new(b"2", **later), NewJob("mail", b"3")]):
        [refused] = queue.perform(Enqueue(news))
        assert refused.code == "unique_key_taken"
        queue.enqueue("mail", payload=b"1", unique=UNIQUE, order_key="o")
    assert queue.job(2).payload == b"1"
    assert enqueue(queue, new(b"4", 0, order_key="o"), new(b"5", 0)).replaced == [0, 1]
    assert (queue.job(2).payload, queue.job(2).order_key) == (b"5", "o")


def test_a_job_that_has_left_the_queue_is_not_replaced(queue: Driver) -> None:
    """Its unique key stays taken there until the window ends."""
    unique = Unique("k", "window", 9_000)
    enqueue(queue, new(b"1", unique=unique))
    queue.update(1, queue="a")
    assert enqueue(queue, new(b"2", unique=unique)) == Enqueued([1], [0])
    assert queue.job(1).payload == b"1"


def test_a_ready_job_can_change_its_type(queue: Driver) -> None:
    """Its place among the others does not depend on that."""
    enqueue(queue, new(b"1", 0))
    queue.enqueue("mail", "scan")
    enqueue(queue, NewJob("scan", b"2", options=Options(unique=UNIQUE, debounce_ms=0)))
    assert queue.dequeue_ids(types=("mail",)) == [2]
    assert queue.dequeue_ids(3) == [1, 3]
    assert invariants.check(queue.machine) == []
