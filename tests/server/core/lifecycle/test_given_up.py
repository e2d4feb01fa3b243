"""Work that its family has given up does not run again by accident, and a redrive can correct a payload."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V0_8, V0_9, level_of, without_ignorable
from tests.server.core.driver import Driver, given_a_job
from tests.server.core.families import gather, kill, order_with_dead_child, outcomes, take, words
from tests.simulation.compared import Compared

GIVES_UP: Final[dict[str, Callable[[Driver], Any]]] = {
    "is cancelled": lambda queue: queue.cancel(1),
    "expires": lambda queue: queue.pass_time(9_000),
    "is asked to stop": lambda queue: (queue.update(1, delay_ms=0), take(queue, "order"), queue.cancel(1)),
    "is cancelled and purged": lambda queue: (queue.cancel(1), queue.purge(1)),
    "replaces its children": lambda queue: queue.redrive(1, "parts"),
}


@pytest.mark.parametrize("how", GIVES_UP)
def test_only_a_redrive_by_id_starts_a_child_that_is_given_up(shop: Compared, how: str) -> None:
    order_with_dead_child(shop, expires_in_ms=9_000)
    GIVES_UP[how](shop)
    assert words(shop, ops.Redrive([2], by_filter=True)) == ["given_up"]
    [done] = outcomes(shop, ops.Redrive([2]))
    assert (done.status, done.given_up_by) == ("QUEUED", 1)


def test_a_parent_has_given_up_as_soon_as_it_has_a_cleanup(shop: Compared) -> None:
    """Even a clean-up that still waits would undo the child's work."""
    order_with_dead_child(shop, on_failure="undo")
    shop.update(1, delay_ms=0)
    kill(shop, "order")
    assert (shop.status(4), words(shop, ops.Redrive([2], by_filter=True))) == ("BLOCKED", ["given_up"])


def test_a_child_returns_if_the_same_filter_starts_its_parent(shop: Compared) -> None:
    order_with_dead_child(shop)
    shop.cancel(1)
    assert words(shop, ops.Redrive([2, 1], by_filter=True, skip_handled=True)) == ["QUEUED", "QUEUED"]


def test_a_dead_letter_that_is_given_up_says_so_and_does_not_move_back_by_filter(shop: Compared) -> None:
    shop.set_queue(dead_letter_queue="failed")
    order_with_dead_child(shop)
    shop.cancel(1)
    assert words(shop, ops.Update([2], ops.Changes(queue="default"), by_filter=True)) == ["given_up"]
    assert words(shop, ops.Update([2], ops.Changes(priority=1), by_filter=True)) == ["QUEUED"]
    dequeue = ops.Idempotent("key", b"", ops.Dequeue(1, queues=("failed",)))
    assert [shop.perform(dequeue)[0].jobs[0].origin.given_up_by for _ in range(2)] == [1, 1]


@pytest.mark.parametrize("concludes", [False, True])
def test_a_handled_failure_is_skipped_on_request_with_all_that_is_below_it(shop: Compared, *, concludes: bool) -> None:
    shop.enqueue("order")
    gather(shop, "order", "pack")
    gather(shop, "pack", "ship")
    kill(shop, "ship")
    kill(shop, "pack")
    lease = take(shop, "order")
    if concludes:
        shop.conclude(*lease)
    else:
        shop.settle(ops.Progress([ops.Report(*lease, step_errors=(ops.StepError("parts#gathered", b"{}"),))]))
    assert words(shop, ops.Redrive([2, 3], by_filter=True, skip_handled=True)) == ["handled", "handled"]
    assert words(shop, ops.Redrive([3], by_filter=True)) == ["QUEUED"]


@pytest.mark.parametrize(("level", "statuses"), [(V0_8, ["QUEUED", "BLOCKED"]), (V0_9, ["CANCELLED", "QUEUED"])])
def test_a_cancel_reaches_the_descendants_of_a_dead_child(shop: Compared, level: int, statuses: list[str]) -> None:
    """So the clean-up starts."""
    shop.level = level
    shop.enqueue("order", on_failure="undo")
    gather(shop, "order", "pack", "invoice")
    gather(shop, "pack", "ship")
    shop.update(2, delay_ms=0)
    kill(shop, "pack")
    shop.cancel(1)
    assert shop.statuses(4, 5) == statuses


def test_a_mixed_cluster_redrives_by_filter_as_before_and_refuses_the_new_choices() -> None:
    assert without_ignorable(ops.Redrive([1], by_filter=True), V0_8) == ops.Redrive([1])
    choices = ({"skip_handled": True}, {"drop_answers": True}, {"payload": b"1"})
    assert {level_of(without_ignorable(ops.Redrive([1], **choice), V0_8)) for choice in choices} == {V0_9}


@pytest.mark.parametrize("status", ["DEAD", "CANCELLED", "EXPIRED"])
def test_a_redrive_corrects_the_payload(shop: Compared, status: Any) -> None:
    job_id = given_a_job(shop, status)
    assert words(shop, ops.Redrive([job_id], payload=b'"corrected"')) == ["QUEUED"]
    assert shop.dequeue()[0].payload == b'"corrected"'


def test_a_redrive_corrects_a_dead_letter_and_a_parent_that_waits(shop: Compared) -> None:
    """The child records that its payload is no longer that of its parent."""
    shop.set_queue(dead_letter_queue="failed")
    order_with_dead_child(shop)
    shop.settle(ops.Redrive([2], payload=b"2"))
    kill(shop, "ship")
    shop.settle(ops.Redrive([1], payload=b"1"))
    assert [(job.payload, job.queue) for job in map(shop.job, (1, 2))] == [(b"1", "default"), (b"2", "default")]
    assert shop.job(2).origin.is_updated


def test_a_redrive_whose_payload_does_not_fit_changes_nothing(shop: Compared) -> None:
    job_id = given_a_job(shop, "DEAD")
    shop.perform(ops.SetBounds(9, shop.machine.state.taken_bytes))
    assert words(shop, ops.Redrive([job_id], payload=b"1" * 9_000)) == ["queue_full"]
    assert shop.status(job_id) == "DEAD"


@pytest.mark.parametrize("has_succeeded_since", [False, True])
def test_a_handled_failure_keeps_the_job_and_its_parent_from_a_redrive(*, has_succeeded_since: bool) -> None:
    """A redrive of the parent would run the child again."""
    queue = Driver()
    queue.enqueue("batch")
    gather(queue, "batch", "order")
    take(queue, "order")
    queue.progress(2, **{"ship#handled": b"null", "ship" if has_succeeded_since else "refund": b"1"})
    queue.fail(2, retryable=False)
    kill(queue, "batch")
    found = words(queue, ops.Redrive([2, 1], skip_handled=True))
    assert found == ["QUEUED" if has_succeeded_since else "handled"] * 2


def test_a_parent_is_redriven_if_its_failed_children_have_handled_nothing() -> None:
    queue = Driver()
    order_with_dead_child(queue)
    assert words(queue, ops.Redrive([1], skip_handled=True)) == ["SCHEDULED"]
