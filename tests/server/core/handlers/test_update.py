"""Update: changes the options of waiting jobs."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types.jobs import FINISHED, WAITING, Backoff, DependsOn, GroupKeys, Job, Status
from cqueue.server.core.types.operations import Cancel, Changes, Dequeue, Idempotent, Redrive, Scoped, SetBounds, Update
from cqueue.server.web.schemas.job import jobs_json
from tests.server.core.driver import LEASE_MS, START_MS, Driver, encode, given_a_dead_job, given_a_job, is_sound, word

FIXED = Backoff("fixed", 7_000, 7_000)
FIELDS: dict[str, Any] = {
    "priority": 7,
    "payload": b'"changed"',
    "tags": {"to": "bob"},
    "max_attempts": 9,
    "backoff": FIXED,
    "expires_in_ms": 9_000,
    "delay_ms": 5_000,
    "run_at_ms": START_MS + 5_000,
}


def shown(job: Job) -> dict[str, Any]:
    """The fields that an update can change, without the time at which the job becomes ready."""
    details = job.details
    return {
        "priority": job.priority,
        "payload": job.payload,
        "tags": job.tags,
        "max_attempts": job.max_attempts,
        "backoff": details and details.backoff,
        "expires_in_ms": details.expires_ms - START_MS if details and details.expires_ms else 0,
    }


# -- fields ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("status", sorted(WAITING))
@pytest.mark.parametrize("field", FIELDS)
def test_an_update_changes_a_field_of_a_waiting_job(queue: Driver, status: Status, field: str) -> None:
    """And no other. The history has the event, and the memory is counted anew."""
    job_id = given_a_job(queue, status)
    before = shown(queue.get(job_id))
    outcome = queue.update(job_id, **{field: FIELDS[field]})
    if field in before:
        assert outcome == status
        assert shown(queue.get(job_id)) == before | {field: FIELDS[field]}
        assert queue.events(job_id) == ["enqueue", "update"]
    else:
        assert outcome == ("BLOCKED" if status == "BLOCKED" else "SCHEDULED")
        assert shown(queue.get(job_id)) == before
        assert queue.events(job_id) == ["enqueue", "update", *["delay"] * (status == "QUEUED")]
        assert queue.explain(job_id).until_ms == START_MS + 5_000
    assert [change.status for change in queue.changes(job_id)[:2]] == [status, status]
    assert is_sound(queue)


def test_several_fields_are_changed_at_once(queue: Driver) -> None:
    """The delay and `run_at` together mean the later of both."""
    queue.enqueue("mail", tags={"to": "ann"})
    assert queue.update(1, **FIELDS | {"delay_ms": 1_000}) == "SCHEDULED"
    assert shown(queue.job(1)) == {name: FIELDS[name] for name in shown(queue.job(1))}
    assert queue.job(1).due_ms == START_MS + 5_000
    assert is_sound(queue)


def test_the_options_have_their_effect(queue: Driver) -> None:
    """New tags find the job, old ones do not; the new backoff and number of attempts apply."""
    queue.enqueue("mail", "mail", tags={"to": "ann"}, max_attempts=1)
    queue.update(2, tags={"to": "bob"}, priority=0, max_attempts=2, backoff=FIXED)
    assert queue.dequeue_ids(2, tags={"to": "bob"}) == [2]
    assert queue.fail(2) == "SCHEDULED"
    assert queue.job(2).due_ms == START_MS + 7_000
    assert queue.dequeue_ids(2, tags={"to": "ann"}) == [1]
    assert queue.fail(1) == "DEAD"


def test_empty_tags_and_an_expiry_of_0_remove_what_the_job_had(queue: Driver) -> None:
    """It waits for ever then."""
    queue.enqueue("mail", tags={"to": "ann"}, expires_in_ms=1_000)
    before_bytes = queue.machine.state.taken_bytes
    queue.update(1, tags={}, expires_in_ms=0)
    assert queue.machine.state.taken_bytes < before_bytes
    queue.pass_time(10 * LEASE_MS)
    assert (queue.job(1).tags, queue.status(1)) == ({}, "QUEUED")
    assert is_sound(queue)


def test_a_new_expiry_counts_from_the_update(queue: Driver) -> None:
    """And again from each redrive."""
    queue.enqueue("mail", expires_in_ms=1_000, max_attempts=1)
    queue.now_ms += 500
    queue.update(1, expires_in_ms=3_000)
    queue.pass_time(2_999)
    queue.dequeue()
    queue.fail(1)
    queue.pass_time(LEASE_MS)
    queue.redrive(1)
    queue.pass_time(2_999)
    assert queue.status(1) == "QUEUED"
    queue.pass_time(1)
    assert queue.status(1) == "EXPIRED"


def test_a_job_with_a_new_priority_changes_its_place(queue: Driver) -> None:
    """Among jobs of the same priority it is ordered by its id."""
    queue.enqueue("mail", "mail", "scan", "mail")
    queue.update(3, priority=400)
    queue.update(4, priority=400)
    queue.update(1, priority=600)
    assert [queue.explain(job_id).ahead for job_id in (1, 2, 3, 4)] == [2, 1, 0, 0]
    assert queue.dequeue_ids(4) == [3, 4, 2, 1]


@pytest.mark.parametrize("changes", [{"priority": 400}, {"tags": {"to": "bob"}}, {"payload": b"2"}])
def test_the_fairness_key_of_an_updated_job_keeps_its_turn(queue: Driver, changes: dict[str, Any]) -> None:
    """Also if that is its only ready job. Jobs without a key have a turn together."""
    queue.enqueue("mail", group_keys=GroupKeys("ann", "smtp"))
    queue.enqueue("mail")
    queue.enqueue("mail", "mail", group_keys=GroupKeys("bob"), tags={"to": "ann"})
    for job_id in (1, 2, 3):
        queue.update(job_id, **changes)
        assert is_sound(queue)
    assert queue.dequeue_ids(4) == [1, 2, 3, 4]


def test_an_updated_job_wakes_dequeues_that_wait_for_its_new_tags(queue: Driver) -> None:
    """Or for any job, if it was delayed."""
    queue.enqueue("mail", tags={"to": "ann"})
    queue.update(1, tags={"to": "bob"})
    assert ("default", ("mail", ("to", "bob"))) in queue.machine.state.ready_now
    queue.update(1, delay_ms=1_000)
    assert queue.machine.state.ready_now == set()
    queue.update(1, delay_ms=0)
    assert ("default", "mail") in queue.machine.state.ready_now


def test_the_change_feed_shows_updates(queue: Driver) -> None:
    """Followed by the change of the status, if there is one."""
    queue.machine.keep_feed(100)
    queue.enqueue("mail")
    queue.update(1, priority=1)
    queue.update(1, delay_ms=1_000)
    feed = queue.machine.state.feed
    assert feed is not None
    changes = [(change.event, change.status) for change in feed.look(ChangeFilter(), feed.since)[0]]
    assert changes == [("enqueue", "QUEUED"), ("update", "QUEUED"), ("update", "QUEUED"), ("delay", "SCHEDULED")]


# -- the time at which a job is ready --------------------------------------------------------------


@pytest.mark.parametrize("changes", [{"delay_ms": 0}, {"run_at_ms": 1}, {"run_at_ms": START_MS, "delay_ms": 0}])
def test_a_delayed_job_can_run_now(queue: Driver, changes: dict[str, int]) -> None:
    """With a delay of 0, or a time in the past."""
    queue.enqueue("mail", delay_ms=LEASE_MS)
    queue.now_ms += 10
    assert queue.update(1, **changes) == "QUEUED"
    assert queue.events(1) == ["enqueue", "update", "become_due"]
    assert queue.changes(1)[0].status == "SCHEDULED"
    assert queue.details(1).run_at_ms == queue.now_ms
    assert queue.dequeue_ids() == [1]
    assert is_sound(queue)


def test_a_job_that_backs_off_can_run_now(queue: Driver) -> None:
    """Its attempts count as before."""
    queue.enqueue("mail", backoff=FIXED)
    queue.dequeue()
    queue.fail(1)
    queue.update(1, priority=3)
    assert queue.explain(1).reasons == ["backing_off"]
    queue.update(1, delay_ms=0)
    assert queue.dequeue()[0].attempt == 2


def test_a_delay_can_be_moved_in_both_directions(queue: Driver) -> None:
    """It counts from the update."""
    queue.enqueue("mail", delay_ms=5_000)
    for delay_ms in (9_000, 2_000):
        queue.now_ms += 100
        queue.update(1, delay_ms=delay_ms)
        assert queue.machine.next_due_ms() == queue.now_ms + delay_ms
    queue.pass_time(1_999)
    assert queue.status(1) == "SCHEDULED"
    queue.pass_time(1)
    assert queue.status(1) == "QUEUED"
    assert is_sound(queue)


def test_a_ready_job_can_be_delayed(queue: Driver) -> None:
    """Its explanation says so, also after an attempt."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.fail(1, retry_in_ms=0)
    assert queue.update(1, delay_ms=1_000, priority=1) == "SCHEDULED"
    assert queue.explain(1).reasons == ["delayed"]
    assert queue.changes(1)[0].status == "QUEUED"
    queue.pass_time(1_000)
    assert queue.dequeue_ids() == [1]


