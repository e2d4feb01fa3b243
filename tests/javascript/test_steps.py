"""Steps and waits, as far as JavaScript differs from Python: tests/scenarios has what both have in common."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from cqueue import Client
from cqueue.client.models import Job
from cqueue.core import limits
from cqueue.testing import LocalQueue
from tests.cluster.fixtures import StartNode
from tests.cluster.harness import START_S
from tests.javascript.package import start
from tests.support import eventually
from tests.versions.test_mixed import restart

PROGRAM: Final = """
import { Client, Worker } from "cqueue-client";

const client = new Client();
const worker = new Worker();
const text = (length) => "x".repeat(length);
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
worker.job(async (job, context) => { HANDLER });
await worker.run({ untilEmpty: true });
"""

HALF: Final = limits.STEPS_BYTES_MAX // 2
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


def test_an_answer_during_a_step_is_what_the_next_attempt_gets(run: Run) -> None:
    """The first value stays, no attempt is lost, and the handler sees no error."""
    job, printed = run("""
        const charge = async () => { await client.answer(job, "charge", 3); return 4; };
        return context.step("charge", charge).catch(() => console.log("declined"));
    """)
    assert (job.result, printed) == (3, "")


def test_an_attempt_ends_when_the_step_beside_a_failed_one_is_stored(run: Run) -> None:
    """The step after that one does not begin."""
    job, printed = run("""
        const mails = context.step("mail", () => pause(100)).then(() => context.step("later", console.log));
        await Promise.all([mails, context.step("crm", () => Promise.reject(new Error("refused")))]);
    """)
    assert (job.status, [step.name for step in job.steps], printed) == ("DEAD", ["mail"], "")


def test_a_handler_that_catches_a_stop_does_not_conclude_its_job(
    q: LocalQueue, project: Path, cleanup: ExitStack
) -> None:
    """The next worker runs the steps that are missing."""
    handler = """
        worker.stop();
        while (!context.reason) await pause(5);
        await context.step("mail", () => "sent").catch(() => "bounced");
    """
    program = PROGRAM.replace("new Worker()", "new Worker(undefined, { graceSeconds: 0, cleanupSeconds: 60 })")
    q.enqueue(max_attempts=1)
    start(program.replace("HANDLER", handler), q.address, project, cleanup).communicate(timeout=START_S)
    assert (q.get(1).status, q.get(1).steps) == ("QUEUED", ())


def test_values_are_parsed_and_a_time_that_has_passed_is_over(q: LocalQueue, run: Run) -> None:
    """A value that cannot be parsed ends the job, whatever the handler catches."""
    q.answer(1, "amount", "much")
    job, printed = run("""
        console.log((await context.step("at", () => new Date(7), { parse: (text) => new Date(text) })).getTime());
        await context.sleepUntil("past", new Date(0));
        await context.waitFor("amount", { parse: BigInt }).catch(() => null);
    """)
    assert (job.status, printed) == ("DEAD", "7\n7\n")
    assert job.errors[0].error.startswith("the value of the step amount does not fit its type: SyntaxError")


def test_another_handler_can_undo_the_steps_of_a_dead_letter(q: LocalQueue, run: Run) -> None:
    """It need not ask for them."""
    q.configure_queue("other", dead_letter_queue="default")
    q.update(1, queue="other")
    job = q.dequeue(queue="other")
    assert job is not None
    q.progress(job, steps={"charge": 3})
    q.fail(job, retryable=False)
    assert run("return context.step('refund', () => job.steps[0].value)")[0].result == 3


def test_jobs_with_steps_go_on_after_the_upgrade_of_a_node(
    start_node: StartNode, without_steps: Mapping[str, str], project: Path, cleanup: ExitStack, tmp_path: Path
) -> None:
    """A worker of this version loses no step at a node of 0.4, and no attempt."""
    node = start_node(variables=without_steps, data_dir=str(tmp_path / "data"))
    handler = """
        if (job.type === "charge") await context.step("charge", () => console.log("charged"));
        await context.sleep("night", { days: 1 });
    """
    address = f"{node.host}:{node.port}"
    with Client(address) as client:
        client.enqueue_many([{"type": kind, "max_attempts": 1} for kind in ("sleep", "charge")])
        process = start(PROGRAM.replace("HANDLER", handler), address, project, cleanup)
        assert process.stdout is not None
        assert process.stdout.readline() == "charged\n"
        restart(node, {})
        eventually(lambda: [job.waiting_for for job in client.iter_jobs()] == ["night"] * 2)
        assert process.communicate(timeout=START_S)[0] == ""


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
        ('await context.step("row", () => 1); await context.step("row", () => 2);', "two steps with the name row"),
        ('await context.step("a", () => context.step("b", () => 1));', "the step b is within another step"),
        ('await context.step("a", () => { const a = {}; a.a = a; return a; });', "the result of the step a cannot be"),
        (f'await context.step("a", () => text({limits.STEPS_BYTES_MAX}));', "the step a was refused: "),
        (
            f'for (const name of "ab") await context.step(name, () => text({HALF}));',
            "the job has no room for the step b",
        ),
        ('await context.sleep("night", 3000);', "TypeError: duration: expected such as { days: 3 }"),
        ('await context.sleep("night", { day: 3 });', "TypeError: duration: expected such as { days: 3 }"),
        ('await context.waitFor("\\n");', "RangeError: name: expected 1 to 128 printable characters"),
        ('await context.waitFor("\\u00a0");', "RangeError: name: expected 1 to 128 printable characters"),
    ],
)
def test_a_mistake_with_steps_is_not_retried(run: Run, handler: str, error: str) -> None:
    """It would only do the same again."""
    job, _ = run(handler)
    assert job.status == "DEAD"
    assert error in (job.errors[0].error or "")
