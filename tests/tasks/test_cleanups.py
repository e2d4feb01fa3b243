"""A task that another names in `on_failure` gets the job that has failed."""

from __future__ import annotations

from dataclasses import asdict
from datetime import timedelta
from decimal import Decimal

import pytest
from click.testing import CliRunner

from cqueue import App, FailedJob, JobFailed, Refused, context
from cqueue.cli import main
from cqueue.testing import LocalQueue


def test_a_cleanup_gets_the_arguments_error_and_steps_of_the_failed_job(app: App, q: LocalQueue) -> None:
    """Arguments that do not fit the task, and so have killed the job, stay plain JSON."""
    seen: list[FailedJob] = []

    @app.task
    def undo(failed: FailedJob) -> None:
        seen.append(failed)

    @app.task
    async def undo_async(failed: FailedJob) -> None:
        seen.append(failed)

    @app.task(on_failure=undo, final=LookupError)
    def order(price: Decimal) -> None:
        context().step("charge", str, price)
        raise LookupError("out of stock")

    dead, cancelled = order.enqueue(Decimal(7)), order.using(on_failure=undo_async).enqueue(Decimal(8))
    cancelled.cancel()
    unfit = q.enqueue({"price": "much"}, type="order", on_failure="undo")
    app.worker().run(until_empty=True)

    first, second, third = sorted(seen, key=lambda failed: failed.id)
    assert (first.id, first.status, first.arguments, first.steps) == (dead.id, "DEAD", {"price": 7}, {"charge": "7"})
    assert (first.error or "").rstrip().endswith("LookupError: out of stock")
    assert second == FailedJob(cancelled.id, "order", "CANCELLED", {"price": Decimal(8)})
    assert (third.id, third.arguments) == (unfit.id, {"price": "much"})


def test_a_cleanup_finds_the_records_of_the_worker_only_by_name(app: App) -> None:
    """A clean-up that undoes each step knows only the steps of its task. They still pass as plain JSON."""
    seen: list[FailedJob] = []

    @app.task
    def report(steps, failed: FailedJob) -> None: ...

    @app.task
    def undo(failed: FailedJob) -> None:
        context().step("audit", lambda: failed.steps)
        report.enqueue(failed.steps, failed)
        seen.append(failed)

    @app.task(on_failure=undo, max_attempts=1)
    def order() -> None:
        context().patched("vat")
        context().step("charge", str, 7)
        try:
            context().step("ship", int, "nowhere")
        except ValueError:
            context().step("alert", str, 8)
            raise

    order.enqueue()
    app.worker().run(until_empty=True)

    [failed] = seen
    assert failed.steps == asdict(failed)["steps"] == {"charge": "7", "alert": "8"}
    assert [name in failed.steps for name in ("ship#handled", "vat#patched", "ship")] == [True, True, False]
    assert [failed.steps.get(name, 0) for name in ("ship#handled", "charge", "ship")] == [None, "7", 0]
    assert failed.steps["vat#patched"]["required"]


def test_a_task_that_cannot_be_a_cleanup_is_refused_at_once(app: App, wording) -> None:
    """The mistake would otherwise show only when a job has failed."""

    @app.task(cost=9)
    def patient(failed: FailedJob) -> None: ...

    @app.task
    def blind() -> None: ...

    for cleanup in (patient, blind, print):
        with pytest.raises(TypeError) as raised:
            app.task(on_failure=cleanup)
        assert str(raised.value) == wording


def test_a_cleanup_has_the_retries_of_its_task(app: App, q: LocalQueue) -> None:
    """A call that names another clean-up does not keep them."""

    @app.task(max_attempts=30, backoff={"seconds": timedelta(hours=1), "jitter": 0})
    def refund(failed: FailedJob) -> None:
        raise ConnectionError(failed.id)

    order = app.task(name="order", on_failure=refund)(lambda: None)
    ids = [each.enqueue().cancel().cleanup_id for each in (order, order.using(on_failure="other"))]
    q.run_due(app)
    q.advance(1_800)
    assert [(job.status, job.max_attempts) for job in map(q.get, ids)] == [("SCHEDULED", 30), ("QUEUED", 20)]


def test_changes_by_filter_leave_cleanups_alone_and_say_what_they_skip(q: LocalQueue, wording) -> None:
    """A second cancel does not reach the clean-up of the first, and a filter cannot be forced."""
    order = q.enqueue(type="order", on_failure="undo")
    assert [q.cancel_where(queue="default").matched for _ in range(2)] == [1, 0]
    cleanup = q.dequeue()
    assert cleanup is not None
    assert (cleanup.cleanup_of, q.get(order).cleanup_id) == (order.id, cleanup.id)
    q.conclude(cleanup)

    assert q.redrive_where(status="CANCELLED").refused == {"cleanup_begun": 1}
    assert CliRunner().invoke(main, ["redrive", "--queue", "default", "--force"]).output.splitlines()[-1] == wording
    with pytest.raises(Refused) as raised:
        q.redrive(order)
    assert (raised.value.code, str(raised.value)) == ("cleanup_begun", wording)
    assert q.redrive(order, force=True).status == "QUEUED"


def test_a_task_with_a_cleanup_does_not_go_on_in_the_dead_letter_queue(app: App, q: LocalQueue, wording) -> None:
    """It would ship an order that its clean-up refunds."""
    calls: list[int] = []

    @app.task(on_failure="undo", final=LookupError)
    def order() -> None:
        calls.append(1)
        raise LookupError("out of stock")

    q.configure_queue("default", dead_letter_queue="failed")
    handle = order.enqueue()
    for queue in ("default", "failed"):
        app.worker(queues=[queue]).run(until_empty=True)
    assert (calls, handle.status()) == ([1], "DEAD")
    assert handle.job().errors[-1].error == wording


def test_a_job_with_a_cleanup_has_a_result_only_if_it_is_redriven(q: LocalQueue, wording) -> None:
    q.configure_queue("default", dead_letter_queue="failed", max_attempts=1)
    reported, redriven = q.enqueue_many([{"type": "order", "on_failure": "undo"}] * 2)
    for job in q.dequeue_many(2):
        q.fail(job, error="out of stock")
    q.conclude(q.dequeue(queue="failed"), result="reported")
    with pytest.raises(JobFailed) as raised:
        q.result(reported)
    assert str(raised.value) == wording
    q.redrive(redriven)
    q.conclude(q.dequeue(types=["order"]), result="shipped")
    assert q.result(redriven) == "shipped"
