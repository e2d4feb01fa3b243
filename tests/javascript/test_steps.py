"""Steps and waits, where JavaScript differs from Python. tests/client/both_languages has the common cases."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from cqueue.client.models import Job
from cqueue.testing import LocalQueue
from tests.harness.processes import START_S
from tests.javascript.package import start
from tests.worker.generated_handlers import changes, detours, trial

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM: Final = """
import { Client, Worker } from "cqueue-client";

const client = new Client();
class Declined extends Error { #code = 51; get code() { return this.#code; } }
const worker = new Worker(undefined, { errors: [Declined] });
const fail = (error) => Promise.reject(error);
const text = (length) => "x".repeat(length);
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
worker.job(async (job, context) => { HANDLER });
await worker.run({ untilEmpty: true });
"""

Run = Callable[[str], tuple[Job, str]]


@pytest.fixture
def run(q: LocalQueue, project: Path, cleanup: ExitStack) -> Run:
    """Runs a handler until the only job waits or has ended. Returns the job, and what the handler has printed."""
    q.enqueue(max_attempts=1)

    def run(handler: str) -> tuple[Job, str]:
        process = start(PROGRAM.replace("HANDLER", handler), q.address, project, cleanup)
        printed, _ = process.communicate(timeout=START_S)
        return q.get(1), printed

    return run


def test_a_cleanup_finds_the_records_of_the_worker_only_by_name(q: LocalQueue, run: Run) -> None:
    q.enqueue(type="order", on_failure="undo", max_attempts=1)
    _, printed = run("""
        if (job.type === "order") {
          await context.patched("vat");
          await context.step("charge", () => 7);
          try {
            await context.step("ship", () => fail(new Error("nowhere")));
          } finally {
            await context.step("alert", () => 8);
          }
        } else if (job.type === "undo") {
          const [{ steps }] = await context.parents();
          console.log(...steps.map(({ name }) => name), steps.findLast(() => true).name);
          console.log(steps.some(({ name }) => name === "ship#handled"));
          console.log(steps.find(({ name }) => name === "vat#patched").value.required);
        }
    """)
    assert printed.split() == ["charge", "alert", "alert", "true", "true"]


def test_a_cancel_does_not_wait_for_the_lease_to_need_an_extension(
    q: LocalQueue, project: Path, cleanup: ExitStack
) -> None:
    """With this lease, that would take hours."""
    q.enqueue()
    handler = "await client.cancel(job); while (!context.reason) await pause(10); console.log(context.reason);"
    program = PROGRAM.replace("HANDLER", handler).replace("{ errors:", "{ leaseSeconds: 86_400, errors:")
    assert start(program, q.address, project, cleanup).communicate(timeout=START_S)[0] == "cancelled\n"


def test_a_wait_is_no_error(q: LocalQueue, run: Run) -> None:
    """Neither `catch` nor `finally` runs until the handler has gone on. What was reported before arrives."""
    handler = """
        context.log("evening");
        try {
          await context.sleep("night", { days: 1, hours: 1, minutes: 1, seconds: 1 });
          console.log("morning");
        } catch {
          console.log("caught");
        } finally {
          console.log("finally");
        }
    """
    job, printed = run(handler)
    assert (job.waiting_for, printed) == ("night", "")
    assert job.run_at is not None
    assert round((job.run_at - q.now).total_seconds() / 10) == round((25 * 3_600 + 61) / 10)
    assert [line.text for line in q.log(1).lines] == ["evening"]
    q.advance(25 * 3_600 + 61)
    assert run(handler)[1] == "morning\nfinally\n"


def test_steps_run_side_by_side(q: LocalQueue, run: Run) -> None:
    """A handler that waits beside them is left when they are stored. What comes after the wait does not run."""
    handler = """
        const chain = async (name) => {
          const first = await context.step(`${name} 1`, async () => { await pause(100); return name; });
          return context.step(`${name} 2`, () => first + first);
        };
        const approved = context.waitFor("approval").then((answer) => context.step("after", () => answer));
        return Promise.all([approved, chain("a"), chain("b")]);
    """
    job, _ = run(handler)
    assert job.waiting_for == "approval"
    assert sorted(step.name for step in job.steps) == ["a 1", "a 2", "b 1", "b 2"]
    q.answer(1, "approval", value=True)
    assert run(handler)[0].result == [True, "aa", "bb"]


def test_an_error_that_the_handler_survives_comes_again(run: Run) -> None:
    """With its class, name, cause and what is JSON of its properties. Also one that is no `Error`."""
    job, printed = run("""
        const response = { status: 402, json() {} };
        const declined = Object.assign(new Declined("no funds", { cause: new TypeError("why") }), { response });
        const error = await context.step("card", () => fail(declined)).catch((error) => error);
        const thrown = await context.step("odd", () => fail(7)).catch((error) => error);
        console.log(error instanceof Declined, error.code, `${error}`, `${error.cause}`, error.response.status, thrown);
        await context.sleep("night", { seconds: 0 });
        try { error.response.json(); } catch {}
    """)
    assert printed.splitlines()[:2] == ["true 51 Error: no funds TypeError: why 402 7"] * 2
    assert " response.json " in job.parked.reason


def test_the_stand_in_for_a_stored_error_stays_if_it_ends_the_attempt(run: Run) -> None:
    """The handler might have caught the real error."""
    job, _ = run("""
        class Unlisted extends Error {}
        const cause = await context.step("card", () => fail(new Unlisted("no funds"))).catch((error) => error);
        await context.sleep("night", { seconds: 0 });
        throw new Error("unpaid", { cause });
    """)
    assert ("Unlisted" in job.parked.reason, len(job.step_errors)) == (True, 1)


def test_a_loop_and_a_race_take_the_same_course_again(run: Run) -> None:
    """The errors of a step come before its result, and of two errors the same one comes first."""
    job, printed = run("""
        let round = 0;
        const card = () => (round < 2 ? fail(new Declined()) : "paid");
        while (!(await context.step("card", card).catch(() => false))) round++;
        const slow = context.step("slow", () => fast.catch(() => pause(1)).then(() => fail("slow")));
        const fast = context.step("fast", () => fail("fast"));
        console.log(round, await Promise.all([slow, fast]).catch((error) => error));
        await context.sleep("night", { seconds: 0 });
    """)
    assert (job.status, printed) == ("CONCLUDED", "2 fast\n" * 2)


def test_a_step_has_retries_of_its_own(q: LocalQueue, run: Run) -> None:
    """An answer by the unique key or a filter ends its backoff."""
    handler = """
        const retries = { maxAttempts: 3, backoff: { seconds: 3_600 }, retryIf: (error) => error === "down" };
        console.log(await context.step("card", () => fail("declined"), retries).catch((error) => error));
        return context.step("mail", () => fail("down"), retries);
    """
    job, printed = run(handler)
    assert (job.waiting_for, [each.will_retry for each in job.step_errors], printed) == (
        "mail",
        [False, True],
        "declined\n",
    )
    q.enqueue(type="other")
    answer = (
        'if (job.id === 2) return console.log((await client.answerWhere({ waiting_for: "mail" }, "mail", 3)).matched);'
    )
    job, printed = run(answer + handler)
    assert (job.result, sorted(printed.split())) == (3, ["1", "declined"])


def test_values_are_parsed_and_a_time_that_has_passed_is_over(q: LocalQueue, run: Run) -> None:
    """A value that cannot be parsed parks the job, whatever the handler catches."""
    q.answer(1, "amount", "much")
    job, printed = run("""
        console.log((await context.step("at", () => new Date(7), { parse: (text) => new Date(text) })).getTime());
        await context.sleepUntil("past", new Date(0));
        await context.waitFor("amount", { parse: BigInt }).catch(() => null);
    """)
    assert printed.startswith("7\n7\n")
    assert re.match(r".*\bamount\b.*SyntaxError", job.parked.reason)


def test_the_first_attempt_sees_what_later_ones_do(run: Run) -> None:
    """The result as JSON gives it back."""
    job, printed = run("""
        console.log(await context.step("date", () => new Date(0)), await context.step("nothing", () => undefined));
        await context.step("large", () => 12345678901234567890n);
    """)
    assert printed == "1970-01-01T00:00:00.000Z null\n"
    assert [step.value for step in job.steps] == ["1970-01-01T00:00:00.000Z", None, 12345678901234567890]


@pytest.mark.parametrize(
    ("handler", "error"),
    [
        ('await context.sleep("night", 3000);', "TypeError: duration: expected an object such as { days: 3 }"),
        ('await context.sleep("night", { day: 3 });', "TypeError: duration: expected an object such as { days: 3 }"),
        (
            'await context.sleep("night", { days: null });',
            "TypeError: duration: expected an object such as { days: 3 }",
        ),
        ('await context.waitFor("paid", 60);', "TypeError: options: expected an object such as { timeoutSeconds: 60 }"),
        ('await context.waitFor("paid", { timeoutSeconds: "" });', "TypeError: options: expected"),
        ('await context.waitFor("\\n");', "RangeError: name: expected 1 to 128 printable characters"),
        ('await context.waitFor("\\u00a0");', "RangeError: name: expected 1 to 128 printable characters"),
    ],
)
def test_a_mistake_with_steps_is_not_retried(run: Run, handler: str, error: str) -> None:
    """It would only do the same again."""
    job, _ = run(handler)
    assert job.status == "DEAD"
    assert error in (job.errors[0].error or "")


@pytest.mark.release
@pytest.mark.timeout(600 + 5 * trial.PROGRAMS)
@pytest.mark.parametrize("interrupted", ["never", "random", "each"])
@pytest.mark.parametrize("has_tries", [False, True], ids=["old", "tries"])
def test_a_generated_program_returns_what_it_would_without_a_queue(
    project: Path, tmp_path: Path, interrupted: str, *, has_tries: bool
) -> None:
    """The programs of tests/worker/generated_handlers, even if workers are stopped and killed."""
    worker = shutil.copy(Path(trial.__file__).with_name("worker.mjs"), project)
    assert (
        trial.faults_of(trial.Workers(["node", worker], interrupted, has_tries=has_tries), tmp_path, trial.SEEDS) == []
    )


@pytest.mark.release
@pytest.mark.timeout(600 + 5 * trial.PROGRAMS)
@pytest.mark.parametrize("interrupted", ["never", "random"])
def test_a_limited_fan_out_with_failing_steps_does_what_it_would_without_a_queue(
    project: Path, tmp_path: Path, interrupted: str
) -> None:
    worker = shutil.copy(Path(trial.__file__).with_name("worker.mjs"), project)
    workers = trial.Workers(["node", worker], interrupted, has_tries=True, has_limit=True)
    assert trial.faults_of(workers, tmp_path, trial.SEEDS) == []


@pytest.mark.release
@pytest.mark.timeout(600 + 5 * changes.CHANGES)
def test_a_deployment_harms_no_job_unnoticed(project: Path, tmp_path: Path) -> None:
    """No job dies. With `patched`, no work is repeated and no answer is skipped. Without it, the check warns."""
    worker = shutil.copy(Path(trial.__file__).with_name("worker.mjs"), project)
    faults, harms = changes.faults_of(["node", worker], tmp_path, range(changes.CHANGES))
    print(harms)  # noqa: T201 - shows with -s
    assert faults == []
    assert harms.keys() >= {"predicted parked"}


@pytest.mark.release
@pytest.mark.timeout(600 + len(detours.SEEDS))
def test_other_code_or_data_neither_repeats_an_effect_nor_continues_undone_work(project: Path, tmp_path: Path) -> None:
    worker = shutil.copy(Path(trial.__file__).with_name("worker.mjs"), project)
    faults, stops = detours.faults_of(["node", worker], tmp_path, detours.SEEDS, after_branches=False)
    print(stops)  # noqa: T201 - shows with -s
    assert faults == []
    assert stops.keys() == {*detours.DETOURS} - {*detours.HARMLESS}


def test_a_stored_error_has_retry_after_but_no_credentials(q: LocalQueue, run: Run) -> None:
    """With plain headers, and with those of `fetch`."""
    handler = """
        const headers = { "retry-after": "7", "set-cookie": "hidden", "x-own": "hidden" };
        const config = { headers, deep: [{ password: "hidden", SECRET_KEY: "hidden", secretAccessKey: "hidden" }] };
        const thrown = Object.assign(new Error(), { apiKey: "hidden", config, headers: new Headers(headers) });
        const error = await context.step("ask", () => fail(thrown)).catch((error) => error);
        await context.waitFor("go");
        return [error.headers.get("Retry-After"), error.config.headers["retry-after"]];
    """
    assert "hidden" not in str(run(handler)[0].step_errors[0].error)
    q.answer(1, "go", 1)
    assert run(handler)[0].result == ["7", "7"]


def test_a_stored_error_has_no_body_of_a_request(q: LocalQueue, run: Run) -> None:
    handler = """
        const config = { method: "post", data: "pin=hidden", adapter: () => {} };
        const sent = { config, requestBody: "hidden", sql: "select ?", parameters: ["hidden"] };
        const thrown = Object.assign(new Error(), sent, { response: { status: 401, data: "kept" } });
        const error = await context.step("ask", () => fail(thrown)).catch((error) => error);
        await context.waitFor("go");
        return error.response.data === "kept" && error.config.data;
    """
    assert "hidden" not in str(run(handler)[0].step_errors[0].error)
    q.answer(1, "go", 1)
    assert " response.data " in run(handler)[0].parked.reason


def test_half_an_emoji_in_the_result_of_a_step_is_replaced(run: Run) -> None:
    """A string that only looks like its escape stays."""
    job, _ = run(r'return context.step("ask", () => ["a\ud83d", "\\ud83d", "😀"]);')
    assert job.result == ["a\ufffd", r"\ud83d", "😀"]


@pytest.mark.parametrize(("child", "warnings"), [("{}", 1), ('{ queue: "default" }', 0)])
def test_a_child_that_leaves_its_parents_queue_by_omission_warns_once(
    q: LocalQueue, project: Path, cleanup: ExitStack, child: str, warnings: int
) -> None:
    """Its parent would wait until a worker serves the queue `default`."""
    q.enqueue_many([{"queue": "mail"}] * 2)
    program = PROGRAM.replace("HANDLER", f'await context.gather("all", [{child}]);')
    program = program.replace("{ errors:", '{ queues: "mail", log: console.log, errors:')
    printed, _ = start(program, q.address, project, cleanup).communicate(timeout=START_S)
    assert printed.count("child_without_queue") == warnings
