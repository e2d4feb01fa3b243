"""What the client does beyond the calls in tests/client/both_languages, which are made one after the other."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from cqueue.testing import LocalQueue
from tests.harness.https import DevCa
from tests.harness.processes import START_S
from tests.javascript.package import start
from tests.server.raft.authority import Authority

pytestmark = pytest.mark.javascript

HEAD = """
import { createServer } from "node:http";
import { Client, Retry, Worker } from "cqueue-client";

const client = new Client();
/** The address of a server that stands in for a node. */
const serve = (listener) => new Promise((resolve) => {
  const server = createServer(listener).unref();
  server.listen(0, "127.0.0.1", () => resolve(`127.0.0.1:${server.address().port}`));
});
"""
PROGRAM = """
import { Client } from "cqueue-client";

const client = new Client("localhost:3000", { timeoutSeconds: 1 });
const outcomes = await Promise.allSettled([
  client.enqueue(1, { queue: "free" }),
  client.enqueue(2, { queue: "full" }),
  client.enqueue(3, { queue: "free", priority: -1 }),
  client.enqueue(12345678901234567890n, { queue: "free" }),
  client.enqueue(5, { queue: "free", depends_on: [1] }),
]);
console.log(JSON.stringify(outcomes.map(({ value, reason }) => value?.id ?? [reason.code, reason.pointer])));
const payloads = [];
for await (const job of client.iterJobs({ queue: "free" })) payloads.push(job.payloadJson);
console.log(JSON.stringify(payloads));
"""


def test_enqueues_at_the_same_time_have_outcomes_of_their_own(q: LocalQueue, project: Path, cleanup: ExitStack) -> None:
    """Also with queues that are full. The text of each payload is exact."""
    q.configure_queue("full", max_depth=1)
    q.enqueue(queue="full")
    printed, _ = start(PROGRAM, q.address, project, cleanup).communicate(timeout=START_S)
    outcomes, payloads = map(json.loads, printed.splitlines())
    assert sorted(outcomes[:1] + outcomes[3:]) == [2, 3, 4]
    assert outcomes[1:3] == [["queue_full", None], ["invalid_field", "/priority"]]
    assert sorted(payloads) == ["1", "12345678901234567890", "5"]


def printed_by(program: str, q: LocalQueue, project: Path, cleanup: ExitStack) -> list[str]:
    """The lines that a program prints."""
    process = start(HEAD + program, q.address, project, cleanup)
    printed, _ = process.communicate(timeout=START_S)
    assert process.returncode == 0
    return printed.splitlines()


def test_a_wrong_argument_is_named(q: LocalQueue, project: Path, cleanup: ExitStack) -> None:
    """And nothing is sent."""
    mistakes = {
        'new Worker(undefined, { queue: "mail" })': "queue",
        'new Worker({ queues: "mail" })': "nodes",
        'new Worker("mail", () => {})': "settings",
        "new Worker(undefined, { queues: [undefined] })": "queues",
        "new Worker(undefined, { timeoutSeconds: Infinity })": "timeoutSeconds",
        'new Worker(undefined, { signals: "false" })': "signals",
        'new Worker().job("mail")': "handler",
        "new Worker().job(() => {}, { timeout: 1 })": "timeout",
        "new Worker().job(() => {}).run({ until_empty: true })": "until_empty",
        'new Client(undefined, { token: "from a file\\n" })': "token",
        'new Retry("busy", { inSeconds: "30" })': "inSeconds",
        'client.call("POST /queues/{name}/pause", {})': "name",
        'client.call("POST /jobs/purge", {}, { filter: { queue: undefined } })': "queue",
        "client.enqueue(1, { max_attempts: NaN })": "max_attempts",
        'client.enqueue(1, { run_at: new Date("soon") })': "run_at",
        'client.enqueueMany([{}], { queue: "mail" })': "queue",
        "client.dequeue({ count: 2 })": "count",
        "client.get(undefined)": "job",
        "client.result(1, { timeoutSeconds: 1 })": "seconds",
    }
    program = "".join(
        f"try {{ await {each}; }} catch (error) {{ console.log(error.message.split(/[: ]/)[0]); }}\n"
        for each in mistakes
    )
    assert printed_by(program, q, project, cleanup) == list(mistakes.values())
    assert not list(q.iter_queues())


def test_dates_ids_and_shared_results_arrive(q: LocalQueue, project: Path, cleanup: ExitStack) -> None:
    """A date in a body and in a query; an id as a text and as a `bigint`."""
    program = """
        const later = await client.enqueue(0, { run_at: new Date(Date.now() + 3_600_000) });
        for await (const job of client.iterJobs({ created_from: new Date(0) })) console.log(job.status);
        await client.enqueueMany([{}, {}, {}]);
        const [first, ...others] = await client.dequeueMany(3);
        await client.concludeMany([{ ...first, result: "own" }, others[0], "4"], { result: "shared" });
        console.log(...(await Promise.all([2, "3", 4n].map((id) => client.result(id)))));
    """
    assert printed_by(program, q, project, cleanup) == ["SCHEDULED", "own shared shared"]


def test_the_time_limit_covers_the_wait_for_earlier_enqueues(q: LocalQueue, project: Path, cleanup: ExitStack) -> None:
    """A job whose time is over before its turn is not sent, so its outcome is known."""
    program = """
        let second;
        const address = await serve((request) => {
          second ??= short.enqueue(2).catch((error) => error.name);
          setTimeout(() => request.destroy(), 20);
        });
        const short = new Client(address, { timeoutSeconds: 0.01, log() {} });
        console.log(await short.enqueue(1).catch((error) => error.name), await second);
    """
    assert printed_by(program, q, project, cleanup) == ["OutcomeUnknown Unavailable"]


def test_a_function_gives_the_token_of_each_request(q: LocalQueue, project: Path, cleanup: ExitStack) -> None:
    """It is asked again after a refusal. A worker outlasts tokens that have expired."""
    program = """
        const address = await serve(({ headers }, response) => {
          if (headers.authorization === "Bearer valid") return response.end('{"id": 1, "jobs": []}');
          response.writeHead(401).end('{"code": "invalid_token", "detail": "expired"}');
        });
        const from = (...tokens) => ({ token: async () => tokens.shift() ?? Promise.reject(new Error("no issuer")) });
        const renewing = new Client(address, from("old", "valid", "old", "old"));
        for (const _ of "123") console.log(await renewing.enqueue().then(({ id }) => id, ({ code }) => code));
        const log = (event, { code }) => (console.log(event, code), worker.stop());
        const worker = new Worker(address, { ...from("valid", "old", "old"), log });
        await worker.job(() => {}).run();
    """
    assert printed_by(program, q, project, cleanup) == ["1", "invalid_token", "no_token", "taking_failed invalid_token"]


def test_an_extension_does_not_wait_for_a_new_token(q: LocalQueue, project: Path, cleanup: ExitStack) -> None:
    """A function that hangs would cost the lease. It is asked only after the last token was refused."""
    program = """
        const address = await serve(({ url, headers: { authorization } }, response) => {
          if (url === "/jobs/dequeue") return response.end('{"jobs": [{"id": 1, "lease_token": 1}]}');
          console.log(url, authorization);
          if (authorization === "Bearer 1") return response.writeHead(401).end();
          process.exit();
        });
        let tokens = 0;
        const settings = { token: () => `${++tokens}`, leaseSeconds: 12, concurrency: 1, prefetch: 0 };
        await new Worker(address, settings).job(() => new Promise(() => {})).run();
    """
    assert printed_by(program, q, project, cleanup) == ["/jobs/extend Bearer 1", "/jobs/extend Bearer 2"]


def test_a_client_leaves_an_address_of_a_name_that_hangs(project: Path, cleanup: ExitStack) -> None:
    """That address accepts connections, and the name server keeps naming it first."""
    program = """
        import dns from "node:dns";
        const { port } = new URL(`http://${await serve((request, response) => response.end("1"))}`);
        await new Promise((resolve) => createServer(() => {}).listen(port, "127.0.0.2", resolve));
        dns.lookup = (name, options, done) =>
          done(null, ["127.0.0.2", "127.0.0.1"].map((address) => ({ address, family: 4 })));
        console.log(await new Client(`queue.test:${port}`, { answerSeconds: 0.3 }).call("GET /queues"));
        process.exit();
    """
    assert start(HEAD + program, "", project, cleanup).communicate(timeout=START_S)[0] == "1\n"


def test_a_connection_finds_its_address_and_shows_a_renewed_certificate(
    project: Path, tmp_path: Path, cleanup: ExitStack
) -> None:
    """The name ends with a dot, and its first address refuses. A certificate counts as soon as its key is there."""
    authority = Authority(tmp_path)
    for name in ("node", "client", "renewed"):
        authority.given_files("queue.test", name=name)
    program = """
        import dns from "node:dns";
        import { X509Certificate } from "node:crypto";
        import { once } from "node:events";
        import { copyFileSync, readFileSync as read } from "node:fs";
        import { createServer } from "node:https";
        import { setTimeout as pause } from "node:timers/promises";
        import { Client } from "cqueue-client";

        process.chdir(FOLDER);
        const renewed = new X509Certificate(read("renewed.pem")).serialNumber;
        const tls = { ca: read("ca.pem"), cert: read("node.pem"), key: read("node.key"), requestCert: true };
        const server = createServer(tls, ({ socket }, response) =>
          response.end(JSON.stringify([socket.servername, socket.getPeerCertificate().serialNumber === renewed])));
        await once(server.listen(0, "127.0.0.1").unref(), "listening");
        dns.lookup = (name, options, done) => done(null, ["::1", "127.0.0.1"].map((address, at) =>
          ({ address, family: at ? 4 : 6 })));
        const files = { caFile: "ca.pem", certFile: "client.pem", keyFile: "client.key" };
        const client = new Client(`https://queue.test.:${server.address().port}`, files);
        for (const ending of ["pem", "key"]) {
          copyFileSync(`renewed.${ending}`, `client.${ending}`);
          await pause(1_100);
          console.log(...(await client.call("GET /queues")));
        }
        process.exit();
    """
    process = start(program.replace("FOLDER", json.dumps(str(tmp_path))), "", project, cleanup)
    assert process.communicate(timeout=START_S)[0] == "queue.test false\nqueue.test true\n"


def test_an_erasure_adds_up_its_requests(q: LocalQueue, project: Path, cleanup: ExitStack) -> None:
    """A dry run changes nothing, and the erasure takes more jobs than one request holds."""
    for _ in range(2):
        q.enqueue_many([{"tags": {"customer": "ada"}}] * 600)
    q.enqueue()
    program = """
    for (const dry_run of [true, false]) {
      const { jobs, complete } = await client.eraseWhere({ tags: { customer: "ada" } }, { dry_run });
      console.log(jobs, complete);
    }
    """
    assert (printed_by(program, q, project, cleanup), q.count_jobs()) == (["1200 false", "1200 true"], 1)


def test_a_client_passes_over_the_wrong_scheme_but_not_over_a_bad_certificate(start_node, project, tmp_path, cleanup):
    ca = DevCa(tmp_path / "tls")
    secure, plain = start_node(tls=ca.trust(), **ca.flags), start_node()
    program = f"""
        import {{ Client }} from "cqueue-client";

        console.log((await new Client(undefined, {{ caFile: "{ca.ca}" }}).enqueue(1)).id);
        const log = (event) => event.startsWith("plain") && console.log(event);
        const distrusting = new Client("{plain.url},{secure.url}", {{ timeoutSeconds: 3, log }});
        console.log(await distrusting.enqueue(2).catch((error) => error.code));
    """
    nodes = f"http://127.0.0.1:{secure.port},https://127.0.0.1:{plain.port},{plain.url}"
    assert start(program, nodes, project, cleanup).stdout.read().split() == ["1", "plain_http_refused", "unreachable"]
