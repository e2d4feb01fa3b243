"""`gather` and `enqueueNext`. test_steps.py also runs generated programs that have children."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from cqueue.testing import LocalQueue
from tests.cluster.harness import START_S
from tests.javascript.package import start
from tests.scenarios.lossy import LossyServer

PROGRAM: Final = """
import { Dead, Worker } from "cqueue-client";

const parts = (count, padding = "") =>
  Array.from({ length: count }, (_, at) => ({ type: "part", payload: [at, padding] }));
const worker = new Worker(undefined, { log() {} });
worker.job("part", ({ payload: [at] }) => { if (at === BROKEN) throw new Dead(`no part ${at}`); return at; });
worker.job("whole", async (job, context) => { HANDLER });
await worker.run({ untilEmpty: true });
"""

Run = Callable[..., None]


@pytest.fixture
def run(q: LocalQueue, project: Path, cleanup: ExitStack) -> Run:
    """Runs a handler for job 1, and its children, until no job is ready. broken: the child that fails."""
    q.enqueue(type="whole", backoff={"seconds": 0})

    def run(handler: str, broken: int = -1, address: str = q.address) -> None:
        program = PROGRAM.replace("HANDLER", handler).replace("BROKEN", str(broken))
        assert start(program, address, project, cleanup).wait(START_S) == 0

    return run


@pytest.mark.parametrize(("count", "padding"), [(1_100, 0), (30, 100_000)])
def test_many_or_large_children_take_several_reports(q: LocalQueue, run: Run, count: int, padding: int) -> None:
    """Their results are parsed, and in order."""
    run(f'return context.gather("parts", parts({count}, "x".repeat({padding})), {{ parse: String }});')
    assert (q.get(1).result, q.stats().total) == (list(map(str, range(count))), count + 1)


def test_a_redrive_runs_the_failed_children_again(q: LocalQueue, run: Run) -> None:
    """The error of the parent names them."""
    handler = 'return context.gather("parts", parts(3));'
    run(handler, broken=1)
    assert q.get(1).errors[-1].error == "1 of 3 children of the step parts have failed: job 3 is DEAD: no part 1"
    q.redrive(1)
    run(handler)
    assert q.get(1).result == [0, 1, 2]


@pytest.mark.parametrize(
    ("handler", "why"),
    [
        ('context.gather("parts", [{ order_key: "k" }])', "cannot have an order_key"),
        ('context.gather("parts", [{ delaySeconds: 1 }])', "/enqueue/0/delaySeconds: unknown field"),
        ('context.gather("parts", job.steps ? parts(2).reverse() : parts(2))', "has another type or payload"),
        ('context.step("next", () => context.enqueueNext(parts(1)))', "called within a step"),
    ],
)
def test_a_mistake_makes_the_job_dead(q: LocalQueue, run: Run, handler: str, why: str) -> None:
    """Whatever the handler catches."""
    run(f"await {handler}.catch(() => {{}});")
    assert (q.get(1).status, why in q.get(1).errors[-1].error) == ("DEAD", True)


def test_the_next_jobs_are_added_as_they_were_given(q: LocalQueue, run: Run) -> None:
    """The handler may go on to change their objects."""
    run('const next = { queue: "next" }; for (next.payload of [0, 1]) context.enqueueNext([next]);')
    assert [job.payload for job in q.iter_jobs(queue="next")] == [0, 1]


def test_the_next_jobs_are_added_only_by_the_attempt_that_succeeds(q: LocalQueue, run: Run) -> None:
    """While their queue is full, the job runs again at no cost of an attempt."""
    handler = (
        'context.enqueueNext([{ queue: "next", payload: 7 }]); if (job.attempt === 1) throw new Error(); return 1;'
    )
    q.configure_queue("next", max_depth=1)
    blocker = q.enqueue(queue="next")
    run(handler)
    assert (q.get(1).status, q.get(1).attempt) == ("SCHEDULED", 1)
    q.purge(blocker.id)
    q.advance(6)
    run(handler)
    assert (q.get(1).result, [job.payload for job in q.iter_jobs(queue="next")]) == (1, [7])


@pytest.mark.parametrize(
    ("handler", "status", "jobs"),
    [
        ('await context.gather("parts", parts(20, "x".repeat(5000)));', "CONCLUDED", 21),
        ('context.enqueueNext(parts(20, "x".repeat(5000)));', "DEAD", 1),
        ('return "x".repeat(100000);', "DEAD", 1),
    ],
)
def test_what_is_too_large_for_a_proxy_is_divided_or_ends_the_job(
    q: LocalQueue, run: Run, handler: str, status: str, jobs: int
) -> None:
    """The worker does not send the same body again and again."""
    with LossyServer(f"http://{q.address.removeprefix('http://')}", bytes_max=30_000) as proxy:
        run(handler, address=proxy.url)
        proxy.shutdown()
    assert (q.get(1).status, q.stats().total) == (status, jobs)
