"""How workers in Node.js share jobs. tests/worker/fleet has the nodes' side of these rules."""

from __future__ import annotations

import pytest

from tests.javascript.programs import Run

pytestmark = pytest.mark.javascript

FLEET = """
const workers = [];
const start = (handler, settings) => {
  workers.push(new Worker(undefined, { log, ...settings }).job("a", handler));
  void workers.at(-1).run();
};
let open;
const gate = new Promise((resolve) => (open = resolve));
const end = () => (open(), Promise.all(workers.map((worker) => worker.stop())));
const add = (length, options) => client.enqueueMany(Array.from({ length }, () => ({ type: "a", ...options })));
const reasonsOf = async (id) => (await client.call("GET /jobs/{id}/explain", { id })).reasons;
"""


def test_idle_workers_share_a_burst(run: Run) -> None:
    program = """
        const counts = [0, 0];
        for (const at of [0, 1]) start(() => (counts[at]++, gate));
        await until(async () => (await client.call("GET /cluster", {})).consumers_waiting === 2);
        await add(6);
        await until(() => counts[0] + counts[1] === 6);
        show(counts);
        await end();
    """
    assert run(FLEET + program) == [[3, 3]]


def test_a_failing_worker_steps_back_until_a_job_succeeds(run: Run) -> None:
    program = """
        let hasBegun, isRepaired, failures = 0;
        const events = [];
        await add(200, { max_attempts: 100 });
        start(() => ((hasBegun = true), gate), { concurrency: 1 });
        await until(() => hasBegun);
        const broken = () => isRepaired || (failures++, fail("full")());
        start(broken, { log: (event) => event.startsWith("worker_") && events.push(event) });
        await until(() => events.length === 1);
        await until(async () => (await reasonsOf(200)).includes("left_out_stepped_back"));
        isRepaired = true;
        await until(() => events.length === 2);
        show([events, failures < 50]);
        await end();
    """
    assert run(FLEET + program) == [[["worker_steps_back", "worker_resumes"], True]]


@pytest.mark.parametrize("failing", ['fail("full"), { neverStepBack: true }', '() => { throw new Retry("busy"); }'])
def test_a_worker_goes_on_if_the_rule_is_off_or_its_handler_asks_for_retries(run: Run, failing: str) -> None:
    program = f"""
        let hasBegun;
        await add(200, {{ max_attempts: 1 }});
        start(() => ((hasBegun = true), gate), {{ concurrency: 1 }});
        await until(() => hasBegun);
        start({failing});
        show((await client.wait(200)).status);
        await end();
    """
    assert run(FLEET + program) == ["DEAD"]


def test_prefetched_jobs_are_offered_and_reach_an_idle_worker(run: Run) -> None:
    program = """
        let isStuck, moved = 0;
        const advised = [];
        const checkIn = Client.prototype.checkIn;
        Client.prototype.checkIn = async function (body, how) {
          const advice = await checkIn.call(this, body, how);
          if (body.waiting?.length) advised.push(body.waiting[0].type);
          return advice;
        };
        await add(500);
        start((job) => job.id === 400 && ((isStuck = true), gate), { concurrency: 1 });
        await until(() => isStuck);
        start(() => moved++);
        await until(() => moved === 100);
        show(advised[0]);
        await end();
    """
    assert run(FLEET + program) == ["a"]


def test_a_worker_numbers_its_loads(run: Run) -> None:
    program = """
        const numbers = [];
        const { subscribe } = await import("node:diagnostics_channel");
        subscribe("http.client.request.start", ({ request }) => {
            if (request.hasHeader("Consumer-Load")) numbers.push(request.getHeader("Consumer-Sequence"));
        });
        start(() => {});
        await until(() => new Set(numbers).size >= 2);
        await end();
        show(["1", "2"].map((number) => numbers.includes(number)));
    """
    assert run(FLEET + program) == [[True, True]]


@pytest.mark.parametrize(
    "handlers", ['.job("a", hang).job("mail", mail)', '.job((job) => (job.type === "a" ? hang : mail)())']
)
def test_a_type_that_fails_slowly_leaves_slots_to_a_healthy_type(run: Run, handlers: str) -> None:
    program = f"""
        let hung = 0, before;
        const hang = async () => (hung++, await new Promise((resolve) => setTimeout(resolve, 300)), fail("down")());
        const mail = () => void (before = hung);
        await add(200);
        await add(1, {{ type: "mail" }});
        workers.push(new Worker(undefined, {{ log, concurrency: 4 }}){handlers});
        void workers[0].run();
        await until(() => before !== undefined);
        show(before < 50);
        await end();
    """
    assert run(FLEET + program) == [True]


@pytest.mark.parametrize(("text", "events"), [("no customer 7", []), ("no room left", ["worker_steps_back"])])
def test_retries_count_against_a_worker_only_with_another_error(run: Run, text: str, events: list[str]) -> None:
    program = f"""
        let hasBegun, failures = 0;
        const events = [];
        await add(1);
        start(() => ((hasBegun = true), gate), {{ concurrency: 1 }});
        await until(() => hasBegun);
        await add(30, {{ max_attempts: 2 }});
        for (let count = 0; count < 30; count++) {{
          const job = await client.call("POST /jobs/dequeue", {{}}, {{ count: 1 }});
          const {{ id, lease_token }} = job.jobs[0];
          const report = {{ lease_token, error: "Error: no customer 12", retry_in_seconds: 600 }};
          await client.call("POST /jobs/{{id}}/fail", {{ id }}, report);
        }}
        const filter = {{ statuses: ["SCHEDULED"] }};
        await client.call("POST /jobs/update", {{}}, {{ filter, changes: {{ delay_seconds: 0 }} }});
        const broken = () => {{ failures++; throw new Error("{text}"); }};
        start(broken, {{ concurrency: 1, log: (event) => event === "worker_steps_back" && events.push(event) }});
        await until(() => failures === 30 || events.length > 0);
        show(events);
        await end();
    """
    assert run(FLEET + program) == [events]


