"""`cqueue check` and `testing.check` say what new code would do with the unfinished jobs, and change nothing."""
# ruff: noqa: ARG005 - a task needs the parameters that its jobs name

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

import pytest

from cqueue import App, context, testing
from cqueue.testing import LocalQueue
from cqueue.worker.checking import check
from tests.cli.running import Said, at
from tests.cli.workers.checked_code import app_of, done, give_up, step

# Each worker starts a process that keeps its leases, which adds up to too much time for `make test`.
pytestmark = pytest.mark.usefixtures("still_clock", "subprocesses")


def released(cents: int) -> None:
    step("charge")
    context().gather("parts", [{"type": "part", "payload": {"number": 1}}])
    context().wait_for("paid")
    step("ship")


@pytest.fixture
def checked(q: LocalQueue, module: ModuleType) -> Iterator:
    """Two orders of `released` wait, and a third has not begun. Yields a function that checks other code."""
    for _ in range(2):  # one after the other, so that their children always get the same ids
        q.enqueue({"cents": 1}, type="order")
        q.run_due(app_of(released))
    q.enqueue({"cents": 1}, type="order")

    def check_code(order, *words: object) -> Said:
        vars(module)["app"] = order if isinstance(order, App) else app_of(order)
        return at(q, "check", "checked_shop:app", *words)

    done.clear()
    before = list(q.iter_jobs())
    yield check_code
    assert (done, list(q.iter_jobs())) == ([], before)


def patched(cents: int) -> None:
    step("charge")
    if context().patched("review"):
        step("review")
    context().gather("parts", [{"type": "part", "payload": {"number": 1}}])
    context().wait_for("paid")


async def asynchronous(cents: int) -> None:
    await context().step_async("charge", str)
    await context().gather_async("parts", [{"type": "part", "payload": {"number": 1}}])
    await context().wait_for_async("paid")


@pytest.mark.parametrize("order", [released, patched, asynchronous])
def test_code_that_can_continue_all_jobs_passes(checked, order) -> None:
    said = checked(order)
    assert (said.exit_code, said.stdout) == (0, "")


def gather(number: int = 1) -> None:
    context().gather("parts", [{"type": "part", "payload": {"number": number}}])


