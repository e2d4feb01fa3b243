"""Limits that jobs of several queues share, and count for several units each."""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.feature_level import V0_7, level_of
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import (
    Changes,
    Conclude,
    Conclusion,
    Dequeue,
    DropLimit,
    Enqueue,
    Idempotent,
    NewJob,
    Options,
    Purge,
    Rule,
    ScheduleSettings,
    SetLimit,
    SetSchedule,
    Update,
)
from cqueue.server.core.types.queries import GetLimit, ListLimits
from cqueue.server.core.types.results import Accepted, Limits, LimitState
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import LEASE_MS, START_MS, Driver
from tools.simulation.invariants import check

SECOND_MS = 1_000
API = GroupKeys(shared="api")
QUEUES = ("mail", "sms")


def weighing(weight: int) -> GroupKeys:
    """The group_keys of a job that uses so many units of the limit `api`."""
    return GroupKeys(shared="api", weight=weight)


def set_limit(queue: Driver, limit: str = "api", **settings: int) -> LimitState:
    """Define a limit, or replace its settings."""
    [result] = queue.perform(SetLimit(limit, LimitSettings(**settings)))
    assert isinstance(result, LimitState)
    return result


def state_of(queue: Driver, limit: str = "api") -> LimitState:
    """A limit as it is now."""
    answer = queue.machine.query(GetLimit(limit))
    assert isinstance(answer, LimitState)
    return answer


def given_jobs(queue: Driver, *weights: int, **of: Any) -> list[int]:
    """Add a job for each weight, in turn to the queues `mail` and `sms`."""
    return [
        queue.enqueue("send", queue=QUEUES[at % 2], group_keys=weighing(weight), **of)[0]
        for at, weight in enumerate(weights)
    ]


# -- units in use ----------------------------------------------------------------------------------


def test_a_ready_job_of_a_shared_limit_can_be_changed_and_purged(queue: Driver) -> None:
    """The limit holds for the others."""
    set_limit(queue, max_in_progress=1)
    given_jobs(queue, 1, 2, 1)
    [plain] = queue.enqueue("send")
    assert queue.machine.state.jobs[plain].limiter_key == ""
    queue.perform(Update([1], Changes(priority=900)), Purge([2]))
    assert check(queue.machine) == []
    assert queue.dequeue_ids(9, queues=QUEUES) == [3]


def test_jobs_of_several_queues_share_a_limit(queue: Driver) -> None:
    """Other jobs are handed out meanwhile."""
    set_limit(queue, max_in_progress=2)
    given_jobs(queue, 1, 1, 1, 1)
    queue.enqueue("send", queue="sms")
    queue.enqueue("send", queue="sms", group_keys=GroupKeys(shared="db"))
    assert queue.dequeue_ids(9, queues=("sms",)) == [2, 4, 5, 6]
    assert queue.dequeue_ids(9, queues=QUEUES) == []
    queue.conclude(4)
    assert queue.dequeue_ids(9, queues=QUEUES) == [1]
    assert state_of(queue).in_use == 2
    assert check(queue.machine) == []


def test_at_level_7_a_light_job_may_pass_a_heavy_one_that_does_not_fit(queue: Driver) -> None:
    """The heavy one is handed out when there are enough free units."""
    queue.level = V0_7
    set_limit(queue, max_in_progress=4)
    given_jobs(queue, 2, 3, 2, 1)
    assert queue.dequeue_ids(queues=("mail",)) == [1]
    assert queue.dequeue_ids(9, queues=QUEUES) == [3]
    queue.conclude(3)
    assert queue.dequeue_ids(9, queues=("sms",)) == [4]
    queue.conclude(1)
    assert queue.dequeue_ids(9, queues=QUEUES) == [2]
    assert state_of(queue).in_use == 4


def test_a_job_that_is_heavier_than_the_limit_runs_alone(queue: Driver) -> None:
    """It waits until no units are in use, and then holds back all others."""
    set_limit(queue, max_in_progress=2)
    given_jobs(queue, 1, 9, 1)
    assert queue.dequeue_ids(queues=("mail",)) == [1]
    assert queue.dequeue_ids(queues=("sms",)) == []
    queue.conclude(1)
    assert queue.dequeue_ids(queues=("sms",)) == [2]
    assert queue.dequeue_ids(queues=("mail",)) == []
    assert queue.explain(3).reasons == ["next", "shared_in_progress_limit"]


