"""`stepTries` in Node.js. tests/worker/steps/test_step_tries.py has the rules in Python."""

from __future__ import annotations

import json

import pytest

from tests.harness.processes import START_S
from tests.javascript.package import start

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM = """
import { Dead, Retry, Worker } from "cqueue-client";

class Unlisted extends Error {}
const effects = [];
const effect = (name, failures = 0, Kind = Error) => () => {
  effects.push(name);
  if (effects.filter((each) => each === name).length <= failures) throw new Kind(`${name} is down`);
};
const saga = async (context, { ship = Infinity, refund = 0, Kind, options, then = (error) => error } = {}) => {
  try {
    await context.step("ship", effect("ship", ship, Kind), options);
  } catch (error) {
    await context.step("refund", effect("refund", refund));
    throw then(error);
  }
};
const worker = new Worker(undefined, { log() {}, ...OPTIONS });
worker.job(async (job, context) => { HANDLER });
await worker.run({ untilEmpty: true });
console.log(JSON.stringify(effects));
"""
NO_BACKOFF = {"seconds": 0}


@pytest.fixture
def run(q, project, cleanup):
    """Runs a handler until the first job waits or has ended. Returns the job, and the effects of its steps."""

    def run(handler, options="{}"):
        program = PROGRAM.replace("HANDLER", handler).replace("OPTIONS", options)
        process = start(program, q.address, project, cleanup)
        printed, _ = process.communicate(timeout=START_S)
        return q.get(1), json.loads(printed)

    return run


@pytest.mark.parametrize(
    ("how", "status", "expected"),
    [
        ("ship: 4", "CONCLUDED", ["ship"] * 5),
        ("refund: 4", "DEAD", ["ship"] * 5 + ["refund"] * 5),
        ("Kind: Retry", "DEAD", ["ship"] * 5 + ["refund"]),
        ("Kind: Dead", "DEAD", ["ship", "refund"]),
        ("options: { maxAttempts: 1 }", "DEAD", ["ship", "refund"]),
        ("options: { retryIf: () => false }", "DEAD", ["ship", "refund"]),
        (
            "ship: 5, then: (cause) => Object.assign(new Retry(), { cause })",
            "SCHEDULED",
            [*["ship"] * 5, "refund"],
        ),
    ],
)
def test_a_step_has_its_tries_and_does_not_run_after_its_undoing(q, run, how, status, expected):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run(f"await saga(context, {{ {how} }});")
    assert (job.status, effects) == (status, expected)


def test_a_plain_redrive_runs_no_step_even_if_the_class_of_the_error_is_not_listed(q, run, wording):
    q.enqueue(backoff=NO_BACKOFF)
    job, _ = run("await saga(context, { Kind: Unlisted });")
    assert job.errors[-1].error.splitlines()[1] == wording
    assert q.redrive_where(queue="default", skip_handled=True).refused == {"handled": 1}
    q.redrive(1)
    job, effects = run("await saga(context, { Kind: Unlisted });")
    assert (job.status, effects) == ("DEAD", [])


def test_an_uncaught_error_gets_the_attempts_of_its_job(q, run):
    q.enqueue(backoff=NO_BACKOFF, max_attempts=7)
    job, effects = run('await context.step("ship", effect("ship", Infinity));')
    assert (job.status, len(effects), len(job.errors), job.step_errors) == ("DEAD", 7, 7, ())