def test_a_blocked_job_gets_its_new_delay_when_it_is_unblocked(queue: Driver) -> None:
    """Or none, if that has passed or was removed."""
    [parent] = queue.enqueue("scan", queue="a")
    children = queue.enqueue("mail", "mail", "mail", delay_ms=2_000, depends_on=DependsOn((parent,)))
    for child, delay_ms in zip(children, (9_000, 500, 0), strict=True):
        assert queue.update(child, delay_ms=delay_ms) == "BLOCKED"
    assert [queue.explain(child).reasons for child in children] == [["blocked", "delayed"]] * 2 + [["blocked"]]
    assert is_sound(queue)
    queue.pass_time(500)
    queue.dequeue(queues=("a",))
    queue.conclude(parent)
    assert queue.statuses(*children) == ["SCHEDULED", "QUEUED", "QUEUED"]
    assert queue.job(children[0]).due_ms == START_MS + 9_000


def test_a_redriven_job_does_not_wait_for_a_delay_that_was_removed(queue: Driver) -> None:
    """Even if it has to wait for its turn."""
    queue.enqueue("mail", order_key="o", delay_ms=10 * LEASE_MS, max_attempts=1)
    queue.update(1, delay_ms=0)
    queue.dequeue()
    queue.fail(1)
    queue.enqueue("mail", order_key="o")
    queue.dequeue()
    assert queue.redrive(1) == "BLOCKED"
    queue.conclude(2)
    assert queue.status(1) == "QUEUED"


