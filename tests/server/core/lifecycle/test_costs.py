"""A job starts while none of its limits is in debt or paused, pays its estimate, and is corrected by its report."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V0_7, level_of
from cqueue.server.core.types.jobs import GroupKeys, Job, Options
from cqueue.server.core.types.queries import CountLeft
from cqueue.server.core.types.settings import LimitSettings
from tests.compatibility import replicated_texts
from tests.server.core.driver import LEASE_MS
from tests.simulation.compared import Compared
from tools.simulation import invariants

RATE_MILLI: Final = 100_000
"""A cost of 100 a second."""
OWNERS: Final[dict[str, tuple[ops.Operation, GroupKeys | None]]] = {
    "": (ops.SetQueue("default", cost_milli=RATE_MILLI), None),
    "key_": (ops.SetQueue("default", key_cost_milli=RATE_MILLI), GroupKeys(limit="ada")),
    "shared_": (
        ops.SetLimit("api", LimitSettings(cost_milli=RATE_MILLI, consumers_adjust=True)),
        GroupKeys(shared="api"),
    ),
}
"""For a queue, a limit key and a shared limit: how the limit is set, and the keys of its jobs."""


@pytest.fixture
def queue() -> Iterator[Compared]:
    """A cluster whose answers are compared with those of the model."""
    queue = Compared()
    yield queue
    queue.compare()
    assert invariants.check(queue.machine) == []


@pytest.fixture(params=OWNERS)
def owner(request: pytest.FixtureRequest, queue: Compared) -> str:
    """Sets one kind of limit, and adds three jobs that cost 600 each. Returns the prefix of the limit's reasons."""
    setting, keys = OWNERS[request.param]
    queue.perform(setting)
    queue.enqueue("ask", "ask", "ask", cost=600, group_keys=keys)
    return str(request.param)


def wait_ms(queue: Compared, job_id: int) -> int:
    """How long the limits of a ready job hold it back."""
    return max(queue.explain(job_id).until_ms - queue.now_ms, 0)


def throttle(queue: Compared, job: Job, pause_ms: int, **how: Any) -> str:
    """Give a job back as throttled."""
    return queue.settle(ops.Release([ops.Held(job.id, job.lease_token, pause_ms=pause_ms, **how)]))


def test_a_job_starts_without_debt_whatever_it_costs(queue: Compared, owner: str) -> None:
    """The burst is 100, so the next job waits until the other 500 are repaid, also after a restart."""
    assert queue.dequeue_ids(3) == [1]
    queue.restart()
    assert (queue.explain(2).reasons, wait_ms(queue, 2)) == (["next", f"{owner}cost_limit"], 5_000)
    assert queue.queue_state().limited_by == {f"{owner}cost_limit": queue.now_ms + 5_000}
    queue.pass_time(4_999)
    assert queue.dequeue_ids(3) == []
    queue.pass_time(1)
    assert queue.dequeue_ids(3) == [2]


REPORTS: Final[dict[str, Callable[[Job, int], ops.PerJob]]] = {
    "conclude": lambda job, used: ops.Conclude([ops.Conclusion(job.id, job.lease_token, used=used)]),
    "fail": lambda job, used: ops.Fail([ops.FailedAttempt(job.id, job.lease_token, used=used)]),
    "sleep": lambda job, used: ops.Release([ops.Held(job.id, job.lease_token, 9_000, "later", used=used)]),
}


@pytest.mark.parametrize("report", REPORTS)
@pytest.mark.parametrize(("used", "expected_ms"), [(200, 1_000), (900, 8_000), (constants.COST_MAX, 3_599_000)])
@pytest.mark.usefixtures("owner")
def test_a_report_corrects_the_estimate_once(queue: Compared, report: str, used: int, expected_ms: int) -> None:
    """No job counts for more than the rate of an hour."""
    [job] = queue.dequeue()
    for _ in range(2):
        queue.settle(REPORTS[report](job, used))
    assert (wait_ms(queue, 2), queue.queue_state().totals["cost"]) == (expected_ms, used)


