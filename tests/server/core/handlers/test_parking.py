"""A job that its consumer's code cannot continue is parked: it waits, and uses no attempt."""

from __future__ import annotations

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_8, level_of
from cqueue.server.core.types.jobs import Parking
from cqueue.server.core.types.operations import Held, NewWait, Progress, Release, Report
from cqueue.server.core.types.queries import Diagnose
from tests.server.core.driver import START_MS, Driver

pytestmark = pytest.mark.usefixtures("soundness")


def park(queue: Driver, reason: str = "no fit", delay_ms: int = 0) -> int:
    """Lease the next job and park it. Returns the ms until its next try."""
    [job] = queue.dequeue()
    assert queue.settle(Release([Held(job.id, job.lease_token, delay_ms, parked=reason)])) == "SCHEDULED"
    return queue.job(job.id).due_ms - queue.now_ms


def parked_ids(queue: Driver) -> list[int]:
    return [job.id for job in queue.page(is_parked=True).jobs]


def test_the_delay_grows_to_an_hour_and_no_attempt_is_used(queue: Driver) -> None:
    queue.enqueue("order", max_attempts=1, on_failure="refund")
    delays_ms = []
    for _ in range(40):
        delays_ms.append(park(queue))
        queue.pass_time(delays_ms[-1])
    queue.restart()
    assert delays_ms[0] <= constants.PARKED_MS_MIN
    assert constants.PARKED_MS_MAX // 2 <= delays_ms[-1] <= max(delays_ms) <= constants.PARKED_MS_MAX
    assert (queue.job(1).attempt, queue.job(1).parking) == (0, Parking("no fit", START_MS))
    assert (queue.job(1).cleanup.job_id, queue.queue_state().parked, parked_ids(queue)) == (0, 1, [1])


def test_many_parked_jobs_are_tried_less_often(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(constants, "PARKED_MS_PER_JOB", 60_000)
    queue.enqueue(*["order"] * 11)
    assert 300_000 <= [park(queue) for _ in range(11)][-1] <= 600_000


def test_the_consumer_and_a_running_wait_limit_the_delay(queue: Driver) -> None:
    queue.enqueue("order")
    assert park(queue, delay_ms=10) <= 10
    queue.pass_time(10)
    queue.dequeue()
    queue.settle(Release([Held(1, waits=(NewWait(("paid",), 100), NewWait(("soon",), 0)))]))
    assert park(queue) == 100


def test_the_history_has_each_reason_once(queue: Driver) -> None:
    queue.enqueue("order")
    for reason in ("a", "a", "b"):
        queue.pass_time(park(queue, reason))
    assert [change.error for change in queue.changes(1) if change.error] == ["parked: a", "parked: b"]


@pytest.mark.parametrize("end", ["release", "fail", "conclude", "unbegun"])
def test_any_other_end_of_a_lease_ends_the_parking(queue: Driver, end: str) -> None:
    """Unless no handler has begun. While a consumer holds the job, a filter does not find it."""
    queue.enqueue("order")
    queue.pass_time(park(queue))
    jobs = queue.dequeue()
    assert (parked_ids(queue), queue.queue_state().parked) == ([], 0)
    if end == "unbegun":
        queue.perform(Release.of_unbegun(jobs))
    else:
        getattr(queue, end)(1)
    assert (queue.details(1).parking is not None, bool(parked_ids(queue))) == (end == "unbegun",) * 2


@pytest.mark.parametrize("repair", ["payload", "answer", "later"])
def test_an_update_or_an_answer_makes_a_parked_job_ready(queue: Driver, repair: str) -> None:
    queue.enqueue("order")
    park(queue)
    changes = {"payload": {"payload": b"1"}, "later": {"delay_ms": 60_000}}.get(repair)
    status = queue.update(1, **changes) if changes else queue.answer(1, "paid", b"1")
    assert (status, parked_ids(queue)) == ("SCHEDULED" if repair == "later" else "QUEUED", [1])


def test_a_parked_job_expires_and_can_be_cancelled(queue: Driver) -> None:
    queue.enqueue("order", "order", expires_in_ms=500)
    park(queue)
    park(queue)
    queue.cancel(1)
    queue.pass_time(500)
    assert (queue.statuses(1, 2), queue.queue_state().parked) == (["CANCELLED", "EXPIRED"], 0)


def test_the_status_and_the_explanation_have_the_reason_and_the_jobs_behind(queue: Driver, wording) -> None:
    queue.enqueue("order", "order", "order", order_key="ann")
    park(queue)
    assert (queue.explain(1).reasons, queue.explain(1).parked) == (["parked"], "no fit")
    assert queue.statuses(2, 3) == ["BLOCKED", "BLOCKED"]
    queue.enqueue("order")
    first = queue.machine.query(Diagnose()).findings
    park(queue)
    findings = [*first, *queue.machine.query(Diagnose()).findings]
    assert [(each.code, each.job_id, each.since_ms) for each in findings] == [("jobs_parked", 1, START_MS)] * 2
    assert [each.detail for each in findings] == wording


def test_parking_needs_feature_level_9() -> None:
    assert level_of(Release([Held(1, parked="no fit")])) > V0_8


@pytest.mark.parametrize("level", [V0_8, V0_8 + 1])
def test_an_answer_shows_whether_it_ended_a_wait_until_a_rewind(level: int) -> None:
    """A worker learns from this how far its handler had come."""
    queue = Driver(level)
    queue.enqueue("order")
    queue.dequeue()
    queue.progress(1, charge=b"1")
    queue.release(1, delay_ms=1_000, wait_for="paid")
    queue.answer(1, "early", b"1")
    queue.answer(1, "paid", b"1")
    assert [name for name, step in queue.details(1).steps.items() if step.was_awaited] == ["paid"] * (level > V0_8)
    queue.update(1, from_step="charge")
    assert [step.was_awaited for step in queue.details(1).steps.values()] == [False, False]


def test_an_early_answer_has_its_place_where_the_program_has_read_it() -> None:
    """Two answers that were read one after the other follow the same step. A result is no answer, and stays."""
    queue = Driver()
    queue.enqueue("order")
    queue.answer(1, "address", b"1")
    queue.answer(1, "approval", b"1")
    queue.dequeue()
    queue.progress(1, quote=b"1", book=b"1")
    queue.settle(Progress([Report(1, answers_read=(("address", "quote"), ("approval", "address"), ("book", "")))]))
    queue.release(1)
    assert [step.follows for step in queue.details(1).steps.values() if step.was_awaited] == ["quote", "quote"]
    queue.update(1, from_step="approval")
    assert list(queue.details(1).steps) == ["address", "quote"]
    queue.update(1, from_step="quote", drop_answers=True)
    assert not queue.details(1).steps


def test_a_parked_job_without_an_order_key_holds_up_no_job(queue: Driver) -> None:
    queue.enqueue("order")
    park(queue)
    [finding] = queue.machine.query(Diagnose()).findings
    assert "behind" not in finding.detail
