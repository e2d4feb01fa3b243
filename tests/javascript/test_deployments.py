"""A deployment harms no waiting job of a Node.js worker. test_steps.py has the generated changes."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from cqueue.testing import LocalQueue
from tests.harness.processes import START_S
from tests.javascript.package import start

pytestmark = pytest.mark.javascript

PROGRAM: Final = """
import { Dead, Parked, Worker } from "cqueue-client";

const worker = new Worker(undefined, { SETTINGS });
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
worker.job("order", async (job, context) => { HANDLER }, { OPTIONS });
worker.job("refund", () => "refunded", { maxAttempts: 7 });
END
"""
WORK: Final = "await worker.run({ untilEmpty: true });"
CHECK: Final = """
    worker.middleware(async (job, context, next) => { await next(); if (!context.isWaiting) console.log("commit"); });
    console.log(JSON.stringify(await worker.check(ACCEPT)));
"""
CHARGE: Final = 'await context.step("charge", () => 1);'
REVIEW: Final = 'if (await context.patched("review")) await context.waitFor("review");'
OPTIONAL_AUDIT: Final = 'context.optional("audit"); await context.step("audit", () => 1);'
SHIP: Final = 'await context.waitFor("packed"); return context.step("ship", () => "shipped");'

Deploy = Callable[..., str]


@pytest.fixture
def deploy(q: LocalQueue, project: Path, cleanup: ExitStack) -> Deploy:
    """Runs a handler for orders, also on the parked ones, until no job is ready. Returns what it has printed."""

    def deploy(
        handler: str, *, options: str = "", settings: str = "", end: str = WORK, address: str = q.address
    ) -> str:
        q.update_where({"parked": True}, delay_seconds=0)
        program = PROGRAM.replace("HANDLER", handler).replace("OPTIONS", options).replace("END", end)
        program = program.replace("SETTINGS", settings)
        return start(program, address, project, cleanup).communicate(timeout=START_S)[0]

    return deploy


@pytest.mark.parametrize("older", [CHARGE + SHIP, "return 1;", CHARGE + 'throw new Error("no");'])
def test_older_code_cannot_take_a_job_past_a_review(q: LocalQueue, deploy: Deploy, older: str) -> None:
    """The first order had passed that place. Older code neither runs a step of the second order, nor ends it."""
    q.enqueue(type="order")
    deploy(CHARGE + SHIP)
    q.enqueue(type="order", max_attempts=1, on_failure="refund")
    q.answer(1, "packed", True)
    deploy(CHARGE + REVIEW + SHIP)
    assert (q.get(1).result, q.get(2).waiting_for) == ("shipped", "review")
    q.answer(2, "packed", True)
    q.answer(2, "review", True)
    deploy(older)
    assert "patched('review')" in q.get(2).parked.reason
    deploy(CHARGE + REVIEW + SHIP)
    assert (q.get(2).result, q.get(2).cleanup_id) == ("shipped", None)


def test_a_deprecated_marker_may_be_skipped(q: LocalQueue, deploy: Deploy) -> None:
    """So the call can be deleted with the next deployment."""
    q.enqueue(type="order")
    deploy('await context.patched("review", { deprecated: true });' + SHIP)
    q.answer(1, "packed", True)
    deploy(SHIP)
    assert q.get(1).result == "shipped"


def test_a_marker_knows_that_it_is_in_a_branch(q: LocalQueue, deploy: Deploy) -> None:
    """Even if no other branch has begun a step yet. Such a branch then waits for the marker in later calls."""
    q.enqueue(type="order")
    deploy("""
        await context.patched("outside");
        await Promise.all([(async () => { await pause(1); await context.patched("inside"); })(), pause(1)]);
    """)
    assert [step.value["in_branch"] for step in q.get(1).steps] == [False, True]


def test_the_options_of_a_handler_hold_for_a_job_that_lacks_them(q: LocalQueue, deploy: Deploy) -> None:
    """A job's own value wins. The clean-up gets the attempts of its own handler."""
    q.enqueue(type="order")
    q.enqueue(type="order", max_attempts=2)
    options = 'maxAttempts: 1, backoff: { seconds: 0 }, onFailure: "refund"'
    printed = deploy('console.log(job.id, context.isLastAttempt); throw new Error("no");', options=options)
    assert sorted(printed.splitlines()) == ["1 true", "2 false", "2 true"]
    assert [(job.result, job.max_attempts) for job in q.iter_jobs(type="refund")] == [("refunded", 7)] * 2


CHANGES: Final = {
    "patched": (CHARGE + REVIEW + SHIP, True, []),
    "renamed": (CHARGE.replace("charge", "pay") + SHIP, False, ["harmed"]),
    "removed": (SHIP, False, ["changed_steps"]),
    "returns": (CHARGE, False, ["harmed"]),
    "optional step": ('context.optional("charge");' + SHIP, True, []),
    "optional wait": ('context.optional("packed");' + CHARGE, True, ["harmless"]),
    "optional new step": (OPTIONAL_AUDIT + CHARGE + SHIP, True, ["harmless"]),
    "retyped": ('await context.step("charge", () => 1, { parse() { throw "no total"; } });', False, ["harmed"]),
    "fails": (CHARGE + 'throw new Error("no customer");', False, ["harmed"]),
}
"""For each change: the new handler, whether it passes the check, and the kinds of the findings."""


