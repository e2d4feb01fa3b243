"""Fairness keys take turns, however many jobs of each are waiting."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random

import pytest

from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.types.feature_level import LEVEL, V1_1
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import Dequeue, Held, Release
from tests.server.core.driver import Driver
from tools.simulation.invariants import check

ANN, BOB = GroupKeys("ann"), GroupKeys("bob")


def test_a_single_job_does_not_wait_for_the_many_jobs_of_another_key(queue: Driver) -> None:
    """It is handed out second."""
    queue.enqueue(*["mail"] * 100, group_keys=ANN)
    queue.enqueue("mail", group_keys=BOB)
    assert queue.dequeue_ids(3) == [1, 101, 2]


@pytest.mark.parametrize("changes", [{"priority": 900}, {"queue": "other"}])
def test_a_batch_skips_a_job_that_is_no_longer_the_best_of_its_key(queue: Driver, changes: dict[str, object]) -> None:
    """The next job of that key is handed out instead, and no job is handed out twice."""
    queue.enqueue("mail", group_keys=ANN)
    queue.enqueue("mail", "mail", group_keys=BOB)
    queue.update(2, **changes)
    assert queue.dequeue_ids(2) == [1, 3]
    assert queue.dequeue_ids(2, queues=("default", "other")) == [2]
    assert check(queue.machine) == []


def test_a_batch_has_the_best_job_of_each_key_after_ageing_was_turned_off(queue: Driver) -> None:
    """Also if the best job was added since."""
    queue.enqueue("mail", group_keys=ANN)
    queue.enqueue("mail", group_keys=BOB)
    queue.set_queue(ageing_ms=10)
    queue.set_queue(ageing_ms=0)
    queue.enqueue("mail", group_keys=BOB, priority=1)
    assert [queue.dequeue_ids(2), queue.dequeue_ids(2)] == [[1, 3], [2]]
    assert check(queue.machine) == []


def test_a_change_of_ageing_reorders_hundreds_of_limit_keys(queue: Driver) -> None:
    """They are sorted anew in one go. A key at its limit still returns when it has capacity again."""
    queue.set_queue(key_max_in_progress=1)
    for number in range(600):
        queue.now_ms += 10
        queue.enqueue("mail", "mail", group_keys=GroupKeys("", str(number)), priority=9 if number < 599 else 1)
    [held] = queue.dequeue(1)
    queue.set_queue(ageing_ms=1)
    assert (held.id, queue.dequeue_ids(1_000)) == (1_199, list(range(1, 1_199, 2)))
    queue.set_queue(key_max_in_progress=2, ageing_ms=0)
    while queue.machine.state.switching:  # the new limit reaches the keys in steps
        queue.perform()
    assert queue.dequeue_ids(2) == [1_200, 2]
    assert check(queue.machine) == []


def test_a_limit_key_opens_after_the_cache_of_a_search_was_made_anew(queue: Driver, limit: Callable[..., None]) -> None:
    """The job that the key held back in the first cache has been cancelled since."""
    limit(SEARCHES_MAX=1)
    tags = {"to": "ann"}
    queue.set_queue(key_max_in_progress=1)
    for name in ("ann", "bob"):
        queue.enqueue("mail", group_keys=GroupKeys(name, "smtp"), tags=tags)
    assert queue.dequeue_ids(2, types=("mail",), tags=tags) == [1]
    assert queue.dequeue_ids(types=("page",), tags=tags) == []
    queue.cancel(2)
    assert queue.dequeue_ids(types=("mail",), tags=tags) == []
    assert queue.conclude(1) == "CONCLUDED"
    assert check(queue.machine) == []


def test_jobs_without_a_key_share_a_turn(queue: Driver) -> None:
    """Including those that were added before any job had a key."""
    queue.enqueue("mail", "mail", "mail")
    queue.enqueue("mail", "mail", "mail", group_keys=ANN)
    queue.enqueue("mail")
    assert [queue.explain(job_id).ahead for job_id in (3, 6, 7)] == [2, 2, 3]
    assert queue.dequeue_ids(9) == [1, 4, 2, 5, 3, 6, 7]
    queue.release(1)
    queue.release(4)
    assert queue.dequeue_ids(9) == [1, 4]


def test_fairness_comes_before_priority(queue: Driver) -> None:
    """A better priority puts a job ahead only of jobs with the same key."""
    queue.enqueue("mail", group_keys=ANN)
    queue.enqueue("mail", "mail", group_keys=BOB, priority=0)
    queue.enqueue("mail", group_keys=ANN, priority=0)
    assert queue.dequeue_ids(9) == [4, 2, 1, 3]


def test_the_priorities_of_one_key_apply_across_types(queue: Driver) -> None:
    """Whichever job was added first. Those ahead of a job are of its type."""
    queue.enqueue("mail", "mail", group_keys=ANN, priority=5)
    queue.enqueue("page", group_keys=ANN, priority=2)
    assert [queue.explain(job_id).ahead for job_id in (1, 2, 3)] == [0, 1, 0]
    assert queue.dequeue_ids(9) == [3, 1, 2]


def test_the_jobs_of_one_key_are_ordered_by_priority_and_id(queue: Driver) -> None:
    """Also after some were released or cancelled."""
    queue.enqueue(*["mail"] * 6, group_keys=ANN)
    queue.enqueue("mail", "mail", group_keys=ANN, priority=0)
    queue.enqueue(*["mail"] * 3, group_keys=BOB)
    assert [queue.explain(job_id).ahead for job_id in (1, 7, 8)] == [2, 0, 1]
    assert queue.dequeue_ids(5) == [7, 9, 8, 10, 1]
    queue.release(1)
    queue.cancel(3)
    assert queue.dequeue_ids(9) == [11, 1, 2, 4, 5, 6]


def test_the_weight_of_a_key_is_its_number_of_jobs_in_each_round(queue: Driver) -> None:
    """A key without a weight gets one."""
    queue.set_queue(fairness_weights={"ann": 3})
    queue.enqueue(*["mail"] * 20, group_keys=ANN)
    queue.enqueue(*["mail"] * 20, group_keys=BOB)
    assert Counter(job.fairness_key for job in queue.dequeue(12)) == {"ann": 9, "bob": 3}


def test_a_key_without_jobs_is_skipped(queue: Driver) -> None:
    """Also if its jobs were cancelled while it waited for its turn."""
    for group_keys in (ANN, BOB, GroupKeys("eve")):
        queue.enqueue("mail", "mail", group_keys=group_keys)
    queue.cancel(3)
    queue.cancel(4)
    assert queue.dequeue_ids(9) == [1, 5, 2, 6]


def test_a_key_that_returns_with_single_jobs_gets_no_extra_turns(queue: Driver) -> None:
    """It is served as often as keys with many waiting jobs."""
    queue.enqueue(*["mail"] * 9, group_keys=ANN)
    queue.enqueue(*["mail"] * 9, group_keys=GroupKeys("eve"))
    served = []
    for _ in range(4):
        queue.enqueue("mail", group_keys=BOB)
        served += [job.fairness_key for job in queue.dequeue(3)]
    assert Counter(served) == {"ann": 4, "eve": 4, "bob": 4}


def test_a_key_that_was_held_up_by_a_limit_does_not_accumulate_turns(queue: Driver) -> None:
    """Without the limit it gets one turn at once, and then one in each round."""
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue(*["mail"] * 3, group_keys=GroupKeys("ann", "smtp"))
    queue.dequeue()
    queue.enqueue(*["mail"] * 9, group_keys=BOB)
    queue.enqueue(*["mail"] * 9, group_keys=GroupKeys("eve"))
    queue.dequeue(8)
    queue.set_queue(key_max_in_progress=0)
    assert [job.fairness_key for job in queue.dequeue(5)] == ["ann", "bob", "eve", "ann", "bob"]


@pytest.mark.parametrize("of", [{"types": ("mail",)}, {"types": ("mail", "scan")}, {"tags": {"to": "x"}}, {}])
def test_keys_take_turns_in_every_kind_of_dequeue(queue: Driver, of: dict[str, object]) -> None:
    """By one type, by several, by tag, and without a filter."""
    queue.enqueue("mail", "mail", "mail", group_keys=ANN, tags={"to": "x"})
    queue.enqueue("mail", "mail", group_keys=BOB, tags={"to": "x"})
    queue.enqueue("mail", tags={"to": "x"})
    assert queue.dequeue_ids(9, **of) == [1, 4, 6, 2, 5, 3]


def test_jobs_without_all_requested_tags_are_skipped(queue: Driver) -> None:
    """And keep their positions."""
    both = {"to": "x", "tier": "1"}
    queue.enqueue("mail", "scan", group_keys=ANN, tags={"to": "x"})
    queue.enqueue("mail", group_keys=ANN, tags=both)
    queue.enqueue("mail", "mail", group_keys=ANN, tags={"tier": "1"})
    queue.enqueue("scan", "mail", tags=both)
    assert queue.dequeue_ids(9, tags={"to": "x", "tier": "2"}) == []
    assert queue.dequeue_ids(9, tags=both, types=("mail",)) == [3, 7]
    assert queue.dequeue_ids(9, tags={"to": "x"}, types=("scan",)) == [2, 6]
    queue.enqueue("mail", "mail", group_keys=BOB, tags={"to": "x"})
    assert queue.dequeue_ids(1, tags={"to": "x"}, types=("scan",)) == []
    assert queue.machine.available(Dequeue(1, tags={"to": "x"}), 9) == 1
    assert check(queue.machine) == []
    assert queue.dequeue_ids(9) == [1, 8, 4, 9, 5]


def test_an_expired_job_does_not_use_a_turn(queue: Driver, limit: Callable[..., None]) -> None:
    """It is not handed out, even if the sweep has not processed it yet."""
    limit(SWEEP_JOBS_MAX=2)
    queue.enqueue("mail", "mail", "mail", group_keys=ANN, expires_in_ms=1_000)
    queue.enqueue("mail", group_keys=ANN)
    queue.enqueue("mail", group_keys=BOB)
    queue.now_ms += 1_000
    assert queue.dequeue_ids(2) == [4, 5]
    assert queue.statuses(1, 2, 3) == ["EXPIRED"] * 3


def test_a_job_that_does_not_fit_into_an_answer_keeps_its_turn(queue: Driver, limit: Callable[..., None]) -> None:
    """It is the first one in the next answer, however large it is."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=10)
    queue.enqueue("mail", "mail", group_keys=BOB, payload=b"1")
    queue.enqueue("mail", group_keys=ANN, payload=b'"a payload that is larger"')
    assert queue.dequeue_ids(3) == [1]
    assert queue.dequeue_ids(3) == [3]
    assert queue.dequeue_ids(3) == [2]


