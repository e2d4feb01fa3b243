"""A worker in Node.js waits while its cluster has too low a feature level. A server of the test plays the node."""

from __future__ import annotations

import pytest

from tests.javascript.programs import Run

pytestmark = pytest.mark.javascript

NODE = """
const state = { level: 17, refusal: undefined, dequeues: 0, checkIns: 0 };
const advice = { give_back: false, ok_elsewhere: [], ready_types: [], unserved: {}, watch: true, shares_time: false };
const node = createServer(async (request, response) => {
  response.setHeader("Content-Type", "application/json");
  if (request.url.startsWith("/consumers/check-in")) {
    state.checkIns++;
    return response.end(JSON.stringify({ ...advice, level: state.level }));
  }
  state.dequeues++;
  // This is longer than the client retries by itself, so each refusal reaches the worker.
  if (state.refusal) return response.writeHead(503, { "Retry-After": "60" }).end(JSON.stringify(state.refusal));
  await pause(10);
  response.end('{"jobs": []}');
});
await new Promise((resolve) => node.listen(0, "127.0.0.1", resolve));
const events = [];
const worker = new Worker(`127.0.0.1:${node.address().port}`, { log: (...event) => events.push(event) }).job(() => {});
async function untilMore(name, more) {
  const wanted = state[name] + more;
  await until(() => state[name] >= wanted);
}
"""


def test_a_worker_logs_once_why_a_node_refuses_its_dequeues_and_resumes_after_the_upgrade(run: Run) -> None:
    program = """
        state.refusal = { code: "not_upgraded", detail: "the level is 12" };
        void worker.run();
        await untilMore("dequeues", 4);
        state.refusal = undefined;
        await untilMore("dequeues", 2);
        show(events);
        process.exit();
    """
    [[(event, fields)]] = run(NODE + program)
    assert event == "cluster_not_upgraded"
    assert "the level is 12" in fields["why"]


def test_a_worker_takes_no_jobs_while_its_check_ins_show_a_low_level(run: Run, wording) -> None:
    program = """
        state.level = 16;
        void worker.run();
        await untilMore("checkIns", 2);
        state.dequeues = 0;
        await untilMore("checkIns", 2);
        show(state.dequeues);
        state.level = 17;
        await untilMore("dequeues", 1);
        show(events);
        process.exit();
    """
    dequeues, [(event, fields)] = run(NODE + program)
    assert (dequeues, event) == (0, "cluster_not_upgraded")
    assert fields["why"] == wording
