"""The steps and waits that an operator's repair excuses."""

from __future__ import annotations

import pytest

from cqueue.server.core.lifecycle.repairs import excused_names
from cqueue.server.core.types.feature_level import LEVEL, V2_0
from cqueue.server.core.types.operations import AnswerStep, Progress, Redrive, Report, StepError
from tests.server.core.driver import Driver

DAY_MS = 86_400_000


def sleeping(level: int = LEVEL) -> Driver:
    """A job with an answer, a result and an error, which waits for `paid`."""
    queue = Driver(level)
    queue.enqueue("order")
    queue.answer(1, "review", b"0")
    queue.dequeue()
    queue.progress(1, charge=b"1")
    queue.settle(Progress([Report(1, None, step_errors=(StepError("ship", b"{}"),))]))
    queue.release(1, delay_ms=DAY_MS, wait_for="paid")
    return queue


def excused(queue: Driver) -> set[str]:
    return set(excused_names(queue.details(1)))


@pytest.mark.parametrize(
    "repair",
    [
        lambda queue: queue.update(1, payload=b"2"),
        lambda queue: queue.settle(AnswerStep([1], "review", b"1", replace=True)),
        lambda queue: queue.answer(1, "ship", b"1"),
    ],
)
def test_a_repair_excuses_all_steps_and_waits_from_feature_level_18_on(repair) -> None:
    queue, older = sleeping(), sleeping(V2_0)
    repair(queue)
    repair(older)
    queue.restart()
    assert (excused(queue), excused(older)) == ({"review", "charge", "ship", "paid"}, set())


def test_other_changes_excuse_nothing() -> None:
    queue = sleeping()
    queue.update(1, payload=b"null", priority=1)
    queue.answer(1, "paid", b"1")
    assert excused(queue) == set()


@pytest.mark.parametrize("end", [lambda queue: queue.answer(1, "paid", b"1"), lambda queue: queue.pass_time(DAY_MS)])
def test_the_outcome_of_an_excused_wait_is_excused_but_no_later_step(end) -> None:
    queue = sleeping()
    queue.update(1, payload=b"2")
    end(queue)
    queue.dequeue(knows_step_errors=True)
    queue.progress(1, mail=b"1")
    assert excused(queue) == set(queue.details(1).steps) - {"mail"} > {"paid"}


def test_a_redrive_of_the_failed_steps_excuses_the_others() -> None:
    queue = sleeping()
    queue.cancel(1)
    queue.settle(Redrive([1], failed_steps=True))
    assert excused(queue) >= {"review", "charge"}


@pytest.mark.parametrize(("level", "names"), [(LEVEL, {"alert"}), (V2_0, set())])
def test_a_dead_letter_that_returns_may_skip_what_its_other_handler_has_stored(level: int, names: set[str]) -> None:
    queue = Driver(level)
    queue.set_queue("default", dead_letter_queue="dead")
    queue.enqueue("order")
    queue.dequeue()
    queue.progress(1, refund=b"1")
    queue.fail(1, retryable=False)
    queue.pass_time(1)
    queue.dequeue(queues=("dead",))
    queue.progress(1, alert=b"1")
    queue.release(1)
    queue.redrive(1)
    assert excused(queue) == names


def test_each_rewind_has_a_later_time_from_feature_level_18_on() -> None:
    queue, older = sleeping(), sleeping(V2_0)
    queue.update(1, payload=b"2")
    assert queue.details(1).rewound_ms == 0
    queue.update(1, from_step="ship")
    first_ms = queue.details(1).rewound_ms
    queue.settle(Redrive([1], from_step="charge"))
    queue.restart()
    older.update(1, from_step="ship")
    assert (0 < first_ms < queue.details(1).rewound_ms, older.details(1).rewound_ms) == (True, 0)