def test_a_snapshot_contains_the_turns_of_the_keys(queue: Driver) -> None:
    """A restored state machine hands out the same jobs next."""
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue(*["mail"] * 4, group_keys=ANN)
    queue.enqueue(*["mail"] * 4, group_keys=BOB, delay_ms=1_000)
    queue.enqueue(*["mail"] * 4, group_keys=GroupKeys("eve", "smtp"))
    queue.enqueue("mail", "mail")
    queue.dequeue(4)
    queue.pass_time(1_000)
    before = queue.machine.snapshot()
    queue.restart()
    assert queue.machine.snapshot() == before
    assert queue.dequeue_ids(6) == [14, 3, 5, 4, 6, 7]


def test_the_time_of_the_oldest_job_is_known_with_and_without_keys(queue: Driver) -> None:
    """Autoscalers use it."""
    for group_keys in (ANN, None, BOB):
        queue.enqueue("mail", group_keys=group_keys)
        queue.now_ms += 1_000
    ages = []
    for job_id in (1, 2, 3):
        ages.append(queue.queue_state().oldest_ms)
        queue.cancel(job_id)
    assert ages == [1_000_000, 1_001_000, 1_002_000]
    assert queue.queue_state().oldest_ms == 0


def test_keys_without_jobs_use_no_memory(queue: Driver) -> None:
    """Thousands of jobs with different keys are cancelled behind one that stays."""
    queue.enqueue("mail", group_keys=ANN)
    for job_id in range(2, 3_002):
        queue.enqueue("mail", group_keys=GroupKeys(str(job_id)))
        queue.cancel(job_id)
    type_queue = queue.machine.state.queues["default"].as_fair().types["mail"]
    assert len(type_queue._places) == len(type_queue.rows) == 1
    assert queue.dequeue_ids(2) == [1]


