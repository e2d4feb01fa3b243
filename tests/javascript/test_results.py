"""`client.results` has the outcome of `client.result` for each job in turn, and needs only a few requests."""

import json

import pytest

from cqueue.server.core.types import constants
from tests.harness.processes import START_S
from tests.javascript.package import start
from tests.javascript.programs import HEAD
from tests.server.web.clusters.two_clusters import Two

pytestmark = pytest.mark.javascript

SPY = """
import { request } from "node:http";
import { Encryption } from "cqueue-client";

const paths = [];
/** A client whose requests pass a proxy, which notes their paths. With `refuses`, pages of results fail. */
async function spied({ refuses = false, ...settings } = {}) {
  const node = process.env.CQUEUE_NODE.replace(/^(http:..)?/, "http://");
  const proxy = createServer((asked, response) => {
    paths.push(asked.url.split("?")[0]);
    const path = refuses ? asked.url.replace("results", "unknown") : asked.url;
    const pass = (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    asked.pipe(request(node + path, { method: asked.method, headers: asked.headers }, pass));
  }).unref();
  await new Promise((resolve) => proxy.listen(0, "127.0.0.1", resolve));
  return new Client(`127.0.0.1:${proxy.address().port}`, settings);
}
const echo = (job) => (job.payload === "die" ? Promise.reject(new Dead("asked to")) : job.payload);
const work = (settings) => new Worker(undefined, { log, ...settings }).job(echo).run({ untilEmpty: true });
const add = (payloads, by = client) => by.enqueueMany(payloads.map((payload) => ({ payload })));
const errorOf = (results) => results.catch((error) => [error.code, error.job?.id ?? null]);
"""


@pytest.fixture
def shown_by(q, project, cleanup):
    def run(program, address=q.address):
        process = start(HEAD + SPY + program + "\nprocess.exit();", address, project, cleanup)
        printed, _ = process.communicate(timeout=START_S)
        assert process.returncode == 0
        return [*map(json.loads, printed.splitlines())]

    return run


def test_results_have_the_order_of_their_jobs(shown_by):
    program = """
        const jobs = await add([...Array(1_200).keys(), null]);
        await work();
        show(await (await spied()).results([...jobs.reverse(), "2", 3n]));
        show(await client.results([]));
        show(paths);
    """
    assert shown_by(program) == [[None, *reversed(range(1_200)), 1, 2], [], ["/jobs/results"] * 2]


def test_the_first_job_without_a_result_decides_the_error(shown_by):
    program = """
        const [good, dead, laterDead] = await add([1, "die", "die"]);
        await work();
        const [waiting] = await add([4]);
        show(await errorOf(client.results([good, laterDead, dead, waiting])));
        show(await errorOf(client.results([good, waiting, dead], 0)));
        show(await errorOf(client.results([good, 99, dead])));
    """
    assert shown_by(program) == [["job_failed", 3], ["job_not_finished", 4], ["not_found", None]]


def test_running_jobs_are_awaited_together(shown_by):
    program = """
        const jobs = await add([...Array(50).keys()]);
        const results = (await spied()).results(jobs);
        await until(() => paths.length >= 2);
        await client.concludeMany((await client.dequeueMany(50)).map((job) => ({ ...job, result: job.payload })));
        show(await results);
        show(paths);
    """
    results, paths = shown_by(program)
    assert results == [*range(50)]
    assert paths[:2] == ["/jobs/results", "/jobs/50"]
    assert set(paths) <= {"/jobs/results", "/jobs/50", "/jobs/1"}


def test_encoded_results_need_their_codec(shown_by):
    program = """
        const codec = new Encryption({ k: Buffer.alloc(32) }, { default: "k" });
        const jobs = await add(["a", { b: 1 }], new Client(undefined, { codec }));
        await work({ codec });
        show([await (await spied({ codec })).results(jobs), paths]);
        show(await errorOf(client.results(jobs)));
    """
    assert shown_by(program) == [[["a", {"b": 1}], ["/jobs/results"]], ["undecodable", None]]


def test_a_message_leads_to_the_result_of_the_successor(shown_by):
    program = """
        const start = { unique_key: "ann" };
        const sent = [await client.send("say", "a", { start }), await client.send("say", "b", { start })];
        const worker = new Worker(undefined, { log }).job(async (job, context) => {
          const said = await context.waitFor("say");
          context.enqueueNext([{ queue: "default", ...start }]);
          return said;
        });
        await worker.run({ untilEmpty: true });
        show(await client.results(sent));
    """
    assert shown_by(program) == [["a", "b"]]


def test_a_short_page_is_continued_and_a_refused_page_is_read_job_by_job(q, shown_by, monkeypatch):
    for result in "ab":
        q.enqueue()
        q.conclude(q.dequeue(), result=result)
    monkeypatch.setattr(constants, "DEQUEUE_PAYLOAD_BYTES_MAX", 1)
    program = """
        for (const refuses of [false, true]) show([await (await spied({ refuses })).results([1, 2]), paths.splice(0)]);
    """
    assert shown_by(program) == [
        [["a", "b"], ["/jobs/results"] * 2],
        [["a", "b"], ["/jobs/results", "/jobs/1", "/jobs/2"]],
    ]


@pytest.mark.usefixtures("subprocesses")
def test_each_cluster_gets_a_request(shown_by, tmp_path, ports, cleanup):
    program = """
        const queues = ["south-a", "north-a", "south-a"];
        const jobs = [];
        for (const queue of queues) jobs.push(await client.enqueue(queue, { queue }));
        for (const queue of queues) await client.conclude(await client.dequeue({ queue }), { result: queue });
        show([await (await spied()).results(jobs), paths]);
    """
    two = Two(tmp_path, ports).started(cleanup)
    assert shown_by(program, two.north.url) == [[["south-a", "north-a", "south-a"], ["/jobs/results"] * 2]]
