"""Builds families of jobs for the tests of repairs."""

from __future__ import annotations

from typing import Any, Final

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import Options
from cqueue.server.core.types.results import Outcome
from tests.server.core.driver import Driver, word

DAY_MS: Final = 86_400_000


def take(queue: Driver, kind: str, name: str = "default") -> tuple[int, int]:
    """Lease the next job of this type, and return its id and lease token."""
    [job] = queue.dequeue(types=(kind,), queues=(name,), knows_step_errors=True)
    return job.id, job.lease_token


def gather(queue: Driver, parent: str, *kinds: str, **options: Any) -> None:
    """Let the next job of the type `parent` add a child of each type, and wait for them."""
    lease, news = take(queue, parent), [ops.NewJob(kind, b"null", options=Options(**options)) for kind in kinds]
    queue.settle(ops.Spawn([ops.Spawning(*lease, news, "parts", held=ops.Held(*lease, DAY_MS, "parts"))]))


def kill(queue: Driver, kind: str) -> None:
    """Let the next job of this type fail for good."""
    queue.fail(*take(queue, kind), retryable=False)


def order_with_dead_child(queue: Driver, **options: Any) -> None:
    """The order 1 waits for its children: job 2 has failed, and job 3 is ready."""
    queue.enqueue("order", **options)
    gather(queue, "order", "ship", "invoice")
    kill(queue, "ship")


def outcomes(queue: Driver, operation: ops.PerJob) -> list[Outcome]:
    """The outcome for each job of an operation."""
    [settled] = queue.perform(operation)
    return list(settled.outcomes)


def words(queue: Driver, operation: ops.PerJob) -> list[str]:
    """The new status or the error code of each job of an operation."""
    return list(map(word, outcomes(queue, operation)))
