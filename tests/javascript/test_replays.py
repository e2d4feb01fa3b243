"""A replay in Node.js takes the same path, or its job is stopped. test_steps.py runs the generated programs."""

from __future__ import annotations

import pytest

from tests.harness.processes import START_S
from tests.javascript.package import start

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM = """
import { Client, Worker } from "cqueue-client";

class Down extends Error {}
const worker = new Worker();
const fail = (error) => Promise.reject(error);
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
let count = 0, pages = 0;
const { childrenPage } = Client.prototype;
Client.prototype.childrenPage = function (...all) { pages++; return childrenPage.apply(this, all); };
worker.job(async (job, context) => { HANDLER });
SETUP
await worker.run({ untilEmpty: true });
"""


@pytest.fixture
def run(q, project, cleanup, still_clock):
    def run(handler, setup=""):
        q.enqueue(max_attempts=4, backoff={"seconds": 0})
        program = PROGRAM.replace("HANDLER", handler).replace("SETUP", setup)
        start(program, q.address, project, cleanup).communicate(timeout=START_S)
        return q.get(1)

    return run


@pytest.mark.parametrize(
    ("reaction", "is_parked"), [('await context.step("refund", () => 1)', True), ("return", True), ("", False)]
)
def test_an_unlisted_error_parks_only_a_job_that_takes_another_path(run, reaction, is_parked):
    job = run(f"""
        const error = await context.step("courier", () => fail(new Down())).catch((error) => error);
        if (!(error instanceof Down)) {{ {reaction}; }}
        await context.step("post", () => 1);
        await context.sleep("travel", {{ seconds: 0 }});
    """)
    assert (bool(job.parked), [step.name for step in job.steps]) == (is_parked, ["post", "travel"])


def test_the_oldest_errors_make_room(q, run):
    q.configure_queue("default", max_steps_bytes=5_000)
    job = run("""
        let seen = "";
        for (const letter of [..."abcdefgh", ""]) {
          const upload = () => letter && fail(new Error(letter.repeat(1000)));
          await context.step("upload", upload).catch((error) => (seen += error.message[0]));
        }
        await context.step("report", () => "x".repeat(2500));
        await context.sleep("again", { seconds: 0 });
        return seen;
    """)
    assert job.result == "gggggggh"


def test_a_replay_reads_the_children_of_its_gathers_together(run):
    job = run("""
        if (job.parent_id) return job.payload;
        pages = 0;
        const results = [];
        for (const payload of "abcd") results.push(...(await context.gather(payload, [{ payload }])));
        await context.sleep("again", { seconds: 0 });
        return [results.join(""), pages];
    """)
    assert job.result == ["abcd", 1]


@pytest.mark.parametrize(
    "code",
    [
        'await Promise.all([context.waitFor("stop"), ask()]);',
        'await Promise.race([context.waitFor("stop").then(() => 1), ask()]);',
        'context.waitFor("stop").then(() => 1); await ask();',
    ],
)
def test_a_wait_strands_no_branch_that_reads(run, code):
    job = run('const ask = async () => { await pause(100); await context.waitFor("approval"); };' + code)
    assert len(job.waits) == 2


def test_a_fallback_of_the_last_attempt_stays_chosen(run):
    job = run("""
        try {
          await context.step("card", () => count++ >= 4 || fail(new Error()));
        } catch (error) {
          if (!context.isLastAttempt) throw error;
          await context.step("invoice", () => 1);
        }
        await context.sleep("pack", { seconds: 0 });
        return [count, context.isLastAttempt];
    """)
    assert job.result == [4, False]


@pytest.mark.parametrize(
    ("read", "result"),
    [("issues", [1]), ("traits", None), ("headers.get('X-Plan')", None), ("response.headers['x-plan']", None)],
)
def test_a_hidden_property_or_a_header_is_kept_or_parks_the_job(run, read, result):
    job = run(f"""
        const headers = {{ "x-plan": "free" }};
        const thrown = Object.assign(new Error(), {{ headers: new Headers(headers), response: {{ headers }} }});
        Object.defineProperties(thrown, {{ issues: {{ value: [1] }}, traits: {{ value: new WeakSet() }} }});
        const error = await context.step("ask", () => fail(thrown)).catch((error) => error);
        await context.sleep("later", {{ seconds: 0 }});
        return error.{read};
    """)
    assert (job.result, bool(job.parked)) == (result, result is None)


