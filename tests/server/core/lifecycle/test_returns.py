"""A job keeps its place at its first return after a delay or a lost lease, and later joins the end of the line."""

from __future__ import annotations

from random import Random

import pytest

from cqueue.server.core.structures import id_sets
from cqueue.server.core.types.feature_level import LEVEL, V1_1, V1_3
from cqueue.server.core.types.jobs import GroupKeys, Unique
from cqueue.server.core.types.operations import Held, Progress, Release, Report, StepError
from tests.server.core.driver import LEASE_MS
from tests.simulation.compared import Compared
from tools.simulation import invariants

DELAY_MS = 1_000


@pytest.fixture
def queue():
    compared = Compared()
    compared.set_queue(max_attempts=50)
    yield compared
    compared.compare()
    assert invariants.check(compared.machine) == []


def waited(queue, _status, wait_ms=DELAY_MS):
    queue.pass_time(wait_ms)


def answer(queue, job_id):
    name = f"approval {queue.number}"
    queue.release(job_id, None, DELAY_MS, name)
    queue.answer(job_id, name, b"1")


def redrive(queue, job_id):
    queue.fail(job_id, retryable=False)
    queue.redrive(job_id)


def end_backoff(queue, job_id):
    queue.fail(job_id)
    queue.update(job_id, delay_ms=0)


def postpone(queue, job_id):
    queue.release(job_id)
    waited(queue, queue.update(job_id, delay_ms=DELAY_MS))


def retry_step(queue, job_id):
    queue.settle(Progress([Report(job_id, step_errors=(StepError("call", b"{}", will_retry=True),))]))
    waited(queue, queue.release(job_id, None, DELAY_MS, "call"))


RETURNS = {
    "backoff": lambda queue, job_id: waited(queue, queue.fail(job_id, retry_in_ms=DELAY_MS)),
    "backoff that is ended early": end_backoff,
    "release with a delay": lambda queue, job_id: waited(queue, queue.release(job_id, None, DELAY_MS)),
    "sleep": lambda queue, job_id: waited(queue, queue.release(job_id, None, DELAY_MS, f"sleep {queue.number}")),
    "lost lease": lambda queue, _: queue.pass_time(LEASE_MS),
}
NO_RETURNS = {
    "release": lambda queue, job_id: queue.release(job_id),
    "retry without a delay": lambda queue, job_id: queue.fail(job_id, retry_in_ms=0),
    "throttle": lambda queue, job_id: waited(queue, queue.settle(Release([Held(job_id, pause_ms=100)]))),
    "answer": answer,
    "redrive": redrive,
    "delay by an update": postpone,
}
KINDS = {
    "plain": {},
    "tags": {"tags": {"to": "ada"}},
    "fairness key": {"group_keys": GroupKeys("ada")},
    "limit key and tags": {"group_keys": GroupKeys(limit="smtp"), "tags": {"to": "ada"}},
}


def come_back(queue, how, times, **of):
    """Let job 1, which must be next, come back this often."""
    for _ in range(times):
        assert queue.dequeue_ids(**of) == [1]
        how(queue, 1)


@pytest.mark.parametrize("how", [how for how in RETURNS if how != "sleep"])
def test_the_second_return_joins_the_end_of_its_priority(queue, how):
    queue.enqueue("hook", "mail", priority=1)
    queue.enqueue("report", priority=2)
    come_back(queue, RETURNS[how], 2)
    queue.enqueue("mail", priority=1)
    assert queue.dequeue_ids(4) == [2, 1, 4, 3]


@pytest.mark.parametrize(("level", "sleeps"), [(LEVEL, 6), (V1_3, 2)])
def test_a_job_keeps_its_place_for_five_sleeps(level, sleeps):
    queue = Compared()
    queue.level = level
    queue.enqueue("poll", "mail")
    come_back(queue, RETURNS["sleep"], sleeps)
    assert queue.dequeue_ids(2) == [2, 1]


