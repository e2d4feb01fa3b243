"""A thread acts for a worker whose handler blocks the event loop."""

import json

import pytest

from tests.harness.processes import CQUEUE
from tests.javascript.package import start
from tests.javascript.programs import HEAD
from tests.server.raft.authority import Authority
from tests.server.web.callers import Callers
from tests.support import eventually

pytestmark = pytest.mark.javascript

BLOCKS = """
import { existsSync, writeSync } from "node:fs";
const worker = new Worker(nodes, { leaseSeconds: 2, log: (event) => events.push(event), ...settings });
const events = [];
const runs = [];
worker.job("mail", () => pause(1_000), { timeoutSeconds: 2 });
await worker.job(async ({ id, payload }, { signal }) => {
  runs.push(id);
  if (payload !== "blocks") return void worker.stop();
  await pause(200);
  writeSync(1, "blocked\\n");
  while (!existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
  await pause(200, null, { signal });
}).run();
show({ runs, events });
"""


@pytest.fixture
def block(q, project, cleanup, tmp_path):
    """Starts a worker, and waits until its handler blocks. Returns a function that lets the worker finish."""

    def block(**settings):
        file = tmp_path / "continue"
        given = json.dumps([q.address, str(file), settings])
        process = start(f"{HEAD}const [nodes, file, settings] = {given};{BLOCKS}", q.address, project, cleanup)
        assert process.stdout.readline() == "blocked\n"

        def finish():
            file.touch()
            return json.loads(process.stdout.readline())

        return finish

    return block


@pytest.mark.usefixtures("still_clock")
def test_the_lease_is_extended_and_a_prefetched_job_is_released(q, block):
    running, prefetched = q.enqueue("blocks"), q.enqueue()
    block(concurrency=1, prefetch=1)
    eventually(lambda: q.get(prefetched).status == "QUEUED")
    for _ in range(3):
        q.advance(1)
        eventually(lambda: (q.get(running).lease_expires_at - q.now).total_seconds() > 1.5)
    assert (q.get(running).attempt, q.get(prefetched).attempt) == (1, 0)


@pytest.mark.realtime
@pytest.mark.parametrize("delay_seconds", [0, 1.5])
def test_a_job_that_comes_meanwhile_runs_once_and_loses_no_attempt(q, block, delay_seconds):
    """The job comes before or after the thread has withdrawn the worker's dequeue."""
    first = q.enqueue("blocks")
    finish = block()
    second = q.enqueue(delay_seconds=delay_seconds)
    eventually(lambda: (q.now - q.get(second).created_at).total_seconds() > 4)
    assert q.get(second).status == "QUEUED"
    assert finish() == {"runs": [first.id, second.id], "events": []}
    assert [(job.status, job.attempt) for job in q.iter_jobs()] == [("CONCLUDED", 1)] * 2


@pytest.mark.realtime
def test_a_time_limit_frees_the_job_of_a_blocked_loop(q, block):
    added = q.enqueue("blocks")
    block(timeoutSeconds=3)
    eventually(lambda: q.get(added).status == "QUEUED")
    job = q.get(added)
    assert (job.errors[0].at - job.created_at).total_seconds() > 3


@pytest.mark.realtime
def test_the_time_limit_of_a_neighbour_costs_a_computing_job_no_lease(q, block):
    computing, mail = q.enqueue("blocks"), q.enqueue(type="mail")
    block()
    eventually(lambda: q.get(mail).errors)
    expires_at = q.get(computing).lease_expires_at
    eventually(lambda: q.get(computing).lease_expires_at != expires_at)
    assert (q.get(computing).status, q.get(computing).errors) == ("IN_PROGRESS", ())


def test_a_runtime_without_threads_runs_jobs_and_warns(q, project, cleanup):
    program = """
        delete globalThis.SharedArrayBuffer;
        const { Worker } = await import("cqueue-client");
        await new Worker(undefined, { log: (event) => console.log(event) }).job(() => 7).run({ untilEmpty: true });
    """
    job = q.enqueue()
    assert start(program, q.address, project, cleanup).stdout.read() == "no_lease_thread\n"
    assert q.get(job).result == 7


@pytest.mark.realtime
@pytest.mark.parametrize("trusted_by", ["given.caFile", "process.env.CQUEUE_CA"])
def test_the_thread_has_the_workers_credentials_and_finds_a_live_node(
    start_command, ports, project, cleanup, tmp_path, *, trusted_by
):
    files, callers, port = Authority(tmp_path).given_files("127.0.0.1"), Callers(tmp_path), ports.reserve()
    given = json.dumps({"token": callers.add("shop", "operator")})
    options = ["--tls-cert", files.cert, "--tls-key", files.key, "--tokens", str(callers.path)]
    start_command([*CQUEUE, "serve", "--port", str(port), *options])
    program = f"""
        import {{ Client, Worker }} from "cqueue-client";
        const given = {given};
        {trusted_by} = {json.dumps(files.ca)};
        const client = new Client(undefined, given);
        const job = await client.enqueue(null, {{ max_attempts: 1 }});
        const worker = new Worker(undefined, {{ ...given, token: async () => given.token, leaseSeconds: 4 }});
        worker.job(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 7_000));
        await worker.run({{ untilEmpty: true }});
        console.log((await client.get(job)).status);
    """
    nodes = f"https://127.0.0.1:{ports.reserve()},https://127.0.0.1:{port}"
    assert start(program, nodes, project, cleanup).stdout.read() == "CONCLUDED\n"
