"""The Node.js package sends and reads messages, and reports the step that a job is in."""

import pytest

from tests.harness.processes import START_S
from tests.javascript.package import start

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM = """
import { Client, Encryption, Worker } from "cqueue-client";

const settings = SETTINGS;
const client = new Client(undefined, settings);
const start = { unique_key: "ann", max_attempts: 1 };
function work(handler) {
  const worker = new Worker(undefined, settings);
  worker.job(handler);
  return worker.run({ untilEmpty: true });
}
"""
ENCRYPTED = '{ codec: new Encryption({ one: Buffer.alloc(32) }, { default: "one" }) }'


@pytest.fixture
def run(q, project, cleanup):
    def run(code, settings="{}"):
        process = start(PROGRAM.replace("SETTINGS", settings) + code, q.address, project, cleanup)
        printed, errors = process.communicate(timeout=START_S)
        assert process.returncode == 0, errors
        return printed.split()

    return run


@pytest.mark.parametrize("settings", ["{}", ENCRYPTED], ids=["plain", "encrypted"])
def test_each_message_is_read_once_across_successors(q, run, settings):
    code = """
        const job = await client.send("say", "yes", { start });
        await client.send("say", "yes", { job });
        await work(async (job, context) => {
          console.log(await context.waitFor("say"));
          if (job.id === 1) await context.step("reply", () => 1);
          else await client.send("say", "late", { unique_key: "ann", message_id: "late" });
          context.enqueueNext([start], { ifUnread: "say" });
        });
        console.log((await client.send("say", "late", { start, message_id: "late" })).repeated_answers);
    """
    assert run(code, settings) == ["yes", "yes", "late", "1"]
    assert [job.status for job in q.iter_jobs()] == ["CONCLUDED"] * 3
    assert (q.get(3).steps[0].value == "late") == (settings == "{}")


def test_a_message_whose_turn_comes_after_the_handlers_end_stays_unread(q, run):
    run("""
        for (const name of "ba") await client.send(name, 1, { start });
        await work((job, context) => Promise.race([context.waitFor("a"), context.waitFor("b")]));
    """)
    assert {step.name: step.was_awaited for step in q.get(1).steps} == {"b": True, "a": False}


def test_a_job_that_goes_back_to_sleep_has_reported_its_message(q, run):
    run("""
        await client.send("add", 1, { start });
        await work(async (job, context) => { while (await context.waitFor("add")); });
    """)
    assert (q.get(1).waiting_for, q.get(1).steps[0].was_awaited) == ("add", True)


def test_mistakes_are_refused(q, run, wording):
    printed = run("""
        for (const [value, options] of [[1, {}], [null, { start }], [1, { start: {} }], [1, { start, id: "a" }]]) {
          await client.send("say", value, options).catch((error) => console.log(error.name));
        }
        await client.enqueue(null, start);
        await work((job, context) => context.enqueueNext([{ ...start, queue: "other" }], { ifUnread: "say" }));
    """)
    assert printed == ["TypeError"] * 4
    assert q.get(1).errors[0].error.splitlines()[0] == wording


def test_a_job_names_its_running_step_and_then_its_failed_step(q, run):
    printed = run("""
        await client.enqueue(null, start);
        await work(async (job, context) => {
          await context.step("fetch", () => 1);
          await context.step("bill", async () => {
            while (!(await client.get(1)).tries?.running_steps) await new Promise((wake) => setTimeout(wake, 100));
            console.log((await client.get(1)).tries.running_steps[0].name);
            throw new Error("no route");
          });
        });
    """)
    job = q.get(1)
    assert printed == [step.name for step in job.tries.failed_steps] == ["bill"]
    assert None not in (job.steps[0].run_seconds, job.tries.failed_steps[0].run_seconds)