@pytest.mark.parametrize("end", ["conclude", "conclude two", "fail", "release", "lease over", "cancel"])
def test_the_end_of_a_lease_wakes_the_consumers_of_other_queues(queue: Driver, end: str) -> None:
    """Whether they want any job, a type or a tag."""
    set_limit(queue, max_in_progress=2)
    queue.enqueue("send", "send", queue="mail", group_keys=API)
    queue.enqueue("text", queue="sms", group_keys=API, tags={"to": "ann"})
    queue.dequeue(2, lease_ms=LEASE_MS, queues=("mail",))
    for of in ({"tags": {"to": "ann"}}, {}, {"types": ("text",)}):
        assert queue.dequeue(queues=("sms",), **of) == []
        assert queue.machine.available(Dequeue(1, queues=("sms",), **of), 10) == 0  # type: ignore[arg-type]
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
    assert ("sms", None) in queue.machine.state.ready_now
    assert queue.dequeue_ids(queues=("sms",), tags={"to": "ann"}) == [3]
    assert check(queue.machine) == []


def test_only_as_many_consumers_are_woken_as_can_get_a_job(queue: Driver) -> None:
    """A limit that is always reached would otherwise wake all waiting consumers for each job."""
    set_limit(queue, max_in_progress=5)
    queue.enqueue(*["send"] * 9, group_keys=weighing(2))
    assert queue.machine.available(Dequeue(1), 100) == 2
    set_limit(queue, rate_milli=1_000, rate_burst=3)
    assert queue.machine.available(Dequeue(1), 100) == 1
    queue.enqueue("send", "send")
    assert queue.machine.available(Dequeue(1), 100) == 2
    set_limit(queue, max_in_progress=1)
    queue.dequeue(4)
    assert queue.machine.available(Dequeue(1), 100) == 0


# -- rate ------------------------------------------------------------------------------------------


def test_a_job_pays_its_weight_from_the_rate(queue: Driver) -> None:
    """A burst of four units, then two a second; the next refill is for the lightest job that has to wait."""
    set_limit(queue, rate_milli=2_000, rate_burst=4)
    given_jobs(queue, 3, 3, 2)
    assert queue.dequeue_ids(9, queues=QUEUES) == [1]
    assert queue.explain(2).reasons == ["next", "shared_rate_limit"]
    assert (queue.explain(3).until_ms, queue.explain(2).until_ms) == (START_MS + 500, START_MS + 1_000)
    assert queue.machine.available(Dequeue(1, queues=QUEUES), 1) == 0
    assert queue.machine.next_due_ms() == START_MS + 500
    queue.pass_time(500)
    assert queue.machine.state.ready_now == {("mail", None), ("sms", None)}
    assert queue.dequeue_ids(9, queues=QUEUES) == [3]
    queue.pass_time(1_500)
    assert queue.dequeue_ids(9, queues=QUEUES) == [2]


def test_a_job_that_is_heavier_than_a_burst_leaves_a_debt(queue: Driver) -> None:
    """It needs a full bucket, and the others wait until its units have been refilled."""
    set_limit(queue, rate_milli=1_000, rate_burst=2)
    given_jobs(queue, 1, 5, 1)
    assert queue.dequeue_ids(queues=("mail",)) == [1]
    assert queue.dequeue_ids(queues=("sms",)) == []
    queue.pass_time(SECOND_MS)
    assert queue.dequeue_ids(9, queues=("sms",)) == [2]
    assert state_of(queue).until_ms == queue.now_ms + 4 * SECOND_MS
    queue.pass_time(4 * SECOND_MS - 1)
    assert queue.dequeue_ids(9, queues=("mail",)) == []
    queue.pass_time(1)
    assert state_of(queue).until_ms == 0
    assert queue.dequeue_ids(9, queues=("mail",)) == [3]


def test_a_new_job_finds_the_units_refilled_since_the_last_one(queue: Driver) -> None:
    """In the same entry in which it is added, without a refill that was scheduled."""
    set_limit(queue, rate_milli=1_000, rate_burst=3)
    given_jobs(queue, 3)
    queue.dequeue(queues=("mail",))
    queue.conclude(1)
    queue.now_ms += 2 * SECOND_MS
    new = NewJob("send", b"1", "sms", Options(group_keys=weighing(2)))
    _, dequeued = queue.perform(Enqueue([new]), Dequeue(1, queues=("sms",)))
    assert [job.id for job in dequeued.jobs] == [2]


# -- settings --------------------------------------------------------------------------------------


