"""A preview says what an operation would do, and changes nothing."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V0_6
from cqueue.server.core.types.jobs import DependsOn
from cqueue.server.core.types.queries import Preview
from cqueue.server.core.types.results import Previewed, Refusal
from tests.server.core.driver import Driver, word
from tests.server.core.families import gather, kill, order_with_dead_child, words


def preview(queue: Driver, operation: ops.ById, **more: Any) -> Previewed:
    before = queue.machine.snapshot()
    found = queue.machine.query(Preview(operation, **more))
    assert isinstance(found, Previewed)
    assert queue.machine.snapshot() == before
    return found


def given_a_family(queue: Driver) -> None:
    """The order 1 has the children 2 and 3, and the dependent 5. Job 2 is DEAD, and its child 4 has `on_failure`."""
    queue.enqueue("order", on_failure="undo")
    gather(queue, "order", "pack", "invoice")
    gather(queue, "pack", "ship", on_failure="undo")
    queue.update(2, delay_ms=0)
    kill(queue, "pack")
    queue.enqueue("mail", depends_on=DependsOn((1,)))


@pytest.mark.parametrize(
    ("operation", "dependents", "with_cleanups"),
    [
        (ops.Cancel([1, 2, 9]), [5], [1, 4]),
        (ops.Purge([1]), [5], [4]),
        (ops.Redrive([1], "parts"), [], [4]),
        (ops.Update([1], ops.Changes(from_step="parts")), [], [4]),
    ],
)
def test_a_preview_names_the_jobs_that_are_cancelled_and_cleaned_up(
    queue: Driver, operation: ops.ById, dependents: list[int], with_cleanups: list[int]
) -> None:
    given_a_family(queue)
    found = preview(queue, operation)
    assert (found.descendants, found.dependents, found.with_cleanups) == ([3, 4], dependents, with_cleanups)

    assert [word(each).islower() for each in found.outcomes] == [each.islower() for each in words(queue, operation)]
    jobs = list(queue.machine.state.jobs)
    assert [job.id for job in jobs if job.status == "CANCELLED" and job.id != 1] == [3, 4, *dependents]
    assert [job.id for job in jobs if job.cleanup.job_id] == with_cleanups


def test_a_preview_counts_only_so_many_jobs(queue: Driver, limit: Callable[..., None]) -> None:
    given_a_family(queue)
    limit(LOOK_JOBS_MAX=1)
    found = preview(queue, ops.Cancel([1]))
    assert len(found.descendants + found.dependents) == 1


@pytest.mark.parametrize(
    "redrive", [ops.Redrive, lambda ids, **how: ops.Update(ids, ops.Changes(queue="default"), **how)]
)
def test_a_preview_knows_the_parents_that_would_have_run_again_before(queue: Driver, redrive: Any) -> None:
    """Their clean-ups are cancelled by then, whether the parents are in the same operation or in an earlier one."""
    queue.set_queue(dead_letter_queue="failed")
    order_with_dead_child(queue, on_failure="undo")
    kill(queue, "invoice")
    kill(queue, "order")
    assert word(preview(queue, redrive([2], by_filter=True)).outcomes[0]) == "cleanup_begun"
    found = preview(queue, redrive([2, 1], by_filter=True))
    assert (list(map(word, found.outcomes)), found.revived) == (["QUEUED", "QUEUED"], [1])
    assert word(preview(queue, redrive([2], by_filter=True), revived=frozenset([1])).outcomes[0]) == "QUEUED"


def test_a_preview_shows_only_the_queues_of_its_caller(queue: Driver) -> None:
    """A dead letter would return to a queue that the caller may not access."""
    queue.set_queue(dead_letter_queue="failed")
    order_with_dead_child(queue)
    assert list(map(word, preview(queue, ops.Redrive([1, 2]), reach=("failed",)).outcomes)) == ["not_found"] * 2


def test_there_is_no_preview_at_a_level_whose_checks_delete_jobs() -> None:
    queue = Driver(V0_6)
    queue.enqueue("mail")
    found = queue.machine.query(Preview(ops.Cancel([1])))
    assert isinstance(found, Refusal)
    assert found.code == "not_upgraded"
