"""The statistics: history, failures and consumers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.feature_level import LEVEL_FIRST
from cqueue.server.core.types.histograms import (
    Figures,
    FiguresFound,
    Report,
    add_time,
    cell_of,
    condensed,
    percentile,
    range_of,
)
from cqueue.server.core.types.jobs import Unique
from cqueue.server.core.types.operations import Conclude, Conclusion, Dequeue, Fail, FailedAttempt, Purge, Reach
from cqueue.server.core.types.queries import GetFigures, ListConsumers, ListFailures
from cqueue.server.core.types.results import ConsumersFound, ConsumerState, Dequeued, FailureGroup, FailuresFound
from cqueue.text.error_lines import failure_id
from tests.server.core.driver import START_MS, Driver

# The history: figures by queue and type for an hour and a day.


MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS


def report_of(queue: Driver, now_ms: int = 0, /, **of: Any) -> Report:
    """The history as a web process reports it; `of`: see `queries.GetFigures`."""
    found = queue.machine.query(GetFigures(**of))
    assert isinstance(found, FiguresFound)
    return Report(found, now_ms or queue.now_ms)


def counts_of(queue: Driver, now_ms: int = 0, /, **of: Any) -> list[tuple[int, int, int, int]]:
    """Enqueued, concluded and failed jobs and the depth in each period, from the first one with a figure on."""
    periods = [figures for _, figures in report_of(queue, now_ms, **of).periods()]
    rows = [(each.enqueued, each.concluded, each.failed, each.depth) for each in periods]
    return rows[next((at for at, row in enumerate(rows) if any(row)), len(rows)) :]


# -- periods ---------------------------------------------------------------------------------------


def test_each_minute_has_its_own_figures(queue: Driver) -> None:
    """The last one is not over."""
    queue.enqueue("mail", "mail", "scan")
    queue.dequeue(2)
    queue.conclude(1)
    queue.pass_time(MINUTE_MS)
    queue.fail(2, retry_in_ms=HOUR_MS)
    assert counts_of(queue) == [(3, 1, 0, 1), (0, 0, 1, 2)]
    assert counts_of(queue, kind="mail") == [(2, 1, 0, 0), (0, 0, 1, 1)]
    assert counts_of(queue, kind="scan", queue="default") == [(1, 0, 0, 1), (0, 0, 0, 1)]
    assert counts_of(queue, queue="others") == []


def test_the_depth_goes_on_while_nothing_happens(queue: Driver) -> None:
    """Log time stands still then, so the node's clock decides what the last hour is."""
    queue.enqueue("mail", "mail")
    assert counts_of(queue, queue.now_ms + 2 * MINUTE_MS) == [(2, 0, 0, 2), (0, 0, 0, 2), (0, 0, 0, 2)]
    assert counts_of(queue, queue.now_ms + HOUR_MS) == [(0, 0, 0, 2)] * 60
    queue.pass_time(3 * HOUR_MS)
    assert counts_of(queue) == [(0, 0, 0, 2)] * 60
    assert counts_of(queue, kind="mail") == [(0, 0, 0, 2)] * 60
    assert report_of(queue, by_series=True).totals("type") == {"mail": Figures(depth=2)}


def test_a_day_has_half_hours(queue: Driver) -> None:
    """Each is the sum of its minutes. What happened before is no longer counted."""
    queue.now_ms = 0
    queue.pass_time(HOUR_MS)
    for _ in range(3):
        queue.enqueue("mail")
        queue.pass_time(10 * MINUTE_MS)
    queue.dequeue()
    assert counts_of(queue, over="day") == [(3, 0, 0, 3), (0, 0, 0, 2)]
    [start_ms] = [start_ms for start_ms, figures in report_of(queue, over="day").periods() if figures.enqueued]
    assert start_ms == HOUR_MS
    for _ in range(47):
        queue.pass_time(30 * MINUTE_MS)
    assert counts_of(queue, over="day") == [(0, 0, 0, 2), (0, 0, 1, 3)] + [(0, 0, 0, 3)] * 46
    queue.pass_time(30 * MINUTE_MS)
    queue.pass_time(30 * MINUTE_MS)
    assert report_of(queue, over="day", by_series=True).totals("queue") == {"default": Figures(depth=3)}


