"""Consecutive operations of one type are applied as one batch, with the same results as one by one."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cqueue.core import state_machine
from cqueue.core.memory.job_memory import TIME_BYTES
from cqueue.core.state_machine import StateMachine
from cqueue.core.types import log_entry
from cqueue.core.types.feature_level import LEVEL
from cqueue.core.types.jobs import IN_PROGRESS, DependsOn, GroupKeys, Unique
from cqueue.core.types.operations import (
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    NewJob,
    Operation,
    Options,
    Scoped,
    SetBounds,
    SetQueue,
)
from cqueue.simulation.invariants import check
from tests.core.driver import START_MS, Driver, batch, encode, word

OPTIONS = (
    *[None] * 9,
    Options(priority=1),
    Options(delay_ms=50),
    Options(expires_in_ms=30),
    Options(unique=Unique("k")),
    Options(group_keys=GroupKeys("ann")),
    Options(group_keys=GroupKeys("bob", "smtp")),
    Options(tags={"to": "ann"}),
    Options(depends_on=DependsOn((0,))),
    Options(order_key="o"),
    Options(order_key="o", expires_in_ms=30),
    Options(unique=Unique("k"), debounce_ms=0),
)
SETTINGS = (
    {"retention_jobs": 1},
    {"max_in_progress": 2},
    {"max_in_progress": 0},
    {"rate_milli": 20_000, "rate_burst": 2},
    {"max_depth": 5},
    {"ageing_ms": 10},
    {"delay_ms": 20},
    {"delay_ms": 0, "accept_late_conclude": True},
)


def enqueue(random: Random, _state: StateMachine) -> Operation:
    """One to three jobs, some of them with options."""
    first = NewJob(random.choice("ab"), b"1" * random.randint(1, 12), random.choice(("default", "default", "mail")))
    # A later job may depend on an earlier one of the same request.
    return Enqueue([first, *[NewJob("a", b"2", options=random.choice(OPTIONS)) for _ in range(random.randint(0, 2))]])


def dequeue(random: Random, _state: StateMachine) -> Operation:
    """Mostly with the same queue and count, so that dequeues compete for jobs."""
    queues = random.choice((("default",), ("default",), ("mail", "default")))
    return Dequeue(random.choice((1, 1, 1, 2)), 0, random.choice((None, None, None, "ann")), queues)


def conclude(random: Random, state: StateMachine) -> Operation:
    """Leased jobs, with their lease tokens, with wrong ones and without any."""
    held = [(job.id, job.lease_token) for job in state.state.jobs if job.status == IN_PROGRESS] or [(1, 1)]
    chosen = [random.choice(held) for _ in range(random.choice((1, 1, 1, 2)))]
    return Conclude([Conclusion(job_id, random.choice((token, token, token, None, 1))) for job_id, token in chosen])


def conclude_within(random: Random, state: StateMachine) -> Operation:
    """The same by a caller that may not access all queues."""
    return Scoped(random.choice((("default",), ("*",), ("mail",))), conclude(random, state))


def change(random: Random, _state: StateMachine) -> Operation:
    """Settings that limit what the default queue accepts, hands out or keeps."""
    return SetQueue("default", **random.choice(SETTINGS))


VERBS: tuple[Callable[[Random, StateMachine], Operation], ...] = (
    *[enqueue] * 3,
    *[dequeue] * 4,
    *[conclude] * 4,
    *[conclude_within] * 3,
    change,
)


@settings(max_examples=30)
@given(random=st.randoms(use_true_random=False))
def test_a_batch_has_the_same_results_as_single_operations(random: Random) -> None:
    """The same answers, the same snapshot and the same change feed."""
    at_once, in_turn = StateMachine(), StateMachine()
    now_ms = START_MS
    for each in (at_once, in_turn):
        each.keep_feed(10_000)
    for index in range(1, 30):
        operations = [random.choice(VERBS)(random, at_once) for _ in range(random.randint(1, 8))]
        operations.sort(key=lambda operation: type(operation).__name__)
        now_ms += random.choice((0, 1, 20, 60_000))
        data = log_entry.stamp(batch(index, *operations), now_ms, LEVEL)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(state_machine, "_BATCH_HANDLERS", {})
            answers = encode(in_turn.apply(index, data))
        assert encode(at_once.apply(index, data)) == answers
        assert at_once.snapshot() == in_turn.snapshot()
        assert check(at_once) == []
    feeds = [list(each.state.feed._after((0, 0))) for each in (at_once, in_turn) if each.state.feed is not None]
    assert feeds[0] == feeds[1]


def test_each_enqueue_of_a_batch_gets_the_ids_of_its_own_jobs(queue: Driver) -> None:
    """However many jobs each enqueue has."""
    results = queue.perform(*[Enqueue([NewJob("mail", b"1")] * count) for count in (2, 1, 3)])
    assert [result.ids for result in results] == [[1, 2], [3], [4, 5, 6]]


@pytest.mark.parametrize("reach", [None, ("default",)], ids=["any queue", "one queue"])
def test_each_conclude_of_a_batch_gets_the_outcomes_of_its_own_jobs(
    queue: Driver, reach: tuple[str, ...] | None
) -> None:
    """A conclude of one job also gets that job. The queue has jobs with keys and without."""
    queue.enqueue("mail", "mail")
    queue.enqueue("mail", group_keys=GroupKeys("ann"))
    held = [Conclusion(job.id, job.lease_token) for job in sorted(queue.dequeue(3), key=lambda job: job.id)]
    queue.enqueue("mail", group_keys=GroupKeys("ann"))  # a queue without such a ready job forgets its keys
    concludes = Conclude(held[:2]), Conclude(held[2:])
    both, one = queue.perform(*[each if reach is None else Scoped(reach, each) for each in concludes])
    assert ([word(outcome) for outcome in both.outcomes], both.job) == (["CONCLUDED"] * 2, None)
    assert ([word(outcome) for outcome in one.outcomes], one.job.id) == (["CONCLUDED"], 3)
    assert check(queue.machine) == []


def test_a_refused_conclude_does_not_affect_the_others_of_its_batch(queue: Driver) -> None:
    """Its job does not exist."""
    queue.enqueue("mail")
    queue.dequeue()
    results = queue.perform(Conclude([Conclusion(7)]), Conclude([Conclusion(1)]))
    assert [word(result.outcomes[0]) for result in results] == ["not_found", "CONCLUDED"]


def test_the_last_dequeue_of_a_batch_gets_nothing_when_there_are_too_few_jobs(queue: Driver) -> None:
    """Three dequeues compete for two jobs."""
    queue.enqueue("mail", "mail")
    assert [len(result.jobs) for result in queue.perform(*[Dequeue(1)] * 3)] == [1, 1, 0]


def test_dequeues_of_one_batch_skip_jobs_that_have_just_expired(queue: Driver, limit: Callable[..., None]) -> None:
    """More jobs expire than one entry sweeps, so the dequeues expire the others."""
    limit(SWEEP_JOBS_MAX=1)
    queue.enqueue("mail", "mail", "mail", expires_in_ms=10)
    queue.enqueue("mail")
    queue.now_ms += 10
    assert [[job.id for job in result.jobs] for result in queue.perform(*[Dequeue(1)] * 2)] == [[4], []]


def test_a_queue_with_max_depth_accepts_the_first_enqueues_of_a_batch(queue: Driver) -> None:
    """As if each had arrived in a separate entry."""
    queue.set_queue(max_depth=2)
    results = queue.perform(*[Enqueue([NewJob("mail", b"1")])] * 3)
    assert [type(result).__name__ for result in results] == ["Enqueued", "Enqueued", "Refusal"]


def test_a_batch_respects_the_memory_limit_in_a_queue_with_an_expiry(queue: Driver) -> None:
    """There, each waiting job takes a little more."""
    queue.set_queue(expires_in_ms=1_000)
    before = queue.machine.state.taken_bytes
    queue.enqueue("a")
    taken_bytes = queue.machine.state.taken_bytes - before
    queue.perform(SetBounds(9, before + 3 * taken_bytes - TIME_BYTES - 1))
    results = queue.perform(*[Enqueue([NewJob("a", b"null")]) for _ in range(2)])
    assert [getattr(result, "code", "") for result in results] == ["", "queue_full"]


def test_many_jobs_with_the_same_tags_are_indexed_like_single_ones(queue: Driver) -> None:
    """At once, if they are in one request, whatever other jobs have some of the tags."""
    for tags in ([{"a": "1"}, {"a": "1", "b": "2"}], [{"a": "1"}, {"a": "1", "b": "2"}], [{"d": "4"}, {"d": "4"}]):
        queue.perform(Enqueue([NewJob("mail", b"1", options=Options(tags=tags[number % 2])) for number in range(50)]))
        assert check(queue.machine) == []
    assert queue.dequeue_ids(200, tags={"b": "2"}) == list(range(2, 101, 2))
    assert queue.dequeue_ids(200, tags={"a": "1"}) == list(range(1, 101, 2))
    assert queue.dequeue_ids(200, tags={"d": "4"}) == list(range(101, 151))
    assert check(queue.machine) == []
