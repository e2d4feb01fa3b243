"""Late conclusions: a queue can accept the result of a consumer whose lease has expired."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.types.feature_level import V0_4, V0_5
from cqueue.server.core.types.jobs import DependsOn, Unique
from cqueue.server.core.types.operations import (
    Changes,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    NewJob,
    Options,
    Scoped,
    Update,
)
from tests.server.core.driver import LEASE_MS, START_MS, Driver, word
from tools.simulation import invariants


@pytest.fixture
def queue() -> Driver:
    """A queue that accepts late conclusions."""
    queue = Driver()
    queue.set_queue(accept_late_conclude=True)
    return queue


def given_a_lost_lease(queue: Driver, **options: Any) -> int:
    """The lease token of job 1, whose lease has expired."""
    queue.enqueue("mail", **options)
    [job] = queue.dequeue(consumer="ann")
    queue.pass_time(LEASE_MS)
    assert queue.status(1) == "QUEUED"
    return job.lease_token


def test_a_job_can_be_concluded_after_its_lease_has_expired(queue: Driver) -> None:
    """The history shows both. The job is not handed out again."""
    token = given_a_lost_lease(queue)
    queue.now_ms += 5
    assert queue.conclude(1, token, b"3") == "CONCLUDED"
    job = queue.job(1)
    assert (job.result, job.finished_ms, job.attempt) == (b"3", START_MS + LEASE_MS + 5, 1)
    changes = [(change.event, change.lease_token, change.consumer) for change in queue.changes(1)]
    assert changes == [
        ("enqueue", 0, None),
        ("hand_out", token, "ann"),
        ("lose_lease", token, "ann"),
        ("conclude", token, "ann"),
    ]
    assert queue.dequeue() == []
    assert queue.conclude(1, token, b"4") == "CONCLUDED"
    assert queue.job(1).result == b"3"
    assert invariants.check(queue.machine) == []


def test_by_default_a_late_conclusion_is_refused(queue: Driver) -> None:
    """As before the setting existed."""
    queue.set_queue(accept_late_conclude=False)
    token = given_a_lost_lease(queue)
    assert queue.conclude(1, token) == "lease_lost"
    assert queue.status(1) == "QUEUED"


@pytest.mark.parametrize("slice_jobs", [0, 1_000])
def test_a_conclusion_is_accepted_in_the_entry_that_ends_the_lease(
    queue: Driver, limit: Callable[..., None], slice_jobs: int
) -> None:
    """Whether or not the sweep has processed it."""
    queue.enqueue("mail")
    [job] = queue.dequeue()
    limit(SWEEP_JOBS_MAX=slice_jobs)
    queue.now_ms += LEASE_MS
    assert queue.conclude(1, job.lease_token) == "CONCLUDED"


CHANGES: dict[str, Callable[[Driver, int], object]] = {
    "handed out again": lambda queue, _: queue.dequeue(),
    "handed out and released": lambda queue, _: (queue.dequeue(), queue.release(1)),
    "handed out and failed": lambda queue, _: (queue.dequeue(), queue.fail(1, retry_in_ms=0)),
    "updated": lambda queue, _: queue.update(1, priority=1),
    "delayed": lambda queue, _: queue.update(1, delay_ms=1),
    "debounced": lambda queue, _: queue.enqueue("mail", unique=Unique("k"), debounce_ms=0),
    "cancelled": lambda queue, _: queue.cancel(1),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_a_late_conclusion_is_refused_if_the_job_has_changed_since(
    queue: Driver, change: Callable[[Driver, int], object]
) -> None:
    """The result may be that of an outdated payload, or another consumer may work on the job."""
    token = given_a_lost_lease(queue, unique=Unique("k"))
    change(queue, token)
    before = repr(queue.job(1))
    assert queue.conclude(1, token) == "lease_lost"
    assert repr(queue.job(1)) == before


@pytest.mark.parametrize("end", ["release", "fail"])
def test_a_consumer_cannot_conclude_a_job_that_it_returned(queue: Driver, end: str) -> None:
    """Only a lease that ran out can be followed by a late conclusion."""
    queue.enqueue("mail")
    [job] = queue.dequeue()
    if end == "release":
        queue.release(1, job.lease_token)
    else:
        queue.fail(1, job.lease_token, retry_in_ms=0)
    assert queue.status(1) == "QUEUED"
    assert queue.conclude(1, job.lease_token) == "lease_lost"


@pytest.mark.parametrize("target", ["", "dead"])
def test_a_job_whose_last_attempt_has_expired_can_be_concluded(queue: Driver, target: str) -> None:
    """While it is DEAD, or waits in the dead-letter queue. Jobs that were cancelled because of it go on."""
    queue.set_queue(dead_letter_queue=target)
    queue.enqueue("mail", max_attempts=1, order_key="o")
    queue.enqueue("mail", queue="a", depends_on=DependsOn((1,)))
    [job] = queue.dequeue()
    queue.pass_time(LEASE_MS)
    assert queue.statuses(1, 2) == ["QUEUED" if target else "DEAD", "CANCELLED"]
    assert queue.conclude(1, job.lease_token, b"3") == "CONCLUDED"
    assert (queue.job(1).result, queue.details(1).dead_letter_source) == (b"3", "")
    assert queue.status(2) == "QUEUED"
    assert invariants.check(queue.machine) == []


def test_a_redriven_job_cannot_be_concluded_with_an_old_token(queue: Driver) -> None:
    """It has changed since its lease expired."""
    queue.enqueue("mail", max_attempts=1)
    [job] = queue.dequeue()
    queue.pass_time(LEASE_MS)
    assert queue.redrive(1) == "QUEUED"
    assert queue.conclude(1, job.lease_token) == "lease_lost"


def test_a_late_conclusion_needs_the_lease_token(queue: Driver) -> None:
    """Without one, nothing shows who worked on the job."""
    given_a_lost_lease(queue)
    assert queue.conclude(1) == "not_in_progress"
    assert queue.status(1) == "QUEUED"


@pytest.mark.parametrize("options", [{}, {"tags": {"to": "ann"}}])
def test_a_job_that_was_never_handed_out_cannot_be_concluded(queue: Driver, options: dict[str, Any]) -> None:
    """Also with the token 0, which core stores for such a job."""
    queue.enqueue("mail", **options)
    assert [queue.conclude(1, token) for token in (0, 1, None)] == ["lease_lost", "lease_lost", "not_in_progress"]


def test_only_conclusions_are_accepted_late(queue: Driver) -> None:
    """A late failure would use up the attempt a second time."""
    token = given_a_lost_lease(queue)
    late = [queue.fail, queue.release, queue.extend, queue.progress, queue.end_lease]
    assert {ask(1, token) for ask in late} == {"lease_lost"}


def test_a_late_conclusion_frees_the_unique_key_and_the_order_key(queue: Driver) -> None:
    """Like any other one. Here the job would also have expired later."""
    unique = Unique("k", "queued")
    token = given_a_lost_lease(queue, unique=unique, order_key="o", expires_in_ms=9 * LEASE_MS)
    [second] = queue.enqueue("mail", order_key="o")
    assert queue.conclude(1, token) == "CONCLUDED"
    assert queue.status(second) == "QUEUED"
    assert queue.enqueue("mail", unique=unique) == [3]
    queue.pass_time(9 * LEASE_MS)
    assert queue.status(1) == "CONCLUDED"
    assert invariants.check(queue.machine) == []


def test_late_conclusions_of_one_request_have_separate_outcomes(queue: Driver) -> None:
    """Also for a caller that may use only some queues. A job that is named twice is concluded once."""
    token = given_a_lost_lease(queue)
    queue.enqueue("mail", queue="a")
    items = [Conclusion(1, token, b"1"), Conclusion(1, token, b"2"), Conclusion(2, 0)]
    [settled] = queue.perform(Scoped(("default",), Conclude(items)))
    assert list(map(word, settled.outcomes)) == ["CONCLUDED", "CONCLUDED", "not_found"]
    assert queue.job(1).result == b"1"


def test_operations_of_the_same_entry_see_the_late_conclusion(queue: Driver) -> None:
    """And a change before it refuses it. Each answer shows the job as its own operation left it."""
    token = given_a_lost_lease(queue)
    late = Conclude([Conclusion(1, token)])
    updated, refused = queue.perform(Update([1], Changes(priority=1)), late)
    assert (updated.job.status, word(refused.outcomes[0])) == ("QUEUED", "lease_lost")
    [job] = queue.dequeue()
    queue.pass_time(LEASE_MS)
    late = Conclude([Conclusion(1, job.lease_token)])
    concluded, added, taken = queue.perform(late, Enqueue([NewJob("mail", b"1", options=Options())]), Dequeue(2))
    assert (concluded.job.status, added.ids, [each.id for each in taken.jobs]) == ("CONCLUDED", [2], [2])


@pytest.mark.parametrize(("level", "expected"), [(V0_4, "CONCLUDED"), (V0_5, "not_found")])
def test_a_job_that_is_held_in_the_dead_letter_queue_takes_access_to_that_queue(level: int, expected: str) -> None:
    """Up to version 0.4, access to the queue in which its lease had expired was enough."""
    queue = Driver()
    queue.level = level
    queue.set_queue(dead_letter_queue="dead", max_attempts=1)
    queue.enqueue("mail")
    queue.dequeue()
    queue.pass_time(LEASE_MS)
    [held] = queue.dequeue(queues=("dead",))
    [settled] = queue.perform(Scoped(("default",), Conclude([Conclusion(1, held.lease_token)])))
    assert word(settled.outcomes[0]) == expected
