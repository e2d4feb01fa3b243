"""What a job stores of its steps when the worker stops the handler, or when a request to the queue fails."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from cqueue import Cancelled, Context, Dead, Suspended, Throttled
from cqueue.client.job_fields import Step
from cqueue.worker.context import run_of
from cqueue.worker.link import NoWorker, done, made_up_job
from cqueue.worker.steps import step_times
from cqueue.worker.steps.flow import StepRules
from tests.worker.running import END_S

MESSAGE = Step("price", 7, datetime(2026, 1, 1, tzinfo=UTC), attempt=0, message_id="m1")


class Recording(NoWorker):
    """A queue that records the reports on steps. `respond` gives the response to each."""

    def __init__(self, respond=lambda _step: done(result=True)):
        super().__init__()
        self.reports, self.respond = [], respond

    def store_step(self, _row, _job, step):
        self.reports.append(step)
        return self.respond(step)

    @property
    def results(self):
        return [each.name for each in self.reports if each.result is not None]


def fail(error=None):
    raise error or ConnectionError


# -- a stop during a step


def check_here(context):
    context.check()


def check_in_a_pool(context):
    with ThreadPoolExecutor() as pool:
        pool.submit(context.check).result()


@pytest.mark.parametrize("check", [check_here, check_in_a_pool])
@pytest.mark.parametrize(("reason", "results"), [("stopping", []), ("timed_out", []), ("cancelled", ["export"])])
def test_half_of_the_work_is_not_stored_as_a_result_if_the_job_runs_again(check, reason, results):
    link = Recording()
    context = Context(link, 0, made_up_job())

    def export():
        context.stop(reason)
        with suppress(Cancelled):
            check(context)
        return "half of the rows"

    with suppress(Cancelled):
        context.step("export", export)
    assert link.results == results


def test_a_step_is_stored_although_the_stop_has_cut_another_branch_short():
    link = Recording()
    context = Context(link, 0, made_up_job())

    with ThreadPoolExecutor(1) as other_branch:

        def export():
            context.stop("stopping")
            assert isinstance(other_branch.submit(context.check).exception(), Cancelled)

        other_branch.submit(context.step, "load", int).result()
        context.step("export", export)
    assert link.results == ["load", "export"]


def test_a_handler_that_swallows_the_stop_of_a_step_does_not_conclude_its_job():
    context = Context(job=made_up_job())
    context.stop("stopping")
    with suppress(Cancelled):
        context.step("ship", int)
    with pytest.raises(Cancelled):
        run_of(context).end_steps()


def test_a_stop_at_a_step_is_no_last_attempt_because_the_job_runs_again():
    context = Context(job=made_up_job(max_attempts=1))
    context.stop("stopping")
    with suppress(Cancelled):
        context.step("ship", int)
    assert not context.is_last_attempt


def test_a_stop_during_the_finally_block_of_a_failed_try_uses_no_attempt():
    context = Context(job=made_up_job())
    run_of(context).step_rules = StepRules(tries=5)

    def handler():
        try:
            context.step("ship", fail)
        finally:
            context.stop("stopping")
            context.check()

    with pytest.raises(Cancelled):  # noqa: PT012 - as the worker calls a handler
        try:
            handler()
        finally:
            run_of(context).end_steps()


@pytest.mark.parametrize(
    ("error", "reason", "counts"), [(OSError(), None, True), (Throttled(), None, False), (OSError(), "stopping", False)]
)
def test_only_the_time_of_a_true_failure_can_make_a_task_count_as_slow(error, reason, counts):
    context = Context(job=made_up_job())

    def call():
        if reason:
            context.stop(reason)
        raise error

    with suppress(OSError, Throttled, Cancelled):
        context.step("call", call)
    assert (run_of(context).failed_step_s > 0) == counts


def test_a_branch_that_outlives_its_handler_gets_a_new_exception_at_each_step():
    """One stored exception would keep the variables of all these calls alive."""
    context = Context(job=made_up_job())
    with suppress(Suspended):
        context.wait_for("paid")
    with suppress(Suspended):
        run_of(context).end_steps()
    run_of(context).free_variables()
    with ThreadPoolExecutor() as pool:
        first, second = [pool.submit(context.step, name, int).exception() for name in ("a", "b")]
    assert (type(first), first.name, first is second) == (Suspended, "paid", False)


# -- requests


def test_parallel_results_reach_the_handler_in_the_order_in_which_the_queue_has_stored_them():
    """A slow codec lets the second request overtake the first, and each replay has the order of the queue."""
    responses, seen = {"large": Future(), "small": Future()}, []
    link = Recording(lambda step: responses[step.name])
    context = Context(link, 0, made_up_job())

    async def branch(name):
        await context.step_async(name, int)
        seen.append(name)

    async def handler():
        both = asyncio.gather(branch("large"), branch("small"))
        while len(link.reports) < 2:  # noqa: ASYNC110 - no event says so
            await asyncio.sleep(0)
        for name in ("small", "large"):
            responses[name].set_result(True)
        await both

    asyncio.run(handler())
    assert seen == ["small", "large"]


@pytest.mark.parametrize(
    "read", [lambda context: context.wait_for("price"), lambda context: context.step("price", int)]
)
def test_a_job_is_not_concluded_before_the_queue_knows_that_its_message_was_read(read):
    """The job's successor would otherwise get the message again."""
    refused = Future()
    refused.set_exception(Dead("refused"))
    context = Context(Recording(lambda _step: refused), 0, made_up_job(steps=(MESSAGE,)))
    assert read(context) == MESSAGE.value
    with pytest.raises(Dead):
        run_of(context).end_steps()


def test_the_report_of_a_slow_step_says_which_messages_were_read(monkeypatch):
    monkeypatch.setattr(step_times, "SLOW_S", 0.0)
    context = Context(job=made_up_job(steps=(MESSAGE,)))
    context.wait_for("price")
    context.step("charge", run_of(context).report_slow_steps)
    [report] = run_of(context).take_reports()
    assert ([each["name"] for each in report["running_steps"]], report["answers_read"]) == (
        ["charge"],
        [{"name": "price"}],
    )


def test_a_refund_in_a_branch_begins_although_the_context_of_its_error_is_a_cycle():
    link = Recording()
    context = Context(link, 0, made_up_job())
    run_of(context).step_rules = StepRules(tries=5)

    def branch():
        with suppress(ConnectionError):
            context.retrying(1).step("ship", fail)
        try:
            fail(KeyError())
        except KeyError as error:
            error.__context__ = error
            context.step("refund", int)

    thread = threading.Thread(target=branch, daemon=True)
    thread.start()
    thread.join(END_S)
    assert link.results == ["refund"]
