"""The finding of `cqueue check` for each pair of the code that has run a job, and the code that is to continue it."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass

import pytest

from cqueue import App, Dead, Retry, Worker, context, testing
from cqueue.worker.checking import check
from cqueue.worker.checking.accepted import Accepted
from cqueue.worker.checking.findings import Finding, Report
from cqueue.worker.link import made_up_job
from tests.cli.running import at
from tests.cli.workers.checked_code import app_of, give_up, step

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("still_clock")]


@pytest.fixture
def findings_of(q, module):
    """A function that checks code, and returns the kind and the text of each finding."""

    def check_code(code, *words):
        vars(module)["app"] = code if isinstance(code, App | Worker) else app_of(code)
        said = at(q, "check", "checked_shop:app", "--json", *words)
        return [(each["kind"], each["text"]) for each in said.values]

    return check_code


def wait(name="paid", seconds=None):
    return context().wait_for(name, seconds)


def throw(error):
    raise error


def declined(name="charge"):
    with suppress(KeyError):
        context().retrying(1).step(name, throw, KeyError("card"))


def parts(count=1):
    return context().gather("parts", [{"type": "part", "payload": {"number": at}} for at in range(count)])


def charged():
    step("charge")
    wait()


def twice_the_same_name():
    step("charge")
    with suppress(Dead):
        step("charge")


async def late_branch():
    async def charge():
        await asyncio.sleep(0.03)
        await context().step_async("charge", str)

    await asyncio.gather(context().wait_for_async("paid"), charge())


async def no_second_branch():
    await asyncio.gather(context().wait_for_async("paid"))


async def cancelled_branch():
    branch = asyncio.create_task(asyncio.Event().wait())
    await context().step_async("charge", str)
    branch.cancel()
    await asyncio.wait([branch])


async def review_after_a_cancelled_branch():
    await cancelled_branch()
    await context().wait_for_async("review", 0)
    throw(ConnectionError())


async def review_after_an_ended_branch():
    await asyncio.gather(context().step_async("charge", str), asyncio.sleep(0))
    await context().wait_for_async("review", 0)


def optional(*names):
    context().optional(*names)


CASES = {
    "an added step": (charged, lambda: [step("fraud"), charged()]),
    "an added optional step": (charged, lambda: [optional("fraud"), step("fraud"), charged()]),
    "an added optional wait": (charged, lambda: [optional("fraud"), wait("fraud"), charged()]),
    "an added optional gather": (charged, lambda: [optional("parts"), parts(), charged()]),
    "a removed step": (charged, wait),
    "a removed optional step": (charged, lambda: [optional("charge"), wait()]),
    "a removed wait": (charged, lambda: step("charge")),
    "a removed optional wait": (charged, lambda: [optional("paid"), step("charge"), step("ship")]),
    "an early return after the last step": (lambda: [step("charge"), 1 / 0], lambda: None),
    "more children": (lambda: [step("charge"), wait()], lambda: [step("charge"), parts(), wait()]),
    "a caught mistake": (charged, twice_the_same_name),
    "a death after the stored work": (lambda: [step("charge"), 1 / 0], lambda: [step("charge"), give_up()]),
    "an old bug": (lambda: [step("charge"), {}["typo"]], lambda: [step("charge"), {}["typo"]]),
    "a retry after the stored work": (lambda: [step("charge"), 1 / 0], lambda: [step("charge"), throw(Retry())]),
    "a failed step that is no longer caught": (
        lambda: [declined(), step("mail"), wait()],
        lambda: context().step("charge", int),
    ),
    "a removed failed step": (lambda: [declined(), wait()], lambda: [step("new"), wait()]),
    "a removed sleep before the wait": (lambda: [wait("night", 0), wait()], wait),
    "a removed sleep at the end": (lambda: [step("charge"), wait("night", 0), 1 / 0], lambda: step("charge")),
    "a removed step before a passed wait": (
        lambda: [step("old"), wait("night", 0), wait("review", 0), 1 / 0],
        lambda: [wait("review", 0), step("new")],
    ),
    "a retry before the stored work": (charged, lambda: throw(Retry())),
    "a removed sleep before a passed wait at the end": (
        lambda: [wait("night", 0), wait("review", 0), 1 / 0],
        lambda: wait("review", 0),
    ),
    "a removed review that has timed out before a step": (
        lambda: [wait("review", 0), step("log"), 1 / 0],
        lambda: step("log"),
    ),
    "a removed review after a cancelled branch": (review_after_a_cancelled_branch, cancelled_branch),
    "a removed sleep before an ended branch": (
        lambda: [wait("night", 0), step("charge"), wait("review", 0), 1 / 0],
        review_after_an_ended_branch,
    ),
    "a branch that never comes": (charged, no_second_branch),
    "a branch that comes late": (charged, late_branch),
}


@pytest.mark.parametrize("case", CASES)
def test_the_finding_for_changed_code(q, findings_of, case, wording):
    before, after = CASES[case]
    q.enqueue(type="order", backoff={"seconds": 3_600})
    q.run_due(app_of(before))
    assert (findings_of(after) or "no finding") == wording


@pytest.mark.parametrize(("has_answer", "kind"), [(True, "changed_steps"), (False, "harmless")])
@pytest.mark.parametrize("has_branch", [False, True])
def test_a_removed_earlier_wait_fails_the_check_only_if_it_has_an_answer(q, findings_of, has_branch, has_answer, kind):
    def waiting_for(*names):
        async def order():
            if has_branch:
                await cancelled_branch()
            for name in names:
                await context().wait_for_async(name, 60)

        return app_of(order)

    before = waiting_for("review", "legal")
    q.enqueue(type="order")
    q.run_due(before)
    if has_answer:
        q.answer(1, "review", False)
    else:
        q.advance(61)
    q.run_due(before)
    q.answer(1, "legal", True)
    assert [found for found, _ in findings_of(waiting_for("legal"))] == [kind]


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_child_whose_result_has_another_type_harms_its_parent_but_a_failed_child_does_not(q, findings_of, has_failed):
    def text() -> str:
        return give_up() if has_failed else "text"

    def number() -> int:
        return 1

    def app_with(function):
        app = App()
        part = app.task(name="part")(function)
        app.task(name="order")(lambda: [context().gather("parts", [part.call(), part.call()]), wait()])
        return app

    q.enqueue(type="order")
    q.run_due(app_with(text))
    assert [kind for kind, _ in findings_of(app_with(number), "--include-dead")] == ["harmed"] * (not has_failed)


@pytest.mark.parametrize(
    ("code", "count"),
    [(lambda: step("pay"), 1), (lambda: [optional("charge"), step("pay")], 0), (lambda: None, 0)],
)
def test_a_result_entered_by_hand_matters_only_before_a_new_step(q, findings_of, code, count):
    q.enqueue(type="order", backoff={"seconds": 3_600})
    q.run_due(app_of(lambda: context().step("charge", throw, KeyError())))
    q.answer(1, "charge", "R-1")
    assert len(findings_of(code)) == count


def test_a_return_before_the_first_step_is_found_while_that_step_fails(q, findings_of):
    q.enqueue(type="order", backoff={"seconds": 3_600})
    q.run_due(app_of(lambda: context().step("charge", throw, OSError())))
    assert [kind for kind, _ in findings_of(lambda: None)] == ["harmed"]


def test_a_job_without_stored_work_is_not_run_but_its_arguments_are_read(q, findings_of, wording):
    calls = []
    q.enqueue({"cents": "many"}, type="order", backoff={"seconds": 3_600})
    q.run_due(app_of(lambda cents: throw(KeyError(cents))))
    q.enqueue({"cents": 1}, type="order", delay_seconds=60)

    def order(cents: int) -> None:
        calls.append(cents)

    assert (findings_of(order), calls) == (wording, [])


@dataclass
class Plan:
    cents: int


def test_a_lost_field_of_the_arguments_is_found_with_and_without_stored_work(q, module):
    def order(plan: Plan) -> None:
        wait()

    q.enqueue({"plan": {"cents": 1, "discount": 2}}, type="order")
    q.run_due(app_of(order))
    q.enqueue({"plan": {"cents": 1, "discount": 2}}, type="order")
    vars(module)["app"] = app_of(order)
    assert [(each["kind"], each["jobs"]) for each in at(q, "check", "checked_shop:app", "--json").values] == [
        ("unclaimed", 2)
    ]


def test_a_task_that_now_runs_in_batches_skips_the_stored_steps(q, findings_of, wording):
    q.enqueue({"cents": 1}, type="order")
    q.run_due(app_of(lambda cents: [cents, charged()]))
    app = App()
    app.task(name="order", batch=10)(lambda cents: cents)
    assert findings_of(app) == wording


def test_a_handler_for_all_types_is_checked_and_handles_each_cleanup(q, findings_of):
    q.enqueue(type="order", on_failure="undo")
    q.run_due(app_of(charged))
    for name, count in (("charge", 0), ("pay", 1)):
        worker = Worker(q.address)
        worker.job()(lambda _job, own, name=name: [own.step(name, str), own.wait_for("paid")])
        assert len(findings_of(worker)) == count


def test_a_dead_letter_whose_work_was_undone_is_not_checked_and_does_not_blind_the_check(q, module):
    q.configure_queue("default", dead_letter_queue="failed")
    q.enqueue(type="order", on_failure="part")
    vars(module)["app"] = app_of(lambda: [step("charge"), give_up()])
    q.run_due(vars(module)["app"])
    said = at(q, "check", "checked_shop:app", "--json")
    assert (said.exit_code, [each["kind"] for each in said.values]) == (0, ["unchecked"])


def test_a_job_whose_dependency_is_not_saved_is_not_checked(q, tmp_path):
    def order():
        step("charge")
        context().parents()
        wait()

    q.enqueue({"number": 1}, type="part")
    q.enqueue(type="order", depends_on=[1])
    q.run_due(app_of(order))
    file = tmp_path / "order.json"
    file.write_text(json.dumps(at(q, "show", 2, "--json").values[0]))
    [finding] = testing.check(app_of(order), file)
    assert "LookupError" in finding
    assert "checked" in finding


def test_more_jobs_than_the_check_holds_are_all_checked(q, module, monkeypatch):
    monkeypatch.setattr(check, "HELD_MAX", 2)
    q.enqueue_many([{"type": "order"}] * 7)
    q.run_due(app_of(charged))
    vars(module)["app"] = app_of(lambda: step("pay"))
    assert [each["jobs"] for each in at(q, "check", "checked_shop:app", "--json").values] == [7]


def test_a_group_names_its_oldest_job_and_the_steps_of_the_others(wording):
    report = Report(Accepted())
    for job_id in (5, 3, 4):
        name = f"charge {job_id}"
        report.add(made_up_job(id=job_id, type="order"), Finding("changed_steps", f"stored {name}", (name,)))
    assert list(map(str, report.groups())) == wording


@pytest.mark.parametrize("names", [{"added": "fraud"}, {"removed": "fraud"}])
def test_a_string_is_no_list_of_accepted_names(names):
    with pytest.raises(TypeError):
        Accepted(**names)


def test_a_pattern_without_a_colon_names_waits_and_no_type():
    accepted = Accepted(added=["order*"])
    assert (accepted.keeps_deadline("order", "paid"), accepted.keeps_deadline("mail", "order 1")) == (False, True)