def test_the_slow_failure_of_a_step_leaves_slots_to_a_healthy_type(run: Run) -> None:
    program = """
        let hung = 0, before;
        const hang = async () => (hung++, await new Promise((resolve) => setTimeout(resolve, 300)), fail("down")());
        await add(100);
        await add(1, { type: "mail" });
        const worker = new Worker(undefined, { log, concurrency: 4 }).job("mail", () => void (before = hung));
        workers.push(worker.job("a", (job, context) => context.step("call", hang, { maxAttempts: 9 })));
        void worker.run();
        await until(() => before !== undefined);
        show(before < 50);
        await end();
    """
    assert run(FLEET + program) == [True]


def test_a_type_with_long_runs_yields_and_leaves_a_slot_free(run: Run) -> None:
    program = """
        const ends = [];
        let mails = 0;
        const worker = new Worker(undefined, { log, concurrency: 4, prefetch: 0 });
        worker.job("a", () => Promise.race([gate, new Promise((resolve) => ends.push(resolve))]));
        workers.push(worker.job("mail", () => void mails++));
        await add(100);
        await add(1, { type: "mail" });
        void worker.run();
        const timer = setInterval(() => mails || ends.shift()?.(), 500);
        await until(() => mails === 1);
        clearInterval(timer);
        for (const id of [102, 103]) await add(1, { type: "mail" }), await client.wait(id);
        show([ends.length < 4, (await client.get(50)).status]);
        await until(async () => (await reasonsOf(50)).includes("left_out_long_runs"));
        await end();
    """
    assert run(FLEET + program) == [[True, "QUEUED"]]


SLOW_EXPORTS = """
const { SlowFailures } = await import(new URL("worker/engine/slow-failures.js", import.meta.resolve("cqueue-client")));
const at = (seconds) => new Date(seconds * 1000).toISOString();
const job = (type, waited = 0) => ({ type, priority: 500, created_at: at(0), lease_expires_at: at(waited + 30) });
const plan = { sharesSlots: true, concurrency: 8, leaseSeconds: 30, which: {} };
const rule = new SlowFailures(plan, () => Array(5).fill({ job: job("export") }));
const yields = (nowMs) => {
  rule.noteLongRun({ job: job("export"), seenMs: nowMs, tookMs: 5_000 });
  return rule.choose(3, ["export", "mail"], 3, nowMs).healthy !== undefined;
};
show(yields(0));
"""


def test_long_runs_yield_to_a_flood_only_if_they_fail(run: Run) -> None:
    program = """
        rule.refuse([job("mail", 9)], 1, 0);
        show(yields(0));
        rule.noteFailure(job("export"), 0, 5_000);
        show(yields(0));
    """
    assert run(SLOW_EXPORTS + program) == [True, False, True]


def test_a_type_does_not_yield_while_it_keeps_having_quick_runs(run: Run) -> None:
    program = """
        for (let count = 0; count < 32; count++) rule.noteSuccess({ job: job("export"), beganMs: 0 }, 5);
        show(yields(500));
        show(yields(1_500));
    """
    assert run(SLOW_EXPORTS + program) == [True, False, True]


def test_a_clogged_worker_gives_back_its_prefetch_if_keys_share_time(run: Run) -> None:
    program = """
        let begun = 0;
        await client.call("PATCH /queues/{name}", { name: "default" }, { fairness_by: "time" });
        await add(5, { fairness_key: "ada" });
        start(() => (begun++, gate), { concurrency: 2, prefetch: 3 });
        await until(async () => begun === 2 && (await client.get(5)).status === "QUEUED");
        show((await client.get(2)).status);
        await end();
    """
    assert run(FLEET + program) == ["IN_PROGRESS"]


def test_a_worker_gives_back_stranded_jobs_of_an_explicit_prefetch_if_keys_share_time(run: Run) -> None:
    """No run is long enough to clog the worker."""
    program = """
        let begun = 0;
        await client.call("PATCH /queues/{name}", { name: "default" }, { fairness_by: "time" });
        await add(200, { fairness_key: "ada" });
        start(() => (begun++, new Promise((resolve) => setTimeout(resolve, 300))), { concurrency: 1, prefetch: 199 });
        await until(async () => begun > 1 && (await client.get(100)).status === "QUEUED");
        show(begun < 100);
        await end();
    """
    assert run(FLEET + program) == [True]


def test_children_and_next_jobs_inherit_a_customers_limit_key(run: Run) -> None:
    program = """
        await add(1, { fairness_key: "ada", limit_key: "ada" });
        const worker = new Worker(undefined, { log }).job(() => {});
        worker.job("a", async (job, context) => {
          await context.gather("parts", [{}]);
          context.enqueueNext([{}, { limit_key: "b" }, { fairness_key: "b" }, { shared_limit: "b" }, { queue: "b" }]);
        });
        await worker.run({ untilEmpty: true });
        for (let id = 2; id <= 7; id++) show((await client.get(id)).limit_key ?? null);
    """
    assert run(FLEET + program) == ["ada", "ada", "b", None, None, None]