def test_a_trend_has_each_minute_of_a_type_over_all_its_queues(queue: Driver) -> None:
    for name in ("default", "default", "a"):
        queue.enqueue("mail", queue=name)
    queue.dequeue(3, queues=("default", "a"), lease_ms=HOUR_MS)
    queue.fail(1, retry_in_ms=HOUR_MS)
    queue.pass_time(MINUTE_MS)
    queue.conclude(2)
    queue.conclude(3)

    trend = report_of(queue, by_series=True).trends("type")["mail"]
    assert (trend.failed[-2:], trend.concluded[-2:]) == ([1, 0], [0, 2])
    assert trend.run_ms[-1] == pytest.approx(MINUTE_MS, rel=0.25)


def test_the_figures_of_each_queue_and_type_are_summed(queue: Driver) -> None:
    """Only of the queues that the caller may access."""
    queue.enqueue("mail", "scan")
    queue.pass_time(MINUTE_MS)
    queue.enqueue("mail", queue="a")
    report = report_of(queue, by_series=True)
    assert report.totals("queue") == {"default": Figures(2, depth=2), "a": Figures(1, depth=1)}
    assert report.totals("type") == {"mail": Figures(2, depth=2), "scan": Figures(1, depth=1)}
    within = report_of(queue, by_series=True, reach=("a",))
    assert within.totals("type") == {"mail": Figures(1, depth=1)}
    assert [figures.depth for _, figures in within.periods()][-2:] == [0, 1]


def test_the_depth_of_a_type_counts_every_waiting_job(queue: Driver) -> None:
    """Ready with and without keys, delayed, moved to another queue and purged."""
    for options in ({}, {"group_keys": None}, {"delay_ms": 5_000}, {"delay_ms": 5_000}, {"priority": 3}):
        queue.enqueue("mail", "scan", **options)
    assert queue.machine.state.queues["default"].depth_of("mail") == 5
    queue.update(5, queue="a")
    queue.purge(7)
    assert [queue.machine.state.queues[name].depth_of("mail") for name in ("default", "a")] == [3, 1]
    assert [counts_of(queue, queue=name, kind="mail")[-1][3] for name in ("default", "a")] == [3, 1]


def test_a_debounced_job_counts_for_the_depth_of_its_new_type(queue: Driver) -> None:
    """Also if no job of that type was enqueued before."""
    for kind in ("scan", "mail"):
        queue.enqueue(kind, unique=Unique("k", "queued"), debounce_ms=2_000)
    assert [counts_of(queue, kind=kind) for kind in ("scan", "mail")] == [[(1, 0, 0, 0)], [(0, 0, 0, 1)]]


def test_a_dead_letter_queue_has_a_depth(queue: Driver) -> None:
    """Its jobs count as enqueued there, too."""
    queue.set_queue("mail", dead_letter_queue="dead")
    queue.enqueue("receipt", queue="mail", max_attempts=1)
    queue.dequeue(queues=("mail",))
    queue.fail(1, error="broken")
    assert counts_of(queue, queue="mail") == [(1, 0, 1, 0)]
    assert counts_of(queue, queue="dead") == [(1, 0, 0, 1)]