@pytest.mark.parametrize("change", CHANGES)
def test_the_check_finds_what_new_code_would_do(q: LocalQueue, deploy: Deploy, change: str, wording) -> None:
    """It changes no job, lets no middleware commit, and does not call the handler of a job without steps."""
    handler, passes, kinds = CHANGES[change]
    q.enqueue_many([{"type": "order"}] * 2)
    deploy(CHARGE + SHIP)
    q.enqueue(type="order")
    before, options = list(q.iter_jobs()), "{ strict: true }"
    report = json.loads(deploy(handler, end=CHECK.replace("ACCEPT", options)))
    assert (report["passed"], report["jobs"], list(q.iter_jobs())) == (passes, 3, before)
    assert [(each["kind"], each["jobs"]) for each in report["findings"]] == [(kind, 2) for kind in kinds]
    if kinds:
        assert [each["message"] for each in report["findings"]] == wording


@pytest.mark.parametrize("is_answered", [False, True])
def test_the_check_finds_a_review_that_is_dropped_after_parallel_steps(q: LocalQueue, deploy: Deploy, is_answered):
    parallel = 'await Promise.all(["a", "b"].map((name) => context.step(name, () => 1)));'
    reviewed = parallel + 'return context.waitFor("review");'
    q.enqueue(type="order")
    deploy(reviewed)
    if is_answered:
        q.answer(1, "review", False)
    handlers = reviewed, parallel, 'context.optional("review");' + parallel
    reports = [json.loads(deploy(handler, end=CHECK.replace("ACCEPT", ""))) for handler in handlers]
    assert [report["passed"] for report in reports] == [True, False, True]
    assert [each["kind"] for each in reports[1]["findings"]] == ["changed_steps"]


@pytest.mark.parametrize("has_answer", [False, True])
@pytest.mark.parametrize("start", ["", 'await Promise.all(["a", "b"].map((name) => context.step(name, () => 1)));'])
def test_a_removed_earlier_wait_passes_the_check_only_after_a_timeout_without_branches(q, deploy, start, has_answer):
    legal = 'await context.waitFor("legal");'
    before = start + 'await context.waitFor("review", { timeoutSeconds: 60 });' + legal
    q.enqueue(type="order")
    deploy(before)
    if has_answer:
        q.answer(1, "review", False)
    else:
        q.advance(61)
    deploy(before)
    q.answer(1, "legal", True)
    report = json.loads(deploy(start + legal, end=CHECK.replace("ACCEPT", "")))
    assert [each["kind"] for each in report["findings"]] == ["changed_steps" if has_answer or start else "harmless"]


def test_the_check_fails_for_a_type_without_a_handler(q: LocalQueue, deploy: Deploy) -> None:
    """Unless the check is told which types are its own."""
    q.enqueue(type="invoice")
    reports = [deploy("", end=CHECK.replace("ACCEPT", options)) for options in ("", '{ types: ["order"] }')]
    assert [json.loads(report)["passed"] for report in reports] == [False, True]


def test_the_check_fails_for_a_cleanup_without_a_handler(q: LocalQueue, deploy: Deploy) -> None:
    """Its job could not be undone."""
    q.enqueue(type="order", on_failure="undo")
    assert not json.loads(deploy("", end=CHECK.replace("ACCEPT", "")))["passed"]


def test_a_removed_step_hides_no_review_after_a_wait(q: LocalQueue, deploy: Deploy) -> None:
    """The job has not passed that place."""
    q.enqueue(type="order")
    deploy(CHARGE + SHIP)
    q.answer(1, "packed", True)
    deploy('context.optional("charge"); await context.waitFor("packed");' + REVIEW)
    assert q.get(1).waiting_for == "review"


def test_a_worker_stores_what_a_safe_repair_needs(q: LocalQueue, deploy: Deploy) -> None:
    """That is where it has read an early answer, and that it has continued after the error of which the job dies."""
    q.enqueue(type="order", backoff={"seconds": 0})
    q.answer(1, "address", "typo")
    deploy(f"""
        {CHARGE} await context.waitFor("address");
        const cause = await context.step("ship", () => Promise.reject(new Error())).catch((error) => error);
        await context.step("refund", () => 1);
        throw new Dead("refunded", {{ cause }});
    """)
    assert q.redrive_where(queue="default", skip_handled=True).refused == {"handled": 1}
    assert [step.name for step in q.redrive(1, from_step="address").steps] == ["charge"]


