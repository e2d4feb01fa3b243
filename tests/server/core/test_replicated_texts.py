"""The state machine writes the texts that `replicated_texts` pins. The tests of their features assert the others."""

from __future__ import annotations

import ast
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

import cqueue.server.core
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V1_3
from cqueue.server.core.types.jobs import Options, Unique
from tests.compatibility import replicated_texts
from tests.server.core.driver import Driver, given_a_dead_job


def template_of(node: ast.AST) -> str | None:
    """The text of a string literal, with `{}` for each value of an f-string."""
    if isinstance(node, ast.JoinedStr):
        return "".join(part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else None


@cache
def templates_of_the_core() -> set[str | None]:
    files = Path(cqueue.server.core.__file__).parent.rglob("*.py")
    return {template_of(node) for file in files for node in ast.walk(ast.parse(file.read_bytes()))}


def spawn(queue: Driver, new: ops.NewJob, count: int = 1, step: str = "") -> str:
    """Let a consumer lease job 1 and add new jobs. Returns the stored reason for their refusal."""
    [job] = queue.dequeue()
    conclusion = None if step else ops.Conclusion(job.id, job.lease_token)
    spawning = ops.Spawning(job.id, job.lease_token, [new] * count, step, conclusion=conclusion)
    assert queue.settle(ops.Spawn([spawning])) == "queue_full"
    return queue.machine.state.refused_spawns[job.id][1]


def test_a_cancelled_cleanup_names_what_happened_to_its_job(queue: Driver) -> None:
    given_a_dead_job(queue, on_failure="undo")
    queue.redrive(1)
    assert queue.changes(2)[-1].error == replicated_texts.CLEANUP_AFTER_REDRIVE.format(failed=1)
    queue.cancel(1)
    queue.settle(ops.Purge([1], force=True))
    assert queue.changes(3)[-1].error == replicated_texts.CLEANUP_AFTER_PURGE.format(failed=1)


def test_the_reason_for_children_that_wait_at_a_quota_is_stored(queue: Driver) -> None:
    queue.perform(ops.SetQuota("*", 100_000))
    queue.enqueue(*["parent"] * 20)
    reason = spawn(queue, ops.NewJob("child", b"1"), 30, "all")
    assert reason == replicated_texts.CHILDREN_WAIT.format(pattern="*", max_bytes=100_000)


def test_the_reason_for_next_jobs_beyond_the_memory_of_the_cluster_is_stored(queue: Driver) -> None:
    queue.level = V1_3
    queue.perform(ops.SetBounds(100, 10_000))
    queue.enqueue("first")
    reason = spawn(queue, ops.NewJob("next", b"1" * 10_000))
    assert reason == replicated_texts.CLUSTER_BYTES_FULL.format(max_bytes=10_000)


def test_the_reason_for_next_jobs_beyond_the_jobs_of_the_cluster_is_stored(queue: Driver) -> None:
    queue.level = V1_3
    queue.perform(ops.SetBounds(2, 1_000_000))
    queue.enqueue("first")
    assert spawn(queue, ops.NewJob("next", b"1"), 3) == replicated_texts.CLUSTER_JOBS_FULL.format(max_jobs=2)


def test_the_reason_for_next_jobs_beyond_the_margin_is_stored(queue: Driver) -> None:
    queue.perform(ops.SetBounds(2, 1_000_000))
    queue.enqueue("first")
    assert spawn(queue, ops.NewJob("next", b"1"), 3) == replicated_texts.MARGIN_TOO_SMALL.format(max_jobs=2)


def test_the_reason_for_a_next_job_beyond_the_depth_of_its_queue_is_stored(queue: Driver) -> None:
    queue.set_queue("full", max_depth=1)
    queue.enqueue("first")
    queue.enqueue("other", queue="full")
    reason = spawn(queue, ops.NewJob("next", b"1", "full"))
    assert reason == replicated_texts.QUEUE_FULL.format(queue="full", max_depth=1)


def test_the_reason_for_a_next_job_beyond_the_unique_keys_is_stored(queue: Driver, limit: Callable[..., None]) -> None:
    limit(UNIQUE_KEYS_MAX=0)
    queue.enqueue("first")
    reason = spawn(queue, ops.NewJob("next", b"1", options=Options(unique=Unique("k"))))
    assert reason == replicated_texts.UNIQUE_KEYS_FULL.format(keys_max=0)


def test_the_receipt_of_an_idempotency_key_stores_the_detail_of_a_refusal(queue: Driver) -> None:
    """That is why `REFUSALS_IN_RECEIPTS` is pinned."""
    [settled] = queue.perform(ops.Idempotent("key", b"", ops.Cancel([7])))
    assert settled.outcomes[0].detail.encode() in queue.machine.snapshot()


@pytest.mark.parametrize("name", replicated_texts.REFUSALS_IN_RECEIPTS)
def test_the_refusals_that_receipts_store_keep_their_texts(name: str) -> None:
    assert set(replicated_texts.REFUSALS_IN_RECEIPTS[name]) - templates_of_the_core() == set()
