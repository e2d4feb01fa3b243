"""A replay in Node.js follows its stored path, or its job is parked. test_steps.py runs the generated detours."""

from __future__ import annotations

import pytest

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM = """
const effects = [];
const count = (name) => effects.filter((each) => each === name).length;
const worker = new Worker(undefined, { log });
worker.job("child", () => 1);
worker.job("order", async (job, context) => {
  const step = (name, failures = 0, options = {}) =>
    context.step(name, () => {
      effects.push(name);
      if (count(name) <= failures) throw new Error(`${name} is down`);
    }, options);
  const once = (name) => step(name, 1, { maxAttempts: 1 });
  const sleep = (name = "pause") => context.sleep(name, { seconds: 0 });
  const isReplay = Boolean(job.steps ?? job.step_errors);
  HANDLER
});
END
show(effects);
"""
WORK = "await worker.run({ untilEmpty: true });"


@pytest.fixture
def work(q, run):
    """Runs a handler until the only order has ended, waits or is parked. Returns the steps that have run."""
    q.enqueue(type="order", backoff={"seconds": 0})

    def work(handler, end=WORK):
        q.update_where({"parked": True}, delay_seconds=0)
        return run(PROGRAM.replace("HANDLER", handler).replace("END", end))[-1]

    return work


STOPPED = {
    "renamed": ('await step(isReplay ? "pay" : "charge"); await sleep();', ["charge"], "begin pay"),
    "changing name": ('await step(`charge ${effects.length}`); await step("ship", 9);', ["charge 0", "ship"], "begin"),
    "removed": ('if (!isReplay) await step("mail"); await sleep(); await step("ship");', ["mail"], "begin ship"),
    "new wait": ('if (isReplay) await context.waitFor("review"); await sleep();', [], "begin review"),
    "new child": (
        'if (isReplay) await context.gather("parts", [{ type: "child" }]); await sleep();',
        [],
        "begin parts",
    ),
    "refund": (
        """try { if (!isReplay) throw new Error("no address"); await step("ship"); }
        catch (error) { await step("refund"); throw error; }""",
        ["refund"],
        "begin ship",
    ),
    "retry": (
        'try { await once("ship"); } catch (cause) { await step("refund"); throw new Retry("again", { cause }); }',
        ["ship", "refund"],
        "begin ship",
    ),
    "numbered refund": (
        'try { await once("ship"); } catch (cause) { await step("refund#17"); throw new Retry("again", { cause }); }',
        ["ship", "refund#17"],
        "begin ship",
    ),
    "return before a wait": ('if (isReplay) return; await step("charge"); await sleep();', ["charge"], "conclude"),
    "return before children": ('if (!isReplay) await context.gather("parts", [{ type: "child" }]);', [], "conclude"),
    "return before a failing step": ('if (!isReplay) await step("ship", 9);', ["ship"], "conclude"),
    "return before a backoff": (
        """if (isReplay) return;
        await Promise.all([step("a", 1, { maxAttempts: 2, backoff: 0 }), step("b").then(() => step("c"))]);""",
        ["a", "b", "c"],
        "conclude",
    ),
    "before the first branch": (
        'await step(isReplay ? "pay" : "charge"); await Promise.all([step("a"), sleep()]);',
        ["charge", "a"],
        "begin pay",
    ),
}


@pytest.mark.parametrize("name", STOPPED)
def test_a_replay_that_leaves_its_path_parks_the_job(q, work, name):
    handler, effects, instead = STOPPED[name]
    assert work(handler) == effects
    assert f"would {instead}" in q.get(1).parked.reason


def test_a_parked_job_names_its_steps_runs_no_catch_block_and_continues_after_a_rollback(q, work, wording):
    handler = 'try { await step("charge"); } catch { effects.push("caught"); } await context.waitFor("packed");'
    work(handler)
    q.answer(1, "packed", 1)
    assert work(handler.replace("charge", "pay")) == []
    assert q.get(1).parked.reason == wording
    assert (work(handler), q.get(1).status) == ([], "CONCLUDED")


HEALTHY = {
    "swapped": (
        'for (const name of isReplay ? "ba" : "ab") await step(name); await sleep(); await step("c");',
        "a b c",
    ),
    "removed last": ('await step("a"); if (!isReplay) await step("b"); await sleep();', "a b"),
    "removed before children": (
        'if (!isReplay) await step("a"); await context.gather("parts", [{ type: "child" }]);',
        "a",
    ),
    "renamed while failing": ('await (isReplay ? step("b") : step("a", 9)); await sleep(); await step("c");', "a b c"),
    "renamed at the end": ('await (isReplay ? step("b") : step("a", 9));', "a b"),
    "early end after plain code": ('if (isReplay) return; await step("a"); throw new Error("no mail");', "a"),
    "patched": (
        'await step(isReplay && (await context.patched("pay")) ? "b" : "a"); await sleep(); await step("c");',
        "a c",
    ),
    "sleep before a retry": (
        'try { await once("a"); } catch (cause) { await sleep(); throw new Retry("", { cause }); } await step("b");',
        "a a b",
    ),
    "optional added": ('context.optional("b"); if (isReplay) await step("b"); await step("a"); await sleep();', "a b"),
    "optional rows": (
        'context.optional("row*"); if (!count("row1")) await step("row1"); await step("row2", 1);',
        "row1 row2 row2",
    ),
    "optional end": ('context.optional("*"); if (isReplay) return; await step("a"); await sleep();', "a"),
    "optional refresh": (
        """context.optional("b");
        try { await once("a"); } catch (cause) { await step("b"); throw new Retry("again", { cause }); }""",
        "a b a",
    ),
    "branch that an error has left behind": (
        """const slow = (isReplay ? pause(1_500) : Promise.resolve()).then(() => step("b"));
        await Promise.all([once("a"), slow]).catch(() => isReplay || slow);
        await sleep();
        await step("c");""",
        "a b c",
    ),
}


