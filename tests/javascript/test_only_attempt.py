"""A stopping worker does not hand back a job whose only run has begun."""

import pytest

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM = """
    let begun = 0;
    const block = () => (begun++, new Promise(() => {}));
    const worker = new Worker(undefined, { log, graceSeconds: 0.1, cleanupSeconds: 0.1, concurrency: 4, prefetch: 1 });
    worker.job("plain", block);
    worker.job("declared", block, { maxAttempts: 1 });
    worker.job("workflow", (job, context) => context.step("first", block));
    const running = worker.run();
    await until(async () => begun === 4 && (await client.get(5)).status === "IN_PROGRESS");
    await worker.stop();
    await running;
"""


def test_only_a_begun_job_with_one_attempt_and_no_steps_dies(q, run):
    once = {"max_attempts": 1}
    options = [{"type": "plain"} | once, {"type": "declared"}, {"type": "workflow"} | once, {"type": "plain"}]
    added = q.enqueue_many([*options, {"type": "plain"} | once])
    run(PROGRAM)
    jobs = [q.get(job) for job in added]
    assert [job.status for job in jobs] == ["DEAD", "DEAD", "QUEUED", "QUEUED", "QUEUED"]
    assert "during the job's only attempt" in jobs[0].errors[-1].error