@pytest.mark.parametrize(("options", "first"), [({}, "QUEUED"), ({"delay_ms": 5}, "SCHEDULED")])
def test_the_history_keeps_the_first_status(queue: Driver, options: dict[str, Any], first: Status) -> None:
    """Whatever delay a job gets while it waits for its turn after a redrive."""
    queue.enqueue("mail", order_key="o", max_attempts=1, **options)
    queue.pass_time(5)
    queue.dequeue()
    queue.fail(1)
    queue.enqueue("mail", order_key="o")
    queue.redrive(1)
    for delay_ms in (1_000, 0):
        queue.update(1, delay_ms=delay_ms)
        assert queue.changes(1)[0].status == first
        assert is_sound(queue)


# -- refusals --------------------------------------------------------------------------------------


@pytest.mark.parametrize("status", ["IN_PROGRESS", *sorted(FINISHED)])
def test_only_waiting_jobs_can_be_changed(queue: Driver, status: Status) -> None:
    """Others stay as they are."""
    job_id = given_a_job(queue, status)
    before = repr(queue.job(job_id))
    assert queue.update(job_id, **FIELDS) == ("in_progress" if status == "IN_PROGRESS" else "already_finished")
    assert repr(queue.job(job_id)) == before
    assert queue.update(99, priority=1) == "not_found"
    queue.purge(queue.enqueue("mail")[0])
    assert queue.update(job_id + 1, priority=1) == "gone"


def test_a_job_whose_lease_has_just_ended_can_be_changed(queue: Driver, limit: Callable[..., None]) -> None:
    """Even before the sweep has processed it."""
    queue.enqueue("mail")
    queue.dequeue()
    limit(SWEEP_JOBS_MAX=0)
    queue.pass_time(LEASE_MS)
    assert queue.update(1, priority=1) == "QUEUED"
    assert queue.events(1)[-2:] == ["lose_lease", "update"]


def test_a_job_needs_more_attempts_than_it_has_had(queue: Driver) -> None:
    """Otherwise it could never run. Nothing else is changed either."""
    queue.enqueue("mail", max_attempts=5)
    for _ in range(2):
        queue.dequeue()
        queue.fail(1, retry_in_ms=0)
    before = repr(queue.job(1))
    assert queue.update(1, max_attempts=2, priority=1, delay_ms=9) == "attempts_used"
    assert repr(queue.job(1)) == before
    assert queue.update(1, max_attempts=3) == "QUEUED"
    queue.dequeue()
    assert queue.fail(1) == "DEAD"


def test_a_larger_job_needs_free_memory(queue: Driver) -> None:
    """A change of the priority or the delay does not."""
    queue.enqueue("mail", "mail")
    queue.perform(SetBounds(9, 3_000))
    before = repr(queue.job(1))
    assert queue.update(1, payload=b"1" * 3_000, priority=1) == "queue_full"
    assert repr(queue.job(1)) == before
    queue.perform(SetBounds(9, 1))
    assert queue.update(1, tags={"to": "ann"}) == "queue_full"
    assert queue.update(1, priority=1, delay_ms=1_000, max_attempts=3, backoff=FIXED) == "SCHEDULED"


