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


@pytest.mark.parametrize("settings", ["{}", ENCRYPTED], ids=["plain", "encrypted"])
def test_the_result_and_output_of_a_message_follow_it_to_a_successor_of_the_same_type(run, settings):
    code = """
        const sent = [];
        for (const text of "abc") sent.push(await client.send("say", text, { start, message_id: `${text}; ü` }));
        await work(async (job, context) => {
          const text = await context.waitFor("say");
          context.write(text);
          context.enqueueNext([{ ...start, type: job.id === 1 ? job.type : "other" }], { ifUnread: "say" });
          return text.toUpperCase();
        });
        for (const each of [...sent, sent[1].id]) console.log(await client.result(each));
        async function shown(after) {
          const events = [];
          for await (const event of client.output(sent[1], { after })) events.push(event);
          console.log(events.map((event) => event.value ?? event.kind).join());
          return events;
        }
        for (const { position } of (await shown()).slice(0, -1)) await shown(position);
    """
    assert run(code, settings) == ["A", "B", "B", "A", "a,drop,b,end", "drop,b,end", "b,end", "end"]


@pytest.mark.parametrize("settings", ["{}", ENCRYPTED], ids=["plain", "encrypted"])
def test_calls_that_need_no_steps_download_none(run, settings):
    code = """
        const parse = JSON.parse;
        let large = 0;
        JSON.parse = (text, ...rest) => {
          if (text.length > 50_000 && /^{"id":1,.{0,99}"status"/.test(text)) large++;
          return parse(text, ...rest);
        };
        const handler = async (job, context) => {
          if (job.id !== 1) return;
          await context.step("think", () => "x".repeat(100_000));
          await context.gather("tools", [{}]);
          return context.waitFor("say");
        };
        const job = await client.enqueue(null, start);
        await work(handler);
        await client.send("say", 1, { job });
        await client.send("say", 2, { start });
        console.log(large);
        await work(handler);
        large = 0;
        console.log(await client.result(job), large, (await client.get(job)).steps.length > 0, large > 0);
    """
    assert run(code, settings) == ["0", "1", "0", "true", "true"]


def test_each_new_message_restarts_the_time_limit(q, run):
    """The timers of one process fire in their order, however slow the machine is."""
    code = """
        for (const text of "abcd") await client.send("say", text, { start });
        const worker = new Worker(undefined, { timeoutSeconds: 1 });
        worker.job(async (job, context) => {
          for (let turn = 0; turn < 4; turn++) {
            console.log(await context.waitFor("say"));
            await new Promise((resolve) => setTimeout(resolve, 300));
          }
          console.log(context.signal.aborted);
          await new Promise((resolve) => context.signal.addEventListener("abort", resolve));
        });
        await worker.run({ untilEmpty: true });
    """
    assert run(code) == [*"abcd", "false"]
    assert "timed out" in q.get(1).errors[-1].error


def test_the_reason_for_parking_names_the_malformed_message(q, run):
    code = """
        for (const cents of [100, 200, "3.00", 400]) await client.send("add", cents, { start });
        await work(async (job, context) => {
          for (;;) await context.waitFor("add", { parse: (cents) => cents.toFixed() });
        });
    """
    run(code)
    assert "the step add#3 " in q.get(1).parked.reason