@pytest.mark.usefixtures("owner")
def test_a_job_that_has_not_begun_pays_nothing_and_a_lost_lease_keeps_its_charge(queue: Compared) -> None:
    """A late conclusion corrects nothing."""
    queue.set_queue(accept_late_conclude=True)
    queue.settle(ops.Release.of_unbegun(queue.dequeue()))
    [job] = queue.dequeue()
    queue.end_lease(job.id)
    assert (queue.settle(REPORTS["conclude"](job, 0)), wait_ms(queue, 2)) == ("CONCLUDED", 5_000)


def test_a_throttled_job_keeps_its_place_and_pauses_its_limit(queue: Compared, owner: str) -> None:
    """It has used no attempt and no cost. The pause lasts an hour at most, and a change of the settings keeps it."""
    assert throttle(queue, queue.dequeue()[0], 2 * constants.PAUSE_MS_MAX) == "QUEUED"
    queue.perform(OWNERS[owner][0])
    queue.restart()
    assert (queue.explain(1).reasons, queue.dequeue_ids()) == (["next", f"{owner}throttled"], [])
    queue.pass_time(constants.PAUSE_MS_MAX)
    assert [(job.id, job.attempt) for job in queue.dequeue(3)] == [(1, 1)]


@pytest.mark.usefixtures("owner")
def test_a_job_that_is_throttled_again_waits_longer_each_time_and_lets_others_pass(queue: Compared) -> None:
    """Its history says so, and a worker that ends with the last job waits for it."""
    throttle(queue, queue.dequeue()[0], 1_000)
    for pass_ms, own_ms in ((1_000, 3_000), (3_000, 5_000), (5_000, 9_000)):
        queue.pass_time(pass_ms)
        assert (throttle(queue, queue.dequeue()[0], 1_000), wait_ms(queue, 1)) == ("SCHEDULED", own_ms)
    queue.pass_time(1_000)
    assert (queue.dequeue_ids(), queue.job(1).attempt) == ([2], 0)
    assert queue.changes(1)[-1].error == replicated_texts.THROTTLED.format(times=4)
    queue.cancel(3)
    assert [queue.machine.query(CountLeft(ops.Dequeue(1, types=(kind,)))).ready for kind in ("ask", "other")] == [1, 0]


def test_a_resume_ends_the_pause_and_the_waits_of_throttled_jobs(queue: Compared, owner: str) -> None:
    """That of a queue covers its limit keys."""
    for _ in range(3):
        [job] = queue.dequeue()
        assert job.id == 1
        throttle(queue, job, constants.PAUSE_MS_MAX)
        queue.restart()
        queue.perform(ops.ResumeLimit("api") if owner == "shared_" else ops.SetQueue("default", paused=False))


@pytest.mark.parametrize(("idle_ms", "expected_ms"), [(0, 1_000), (60_000, 5_000)])
@pytest.mark.usefixtures("owner")
def test_a_refund_beyond_the_burst_counts_but_is_not_saved_up(queue: Compared, idle_ms: int, expected_ms: int) -> None:
    """After 5 seconds the debt is repaid, so the refund of 500 is 400 more than the burst."""
    [job] = queue.dequeue()
    queue.pass_time(5_000)
    queue.settle(REPORTS["conclude"](job, 100))
    queue.restart()
    queue.pass_time(idle_ms)
    assert (queue.dequeue_ids(2), wait_ms(queue, 3)) == ([2], expected_ms)


@pytest.mark.usefixtures("owner")
def test_a_running_job_pays_once_for_what_it_uses_beyond_its_estimate(queue: Compared) -> None:
    """Each report has the sum so far."""
    [job] = queue.dequeue()
    for used, expected_ms in ((100, 5_000), (900, 8_000), (900, 8_000), (700, 8_000)):
        queue.settle(ops.Progress([ops.Report(job.id, job.lease_token, used=used)]))
        assert wait_ms(queue, 2) == expected_ms
    queue.settle(REPORTS["conclude"](job, 1_000))
    assert (wait_ms(queue, 2), queue.queue_state().totals["cost"]) == (9_000, 1_000)


