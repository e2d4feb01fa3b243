"""Dead-letter queues: where a job goes that would become DEAD."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DependsOn, GroupKeys, Unique
from cqueue.server.core.types.operations import (
    Cancel,
    ChangeSchedule,
    Conclude,
    Conclusion,
    Dequeue,
    Fail,
    FailedAttempt,
    NewJob,
    Purge,
    Rule,
    ScheduleSettings,
    Scoped,
    SetLimit,
    SetQueue,
    SetSchedule,
)
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import LEASE_MS, START_MS, Driver, is_sound, word
from tools.simulation import invariants


@pytest.fixture
def queue() -> Driver:
    """The default queue has the dead-letter queue "dead", with settings of its own."""
    queue = Driver()
    queue.set_queue(dead_letter_queue="dead", max_attempts=2)
    queue.set_queue("dead", max_attempts=7, lease_ms=9_000)
    return queue


def given_a_dead_letter(queue: Driver, **options: Any) -> int:
    """A job whose only attempt failed; it was handed out before all others."""
    [job_id] = queue.enqueue("mail", priority=0, **options)
    queue.dequeue()
    assert queue.fail(job_id, error="broken", retryable=False) in {"QUEUED", "BLOCKED"}
    return job_id


def test_a_job_without_attempts_left_moves_to_the_dead_letter_queue(queue: Driver) -> None:
    """With all attempts, and its own lease time. Its history shows how it died."""
    queue.enqueue("mail", payload=b"1", tags={"to": "ann"}, lease_ms=1_000)
    for _ in range(2):
        queue.dequeue(consumer="bob")
        queue.fail(1, error="broken", retry_in_ms=0)
    job = queue.job(1)
    assert (job.status, job.queue, job.attempt, job.attempts_allowed) == ("QUEUED", "dead", 0, 7)
    assert (job.payload, job.tags, queue.details(1).dead_letter_source) == (b"1", {"to": "ann"}, "default")
    changes = [(change.event, change.status, change.error) for change in queue.changes(1)[-2:]]
    assert changes == [("give_up", "DEAD", "broken"), ("dead_letter", "QUEUED", None)]
    assert (queue.stats(), queue.stats("dead")) == ({}, {"QUEUED": 1})
    assert (queue.queue_state().totals["give_up"], queue.queue_state("dead").totals["dead_letter"]) == (1, 1)
    assert queue.machine.state.finished_now == [1]
    assert ("dead", "mail") in queue.machine.state.ready_now
    assert is_sound(queue)
    assert queue.dequeue(lease_ms=0, queues=("dead",), tags={"to": "ann"})[0].due_ms == START_MS + 1_000
    assert queue.conclude(1) == "CONCLUDED"


@pytest.mark.parametrize("how", ["failure", "expiry", "end_lease", "unswept expiry"])
def test_no_way_leads_to_the_status_dead(queue: Driver, limit: Callable[..., None], how: str) -> None:
    """Neither a failure nor a lost lease."""
    queue.enqueue("mail", max_attempts=1)
    queue.dequeue()
    if how == "failure":
        queue.fail(1, retryable=False)
    elif how == "end_lease":
        queue.end_lease(1)
    else:
        if how == "unswept expiry":
            limit(SWEEP_JOBS_MAX=0)
        queue.pass_time(LEASE_MS)
        assert queue.conclude(1) == "not_in_progress"
    event = "give_up" if how == "failure" else "lose_last_lease"
    assert queue.events(1) == ["enqueue", "hand_out", event, "dead_letter"]
    assert queue.stats("dead") == {"QUEUED": 1}
    assert is_sound(queue)


def test_the_change_feed_shows_the_job_in_both_queues(queue: Driver) -> None:
    """So a client that follows one queue sees it leave or arrive."""
    queue.machine.keep_feed(100)
    given_a_dead_letter(queue)
    feed = queue.machine.state.feed
    assert feed is not None
    for name, events in (("default", ["enqueue", "hand_out", "give_up"]), ("dead", ["dead_letter"])):
        assert [change.event for change in feed.look(ChangeFilter(queue=name), feed.since)[0]] == events


@pytest.mark.parametrize("name", ["", "default"])
def test_without_another_queue_the_job_is_dead(queue: Driver, name: str) -> None:
    """A queue is not its own dead-letter queue."""
    queue.set_queue(dead_letter_queue=name)
    queue.enqueue("mail", max_attempts=1)
    queue.dequeue()
    assert queue.fail(1) == "DEAD"
    assert queue.machine.state.finished_now == [1]


def test_the_dead_letter_queue_is_created_unless_there_are_too_many(queue: Driver, limit: Callable[..., None]) -> None:
    """In that case the job is DEAD, and can be redriven."""
    queue.set_queue(dead_letter_queue="new")
    limit(QUEUES_MAX=2)
    queue.enqueue("mail", "mail", max_attempts=1)
    queue.dequeue(2)
    assert queue.fail(1) == "DEAD"
    limit(QUEUES_MAX=3)
    assert queue.fail(2) == "QUEUED"
    assert queue.job(2).queue == "new"
    queue.purge(2)
    assert not queue.has_queue("new")
    assert is_sound(queue)


def test_a_cancelled_job_does_not_become_a_dead_letter(queue: Driver) -> None:
    """Its client does not want it any more."""
    queue.enqueue("mail", "mail", max_attempts=1)
    queue.dequeue(2)
    queue.perform(Cancel([1, 2]))
    queue.fail(1, retryable=False)
    queue.pass_time(LEASE_MS)
    assert queue.statuses(1, 2) == ["CANCELLED", "CANCELLED"]


# -- what the job leaves ---------------------------------------------------------------------------


@pytest.mark.parametrize("group_keys", [None, GroupKeys("ann", "smtp"), GroupKeys(shared="api")])
def test_the_job_leaves_its_place_in_all_limits_of_its_old_queue(queue: Driver, group_keys: GroupKeys | None) -> None:
    """Others run. The limits of the dead-letter queue apply to it there."""
    for name in ("default", "dead"):
        queue.set_queue(name, max_in_progress=0 if group_keys else 1, key_max_in_progress=1)
    queue.perform(SetLimit("api", LimitSettings(1)))
    queue.enqueue("mail", "mail", "mail", group_keys=group_keys, max_attempts=1)
    for job_id in (1, 2):
        assert queue.dequeue_ids(3) == [job_id]
        queue.fail(job_id)
        assert is_sound(queue)
    queue.pass_time(constants.PERMIT_MS)
    assert queue.dequeue_ids(3, queues=("dead",)) == [1]
    assert queue.dequeue_ids(3, queues=("dead",)) == []
    assert is_sound(queue)


def test_the_next_job_with_its_order_key_goes_on(queue: Driver) -> None:
    """The dead letter waits for its turn in the other queue."""
    [first] = queue.enqueue("mail", queue="dead", order_key="o")
    queue.enqueue("mail", "mail", order_key="o")
    queue.dequeue()
    assert queue.fail(2, retryable=False) == "BLOCKED"
    assert queue.events(2)[-2:] == ["dead_letter", "hold_back"]
    assert queue.dequeue_ids() == [3]
    assert queue.dequeue_ids(2, queues=("dead",)) == [first]
    assert is_sound(queue)
    queue.conclude(first)
    assert queue.dequeue_ids(2, queues=("dead",)) == [2]


def test_a_unique_key_with_a_window_stays_taken_in_the_old_queue(queue: Driver) -> None:
    """Whatever becomes of the job: the next request is not done a second time."""
    unique = Unique("k", "window", LEASE_MS)
    dead = given_a_dead_letter(queue, unique=unique)
    assert queue.enqueue("mail", unique=unique) == [dead]
    queue.purge(dead)
    assert queue.enqueue("mail", unique=unique) == [dead]
    assert queue.enqueue("mail", queue="dead", unique=unique) == [dead + 1]
    queue.pass_time(LEASE_MS)
    assert queue.enqueue("mail", unique=unique) == [dead + 2]
    assert is_sound(queue)


@pytest.mark.parametrize("unique", [Unique("k"), Unique("k", "queued")])
def test_its_unique_key_moves_with_the_job(queue: Driver, unique: Unique) -> None:
    """It is free in the old queue. In the new one, another job may have it: the dead letter is accepted even so."""
    dead = given_a_dead_letter(queue, unique=unique)
    assert queue.enqueue("mail", queue="dead", unique=unique) == [dead]
    other = given_a_dead_letter(queue, unique=unique)
    assert other != dead
    assert queue.enqueue("mail", queue="dead", unique=unique) == [dead]
    assert is_sound(queue)
    queue.purge(dead)
    assert queue.enqueue("mail", queue="dead", unique=unique) == [other + 1]
    assert is_sound(queue)


# -- in the dead-letter queue ----------------------------------------------------------------------


def test_no_limit_refuses_a_dead_letter(queue: Driver) -> None:
    """Neither the depth of the queue nor a pause."""
    queue.set_queue("dead", max_depth=1, paused=True)
    assert [given_a_dead_letter(queue) for _ in range(3)] == [1, 2, 3]
    assert queue.stats("dead") == {"QUEUED": 3}


@pytest.mark.parametrize("expires_in_ms", [0, 5 * LEASE_MS])
def test_a_dead_letter_has_the_expiry_of_its_new_queue(queue: Driver, expires_in_ms: int) -> None:
    """Whatever it had before."""
    queue.set_queue("dead", expires_in_ms=expires_in_ms)
    dead = [given_a_dead_letter(queue, **options) for options in ({"expires_in_ms": LEASE_MS}, {})]
    assert is_sound(queue)
    queue.pass_time(5 * LEASE_MS - 1)
    assert queue.statuses(*dead) == ["QUEUED"] * 2
    queue.pass_time(1)
    assert queue.statuses(*dead) == ["EXPIRED" if expires_in_ms else "QUEUED"] * 2


@pytest.mark.parametrize("later", [False, True])
def test_for_jobs_that_depend_on_it_a_dead_letter_has_failed(queue: Driver, *, later: bool) -> None:
    """Also for new ones, and if it is concluded there: that only takes note of it."""
    queue.enqueue("mail", max_attempts=1)
    if later:
        queue.dequeue()
        queue.fail(1)
    for on_failure in ("cancel", "run", "block"):
        queue.enqueue("mail", queue="a", depends_on=DependsOn((1,), on_failure))
    if not later:
        queue.dequeue()
        queue.fail(1)
    expected = ["CANCELLED", "QUEUED", "BLOCKED"]
    assert queue.statuses(2, 3, 4) == expected
    assert queue.explain(4).reasons == ["blocked", "parent_failed"]
    assert is_sound(queue)
    queue.dequeue(queues=("dead",))
    queue.conclude(1)
    assert queue.statuses(2, 3, 4) == expected
    assert is_sound(queue)


def test_a_dead_letter_that_moves_back_restores_the_jobs_that_depend_on_it(queue: Driver) -> None:
    """They wait for it again. A redrive within the dead-letter queue does not."""
    queue.enqueue("mail", max_attempts=1)
    for on_failure in ("cancel", "block"):
        queue.enqueue("mail", queue="a", depends_on=DependsOn((1,), on_failure))
    queue.dequeue()
    queue.fail(1)
    queue.dequeue(queues=("dead",))
    queue.fail(1, retryable=False)
    assert queue.redrive(1) == "QUEUED"
    assert queue.statuses(2, 3) == ["CANCELLED", "BLOCKED"]
    assert queue.update(1, queue="default") == "QUEUED"
    assert queue.statuses(2, 3) == ["BLOCKED", "BLOCKED"]
    assert is_sound(queue)
    queue.dequeue()
    queue.conclude(1)
    assert queue.statuses(2, 3) == ["QUEUED", "QUEUED"]


def test_a_job_can_wait_in_its_new_queue_for_the_dead_letter(queue: Driver) -> None:
    """The dead letter overtakes it then: otherwise neither would ever run."""
    [parent] = queue.enqueue("mail", order_key="o", max_attempts=1)
    [child] = queue.enqueue("mail", queue="dead", order_key="o", depends_on=DependsOn((parent,), "block"))
    queue.dequeue()
    assert queue.fail(parent) == "QUEUED"
    assert is_sound(queue)
    queue.update(parent, queue="default")
    queue.dequeue()
    queue.conclude(parent)
    assert queue.dequeue_ids(queues=("dead",)) == [child]


def test_a_dead_letter_queue_can_have_one_itself_but_no_job_goes_round(queue: Driver) -> None:
    """The setting that closes a circle is refused. In one from before that rule, the job is DEAD."""
    queue.set_queue("dead", dead_letter_queue="last")
    [refusal] = queue.perform(SetQueue("last", dead_letter_queue="default"))
    assert refusal.code == "invalid_field"
    given_a_dead_letter(queue)
    assert queue.dequeue_ids(queues=("dead",)) == [1]
    queue.fail(1, retryable=False)
    assert (queue.job(1).queue, queue.details(1).dead_letter_source) == ("last", "dead")
    last = queue.machine.state.queues["last"]
    last.settings = replace(last.settings, dead_letter_queue="default")
    assert queue.dequeue_ids(queues=("last",)) == [1]
    assert queue.fail(1, retryable=False) == "DEAD"
    assert is_sound(queue)


@pytest.mark.parametrize("overlap", ["skip", "replace"])
def test_a_dead_letter_does_not_stop_its_schedule(queue: Driver, overlap: Any) -> None:
    """Nor does the next job replace it: for the schedule it has finished."""
    queue.perform(SetSchedule("s", ScheduleSettings(Rule(every_ms=1_000), NewJob("mail", b"1"), overlap=overlap)))
    run = ChangeSchedule("s", "run")
    queue.perform(run)
    queue.dequeue()
    queue.fail(1, retryable=False)
    assert queue.perform(run)[0].ids == [2]
    assert queue.statuses(1, 2) == ["QUEUED", "QUEUED"]


# -- leases and results ----------------------------------------------------------------------------


@pytest.mark.parametrize("accepts", [True, False])
@pytest.mark.parametrize("has_to_wait", [True, False])
def test_a_late_conclusion_depends_on_the_old_queue(queue: Driver, *, accepts: bool, has_to_wait: bool) -> None:
    """Also if the job waits for its turn in the new one."""
    queue.set_queue(accept_late_conclude=accepts)
    if has_to_wait:
        queue.enqueue("mail", queue="dead", order_key="o")
    [job_id] = queue.enqueue("mail", order_key="o", max_attempts=1)
    [held] = queue.dequeue()
    queue.pass_time(LEASE_MS)
    assert queue.status(job_id) == ("BLOCKED" if has_to_wait else "QUEUED")
    assert queue.conclude(job_id, held.lease_token, b"3") == ("CONCLUDED" if accepts else "lease_lost")
    assert queue.job(job_id).result == (b"3" if accepts else None)
    assert is_sound(queue)


def test_the_late_conclusion_of_a_dead_letter_counts_like_one_in_time(queue: Driver) -> None:
    """It has failed in its first queue, so the job that depends on it stays cancelled."""
    queue.set_queue("dead", dead_letter_queue="deader", accept_late_conclude=True, max_attempts=1)
    dead = given_a_dead_letter(queue)
    [child] = queue.enqueue("mail", depends_on=DependsOn((dead,)))
    [job] = queue.dequeue(queues=("dead",))
    queue.pass_time(LEASE_MS)
    assert queue.job(dead).queue == "deader"
    assert queue.conclude(dead, job.lease_token) == "CONCLUDED"
    assert queue.status(child) == "CANCELLED"
    assert invariants.check(queue.machine) == []


def test_a_consumer_that_reported_a_failure_cannot_conclude_the_job(queue: Driver) -> None:
    """It ended its lease itself."""
    queue.set_queue(accept_late_conclude=True)
    dead = given_a_dead_letter(queue)
    assert queue.conclude(dead, 1) == "lease_lost"


def test_a_caller_needs_access_to_the_dead_letter_queue(queue: Driver, limit: Callable[..., None]) -> None:
    """Also in the entry that moves the job there. Only a late conclusion needs access to the old queue instead."""
    queue.set_queue(accept_late_conclude=True)
    queue.enqueue("mail", "mail", max_attempts=1)
    queue.dequeue(2)
    limit(SWEEP_JOBS_MAX=0)
    queue.now_ms += LEASE_MS
    operations = Conclude([Conclusion(1)]), Purge([2]), Conclude([Conclusion(1, 1)])
    settled = queue.perform(*[Scoped(("default",), operation) for operation in operations])
    assert [word(each.outcomes[0]) for each in settled] == ["not_found", "not_found", "CONCLUDED"]
    assert [word(each.outcomes[0]) for each in queue.perform(Scoped(("dead",), Purge([2])))] == ["QUEUED"]


def test_answers_of_the_same_entry_show_the_job_as_it_was(queue: Driver) -> None:
    """Leased in its old queue, then ready in the other, then leased there."""
    queue.enqueue("mail", expires_in_ms=LEASE_MS)
    taken, failed, again = queue.perform(
        Dequeue(1), Fail([FailedAttempt(1, retryable=False)]), Dequeue(1, queues=("dead",))
    )
    jobs = [taken.jobs[0], failed.job, again.jobs[0]]
    assert [(job.queue, job.status) for job in jobs] == [
        ("default", "IN_PROGRESS"),
        ("dead", "QUEUED"),
        ("dead", "IN_PROGRESS"),
    ]
    assert jobs[0].details.dead_letter_source == ""
    assert invariants.check(queue.machine) == []


def test_a_dead_letter_in_its_own_queue_violates_an_invariant(queue: Driver, wording) -> None:
    """It would be handed out without end."""
    dead = given_a_dead_letter(queue)
    queue.machine.state.jobs[dead].with_details().dead_letter_source = "dead"
    assert invariants.check(queue.machine) == wording
