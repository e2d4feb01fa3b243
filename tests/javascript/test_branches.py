"""A step fails in one branch of a Node.js handler: the waits of the others begin, and no late step stays hidden."""

from __future__ import annotations

import pytest

from tests.javascript.package import block_with

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM = """
const effects = [];
const worker = new Worker(undefined, { log });
worker.job(async (job, context) => {
  const step = (name, act = () => {}, options = {}) => context.step(name, () => (effects.push(name), act()), options);
  HANDLER
});
await worker.run({ untilEmpty: true });
show(effects);
"""


@pytest.fixture
def work(run):
    """Runs a handler until no job is ready. Returns the steps that have run."""
    return lambda handler, setup="": run(setup + PROGRAM.replace("HANDLER", handler))[-1]


REMINDER = """
    const remind = () => context.sleep("later", { seconds: 90 }).then(() => step("remind"));
    await Promise.all([remind(), step("crm", fail("down"))]);
"""


def test_a_sleep_begins_although_another_branch_keeps_failing(q, work):
    q.enqueue(backoff={"kind": "fixed", "seconds": 60, "jitter": 0})
    attempts = []
    for _ in range(3):
        attempts.append(sorted(work(REMINDER)))
        q.advance(60)
    assert attempts == [["crm"], ["crm"], ["crm", "remind"]]


def test_a_worker_sends_no_waits_to_a_cluster_that_would_reject_the_failure(q, work):
    q.enqueue(backoff={"seconds": 60})
    older = """
        const { checkIn } = Client.prototype;
        Client.prototype.checkIn = async function (...all) {
          return { ...(await checkIn.apply(this, all)), level: 17 };
        };
    """
    work(REMINDER, older)
    assert (q.get(1).waits, len(q.get(1).errors)) == ((), 1)


@pytest.mark.parametrize("polls", [2, 9])
def test_a_branch_that_polls_does_not_shorten_the_tries_of_a_step(q, work, polls):
    q.enqueue(backoff={"kind": "exponential", "seconds": 3_600, "cap_seconds": 86_400, "jitter": 0})
    handler = f"""
        const poll = async () => {{
          for (let number = 0; number < {polls}; number++) {{
            await step(`poll ${{number}}`);
            await context.sleep("pause", {{ seconds: 0.1 }});
          }}
        }};
        await Promise.all([poll(), step("ship", fail("down"))]);
    """
    delays = []
    for _ in range(4):
        work(handler)
        job = q.get(1)
        delays.append((job.run_at - job.errors[-1].at).total_seconds() / 3_600)
        q.advance(delays[-1] * 3_600)
    assert delays == [1, 2, 4, 8]


@pytest.mark.parametrize(
    ("error", "options", "attempts"),
    [("Dead", "{}", 25), ("Error", "{ maxAttempts: 1 }", 25), ("Error", "{}", 1)],
    ids=["dead", "spent", "last attempt"],
)
def test_the_error_of_a_dead_job_lists_the_steps_that_have_succeeded_too_late(q, work, error, options, attempts):
    q.enqueue(max_attempts=attempts)
    work(f"""
        await step("early");
        const pay = step("pay", () => Promise.reject(new {error}("declined")), {options});
        await Promise.all([pay, step("hotel", () => pay.catch(() => {{}}))]);
    """)
    text = q.get(1).errors[-1].error
    assert (q.get(1).status, "declined" in text.splitlines()[0]) == ("DEAD", True)
    assert "the error of pay: hotel\n" in text


def test_that_list_has_the_steps_of_earlier_runs_and_the_refunds(q, work, wording):
    q.enqueue()
    work("""
        const pay = step("pay", fail("declined"), { maxAttempts: 1 });
        try {
          await Promise.all([pay, step("hotel", () => pay.catch(() => {}))]);
        } catch (error) {
          await context.sleep("pause", { seconds: 0 });
          await step("refund");
          throw error;
        }
    """)
    assert q.get(1).errors[-1].error.splitlines()[2] == wording


def test_the_error_of_a_job_without_branches_has_no_such_list(q, work):
    q.enqueue()
    work('try { await step("pay", fail("declined"), { maxAttempts: 1 }); } finally { await step("unlock"); }')
    assert (q.get(1).status, "succeeded after" in q.get(1).errors[-1].error) == ("DEAD", False)


def test_the_saga_of_the_manual_cancels_a_booking_that_needed_retries(q, work):
    q.enqueue(backoff={"seconds": 0})
    setup = """
        const count = (name) => effects.filter((each) => each === name).length;
        const cancel = (name) => effects.push(`cancel ${name}`);
        function book(name) {
          effects.push(name);
          if (name === "hotel") throw new Dead("no rooms");
          if (count(name) < 3) throw new Error("down");
        }
    """
    assert work(block_with('const parts = ["hotel", "car"]'), setup) == ["hotel", "car", "car", "car", "cancel car"]
    assert q.get(1).status == "DEAD"
