"""The limits of limit keys."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.structures.limiters import KeyLimiter
from cqueue.server.core.structures.sharded import Counts
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import Conclude, Conclusion, Dequeue, DropQueue
from tests.server.core.driver import LEASE_MS, Driver
from tools.simulation.invariants import check

SECOND_MS = 1_000
SMTP = GroupKeys(limit="smtp")


def test_a_limit_key_limits_how_many_jobs_are_leased(queue: Driver) -> None:
    """Jobs with other keys or without one are handed out meanwhile."""
    queue.set_queue(key_max_in_progress=2)
    queue.enqueue(*["mail"] * 4, group_keys=SMTP)
    queue.enqueue("mail", group_keys=GroupKeys(limit="ftp"))
    queue.enqueue("mail")
    assert queue.dequeue_ids(9) == [1, 2, 5, 6]
    assert queue.dequeue_ids(9) == []
    queue.conclude(1)
    assert queue.dequeue_ids(9) == [3]


def test_equal_limit_keys_of_different_queues_are_independent(queue: Driver) -> None:
    """The limits apply to each queue separately."""
    for name in ("a", "b"):
        queue.set_queue(name, key_max_in_progress=1)
        queue.enqueue("mail", "mail", queue=name, group_keys=SMTP)
    assert queue.dequeue_ids(9, queues=("a", "b")) == [1, 3]


@pytest.mark.parametrize("end", ["conclude", "conclude two", "fail", "release", "lease over", "cancel"])
def test_the_end_of_a_lease_makes_waiting_jobs_of_its_key_available(queue: Driver, end: str) -> None:
    """They are in `ready_now`, so that waiting consumers wake up, whether they want a type or a tag."""
    queue.set_queue(key_max_in_progress=2)
    queue.enqueue("mail", "mail", group_keys=SMTP)
    queue.enqueue("scan", group_keys=SMTP, tags={"to": "ann"})
    queue.dequeue(2, lease_ms=LEASE_MS)
    for of in ({}, {"types": ("scan",)}, {"tags": {"to": "ann"}}):
        assert queue.dequeue(**of) == []
        assert queue.machine.available(Dequeue(1, **of), 10) == 0  # type: ignore[arg-type]
    match end:
        case "conclude":
            queue.conclude(1)
        case "conclude two":
            queue.perform(Conclude([Conclusion(1, 1), Conclusion(2, 2)]))
        case "fail":
            queue.fail(1, retry_in_ms=SECOND_MS)
        case "release":
            queue.release(1)
        case "cancel":
            queue.cancel(1)
            queue.conclude(1)
        case _:
            queue.pass_time(LEASE_MS)
    assert {("default", "scan"), ("default", (None, ("to", "ann")))} <= queue.machine.state.ready_now
    assert queue.dequeue_ids(tags={"to": "ann"}) == [3]


def test_a_limit_that_held_back_no_job_wakes_no_consumer(queue: Driver) -> None:
    """The key was below its limit all the time."""
    queue.set_queue(key_max_in_progress=3)
    queue.enqueue(*["mail"] * 3, group_keys=SMTP)
    queue.dequeue(2)
    queue.conclude(1)
    assert queue.machine.state.ready_now == set()


def test_jobs_of_a_key_are_handed_out_no_faster_than_its_rate(queue: Driver) -> None:
    """A burst of two, then one every half second; when the rate allows the next, it is in `ready_now`."""
    queue.set_queue(key_rate_milli=2_000)
    queue.enqueue(*["mail"] * 5, group_keys=SMTP)
    queue.enqueue("mail", group_keys=GroupKeys(limit="ftp"))
    assert queue.dequeue_ids(9) == [1, 2, 6]
    assert queue.dequeue_ids(9) == []
    assert queue.machine.next_due_ms() == queue.now_ms + 500
    queue.pass_time(500)
    assert queue.machine.state.ready_now == {("default", "mail")}
    assert queue.dequeue_ids(9) == [3]
    queue.pass_time(10 * SECOND_MS)
    assert queue.dequeue_ids(9) == [4, 5]


def test_an_unused_limit_key_is_deleted_when_its_token_bucket_is_full(queue: Driver) -> None:
    """So the keys of former customers use no memory."""
    queue.set_queue(key_rate_milli=1_000, key_rate_burst=2)
    queue.enqueue("mail", group_keys=SMTP)
    queue.dequeue()
    queue.conclude(1)
    due_ms = queue.machine.next_due_ms()
    assert due_ms == queue.now_ms + SECOND_MS
    queue.restart()
    assert queue.machine.next_due_ms() == due_ms
    queue.pass_time(SECOND_MS)
    assert list(queue.machine.state.queues["default"].as_fair().keys.limiters) == []


def test_changed_limits_apply_to_existing_keys(queue: Driver) -> None:
    """The tokens in the bucket of a key are kept, as far as the new burst allows."""
    queue.enqueue(*["mail"] * 9, group_keys=SMTP)
    assert queue.dequeue_ids(2) == [1, 2]
    queue.set_queue(key_max_in_progress=2)
    assert queue.dequeue_ids(9) == []
    queue.set_queue(key_max_in_progress=0, key_rate_milli=1_000, key_rate_burst=2)
    assert queue.dequeue_ids(9) == [3, 4]
    queue.set_queue(key_rate_milli=10_000, key_rate_burst=5)
    assert queue.dequeue_ids(9) == []
    queue.pass_time(100)
    assert queue.dequeue_ids(9) == [5]
    queue.set_queue(key_rate_milli=0)
    assert queue.dequeue_ids(9) == [6, 7, 8, 9]


def test_explain_names_all_limits_that_hold_up_a_job(queue: Driver) -> None:
    """And until when, if time ends them: the latest of several."""
    queue.set_queue(key_max_in_progress=1, key_rate_milli=100, rate_milli=1_000)
    queue.enqueue("mail", "mail", "mail", group_keys=SMTP)
    queue.dequeue()
    explanation = queue.explain(2)
    assert explanation.reasons == ["next", "rate_limit", "key_in_progress_limit", "key_rate_limit"]
    assert explanation.until_ms == queue.now_ms + 10 * SECOND_MS
    assert queue.explain(3).ahead == 1
    queue.conclude(1)
    queue.pass_time(10 * SECOND_MS)
    assert queue.explain(2).reasons == ["next"]


def test_many_fairness_keys_with_one_limit_key_take_turns(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """More than a few of them are stored as a group."""
    monkeypatch.setattr("cqueue.server.core.structures.keyed_jobs._NEAR_MAX", 2)
    queue.set_queue(key_max_in_progress=1)
    for customer in "abcde":
        queue.enqueue("mail", "mail", group_keys=GroupKeys(customer, "smtp"))
    taken = []
    for _ in range(10):
        [job] = queue.dequeue(5)
        assert queue.machine.available(Dequeue(1), 9) == 0
        taken.append(job.id)
        queue.conclude(job.id)
        assert queue.machine.state.ready_now == ({("default", "mail")} if len(taken) < 10 else set())
        assert check(queue.machine) == []
    assert taken == [1, 3, 5, 7, 9, 2, 4, 6, 8, 10]


def test_jobs_of_several_limit_keys_that_become_available_are_handed_out_in_order(queue: Driver) -> None:
    """With one fairness key: by priority, then the oldest first."""
    queue.set_queue(key_max_in_progress=1)
    for limit in ("smtp", "ftp", "nntp"):
        queue.enqueue("mail", "mail", group_keys=GroupKeys("ann", limit))
    assert queue.dequeue_ids(9) == [1, 3, 5]
    assert queue.dequeue_ids(9) == []
    queue.perform(Conclude([Conclusion(job_id, None) for job_id in (5, 1, 3)]))
    assert queue.dequeue_ids(9) == [2, 4, 6]


def test_thousands_of_jobs_with_an_exhausted_limit_key_do_not_delay_others(queue: Driver) -> None:
    """They are skipped in one step."""
    queue.set_queue(key_max_in_progress=1)
    for _ in range(3):
        queue.enqueue(*["mail"] * 1_000, group_keys=SMTP)
    queue.enqueue("mail", group_keys=GroupKeys(limit="ftp"))
    assert queue.dequeue_ids(5) == [1, 3_001]
    queue.cancel(1_500)
    queue.cancel(2)
    assert queue.explain(3_000).ahead == 2_996
    queue.conclude(1)
    assert queue.dequeue_ids(5) == [3]
    assert check(queue.machine) == []


def test_a_job_that_was_cancelled_behind_an_exhausted_limit_key_does_not_become_available(queue: Driver) -> None:
    """The end of the lease wakes no consumer for it."""
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue("mail", "mail", group_keys=SMTP)
    queue.dequeue(2)
    queue.cancel(2)
    queue.conclude(1)
    assert queue.machine.state.ready_now == set()
    assert queue.dequeue_ids() == []


def test_dropping_a_queue_deletes_the_token_buckets_of_its_keys(queue: Driver) -> None:
    """And their timers."""
    queue.set_queue(key_rate_milli=1_000, retention_jobs=1)
    queue.enqueue("mail", group_keys=SMTP)
    queue.dequeue()
    queue.conclude(1)
    queue.perform(DropQueue("default"))
    assert queue.machine.next_due_ms() is None
    assert check(queue.machine) == []


BREACHES: list[Callable[[StateMachine, KeyLimiter], object]] = [
    lambda _, gate: setattr(gate, "held", 2),
    lambda _, gate: gate.ready.clear(),
    lambda m, _: m.state.queues["default"].as_fair().keys.limiter("x"),
    lambda _, gate: setattr(gate.bucket, "parts", -1),
    lambda m, _: m.state.key_refills.add(7, [("default", "x")]),
]


@pytest.mark.parametrize("breach", BREACHES)
def test_each_violation_of_a_limit_key_is_reported(
    queue: Driver, breach: Callable[[StateMachine, KeyLimiter], object], wording
) -> None:
    """The invariants cover limit keys."""
    queue.set_queue(key_rate_milli=1_000)
    queue.enqueue("mail", "mail", group_keys=SMTP)
    queue.dequeue()
    fair_queue = queue.machine.state.queues["default"].as_fair()
    assert check(queue.machine) == []
    breach(queue.machine, fair_queue.keys.limiters["smtp"])
    assert check(queue.machine)[0] == wording


def test_a_missing_limit_key_is_reported(queue: Driver, wording) -> None:
    """A job that has it is still there."""
    queue.enqueue("mail", group_keys=SMTP)
    queue.machine.state.queues["default"].as_fair().keys.limiters.remove("smtp")
    assert check(queue.machine) == wording


def test_cancelling_one_job_of_a_full_limit_key_does_not_strand_the_others(queue: Driver) -> None:
    """The jobs of the first 16 fairness keys are indexed apart from the remaining jobs."""
    queue.set_queue(key_max_in_progress=1)
    for customer in range(20):
        queue.enqueue("mail", group_keys=GroupKeys(str(customer), "smtp"))
    assert queue.dequeue_ids(9) == [1]
    queue.cancel(2)
    queue.conclude(1)
    for job_id in range(3, 21):
        assert queue.dequeue_ids(9) == [job_id]
        queue.conclude(job_id)


@pytest.mark.parametrize(("types", "counted"), [(10, {"0"}), (100, set())])
def test_adding_or_cancelling_a_job_does_not_visit_all_types_of_its_limit_key(queue, monkeypatch, types, counted):
    """A key with very many types is not counted by type at all."""
    queue.set_queue(key_max_in_progress=2)
    queue.enqueue(*map(str, range(types)), group_keys=GroupKeys("ann", "smtp"))
    changed, change = [], Counts.change
    monkeypatch.setattr(Counts, "change", lambda counts, key, by: changed.append(key) or change(counts, key, by))
    queue.cancel(*queue.enqueue("0", group_keys=GroupKeys("ann", "smtp")))
    assert {"0", "1"}.intersection(changed) == counted
    assert check(queue.machine) == []
