"""Updates with another queue: a waiting job moves there."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.types.feature_level import level_of
from cqueue.server.core.types.jobs import WAITING, Backoff, DependsOn, GroupKeys, Job, Status, Unique
from cqueue.server.core.types.operations import Changes, Dequeue, Idempotent, Scoped, SetBounds, SetLimit, Update
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import START_MS, Driver, encode, given_a_job, is_sound, word
from tools.simulation import invariants


@pytest.mark.parametrize("status", sorted(WAITING))
def test_a_waiting_job_moves_to_another_queue(queue: Driver, status: Status) -> None:
    """It keeps its status, and has the attempts of that queue."""
    queue.set_queue("a", max_attempts=7, lease_ms=9_000)
    job_id = given_a_job(queue, status)
    due_ms = queue.job(job_id).due_ms
    assert queue.update(job_id, queue="a") == status
    job = queue.get(job_id)
    assert isinstance(job, Job)
    assert (job.queue, job.attempts_allowed, job.due_ms) == ("a", 7, due_ms)
    assert (queue.stats(), queue.stats("a")) == ({}, {status: 1})
    assert queue.events(job_id) == ["enqueue", "update"]
    assert not queue.has_queue("default")
    assert is_sound(queue)


def test_the_attempts_of_a_moved_job_count_from_zero(queue: Driver) -> None:
    """Whatever it had before. A job that backs off continues to do so."""
    queue.enqueue("mail", max_attempts=3, backoff=Backoff("fixed", 1_000, 1_000))
    for _ in range(2):
        queue.dequeue()
        queue.fail(1)
        queue.pass_time(1_000 if queue.job(1).attempt == 1 else 0)
    assert queue.update(1, queue="a", max_attempts=1) == "SCHEDULED"
    assert (queue.job(1).attempt, queue.job(1).max_attempts) == (0, 1)
    assert queue.explain(1).reasons == ["backing_off"]
    queue.pass_time(1_000)
    assert queue.dequeue(queues=("a",))[0].attempt == 1
    assert is_sound(queue)


def test_a_move_to_the_same_queue_changes_nothing_else(queue: Driver) -> None:
    """Neither its attempts nor its lease time."""
    queue.set_queue(max_depth=1)
    queue.enqueue("mail", max_attempts=3, lease_ms=1_000)
    queue.dequeue()
    queue.fail(1, retry_in_ms=0)
    assert queue.update(1, queue="default", priority=3) == "QUEUED"
    job = queue.job(1)
    assert (job.attempt, job.max_attempts, job.lease_ms, job.priority) == (1, 3, 1_000, 3)
    assert queue.update(1, queue="default", max_attempts=1) == "attempts_used"


def test_other_fields_can_be_changed_with_the_queue(queue: Driver) -> None:
    """They apply there."""
    queue.enqueue("mail", "mail", tags={"to": "ann"})
    changes = {"priority": 1, "payload": b"2", "tags": {"to": "bob"}, "expires_in_ms": 9_000}
    assert queue.update(2, queue="a", **changes) == "QUEUED"
    assert queue.update(1, queue="a", delay_ms=5_000) == "SCHEDULED"
    assert is_sound(queue)
    [job] = queue.dequeue(2, queues=("a",), tags={"to": "bob"})
    assert (job.id, job.priority, job.payload) == (2, 1, b"2")


def test_consumers_of_the_new_queue_are_woken(queue: Driver) -> None:
    """As for a new job."""
    queue.enqueue("mail")
    queue.update(1, queue="a")
    assert ("a", "mail") in queue.machine.state.ready_now


@pytest.mark.parametrize(
    ("expires_in_ms", "changes", "expected_ms"),
    [(0, {}, 5_000), (0, {"expires_in_ms": 0}, 0), (0, {"expires_in_ms": 7}, 7), (9_000, {}, 9_000)],
)
def test_a_job_without_an_expiry_gets_that_of_the_new_queue(
    queue: Driver, expires_in_ms: int, changes: dict[str, int], expected_ms: int
) -> None:
    """Unless the request has one."""
    queue.set_queue("a", expires_in_ms=5_000)
    queue.set_queue("b", delay_ms=5_000)
    queue.enqueue("mail", expires_in_ms=expires_in_ms)
    queue.update(1, queue="b")
    assert queue.details(1).expires_ms == (START_MS + expires_in_ms if expires_in_ms else 0)
    queue.update(1, queue="a", **changes)
    assert queue.details(1).expires_ms == (START_MS + expected_ms if expected_ms else 0)
    assert is_sound(queue)


# -- keys and limits -------------------------------------------------------------------------------


@pytest.mark.parametrize("first", ["default", "b"])
def test_a_job_that_shall_never_expire_does_not_in_another_queue(queue: Driver, first: str) -> None:
    """Whether that was set before or after it left its first queue."""
    for name in ("default", "a", "b"):
        queue.set_queue(name, expires_in_ms=1_000)
    queue.enqueue("mail")
    queue.update(1, queue=first)
    queue.update(1, expires_in_ms=0)
    queue.update(1, queue="a")
    queue.pass_time(5_000)
    assert queue.status(1) == "QUEUED"


@pytest.mark.parametrize("group_keys", [GroupKeys("ann"), GroupKeys("ann", "smtp"), GroupKeys(shared="api")])
def test_a_moved_job_has_its_keys_in_the_new_queue(queue: Driver, group_keys: GroupKeys) -> None:
    """The limits there apply to it, and those of the old queue no longer do."""
    queue.set_queue("a", key_max_in_progress=1)
    queue.perform(SetLimit("api", LimitSettings(1)))
    queue.enqueue("mail", "mail", group_keys=group_keys)
    for job_id in (1, 2):
        queue.update(job_id, queue="a")
        assert is_sound(queue)
    assert queue.dequeue_ids(2) == []
    assert queue.dequeue_ids(2, queues=("a",)) == ([1, 2] if group_keys == GroupKeys("ann") else [1])
    assert is_sound(queue)


def test_the_unique_key_moves_with_the_job(queue: Driver) -> None:
    """It is free in the old queue."""
    queue.enqueue("mail", unique=Unique("k"))
    queue.update(1, queue="a")
    assert queue.enqueue("mail", unique=Unique("k")) == [2]
    assert queue.enqueue("mail", queue="a", unique=Unique("k")) == [1]
    assert queue.update(2, queue="a") == "unique_key_taken"
    assert is_sound(queue)


def test_a_unique_key_with_a_window_is_taken_in_both_queues_until_the_window_ends(queue: Driver) -> None:
    """So neither runs a repeated request. The job can return meanwhile."""
    unique = Unique("k", "window", 1_000)
    queue.enqueue("mail", unique=unique)
    queue.pass_time(900)
    for name in ("a", "default", "a"):
        assert queue.update(1, queue=name) == "QUEUED"
        assert is_sound(queue)
    queue.pass_time(99)
    assert [queue.enqueue("mail", queue=name, unique=unique) for name in ("default", "a")] == [[1], [1]]
    queue.pass_time(1)
    assert [queue.enqueue("mail", queue=name, unique=unique) for name in ("default", "a")] == [[2], [3]]
    assert queue.update(2, queue="a") == "unique_key_taken"
    assert is_sound(queue)


def test_a_moved_job_joins_the_line_of_its_order_key(queue: Driver) -> None:
    """The next one in the old queue goes on. A job that was held back only there is ready in the new queue."""
    queue.enqueue("mail", "mail", "mail", "mail", order_key="o")
    assert queue.update(3, queue="a") == "QUEUED"
    assert queue.update(1, queue="a") == "QUEUED"
    assert queue.events(3) == ["enqueue", "update", "unblock", "hold_back"]
    assert queue.statuses(2, 4) == ["QUEUED", "BLOCKED"]
    assert is_sound(queue)
    assert queue.dequeue_ids(4, queues=("a", "default")) == [1, 2]
    queue.conclude(1)
    assert queue.dequeue_ids(4, queues=("a", "default")) == [3]


def test_a_moved_job_waits_for_a_newer_one_that_has_begun(queue: Driver) -> None:
    """Also while that one waits for its next attempt."""
    queue.enqueue("mail", order_key="o")
    queue.enqueue("mail", queue="a", order_key="o")
    queue.dequeue(queues=("a",))
    queue.fail(2, retry_in_ms=5_000)
    assert queue.update(1, queue="a") == "BLOCKED"
    assert queue.events(1) == ["enqueue", "update", "hold_back"]
    assert is_sound(queue)
    queue.pass_time(5_000)
    assert queue.dequeue_ids(2, queues=("a",)) == [2]


def test_the_delay_of_a_job_goes_on_while_it_is_held_back(queue: Driver) -> None:
    """It is ready once its turn has come and its delay is over."""
    queue.enqueue("mail", queue="a", order_key="o")
    delayed = [*queue.enqueue("mail", order_key="o", delay_ms=5_000), *queue.enqueue("mail", order_key="o")]
    for job_id in delayed:
        assert queue.update(job_id, queue="a") == "BLOCKED"
    assert queue.explain(delayed[0]).reasons == ["order", "delayed"]
    assert is_sound(queue)
    queue.cancel(1)
    assert queue.statuses(*delayed) == ["SCHEDULED", "BLOCKED"]
    assert queue.job(delayed[0]).due_ms == START_MS + 5_000


def test_a_job_overtakes_a_newer_one_that_is_blocked(queue: Driver) -> None:
    """That one may depend on it, and neither would ever run."""
    queue.enqueue("mail", "mail", order_key="o")
    queue.enqueue("mail", queue="a", order_key="o", depends_on=DependsOn((2,)))
    assert queue.update(2, queue="a") == "QUEUED"
    assert is_sound(queue)
    queue.dequeue(queues=("a",))
    queue.conclude(2)
    assert queue.dequeue_ids(queues=("a",)) == [3]


def test_several_jobs_can_leave_a_line_at_once(queue: Driver) -> None:
    """Others that join it in the same request wait for their turn."""
    queue.enqueue("mail", "mail", order_key="o")
    queue.enqueue("mail", queue="a", order_key="o")
    away, back = Update([1, 2], Changes(queue="a")), Update([1, 3], Changes(queue="default"))
    results = queue.perform(away, back)
    outcomes = [word(outcome) for settled in results for outcome in settled.outcomes]
    assert outcomes == ["QUEUED", "BLOCKED", "QUEUED", "BLOCKED"]
    assert queue.statuses(1, 2, 3) == ["QUEUED", "QUEUED", "BLOCKED"]
    assert is_sound(queue)


# -- refusals --------------------------------------------------------------------------------------


def test_the_new_queue_can_refuse_a_job(queue: Driver, limit: Callable[..., None]) -> None:
    """For the same reasons as an enqueue. The job stays as it is."""
    limit(QUEUES_MAX=3)
    queue.set_queue("a", max_depth=1)
    queue.enqueue("mail", queue="a")
    queue.enqueue("mail", unique=Unique("k"))
    queue.enqueue("mail", queue="b", unique=Unique("k"))
    before = repr(queue.job(2))
    refusals = {"a": "queue_full", "b": "unique_key_taken", "c": "too_many_queues"}
    assert {name: queue.update(2, queue=name, priority=1) for name in refusals} == refusals
    queue.perform(SetBounds(9, 1))
    assert queue.update(1, queue="b", payload=b"1" * 99) == "queue_full"
    assert repr(queue.job(2)) == before
    assert is_sound(queue)


def test_the_number_of_jobs_in_the_cluster_does_not_matter(queue: Driver) -> None:
    """It stays the same."""
    queue.enqueue("mail", "mail")
    queue.perform(SetBounds(2, 1))
    assert queue.update(1, queue="a") == "QUEUED"


@pytest.mark.parametrize("status", ["IN_PROGRESS", "CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"])
def test_only_waiting_jobs_can_move(queue: Driver, status: Status) -> None:
    """A dead one has to be redriven first."""
    job_id = given_a_job(queue, status)
    assert queue.update(job_id, queue="a") == ("in_progress" if status == "IN_PROGRESS" else "already_finished")
    assert not queue.has_queue("a")


def test_a_moved_dead_letter_is_an_ordinary_job_again(queue: Driver) -> None:
    """Also in the queue that it came from."""
    queue.set_queue(dead_letter_queue="dead")
    queue.enqueue("mail")
    queue.dequeue()
    queue.fail(1, retryable=False)
    assert queue.details(1).dead_letter_source == "default"
    queue.update(1, queue="default")
    assert queue.details(1).dead_letter_source == ""
    assert queue.dequeue_ids() == [1]
    assert is_sound(queue)


# -- callers ---------------------------------------------------------------------------------------


def test_the_state_machine_checks_only_the_old_queue(queue: Driver) -> None:
    """Whether the caller may use the new one was checked before."""
    queue.enqueue("mail")
    queue.enqueue("mail", queue="a")
    [settled] = queue.perform(Scoped(("a",), Update([1, 2], Changes(queue="b"))))
    assert list(map(word, settled.outcomes)) == ["not_found", "QUEUED"]
    assert queue.job(2).queue == "b"


def test_a_repeated_answer_does_not_show_a_job_of_another_queue(queue: Driver) -> None:
    """The caller may not have access to that, and its lease is over."""

    def keyed(key: str, operation: Any) -> Idempotent:
        return Idempotent(key, hashlib.sha256(encode(operation)).digest(), operation)

    queue.enqueue("mail", "mail")
    dequeue, update = keyed("k", Dequeue(2)), keyed("l", Scoped(("default",), Update([1], Changes(priority=1))))
    queue.perform(dequeue)
    queue.release(1)
    assert queue.perform(update)[0].job.id == 1
    for name, ids, shown in (("default", [1, 2], 1), ("a", [2], None)):
        queue.update(1, queue=name)
        taken, changed = queue.perform(dequeue, update)
        assert [job.id for job in taken.jobs] == ids
        assert (changed.job and changed.job.id) == shown
    assert invariants.check(queue.machine) == []


def test_a_move_requires_the_third_feature_level() -> None:
    """Like every update."""
    assert level_of(Update([1], Changes(queue="a"))) == 3
