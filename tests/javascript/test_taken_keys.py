"""A job whose unique key a job of another type holds. tests/tasks/test_taken_keys.py has the cases for Python."""

import pytest

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]


@pytest.mark.parametrize("way", ['context.step("ship", ship)', "ship()"])
def test_a_workflow_waits_until_the_key_is_free(q, run, way):
    q.enqueue(type="invoice", queue="shop", unique_key="7")
    q.enqueue(max_attempts=1)
    program = f"""
        const options = {{ type: "ship", queue: "shop", unique_key: "7" }};
        const ship = async () => (await new Client().enqueue(null, options)).id;
        const worker = new Worker(undefined, {{ queues: ["default"], log() {{}} }});
        worker.job(async (job, context) => {{
          await context.step("pay", () => 1);
          await {way};
        }});
        await worker.run({{ untilEmpty: true }});
    """
    run(program)
    assert "job 1 is of the type invoice" in q.get(2).parked.reason
    q.cancel(1)
    q.advance(600)
    run(program)
    assert (q.get(2).status, q.get(3).type) == ("CONCLUDED", "ship")


def test_a_job_may_debounce_another_type_with_its_own_key(q, run):
    q.enqueue(type="index", unique_key="7", unique_replace=True, max_attempts=1)
    run("""
        const worker = new Worker(undefined, { log() {} });
        const render = { type: "render", unique_key: "7", unique_replace: true };
        worker.job(async () => (await new Client().enqueue(null, render)).duplicate);
        await worker.run({ untilEmpty: true });
    """)
    assert q.get(1).result is True