@pytest.mark.parametrize("is_by_hand", [False, True])
def test_the_check_of_dead_jobs_finds_a_second_charge(q: LocalQueue, deploy: Deploy, *, is_by_hand: bool) -> None:
    """Also if the first charge was entered by hand."""
    q.enqueue(type="order")
    deploy(CHARGE * (not is_by_hand) + "throw new Dead();")
    if is_by_hand:
        q.answer(1, "charge", 1)
    end = CHECK.replace("ACCEPT", "{ includeDead: true }")
    reports = [deploy(CHARGE.replace("charge", name) + SHIP, end=end) for name in ("charge", "pay")]
    assert [json.loads(report)["passed"] for report in reports] == [True, False]


def test_a_bug_outside_of_steps_parks_a_job_for_seven_days(q: LocalQueue, deploy: Deploy) -> None:
    """The errors of steps and of `fetch` still end a job, and so does a bug after a refund, or before any step."""
    bugs = ["job.no.tenant", "typo", "job.no()", "const { a } = job.no", "[...job.no]"]
    bugs += ["new Date(job.no).toISOString()", "JSON.parse(job.no)", 'await import("not-installed")']
    others = [
        'await context.step("renew", () => job.no.tenant)',
        'await fetch("no address")',
        'JSON.parse("<html>")',
        'throw new TypeError("fetch failed", { cause: new Error() })',
        'try { typo } finally { if (context.isLastAttempt) await context.step("refund", () => 1) }',
    ]
    cases = [*(CHARGE + each for each in bugs + others), "typo"]
    q.enqueue_many([{"type": "order", "max_attempts": 1}] * len(cases))
    handler = " ".join(f"if (job.id === {number}) {{ {case} }}" for number, case in enumerate(cases, 1))
    deploy(handler, settings="log() {}")
    assert [bool(job.parked) for job in q.iter_jobs()] == [True] * 8 + [False] * 6
    q.advance(7 * 86_400 + 1)
    deploy(f"if (job.id > 1) {{ {handler} }}", settings="log() {}")
    assert [q.get(job_id).status for job_id in range(1, 9)] == ["CONCLUDED", *["DEAD"] * 7]


def test_a_bug_parks_a_job_at_its_fifth_failure_and_only_once(q: LocalQueue, deploy: Deploy) -> None:
    q.enqueue(type="order", backoff={"seconds": 0})
    for seconds, status, errors in ((0, "SCHEDULED", 4), (7 * 86_400 + 1, "DEAD", 5)):
        q.advance(seconds)
        deploy(CHARGE + "typo", settings="log() {}")
        assert (q.get(1).status, len(q.get(1).errors)) == (status, errors)


def test_the_check_fails_if_it_could_replay_no_job(q: LocalQueue, deploy: Deploy) -> None:
    """Here the middleware lacks its database."""
    q.enqueue(type="order")
    deploy(CHARGE + SHIP)
    end = 'worker.middleware(() => { throw new Error("no table"); });' + CHECK.replace("ACCEPT", "")
    assert not json.loads(deploy(CHARGE + SHIP, end=end))["passed"]


def test_the_check_names_what_the_code_no_longer_claims(q: LocalQueue, deploy: Deploy, wording) -> None:
    """Only a strict check fails for a field, a queue or a schedule."""
    q.enqueue(type="order")
    deploy('await context.step("plan", () => ({ cents: 1000, discount: 200 }));' + SHIP)
    q.enqueue(type="order", queue="old")
    for kind in ("order", "payout"):
        q.set_schedule(kind, cron="0 3 1 * *", job={"type": kind})
    handler = 'await context.step("plan", () => 1, { parse: ({ cents, rebate = 0 }) => ({ cents, rebate }) });' + SHIP
    strict = '{ strict: true, types: ["order"] }'
    reports = [json.loads(deploy(handler, end=CHECK.replace("ACCEPT", options))) for options in ("", strict)]
    assert [(report["passed"], len(report["findings"])) for report in reports] == [(True, 3), (False, 2)]
    assert [each["message"] for each in reports[0]["findings"]] == wording
    accepting = '{ strict: true, acceptRemoved: ["field:order:plan.discount", "queue:old", "schedule:payout"] }'
    assert json.loads(deploy(handler, end=CHECK.replace("ACCEPT", accepting)))["passed"]


def test_a_wait_that_outlasts_the_one_in_the_code_fails_a_strict_check(q: LocalQueue, deploy: Deploy) -> None:
    """The job would sleep for 366 days. Half of that length may be jitter, and is no finding."""
    q.enqueue(type="order")
    deploy(CHARGE + SHIP)

    def report_on(days: int, options: str = "") -> dict:
        end = CHECK.replace("ACCEPT", f"{{ strict: true, {options} }}")
        return json.loads(deploy(CHARGE + f'await context.sleep("packed", {{ days: {days} }});', end=end))

    report = report_on(1)
    assert not report["passed"]
    assert "`cqueue update 1 --delay-seconds 86400`" in report["findings"][0]["text"]
    assert report_on(1, 'acceptAdded: ["order:packed"]')["passed"]
    assert report_on(183)["findings"] == []