def test_finished_jobs_are_deleted_for_a_larger_one(queue: Driver) -> None:
    """As for a new job."""
    dead = given_a_dead_job(queue, payload=b"1" * 1_000)
    [job_id] = queue.enqueue("mail")
    queue.perform(SetBounds(9, queue.machine.state.taken_bytes))
    assert queue.update(job_id, payload=b"1" * 500) == "QUEUED"
    assert queue.status(dead) == "gone"
    assert is_sound(queue)


def test_an_update_of_other_queues_is_refused(queue: Driver) -> None:
    """To a caller that may use only some, their jobs do not exist."""
    queue.enqueue("mail")
    queue.enqueue("mail", queue="a")
    [settled] = queue.perform(Scoped(("a",), Update([1, 2], Changes(priority=1))))
    assert list(map(word, settled.outcomes)) == ["not_found", "QUEUED"]
    assert [queue.job(job_id).priority for job_id in (1, 2)] == [500, 1]


# -- several changes -------------------------------------------------------------------------------


def test_each_job_of_an_update_has_a_separate_outcome(queue: Driver) -> None:
    """A job that is named twice is changed twice."""
    queue.enqueue("mail", "mail", "mail")
    queue.dequeue()
    queue.cancel(2)
    [settled] = queue.perform(Update([1, 3, 2, 3, 9], Changes(delay_ms=1_000)))
    outcomes = ["in_progress", "SCHEDULED", "already_finished", "SCHEDULED", "not_found"]
    assert list(map(word, settled.outcomes)) == outcomes
    assert queue.events(3) == ["enqueue", "update", "delay", "update"]
    assert is_sound(queue)


def test_an_answer_shows_the_job_as_its_own_operation_left_it(queue: Driver) -> None:
    """Not as later operations of the same entry did."""
    queue.enqueue("mail", tags={"to": "ann"})
    first, second, taken, last = queue.perform(
        Update([1], Changes(payload=b"1", tags={"to": "bob"})),
        Update([1], Changes(payload=b"2", tags={}, expires_in_ms=9, priority=1)),
        Dequeue(1),
        Cancel([1]),
    )
    told = [(job.status, job.payload, job.tags, job.priority) for job in (first.job, second.job, taken.jobs[0])]
    assert told == [
        ("QUEUED", b"1", {"to": "bob"}, 500),
        ("QUEUED", b"2", {}, 1),
        ("IN_PROGRESS", b"2", {}, 1),
    ]
    assert [change.event for change in first.job.details.changes] == ["update"]
    assert last.job.cancel_requested
    assert not taken.jobs[0].cancel_requested
    assert is_sound(queue)


def test_a_redriven_job_can_be_changed_in_the_same_entry(queue: Driver) -> None:
    """With its attempts reset."""
    dead = given_a_dead_job(queue, max_attempts=3)
    redriven, changed = queue.perform(Redrive([dead]), Update([dead], Changes(max_attempts=1, delay_ms=5)))
    assert (redriven.job.status, redriven.job.max_attempts) == ("QUEUED", 3)
    assert (changed.job.status, changed.job.max_attempts) == ("SCHEDULED", 1)


def test_a_repeated_update_takes_effect_once(queue: Driver) -> None:
    """Its answer has the first outcome, and the job as it is now."""
    queue.enqueue("mail")
    operation = Update([1], Changes(delay_ms=1_000))
    request = Idempotent("k", hashlib.sha256(encode(operation)).digest(), operation)
    assert request.weight == 2
    [first] = queue.perform(request)
    queue.now_ms += 500
    queue.update(1, payload=b"2")
    [again] = queue.perform(request)
    assert (again.outcomes, again.job.payload, again.job.due_ms) == (first.outcomes, b"2", START_MS + 1_000)
    assert queue.events(1) == ["enqueue", "update", "delay", "update"]


def test_a_repeated_dequeue_returns_an_updated_job_with_its_new_options(queue: Driver) -> None:
    """With the lease of the first answer, and without later events."""
    queue.enqueue("mail", tags={"to": "ann"})
    request = Idempotent("k", b"", Dequeue(1, LEASE_MS, "ann"))
    [first] = queue.perform(request)
    expected = jobs_json([replace(first.jobs[0], payload=b"2", priority=1)])
    queue.release(1)
    queue.update(1, payload=b"2", priority=1)
    [again] = queue.perform(request)
    assert jobs_json(again.jobs) == expected
