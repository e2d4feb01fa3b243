"""The rules of `Context` that need no queue: stopping, reports, output, and the options that a job lacks."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from datetime import UTC, datetime

import msgspec
import pytest

from cqueue import Cancelled, Context, Parked
from cqueue.client.job_fields import Step
from cqueue.worker import unsent_output
from cqueue.worker.context import is_async, run_of
from cqueue.worker.link import made_up_job
from cqueue.worker.plan import Entry
from cqueue.worker.steps.flow import Safeguards
from cqueue.worker.unsent_output import UnsentOutput

NOW = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    "report",
    [
        lambda context: context.progress(5),
        lambda context: context.write("text"),
        lambda context: context.step("a", int),
    ],
    ids=["progress", "write", "step"],
)
def test_a_handler_that_must_stop_learns_so_when_it_reports(report):
    context = Context()
    context.stop("cancelled")
    with pytest.raises(Cancelled):
        report(context)
    assert (run_of(context).take_reports(), context.cancelled.is_set()) == ([], True)


def test_only_a_lost_lease_replaces_the_reason_to_stop():
    context = Context()
    found = [(context.stop(reason), context.reason) for reason in ("stopping", "cancelled", "lease_lost")]
    assert found == [(True, "stopping"), (False, "stopping"), (False, "lease_lost")]


def test_a_doubt_that_the_handler_has_seen_stays():
    context = Context()
    run_of(context).doubt_lease(is_in_doubt=True)
    assert context.lease_lost
    run_of(context).doubt_lease(is_in_doubt=False)
    assert (context.cancelled.is_set(), context.lease_lost, context.stop("stopping")) == (True, True, False)


def test_the_event_is_set_while_the_lease_is_in_doubt_and_stays_set_if_the_handler_sets_it():
    context = Context()
    event = context.cancelled
    run_of(context).doubt_lease(is_in_doubt=True)
    run_of(context).doubt_lease(is_in_doubt=False)
    assert not event.is_set()
    event.set()
    assert (event.is_set(), event.wait(), context.reason) == (True, True, None)


def test_an_empty_line_and_an_empty_progress_are_reported():
    context = Context()
    context.log("")
    context.progress()
    assert run_of(context).take_reports() == [{}, {"log": [""]}]


def parts_of(output):
    """The step and the chunks of each part of each report."""
    reports = msgspec.json.decode(msgspec.json.encode(output.take()))
    return [[(part.get("step", ""), part["chunks"]) for part in each.get("output", [])] for each in reports]


def test_output_belongs_to_its_step_and_follows_that_of_the_replayed_steps():
    context = Context(job=made_up_job(steps=(Step("stored", 1, NOW, attempt=1, with_errors=True),)))
    context.step("stored", int)
    context.step("new", lambda: [context.write("a"), context.write("b", step="new"), context.write("c", step="")])
    context.write("d")
    assert parts_of(run_of(context).unsent_output) == [[("stored", []), ("new", ["a", "b"]), ("", ["c", "d"])]]


@pytest.mark.parametrize("has_steps", [False, True])
def test_output_for_a_step_that_does_not_run_is_refused(has_steps):
    context = Context()
    if has_steps:
        context.step("over", int)
    with pytest.raises(ValueError, match=r"^step"):
        context.write("late", step="over")


def test_output_is_divided_into_reports_and_cut_at_its_limit(monkeypatch):
    """Only the first chunk after each `take` plans a request, and the cut skips a number."""
    monkeypatch.setattr(unsent_output, "REPORT_BYTES", 25)
    monkeypatch.setattr(unsent_output, "WRITTEN_BYTES_MAX", 35)
    output = UnsentOutput()
    is_planning = [output.add(b"12345678", "", []) is not None for _ in range(6)]
    reports = output.take()
    assert is_planning == [True] + [False] * 5
    assert [(each["output_number"], len(each.get("output", [{}])[0].get("chunks", ()))) for each in reports] == [
        (1, 2),
        (2, 1),
        (4, 0),
    ]
    assert (output.add(b"1", "", []), output.take()) == (None, [])


def test_output_after_the_end_of_the_attempt_is_dropped():
    output = UnsentOutput()
    output.close()
    assert (output.add(b"1", "", []), output.is_pending) == (None, False)


def test_output_is_pending_until_its_request_has_ended():
    async def send():
        output = UnsentOutput()
        output.add(b"1", "", [])
        async with output.sending:
            output.take()
            assert output.is_pending
        assert not output.is_pending

    asyncio.run(send())


def test_an_attempt_is_the_last_without_a_job_or_if_a_framework_forbids_retries():
    context = Context(job=made_up_job())
    assert (Context().is_last_attempt, context.is_last_attempt) == (True, False)
    run_of(context).forbid_retries()
    assert (context.is_last_attempt, run_of(context).has_attempts_left) == (True, True)


@pytest.mark.parametrize(
    ("defaults", "fields", "is_stored"),
    [
        ({"max_attempts": 9}, {}, True),
        ({"max_attempts": 9}, {"own_values": ("max_attempts",)}, False),
        ({"max_attempts": 5}, {}, False),
        ({"on_failure": "undo"}, {}, True),
        ({"on_failure": "undo"}, {"cleanup_of": 7}, False),
        ({"on_failure": "undo"}, {"dead_letter_source": "orders"}, False),
    ],
)
def test_a_job_takes_only_the_options_that_it_lacks_unless_it_is_a_dead_letter(defaults, fields, is_stored):
    assert isinstance(run_of(Context(job=made_up_job(**fields))).request_defaults(defaults), Future) == is_stored


@pytest.mark.parametrize(("reason", "is_parked"), [(None, True), ("stopping", True), ("timed_out", False)])
def test_a_bug_parks_a_job_unless_the_attempt_has_ended_for_another_reason(reason, is_parked, caplog):
    context = Context(job=made_up_job(max_attempts=1, steps=(Step("charge", 1, NOW, attempt=1),)))
    run_of(context).safeguards, context.reason = Safeguards(bugs=True), reason
    assert isinstance(run_of(context).parked_for_bug(KeyError("typo")), Parked) == is_parked
    assert [each.exc_info[0] for each in caplog.records if each.levelname == "ERROR"] == [KeyError] * is_parked


def test_an_async_handler_without_steps_cannot_conclude_a_job_that_has_a_marker():
    marker = Step("review#patched", {"required": True}, NOW, attempt=1)
    with pytest.raises(Parked):
        asyncio.run(run_of(Context(job=made_up_job(steps=(marker,)))).end_steps_async())


def test_a_handler_that_is_always_interrupted_can_be_forced_without_a_time_limit():
    entries = [Entry(print, is_async=False, timeout_s=None, interrupt=interrupt) for interrupt in (True, "always")]
    assert [entry.can_be_forced for entry in entries] == [False, True]


def test_an_object_whose_call_is_async_is_an_async_handler():
    class Handler:
        async def __call__(self, _job, _context):
            pass

    assert (is_async(Handler()), is_async(print)) == (True, False)
