"""An answer with a number, such as `ok#1`, is for exactly one wait."""

import pytest

from cqueue.server.core.types.feature_level import V1_7, V2_0, level_of
from cqueue.server.core.types.operations import AnswerStep, Held, NewWait, Release
from tests.server.core.driver import Driver
from tests.simulation.compared import Compared

WAIT_MS = 1_000


@pytest.fixture
def queue():
    queue = Compared()
    queue.enqueue("order")
    yield queue
    queue.compare()


def ask(queue, *names, answers_seen=0):
    [job] = queue.dequeue()
    queue.perform(Release([Held(1, job.lease_token, waits=(NewWait(names, WAIT_MS, answers_seen),))]))
    assert queue.status(1) == "SCHEDULED"


def test_the_first_number_ends_the_first_wait(queue):
    ask(queue, "ok")
    assert queue.answer(1, "ok#1", b"true") == "QUEUED"
    assert queue.steps(1) == {"ok": b"true"}


def test_the_first_wait_can_be_answered_in_advance(queue):
    queue.answer(1, "ok#1", b"true")
    assert queue.steps(1) == {"ok": b"true"}


def test_a_late_answer_to_the_first_wait_does_not_end_the_second(queue):
    ask(queue, "ok")
    queue.answer(1, "ok", b"false")
    ask(queue, "ok", answers_seen=1)
    assert queue.answer(1, "ok#1", b"true") == "step_exists"
    [repeated] = queue.perform(AnswerStep([1], "ok#1", b"false"))
    assert repeated.outcomes[0].repeated == 1
    assert (queue.status(1), queue.steps(1)) == ("SCHEDULED", {"ok": b"false"})
    assert queue.answer(1, "ok#2", b"true") == "QUEUED"
    assert queue.answer(1, "ok#1", b"true") == "step_exists"


def test_a_wait_that_has_timed_out_takes_no_numbered_answer(queue):
    for _ in range(2):
        ask(queue, "ok")
        queue.pass_time(WAIT_MS)
    assert queue.answer(1, "ok#1", b"null") == queue.answer(1, "ok#2", b"true") == "step_exists"
    queue.answer(1, "ok", b"true")
    assert queue.steps(1) == {"ok": b"null", "ok#2": b"null", "ok#3": b"true"}


def test_the_first_wait_is_over_once_another_of_its_names_is_answered(queue):
    ask(queue, "approved", "rejected")
    queue.answer(1, "rejected#1", b"true")
    ask(queue, "approved", "rejected", answers_seen=1)
    assert queue.answer(1, "approved#1", b"true") == "step_exists"
    assert queue.answer(1, "approved", b"true") == "QUEUED"


def test_a_program_can_have_a_name_that_ends_with_the_first_number(queue):
    ask(queue, "ticket#1")
    assert queue.answer(1, "ticket#1", b"1") == queue.answer(1, "ticket#1", b"1") == "QUEUED"
    assert queue.answer(1, "ticket#1#1", b"2") == "step_exists"
    assert queue.steps(1) == {"ticket#1": b"1"}


def test_the_first_answer_can_be_replaced_by_its_number(queue):
    queue.answer(1, "ok", b"1")
    queue.perform(AnswerStep([1], "ok#1", b"2", replace=True))
    assert queue.answer(1, "ok#1", b"1") == "QUEUED"
    assert queue.steps(1) == {"ok": b"2"}


def test_only_the_first_number_needs_level_17():
    needs_it = [name for name in ("ok", "ok#1", "ok#2", "ok#11", "#1") if level_of(AnswerStep([1], name, b"1")) == V2_0]
    assert needs_it == ["ok#1"]


def test_an_entry_of_an_older_level_stores_the_name_as_it_is():
    queue = Driver(V1_7)
    queue.enqueue("order")
    ask(queue, "ok")
    assert queue.answer(1, "ok#1", b"true") == "SCHEDULED"
    assert queue.steps(1) == {"ok#1": b"true"}
