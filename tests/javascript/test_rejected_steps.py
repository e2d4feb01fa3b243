"""What a worker does while the nodes have no memory for its large steps."""

import pytest

from cqueue.server.node import ipc
from cqueue.server.node.ipc import Failure
from cqueue.server.replica.host_checks import HostChecks

pytestmark = pytest.mark.javascript

ONCE = """
    const run = Math.random();
    if ((await context.step("begin", () => run)) !== run) effects.push("an earlier run has begun");
    else await context.step("charge", charge);
"""
FALLBACK = """await context.step("charge", charge).catch(() => effects.push("mark_failed"));"""


@pytest.mark.parametrize("order", [ONCE, FALLBACK], ids=["once", "fallback"])
def test_a_handler_waits_for_its_rejected_step_although_another_job_needs_the_slot(q, run, monkeypatch, order):
    refusals = []

    def refuse_nine_times(_checks, operation, _machine):
        if len(refusals) == 9 or b"x" * 5_000 not in ipc.encode(operation):
            return None
        refusals.append(Failure("queue_full", "no memory", 5))
        return refusals[-1]

    monkeypatch.setattr(HostChecks, "why_no_capacity", refuse_nine_times)
    q.enqueue_many([{"type": "order", "payload": None, "max_attempts": 1}, {"type": "mail", "payload": None}])
    shown = run(f"""
        const effects = [];
        const charge = () => (effects.push("charge"), "x".repeat(5000));
        const worker = new Worker(undefined, {{ log: () => {{}}, concurrency: 1 }});
        worker.job("order", async (job, context) => {{ {order} effects.push("order"); }});
        await new Promise((resolve) => {{
            worker.job("mail", () => resolve(effects.push("mail")));
            worker.run();
        }});
        await worker.stop();
        show(effects);
    """)
    assert (shown, len(refusals)) == ([["charge", "order", "mail"]], 9)
