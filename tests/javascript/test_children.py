"""`gather` and `enqueueNext`. test_steps.py also runs generated programs that have children."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from cqueue.testing import LocalQueue
from tests.harness.processes import START_S
from tests.javascript.package import start

pytestmark = pytest.mark.javascript

PROGRAM: Final = """
import { Worker } from "cqueue-client";

const parts = (count, padding = "") =>
  Array.from({ length: count }, (_, at) => ({ type: "part", payload: [at, padding] }));
const worker = new Worker(undefined, { log() {} });
worker.job("part", ({ payload: [at] }) => at);
worker.job("whole", async (job, context) => { HANDLER });
await worker.run({ untilEmpty: true });
"""

Run = Callable[..., None]


@pytest.fixture
def run(q: LocalQueue, project: Path, cleanup: ExitStack) -> Run:
    """Runs a handler for job 1, and its children, until no job is ready."""
    q.enqueue(type="whole", backoff={"seconds": 0})

    def run(handler: str) -> None:
        assert start(PROGRAM.replace("HANDLER", handler), q.address, project, cleanup).wait(START_S) == 0

    return run


@pytest.mark.parametrize(("count", "padding"), [(1_100, 0), (30, 100_000)])
def test_many_or_large_children_take_several_reports(q: LocalQueue, run: Run, count: int, padding: int) -> None:
    """Their results are parsed, and in order."""
    run(f'return context.gather("parts", parts({count}, "x".repeat({padding})), {{ parse: String }});')
    assert (q.get(1).result, q.stats().total) == (list(map(str, range(count))), count + 1)


def test_the_next_jobs_are_added_as_they_were_given(q: LocalQueue, run: Run) -> None:
    """The handler may go on to change their objects."""
    run('const next = { queue: "next" }; for (next.payload of [0, 1]) context.enqueueNext([next]);')
    assert [job.payload for job in q.iter_jobs(queue="next")] == [0, 1]


def test_children_without_common_fields_cannot_change_places(q: LocalQueue, run: Run) -> None:
    """Each would get the result of the other."""
    run("""
        const carts = [{ apples: 1 }, { pears: 1 }].map((cart) => ({ type: "part", payload: [cart] }));
        await context.gather("prices", job.steps?.length ? carts.reverse() : carts);
    """)
    assert "position 0" in q.get(1).parked.reason
