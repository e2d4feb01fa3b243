"""Answers and timeouts are ordered by the lease that first gets them."""

from cqueue.server.core.types import operations as ops
from tests.server.core.families import take


def test_answers_move_behind_the_steps_of_their_lease_once_but_a_result_by_hand_stays(shop):
    shop.enqueue("order")
    lease = take(shop, "order")
    shop.settle(ops.Progress([ops.Report(*lease, step_errors=(ops.StepError("charge", b"{}"),))]))
    for name in ("second", "charge", "first"):
        shop.answer(1, name, b"1")
    for name in ("pack", "ship"):
        shop.progress(*lease, **{name: b"0"})
        shop.settle(ops.Release([ops.Held(*lease)]))
        lease = take(shop, "order")
    assert list(shop.details(1).steps) == ["charge", "pack", "second", "first", "ship"]