def test_one_large_dequeue_equals_many_small_ones(queue: Driver) -> None:
    """Also if some keys run out of jobs, and some jobs are urgent or have expired."""
    other = Driver()
    for each in (queue, other):
        for key in range(40):
            each.enqueue(*["mail"] * (50 if key % 7 else 3), group_keys=GroupKeys(str(key)), payload=b"12")
            if key % 2:
                each.enqueue("mail", group_keys=GroupKeys(str(key)), priority=key % 3, expires_in_ms=key % 4 * 10_000)
    at_once = [job_id for _ in range(2) for job_id in queue.dequeue_ids(900)]
    assert at_once == [job_id for _ in range(0, len(at_once), 13) for job_id in other.dequeue_ids(13)]
    assert len(at_once) == 34 * 50 + 6 * 3 + 20
    assert check(queue.machine) == []


def serve_two_types(queue, seed, rounds):
    """Some dequeues take only mails, and so pass over the keys of the hooks. Returns the ids in their order."""
    dice, served = Random(seed), []  # noqa: S311 - no secret
    for _ in range(rounds):
        for kind in ("hook", "hook", "mail"):
            queue.enqueue(*[kind] * dice.randint(1, 3), group_keys=GroupKeys(dice.choice("abcde")))
        served += queue.dequeue_ids(9, types=("mail",))
        hooks = queue.dequeue_ids(dice.randint(1, 5))
        for job_id in hooks[1:]:
            queue.release(job_id)
        served += hooks
    return served