@pytest.mark.parametrize("how", [retry_step, RETURNS["backoff"], RETURNS["release with a delay"]])
def test_another_return_after_a_sleep_joins_the_end(queue, how):
    queue.enqueue("flow", "mail")
    come_back(queue, RETURNS["sleep"], 1)
    come_back(queue, how, 1)
    assert queue.dequeue_ids(2, knows_step_errors=True) == [2, 1]


@pytest.mark.parametrize("how", NO_RETURNS)
def test_other_ways_back_keep_the_place(queue, how):
    queue.enqueue("hook", "mail")
    come_back(queue, RETURNS["backoff"], 1)
    come_back(queue, NO_RETURNS[how], 3)
    assert queue.dequeue_ids(2) == [1, 2]


@pytest.mark.parametrize("ageing_ms", [0, 500])
@pytest.mark.parametrize("kind", KINDS)
def test_the_new_place_holds_in_every_index_after_a_restart_and_a_release(queue, kind, ageing_ms):
    queue.set_queue(ageing_ms=ageing_ms)
    of = {"tags": KINDS[kind].get("tags"), "types": ("hook", "mail")}
    waited(queue, queue.enqueue("hook", "mail", delay_ms=DELAY_MS, **KINDS[kind]))
    come_back(queue, RETURNS["backoff"], 2, **of)
    queue.enqueue("mail", **KINDS[kind])
    queue.restart()
    assert queue.dequeue_ids(3, **of) == [2, 1, 3]
    for job_id in (3, 1, 2):
        queue.release(job_id)
    assert queue.dequeue_ids(3, **of) == [2, 1, 3]


def test_returns_count_only_from_level_12_on():
    older = Compared()
    older.level = V1_1
    older.enqueue("hook", "mail", max_attempts=50)
    come_back(older, RETURNS["backoff"], 3)
    older.level = LEVEL
    come_back(older, RETURNS["backoff"], 2)
    assert older.dequeue_ids(2) == [2, 1]


def test_an_order_key_keeps_its_order(queue):
    queue.enqueue("hook", "hook", order_key="ada")
    queue.enqueue("mail")
    come_back(queue, RETURNS["backoff"], 2)
    assert queue.dequeue_ids(3) == [3, 1]


def test_a_debounce_does_not_bring_a_failing_job_to_the_front(queue):
    keyed = {"unique": Unique("k"), "debounce_ms": 0}
    queue.enqueue("hook", **keyed)
    queue.enqueue("mail")
    come_back(queue, RETURNS["backoff"], 2)
    queue.enqueue("hook", **keyed)
    assert queue.dequeue_ids(2) == [2, 1]


def test_a_moved_job_has_the_place_of_its_id(queue):
    queue.enqueue("hook")
    queue.enqueue("mail", queue="other")
    come_back(queue, RETURNS["backoff"], 2)
    queue.update(1, queue="other")
    assert queue.dequeue_ids(2, queues=("other",)) == [1, 2]


@pytest.mark.parametrize("seed", range(6))
def test_many_returning_jobs_have_the_order_of_the_model(queue, seed, limit, monkeypatch):
    """Random workloads seldom let a job return twice, so this one does little else."""
    rng, ways = Random(seed), [*RETURNS.values(), *RETURNS.values(), *NO_RETURNS.values()]  # noqa: S311 - a fixed seed
    limit(DUE_JOBS_MAX=3)
    monkeypatch.setattr(id_sets, "OWN_MAX", 1)
    for turn in range(100):
        if turn % 8 == 0:
            options = {"priority": rng.randrange(2), "delay_ms": rng.choice((0, 0, 10))}
            queue.enqueue(rng.choice("abc"), **options, **rng.choice(list(KINDS.values())))
        if rng.random() < 0.1:
            queue.set_queue(ageing_ms=rng.choice((0, 700)))
            queue.restart()
        of = rng.choice(({}, {"types": ("a", "b")}, {"tags": {"to": "ada"}}, {"types": ("c",), "tags": {"to": "ada"}}))
        for job_id in queue.dequeue_ids(rng.randint(1, 3), **of):
            rng.choice(ways)(queue, job_id)
        if turn % 10 == 0:
            assert invariants.check(queue.machine) == []
    assert any(job_id != place for job_id, place in queue.machine.state.jobs.places)
