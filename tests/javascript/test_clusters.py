"""A Node.js worker with two clusters."""

import json

import pytest

from tests.javascript.package import start
from tests.javascript.programs import HEAD
from tests.server.web.clusters.two_clusters import OLD_FILE, Two

pytestmark = [pytest.mark.javascript, pytest.mark.usefixtures("subprocesses")]

PROGRAM = """
const queues = ["south-orders", "mail"];
const worker = new Worker(undefined, { log, queues, concurrency: 2, leaseSeconds: 600 });
const isDown = async () => (await client.call("GET /clusters", {})).clusters.some(({ problem }) => problem);
let charges = 0;
worker.job("order", (job, context) => job.payload ?? context.step("charge", () => (charges++, until(isDown))));
worker.job("parent", (job, context) => context.gather("all", [{ queue: "south-a", shared_limit: "south-gpu" }]));
worker.job("mail", () => "sent");
const orders = await client.enqueueMany([1, 2].map(() => ({ queue: "south-orders", type: "order" })));
show((await worker.check()).jobs);
const running = worker.run();
await until(() => charges === 2);
show("busy");
show(await client.result(await client.enqueue("sent", { queue: "mail", type: "order" })));
show(await worker.check().catch(({ code }) => code));
for (const order of orders) await client.result(order);
const parent = await client.enqueue(null, { queue: "mail", type: "parent" });
await until(async () => (await client.get(parent)).parked);
show(charges);
worker.stop();
await running;
"""


def test_the_check_covers_both_and_a_dead_cluster_holds_up_only_its_own_jobs(project, tmp_path, ports, cleanup):
    two = Two(tmp_path, ports).started(cleanup)
    two.north.ask("PUT", "/jobs/enqueue", {"queue": "south-orders", "type": "mail"}, OLD_FILE)
    shown = map(json.loads, start(HEAD + PROGRAM, two.north.url, project, cleanup).stdout)
    assert (next(shown), next(shown)) == (3, "busy")
    two.south.kill()
    assert (next(shown), next(shown)) == ("sent", "not_ready")
    two.south.start()
    assert list(shown) == [2]
