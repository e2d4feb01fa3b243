"""A redrive with `failed_steps` forgets the error of each step without a result, and keeps everything else."""

from __future__ import annotations

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V1_7, level_of
from cqueue.server.core.types.queries import Preview
from tests.server.core.driver import Driver
from tests.server.core.families import gather, kill, take
from tests.simulation.compared import Compared

REDRIVE = ops.Redrive([1], failed_steps=True)
KEPT = ["ask#errors", "poll", "ask", "mail", "ship#handled", "approval"]


def die_with_failed_steps(queue: Driver, **options: str) -> None:
    """Job 1 has the failed steps `ship` and `optional`. `ask` has succeeded in a further call, and `poll` has tries."""
    queue.enqueue("order", **options)
    lease = take(queue, "order")
    errors = [ops.StepError(name, b"0", will_retry=name == "poll") for name in ("ask", "ship", "optional", "poll")]
    queue.settle(ops.Progress([ops.Report(*lease, step_errors=tuple(errors))]))
    queue.progress(*lease, **{"ask": b"1", "mail": b"2", "ship#handled": b"null"})
    queue.answer(1, "approval", b"true")
    queue.fail(*lease, retryable=False)


@pytest.mark.parametrize("dead_letter_queue", ["", "failed"])
def test_only_the_errors_without_a_result_are_forgotten(shop: Compared, dead_letter_queue: str) -> None:
    shop.set_queue(dead_letter_queue=dead_letter_queue)
    die_with_failed_steps(shop)
    assert shop.machine.query(Preview(REDRIVE)).repeated_steps == {1: ("ship", "optional")}
    assert (shop.settle(REDRIVE), shop.job(1).queue, list(shop.steps(1))) == ("QUEUED", "default", KEPT)


def test_a_job_without_failed_steps_is_redriven_as_usual(shop: Compared) -> None:
    shop.enqueue("order")
    kill(shop, "order")
    assert shop.settle(REDRIVE) == "QUEUED"


def test_a_job_whose_cleanup_has_started_needs_force(shop: Compared) -> None:
    die_with_failed_steps(shop, on_failure="undo")
    shop.conclude(*take(shop, "undo"))
    assert (shop.settle(REDRIVE), "ship" in shop.steps(1)) == ("cleanup_begun", True)
    assert (shop.settle(ops.Redrive([1], force=True, failed_steps=True)), list(shop.steps(1))) == ("QUEUED", KEPT)


def test_a_cancelled_dead_letter_keeps_its_errors_for_its_cleanup(shop: Compared) -> None:
    shop.set_queue(dead_letter_queue="failed")
    die_with_failed_steps(shop, on_failure="undo")
    shop.cancel(1)
    assert (shop.settle(REDRIVE), "ship" in shop.steps(1)) == ("cleanup_pending", True)


def test_a_failed_gather_runs_its_failed_children_again(shop: Compared) -> None:
    shop.enqueue("order")
    gather(shop, "order", "pack")
    kill(shop, "pack")
    lease = take(shop, "order")
    shop.settle(ops.Progress([ops.Report(*lease, step_errors=(ops.StepError("parts#gathered", b"0"),))]))
    shop.fail(*lease, retryable=False)
    shop.settle(REDRIVE)
    assert (list(shop.steps(1)), shop.status(2)) == (["parts"], "QUEUED")


def test_the_option_needs_its_feature_level() -> None:
    assert level_of(REDRIVE) == V1_7