def test_the_least_used_pairs_are_counted_together(queue: Driver, limit: Callable[..., None]) -> None:
    """Under no name, and for callers with access to everything. A pair can get figures of its own again."""
    limit(HISTORY_SERIES_MAX=2, HISTORY_SERIES_NEW_MAX=1)
    queue.enqueue("b", "a", "a", "c", "c", "d")
    assert report_of(queue, by_series=True).totals("type") == {
        "a": Figures(2, depth=2),
        "b": Figures(1, depth=1),
        "c": Figures(2, depth=2),
        None: Figures(1, depth=1),
    }
    queue.pass_time(MINUTE_MS)
    report = report_of(queue, by_series=True)
    assert report.totals("type") == {"a": Figures(2, depth=2), "c": Figures(2, depth=2), None: Figures(2, depth=2)}
    assert report_of(queue, over="day", by_series=True).totals("type") == report.totals("type")
    assert report_of(queue, by_series=True, reach=("*",)).totals("type").keys() == {"a", "c"}
    queue.enqueue("d", queue="q")
    queue.enqueue("d")
    assert report_of(queue, by_series=True).totals("type")["d"] == Figures(1, depth=1)
    queue.pass_time(MINUTE_MS)
    assert report_of(queue, by_series=True).totals("queue").keys() == {"default", None}


# -- times -----------------------------------------------------------------------------------------


def times_of(queue: Driver) -> tuple[dict[int, int], dict[int, int]]:
    """How many jobs waited and ran for how long, by the lowest time of each cell, over the last hour."""
    total = Figures()
    for _, figures in report_of(queue).periods():
        total.add(figures)
    waits, runs = ({range_of(cell)[0]: jobs for cell, jobs in cells.items()} for cells in (total.waits, total.runs))
    return waits, runs


def test_times_begin_when_a_job_becomes_ready(queue: Driver) -> None:
    """And end with the conclusion, also of a lease that is over."""
    queue.set_queue(accept_late_conclude=True)
    queue.enqueue("mail", delay_ms=1_000)
    queue.pass_time(1_000)
    queue.pass_time(5)
    queue.dequeue(lease_ms=1_000)
    queue.pass_time(6)
    queue.fail(1, retry_in_ms=2_000)
    assert times_of(queue) == ({5: 1}, {})
    queue.pass_time(2_000)
    queue.pass_time(7)
    [job] = queue.dequeue(lease_ms=1_000)
    queue.pass_time(1_024)
    assert queue.conclude(1, job.lease_token) == "CONCLUDED"
    assert times_of(queue) == ({5: 1, 7: 2}, {1_024: 1})
    assert counts_of(queue) == [(1, 1, 2, 0)]


@pytest.mark.parametrize("count", [49, 50, 1_000])
def test_the_times_of_many_jobs_are_estimated(queue: Driver, count: int) -> None:
    """Some of them are recorded, and count for the others."""
    for _ in range(3):
        queue.enqueue(*["mail"] * count)
        queue.pass_time(4)
        jobs = queue.dequeue(count)
        queue.pass_time(100)
        queue.perform(Conclude([Conclusion(job.id, job.lease_token) for job in jobs]))
    waits, runs = times_of(queue)
    assert counts_of(queue) == [(3 * count, 3 * count, 0, 0)]
    assert (waits.keys(), runs.keys()) == ({4}, {96})
    assert waits[4] == runs[96]
    assert abs(waits[4] - 3 * count) < max(count / 10, 8)  # from the 128th job on, a sample stands for 8


def test_a_batch_of_different_jobs_is_counted_by_queue_and_type(queue: Driver) -> None:
    """Concluded in one request, or in one entry."""
    for name in ("a", "b"):
        queue.enqueue(*["mail", "scan"] * 40, queue=name)
    results = queue.perform(Dequeue(30, consumer="ann", queues=("a",)), Dequeue(99, consumer="bob", queues=("a", "b")))
    jobs = [job for result in results if isinstance(result, Dequeued) for job in result.jobs]
    queue.perform(Conclude([Conclusion(job.id, job.lease_token) for job in jobs]))
    totals = report_of(queue, by_series=True).totals("queue")
    assert {name: figures.concluded for name, figures in totals.items()} == {"a": 80, "b": 49}
    assert {kind: each.concluded for kind, each in report_of(queue, by_series=True).totals("type").items()} == {
        "mail": 65,
        "scan": 64,
    }


