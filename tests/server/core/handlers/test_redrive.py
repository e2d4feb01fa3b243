"""Redrive makes dead jobs ready again; purge deletes any job."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types.jobs import DependsOn, GroupKeys, Status, Unique
from cqueue.server.core.types.operations import Conclude, Conclusion, Purge, Redrive, Scoped, SetLimit
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import LEASE_MS, Driver, given_a_dead_job, given_a_job, word
from tools.simulation import invariants


def test_a_redriven_job_gets_all_its_attempts_again(queue: Driver) -> None:
    """It is queued at once, ordered by its id, and no longer has an end."""
    dead = given_a_dead_job(queue, max_attempts=2)
    queue.enqueue("mail")
    assert queue.redrive(dead) == "QUEUED"
    job = queue.job(dead)
    assert (job.attempt, job.finished_ms, job.finished_index) == (0, 0, 0)
    for attempt in (1, 2):
        [job] = queue.dequeue()
        assert (job.id, job.attempt) == (dead, attempt)
        queue.pass_time(LEASE_MS)
    assert queue.status(dead) == "DEAD"


def test_a_redriven_job_keeps_its_history(queue: Driver) -> None:
    """With the errors of its attempts. Its next lease token is higher than the last."""
    dead = given_a_dead_job(queue)
    queue.redrive(dead)
    [job] = queue.dequeue()
    assert job.lease_token == 2
    assert queue.events(dead) == ["enqueue", "hand_out", "give_up", "redrive", "hand_out"]
    assert [change.error for change in queue.changes(dead)][2] == "broken"


def test_a_redriven_job_gets_its_full_time_until_expiry_again(queue: Driver) -> None:
    """After each redrive, however long the job was dead."""
    dead = given_a_dead_job(queue, expires_in_ms=1_000)
    for _ in range(2):
        queue.pass_time(LEASE_MS)
        queue.redrive(dead)
        queue.pass_time(999)
        assert queue.dequeue_ids() == [dead]
        queue.fail(dead, retryable=False)
    queue.redrive(dead)
    queue.pass_time(1_000)
    assert queue.status(dead) == "EXPIRED"


def test_a_redriven_job_is_no_longer_to_be_cancelled(queue: Driver) -> None:
    """Its consumer had finished it in spite of the request."""
    job_id = given_a_job(queue, "IN_PROGRESS")
    queue.cancel(job_id)
    assert queue.conclude(job_id, result=b"1") == "CANCELLED"
    queue.redrive(job_id)
    [job] = queue.dequeue()
    assert (job.id, job.cancel_requested, job.result) == (job_id, False, None)
    assert invariants.check(queue.machine) == []


def test_a_finished_job_whose_key_was_taken_is_not_dead(queue: Driver) -> None:
    """It could not be redriven even if the key were free."""
    queue.enqueue("mail", unique=Unique("k"))
    queue.dequeue()
    queue.conclude(1)
    queue.enqueue("mail", unique=Unique("k"))
    assert queue.redrive(1) == "not_dead"


@pytest.mark.parametrize("status", ["SCHEDULED", "QUEUED", "IN_PROGRESS", "CONCLUDED"])
def test_only_jobs_that_ended_without_success_can_be_redriven(queue: Driver, status: Status) -> None:
    """Others do not change."""
    job_id = given_a_job(queue, status)
    assert queue.redrive(job_id) == "not_dead"
    assert queue.status(job_id) == status


@pytest.mark.parametrize("status", ["CANCELLED", "EXPIRED"])
def test_up_to_level_4_only_dead_jobs_can_be_redriven(status: Status) -> None:
    """And old entries are applied in the same way for ever."""
    queue = Driver(4)
    assert queue.redrive(given_a_job(queue, status)) == "not_dead"


def test_a_job_whose_last_lease_expired_can_be_redriven_before_the_sweep(
    queue: Driver, limit: Callable[..., None]
) -> None:
    """It is dead as soon as the lease has expired."""
    queue.enqueue("mail", max_attempts=1)
    queue.dequeue()
    limit(SWEEP_JOBS_MAX=0)
    queue.pass_time(LEASE_MS)
    assert queue.redrive(1) == "QUEUED"
    assert queue.events(1) == ["enqueue", "hand_out", "lose_last_lease", "redrive"]


@pytest.mark.parametrize("status", ["SCHEDULED", "QUEUED", "CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"])
def test_a_purged_job_is_gone(queue: Driver, status: Status) -> None:
    """The outcome of the purge is the last status of the job; later requests are answered with `gone`."""
    job_id = given_a_job(queue, status)
    [settled] = queue.perform(Purge([job_id]))
    assert [word(outcome) for outcome in settled.outcomes] == [status]
    assert settled.job is None
    assert queue.status(job_id) == "gone"
    assert queue.purge(job_id) == "gone"
    assert queue.stats() == {}
    queue.pass_time(8 * 86_400_000)
    assert queue.machine.next_due_ms() is None
    assert queue.dequeue_ids() == []


def test_a_leased_job_cannot_be_purged(queue: Driver) -> None:
    """Unless the client insists. Its consumer loses it then: what it does later is answered with `gone`."""
    job_id = given_a_job(queue, "IN_PROGRESS")
    assert queue.purge(job_id) == "in_progress"
    assert queue.status(job_id) == "IN_PROGRESS"
    [held] = queue.machine.state.jobs
    assert queue.settle(Purge([job_id], force=True)) == "IN_PROGRESS"
    assert queue.conclude(job_id, held.lease_token) == "gone"
    assert queue.machine.state.finished_now == []
    assert queue.stats() == {}
    assert queue.machine.next_due_ms() is None


@pytest.mark.parametrize("group_keys", [None, GroupKeys("ann", "smtp"), GroupKeys(shared="api")])
def test_a_purge_of_a_leased_job_lets_others_run(queue: Driver, group_keys: GroupKeys | None) -> None:
    """Those that its queue, its keys or its shared limit held back. A waiting consumer is woken."""
    queue.set_queue(max_in_progress=0 if group_keys else 1, key_max_in_progress=1)
    queue.perform(SetLimit("api", LimitSettings(1)))
    queue.enqueue("mail", group_keys=group_keys, unique=Unique("k"), expires_in_ms=LEASE_MS)
    queue.enqueue("mail", group_keys=group_keys)
    assert queue.dequeue_ids(2) == [1]
    assert queue.dequeue_ids() == []
    queue.perform(Purge([1], force=True))
    assert "default" in {name for name, _ in queue.machine.state.ready_now}
    assert queue.machine.state.finished_now == [1]
    assert invariants.check(queue.machine) == []
    assert queue.enqueue("mail", unique=Unique("k")) == [3]
    assert queue.dequeue_ids() == [2]


def test_a_purge_of_a_leased_job_affects_those_that_wait_for_it(queue: Driver) -> None:
    """The next job with its order key goes on; a job that depends on it is cancelled."""
    queue.enqueue("mail", "mail", order_key="o")
    queue.enqueue("mail", depends_on=DependsOn((1,)))
    queue.dequeue()
    queue.perform(Purge([1, 1], force=True))
    assert queue.statuses(1, 2, 3) == ["gone", "QUEUED", "CANCELLED"]
    assert invariants.check(queue.machine) == []


def test_a_purge_finds_a_job_that_was_leased_in_the_same_entry(queue: Driver) -> None:
    """Within the queues of the caller only."""
    queue.enqueue("mail")
    queue.enqueue("mail", queue="a")
    queue.dequeue(2, queues=("default", "a"))
    purged, concluded = queue.perform(Scoped(("a",), Purge([1, 2], force=True)), Conclude([Conclusion(2)]))
    assert list(map(word, [*purged.outcomes, *concluded.outcomes])) == ["not_found", "IN_PROGRESS", "gone"]


def test_an_unknown_job_cannot_be_redriven_purged_or_cancelled(queue: Driver) -> None:
    """The refusal is `not_found`."""
    assert (queue.redrive(1), queue.purge(1), queue.cancel(1)) == ("not_found", "not_found", "not_found")


def test_each_job_of_a_redrive_or_a_purge_has_a_separate_outcome(queue: Driver) -> None:
    """In the order of the request. A job that is purged twice is gone the second time."""
    dead, held, ended = given_a_dead_job(queue), given_a_job(queue, "IN_PROGRESS"), given_a_job(queue, "CONCLUDED")
    redriven, purged = queue.perform(Redrive([ended, dead, held, dead]), Purge([held, dead, ended, ended]))
    assert list(map(word, redriven.outcomes)) == ["not_dead", "QUEUED", "not_dead", "not_dead"]
    assert list(map(word, purged.outcomes)) == ["in_progress", "QUEUED", "CONCLUDED", "gone"]


def test_a_long_queue_stays_in_order_when_most_of_its_jobs_are_purged(queue: Driver) -> None:
    """And when some are cancelled."""
    for _ in range(3):
        queue.enqueue(*["mail"] * 1_000)
    queue.perform(Purge([n for n in range(1, 3_001) if n % 10]))
    for job_id in (10, 1_500, 3_000):
        queue.cancel(job_id)
    queue.enqueue("mail")
    assert queue.dequeue_ids(1_000) == [n for n in range(10, 3_001, 10) if n not in {10, 1_500, 3_000}] + [3_001]
