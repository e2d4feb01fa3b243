"""What a developer sees in Node.js: the lines of jobs, why a job waits, and hints for options."""

from __future__ import annotations

import pytest

from tests.javascript.programs import Run

pytestmark = pytest.mark.javascript


def test_each_job_gets_a_line_and_a_timeout_has_the_last_error(run: Run, wording) -> None:
    program = """
        const ended = [];
        const note = (event, { id, outcome, retry_in_seconds = 0 }) =>
          event === "job_ended" && ended.push([id, outcome, retry_in_seconds > 500]);
        await client.enqueueMany([{ type: "good" }, { type: "bad" }, { type: "bad", max_attempts: 1 }]);
        const worker = new Worker(undefined, { log: note, logJobs: true }).job("good", () => 1);
        await worker.job("bad", fail("full"), { backoff: 600 }).run({ untilEmpty: true });
        show(ended.sort());
        show(await client.result(2, 0.01).catch((error) => error.message));
    """
    ended, message = run(program)
    assert ended == [[1, "done", False], [2, "failed", True], [3, "dead", False]]
    assert message == wording


def test_a_worker_names_a_type_that_no_worker_takes(run: Run) -> None:
    program = """
        await client.enqueue(null, { type: "new" });
        const note = (event, { type }) => event === "no_worker_for_type" && (show(type), worker.stop());
        const worker = new Worker(undefined, { log: note }).job("old", () => 1);
        await worker.run();
    """
    assert run(program) == ["new"]


def test_a_handler_with_the_callback_of_bull_is_named_before_it_runs(run: Run) -> None:
    program = """
        const worker = new Worker(undefined, { log: (event, { type }) => show([event, type]) });
        worker.job("callback", (job, done) => done());
        worker.job("context", (job, context) => [job].forEach((each, done) => done()));
    """
    assert run(program) == [["handler_calls_done", "callback"]]


def test_the_options_of_a_handler_are_checked_where_they_are_written(run: Run, wording) -> None:
    program = """
        const backoffs = ["5", -1, { jitter: 0.5 }, { seconds: 9, cap_seconds: 1 }, { type: "fixed" }, { delay: 1 }];
        const others = [{ attempts: 3 }, { max_attempts: 3 }, { maxAtempts: 3 }, { onFailure: "a".repeat(129) }];
        for (const options of [...backoffs.map((backoff) => ({ backoff })), ...others]) {
          try {
            new Worker().job("a", () => 1, options);
          } catch (error) {
            show(error.message);
          }
        }
    """
    messages = run(program)
    assert len(messages) == 10
    assert messages == wording