def test_a_percentile_is_within_an_eighth_of_the_exact_time() -> None:
    """For times of all sizes."""
    for scale in (1, 10, 3_000, 10**8):
        times_ms = [(position * position * scale) // 100 for position in range(1, 201)]
        cells: dict[int, int] = {}
        for time_ms in times_ms:
            add_time(cells, time_ms, 1)
        for percent in (1, 50, 95, 100):
            exact_ms = times_ms[2 * percent - 1]
            assert abs(percentile(cells, percent) - exact_ms) <= max(exact_ms / 8, 1)


def test_few_cells_say_enough_about_times() -> None:
    """The median and the 95th percentile stay in their cells, and no job is lost."""
    cells: dict[int, int] = {}
    for position in range(1, 78):
        add_time(cells, position * position, position % 3)
        few = condensed(cells)
        assert len(few) <= 4
        assert sum(few.values()) == sum(cells.values())
        for percent in (50, 95) if sum(cells.values()) > 20 else ():
            assert cell_of(percentile(few, percent)) == cell_of(percentile(cells, percent))


def test_the_cells_cover_every_time_once() -> None:
    """In their order."""
    end_ms = 0
    for cell in range(200):
        start_ms, width_ms = range_of(cell)
        assert start_ms == end_ms
        end_ms += width_ms
        assert cell_of(start_ms) == cell_of(end_ms - 1) == cell


# -- versions --------------------------------------------------------------------------------------


def test_there_is_no_history_before_all_nodes_can_keep_it() -> None:
    """Older nodes would have another state. It starts with the first minute of level 3."""
    queue = Driver(LEVEL_FIRST)
    queue.enqueue("mail", "scan", "scan")
    queue.dequeue(types=("scan",))
    assert (queue.extend(2), queue.progress(2, percent=1)) == ("IN_PROGRESS", "IN_PROGRESS")
    queue.perform(Purge([2], force=True))
    assert queue.update(3, queue="a") == "QUEUED"
    queue.pass_time(MINUTE_MS)
    assert (queue.machine.state.statistics, counts_of(queue)) == (None, [])
    queue.restart()
    queue.level = 3
    queue.pass_time(MINUTE_MS)
    queue.dequeue()
    queue.conclude(1)
    assert counts_of(queue, kind="mail") == [(0, 1, 0, 0)]


def test_jobs_are_handled_before_the_first_minute_of_the_history() -> None:
    """An upgraded cluster has none until then."""
    queue = Driver(LEVEL_FIRST)
    queue.enqueue("mail", "mail")
    queue.level = 3
    queue.dequeue()
    assert (queue.extend(1), queue.progress(1, percent=5)) == ("IN_PROGRESS", "IN_PROGRESS")
    assert queue.update(2, queue="other") == "QUEUED"
    queue.perform(Purge([1], force=True))
    assert queue.machine.state.statistics is None
    assert [job.id for job in queue.page().jobs] == [2]


def test_jobs_from_before_the_history_are_counted_alike_on_all_nodes() -> None:
    """Whenever a node counts them: it keeps their types in the order in which jobs of them were concluded."""
    queues = [Driver(LEVEL_FIRST), Driver(LEVEL_FIRST)]
    for at, queue in enumerate(queues):
        for name, kind in (("a", "mail"), ("b", "mail"), ("a", "scan"), ("b", "scan")):
            queue.enqueue(kind, queue=name)
        queue.dequeue(4, lease_ms=HOUR_MS, queues=("a", "b"))
        queue.level = 3
        queue.pass_time(MINUTE_MS)
        for job_id in range(1, 5):
            queue.conclude(job_id)
            if at:
                queue.restart()
    assert queues[0].machine.snapshot() == queues[1].machine.snapshot()


def test_when_concluded_jobs_are_counted_makes_no_difference(limit: Callable[..., None]) -> None:
    """A snapshot counts them, so nodes that make one at other times would differ."""
    limit(HISTORY_SERIES_MAX=2, HISTORY_SERIES_NEW_MAX=0)
    queues = [Driver(), Driver()]
    for step in range(120):
        for at, queue in enumerate(queues):
            kind = "abcde"[step % 5 if step > 60 else 0]
            [job_id] = queue.enqueue(kind)
            queue.dequeue(consumer=f"consumer {step % 7}")
            queue.pass_time(step * 20)
            if step % 11 == 5:
                queue.fail(job_id)
            else:
                queue.conclude(job_id)
            if at:
                queue.machine = StateMachine.restore(queue.machine.snapshot())
    assert queues[0].machine.snapshot() == queues[1].machine.snapshot()


# Groups of failed attempts with equal errors.


def failures_of(queue: Driver, /, **of: Any) -> list[FailureGroup]:
    """The first page of groups; `of`: see `queries.ListFailures`."""
    return page_of(queue, **of).failures


def page_of(queue: Driver, /, **of: Any) -> FailuresFound:
    """A page of groups."""
    found = queue.machine.query(ListFailures(**of))
    assert isinstance(found, FailuresFound)
    return found


def fail(queue: Driver, kind: str, error: str | None, name: str = "default", **how: Any) -> int:
    """Enqueue a job, hand it out and fail it; its id."""
    [job_id] = queue.enqueue(kind, queue=name, max_attempts=1)
    assert queue.dequeue_ids(queues=(name,)) == [job_id]
    queue.fail(job_id, error=error, **how)
    return job_id


def test_errors_that_differ_in_values_are_one_group(queue: Driver) -> None:
    """It has the newest error, and the newest jobs first."""
    ids = [fail(queue, "mail", f"Traceback\norder {number} not found") for number in range(7)]
    queue.pass_time(10)
    ids.append(fail(queue, "mail", "order 9 not found"))
    fail(queue, "scan", "order 9 not found")
    queue.pass_time(10)
    queue.redrive(ids[0])
    queue.dequeue()
    queue.fail(ids[0], error="order 5 not found", retryable=False)
    [mail, scan] = failures_of(queue)
    assert mail == FailureGroup(
        failure_id("mail", "order 1 not found"),
        "mail",
        "order 5 not found",
        9,
        9,
        START_MS,
        START_MS + 20,
        ["default"],
        [1, 8, 7, 6, 5],
    )
    assert (scan.type, scan.attempts) == ("scan", 1)
    assert failures_of(queue, kind="scan") == [scan]


def test_a_lease_that_ends_is_a_failure_without_an_error(queue: Driver) -> None:
    """Like one for which the consumer sent no text. The second one leaves the job dead."""
    queue.enqueue("mail", max_attempts=2)
    for _ in range(2):
        queue.dequeue(lease_ms=1_000)
        queue.pass_time(1_000)
    fail(queue, "mail", None)
    [group] = failures_of(queue)
    assert (group.error, group.attempts, group.dead) == ("", 3, 2)


def test_a_group_has_the_figures_of_the_queues_that_the_caller_may_access(queue: Driver) -> None:
    """Or asked for."""
    fail(queue, "mail", "broken", "a")
    fail(queue, "mail", "broken", "b")
    fail(queue, "mail", "broken", "a")
    [group] = failures_of(queue)
    assert (group.attempts, group.queues, group.jobs) == (3, ["a", "b"], [3, 1, 2])
    [within] = failures_of(queue, reach=("b*",))
    assert (within.attempts, within.queues, within.jobs) == (1, ["b"], [2])
    assert failures_of(queue, queue="b") == [within]


def test_the_most_recent_or_the_most_frequent_come_first(queue: Driver) -> None:
    """In pages."""
    for error in ("a", "b", "c", "b", "a", "b", "d"):
        fail(queue, "mail", f"{error} failed")
        queue.pass_time(1)
    for by_attempts, expected in ((False, "dbac"), (True, "ba")):
        errors = ""
        page = page_of(queue, count=1, by_attempts=by_attempts)
        while page.next is not None and len(errors) < len(expected):
            errors += page.failures[0].error[0]
            page = page_of(queue, count=1, by_attempts=by_attempts, after=page.next)
        assert (errors + page.failures[0].error[0])[: len(expected)] == expected


def test_the_least_recent_groups_are_forgotten(queue: Driver, limit: Callable[..., None]) -> None:
    """Also after a restore."""
    limit(FAILURES_MAX=2)
    for kind, error in (("a", "one"), ("b", "two"), ("a", "one"), ("a", "three"), ("c", "four")):
        fail(queue, kind, error)
        queue.restart()
    assert {(group.type, group.error) for group in failures_of(queue)} == {("a", "three"), ("c", "four")}
    fail(queue, "d", "five")
    fail(queue, "d", "six")
    assert {group.error for group in failures_of(queue)} == {"five", "six"}


def test_a_queue_with_few_groups_keeps_them(queue: Driver, limit: Callable[..., None]) -> None:
    """Those of a queue with more of them are forgotten first."""
    limit(FAILURES_MAX=100)
    fail(queue, "a", "mine")
    for number in range(110):
        queue.pass_time(100)
        fail(queue, "b", "x" * (number + 1), "other")
    groups = page_of(queue, count=200).failures
    assert len(groups) == 100
    assert "mine" in {group.error for group in groups}


@pytest.mark.parametrize(("level", "fewest"), [(12, 50), (13, 150)])
def test_each_error_of_a_burst_finds_its_group_from_level_13_on(level: int, fewest: int) -> None:
    """Before, most counted for the group of the previous error of their queue and type."""
    queue = Driver(level)
    ids = queue.enqueue(*["mail"] * 300)
    queue.dequeue(300)
    queue.perform(Fail([FailedAttempt(job_id, error=f"{'ab'[job_id % 2]} failed") for job_id in ids]))
    found = {group.error: group.attempts for group in failures_of(queue)}
    assert sum(found.values()) == 300
    assert min(found.values()) == fewest
    fail(queue, "scan", "c failed")
    assert failures_of(queue, kind="scan")[0].error == "c failed"


# The consumers: which jobs they hold, since when, and how many they finished.


DAY_MS = 86_400_000


def consumers_of(queue: Driver, reach: Reach | None = None) -> list[ConsumerState]:
    """All consumers."""
    found = queue.machine.query(ListConsumers(reach))
    assert isinstance(found, ConsumersFound)
    return found.consumers


def names_of(queue: Driver) -> list[str | None]:
    """Their names."""
    return [consumer.name for consumer in consumers_of(queue)]


def test_a_consumer_holds_jobs_until_their_leases_end(queue: Driver) -> None:
    """However they end."""
    queue.enqueue(*["mail"] * 8)
    first = queue.dequeue(2, consumer="ann")
    queue.pass_time(2_000)
    queue.dequeue(6, consumer="ann", lease_ms=3_000)
    assert consumers_of(queue) == [ConsumerState("ann", ["default"], 8, START_MS, 0, 0, START_MS + 2_000)]
    queue.conclude(first[0].id)
    queue.fail(first[1].id)
    [ann] = consumers_of(queue)
    assert (ann.in_progress, ann.since_ms, ann.concluded, ann.failed) == (6, START_MS + 2_000, 1, 1)
    queue.release(3)
    queue.cancel(4)
    queue.conclude(4)
    queue.perform(Purge([5], force=True))
    queue.end_lease(6)
    assert consumers_of(queue)[0].in_progress == 2
    queue.pass_time(3_000)
    assert consumers_of(queue) == [ConsumerState("ann", ["default"], 0, 0, 1, 4, START_MS + 2_000)]


def test_extending_a_lease_and_reporting_progress_are_signs_of_life(queue: Driver) -> None:
    """To the second."""
    queue.enqueue("mail")
    queue.dequeue(consumer="ann")
    for sign in (queue.extend, queue.progress):
        queue.pass_time(1_000)
        sign(1)
        assert consumers_of(queue)[0].seen_ms == queue.now_ms


def test_those_that_hold_a_job_for_the_longest_time_come_first(queue: Driver) -> None:
    """Then the most recent ones. Consumers without a name are counted together."""
    queue.enqueue(*["mail"] * 5)
    for consumer in ("idle", "ann", None, "bob", None):
        [job] = queue.dequeue(consumer=consumer)
        if consumer == "idle":
            queue.conclude(job.id)
        queue.pass_time(1_000)
    assert [(each.name, each.in_progress) for each in consumers_of(queue)] == [
        ("ann", 1),
        (None, 2),
        ("bob", 1),
        ("idle", 0),
    ]


def test_a_caller_sees_what_consumers_do_in_its_queues(queue: Driver) -> None:
    """And none that serve only others."""
    for name in ("a", "b", "b"):
        queue.enqueue("mail", queue=name)
    queue.dequeue(3, consumer="ann", queues=("a", "b"))
    [ann] = consumers_of(queue)
    assert (ann.queues, ann.in_progress) == (["a", "b"], 3)
    [ann] = consumers_of(queue, ("a",))
    assert (ann.queues, ann.in_progress) == (["a"], 1)
    assert consumers_of(queue, ("c",)) == []


def test_the_least_recent_consumers_are_forgotten(queue: Driver, limit: Callable[..., None]) -> None:
    """First those that hold no job. One that is forgotten may end its leases."""
    limit(CONSUMERS_MAX=2, CONSUMERS_NEW_MAX=2)
    queue.enqueue(*["mail"] * 6)
    for consumer in ("ann", "bob", "cid", "dan", "eve"):
        queue.dequeue(consumer=consumer, lease_ms=DAY_MS)
        queue.pass_time(1_000)
    assert names_of(queue) == ["ann", "bob", "cid", "dan"]
    queue.conclude(3)
    queue.conclude(4)
    queue.conclude(5)
    queue.pass_time(60_000)
    assert names_of(queue) == ["ann", "bob"]
    queue.extend(5)
    queue.fail(1)
    queue.pass_time(DAY_MS)
    queue.pass_time(DAY_MS)
    assert names_of(queue) == []


def test_jobs_from_before_a_consumer_was_known_are_not_counted() -> None:
    """The later ones are."""
    queue = Driver(LEVEL_FIRST)
    queue.enqueue(*["mail"] * 6)
    queue.dequeue(2, consumer="ann", lease_ms=DAY_MS)
    queue.dequeue(3, consumer="bob", lease_ms=DAY_MS)
    assert consumers_of(queue) == []
    queue.level = 3
    queue.pass_time(60_000)
    assert (queue.extend(3), queue.fail(3), queue.cancel(3)) == ("IN_PROGRESS", "SCHEDULED", "CANCELLED")
    assert (queue.release(4), queue.cancel(4), queue.conclude(5)) == ("QUEUED", "CANCELLED", "CONCLUDED")
    queue.conclude(1)
    queue.dequeue(consumer="ann", lease_ms=DAY_MS)
    queue.conclude(2)
    [ann] = consumers_of(queue)
    assert (ann.in_progress, ann.since_ms) == (1, queue.now_ms)
    queue.restart()
    queue.pass_time(60_000)
    assert consumers_of(queue) == [ann]


def test_reading_the_statistics_does_not_change_them() -> None:
    """Otherwise a member that was asked for them would differ from the other members."""
    read, unread = Driver(), Driver()
    for queue in (read, unread):
        queue.enqueue(*300 * ["A"])
        for job_id in queue.dequeue_ids(300):
            queue.conclude(job_id)
            if queue is read or job_id == 7:
                report_of(queue)

    assert read.machine.snapshot() == unread.machine.snapshot()


def test_a_read_does_not_change_the_sample_of_the_types_beyond_the_limit(limit):
    limit(HISTORY_SERIES_MAX=0, HISTORY_SERIES_NEW_MAX=0)
    unread, read = Driver(), Driver()
    for queue in (unread, read):
        queue.enqueue("mail", "scan", "mail")
        for job_id in queue.dequeue_ids(3):
            queue.pass_time(1_000)
            queue.conclude(job_id)
            if queue is read:
                queue.machine.query(GetFigures())
    assert unread.machine.snapshot() == read.machine.snapshot()
