"""Consumers can report how long their handlers ran, for the statistics."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST, V0_6, fingerprint, level_of
from cqueue.server.core.types.histograms import Figures, add_time
from cqueue.server.core.types.operations import Conclude, Conclusion, Fail, FailedAttempt
from tests.server.core.driver import Driver


def held_for_a_second(level: int = LEVEL) -> Driver:
    """A queue whose job 1 has waited for 2 seconds, and was handed out a second ago."""
    queue = Driver(level)
    queue.enqueue("mail")
    queue.pass_time(2_000)
    queue.dequeue()
    queue.pass_time(1_000)
    return queue


def counted(queue: Driver) -> Figures:
    """The figures of the current minute."""
    statistics = queue.machine.state.statistics
    assert statistics is not None
    statistics.count()
    assert statistics.runs_ms == {}
    return statistics.history.now("default", "mail")


@pytest.mark.parametrize("token", [1, None])
@pytest.mark.parametrize(
    ("level", "reported_ms", "run_ms"),
    [(LEVEL, 50, 50), (LEVEL, 9_000, 1_000), (LEVEL, None, 1_000), (V0_6, 50, 1_000)],
)
def test_what_a_job_did_not_run_counts_as_waiting(
    token: int | None, level: int, reported_ms: int | None, run_ms: int
) -> None:
    """A job cannot have run for longer than it was held. Lower feature levels ignore the reported time."""
    queue, expected = held_for_a_second(level), Figures()
    add_time(expected.waits, 3_000 - run_ms, 1)
    add_time(expected.runs, run_ms, 1)

    queue.settle(Conclude([Conclusion(1, token, run_ms=reported_ms)]))

    assert (counted(queue).waits, counted(queue).runs) == (expected.waits, expected.runs)


def test_a_failed_attempt_has_waited_until_its_handler_began() -> None:
    """Run times are those of concluded jobs only."""
    queue, expected = held_for_a_second(), Figures()
    add_time(expected.waits, 2_950, 1)

    queue.fail(1, run_ms=50)

    assert (counted(queue).waits, counted(queue).runs) == (expected.waits, expected.runs)


def test_a_report_is_the_same_request_with_and_without_its_run_time() -> None:
    """So it needs no feature level, and a worker can repeat it without the field at an older node."""
    timed = Conclude([Conclusion(1, 1, run_ms=5)]), Fail([FailedAttempt(1, 1, run_ms=5)])
    plain = Conclude([Conclusion(1, 1)]), Fail([FailedAttempt(1, 1)])

    assert list(map(fingerprint, timed)) == list(map(fingerprint, plain))
    assert list(map(level_of, timed)) == [LEVEL_FIRST, LEVEL_FIRST]


def test_the_metrics_get_the_run_times_of_the_last_entry() -> None:
    """That holds also in the first minute of a cluster, which has no statistics yet."""
    queue = held_for_a_second(LEVEL_FIRST)
    queue.level = LEVEL

    queue.settle(Conclude([Conclusion(1, run_ms=50)]))
    of_entry = queue.machine.state.ran_now
    queue.pass_time(0)

    assert (of_entry, queue.machine.state.ran_now) == ({1: 50}, {})