CHANGES = {
    "retyped": lambda cents: step("charge", int),
    "other children": lambda cents: [step("charge"), gather(2)],
    "other type of child": lambda cents: [step("charge"), context().gather("parts", [{"type": "piece"}])],
    "new parameter": lambda cents, currency: None,
    "dies": lambda cents: give_up(),
    "fails": lambda cents: 1 / 0,
    "renamed": lambda cents: step("pay"),
    "renamed wait": lambda cents: [step("charge"), gather(), context().wait_for("transfer")],
    "removed wait": lambda cents: [step("charge"), gather()],
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_that_may_harm_a_job_fails_the_check(checked, change: str, wording) -> None:
    said = checked(CHANGES[change])
    assert (said.stdout, said.stderr) == wording
    assert said.exit_code == 1


def test_an_unknown_type_fails_the_check_unless_it_is_left_out(checked) -> None:
    app = App()
    app.task(name="other")(lambda: None)
    said = checked(app, "--json")
    assert (said.exit_code, [(each["kind"], each["jobs"]) for each in said.values]) == (1, [("harmed", 3)])
    assert checked(app, "--type", "other").exit_code == 0


def test_a_renamed_cleanup_and_a_moved_task_fail_the_check(q: LocalQueue, module: ModuleType) -> None:
    """Unless the types or the queues of this code are named, because other programs may run the rest."""
    vars(module)["app"] = app_of(released)
    q.enqueue({"cents": 1}, type="order", on_failure="refund")
    q.enqueue({"cents": 1}, type="order", queue="old")
    q.enqueue(type="foreign", queue="old")
    for words, harmed in (((), [1, 2, 0]), (("--type", "order"), [2]), (("--queue", "default"), [1])):
        assert [each["job_id"] for each in at(q, "check", "checked_shop:app", "--json", *words).values] == harmed


@pytest.mark.parametrize("failure", ["moved", "dead", "done by hand"])
def test_a_failed_job_that_would_be_charged_again_fails_the_check(
    q: LocalQueue, module: ModuleType, failure: str
) -> None:
    if failure == "moved":
        q.configure_queue("default", dead_letter_queue="failed")
    q.enqueue({"cents": 1}, type="order")
    q.run_due(app_of(lambda cents: [failure == "done by hand" or step("charge"), give_up()]))
    if failure == "done by hand":
        q.answer(1, "charge", "R-1")
        q.redrive(1)
    flags = ["--include-dead"] * (failure == "dead")
    for name, exit_code in (("charge", 0), ("pay", 1)):
        vars(module)["app"] = app_of(lambda cents: [step(name), step("ship")])  # noqa: B023 - it is called in the loop
        assert at(q, "check", "checked_shop:app", *flags).exit_code == exit_code


def test_unchanged_code_passes_for_a_job_that_has_handled_a_failure(q: LocalQueue, module: ModuleType) -> None:
    """Its failed step comes before the stored step `alert`, and runs again."""

    def order(cents: int) -> None:
        try:
            context().step("ship", lambda: 1 / 0)
        except ZeroDivisionError:
            step("alert")
            raise

    vars(module)["app"] = app_of(order)
    q.enqueue({"cents": 1}, type="order", max_attempts=1)
    q.run_due(app_of(order))
    assert q.redrive_where(queue="default", skip_handled=True).refused == {"handled": 1}
    assert at(q, "check", "checked_shop:app", "--include-dead").exit_code == 0


def test_the_lifespan_and_the_middleware_run_and_calls_outside_of_steps_are_dropped(checked) -> None:
    events = []
    app = app_of(lambda cents: [app.tasks["part"].enqueue(7), step("charge"), gather(), context().wait_for("paid")])

    @app.lifespan
    async def pool():
        events.append("open")
        yield
        events.append("close")

    @app.middleware
    def around(_job, _context):
        events.append("job")
        yield
        events.append("commit")

    assert (checked(app).exit_code, events) == (0, ["open", "job", "job", "close"])


def test_a_single_job_that_is_not_replayed_fails_only_a_strict_check(q: LocalQueue, checked) -> None:
    app = app_of(released)
    first = min(job.id for job in q.iter_jobs(status="SCHEDULED"))

    @app.middleware
    def needs_database(job, _context):
        if job.id == first:
            raise ConnectionError
        yield

    assert [checked(app, *flags).exit_code for flags in ([], ["--strict"])] == [0, 1]


@pytest.mark.parametrize("flag", ["--type", "--queue"])
def test_a_typo_in_a_filter_does_not_switch_the_check_off(checked, flag: str) -> None:
    assert checked(released, flag, "typo").exit_code == 1


def test_a_new_bug_after_the_last_stored_step_harms_a_job(q: LocalQueue, module: ModuleType) -> None:
    job = q.enqueue(type="order")
    q.run_due(app_of(lambda: context().wait_for("paid")["cents"]))
    q.answer(job, "paid", {"cents": 1})
    module.app = app_of(lambda: context().wait_for("paid")["amount"])
    assert [each["kind"] for each in at(q, "check", "checked_shop:app", "--json").values] == ["harmed"]


def test_a_handler_that_hangs_is_counted_as_not_checked(checked, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check, "REPLAY_S_MAX", 0.01)
    monkeypatch.setattr(check, "WATCH_S", 0.01)
    may_end = threading.Event()
    said = checked(lambda cents: may_end.wait(60), "--json")
    may_end.set()
    assert (said.exit_code, [(each["kind"], each["jobs"]) for each in said.values]) == (1, [("unchecked", 2)])


@pytest.mark.usefixtures("subprocesses")
def test_a_backup_gives_the_same_findings(checked, q: LocalQueue, tmp_path: Path) -> None:
    assert at(q, "backup", tmp_path / "backup").exit_code == 0
    for order in (released, CHANGES["other children"]):
        assert checked(order, "--backup", tmp_path / "backup") == checked(order)


@pytest.mark.parametrize(("indent", "encoding"), [(None, "utf-8"), (2, "utf-8-sig"), (None, "utf-16")])
def test_saved_jobs_are_checked_in_a_unit_test(checked, q: LocalQueue, tmp_path: Path, indent, encoding: str) -> None:
    """Without its children, a parent is reported as not checked."""
    parent, children = tmp_path / "order.json", tmp_path / "parts.json"
    parent.write_text(json.dumps(at(q, "show", 1, "--json").values[0], indent=indent), encoding)
    children.write_text(at(q, "show", 2, "--json").stdout, encoding)
    assert testing.check(app_of(released), parent, children) == []
    assert len(testing.check(app_of(CHANGES["renamed"]), parent, children)) == 1
    assert len(testing.check(app_of(released), parent)) == 1
    with pytest.raises(ValueError, match="no unfinished job"):
        testing.check(app_of(released), children)


def test_a_removed_step_fails_the_check_while_jobs_wait_and_after_they_wake(q: LocalQueue, module: ModuleType) -> None:
    q.enqueue_many([{"type": "order"}] * 2)
    q.run_due(app_of(lambda: [step("welcome"), step("tips"), context().wait_for("paid")]))
    q.answer(1, "paid", True)
    vars(module)["app"] = app_of(lambda: [context().wait_for("paid"), step("ship")])
    said = at(q, "check", "checked_shop:app", "--json")
    assert said.exit_code == 1
    assert [(each["kind"], each["jobs"], each["steps"]) for each in said.values] == [
        ("harmed", 1, ["welcome", "tips"]),
        ("changed_steps", 1, ["welcome", "tips"]),
    ]


@pytest.mark.parametrize(
    ("names", "optional", "exit_code"),
    [("audit charge", "audit", 0), ("audit charge", "au*", 0), ("audit charge", "other", 1), ("pay", "charge", 1)],
)
def test_optional_accepts_only_its_own_change(checked, names: str, optional: str, exit_code: int) -> None:
    def order(cents: int) -> None:
        context().optional(optional)
        for name in names.split():
            step(name)
        gather()
        context().wait_for("paid")

    assert checked(order, "--strict").exit_code == exit_code


def test_the_flag_for_a_removed_step_is_rejected_with_its_replacement(checked) -> None:
    said = checked(released, "--accept-removed", "order:charge")
    assert (said.exit_code, "optional" in said.stderr) == (2, True)


def test_one_replayed_job_is_enough_to_pass(checked) -> None:
    for broken_ids, exit_code in (({1}, 0), ({1, 3}, 1)):
        app = app_of(released)

        @app.middleware
        def read_tenant(job, _context, broken_ids=broken_ids):
            yield 1 / (job.id not in broken_ids)

        assert checked(app).exit_code == exit_code


@dataclass
class Plan:
    cents: int
    rebate: int = 0


def test_lost_fields_fail_only_a_strict_check(q: LocalQueue, module: ModuleType, wording) -> None:
    def order(plan: Plan) -> None:
        context().step_as("quote", Plan, Plan, 1)
        context().wait_for("paid")

    q.enqueue({"plan": {"cents": 1_000, "discount": 200}}, type="order")
    q.run_due(app_of(lambda plan: [context().step("quote", lambda: plan), context().wait_for("paid")]))
    vars(module)["app"] = app_of(order)
    said = at(q, "check", "checked_shop:app")
    assert (said.exit_code, said.stdout) == (0, wording)
    assert at(q, "check", "checked_shop:app", "--strict", "--accept-removed", "queue:*").exit_code == 1
    assert at(q, "check", "checked_shop:app", "--strict", "--accept-removed", "field:order:*.discount").exit_code == 0


@pytest.mark.usefixtures("subprocesses")
def test_schedules_and_queues_that_stay_behind_are_named(
    q: LocalQueue, module: ModuleType, tmp_path: Path, wording
) -> None:
    """The app gets a name. The schedules of an operator and of another app stay out of the findings."""
    apps = [App(), App(name="billing"), App(name="other", queue="other")]
    for app in apps:
        app.task(name="payout", cron="0 3 1 * *")(lambda: None)
    q.run_due(apps[0])
    q.run_due(apps[2])
    q.set_schedule("by-hand", cron="0 4 1 * *", job={"type": "payout"})
    q.configure_queue("payouts", max_in_progress=1, dead_letter_queue="failed")
    q.enqueue(queue="failed")
    vars(module).update(app=apps[1], running=apps[0])
    said = at(q, "check", "checked_shop:app")
    assert (said.exit_code, said.stdout) == (0, wording)
    assert at(q, "check", "checked_shop:running", "--strict", "--queue", "default").exit_code == 0
    flags = "--accept-removed", "schedule:payout", "--accept-removed", "queue:payouts"
    assert [at(q, "check", "checked_shop:app", "--strict", *some).exit_code for some in (flags[:2], flags)] == [1, 0]
    at(q, "backup", tmp_path / "backup")
    assert at(q, "check", "checked_shop:app", "--backup", tmp_path / "backup") == said


def test_no_filter_is_advised_for_a_wait_that_other_jobs_still_need(q: LocalQueue, module: ModuleType) -> None:
    q.enqueue_many([{"type": "order", "payload": {"cents": cents}} for cents in (1, 1_000)])
    q.run_due(app_of(lambda cents: context().wait_for("approval")))
    vars(module)["app"] = app_of(lambda cents: cents > 100 and context().wait_for("approval"))
    said = at(q, "check", "checked_shop:app")
    assert (said.exit_code, "--waiting-for" in said.stdout) == (1, False)


def test_a_check_fails_for_a_step_that_may_come_again_behind_the_wait(
    q: LocalQueue, module: ModuleType, tmp_path: Path, wording
) -> None:
    q.enqueue(type="order")
    q.run_due(app_of(lambda: [step("charge"), context().wait_for("packed")]))
    app = vars(module)["app"] = app_of(lambda: [context().wait_for("packed"), step("pay")])
    said = at(q, "check", "checked_shop:app")
    assert (said.exit_code, said.stdout) == (1, wording)
    saved = tmp_path / "order.json"
    saved.write_text(at(q, "show", 1, "--json").stdout)
    assert len(testing.check(app, saved)) == 1


def test_a_named_queue_that_the_code_has_left_is_unclaimed(
    q: LocalQueue, module: ModuleType, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """Unless the workers get that queue at their start."""
    q.enqueue({"cents": 1}, type="order", queue="old")
    vars(module)["app"] = app_of(released)
    words = "check", "checked_shop:app", "--queue", "old"
    said = at(q, *words)
    assert (said.exit_code, at(q, *words, "--strict").exit_code) == (0, 1)
    assert said.stdout == wording
    monkeypatch.setenv("CQUEUE_WORKER_QUEUE", "default, old/2")
    assert at(q, *words, "--strict").exit_code == 0


def test_the_markers_of_an_outbox_pass_a_strict_check(q: LocalQueue, module: ModuleType) -> None:
    q.enqueue(type="marker", queue="cqueue-relay", delay_seconds=3_600)
    vars(module)["app"] = app_of(released)
    assert at(q, "check", "checked_shop:app", "--strict").exit_code == 0


def test_a_queue_that_the_code_and_the_pipeline_have_renamed_is_unclaimed(
    q: LocalQueue, module: ModuleType, wording
) -> None:
    """Once the new queue exists, the other queue counts as that of another program."""
    q.enqueue({"cents": 1}, type="order", queue="old")
    q.enqueue(type="mail", queue="foreign")
    vars(module)["app"] = app_of(released)
    words = "check", "checked_shop:app", "--queue", "default"
    said = at(q, *words)
    assert (said.exit_code, at(q, *words, "--strict").exit_code) == (0, 1)
    assert said.stdout == wording
    q.enqueue({"cents": 1}, type="order")
    assert at(q, *words, "--strict").exit_code == 0


def test_a_wait_that_outlasts_the_one_in_the_code_fails_a_strict_check(q: LocalQueue, module: ModuleType) -> None:
    """The jobs would sleep for 366 days. The advised command changes only the job that it names."""
    q.enqueue_many([{"type": "order"}] * 2)
    q.run_due(app_of(lambda: context().wait_for("review")))
    vars(module)["app"] = app = app_of(lambda: context().sleep("review", 5))
    flags = [(), ("--strict",), ("--strict", "--accept-added", "order:review")]
    assert [at(q, "check", "checked_shop:app", *each).exit_code for each in flags] == [0, 1, 0]
    (finding,) = at(q, "check", "checked_shop:app", "--json").values
    assert finding["jobs"] == 2
    assert at(q, *finding["text"].split("`")[1].split()[1:]).exit_code == 0
    q.advance(6)
    q.run_due(app)
    assert [job.status for job in q.iter_jobs()] == ["CONCLUDED", "SCHEDULED"]


@pytest.mark.parametrize(("stored_s", "now_s"), [(3_600, 1), (30 * 86_400, 15 * 86_400), (5, None)])
def test_a_wait_with_jitter_or_a_longer_one_is_no_finding(
    q: LocalQueue, module: ModuleType, stored_s: int, now_s: int | None
) -> None:
    q.enqueue(type="order")
    q.run_due(app_of(lambda: context().wait_for("review", stored_s)))
    vars(module)["app"] = app_of(lambda: context().wait_for("review", now_s))
    assert at(q, "check", "checked_shop:app", "--strict", "--json").values == []


@pytest.mark.parametrize("flags", [(), ("--queue", "old")])
def test_the_check_says_how_to_move_the_jobs_of_a_renamed_queue(
    q: LocalQueue, module: ModuleType, flags: tuple[str, ...]
) -> None:
    """The command has no names, because a queue with the same types may belong to another application."""
    vars(module)["app"] = app_of(released)
    q.enqueue({"cents": 1}, type="order", queue="old")
    said = at(q, "check", "checked_shop:app", *flags)
    assert "`cqueue update --queue OLD --to-queue NEW`" in said.stdout + said.stderr


def test_the_check_and_the_status_say_when_a_parked_call_dies(q: LocalQueue, module: ModuleType, wording) -> None:
    q.enqueue({"renamed": 1}, type="order")
    vars(module)["app"] = app = app_of(lambda cents=0: None)
    said = at(q, "check", "checked_shop:app")
    q.run_due(app)
    reason = q.get(1).parked.reason
    assert reason == wording
    assert reason in said.stdout
    assert reason in q.status().problems[0].message