def test_a_limit_that_is_not_defined_limits_nothing(queue: Driver, wording) -> None:
    """But the units in use count once it is defined."""
    given_jobs(queue, 5, 5, 1)
    assert queue.dequeue_ids(2, queues=QUEUES) == [1, 3]
    refusal = queue.machine.query(GetLimit("api"))
    assert (refusal.code, refusal.detail) == ("limit_not_found", wording)
    assert set_limit(queue, max_in_progress=7) == LimitState("api", LimitSettings(7), 6)
    assert queue.dequeue_ids(9, queues=QUEUES) == []


@pytest.mark.parametrize(
    "change", [SetLimit("api", LimitSettings()), SetLimit("api", LimitSettings(3)), DropLimit("api")]
)
def test_a_changed_or_deleted_limit_applies_at_once(queue: Driver, change: SetLimit | DropLimit) -> None:
    """Consumers that wait are woken."""
    set_limit(queue, max_in_progress=1, rate_milli=1)
    given_jobs(queue, 1, 1, 1)
    queue.dequeue(queues=("mail",))
    assert queue.dequeue(queues=QUEUES) == []
    queue.perform(change)
    assert queue.machine.state.ready_now == {("mail", None), ("sms", None)}
    assert queue.dequeue_ids(9, queues=QUEUES) == [3, 2]
    assert check(queue.machine) == []


def test_a_changed_rate_keeps_the_units_that_are_left(queue: Driver) -> None:
    """As far as they fit into the new burst."""
    set_limit(queue, max_in_progress=9, rate_milli=1_000, rate_burst=5)
    given_jobs(queue, 3)
    queue.dequeue(queues=("mail",))
    assert set_limit(queue, rate_milli=500, rate_burst=1).settings == LimitSettings(0, 500, 1)
    given_jobs(queue, 1, 1)
    assert queue.dequeue_ids(9, queues=QUEUES) == [2]


def test_settings_of_a_queue_do_not_change_its_shared_limits(queue: Driver) -> None:
    """Its limits for each limit key apply only to jobs with one."""
    set_limit(queue, max_in_progress=1)
    queue.enqueue(*["send"] * 3, group_keys=API)
    queue.dequeue()
    for most in (1, 0):
        queue.set_queue(key_max_in_progress=most)
        assert queue.dequeue_ids(9) == []
    set_limit(queue, max_in_progress=0)
    queue.set_queue(key_max_in_progress=1)
    assert queue.dequeue_ids(9) == [2, 3]


def test_limits_are_listed_by_name(queue: Driver) -> None:
    """In pages, with those that only jobs name: in queues that the caller may access."""
    for name in ("b", "c", "a"):
        set_limit(queue, name, max_in_progress=1)
    given_jobs(queue, 1)

    def page(**of: Any) -> tuple[list[str], str | None]:
        answer = queue.machine.query(ListLimits(**of))
        assert isinstance(answer, Limits)
        return [limit.limit for limit in answer.limits], answer.next

    assert page() == (["a", "api", "b", "c"], None)
    assert page(count=2) == (["a", "api"], "api")
    assert page(after="b") == (["c"], None)
    assert page(after="a", reach=("mail",)) == (["api", "b", "c"], None)
    assert page(after="a", reach=("other",)) == (["b", "c"], None)
    assert [limit.limit for limit in queue.machine.query(ListLimits()).limits if not limit.is_set] == ["api"]


def test_there_is_a_maximum_of_limits(queue: Driver, limit: Callable[..., None], wording) -> None:
    """Existing ones can still be changed, and deleted ones make room."""
    limit(SHARED_LIMITS_MAX=1)
    set_limit(queue, "a")
    [refusal] = queue.perform(SetLimit("b", LimitSettings()))
    assert (refusal.code, refusal.detail) == ("too_many_limits", wording)
    assert set_limit(queue, "a", max_in_progress=1).settings.max_in_progress == 1
    assert queue.perform(DropLimit("a"), SetLimit("b", LimitSettings())) == [
        Accepted(),
        LimitState("b", LimitSettings(), 0),
    ]
    [refusal] = queue.perform(DropLimit("a"))
    assert (refusal.code, refusal.detail) == ("limit_not_found", wording)