def test_the_getters_of_plain_objects_and_a_long_computed_message_are_kept(run):
    job = run("""
        class Invalid extends Error { get message() { return JSON.stringify("x".repeat(3000)); } }
        const thrown = Object.assign(new Invalid(), { detail: { card: { get digits() { return 4242; } } } });
        const error = await context.step("ask", () => fail(thrown)).catch((error) => error);
        await context.sleep("later", { seconds: 0 });
        return [error.detail.card.digits, JSON.parse(error.message).length];
    """)
    assert job.result == [4242, 3000]


@pytest.mark.parametrize(
    ("read", "result"),
    [
        ("at.getTime()", 5),
        ("list[0].inner.code", "E1"),
        ("list[0].amount === 7n", True),
        ("response.status", 429),
        ("detail.user", None),
        ("detail.password", None),
        ("response.json()", None),
        ("client.region", None),
        ("isFatal()", None),
    ],
)
def test_a_property_gives_what_it_gave_at_first_or_parks_the_job(run, read, result):
    job = run(f"""
        class Client {{ get region() {{ return "eu"; }} }}
        class Unlisted extends Error {{ isFatal() {{ return true; }} }}
        const list = [{{ inner: Object.assign(new Error(), {{ code: "E1" }}), amount: 7n }}];
        const detail = {{ user: "ann", password: "hidden" }};
        const response = new Response("", {{ status: 429 }});
        const properties = {{ at: new Date(5), list, detail, response, client: new Client() }};
        const thrown = Object.assign(new Unlisted(), properties);
        const error = await context.step("ask", () => fail(thrown)).catch((error) => error);
        await context.sleep("later", {{ seconds: 0 }});
        return error.{read};
    """)
    assert (job.result, bool(job.parked)) == (result, result is None)


def test_a_rebuilt_error_has_its_markers_and_can_be_printed(run):
    job = run("""
        const { inspect } = await import("node:util");
        const marker = Symbol.for("shop.error");
        const thrown = Object.assign(new Error("no"), { [marker]: true, errors: [() => {}], toJSON: () => 1 });
        Object.defineProperty(thrown, "toString", { value: () => "own" });
        const error = await context.step("ask", () => fail(thrown)).catch((error) => error);
        await context.sleep("later", { seconds: 0 });
        return [error[marker], `${error}`, JSON.stringify(error), inspect(error).split("\\n")[0]];
    """)
    assert job.result == [True, "Error: no", "{}", "Error: no"]


@pytest.mark.parametrize(
    ("use", "result"),
    [
        ("[typeof error.request.pipe, typeof error.isRetryable]", ["function", "function"]),
        ("error.request.pipe()", None),
        ("error.isRetryable?.()", None),
    ],
)
def test_a_method_whose_code_is_not_known_parks_the_job_only_if_it_is_called(run, use, result):
    job = run(f"""
        class Request {{ pipe() {{}} }}
        class Busy extends Error {{ request = new Request(); isRetryable() {{ return true; }} }}
        const error = await context.step("ask", () => fail(new Busy())).catch((error) => error);
        await context.sleep("later", {{ seconds: 0 }});
        return {use};
    """)
    assert (job.result, bool(job.parked)) == (result, result is None)


def test_a_large_value_of_an_error_is_read_only_up_to_the_size_limit(run):
    job = run("""
        const row = new Proxy({ id: 1 }, { ownKeys: (target) => (count++, Reflect.ownKeys(target)) });
        const response = { status: 422, data: { rows: Array(100_000).fill(row) } };
        const thrown = Object.assign(new Error(), { response });
        const error = await context.step("ask", () => fail(thrown), { maxAttempts: 1 }).catch((error) => error);
        await context.sleep("later", { seconds: 0 });
        return [error.response.status, count < 20_000];
    """)
    assert job.result == [422, True]


REFUNDING = """
    try {
      await context.step("ship", () => count++ >= 4 || fail(new Error()));
    } catch (error) {
      if (!context.isLastAttempt) throw error;
      await context.step("refund", () => 1);
      THEN
      throw error;
    }
"""


AFTER_THE_REFUND = {
    "nothing": "",
    "a replay": 'await context.sleep("replay", { seconds: 0 });',
    "branches": 'await Promise.all([context.step("mail", () => 1), context.step("restock", () => 1)]);',
    "a second read": "context.isLastAttempt;",
    "errors until the last attempt": 'if (job.attempt < 7) throw new Error("no alert");',
}


@pytest.mark.parametrize("then", AFTER_THE_REFUND)
def test_a_refund_in_the_last_attempt_gives_the_failed_step_no_retry(run, then):
    job = run(REFUNDING.replace("THEN", AFTER_THE_REFUND[then]))
    names = [step.name for step in job.steps]
    assert (job.status, names[0], [each.name for each in job.step_errors]) == ("DEAD", "refund", ["ship"])
    assert "ship" not in names
