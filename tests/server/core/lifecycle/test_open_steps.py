"""A job knows how long its steps ran, which of them are running, and in which its last attempt has failed."""

import pytest

from cqueue.server.core.state.failing import failed_steps, running_steps
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V1_4
from tests.server.core.driver import Driver

FAILED_BILL = {"step_errors": (ops.StepError("bill", None),), "step_times": (("bill", 300),)}


def report(queue, **fields):
    assert queue.settle(ops.Progress([ops.Report(1, **fields)])) == "IN_PROGRESS"


def running_and_failed(queue):
    return [[step.name for step in find(queue.job(1))] for find in (running_steps, failed_steps)]


@pytest.fixture
def leased(queue):
    queue.enqueue("export")
    queue.dequeue()
    queue.pass_time(3_000)
    report(queue, running_steps=(("fetch", 2_000),))
    return queue


def test_a_step_runs_from_its_reported_start_until_its_result_even_if_a_late_report_follows(leased):
    assert [step.started_ms for step in running_steps(leased.job(1))] == [leased.now_ms - 2_000]
    report(leased, steps=(("fetch", b"1"),), step_times=(("fetch", 2_500),))
    report(leased, running_steps=(("fetch", 2_000),))
    assert running_and_failed(leased) == [[], []]
    assert leased.details(1).steps["fetch"].run_ms == 2_500


def test_the_failed_step_is_named_until_the_job_makes_progress(leased):
    report(leased, **FAILED_BILL)
    leased.fail(1, retry_in_ms=0)
    assert running_and_failed(leased) == [[], ["bill"]]
    leased.dequeue()
    report(leased, percent=1)
    assert running_and_failed(leased) == [[], ["bill"]]
    report(leased, steps=(("bill", b"1"),))
    assert running_and_failed(leased) == [[], []]


def test_a_lost_lease_is_blamed_on_the_running_step_but_a_later_failure_is_not(leased):
    leased.end_lease(1)
    assert running_and_failed(leased) == [[], ["fetch"]]
    leased.dequeue()
    leased.fail(1, retryable=False)
    assert running_and_failed(leased) == [[], []]


def test_a_released_job_has_neither_a_running_nor_a_failed_step(leased):
    leased.release(1)
    leased.dequeue()
    assert running_and_failed(leased) == [[], []]


def test_ten_steps_are_kept_and_a_failed_step_is_among_them(leased):
    report(leased, running_steps=tuple((f"page {number}", 2_000) for number in range(30)))
    assert len(running_steps(leased.job(1))) == 10
    report(leased, **FAILED_BILL)
    leased.fail(1, retryable=False)
    assert running_and_failed(leased) == [[], ["bill"]]


def test_feature_level_13_ignores_the_times():
    queue = Driver(V1_4)
    queue.enqueue("export")
    queue.dequeue()
    report(queue, steps=(("fetch", b"1"),), step_times=(("fetch", 9),), running_steps=(("bill", 9),))
    assert (queue.details(1).steps["fetch"].run_ms, queue.details(1).tries) == (None, None)


def test_a_step_that_is_retried_blames_no_other_step_of_the_running_attempt(leased):
    report(leased, step_errors=(ops.StepError("bill", b'"down"', will_retry=True),))
    assert running_and_failed(leased) == [["fetch"], []]
