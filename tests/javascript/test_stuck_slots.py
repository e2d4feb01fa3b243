"""What a worker does while the nodes have no memory for its large steps."""

import pytest

from cqueue.core.types.log_entry import inner_of
from cqueue.node.ipc import Failure
from cqueue.replica.host_checks import HostChecks
from cqueue.replica.memory import _enlarges_kept_jobs

pytestmark = pytest.mark.javascript

WORKER = """
    const drops = [];
    let runs = 0;
    const note = (event, fields) => event === "step_dropped" && drops.push(fields.id);
    const worker = new Worker(undefined, { log: note, concurrency: 2, prefetch: 3 });
    worker.job("review", (job, context) => context.step("fetch", () => (runs++, "x".repeat(job.payload))));
    worker.job("mail", () => {});
    const isDone = async (id) => (await client.get(id)).status === "CONCLUDED";
    const running = worker.run();
"""


@pytest.fixture(autouse=True)
def no_memory(monkeypatch):
    """The node refuses large steps until it has a queue named `more-memory`."""

    def why_no_room(_checks, operation, machine):
        is_large = _enlarges_kept_jobs(inner_of(operation), machine.state, allowed_bytes=1024)
        if is_large and "more-memory" not in machine.state.queues:
            return Failure("queue_full", "no memory", 5)
        return None

    monkeypatch.setattr(HostChecks, "why_no_room", why_no_room)


def test_a_small_step_is_not_stuck_in_the_request_of_a_large_one(q, run):
    q.enqueue_many([{"type": "review", "payload": size} for size in (5_000, 5)])
    shown = run(f"""{WORKER}
        await until(() => isDone(2));
        show(await isDone(1));
        await client.enqueue(null, {{ queue: "more-memory" }});
        await until(() => isDone(1));
        show([runs, drops]);
        await worker.stop();
    """)
    assert shown == [False, [2, []]]


def test_one_step_is_dropped_for_other_jobs_and_the_backlog_does_not_repeat_its_first_step(q, run):
    q.enqueue_many([{"type": "review", "payload": 5_000, "max_attempts": 1}] * 6)
    shown = run(f"""{WORKER}
        await until(() => runs === 2);
        await client.enqueue(null, {{ type: "mail" }});
        await until(() => isDone(7));
        await until(async () => (await client.get(drops[0])).status === "QUEUED");
        show([runs, drops.length]);
        await client.enqueue(null, {{ queue: "more-memory" }});
        for (let id = 1; id < 7; id++) await until(() => isDone(id));
        show([runs, drops.length]);
        await worker.stop();
    """)
    assert shown == [[2, 1], [7, 1]]


def test_no_step_is_dropped_if_no_other_job_could_use_the_slot(q, run):
    q.enqueue_many([{"type": "review", "payload": 5_000, "max_attempts": 1}] * 3)
    shown = run(f"""{WORKER.replace("concurrency: 2, prefetch: 3", "concurrency: 1")}
        await new Promise((resolve) => setTimeout(resolve, 9_000));
        await client.enqueue(null, {{ queue: "more-memory" }});
        for (let id = 1; id < 4; id++) await until(() => isDone(id));
        show([runs, drops]);
        await worker.stop();
    """)
    assert shown == [[3, []]]


def test_a_single_slot_drops_one_step_for_all_mails_and_continues_when_memory_recovers(q, run):
    q.enqueue_many([{"type": "review", "payload": 5_000}] * 3 + [{"type": "mail", "payload": 0}] * 2)
    shown = run(f"""{WORKER.replace("concurrency: 2, prefetch: 3", "concurrency: 1")}
        await until(() => drops.length > 0);
        await until(() => isDone(5));
        await until(async () => (await client.get(drops[0])).status === "QUEUED");
        show([runs, drops]);
        await client.enqueue(null, {{ queue: "more-memory" }});
        for (let id = 1; id < 4; id++) await until(() => isDone(id));
        show([runs, drops]);
        await worker.stop();
    """)
    assert shown == [[1, [1]], [4, [1]]]


def test_no_step_is_dropped_if_its_job_could_expire(q, run):
    q.enqueue_many([{"type": "review", "payload": 5_000, "expires_in_seconds": 600}, {"type": "mail", "payload": 0}])
    shown = run(f"""{WORKER.replace("concurrency: 2, prefetch: 3", "concurrency: 1")}
        await new Promise((resolve) => setTimeout(resolve, 9_000));
        await client.enqueue(null, {{ queue: "more-memory" }});
        await until(() => isDone(2));
        show([runs, drops]);
        await worker.stop();
    """)
    assert shown == [[1, []]]
