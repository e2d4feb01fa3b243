"""Consecutive operations of one type are applied as one batch, with the same results as one by one."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

import pytest

from cqueue.server.core import state_machine
from cqueue.server.core.handlers import settle
from cqueue.server.core.lifecycle import transitions
from cqueue.server.core.memory.job_memory import TIME_BYTES
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST, V1_3
from cqueue.server.core.types.jobs import Backoff, DependsOn, GroupKeys, Unique
from cqueue.server.core.types.operations import (
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    Idempotent,
    NewJob,
    Options,
    Purge,
    Scoped,
    SetBounds,
)
from tests.server.core.driver import Driver, encode, word
from tests.server.core.random_logs import Log, random_log
from tools.simulation.invariants import check
from tools.simulation.mutations import replaced


@pytest.mark.slow
@pytest.mark.parametrize("level", range(LEVEL_FIRST, LEVEL + 1))
@pytest.mark.parametrize("seed", range(2))
def test_a_batch_has_the_same_results_as_single_operations(level: int, seed: int) -> None:
    """The same answers, the same snapshot and the same change feed."""
    log, at_once = log_with_a_batch(100 * seed + level, level)
    with (
        replaced(constants, **log.constants),
        replaced(state_machine, _BATCH_HANDLERS={}),
        replaced(settle, _find_plain=lambda _state, items: ([], [False] * len(items))),
        replaced(settle, _purge_ready=lambda _state, _ids, _reach: []),
        replaced(transitions, conclude_all=None),  # a call would fail the test
    ):
        for in_batches, in_turn in zip(at_once, outcomes_of(log), strict=True):
            assert in_batches == in_turn


def log_with_a_batch(first_seed, level):
    """A random log of which some operations are applied as a batch, and its outcomes. A few seeds give no batch."""
    batches = []
    noting = {kind: partial(noted, batches, handle) for kind, handle in state_machine._BATCH_HANDLERS.items()}
    for seed in range(first_seed, 3_000, 1_000):
        log = random_log(seed, [level], 250)
        with replaced(constants, **log.constants), replaced(state_machine, _BATCH_HANDLERS=noting):
            outcomes = list(outcomes_of(log))
        if any(results is not None for results in batches):
            return log, outcomes
    raise AssertionError("no batch was applied, so both ways are the same")


def noted(batches: list[object], handle: Callable[..., object], *arguments: object) -> object:
    """Call a handler of batches, and append its results to `batches`."""
    batches.append(handle(*arguments))
    return batches[-1]


def outcomes_of(log: Log) -> Iterator[tuple[object, ...]]:
    """For each entry its index, its results, its changes in the feed, and the snapshot after it."""
    machine = StateMachine()
    for index, entry in enumerate(log.entries, 1):
        machine.keep_feed(10_000)
        yield index, encode(machine.apply(index, entry)), list(machine.state.feed._after((0, 0))), machine.snapshot()
        assert index % 20 or check(machine) == []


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


@pytest.mark.parametrize("level", [LEVEL_FIRST, LEVEL])
def test_one_conclude_takes_plain_jobs_and_others(level: int) -> None:
    """Only the plain jobs are concluded as a batch."""
    queue = Driver(level)
    queue.enqueue("mail", "mail")
    queue.enqueue("mail")
    queue.enqueue("mail", depends_on=DependsOn((3,)))
    [settled] = queue.perform(Conclude([Conclusion(job.id, job.lease_token) for job in queue.dequeue(3)]))
    assert [word(outcome) for outcome in settled.outcomes] == queue.statuses(1, 2, 3) == ["CONCLUDED"] * 3
    assert queue.status(4) == "QUEUED"
    assert check(queue.machine) == []


OPTIONS = {
    "none": Options(),
    "backoff": Options(backoff=Backoff("fixed", 0, 0)),
    "expiry": Options(expires_in_ms=60_000),
    "clean-up": Options(on_failure="undo"),
    "unique key": Options(unique=Unique("ann")),
    "unique key while queued": Options(unique=Unique("ann", "queued")),
    "tag": Options(tags={"to": "ann"}),
    "order key": Options(order_key="ann"),
}


@pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)
@pytest.mark.parametrize("has_token", [True, False], ids=["with a token", "by id"])
def test_jobs_with_options_are_concluded_as_a_batch(options: Options, *, has_token: bool) -> None:
    """Also in their second attempt, and with the same state as if they were concluded one by one."""
    snapshots = []
    for is_batch in (True, False):
        queue = Driver()
        queue.perform(Enqueue([NewJob("mail", b"1", options=options)] * 2))
        queue.fail(*queue.dequeue_ids(), error="no reply", retry_in_ms=0)
        held = [Conclusion(job.id, job.lease_token if has_token else None) for job in queue.dequeue(2)]
        one_by_one = {"_find_plain": lambda _state, items: ([], [False] * len(items))}
        with replaced(settle, **({"settle_one": None} if is_batch else one_by_one)):  # a call of None fails the test
            [settled] = queue.perform(Conclude(held))
        assert {word(outcome) for outcome in settled.outcomes} == {"CONCLUDED"}
        assert check(queue.machine) == []
        snapshots.append(queue.machine.snapshot())
    assert snapshots[0] == snapshots[1]


@pytest.mark.parametrize("options", [OPTIONS["tag"], OPTIONS["none"]], ids=["a tag", "by id"])
def test_concludes_in_an_old_entry_do_not_show_jobs_that_are_deleted_at_once(options: Options) -> None:
    """As in earlier versions, because the receipt of an idempotency key stores whether the job was shown."""
    queue = Driver(V1_3)
    queue.set_queue(retention_jobs=0)
    queue.perform(Enqueue([NewJob("mail", b"1", options=options)] * 2))
    results = queue.perform(*[Conclude([Conclusion(job_id)]) for job_id in queue.dequeue_ids(2)])
    assert [(word(result.outcomes[0]), result.job) for result in results] == [("CONCLUDED", None)] * 2


def test_concludes_in_one_entry_unblock_the_next_job_of_each_order_key(queue: Driver) -> None:
    """The queue already keeps a concluded job, so retention is no reason to apply them one by one."""
    queue.enqueue("mail")
    queue.conclude(*queue.dequeue_ids())
    for key in ("ann", "bob"):
        queue.enqueue("mail", "mail", order_key=key)
    queue.perform(*[Conclude([Conclusion(job.id, job.lease_token)]) for job in queue.dequeue(2)])
    assert queue.statuses(2, 3, 4, 5) == ["CONCLUDED", "QUEUED"] * 2


def test_jobs_with_equal_options_keep_their_own_details_and_order_of_tags(queue: Driver) -> None:
    """Although equal options are applied only once."""
    tagged = [Options(tags={"a": "1", "b": "2"}), Options(tags={"b": "2", "a": "1"})]
    queue.perform(Enqueue([NewJob("mail", b"1", options=each) for each in [OPTIONS["expiry"]] * 2 + tagged]))
    queue.cancel(1)
    assert [queue.events(1), queue.events(2)] == [["enqueue", "cancel"], ["enqueue"]]
    assert [list(queue.job(job_id).tags) for job_id in (3, 4)] == [["a", "b"], ["b", "a"]]


def test_a_backlog_is_purged_as_a_batch(queue: Driver) -> None:
    """Its queue goes with its last job. An id that occurs twice is purged only once."""
    queue.enqueue("mail", "mail", "mail")
    queue.enqueue("mail", group_keys=GroupKeys("ann", "smtp"))
    assert [word(outcome) for outcome in queue.perform(Purge([1, 1]))[0].outcomes] == ["QUEUED", "gone"]
    assert word(queue.perform(Scoped(("other",), Purge([2])))[0].outcomes[0]) == "not_found"
    with replaced(settle, settle_one=None):
        [settled] = queue.perform(Purge([2, 3, 4]))
    assert [word(outcome) for outcome in settled.outcomes] == ["QUEUED"] * 3
    assert not queue.has_queue("default")
    assert check(queue.machine) == []


def with_key(number, operation, awaited=0):
    """As a client sends it whose token is limited to some queues."""
    scoped = operation if isinstance(operation, Dequeue) else Scoped(("d*",), operation)
    return Idempotent(f"{'s' * 16}.{number}" if awaited else str(number), b"", scoped, "ann", awaited)


@pytest.mark.parametrize("awaited", [0, 1], ids=["plain keys", "a session"])
def test_operations_with_a_scope_and_a_key_are_applied_as_batches(queue: Driver, awaited: int) -> None:
    """The handlers of single operations are not used, and the keys are remembered."""
    queue.enqueue("mail")
    enqueues = [with_key(number, Enqueue([NewJob("mail", b"1")]), awaited) for number in (1, 2)]
    with replaced(state_machine, _HANDLERS={}):
        *added, first, second = queue.perform(*enqueues, *[with_key(number, Dequeue(1), awaited) for number in (3, 4)])
        concludes = [Conclude([Conclusion(job.id, job.lease_token)]) for job in first.jobs + second.jobs]
        results = queue.perform(
            *[with_key(number, each, awaited) for number, each in enumerate(concludes, 5)], *enqueues
        )
    assert [result.job.status for result in results[:2]] == ["CONCLUDED"] * 2
    assert [result.ids for result in results[2:]] == [result.ids for result in added] == [[2], [3]]


def test_a_batch_adds_no_job_for_a_repeated_or_outdated_key(queue: Driver) -> None:
    """Even if an earlier operation of the same batch is the reason."""
    queue.enqueue("mail")
    enqueue = Enqueue([NewJob("mail", b"1")])
    assert [result.ids for result in queue.perform(with_key(1, enqueue), with_key(1, enqueue))] == [[2], [2]]
    added, outdated = queue.perform(with_key(3, enqueue, 3), with_key(2, enqueue, 2))
    assert (added.ids, word(outdated), len(queue.machine.state.jobs)) == ([3], "key_reused", 3)


def test_a_dequeue_with_a_new_key_needs_no_entry_to_find_nothing(queue: Driver) -> None:
    """A known key has to return its job again."""
    queue.enqueue("mail")
    queue.perform(with_key(1, Dequeue(1)))
    operations = with_key(1, Dequeue(1)), with_key(2, Dequeue(1)), with_key(2, Enqueue([]))
    assert [queue.machine.finds_nothing(each, queue.now_ms) for each in operations] == [False, True, False]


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
    limit(SWEEP_JOBS_MAX=2)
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