def test_a_further_call_has_one_try(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run("""
        let calls = 1;
        while (await context.step("ask", effect("ask", 7)).then(() => false, () => true)) calls++;
        await context.sleep("again", { seconds: 0 });
        return calls;""")
    assert (job.result, len(effects), len(job.errors)) == (4, 8, 4)


@pytest.mark.parametrize(
    "wait", ["", 'context.sleep("nap", { seconds: 0 }).then(() => context.step("after", () => {})),']
)
def test_eight_branches_without_catch_outlast_the_tries_of_their_steps(q, run, wait):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run(f"""
        const branch = async (at) => {{
          for (const part of "abc") await context.step(at + part, effect(at + part, part === "b" ? 7 : 0));
        }};
        await Promise.all([{wait} ...[..."01234567"].map(branch)]);""")
    assert (job.status, len(effects)) == ("CONCLUDED", 8 * 10)


def test_a_retry_does_not_wait_for_a_step_that_waits_for_the_failed_branch(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run("""
        let finish;
        const done = new Promise((resolve) => { finish = resolve; });
        const consumer = context.step("consume", () => done);
        await context.step("produce", effect("produce", 2)).finally(finish);
        await consumer;""")
    assert (job.status, effects) == ("CONCLUDED", ["produce"] * 3)
    assert ["produce is down" in each.error for each in job.errors] == [True, True]


@pytest.mark.parametrize(("hotel", "flights"), [("1, Dead", 1), ("5", 5)])
def test_a_branch_that_the_handler_has_left_behind_does_not_run_after_the_undoing(q, run, hotel, flights):
    handler = """
        let begin;
        const refunding = new Promise((resolve) => { begin = resolve; });
        const flight = async () => {
          if (effects.filter((each) => each === "flight").length === 4) await refunding;
          effect("flight", FLIGHT)();
        };
        try {
          await Promise.all([context.step("flight", flight), context.step("hotel", effect("hotel", HOTEL))]);
        } catch (error) {
          await context.step("refund", begin);
          throw error;
        }"""
    failing = handler.replace("FLIGHT", "5").replace("HOTEL", hotel)
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run(failing)
    assert (job.status, effects.count("flight")) == ("DEAD", flights)
    q.redrive(1)
    assert run(failing)[1] == []
    q.redrive(1, from_step="hotel")
    assert run(handler.replace("FLIGHT", "0").replace("HOTEL", "0"))[0].status == "CONCLUDED"


def test_a_saga_gets_its_tries_although_the_saga_of_another_branch_has_failed(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run("""
        const other = async () => { await context.step("other", effect("other", 1)); };
        await Promise.all([saga(context, { Kind: Dead }), other()]);""")
    assert (job.status, sorted(effects)) == ("DEAD", ["other", "other", "refund", "ship"])


def test_a_retry_loop_and_a_slow_declined_step_outlast_the_cancelling_of_a_retry(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run("""
        let finish;
        const done = new Promise((resolve) => { finish = resolve; });
        const charge = context.step("charge", () => done.then(effect("charge", 9)), { maxAttempts: 1 }).catch(() => {});
        while (await context.step("mail", effect("mail", 1)).then(() => false, () => true)) finish();
        finish();
        await charge;""")
    assert (job.status, effects) == ("CONCLUDED", ["mail", "charge", "mail"])


def test_a_step_keeps_its_own_backoff_beside_the_tries_of_another_branch(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run("""
        const pay = context.step("pay", effect("pay", 1), { maxAttempts: 3, backoff: 3600 });
        await Promise.all([pay, context.step("mail", effect("mail", 2))]);""")
    assert (job.status, sorted(effects)) == ("SCHEDULED", ["mail", "mail", "mail", "pay"])


def test_the_waits_of_a_replay_for_reading_branches_restart_the_time_limit(q, project, cleanup):
    """In the replay, each read begins after the read before, so the ten reads exceed the limit."""
    program = """
        import { Worker } from "cqueue-client";
        const worker = new Worker(undefined, { timeoutSeconds: 6 });
        worker.job(async (job, context) => {
          const isReplay = job.steps !== undefined;
          const branch = async (name) => {
            await context.step(`sign ${name}`, () => {});
            if (isReplay) await new Promise((read) => setTimeout(read, 700));
            await context.step(`file ${name}`, () => {});
          };
          if (isReplay) await Promise.all([..."abcdefghij"].map(branch));
          else for (const name of "abcdefghij") await branch(name);
          await context.waitFor("boss");
        });
        await worker.run({ untilEmpty: true });"""
    q.enqueue()
    start(program, q.address, project, cleanup).communicate(timeout=START_S)
    q.answer(1, "boss", 1)
    start(program, q.address, project, cleanup).communicate(timeout=START_S)
    assert (q.get(1).status, q.get(1).errors) == ("CONCLUDED", ())


@pytest.mark.parametrize("options", ["{}", "{ maxAttempts: 3, backoff: { seconds: 600 } }"])
@pytest.mark.parametrize(
    "thrown", ['Object.assign(new Error("away", { cause: "hidden" }), LOGIN)', '{ message: "away", ...LOGIN }']
)
def test_a_try_stores_only_the_class_and_the_message_of_its_error(q, run, thrown, options):
    q.enqueue(backoff={"seconds": 600})
    thrown = thrown.replace("LOGIN", '{ login: "hidden" }')
    job, _ = run(f'await context.step("charge", () => Promise.reject({thrown}), {options});')
    [stored] = job.step_errors
    assert (stored.error["message"], "hidden" in str(stored.error)) == ("away", False)


def test_a_step_that_polls_leaves_the_status_healthy(q, run):
    q.enqueue()
    handler = """
        const poll = () => Promise.reject(new Retry("not yet", { inSeconds: 600 }));
        await context.step("poll", poll, { maxAttempts: 99 });"""
    for _ in range(8):
        q.advance(601)
        job, _ = run(handler)
    assert job.step_errors[0].error["attributes"] == {"inSeconds": 600}
    assert (job.step_errors[0].error["tries"], q.status().problems) == (8, ())


# -- the rules of tests/worker/steps/test_counting_tries.py


def test_a_concluded_job_shows_the_error_that_its_handler_has_caught_last(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, _ = run('await context.step("optional", effect("optional", Infinity)).catch(() => {});')
    assert [(each.name, each.will_retry) for each in job.step_errors] == [("optional", False)]


def test_a_job_that_dies_of_its_own_decision_gets_all_tries_back_from_a_redrive(q, run):
    handler = 'await context.step("ship", effect("ship", 9)).catch((cause) => { throw new Dead("no", { cause }); });'
    q.enqueue(backoff=NO_BACKOFF)
    run(handler)
    q.redrive(1)
    assert run(handler)[1] == ["ship"] * 5


def test_a_final_error_gives_the_attempts_back_once(q, run):
    q.enqueue(backoff=NO_BACKOFF, max_attempts=3)
    job, effects = run("""
        try { await context.step("optional", effect("optional", 9)); } catch {}
        await context.step("ship", () => effect(`ship ${context.isLastAttempt}`, 9)());""")
    assert (job.status, effects[3:]) == ("DEAD", ["ship false", "ship false", "ship true"])


def test_the_longest_delay_that_a_branch_asks_for_holds_for_the_job(q, run):
    q.enqueue()
    job, _ = run("""
        const poll = (inSeconds) => context.step(`${inSeconds}`, () => { throw new Retry("later", { inSeconds }); });
        await Promise.all([1_000, 60_000, 2_000].map(poll));""")
    assert (job.run_at - job.errors[0].at).total_seconds() == pytest.approx(60_000, abs=1)


def test_an_operator_can_end_the_backoff_of_a_step_with_retries_of_its_own(q, run):
    handler = 'await context.step("pay", effect("pay", FAILURES), { maxAttempts: 2, backoff: 3600 });'
    q.enqueue()
    run(handler.replace("FAILURES", "1"))
    q.update(1, run_now=True)
    assert run(handler.replace("FAILURES", "0"))[0].status == "CONCLUDED"


def test_a_try_does_not_count_while_its_retry_interrupts_a_branch_that_makes_progress(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run("""
        let leave;
        const left = new Promise((resolve) => { leave = resolve; });
        const pages = async () => { for (const page of "123") await context.step(page, () => left); };
        await Promise.all([pages(), saga(context, { ship: 5 }).finally(leave)]);""")
    assert (job.status, effects) == ("CONCLUDED", ["ship"] * 6)


def test_a_wait_that_a_failed_attempt_has_called_does_not_follow_a_later_error(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run("""
        const ship = context.step("ship", effect("ship", 5));
        const remind = async () => {
          if (job.attempt > 1) await ship.catch(() => {});
          await context.sleep("reminder", { seconds: 0 });
        };
        await Promise.all([ship, remind()]);""")
    assert (job.status, effects) == ("CONCLUDED", ["ship"] * 6)


@pytest.mark.parametrize(("end", "is_parked"), [("return", True), ('throw new Error("a read has failed")', False)])
def test_an_unlisted_error_parks_a_job_that_ends_early_but_not_one_that_fails(q, run, end, is_parked):
    q.enqueue(backoff={"seconds": 3_600})
    job, _ = run(f"""
        try {{ await context.step("card", effect("card", 1, Unlisted), {{ maxAttempts: 1 }}); }} catch {{}}
        if (job.steps) {end};
        await context.step("mail", effect("mail"));
        await context.sleep("again", {{ seconds: 0 }});""")
    assert (job.parked is not None, len(job.errors)) == (is_parked, int(not is_parked))


# -- branches behind a limiter

LIMITED = """
    let free = 2;
    const queued = [];
    const limit = async (act) => {
      if (free-- <= 0) await new Promise((go) => queued.push(go));
      try { return await act(); } finally { free++; queued.shift()?.(); }
    };
    const items = (act) => [..."abcd"].map((name) => limit(() => act(name)));
"""

BESIDE_CRM = """
    // As in p-limit, the second reaction to the result hides the handler from the asynchronous stack trace.
    const limit = (act) => new Promise((resolve) => {
      const result = act();
      resolve(result);
      result.catch(() => {});
    });
    let noteCall;
    const isCalled = new Promise((resolve) => { noteCall = resolve; });
    const crm = (failures) => context.step("crm", async () => {
      if (job.attempt === 5) await isCalled.then(() => new Promise(setImmediate));
      effect("crm", failures)();
    });
    const withFallback = async (name, fallback) => {
      try {
        await context.step(name, effect(name, Infinity));
      } catch {
        noteCall();
        await context.step(fallback, effect(fallback));
      }
    };
"""
"""The fifth try of "crm" fails just after the other branch has called its fallback."""


def test_steps_behind_a_limiter_outlast_an_outage_with_25_tries(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    handler = f"""{LIMITED}
        await Promise.all(items((name) => context.step(name, effect(name, "ab".includes(name) ? 7 : 0))));"""
    job, effects = run(handler, "{ stepTries: 25 }")
    assert (job.status, effects.count("c"), effects.count("d")) == ("CONCLUDED", 1, 1)


def test_a_redrive_of_the_failed_steps_revives_a_fan_out_that_has_died_in_an_outage(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    handler = f"""{LIMITED}
        const steps = items((name) => context.step(name, effect(name, "ab".includes(name) ? FAILURES : 0)));
        await Promise.allSettled(steps);
        await Promise.all(steps);"""
    job, effects = run(handler.replace("FAILURES", "7"))
    assert (job.status, sorted(effects[10:])) == ("DEAD", ["c", "d"])
    q.redrive(1, failed_steps=True)
    job, effects = run(handler.replace("FAILURES", "0"))
    assert (job.status, sorted(effects)) == ("CONCLUDED", ["a", "b"])


def test_a_job_concludes_although_a_branch_uses_its_fallback_beside_a_step_in_an_outage(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run(f"""{BESIDE_CRM}
        const outcomes = await Promise.allSettled([limit(() => withFallback("sms", "mail")), limit(() => crm(8))]);
        for (const {{ reason }} of outcomes) if (reason) throw reason;""")
    assert (job.status, effects.count("sms"), effects.count("mail")) == ("CONCLUDED", 5, 1)


def test_a_refund_behind_a_limiter_runs_beside_a_sibling_that_keeps_failing(q, run):
    q.enqueue(backoff=NO_BACKOFF, max_attempts=8)
    job, effects = run(f"""{BESIDE_CRM}
        await Promise.all([limit(() => withFallback("ship", "refund")), limit(() => crm(Infinity))]);""")
    assert (job.status, effects.count("ship"), effects.count("refund")) == ("DEAD", 5, 1)


def test_a_saga_behind_a_limiter_is_refunded_and_does_not_run_again(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    handler = f"""{LIMITED}
        await Promise.all(items((name) => (name === "a" ? saga(context, {{ ship: 5 }}) : undefined)));"""
    job, effects = run(handler)
    assert (job.status, effects) == ("DEAD", [*["ship"] * 5, "refund"])


def test_a_branch_that_has_caught_the_error_refunds_before_the_error_of_another_branch_ends_the_handler(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run("""
        const mail = () => new Promise((end) => setTimeout(end, 100)).then(effect("mail", Infinity));
        await Promise.all([saga(context), context.step("mail", mail)]);""")
    assert (job.status, effects.count("ship"), effects.count("refund")) == ("DEAD", 5, 1)


@pytest.mark.parametrize(
    ("reaction", "status", "later"),
    [
        ("", "CONCLUDED", ["b"]),
        ('throw new Dead("no", { cause });', "DEAD", ["b"]),
        ('await context.step("refund", effect("refund"));', "CONCLUDED", ["b", "refund"]),
    ],
)
def test_the_next_step_of_a_branch_runs_if_the_handler_catches_the_error(q, run, reaction, status, later):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run(f"""
        const first = context.step("a", effect("a", 5));
        const second = async () => {{ await first.catch(() => {{}}); await context.step("b", effect("b")); }};
        try {{ await Promise.all([second(), first.then().then().then()]); }} catch (cause) {{ {reaction} }}""")
    assert (job.status, effects[5:]) == (status, later)


def test_the_wait_of_another_branch_does_not_suspend_the_job_before_the_next_items(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run(f"""{LIMITED}
        const steps = items((name) => context.step(name, effect(name, "ab".includes(name) ? 5 : 0)));
        await Promise.all([Promise.allSettled(steps), context.sleep("pause", {{ seconds: 50 }})]);""")
    assert (job.waiting_for, effects[10:]) == ("pause", ["c", "d"])


def test_zero_tries_are_refused_with_the_number_to_use_instead(q, run, wording):
    q.enqueue()
    _, effects = run("""
        const options = { stepTries: 0 };
        for (const act of [() => new Worker(undefined, options), () => worker.job("a", () => {}, options)]) {
          try { act(); } catch (error) { effects.push(`${error}`); }
        }
    """)
    of_worker, of_handler = effects
    assert of_worker == of_handler
    assert of_worker == wording


@pytest.mark.parametrize(
    ("options", "runs"),
    [
        ("{ maxAttempts: 1 }", 1),
        ("{ maxAttempts: 3, backoff: 0 }", 3),
        ("{ maxAttempts: 3, retryIf: () => false }", 1),
        ("{ retryIf: () => false }", 1),
    ],
)
def test_an_uncaught_error_at_the_limit_of_a_step_ends_the_job_until_a_redrive(q, run, options, runs):
    q.enqueue(backoff=NO_BACKOFF)
    handler = f'await context.step("charge", effect("charge", Infinity), {options});'
    job, effects = run(handler)
    assert (job.status, len(effects), job.step_errors) == ("DEAD", runs, ())
    assert "redrive the job" in job.errors[-1].error
    assert q.redrive_where(queue="default").matched == 1
    assert len(run(handler)[1]) == runs


CHARGE = 'context.step("charge", effect("charge", 2), { maxAttempts: 1 })'


@pytest.mark.parametrize(
    ("handler", "status", "runs"),
    [
        (f'await {CHARGE}.catch(() => {{}}); throw new Error("unrelated");', "DEAD", 1),
        (f"await {CHARGE}.catch(() => {{ throw new Retry(); }});", "CONCLUDED", 3),
        (f'await {CHARGE}.catch((cause) => {{ throw new Error("wrapped", {{ cause }}); }});', "DEAD", 1),
        (f'await Promise.all([{CHARGE}.catch(() => {{}}), context.step("mail", effect("mail", 9))]);', "DEAD", 1),
    ],
    ids=["other code fails", "Retry", "wrapped", "another branch fails"],
)
def test_only_the_handler_can_ask_to_exceed_the_limit_of_a_step(q, run, handler, status, runs):
    q.enqueue(backoff=NO_BACKOFF, max_attempts=7)
    job, effects = run(handler)
    assert (job.status, effects.count("charge")) == (status, runs)
    assert status == "CONCLUDED" or job.step_errors == ()


def test_the_advice_of_a_dead_job_names_the_steps_that_may_have_had_a_fallback(q, run):
    q.enqueue(backoff=NO_BACKOFF)
    job, _ = run(f'await {CHARGE}.catch(() => context.step("transfer", effect("transfer"))); await saga(context);')
    assert "if it is safe to also repeat charge, for which a fallback" in job.errors[-1].error


SLOW = """
const aborted = () => new Promise((_, reject) => context.signal.addEventListener("abort", () => reject(new Error())));
const slow = (end, maxAttempts) => context.step("charge", () => { effect("charge")(); return end(); }, { maxAttempts });
"""
TIMED = "{ timeoutSeconds: 0.5, graceSeconds: 1, cleanupSeconds: 1 }"


@pytest.mark.parametrize(
    ("handler", "status", "runs"),
    [
        ("await slow(aborted, 2);", "DEAD", 2),
        ("await slow(() => new Promise(() => {}), 1);", "DEAD", 1),
        (
            'await slow(aborted, 1).catch((error) => { if (error.name !== "TimeoutError") throw error; });',
            "CONCLUDED",
            1,
        ),
        ("await slow(async () => { while (!context.reason) await new Promise(setImmediate); }, 1);", "CONCLUDED", 1),
        (f"await {CHARGE}.catch(() => job.attempt > 1 || aborted());", "CONCLUDED", 1),
    ],
    ids=["aborted", "hangs", "caught", "returns late", "after the error"],
)
def test_a_try_counts_if_the_time_limit_passes(q, run, handler, status, runs):
    q.enqueue(backoff=NO_BACKOFF)
    job, effects = run(SLOW + handler, TIMED)
    assert (job.status, len(effects)) == (status, runs)


def test_a_redrive_gives_new_tries_if_the_time_limit_has_ended_the_last_attempt(q, run):
    q.enqueue(max_attempts=1)
    for _ in range(2):
        job, effects = run(f"{SLOW} await slow(aborted, 1);", TIMED)
        assert (job.status, effects) == ("DEAD", ["charge"])
        q.redrive(1)
