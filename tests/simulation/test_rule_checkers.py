"""The checkers of single rules: they accept correct histories, and detect violations."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from cqueue.server.core.handlers import consumer_verbs
from cqueue.server.core.lifecycle.transitions import finish
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import Applied
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.jobs import GroupKeys, OrderKey
from cqueue.server.core.types.operations import (
    Conclude,
    Conclusion,
    Dequeue,
    Held,
    Idempotent,
    NewJob,
    Progress,
    Purge,
    Release,
    Report,
    SetBounds,
    SetLimit,
    SetQueue,
    Spawn,
    Spawning,
    StepError,
)
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import LEASE_MS, Driver
from tools.simulation.rule_checkers import OrderChecker, Policies, Unfinished

Claims = Callable[[State], Iterable[tuple[object, str, Any]]]
"""What a checker sees instead of the truth: (owner, attribute, value)."""
KEY = ("default", "o")


class Checked(Driver):
    """A queue that is checked after each entry."""

    def __init__(self, checker: OrderChecker | Policies | Unfinished) -> None:
        super().__init__()
        self.checker = checker
        self.violations: list[str] = []
        self.claims: Claims = lambda _state: ()

    def apply(self, data: bytes, stamp_ms: int | None = None) -> Applied:
        """Apply an entry, and check it."""
        applied = super().apply(data, stamp_ms)
        claims = [(owner, name, getattr(owner, name), value) for owner, name, value in self.claims(self.machine.state)]
        for owner, name, _, value in claims:
            setattr(owner, name, value)
        self.violations += self.checker.check(self.machine, log_entry.decode(data)[-1], applied.results or [])
        for owner, name, kept, _ in claims:
            setattr(owner, name, kept)
        return applied


# -- limits and fairness ---------------------------------------------------------------------------


def of_queues(**settings: Any) -> Claims:
    """Other settings of all queues."""
    return lambda state: [(queue, "settings", replace(queue.settings, **settings)) for queue in state.queues.values()]


@pytest.mark.parametrize("key", ["", "key_"])
def test_too_many_leased_jobs_are_detected(key: str, wording) -> None:
    """Of a queue, and of a limit key."""
    queue = Checked(Policies())
    queue.enqueue("x", "x", "x", group_keys=GroupKeys("", "smtp"))
    queue.claims = of_queues(**{f"{key}max_in_progress": 2})
    queue.dequeue(2)
    assert queue.violations == []
    queue.dequeue()
    assert queue.violations == wording


@pytest.mark.parametrize("key", ["", "key_"])
def test_an_exceeded_rate_is_detected(key: str, wording) -> None:
    """In any period."""
    queue = Checked(Policies())
    queue.enqueue(*["x"] * 9, group_keys=GroupKeys("", "smtp"))
    queue.claims = of_queues(**{f"{key}rate_milli": 1_000, f"{key}rate_burst": 2})
    queue.dequeue(2)
    queue.now_ms += 3_000
    queue.dequeue(2)
    assert queue.violations == []
    queue.dequeue()
    assert queue.violations == wording


def test_a_starved_fairness_key_is_detected(wording) -> None:
    """Another key is served twice; dequeues with filters do not count."""
    queue = Checked(Policies())
    queue.set_queue(fairness_weights={"ann": 50})
    queue.enqueue(*["x"] * 20, group_keys=GroupKeys("ann"))
    queue.enqueue("y", group_keys=GroupKeys("bob"))
    queue.claims = of_queues(fairness_weights={})
    queue.dequeue(2)
    queue.dequeue(2, types=("x",))
    assert queue.violations == []
    queue.dequeue()
    assert queue.violations == wording


def test_a_key_is_not_starved_by_consumers_that_must_not_get_its_job() -> None:
    """The job has the error of a step, and the consumers do not know such errors."""
    queue = Checked(Policies())
    queue.enqueue("y", group_keys=GroupKeys("bob"))
    queue.dequeue()
    queue.settle(Progress([Report(1, step_errors=(StepError("card", b"{}"),))]))
    queue.settle(Release([Held(1)]))
    queue.enqueue(*["x"] * 5, group_keys=GroupKeys("ann"))
    assert (queue.dequeue_ids(9), queue.violations) == ([2, 3, 4, 5, 6], [])


def test_a_key_is_not_starved_while_a_full_cluster_holds_back_its_type() -> None:
    queue = Checked(Policies())
    queue.perform(SetBounds(64, 10**9))
    queue.enqueue(*["order"] * 59)
    mails = queue.enqueue(*["mail"] * 5, group_keys=GroupKeys("ann"))
    for job in queue.dequeue(2, types=("order",)):
        pages = [NewJob("page", b"null", "pages")] * 8
        held = Held(job.id, job.lease_token, 60_000, "parts")
        outcome = queue.settle(Spawn([Spawning(job.id, job.lease_token, pages, "parts", held=held)]))
    assert outcome == "queue_full"
    assert (queue.dequeue_ids(9), queue.violations) == (mails, [])


def test_changed_settings_reset_the_counts() -> None:
    """Earlier dequeues may exceed the new limits."""
    queue = Checked(Policies())
    queue.enqueue(*["x"] * 9, group_keys=GroupKeys("", "smtp"))
    queue.dequeue(5)
    queue.perform(SetQueue("default", max_in_progress=5, rate_milli=1_000, rate_burst=1), Dequeue(1))
    queue.conclude(1)
    queue.now_ms += 1_000
    assert len(queue.dequeue(5)) == 1
    assert queue.violations == []


# -- limits that jobs of several queues share ------------------------------------------------------


def of_api(*settings: int) -> Claims:
    """Other settings of the limit `api`."""
    return lambda state: [(state.shared_limits["api"], "settings", LimitSettings(*settings))]


def given_shared(*weights: int) -> Checked:
    """A queue for each weight, with the jobs of that weight."""
    queue = Checked(Policies())
    queue.perform(SetLimit("api", LimitSettings()))
    for weight in weights:
        queue.enqueue("x", queue=f"of {weight}", group_keys=GroupKeys(shared="api", weight=weight))
    return queue


def test_too_many_units_in_use_are_detected(wording) -> None:
    """Over all queues; a job that is heavier than the limit may run alone."""
    queue, queues = given_shared(5, 1, 2), ("of 5", "of 1", "of 2")
    queue.claims = of_api(2)
    queue.dequeue(queues=queues)
    assert queue.violations == []
    queue.dequeue(queues=queues)
    assert queue.violations == wording
    queue.conclude(1)
    queue.violations.clear()
    queue.dequeue(queues=queues)
    assert queue.violations == wording


def test_an_exceeded_shared_rate_is_detected(wording) -> None:
    """In any period; the last job may be heavier than what is left of a burst, if that was full."""
    queue, queues = given_shared(2, 5, 1), ("of 2", "of 5", "of 1")
    queue.claims = of_api(0, 1_000, 2)
    queue.dequeue(queues=queues)
    queue.now_ms += 2_000
    queue.dequeue(queues=queues)
    assert queue.violations == []
    queue.now_ms += 3_000
    queue.dequeue(queues=queues)
    assert queue.violations == wording


def test_changed_settings_of_a_shared_limit_reset_the_count() -> None:
    """Earlier jobs may exceed the new limits."""
    queue, queues = given_shared(2, 5, 1), ("of 2", "of 5", "of 1")
    queue.dequeue(2, queues=queues)
    queue.claims = of_api(0, 1_000, 2)
    queue.perform(SetLimit("api", LimitSettings(0, 1_000, 2)))
    queue.dequeue(queues=queues)
    assert queue.violations == []


# -- strict order ----------------------------------------------------------------------------------


def given_ordered(*, claim: bool = True) -> Checked:
    """An empty queue. claim: all jobs seem to have the order key `o`."""
    queue = Checked(OrderChecker())
    if claim:
        queue.claims = lambda state: [(job.with_details(), "order", OrderKey("o")) for job in state.jobs]
    return queue


def test_two_jobs_in_progress_with_one_order_key_are_detected(wording) -> None:
    """Also if the first one waits for its retry, or if one dequeue takes both."""
    queue = given_ordered()
    queue.enqueue("x", "x", "x")
    queue.dequeue()
    assert queue.violations == []
    queue.dequeue()
    assert queue.violations == wording
    queue.conclude(1)
    queue.fail(2, retry_in_ms=LEASE_MS)
    queue.dequeue()
    assert queue.violations[1:] == wording
    queue = given_ordered()
    queue.enqueue("x", "x")
    queue.dequeue(2)
    assert queue.violations == wording


def test_a_skipped_job_is_detected(wording) -> None:
    """It is delayed, or was delivered to a request with an idempotency key."""
    queue = given_ordered()
    queue.enqueue("x", delay_ms=5)
    queue.enqueue("x", "x")
    queue.dequeue()
    assert queue.violations == wording
    queue.conclude(2)
    queue.pass_time(5)
    queue.perform(Idempotent("k", b"", Dequeue(1)))
    queue.dequeue()
    assert queue.violations[1:] == wording


def test_an_older_job_may_go_before_one_that_was_released() -> None:
    """It was redriven; a release counts as if the job had not been delivered."""
    queue = given_ordered(claim=False)
    queue.enqueue("x", "x", order_key="o")
    queue.dequeue()
    queue.fail(1, retryable=False)
    assert queue.dequeue_ids() == [2]
    queue.release(2)
    queue.redrive(1)
    assert queue.dequeue_ids() == [1]
    assert queue.violations == []


def test_a_refused_redrive_does_not_hide_a_violation(wording) -> None:
    """The first job is still in progress."""
    queue = given_ordered()
    queue.enqueue("x", "x")
    queue.dequeue()
    queue.redrive(1)
    queue.dequeue()
    assert queue.violations == wording


def test_the_order_of_the_queue_is_correct() -> None:
    """With retries, expired leases, redriven jobs, and conclusions in the entry of the next dequeue."""
    queue = given_ordered(claim=False)
    queue.enqueue("x", "x", "x", "x", order_key="o", max_attempts=2)
    queue.enqueue("x", "x", order_key="p")
    queue.dequeue(9)
    queue.fail(1, retry_in_ms=0)
    queue.dequeue(9)
    queue.pass_time(LEASE_MS)
    assert queue.status(1) == "DEAD"
    queue.dequeue(9)
    queue.redrive(1)
    taken: list[int] = []
    while held := [job.id for job in queue.machine.state.jobs if job.status == "IN_PROGRESS"]:
        taken += held
        queue.perform(Conclude([Conclusion(job_id) for job_id in held]), Dequeue(9))
    assert taken == [2, 5, 1, 6, 3, 4]
    assert queue.violations == []


# -- jobs that change their queue ------------------------------------------------------------------


@pytest.fixture
def queue() -> Checked:
    """An empty one, whose dead letters go to the queue `dead`."""
    checked = Checked(Unfinished())
    checked.set_queue(dead_letter_queue="dead")
    return checked


def test_moved_and_deleted_jobs_are_accepted(queue: Checked) -> None:
    """Whether a client moves or purges them, or their queue does so."""
    queue.enqueue("mail", "mail", "mail", "mail")
    queue.dequeue(3)
    queue.fail(1, retryable=False)
    queue.conclude(2)
    queue.perform(Purge([3], force=True))
    queue.update(4, queue="a")
    assert queue.dequeue_ids(4, queues=("a", "dead")) == [4, 1]
    queue.set_queue("dead", retention_jobs=1)
    queue.fail(1, retryable=False)
    assert queue.violations == []


def test_a_lost_job_is_detected(queue: Checked, wording) -> None:
    """It left its queue, but did not arrive in another."""
    queue.enqueue("mail", "mail")
    queue.machine.state.jobs.take([1])
    queue.conclude(2)
    assert queue.violations == wording


def test_a_job_that_should_have_moved_is_detected(queue: Checked, monkeypatch: pytest.MonkeyPatch, wording) -> None:
    """It is dead. That is right if the dead-letter queue cannot be created."""
    monkeypatch.setattr(consumer_verbs, "end_attempts", finish)
    queue.enqueue("mail", "mail")
    queue.dequeue(2)
    queue.fail(1, retryable=False)
    assert queue.violations == wording
    monkeypatch.setattr(constants, "QUEUES_MAX", 1)
    queue.fail(2, retryable=False)
    assert len(queue.violations) == 1


def test_a_job_of_another_queue_is_detected(queue: Checked, wording) -> None:
    """The consumer did not name it."""
    queue.enqueue("mail", queue="a")
    [result] = queue.perform(Dequeue(1, queues=("a",)))
    job = replace(result.jobs[0], queue="dead")
    request = [Dequeue(1, queues=("a", "b"))]
    assert list(queue.checker.check(queue.machine, request, [replace(result, jobs=[job])])) == wording
