"""Entries of an older feature level are applied by the rules of the version that wrote them."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import DependsOn, GroupKeys, Unique
from cqueue.server.core.types.operations import NewJob, Options
from tests.server.core.driver import LEASE_MS, START_MS, Driver, given_a_dead_job
from tests.server.core.schedules import MINUTE_MS, change, given_slots
from tools.simulation import invariants


@pytest.fixture
def older() -> Driver:
    """A queue whose members have agreed on level 2."""
    return Driver(level=2)


def test_a_redriven_job_kept_its_first_expiry_time(older: Driver) -> None:
    """So it expired at once if that had passed."""
    dead = given_a_dead_job(older, expires_in_ms=1_000)
    older.pass_time(LEASE_MS)
    assert older.redrive(dead) == "QUEUED"
    older.pass_time(0)
    assert older.status(dead) == "EXPIRED"


def test_an_entry_processed_more_due_jobs(older: Driver, limit: Callable[..., None]) -> None:
    """It took longer."""
    limit(DUE_JOBS_MAX=1, SWEEP_JOBS_MAX=2)
    newer = Driver()
    for queue, due in ((older, 2), (newer, 1)):
        queue.enqueue("mail", "mail", "mail", delay_ms=1_000)
        queue.pass_time(1_000)
        assert queue.stats()["QUEUED"] == due


def test_any_change_of_a_queue_updated_the_token_buckets_of_its_keys(older: Driver) -> None:
    """Snapshots contain the time of that update."""
    for queue, updated_ms in ((older, START_MS + 100), (Driver(level=3), START_MS)):
        queue.set_queue(key_rate_milli=1_000)
        queue.enqueue("mail", group_keys=GroupKeys(limit="smtp"))
        queue.dequeue()
        queue.pass_time(100)
        queue.set_queue(max_attempts=2)
        [(_, _, at_ms)] = queue.machine.state.queues["default"].dump().turns.buckets
        assert at_ms == updated_ms


def test_a_purge_did_not_free_a_unique_key_with_a_window(older: Driver) -> None:
    """The key stayed taken until the window ended."""
    unique = Unique("k", "window", 1_000)
    older.enqueue("mail", unique=unique)
    older.purge(1)
    assert older.enqueue("mail", unique=unique) == [1]


def test_a_dead_job_was_redriven_although_another_had_its_unique_key(older: Driver) -> None:
    """The other job kept the key."""
    dead = given_a_dead_job(older, unique=Unique("k"))
    older.enqueue("mail", unique=Unique("k"))
    assert older.redrive(dead) == "QUEUED"


def test_a_redrive_did_not_restore_cancelled_children(older: Driver) -> None:
    """Since level 3 it does, whichever version cancelled them."""
    [parent] = older.enqueue("scan", priority=0)
    [child] = older.enqueue("mail", depends_on=DependsOn((parent,)))
    for status in ("CANCELLED", "BLOCKED"):
        older.dequeue()
        older.fail(parent, retryable=False)
        older.redrive(parent)
        assert older.status(child) == status
        older.level = LEVEL
    assert invariants.check(older.machine) == []


def test_a_schedule_cancelled_its_last_job_even_without_a_new_one(older: Driver) -> None:
    """Here the new job is a duplicate of the last one."""
    given_slots(older, job=NewJob("report", b"1", "reports", Options(unique=Unique("k"))), overlap="replace")
    older.pass_time(MINUTE_MS)
    older.dequeue(queues=("reports",), lease_ms=9 * MINUTE_MS)
    assert change(older, "run").duplicates == [0]
    assert older.job(1).cancel_requested


# -- entries of level 3 ----------------------------------------------------------------------------


@pytest.fixture
def former() -> Driver:
    """A queue with a dead-letter queue, whose members have agreed on level 3."""
    queue = Driver(level=3)
    queue.set_queue(dead_letter_queue="dead", lease_ms=5_000)
    queue.set_queue("dead", accept_late_conclude=True, expires_in_ms=90_000)
    return queue


def test_a_dead_letter_took_its_unique_key_along_and_lost_its_own_values(former: Driver) -> None:
    """Also on its way back. Jobs that depend on it waited until it was concluded anywhere."""
    unique = Unique("k", "window", 9 * LEASE_MS)
    former.enqueue("mail", unique=unique, lease_ms=7_000, max_attempts=1, expires_in_ms=80_000)
    former.enqueue("mail", queue="a", depends_on=DependsOn((1,)))
    [job] = former.dequeue()
    former.pass_time(LEASE_MS)
    assert (former.status(2), former.enqueue("mail", unique=unique)) == ("BLOCKED", [3])
    former.purge(3)
    former.update(1, queue="default")
    assert (former.job(1).lease_ms, former.job(1).max_attempts, former.job(1).receives) == (5_000, 5, 0)
    assert former.enqueue("mail", unique=unique) == [1]
    former.update(1, queue="dead")
    assert former.conclude(1, job.lease_token) == "lease_lost"
    former.dequeue(queues=("dead",))
    assert (former.conclude(1), former.status(2)) == ("CONCLUDED", "QUEUED")
    assert invariants.check(former.machine) == []


def test_a_late_conclusion_depended_on_the_dead_letter_queue(former: Driver) -> None:
    """And was refused for a job that was DEAD."""
    former.enqueue("mail", "mail", max_attempts=1)
    jobs = former.dequeue(2)
    former.pass_time(LEASE_MS)
    assert former.conclude(1, jobs[0].lease_token) == "CONCLUDED"
    former.set_queue(dead_letter_queue="", accept_late_conclude=True)
    [third] = former.enqueue("mail", max_attempts=1)
    [job] = former.dequeue()
    former.pass_time(LEASE_MS)
    assert former.conclude(third, job.lease_token) == "lease_lost"


def test_a_debounce_replaced_only_the_payload_and_the_delay(former: Driver) -> None:
    """Whatever else the request brought."""
    for priority in (1, 2):
        former.enqueue("mail", payload=b"%d" % priority, unique=Unique("k"), debounce_ms=0, priority=priority)
    assert (former.job(1).payload, former.job(1).priority) == (b"2", 1)


def test_returning_jobs_ran_in_the_order_in_which_they_returned(former: Driver) -> None:
    """A job with a delay had its default expiry from its enqueue on."""
    former.set_queue("a", expires_in_ms=60_000)
    former.enqueue("mail", "mail", queue="b", order_key="o", delay_ms=1_000)
    for job_id in (2, 1):
        former.update(job_id, queue="a")
    assert former.statuses(1, 2) == ["BLOCKED", "SCHEDULED"]
    assert former.details(1).expires_ms == START_MS + 60_000