def test_a_repeated_change_of_a_limit_shows_it_as_it_is_now(queue: Driver) -> None:
    """With the same Idempotency-Key; the change is not made again."""
    change = Idempotent("k", b"", SetLimit("api", LimitSettings(1)))
    queue.perform(change)
    set_limit(queue, max_in_progress=2)
    assert queue.perform(change) == [LimitState("api", LimitSettings(2), 0)]
    queue.perform(DropLimit("api"))
    assert queue.perform(change) == [LimitState("api", LimitSettings(1), 0, is_set=False)]


def test_shared_limits_require_the_third_feature_level() -> None:
    """Older versions would hand out their jobs without a limit, also those of a schedule."""
    new = NewJob("send", b"1", options=Options(group_keys=API))
    for operation in (
        Enqueue([new]),
        SetSchedule("nightly", ScheduleSettings(Rule("@daily"), new)),
        SetLimit("api", LimitSettings()),
        DropLimit("api"),
    ):
        assert level_of(operation) == 3


# -- snapshots and memory --------------------------------------------------------------------------


def test_a_snapshot_has_the_limits_and_their_rates(queue: Driver) -> None:
    """The units in use follow from the jobs."""
    set_limit(queue, max_in_progress=5, rate_milli=1_000, rate_burst=6)
    set_limit(queue, "db")
    given_jobs(queue, 4, 1, 2)
    queue.enqueue("send", queue="mail", group_keys=GroupKeys(shared="db"), delay_ms=SECOND_MS)
    assert queue.dequeue_ids(queues=("mail",)) == [1]
    before, due_ms, snapshot = state_of(queue), queue.machine.next_due_ms(), queue.machine.snapshot()
    queue.restart()
    assert (state_of(queue), queue.machine.next_due_ms(), queue.machine.snapshot()) == (before, due_ms, snapshot)
    assert check(queue.machine) == []
    assert queue.dequeue_ids(9, queues=QUEUES) == [2]


def test_a_restored_queue_counts_the_leased_jobs_of_each_kind_of_key(queue: Driver) -> None:
    """A job has a limit key, a shared limit, a fairness key only, or none."""
    set_limit(queue, max_in_progress=1)
    queue.set_queue(key_max_in_progress=1)
    for _ in range(2):
        for group_keys in (GroupKeys(limit="smtp"), API, GroupKeys("ann"), None):
            queue.enqueue("send", group_keys=group_keys)
    assert sorted(queue.dequeue_ids(9)) == [1, 2, 3, 4, 7, 8]
    queue.restart()
    assert queue.dequeue_ids(9) == []
    for job_id in (1, 2, 3, 4):
        assert queue.conclude(job_id) == "CONCLUDED"
    assert queue.dequeue_ids(9) == [5, 6]


def test_a_limit_that_only_jobs_name_is_forgotten_with_them(queue: Driver) -> None:
    """It uses no memory after the last one has ended."""
    given_jobs(queue, 1, 2, 2)
    assert queue.dequeue_ids(2, queues=("mail",)) == [1, 3]
    queue.conclude(1)
    queue.conclude(3)
    assert [limit.name for limit in queue.machine.state.shared_limits] == ["api"]
    queue.cancel(2)
    assert list(queue.machine.state.shared_limits) == []
    for job_id in (1, 2, 3):
        queue.purge(job_id)
    assert queue.machine.state.usage.bytes == 0


def test_limits_contain_no_reference_cycles(queue: Driver) -> None:
    """A restore frees the old state at once."""
    set_limit(queue, max_in_progress=1, rate_milli=1_000)
    given_jobs(queue, 1, 1, 2)
    queue.dequeue(queues=QUEUES)
    gc.collect()
    gc.disable()
    try:
        queue.restart()
        assert gc.collect() == 0
    finally:
        gc.enable()


# -- invariants ------------------------------------------------------------------------------------


def _close(machine: StateMachine) -> None:
    [limiter] = machine.state.queues["sms"].as_fair().keys.limiters.values()
    limiter.available = 0


@pytest.mark.parametrize(
    "breach",
    [
        lambda m: setattr(m.state.shared_limits["api"], "in_use", 3),
        _close,
        lambda m: m.state.shared_limits.refills.add(9_000_000, ["api"]),
    ],
)
def test_each_violation_is_reported(queue: Driver, breach: Callable[[StateMachine], object], wording) -> None:
    """With those that follow from it."""
    set_limit(queue, max_in_progress=3)
    given_jobs(queue, 1, 2)
    queue.dequeue(queues=("mail",))
    assert check(queue.machine) == []
    breach(queue.machine)
    assert check(queue.machine) == wording
