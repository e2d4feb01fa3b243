"""The table of transitions: every status is tested with every event, on the real state machine."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from typing import Any, get_args

import pytest

from cqueue.server.core.lifecycle import transitions
from cqueue.server.core.types import jobs
from cqueue.server.core.types.jobs import CONCLUDED, FINISHED, STATUSES, TRANSITIONS, WAITING, DependsOn, Event, Status
from tests.server.core.driver import LEASE_MS, Driver, given_a_dead_job, given_a_job

EVENTS: tuple[Event, ...] = get_args(Event)
PAIRS = list(product(STATUSES, EVENTS))
REFUSED = [pair for pair in PAIRS if pair not in TRANSITIONS]
HELD_BACK: tuple[Status, Event] = ("QUEUED", "hold_back")
INDIRECT: frozenset[Event] = frozenset(("hold_back", "dead_letter"))
"""These events directly follow another one, in the same operation."""


def given_a_blocked_dead_letter(queue: Driver) -> int:
    """A job that moved to the dead-letter queue as its lease expired, where it is the turn of another one."""
    queue.set_queue("others", dead_letter_queue="default", max_attempts=1, accept_late_conclude=True)
    queue.enqueue("mail", order_key="o")
    [job_id] = queue.enqueue("mail", queue="others", order_key="o")
    queue.dequeue(queues=("others",))
    queue.pass_time(LEASE_MS)
    return job_id


def given_a_lost_dead_job(queue: Driver) -> int:
    """A job that is DEAD as its lease has expired, in a queue that accepts late conclusions."""
    queue.set_queue(accept_late_conclude=True)
    [job_id] = queue.enqueue("mail", max_attempts=1)
    queue.dequeue()
    queue.pass_time(LEASE_MS)
    return job_id


def given_a_job_that_may_meet(queue: Driver, status: Status, event: Event) -> int:
    """A job in `status` to which `event` happens next, if the table allows it."""
    if event == "redrive" and status in {"CANCELLED", "EXPIRED"}:
        [parent] = queue.enqueue("scan", queue="others")
        [job_id] = queue.enqueue("mail", depends_on=DependsOn((parent,)), expires_in_ms=LEASE_MS)
        if status == "CANCELLED":
            queue.cancel(parent)
        queue.pass_time(LEASE_MS)
        return job_id
    if event == "conclude" and status in {"BLOCKED", "DEAD"}:
        return given_a_blocked_dead_letter(queue) if status == "BLOCKED" else given_a_lost_dead_job(queue)
    options: dict[str, Any] = {"max_attempts": 1} if event == "lose_last_lease" else {}
    if event == "expire":
        options["expires_in_ms"] = LEASE_MS
    if status == "BLOCKED":
        options["depends_on"] = DependsOn(tuple(queue.enqueue("scan", queue="others")))
        if event == "delay":
            options["delay_ms"] = LEASE_MS
    if (status, event) == ("QUEUED", "conclude"):
        queue.set_queue(accept_late_conclude=True)
        [job_id] = queue.enqueue("mail")
        queue.dequeue()
        queue.pass_time(LEASE_MS)
        return job_id
    if status in WAITING:
        waits = {"delay_ms": LEASE_MS} if status == "SCHEDULED" else {}
        [job_id] = queue.enqueue("mail", **waits, **options)
        return job_id
    if status == "IN_PROGRESS":
        [job_id] = queue.enqueue("mail", **options)
        queue.dequeue()
        return job_id
    return given_a_job(queue, status)


def conclude_parents(queue: Driver, _id: int) -> None:
    """Conclude the jobs that a BLOCKED job waits for."""
    for parent in queue.dequeue(queues=("others",)):
        queue.conclude(parent.id)


def delay(queue: Driver, job_id: int) -> None:
    """Delay a QUEUED job; a BLOCKED one waits for its delay once its parents are concluded."""
    if queue.status(job_id) == "QUEUED":
        queue.update(job_id, delay_ms=LEASE_MS)
    conclude_parents(queue, job_id)


def conclude(queue: Driver, job_id: int) -> None:
    """Conclude the job with its last lease token, if any."""
    queue.conclude(job_id, queue.job(job_id).lease_token or None)


def cancel(queue: Driver, job_id: int) -> None:
    """Cancel the job. If it is leased, its consumer then ends the lease."""
    queue.cancel(job_id)
    queue.conclude(job_id)


def redrive(queue: Driver, job_id: int) -> None:
    """Redrive the job and those that it depends on."""
    parents = queue.job(job_id).parents
    for each in (*(parents.ids if parents else ()), job_id):
        queue.redrive(each)


DOINGS: dict[Event, Callable[[Driver, int], object]] = {
    "unblock": conclude_parents,
    "delay": delay,
    "hand_out": lambda queue, _: queue.dequeue(),
    "conclude": conclude,
    "retry": lambda queue, job_id: queue.fail(job_id, retry_in_ms=1),
    "retry_now": lambda queue, job_id: queue.fail(job_id, retry_in_ms=0),
    "give_up": lambda queue, job_id: queue.fail(job_id, retryable=False),
    "release": Driver.release,
    "release_later": lambda queue, job_id: queue.release(job_id, delay_ms=1),
    "cancel": cancel,
    "redrive": redrive,
}


def let_happen(queue: Driver, event: Event, job_id: int) -> None:
    """Do what causes the event, whatever the status of the job."""
    if event in DOINGS:
        DOINGS[event](queue, job_id)
    else:
        queue.pass_time(LEASE_MS)


def is_meant(status: Status, event: Event) -> bool:
    """Whether `let_happen` tests this pair. For events of time it advances the time, which may cause another event."""
    if event in INDIRECT:
        return False
    by_time = {
        "SCHEDULED": {"become_due", "expire"},
        "BLOCKED": {"expire"},
        "QUEUED": {"expire"},
        "IN_PROGRESS": {"lose_lease", "lose_last_lease"},
    }
    return event not in {"become_due", "lose_lease", "lose_last_lease", "expire"} or event in by_time.get(status, ())


@pytest.mark.parametrize(("status", "event"), [pair for pair in TRANSITIONS if pair[1] not in INDIRECT])
def test_an_event_changes_the_status_of_a_job_as_in_the_table(queue: Driver, status: Status, event: Event) -> None:
    """The history of the job records both."""
    job_id = given_a_job_that_may_meet(queue, status, event)
    assert queue.status(job_id) == status
    let_happen(queue, event, job_id)
    assert queue.status(job_id) == TRANSITIONS[status, event]
    assert queue.changes(job_id)[-1].event == event
    assert queue.changes(job_id)[-1].status == TRANSITIONS[status, event]


def test_a_redriven_job_is_held_back_while_another_has_its_order_key(queue: Driver) -> None:
    """The history of the job records the redrive and this."""
    dead = given_a_dead_job(queue, order_key="o")
    queue.enqueue("mail", order_key="o")
    queue.dequeue()
    assert queue.redrive(dead) == TRANSITIONS[HELD_BACK] == "BLOCKED"
    changes = [(change.event, change.status) for change in queue.changes(dead)[-2:]]
    assert changes == [("redrive", "QUEUED"), ("hold_back", "BLOCKED")]


@pytest.mark.parametrize(("status", "event"), [pair for pair in REFUSED if is_meant(*pair)])
def test_an_event_that_is_not_in_the_table_does_not_change_the_job(queue: Driver, status: Status, event: Event) -> None:
    """Not in any field."""
    job_id = given_a_job_that_may_meet(queue, status, event)
    before = repr(queue.get(job_id))
    let_happen(queue, event, job_id)
    assert repr(queue.get(job_id)) == before


@pytest.mark.parametrize("status", sorted(FINISHED))
def test_time_does_not_change_a_finished_job(queue: Driver, status: Status) -> None:
    """As long as it is kept."""
    job_id = given_a_job(queue, status)
    before = repr(queue.get(job_id))
    queue.pass_time(10 * LEASE_MS)
    assert repr(queue.get(job_id)) == before


@pytest.mark.parametrize(("status", "event"), REFUSED)
def test_a_transition_outside_the_table_raises_before_any_change(queue: Driver, status: Status, event: Event) -> None:
    """So an error in core cannot leave a job half changed."""
    job_id = given_a_job(queue, status)
    before = queue.machine.snapshot()
    with pytest.raises(KeyError):
        transitions._set_status(queue.machine.state, queue.job(job_id), event)
    assert queue.machine.snapshot() == before


def test_the_table_contains_every_status_and_every_event() -> None:
    """And no others."""
    assert get_args(Status) == STATUSES
    assert {event for _, event in TRANSITIONS} == set(EVENTS)
    assert {status for status, _ in TRANSITIONS} | set(TRANSITIONS.values()) == set(STATUSES)


def test_the_status_of_a_concluded_job_is_final() -> None:
    """Each other status has an event that changes it."""
    without_exit = {status for status in STATUSES if not any(from_ == status for from_, _ in TRANSITIONS)}
    assert without_exit == {CONCLUDED}


def test_every_status_is_either_waiting_in_progress_or_finished() -> None:
    """One of the three."""
    assert set(STATUSES) == WAITING | {"IN_PROGRESS"} | FINISHED
    assert not WAITING & FINISHED


def test_the_name_of_each_status_constant_is_its_value() -> None:
    """So that code, table and API use the same word."""
    assert all(getattr(jobs, status) == status for status in STATUSES)
