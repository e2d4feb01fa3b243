"""Every job gets its turn: at limits, beside idle queues and throttled jobs, and in families at a quota."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Any, Final

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.constants import FAMILY_STUCK_MS, LONG_PERMIT_MS, PERMIT_MS
from cqueue.server.core.types.feature_level import LEVEL, V0_7
from cqueue.server.core.types.jobs import DependsOn, GroupKeys, Job, Options
from cqueue.server.core.types.settings import LimitSettings
from tests.compatibility import replicated_texts
from tests.server.core.driver import given_a_dead_job, word
from tests.simulation.compared import Compared
from tools.simulation import invariants
from tools.simulation.model.timers import next_due_ms

API: Final = GroupKeys(shared="api")
HEAVY: Final = GroupKeys(shared="api", weight=2)
ONE_AT_A_TIME: Final = {
    "queue": (ops.SetQueue("default", max_in_progress=1), None),
    "key": (ops.SetQueue("default", key_max_in_progress=1), GroupKeys(limit="host")),
    "shared": (ops.SetLimit("api", LimitSettings(1)), API),
}


@pytest.fixture
def queue() -> Iterator[Compared]:
    """A cluster whose answers are compared with those of the model."""
    queue = Compared()
    yield queue
    queue.compare()
    assert invariants.check(queue.machine) == []


@pytest.fixture(params=ONE_AT_A_TIME)
def _slow_has_the_turn(request: pytest.FixtureRequest, queue: Compared) -> None:
    """Two types of jobs wait for one unit. The consumer of `slow` has asked once, that of `fast` until it got none."""
    setting, keys = ONE_AT_A_TIME[request.param]
    queue.perform(setting)
    queue.enqueue(*["fast"] * 9, *["slow"] * 9, group_keys=keys)
    let_slow_ask(queue)


def run(queue: Compared, kind: str) -> bool:
    """Take a job of this type and conclude it. Returns whether there was one."""
    return any(queue.conclude(job_id) for job_id in queue.dequeue_ids(types=(kind,)))


def let_slow_ask(queue: Compared) -> None:
    """Ask for a `slow` job while a `fast` one runs. At most one more `fast` job may follow."""
    [job_id] = queue.dequeue_ids(types=("fast",))
    assert not run(queue, "slow")
    queue.conclude(job_id)
    assert not (run(queue, "fast") and run(queue, "fast"))


@pytest.mark.usefixtures("_slow_has_the_turn")
def test_a_limit_keeps_its_unit_for_the_consumer_whose_turn_it_is(queue: Compared) -> None:
    queue.restart()
    assert [queue.machine.available(ops.Dequeue(1, types=(kind,)), 9) for kind in ("fast", "slow")] == [0, 1]
    assert [run(queue, kind) for kind in ("fast", "slow", "slow", "fast")] == [False, True, False, True]


@pytest.mark.usefixtures("_slow_has_the_turn")
def test_a_consumer_that_is_gone_costs_one_short_wait(queue: Compared) -> None:
    assert queue.machine.next_due_ms() == queue.now_ms + PERMIT_MS
    queue.pass_time(PERMIT_MS)
    assert all(run(queue, "fast") for _ in range(5))


@pytest.mark.usefixtures("_slow_has_the_turn")
@pytest.mark.parametrize(("late_ms", "served"), [(LONG_PERMIT_MS - 1, "slow"), (LONG_PERMIT_MS, "fast")])
def test_a_consumer_that_polls_gets_a_longer_turn(queue: Compared, late_ms: int, served: str) -> None:
    queue.pass_time(PERMIT_MS)
    queue.restart()
    let_slow_ask(queue)
    queue.pass_time(late_ms)
    assert next(kind for kind in ("fast", "slow") if run(queue, kind)) == served


@pytest.mark.usefixtures("_slow_has_the_turn")
def test_a_turn_passes_on_when_its_jobs_are_gone(queue: Compared) -> None:
    queue.perform(ops.Purge(list(range(10, 19))))
    assert (run(queue, "slow"), run(queue, "fast")) == (False, True)


def test_light_jobs_pass_a_heavy_job_only_as_far_as_they_do_not_delay_it(queue: Compared) -> None:
    queue.perform(ops.SetLimit("api", LimitSettings(4)))
    queue.enqueue("heavy", "heavy", group_keys=GroupKeys(shared="api", weight=3))
    queue.enqueue(*["light"] * 5, group_keys=API)
    assert queue.dequeue_ids(9) == [1, 3]
    queue.conclude(3)
    assert ("default", None) in queue.machine.state.ready_now
    assert queue.dequeue_ids(9) == [4]
    queue.conclude(1)
    assert (queue.dequeue_ids(9, types=("light",)), queue.dequeue_ids(9)) == ([], [2])


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("weights", [(1, 2), (2, 1)])
@pytest.mark.parametrize(
    ("other", "wanted", "expected"),
    [
        ({"priority": 900}, {}, 0),
        ({"fairness": "bob"}, {}, 2),
        ({"queue": "other"}, {}, 0),
        ({"queue": "other"}, {"weights": (9, 1)}, 2),
    ],
)
def test_a_turn_goes_to_the_job_that_the_dequeue_chooses_whatever_its_weight(
    other: dict[str, Any], wanted: dict[str, Any], expected: int, weights: tuple[int, int], count: int
) -> None:
    queue, options = Compared(), dict(other)
    queue.perform(ops.SetLimit("api", LimitSettings(2)), ops.SetQueue("default", fairness_weights={"ada": 9}))
    keys = GroupKeys(options.pop("fairness", "ada"), shared="api", weight=weights[1])
    queue.enqueue(*["other"] * 5, group_keys=keys, **options)
    queue.enqueue(*["preferred"] * 24, group_keys=GroupKeys("ada", shared="api", weight=weights[0]))
    served: list[Job] = []
    for oldest in range(21):
        while jobs := queue.dequeue(count, queues=("default", "other"), **wanted):
            served += jobs
        queue.conclude(served[oldest].id)
    assert [job.type for job in served[:21]].count("other") == expected


def test_an_urgent_heavy_job_gets_the_next_place_of_its_consumer(queue: Compared) -> None:
    queue.perform(ops.SetLimit("api", LimitSettings(2)))
    queue.enqueue(*["light"] * 5, group_keys=API)
    assert queue.dequeue_ids(9) == [1, 2]
    urgent = queue.enqueue("heavy", group_keys=HEAVY, priority=0)
    for ended, expected in ((1, [3]), (2, []), (3, urgent)):
        queue.conclude(ended)
        assert queue.dequeue_ids(9) == expected


def test_an_upgrade_wakes_the_consumers_of_a_used_up_limit(queue: Compared) -> None:
    queue.level = V0_7
    queue.perform(ops.SetLimit("api", LimitSettings(1)))
    queue.enqueue("call", "call", "call", group_keys=API)
    queue.conclude(*queue.dequeue_ids(3))
    assert queue.dequeue_ids(3, weights=(1,)) == [2]
    queue.level = LEVEL
    queue.pass_time(1)
    assert (queue.machine.state.ready_now, queue.machine.available(ops.Dequeue(1), 9)) == ({("default", None)}, 1)


def random_change(rng: Random, held: list[Job]) -> ops.Operation:
    """A new limit, new jobs, or the end of a lease."""
    name, kind = rng.choice("ab"), rng.choice("xy")
    values = {"max_in_progress": (0, 1, 4), "rate_milli": (0, 0, 4_000), "cost_milli": (0, 0, 40_000)}
    limits: dict[str, Any] = {setting: rng.choice(choices) for setting, choices in values.items()}
    keys = rng.choice((None, API, API, GroupKeys(shared="api", weight=3), GroupKeys(limit="k"), GroupKeys("f", "l")))
    options = Options(group_keys=keys, cost=rng.choice((0, 30)), tags={"to": kind}, expires_in_ms=rng.choice((0, 900)))
    if held and rng.random() < 0.7:
        job = held.pop(rng.randrange(len(held)))
        endings = [ops.Conclude([ops.Conclusion(job.id, used=used)]) for used in (None, 0, 50)]
        return rng.choice([*endings, ops.Release([ops.Held(job.id, pause_ms=100)])])
    settings = (
        ops.SetQueue(name, **limits, paused=False),
        ops.SetQueue(name, **{f"key_{setting}": value for setting, value in limits.items()}),
        *[ops.SetLimit("api", LimitSettings(**limits, consumers_adjust=True))] * 2,
        rng.choice((ops.ResumeLimit("api"), ops.DropLimit("api"))),
    )
    return rng.choice(settings) if rng.random() < 0.5 else ops.Enqueue([ops.NewJob(kind, b"1", name, options)] * 3)


@pytest.mark.parametrize("seed", range(5))
def test_consumers_at_random_limits_agree_with_the_model_and_come_to_rest(queue: Compared, seed: int) -> None:
    """A node proposes a waiting dequeue for as long as `available` says so, and that must not go on for ever."""
    rng = Random(seed)  # noqa: S311 - a repeatable choice
    held: list[Job] = []
    dequeues = [
        ops.Dequeue(2, queues=("a",), types=("x",)),
        ops.Dequeue(1, queues=("a",), tags={"to": "y"}),
        ops.Dequeue(3, queues=("a", "b"), weights=(1, 2)),
        ops.Dequeue(1, queues=("b",)),
    ]
    for _ in range(120):
        queue.now_ms += rng.choice((0, 0, 30, 300))
        _, *results = queue.perform(random_change(rng, held), *rng.choices(dequeues, k=rng.randrange(3)))
        held += [job for result in results for job in result.jobs]
        waiting = rng.sample(dequeues, rng.randrange(5))
        for _ in range(12):
            for dequeue in [each for each in waiting if queue.machine.available(each, 1)]:
                if jobs := queue.perform(dequeue)[0].jobs:
                    held += jobs
                    waiting.remove(dequeue)
        assert not any(queue.machine.available(each, 1) for each in waiting)
        assert not any(queue.model.copy().perform(each)["jobs"] for each in waiting)
        assert queue.machine.next_due_ms() == next_due_ms(queue.model)
        if rng.random() < 0.1:
            snapshot = queue.machine.snapshot()
            queue.restart()
            assert queue.machine.snapshot() == snapshot


@pytest.mark.parametrize(("keys", "count"), [(None, 1), (API, 12)])
def test_weights_hold_beside_idle_queues_and_at_a_shared_limit(queue: Compared, keys: GroupKeys, count: int) -> None:
    idle = tuple("cdefghijkl")
    queue.perform(ops.SetLimit("api", LimitSettings(1)), *map(ops.SetQueue, idle))
    for name in "ab":
        queue.enqueue(*["call"] * 30, queue=name, group_keys=keys)
    served: Counter[str] = Counter()
    for _ in range(30):
        [job] = queue.dequeue(count, queues=("a", "b", *idle), weights=(1, 5))
        served[job.queue] += 1
        queue.conclude(job.id)
    assert served["a"] in {4, 5, 6}


@pytest.mark.parametrize("step", ["rows", ""])
def test_children_and_next_jobs_have_their_parents_fairness_key(queue: Compared, step: str) -> None:
    queue.enqueue("table", group_keys=GroupKeys("ada", "host"))
    [job] = queue.dequeue()
    given = None, Options(group_keys=API), Options(group_keys=GroupKeys("bob"))
    news = [ops.NewJob("row", b"1", options=options) for options in given]
    queue.settle(ops.Spawn([ops.Spawning(job.id, job.lease_token, news, step)]))
    expected = [GroupKeys("ada"), GroupKeys("ada", shared="api"), GroupKeys("bob")]
    assert [queue.job(job_id).group_keys for job_id in (2, 3, 4)] == expected


def given_parents(queue: Compared, count: int) -> list[Job]:
    """Leased jobs under a quota that holds about 35 jobs with its margin."""
    queue.perform(ops.SetQuota("*", 100_000))
    queue.enqueue(*["parent"] * count)
    return queue.dequeue(count, lease_ms=9 * FAMILY_STUCK_MS)


def add_children(queue: Compared, job: Job, step: str, count: int) -> str:
    """Add children to a leased job."""
    return queue.settle(ops.Spawn([ops.Spawning(job.id, job.lease_token, [ops.NewJob("child", b"1")] * count, step)]))


def test_only_the_oldest_family_goes_beyond_half_of_the_room(queue: Compared) -> None:
    oldest, other = given_parents(queue, 2)
    assert [add_children(queue, job, "first", 6) for job in (oldest, other)] == ["IN_PROGRESS"] * 2
    queue.restart()
    assert [add_children(queue, job, "second", 10) for job in (other, oldest)] == ["queue_full", "IN_PROGRESS"]
    queue.conclude(oldest.id)
    assert add_children(queue, other, "second", 10) == "IN_PROGRESS"


def test_a_family_that_sleeps_holds_up_no_other(queue: Compared) -> None:
    oldest, other = given_parents(queue, 2)
    add_children(queue, oldest, "first", 1)
    queue.release(oldest.id, delay_ms=9_000, wait_for="approval")
    assert add_children(queue, other, "first", 25) == "queue_full"
    queue.conclude(*queue.dequeue_ids())
    assert add_children(queue, other, "first", 25) == "IN_PROGRESS"


def test_a_parent_dies_if_its_children_can_never_fit_or_no_room_becomes_free(queue: Compared) -> None:
    huge, oldest, other, *_ = given_parents(queue, 20)
    assert add_children(queue, huge, "all", 60) == "lease_lost"
    assert add_children(queue, oldest, "all", 30) == "queue_full"
    queue.conclude(other.id)
    for expected in ("queue_full", "lease_lost"):
        queue.pass_time(FAMILY_STUCK_MS)
        assert add_children(queue, oldest, "all", 30) == expected
    assert queue.statuses(huge.id, oldest.id) == ["DEAD"] * 2
    quota = {"pattern": "*", "max_bytes": 100_000}
    too_large, stuck = (queue.changes(job.id)[-1].error for job in (huge, oldest))
    needed_bytes = re.findall(r"\d+", too_large)[0]
    assert too_large == replicated_texts.CHILDREN_TOO_LARGE.format(needed_bytes=needed_bytes, **quota)
    assert stuck == replicated_texts.CHILDREN_STUCK.format(**quota)


def test_a_redrive_needs_room_for_the_dependents_that_return(queue: Compared) -> None:
    ids = [job.id for job in given_parents(queue, 2)]
    for job_id in ids:
        direct = queue.enqueue("mail", "mail", depends_on=DependsOn((job_id,)))
        queue.enqueue(*["mail"] * 14, depends_on=DependsOn(tuple(direct)))
        queue.fail(job_id, retryable=False)
    [settled] = queue.perform(ops.Redrive(ids))
    assert list(map(word, settled.outcomes)) == ["QUEUED", "queue_full"]


def test_a_quota_does_not_limit_redrives_in_other_queues(queue: Compared) -> None:
    queue.perform(ops.SetQuota("other", 1))
    assert queue.redrive(given_a_dead_job(queue)) == "QUEUED"


@pytest.mark.parametrize("wanted", [{"types": ("mail",)}, {"tags": {"to": "ann"}}])
def test_a_queue_with_only_other_jobs_has_no_share(queue: Compared, wanted: dict[str, Any]) -> None:
    queue.enqueue("scan", queue="other")
    for name in "ab":
        queue.enqueue(*["mail"] * 6, queue=name, tags={"to": "ann"})
    jobs = queue.dequeue(6, queues=("other", "a", "b"), weights=(9, 1, 5), **wanted)
    assert Counter(job.queue for job in jobs) == {"a": 1, "b": 5}


def test_an_unknown_limit_cannot_be_resumed(queue: Compared) -> None:
    assert queue.perform(ops.ResumeLimit("api"))[0].code == "limit_not_found"


@pytest.mark.parametrize("ageing_ms", [0, 1_000])
@pytest.mark.parametrize("keys", [None, GroupKeys("ada")])
def test_a_consumer_of_many_types_gets_only_these_in_their_order(queue, keys, ageing_ms):
    queue.perform(ops.SetQueue("default", ageing_ms=ageing_ms))
    queue.enqueue("7", "foreign", "3", "7", group_keys=keys)
    assert queue.dequeue_ids(9, types=tuple(map(str, range(300)))) == [1, 3, 4]
