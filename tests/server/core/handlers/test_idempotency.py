"""Idempotency-Keys: a request takes effect once, however often and to whichever node it is sent."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.handlers.idempotency import KEY_BYTES, weight_max
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL, V0_5
from cqueue.server.core.types.jobs import Unique
from cqueue.server.core.types.operations import (
    Cancel,
    Conclude,
    Conclusion,
    Dequeue,
    DropQueue,
    Enqueue,
    Held,
    Idempotent,
    NewJob,
    Options,
    Purge,
    Redrive,
    Release,
    SetBounds,
    SetQueue,
)
from cqueue.server.core.types.results import Accepted, Dequeued, Done, Enqueued, QueueState, Refusal, Settled
from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.web.schemas.job import jobs_json
from tests.server.core.driver import LEASE_MS, Driver, encode, given_a_dead_job, word
from tests.server.core.requests import ONE_JOB, under

TAKE_ONE = Dequeue(1, LEASE_MS, "ann")


@pytest.mark.parametrize("key", ["k", "order.7"])
def test_a_repeated_enqueue_adds_nothing_and_returns_the_same_ids(queue: Driver, key: str) -> None:
    """Both requests have the same key."""
    assert queue.perform(under(key, ONE_JOB), under(key, ONE_JOB)) == [Enqueued([1]), Enqueued([1])]
    assert queue.stats() == {"QUEUED": 1}


def test_a_repeated_dequeue_returns_the_same_job_with_the_same_lease_token(queue: Driver) -> None:
    """Even if that job is concluded by now."""
    queue.enqueue("mail", "mail")
    first = encode(queue.perform(under("k", TAKE_ONE)))
    queue.conclude(1)
    assert encode(queue.perform(under("k", TAKE_ONE))) == first
    assert queue.status(2) == "QUEUED"


@pytest.mark.parametrize("has_a_past", [True, False])
def test_a_repeated_dequeue_returns_the_job_as_it_was_handed_out(queue: Driver, *, has_a_past: bool) -> None:
    """As clients see it, without later reports, errors and leases."""
    if has_a_past:
        queue.enqueue("mail", tags={"to": "ann"})
        queue.dequeue()
        queue.fail(1, error="before", retry_in_ms=0)
    else:
        queue.enqueue("mail")
    first = jobs_json(queue.perform(under("k", TAKE_ONE))[0].jobs)
    queue.progress(1, percent=3, note="x")
    queue.extend(1, lease_ms=1_000)
    queue.fail(1, error="since", retry_in_ms=0)
    queue.dequeue(consumer="bob")
    queue.cancel(1)
    assert jobs_json(queue.perform(under("k", TAKE_ONE))[0].jobs) == first
    queue.conclude(1)
    assert jobs_json(queue.perform(under("k", TAKE_ONE))[0].jobs) == first


def test_callers_have_separate_keys(queue: Driver) -> None:
    """Two callers with the same key both get jobs, and neither sees those of the other."""
    for number, caller in enumerate(("ann", "bob", ""), 1):
        assert queue.perform(under("k", ONE_JOB, caller)) == [Enqueued([number])]
    taken = [queue.perform(under("t", TAKE_ONE, caller))[0].jobs[0].id for caller in ("ann", "bob", "", "ann", "bob")]
    assert taken == [1, 2, 3, 1, 2]


def test_up_to_level_2_callers_share_their_keys() -> None:
    """As in older versions. Requests of that time are still recognized after the level has risen."""
    queue = Driver(level=2)
    assert queue.perform(under("k", ONE_JOB, "ann"), under("k", ONE_JOB, "bob")) == [Enqueued([1]), Enqueued([1])]

    queue.level = LEVEL

    assert queue.perform(under("k", ONE_JOB, "ann")) == [Enqueued([1])]
    queue.pass_time(constants.KEY_MS)
    assert queue.perform(under("k", ONE_JOB, "ann"), under("k", ONE_JOB, "bob")) == [Enqueued([2]), Enqueued([3])]


def test_a_request_takes_effect_once_even_if_a_new_leader_uses_an_older_level(queue: Driver) -> None:
    """It does so until it knows the level that the members have agreed on."""
    assert queue.perform(under("k", ONE_JOB, "ann")) == [Enqueued([1])]
    queue.level = 2
    assert queue.perform(under("k", ONE_JOB, "ann")) == [Enqueued([1])]


def test_an_empty_answer_to_a_dequeue_is_not_stored(queue: Driver) -> None:
    """A consumer that repeats the request gets a job if there is one by now."""
    assert queue.perform(under("k", TAKE_ONE)) == [Dequeued([])]
    queue.enqueue("mail")
    [again] = queue.perform(under("k", TAKE_ONE))
    assert [job.id for job in again.jobs] == [1]


def test_a_repeated_conclude_returns_the_same_outcomes(queue: Driver) -> None:
    """Refusals, too: the second job is in progress by now, but is not concluded by the repeated request."""
    queue.enqueue("mail", "mail")
    queue.dequeue()
    conclude = under("k", Conclude([Conclusion(1), Conclusion(2)]))
    [first] = queue.perform(conclude)
    queue.dequeue()
    [again] = queue.perform(conclude)
    assert isinstance(first, Settled)
    assert [word(outcome) for outcome in again.outcomes] == ["CONCLUDED", "not_in_progress"]
    assert again == first
    assert queue.status(2) == "IN_PROGRESS"


@pytest.mark.parametrize("verb", [Cancel, Redrive, Purge])
def test_cancel_redrive_and_purge_take_effect_once(queue: Driver, verb: Any) -> None:
    """A repeated request gets the first answer, and does not change the job."""
    dead = given_a_dead_job(queue)
    if verb is Cancel:
        queue.redrive(dead)
    [first] = queue.perform(under("k", verb([dead])))
    queue.dequeue()
    before = queue.status(dead)
    [again] = queue.perform(under("k", verb([dead])))
    assert again.outcomes == first.outcomes
    assert queue.status(dead) == before


def test_a_repeated_request_returns_the_first_outcome_with_the_current_job(queue: Driver) -> None:
    """A job that was deleted since is left out."""
    queue.enqueue("mail")
    queue.dequeue()
    release = under("k", Release([Held(1)]))
    queue.perform(release)
    queue.dequeue(consumer="bob")
    [again] = queue.perform(release)
    assert (again.outcomes, again.job.status, again.job.consumer) == ([Done("QUEUED")], "IN_PROGRESS", "bob")
    queue.conclude(1)
    queue.purge(1)
    [again] = queue.perform(release)
    assert (again.outcomes, again.job) == ([Done("QUEUED")], None)


def test_a_repeated_enqueue_lists_its_duplicates_again(queue: Driver) -> None:
    """Even if their unique key is free by now."""
    job = NewJob("mail", b"1", options=Options(unique=Unique("k")))
    request = under("k", Enqueue([ONE_JOB.jobs[0], job, job]))
    assert queue.perform(request) == [Enqueued([1, 2, 2], [2])]
    queue.purge(2)
    assert queue.perform(request) == [Enqueued([1, 2, 2], [2])]


def test_a_change_of_settings_takes_effect_once(queue: Driver) -> None:
    """A repeated request changes nothing; the answer has the current settings."""
    pause = under("k", SetQueue("a", paused=True))
    queue.perform(pause)
    queue.set_queue("a", paused=False, max_attempts=2)
    [again] = queue.perform(pause)
    assert isinstance(again, QueueState)
    assert (again.settings.paused, again.settings.max_attempts) == (False, 2)


def test_a_repeated_change_of_settings_works_without_the_queue(queue: Driver) -> None:
    """It was dropped since, and is not created again; the answer shows the defaults."""
    pause = under("k", SetQueue("a", paused=True))
    queue.perform(pause, DropQueue("a"))
    [again] = queue.perform(pause)
    assert isinstance(again, QueueState)
    assert (again.queue, again.settings) == ("a", QueueSettings())
    assert not queue.has_queue("a")


def test_a_queue_is_dropped_once(queue: Driver) -> None:
    """A repeated request does not drop a new queue with the same name."""
    queue.set_queue("a", paused=True)
    drop = under("k", DropQueue("a"))
    assert queue.perform(drop) == [Accepted()]
    queue.set_queue("a", paused=True)
    assert queue.perform(drop) == [Accepted()]
    assert queue.has_queue("a")


@pytest.mark.parametrize(
    ("operation", "weight"),
    [
        (ONE_JOB, 2),
        (Dequeue(7), 8),
        (Cancel([1, 2, 3]), 4),
        (Conclude([Conclusion(1)]), 2),
        (SetQueue("a"), 1),
        (DropQueue("a"), 1),
    ],
)
def test_up_to_level_5_the_weight_of_a_key_is_one_plus_one_for_each_job(operation: Any, weight: int) -> None:
    """For each job that its operation names or can return."""
    assert under("k", operation).weight == weight


def test_a_key_cannot_be_used_for_another_request(queue: Driver) -> None:
    """The refusal is `key_reused`."""
    queue.perform(under("k", ONE_JOB))
    [refusal] = queue.perform(under("k", Enqueue([NewJob("mail", b"2")])))
    assert isinstance(refusal, Refusal)
    assert refusal.code == "key_reused"
    assert queue.stats() == {"QUEUED": 1}


def test_a_refused_request_can_be_repeated_with_its_key(queue: Driver) -> None:
    """It changed nothing, so its key is not stored."""
    queue.perform(SetBounds(0, 1_000_000))
    [refusal] = queue.perform(under("k", ONE_JOB))
    assert refusal.code == "queue_full"
    queue.perform(SetBounds(1, 1_000_000))
    assert queue.perform(under("k", ONE_JOB)) == [Enqueued([1])]


def test_a_key_is_forgotten_after_a_fixed_time(queue: Driver) -> None:
    """Exact to the millisecond, in log time."""
    queue.perform(under("k", ONE_JOB))
    queue.pass_time(constants.KEY_MS - 1)
    assert queue.perform(under("k", ONE_JOB)) == [Enqueued([1])]
    queue.pass_time(1)
    assert queue.perform(under("k", ONE_JOB)) == [Enqueued([2])]


@pytest.mark.parametrize("level", [V0_5, LEVEL])
def test_new_keys_are_refused_at_the_limit_on_stored_keys(
    queue: Driver, limit: Callable[..., None], level: int
) -> None:
    """No key is forgotten early to make space for them."""
    limit(KEYS_WEIGHT_MAX=5, KEYS_BYTES_MAX=3 * KEY_BYTES)
    queue.level = level
    queue.perform(under("a", ONE_JOB), under("b", ONE_JOB))
    [refusal] = queue.perform(under("c", ONE_JOB))
    assert refusal.code == "keys_full"
    assert queue.perform(under("a", ONE_JOB)) == [Enqueued([1])]
    queue.pass_time(constants.KEY_MS)
    assert queue.perform(under("c", ONE_JOB)) == [Enqueued([3])]


@pytest.mark.parametrize(("jobs_gib", "keys_gib"), [(1, 0.5), (4, 1), (100, 2)])
def test_keys_may_take_a_quarter_of_the_limit_for_jobs(queue: Driver, jobs_gib: int, keys_gib: float) -> None:
    """Within fixed bounds."""
    queue.perform(SetBounds(1, jobs_gib << 30))
    assert weight_max(queue.machine.state) == keys_gib * (1 << 30)


def test_a_caller_with_many_keys_leaves_some_to_others(queue: Driver, limit: Callable[..., None]) -> None:
    """Without authentication there is only one caller, who may use all."""
    limit(KEYS_BYTES_MAX=100 * (KEY_BYTES + len("bob\n00")))
    taken = [queue.perform(under(f"{number:02}", ONE_JOB, "bob"))[0] for number in range(91)]
    assert [isinstance(result, Enqueued) for result in taken] == [True] * 90 + [False]
    assert isinstance(queue.perform(under("k", ONE_JOB, "ann"))[0], Enqueued)
    assert queue.perform(under("l", ONE_JOB, "ann"))[0].code == "keys_full"
    assert isinstance(queue.perform(under("k", ONE_JOB))[0], Enqueued)
    queue.restart()
    queue.pass_time(constants.KEY_MS)
    assert isinstance(queue.perform(under("l", ONE_JOB, "bob"))[0], Enqueued)


def test_the_key_of_an_enqueue_takes_the_same_memory_for_any_number_of_jobs(queue: Driver) -> None:
    """It stores the first id and the number of jobs."""
    queue.perform(under("k", Enqueue(ONE_JOB.jobs * 1_000)))
    assert queue.machine.keys.weight == KEY_BYTES + len("\nk")


@pytest.mark.parametrize(("level", "status"), [(V0_5, "IN_PROGRESS"), (LEVEL, "QUEUED")])
def test_a_report_on_a_held_job_needs_no_room_for_its_key(limit: Callable[..., None], level: int, status: str) -> None:
    """It is done without being remembered. Up to level 5, it is refused."""
    limit(KEYS_WEIGHT_MAX=0, KEYS_BYTES_MAX=0)
    queue = Driver(level)
    queue.enqueue("mail")
    queue.dequeue()
    queue.perform(under("k", Release([Held(1)])))
    assert (queue.status(1), len(queue.machine.keys)) == (status, 0)


def test_an_expired_key_that_is_still_stored_can_be_used_again(queue: Driver, limit: Callable[..., None]) -> None:
    """Expired keys are deleted a few at a time."""
    limit(KEYS_FORGOTTEN_MAX=0)
    queue.perform(under("k", ONE_JOB))
    queue.pass_time(constants.KEY_MS)
    assert queue.perform(under("k", ONE_JOB)) == [Enqueued([2])]
    assert len(queue.machine.keys) == 1
    limit(KEYS_FORGOTTEN_MAX=64)
    assert queue.perform(under("k", ONE_JOB)) == [Enqueued([2])]
    assert len(queue.machine.keys) == 1


def test_a_repeated_dequeue_omits_deleted_jobs(queue: Driver) -> None:
    """Only the jobs that still exist can be returned again."""
    queue.enqueue("mail", "mail")
    take_two = under("k", Dequeue(2, LEASE_MS))
    queue.perform(take_two)
    queue.conclude(1)
    queue.purge(1)
    [again] = queue.perform(take_two)
    assert [job.id for job in again.jobs] == [2]


def test_a_snapshot_contains_the_keys(queue: Driver) -> None:
    """A node that restores it recognizes repeated requests, too."""
    queue.perform(under("k", ONE_JOB))
    queue.machine = StateMachine.restore(queue.machine.snapshot())
    assert queue.perform(under("k", ONE_JOB)) == [Enqueued([1])]


def test_a_restart_does_not_change_which_expired_keys_are_deleted(limit):
    limit(KEYS_FORGOTTEN_MAX=1)
    running, restarted = Driver(), Driver()
    for queue in (running, restarted):
        keyed = [Idempotent(key, b"", Enqueue([NewJob("mail", b"1")])) for key in "abcd"]
        queue.perform(*keyed[:3])
        queue.pass_time(constants.KEY_MS)
        queue.perform(keyed[1])
        if queue is restarted:
            queue.restart()
        queue.perform(keyed[3])
    assert running.machine.snapshot() == restarted.machine.snapshot()
