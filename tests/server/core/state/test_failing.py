"""Which jobs are failing, how long they have run, and what follows for filters, groups and statistics."""

import json

import pytest

from cqueue.server.core.state.failing import failure_of, total_run_ms, tries_of
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL, V1_3
from cqueue.server.core.types.histograms import Report, cell_of
from cqueue.server.core.types.queries import Diagnose, GetFigures, ListFailures
from cqueue.server.core.types.step_errors import read_step_error
from cqueue.text.error_lines import failure_id
from tests.server.core.driver import Driver

DOWN = b'{"class":"builtins:ConnectionError","message":"down"}'
LINE = "ConnectionError: down"
MINUTE_MS = 60_000


@pytest.fixture(params=[V1_3, LEVEL])
def either(request):
    """A job that runs, at a level without and with a record of its tries."""
    queue = Driver(request.param)
    queue.enqueue("order", max_attempts=99)
    queue.dequeue()
    return queue


def report_try(queue):
    queue.settle(ops.Progress([ops.Report(1, step_errors=(ops.StepError("ask", DOWN, will_retry=True),))]))


def fail_step(queue, *other_waits):
    report_try(queue)
    queue.settle(ops.Release([ops.Held(1, waits=(ops.NewWait(("ask",), MINUTE_MS), *other_waits))]))


def fail_attempt(queue):
    queue.fail(1, error=LINE)


def run_again(queue):
    queue.pass_time(MINUTE_MS)
    assert queue.dequeue_ids(knows_step_errors=True) == [1]


def ids(queue, **which):
    return [job.id for job in queue.page(show="summary", **which).jobs]


def groups(queue):
    return queue.machine.query(ListFailures()).failures


def figures(queue):
    return Report(queue.machine.query(GetFigures(by_series=True)), queue.now_ms).totals("type")["order"]


def run_now(queue):
    return queue.settle(ops.Update([1], ops.Changes(delay_ms=0), "", ends_retries=True))


@pytest.mark.parametrize("fail", [fail_attempt, fail_step])
def test_a_job_is_failing_until_it_completes_a_step(either, fail):
    fail(either)
    run_again(either)
    either.release(1, delay_ms=5)
    run_again(either)
    either.restart()
    assert ids(either, is_failing=True, failing_with=failure_id("order", LINE), text="down") == [1]
    marks = either.machine.query(Diagnose()).failed_ranges
    either.settle(ops.Progress([ops.Report(1, steps=(("ask", b"1"),))]))
    assert ids(either, is_failing=True) == ids(either, failing_with=failure_id("order", LINE)) == []
    assert [] != marks != either.machine.query(Diagnose()).failed_ranges


def test_a_new_wait_is_progress_but_the_released_filter_still_finds_the_job(either):
    fail_attempt(either)
    run_again(either)
    either.release(1, delay_ms=5, wait_for="nap")
    assert failure_of(either.job(1)) is None
    run_again(either)
    assert failure_of(either.job(1)) is None
    assert ids(either, failure=failure_id("order", LINE)) == [1]


def test_a_move_keeps_a_job_failing_and_a_redrive_does_not(either):
    fail_attempt(either)
    either.update(1, queue="other", delay_ms=0)
    assert (ids(either, is_failing=True), tries_of(either.job(1)).failures) == ([1], 0)
    either.dequeue(queues=("other",))
    either.fail(1, error=LINE, retryable=False)
    assert (ids(either, is_failing=True), failure_of(either.job(1)).error) == ([], LINE)
    either.redrive(1)
    assert failure_of(either.job(1)) is None


def test_a_dead_letter_has_died_of_its_error_until_a_consumer_takes_it(either):
    either.set_queue(dead_letter_queue="letters")
    either.fail(1, error=LINE, retryable=False)
    assert (ids(either, is_failing=True), failure_of(either.job(1)).error) == ([], LINE)
    either.dequeue(queues=("letters",))
    assert failure_of(either.job(1)) is None


@pytest.mark.parametrize("repair", [lambda it: it.answer(1, "ask", b"1"), lambda it: it.update(1, from_step="ask")])
def test_an_operator_can_answer_or_forget_a_failing_step(either, repair):
    fail_step(either)
    repair(either)
    assert ids(either, has_failed=True, or_failing=True) == []


def test_tries_of_a_step_count_once_each_and_as_no_attempts(shop):
    shop.enqueue("order", "order", order_key="ada")
    for _ in range(5):
        run_again(shop)
        report_try(shop)
        fail_step(shop)
    [group], counted = groups(shop), figures(shop)
    assert (group.error, group.attempts, group.step_tries) == (LINE, 0, 5)
    assert (counted.failed, counted.step_tries, counted.failed_jobs) == (0, 5, 1)
    assert (shop.job(1).attempt, shop.details(1).steps["ask"].retries) == (0, 5)
    assert shop.machine.query(Diagnose()).queues[0].behind_retries == 1
    assert ids(shop, is_retrying=True) == ids(shop, failure=group.id) == ids(shop, has_failed=True) == []


def test_run_now_ends_the_backoff_of_a_step_and_no_other_wait(shop):
    approval = ops.NewWait(("approval",), 1_000)
    shop.enqueue("order")
    shop.dequeue()
    fail_step(shop, approval)
    assert run_now(shop) == "QUEUED"
    assert [wait.names for wait in shop.details(1).waits] == [("approval",)]
    shop.pass_time(1)
    shop.dequeue(knows_step_errors=True)
    report_try(shop)
    shop.settle(ops.Release([ops.Held(1, waits=(approval,))]))
    assert ids(shop, is_failing=True) == [1], "a wait that has begun earlier is no progress"
    assert run_now(shop) == "asleep"


