"""An answer stays with the wait that took it, a rewind names the answers that it keeps, and an answer can change."""

from __future__ import annotations

from typing import Any, Final

import pytest

from cqueue.server.core.types import operations as ops
from tests.server.core.driver import Driver, given_a_job
from tests.server.core.families import DAY_MS, kill, outcomes, take, words
from tests.simulation.compared import Compared

EITHER: Final = ("yes", "no")


def ask(queue: Driver, step: str, names: tuple[str, ...], answers_seen: int = 0) -> str:
    """Let job 1 store a step, and then wait for one of these names. Returns its status."""
    lease = take(queue, "order")
    queue.progress(*lease, **{step: b"0"})
    return queue.settle(ops.Release([ops.Held(*lease, waits=(ops.NewWait(names, DAY_MS, answers_seen),))]))


def end_wait(queue: Driver, name: str | None, value: bytes = b"1") -> None:
    """Answer the wait of job 1, or with None let it time out."""
    assert (queue.answer(1, name, value) if name else queue.update(1, delay_ms=0)) == "QUEUED"


def answers(queue: Driver) -> dict[str, bytes]:
    return {name: step.value for name, step in queue.details(1).steps.items() if step.is_answer}


def test_an_answer_does_not_move_to_a_wait_that_had_timed_out(shop: Compared) -> None:
    shop.enqueue("order")
    ask(shop, "large", ("yes",))
    end_wait(shop, None)
    ask(shop, "small", ("yes",))
    end_wait(shop, "yes", b"5")
    shop.redrive(1, "large")
    assert (ask(shop, "large", ("yes",)), answers(shop)) == ("SCHEDULED", {"yes#2": b"5"})


@pytest.mark.parametrize("before", ["no", None])
@pytest.mark.parametrize(("again", "name"), [("yes", "yes#2"), ("no", "yes"), (None, "yes#2")])
@pytest.mark.parametrize("is_early", [False, True])
def test_an_answer_returns_to_its_wait_for_several_names_however_the_earlier_wait_ends(
    shop: Compared, before: str | None, again: str | None, name: str, *, is_early: bool
) -> None:
    """Also if the answer had come before its wait began, and if the job is rewound twice."""
    shop.enqueue("order")
    ask(shop, "large", EITHER)
    end_wait(shop, before)
    if not is_early:
        ask(shop, "small", EITHER, int(before is not None))
    end_wait(shop, "yes", b"5")
    shop.redrive(1, before or "large")
    assert (ask(shop, "large", EITHER), answers(shop)) == ("SCHEDULED", {"yes#kept": b"5"})
    end_wait(shop, None)
    shop.redrive(1, "large")
    assert ask(shop, "large", EITHER) == "SCHEDULED"
    end_wait(shop, again)
    assert (ask(shop, "small", EITHER, int(again is not None)), answers(shop)[name]) == ("QUEUED", b"5")


def test_a_rewind_names_or_drops_the_later_answers_even_after_an_earlier_rewind(shop: Compared) -> None:
    """The repeated step is stored after the kept answer, but the answer still belongs after that step."""
    shop.enqueue("order")
    shop.answer(1, "address", b"2")
    ask(shop, "quote", ("yes",))
    end_wait(shop, "yes")
    for rewind in (ops.Redrive([1], "quote"), ops.Update([1], ops.Changes(from_step="quote"))):
        assert outcomes(shop, rewind)[0].kept_answers == ("yes",)
        assert ask(shop, "quote", ("yes",)) == "QUEUED"
    shop.cancel(1)
    assert outcomes(shop, ops.Redrive([1], "quote", drop_answers=True))[0].kept_answers == ()
    assert answers(shop) == {"address": b"2"}


@pytest.mark.parametrize(("status", "is_unread"), [("QUEUED", False), ("DEAD", True), ("CANCELLED", True)])
def test_the_sender_learns_whether_the_job_will_read_the_answer(
    shop: Compared, status: Any, *, is_unread: bool
) -> None:
    answer = ops.AnswerStep([given_a_job(shop, status)], "paid", b"1")
    assert [outcomes(shop, answer)[0].is_unread for _ in range(2)] == [is_unread] * 2


def test_a_dead_letter_reads_an_answer_only_if_it_waits_in_its_dead_letter_queue(shop: Compared) -> None:
    shop.set_queue(dead_letter_queue="failed")
    shop.enqueue("order")
    kill(shop, "order")
    assert outcomes(shop, ops.AnswerStep([1], "paid", b"1"))[0].is_unread
    shop.release(*take(shop, "order", "failed"), DAY_MS, "seen")
    assert not outcomes(shop, ops.AnswerStep([1], "seen", b"1"))[0].is_unread


def test_a_replaced_answer_keeps_its_place_and_lets_a_delayed_job_run_at_once(shop: Compared) -> None:
    shop.enqueue("order")
    ask(shop, "quote", ("yes",))
    end_wait(shop, "yes", b'"text"')
    lease = take(shop, "order")
    shop.progress(*lease, later=b"0")
    assert words(shop, ops.AnswerStep([1], "yes", b"5", replace=True)) == ["in_progress"]
    shop.release(*lease, DAY_MS)
    refused = [words(shop, ops.AnswerStep([1], name, b"5", replace=True)) for name in ("quote", "unknown")]
    assert refused == [["step_not_found"]] * 2
    assert words(shop, ops.AnswerStep([1], "yes", b"5", replace=True)) == ["QUEUED"]
    assert list(shop.steps(1).items()) == [("quote", b"0"), ("yes", b"5"), ("later", b"0")]


@pytest.mark.parametrize("status", ["DEAD", "SCHEDULED"])
def test_a_replaced_answer_starts_neither_a_dead_job_nor_one_that_has_never_run(shop: Compared, status: Any) -> None:
    job_id = given_a_job(shop, status)
    shop.answer(job_id, "yes", b"1")
    assert words(shop, ops.AnswerStep([job_id], "yes", b"5", replace=True)) == [status]
    assert shop.steps(job_id) == {"yes": b"5"}


def test_an_awaited_answer_keeps_its_place_if_a_consumer_reports_it_as_read(queue: Driver) -> None:
    queue.enqueue("order")
    ask(queue, "mail", EITHER)
    end_wait(queue, "yes")
    lease = take(queue, "order")
    queue.progress(*lease, ship=b"1")
    before = dict(queue.details(1).steps)
    queue.settle(ops.Progress([ops.Report(*lease, answers_read=(("yes", "ship"),))]))
    assert queue.details(1).steps == before