def test_a_pause_needs_no_limit_on_cost_and_leaves_other_keys_alone(queue: Compared) -> None:
    """A key is remembered without jobs while it is paused. The handler can pause the whole queue instead."""
    for key in ("ada", "bob"):
        queue.enqueue("ask", group_keys=GroupKeys(limit=key))
    [job] = queue.dequeue()
    queue.cancel(job.id)
    assert throttle(queue, job, 9_000) == "CANCELLED"
    queue.enqueue("ask", group_keys=GroupKeys(limit="ada"))

    [job] = queue.dequeue(9)
    throttle(queue, job, 1_000, pauses_queue=True)
    assert (job.id, queue.explain(2).reasons, wait_ms(queue, 3)) == (2, ["next", "throttled"], 9_000)
    queue.pass_time(1_000)
    assert (queue.dequeue_ids(9), queue.machine.state.queues["default"].budget) == ([2], None)


def test_consumers_adjust_a_shared_limit_only_if_it_allows_that(queue: Compared) -> None:
    """A throttled job then pauses its own queue, and the limit keeps the estimate."""
    queue.perform(ops.SetLimit("api", LimitSettings(cost_milli=RATE_MILLI)))
    queue.enqueue("ask", cost=600, group_keys=GroupKeys(shared="api"))
    throttle(queue, queue.dequeue()[0], 9_000)
    assert queue.queue_state().limited_by == {
        "throttled": queue.now_ms + 9_000,
        "shared_cost_limit": queue.now_ms + 5_000,
    }


def test_what_was_spent_stays_spent_under_a_lowered_limit(queue: Compared) -> None:
    """Without a limit, the debt is forgotten."""
    queue.set_queue(cost_milli=RATE_MILLI)
    queue.enqueue("ask", "ask", cost=600)
    queue.dequeue()
    queue.set_queue(cost_milli=RATE_MILLI // 10)
    assert wait_ms(queue, 2) == 59_000
    queue.set_queue(cost_milli=0)
    assert queue.dequeue_ids() == [2]


def test_a_change_of_the_limits_reaches_busy_keys_in_several_entries(
    queue: Compared, limit: Callable[..., None]
) -> None:
    """Until then, a key keeps its old limits, also across a restart."""
    limit(SWEEP_JOBS_MAX=1)
    queue.set_queue(key_max_in_progress=1, key_cost_milli=RATE_MILLI)
    for key, cost in (("a", 0), ("b", 0), ("c", 1), ("d", 0)):
        queue.enqueue("ask", "ask", cost=cost, group_keys=GroupKeys(limit=key))
    queue.dequeue(9, lease_ms=LEASE_MS)

    queue.set_queue(key_max_in_progress=2)
    before = queue.machine.snapshot()
    queue.restart()
    assert queue.machine.snapshot() == before
    assert [queue.dequeue_ids(9) for _ in range(3)] == [[2, 4], [6], [8]]


def test_a_change_of_the_limits_goes_on_when_its_keys_are_gone(queue: Compared, limit: Callable[..., None]) -> None:
    """The queue no longer has the structure for keys by then."""
    limit(SWEEP_JOBS_MAX=1)
    ids = [queue.enqueue("ask", group_keys=GroupKeys(limit=key))[0] for key in "ab"]
    queue.dequeue(2)
    queue.perform(ops.SetQueue("default", key_max_in_progress=1), ops.Purge(ids, force=True), ops.Dequeue(1))
    queue.pass_time(1)
    assert not queue.machine.state.is_behind


def test_costs_need_feature_level_7() -> None:
    """A correction does not, because lower levels ignore it."""
    new, held = ops.NewJob("ask", b"null", options=Options(cost=1)), ops.Held(1, pause_ms=1)
    operations = [ops.Enqueue([new]), ops.Release([held]), *(setting for setting, _ in OWNERS.values())]
    assert set(map(level_of, operations)) == {V0_7}
    assert level_of(ops.Conclude([ops.Conclusion(1, used=1)])) == 1