def test_the_sum_of_runs_outlasts_the_history_or_is_marked_as_partial(either):
    for _ in range(30):
        either.pass_time(100)
        either.release(1, delay_ms=5, wait_for="nap")
        run_again(either)
    is_old, either.level = either.level < LEVEL, LEVEL
    either.pass_time(100)
    either.conclude(1)
    assert (total_run_ms(either.job(1)), tries_of(either.job(1)).is_partial) == (1_700 if is_old else 3_100, is_old)


def test_the_statistics_have_the_sum_beside_the_last_run(queue):
    queue.enqueue("order", "order", "order")
    queue.dequeue(3)
    queue.pass_time(4_000)
    queue.conclude(2)
    queue.settle(ops.Release([ops.Held(1, run_ms=1_000)]))
    queue.conclude(*queue.dequeue_ids())
    queue.conclude(3)
    queue.pass_time(MINUTE_MS)
    queue.restart()
    assert figures(queue).runs == {0: 1, cell_of(4_000): 2}
    assert figures(queue).total_runs == {cell_of(1_000): 1, cell_of(4_000): 2}


def test_a_job_that_is_given_back_unrun_has_waited_all_the_time(queue):
    queue.enqueue("order")
    queue.dequeue()
    queue.pass_time(4_000)
    queue.settle(ops.Release([ops.Held(1, is_unbegun=True)]))
    queue.conclude(*queue.dequeue_ids())
    assert (figures(queue).waits, total_run_ms(queue.job(1))) == ({cell_of(4_000): 1}, 0)


def test_a_group_of_level_12_keeps_its_jobs_and_gets_no_new_ones():
    queue = Driver(V1_3)
    for queue.level in (V1_3, LEVEL):
        for status in ("404 Not Found", "401 Unauthorized"):
            queue.enqueue("order")
            queue.fail(*queue.dequeue_ids(), error=f"Client error '{status}' for url 'http://a/b'", retryable=False)
    for name in ("failure", "failing_with"):
        assert sorted(ids(queue, **{name: group.id}) for group in groups(queue)) == [[1, 2], [3], [4]]


@pytest.mark.parametrize(
    ("error", "line", "is_poll"),
    [
        ({"class": "httpx:ReadError", "message": "reset\nsee the manual"}, "httpx.ReadError: reset", False),
        ({"class": "Retry", "name": "Retry", "attributes": {"inSeconds": 5}}, "Retry", True),
        ({"class": "a:Retry", "attributes": {"in_seconds": None}}, "a.Retry", False),
        ("$cqueue:encrypted:acme:c2VjcmV0", "error: encrypted", False),
        ("no space", "no space", False),
        ({"message": 1}, '{"message": 1}', False),
    ],
)
def test_any_json_can_be_the_error_of_a_step(error, line, is_poll):
    assert read_step_error(json.dumps(error).encode()) == (line, 0, is_poll)


def test_beyond_the_limit_of_groups_a_queue_can_lose_its_only_group(queue, limit):
    limit(FAILURES_MAX=1)
    for name in ("first", "second"):
        queue.enqueue("order", queue=name)
        queue.fail(*queue.dequeue_ids(queues=(name,)), error=LINE)
    assert [group.queues for group in groups(queue)] == [["second"]]


def test_a_step_is_failing_before_an_upgraded_cluster_has_statistics():
    queue = Driver(1)
    queue.enqueue("order")
    queue.dequeue()
    queue.level = LEVEL
    fail_step(queue)
    assert (ids(queue, is_failing=True), groups(queue)) == ([1], [])


def test_a_job_that_has_caught_the_last_error_of_its_step_is_not_failing(either):
    fail_step(either)
    run_again(either)
    either.settle(ops.Progress([ops.Report(1, step_errors=(ops.StepError("ask", DOWN),))]))
    assert ids(either, is_failing=True) == ids(either, failing_with=failure_id("order", LINE)) == []


def test_another_branch_hides_no_retry_until_the_handler_gives_that_retry_up(shop):
    shop.enqueue("order")
    since_ms = set()
    for number in (1, 2, 3):
        run_again(shop)
        shop.settle(ops.Progress([ops.Report(1, steps=((f"before {number}", b"1"),))]))
        report_try(shop)
        shop.settle(ops.Progress([ops.Report(1, steps=((f"after {number}", b"1"),))]))
        marks = shop.machine.query(Diagnose()).failed_ranges
        fail_step(shop, ops.NewWait((f"nap {number}",), 5))
        assert (ids(shop, is_failing=True), tries_of(shop.job(1)).failures) == ([1], number)
        assert marks != shop.machine.query(Diagnose()).failed_ranges
        since_ms.add(tries_of(shop.job(1)).since_ms)
    run_again(shop)
    shop.release(1, delay_ms=5, wait_for="approval")
    assert (ids(shop, is_failing=True), len(since_ms), figures(shop).suspended) == ([], 1, 1)


def test_an_attempt_that_ends_after_a_cancel_is_no_failed_try(queue):
    queue.enqueue("order")
    queue.dequeue()
    queue.cancel(1)
    fail_attempt(queue)
    assert (queue.job(1).status, tries_of(queue.job(1)).has_failed) == ("CANCELLED", False)
