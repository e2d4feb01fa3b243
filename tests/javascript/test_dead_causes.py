"""An error whose cause is `Dead`, in Node.js. tests/worker/test_dead_causes.py has the rule in Python."""

from __future__ import annotations

import pytest

from tests.harness.processes import START_S
from tests.javascript.package import start

pytestmark = [pytest.mark.javascript, pytest.mark.gate("nodes")]

PROGRAM = """
import { Dead, Retry, Worker } from "cqueue-client";

const calls = { wrapped: 0, inStep: 0, retried: 0 };
const worker = new Worker(undefined, { log() {} });
worker.job(async ({ type }, context) => {
  const fail = () => {
    calls[type]++;
    const cause = new Error("tool", { cause: new Dead() });
    throw type === "retried" ? new Retry("again", { cause }) : new Error("agent", { cause });
  };
  return type === "inStep" ? context.step("pay", fail) : fail();
});
await worker.run({ untilEmpty: true });
console.log(Object.values(calls).join());
"""


def test_only_an_error_that_wraps_dead_ends_the_job_at_once(q, project, cleanup):
    for kind in ("wrapped", "inStep", "retried"):
        q.enqueue(type=kind, max_attempts=3, backoff={"seconds": 0})
    printed, _ = start(PROGRAM, q.address, project, cleanup).communicate(timeout=START_S)
    assert printed.strip() == "1,1,3"