@pytest.mark.parametrize("seed", range(5))
def test_batches_serve_keys_that_were_passed_over_in_the_order_of_single_jobs(seed, monkeypatch):
    queue = Driver()
    in_batches = serve_two_types(queue, seed, 40)
    assert check(queue.machine) == []
    monkeypatch.setattr(FairQueue, "is_simple", lambda *_: False)
    assert in_batches == serve_two_types(Driver(), seed, 40)


def test_the_upgrade_repairs_the_order_that_version_1_2_has_damaged():
    queue = Driver(level=V1_1)
    for key in "abc":
        queue.enqueue(*["hook"] * 3, group_keys=GroupKeys(key))
    queue.enqueue(*["mail"] * 4, group_keys=GroupKeys("b"))
    queue.enqueue("plain", queue="other")
    queue.dequeue(4, types=("mail",))
    queue.enqueue(*["hook"] * 3, group_keys=GroupKeys("d"))
    assert queue.dequeue_ids(2) == [1, 7]
    queue.level = LEVEL
    assert queue.dequeue_ids(10) == [2, 8, 4, 15, 3, 9, 5, 16, 6, 17]
    assert check(queue.machine) == []


def test_a_restart_leaves_the_pause_of_a_limit_key_as_it_is(queue):
    queue.set_queue(key_cost_burst=1)
    queue.enqueue("mail", group_keys=GroupKeys(limit="host"))
    [job] = queue.dequeue()
    queue.perform(Release([Held(1, job.lease_token, pause_ms=70_000)]))

    snapshot = queue.machine.snapshot()

    assert queue.machine.restore(snapshot).snapshot() == snapshot


@pytest.mark.parametrize("has_fairness_keys", [False, True])
def test_other_types_return_after_their_closed_key_has_held_them_back_early(queue, monkeypatch, has_fairness_keys):
    monkeypatch.setattr("cqueue.server.core.structures.fair_queue._CLOSED_ROWS_MAX", 1)
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue("fetch")
    for kind in ("fetch", "scan"):
        for host in "abc":
            queue.enqueue(kind, group_keys=GroupKeys(host * has_fairness_keys, host))
    assert [queue.dequeue_ids(4), queue.dequeue_ids(4)] == [[1, 2, 3, 4], []]

    queue.conclude(3)

    assert queue.dequeue_ids(4) == [6]
    assert check(queue.machine) == []


def test_a_closed_key_that_is_held_back_early_leaves_the_other_keys_of_its_customer(queue, monkeypatch):
    monkeypatch.setattr("cqueue.server.core.structures.fair_queue._CLOSED_ROWS_MAX", 1)
    queue.set_queue(key_max_in_progress=1)
    for kind, host in [("fetch", "a"), ("scan", "b"), ("scan", "a"), ("scan", "c")]:
        queue.enqueue(kind, group_keys=GroupKeys("ada", host))
    assert [queue.dequeue_ids(1), queue.dequeue_ids(4)] == [[1], [2, 4]]

    queue.conclude(1)

    assert queue.dequeue_ids(4) == [3]
    assert check(queue.machine) == []


def test_a_restart_during_a_change_of_key_limits_holds_back_no_job(queue: Driver, limit) -> None:
    """The last key still has its old limit, so the members that have not restarted deliver its job, too."""
    limit(DUE_JOBS_MAX=1)
    queue.set_queue(key_max_in_progress=2)
    for key in "abcde":
        queue.enqueue("mail", group_keys=GroupKeys(limit=key))
    queue.dequeue(5)
    waiting = queue.enqueue("mail", group_keys=GroupKeys(limit="e"))
    queue.set_queue(key_max_in_progress=1)
    queue.restart()
    assert queue.dequeue_ids() == waiting
