"""An operator's repair repeats no work that a handler has done before an answer, or has undone after a failure."""

from __future__ import annotations

import pytest

from cqueue import App, ChildrenFailed, Dead, Refused, context
from cqueue.testing import LocalQueue

pytestmark = pytest.mark.usefixtures("still_clock")


def run(q: LocalQueue, order, ship=lambda: None) -> None:
    app = App()
    app.task(name="order")(order)
    app.task(name="ship")(ship)
    q.run_due(app)


@pytest.mark.parametrize("ending", ["dies", "waits"])
def test_a_rewind_to_an_early_answer_keeps_the_steps_before_its_wait(q: LocalQueue, ending: str) -> None:
    charges = []

    def order() -> str:
        context().step("charge", charges.append, 1)
        address = context().wait_for("address")
        if address == "typo" and ending == "dies":
            raise Dead(address)
        label = context().step("label", lambda: address)
        return label if address == "right" else context().wait_for("packed")

    q.enqueue(type="order")
    q.answer(1, "address", "typo")
    run(q, order)
    q.redrive(1, from_step="address")
    q.answer(1, "address", "right")
    run(q, order)
    assert (q.get(1).result, charges) == ("right", [1])


@pytest.mark.parametrize("work", ["step", "child"])
@pytest.mark.parametrize("refunds", [True, False])
def test_a_job_that_dies_after_a_refund_is_handled(q: LocalQueue, work: str, *, refunds: bool) -> None:
    """`from error` removes the stored error, so a redrive would ship the order after all."""

    def ship() -> None:
        raise Dead("no carrier")

    def order() -> None:
        try:
            context().step("ship", ship) if work == "step" else context().gather("ship", [{"type": "ship"}])
        except (Dead, ChildrenFailed) as error:
            if refunds:
                context().step("refund", int)
            raise Dead("unshipped") from error

    q.enqueue(type="order")
    run(q, order, ship)
    assert (q.redrive_where(queue="default", skip_handled=True).matched == 0) == refunds


def test_the_old_value_of_a_replaced_answer_is_still_a_duplicate(q: LocalQueue) -> None:
    """A bank that repeats its request must not pay a second instalment."""
    q.enqueue(type="order")
    q.answer(1, "part", "20,00")
    q.answer(1, "part", 2_000, replace=True)
    run(q, lambda: [context().wait_for("part") for _ in range(2)])
    with pytest.raises(Refused):
        q.answer(1, "part", "20,00")


def test_an_answer_that_nobody_has_read_is_logged(q: LocalQueue, caplog: pytest.LogCaptureFixture) -> None:
    q.enqueue(type="order")
    q.answer(1, "transfer", 5)
    run(q, lambda: None)
    assert "answers_unread" in caplog.text