@pytest.mark.parametrize("name", HEALTHY)
def test_a_harmless_replay_concludes(q, work, name):
    handler, effects = HEALTHY[name]
    assert (work(handler), q.get(1).status) == (effects.split(), "CONCLUDED")


def test_code_that_parks_a_job_leaves_no_trace_in_its_path(q, work):
    work('await step("charge"); await context.waitFor("review");')
    q.answer(1, "packed", 1)
    q.answer(1, "review", 1)
    work('await context.waitFor("packed"); await step("ship");')
    assert work('await step("charge"); await context.waitFor("review"); await step("refund");') == ["refund"]


def test_optional_does_not_put_an_old_job_on_the_new_path_of_patched(work):
    handler = 'await step(isReplay && (await context.patched("pay")) ? "pay" : "charge"); await sleep();'
    assert work('context.optional("*");' + handler) == ["charge"]


@pytest.mark.parametrize("call", ['context.optional(["a"])', 'await context.step("a", () => context.optional("b"))'])
def test_optional_takes_names_and_belongs_outside_of_steps(q, work, call, wording):
    work(call)
    assert q.get(1).errors[0].error.splitlines()[0] == wording


SIDE = """
    const side = (isReplay ? pause(1_500) : Promise.resolve()).then(() => step("side"));
    await context.step("main", async () => { if (!isReplay) { await side; THEN } });
    await side;
"""


def test_a_slow_branch_that_is_not_awaited_parks_no_job_whose_step_has_failed_beside_it(q, work):
    work(SIDE.replace("THEN", 'throw new Error("down");'))
    assert q.get(1).status == "CONCLUDED"


def test_a_slow_branch_that_is_not_awaited_parks_no_job_whose_steps_have_overlapped(q, work):
    work("""
        const side = pause(1_500).then(() => step("side"));
        await context.step("main", () => side);
        await sleep();
        await step("next");
        await side;
    """)
    assert q.get(1).status == "CONCLUDED"


def test_a_job_continues_by_itself_if_such_a_branch_shows_only_after_the_job_was_parked(q, work):
    """The first worker is stopped, so the job has no trace of its step `main`."""
    work(SIDE.replace("THEN", "void worker.stop(); context.stop('stopping'); context.check();"))
    assert [step.name for step in q.get(1).steps] == ["side"]
    work(SIDE.replace("THEN", ""), end="void worker.run(); await client.wait(1, 60); await worker.stop();")
    assert q.get(1).status == "CONCLUDED"


SAGA = """
    try { await step("ship", FAILURES, { maxAttempts: 1 }); } catch (error) { await step("alert"); throw error; }
    await step("mail");
"""


@pytest.mark.parametrize("repair", ["by hand", "failed steps"])
def test_the_repair_of_a_failed_step_excuses_the_steps_that_have_followed_its_error(q, work, repair):
    work(SAGA.replace("FAILURES", "1"))
    if repair == "by hand":
        q.answer(1, "ship", 1)
    q.redrive(1, failed_steps=repair == "failed steps")
    assert (work(SAGA.replace("FAILURES", "0"))[-1], q.get(1).status) == ("mail", "CONCLUDED")


@pytest.mark.parametrize("repair", ["payload", "answer"])
def test_corrected_data_excuses_the_earlier_steps_but_not_the_later_ones(q, work, repair):
    handler = """
        const answer = await context.waitFor("carrier");
        const carrier = job.payload ?? answer;
        await step(`book ${carrier}`);
        if (carrier === "typo") throw new Dead("no such carrier");
        await context.waitFor("packed");
    """
    q.answer(1, "carrier", "typo")
    work(handler)
    if repair == "payload":
        q.redrive(1, payload="post")
    else:
        q.answer(1, "carrier", "post", replace=True)
        q.redrive(1)
    assert work(handler) == ["book post"]
    q.answer(1, "packed", 1)
    assert work(handler.replace("book", "order")) == []
    assert "stored steps book post, packed," in q.get(1).parked.reason


def test_the_handler_of_a_dead_letter_may_have_steps_of_its_own(q, run):
    q.configure_queue("default", dead_letter_queue="failed")
    q.enqueue()
    run("""
        const worker = new Worker(undefined, { queues: ["default", "failed"], log });
        await worker.job(async (job, { step }) => {
          for (const name of job.dead_letter_source ? ["load", "alert"] : ["load", "charge"]) await step(name, () => 1);
          if (!job.dead_letter_source) throw new Dead();
        }).run({ untilEmpty: true });
    """)
    assert q.get(1).status == "CONCLUDED"
