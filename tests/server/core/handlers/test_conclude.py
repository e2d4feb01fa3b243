"""Conclude: when it is allowed, what it returns, and which data of a finished job is kept."""

from __future__ import annotations

import pytest

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import Conclude, Conclusion
from cqueue.server.core.types.results import Done
from tests.server.core.driver import LEASE_MS, START_MS, Driver, word
from tools.simulation import invariants


def test_a_consumer_concludes_its_job_with_the_lease_token(queue: Driver) -> None:
    """The answer contains the finished job with its result."""
    queue.enqueue("mail")
    [job] = queue.dequeue(consumer="ann")
    queue.now_ms += 5
    [settled] = queue.perform(Conclude([Conclusion(1, job.lease_token, b'{"sent": true}')]))
    assert settled.outcomes == [Done("CONCLUDED")]
    assert settled.job == Job(
        id=1,
        type="mail",
        status="CONCLUDED",
        queue="default",
        priority=500,
        payload=b"null",
        created_ms=START_MS,
        created_index=1,
        max_attempts=0,
        lease_ms=0,
        attempt=1,
        lease_token=1,
        consumer="ann",
        started_ms=START_MS,
        started_index=2,
        finished_ms=START_MS + 5,
        finished_index=3,
        result=b'{"sent": true}',
        attempts_allowed=5,
    )


def test_a_leased_job_can_be_concluded_without_a_token(queue: Driver) -> None:
    """As in the original API, which has no tokens."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.conclude(1)
    assert queue.status(1) == "CONCLUDED"


@pytest.mark.parametrize("with_token", [True, False])
def test_concluding_a_job_twice_changes_nothing(queue: Driver, *, with_token: bool) -> None:
    """The second answer is the same as the first; the time and the result stay."""
    queue.enqueue("mail")
    [job] = queue.dequeue()
    token = job.lease_token if with_token else None
    assert queue.conclude(1, token, b"1") == "CONCLUDED"
    before = repr(queue.job(1))
    queue.now_ms += 1_000
    assert queue.conclude(1, token, b"2") == "CONCLUDED"
    assert repr(queue.job(1)) == before
    assert queue.stats() == {"CONCLUDED": 1}


def test_a_job_that_is_not_leased_cannot_be_concluded(queue: Driver) -> None:
    """It stays in the queue."""
    queue.enqueue("mail")
    assert queue.conclude(1) == "not_in_progress"
    assert queue.dequeue_ids() == [1]


@pytest.mark.parametrize("token", [0, 2, 99])
def test_a_wrong_lease_token_is_refused_with_lease_lost(queue: Driver, token: int) -> None:
    """Whether it was never assigned or belongs to another job. The lease of the job is not affected."""
    queue.enqueue("mail", "mail")
    queue.dequeue(2)
    assert queue.conclude(1, token) == "lease_lost"
    assert queue.status(1) == "IN_PROGRESS"


@pytest.mark.parametrize("token", [0, 1])
def test_a_lease_token_for_a_job_without_one_is_refused_with_lease_lost(queue: Driver, token: int) -> None:
    """Also 0, which core stores for a job that was never handed out."""
    queue.enqueue("mail")
    assert queue.conclude(1, token) == "lease_lost"
    assert queue.status(1) == "QUEUED"


@pytest.mark.parametrize("job_id", [-1, 0, 2, 2**63])
def test_an_id_that_was_never_assigned_is_not_found(queue: Driver, job_id: int) -> None:
    """When the job is read and when it is concluded."""
    queue.enqueue("mail")
    assert queue.status(job_id) == "not_found"
    assert queue.conclude(job_id) == "not_found"


def test_jobs_from_before_and_after_a_restart_are_concluded_together(queue: Driver) -> None:
    """Core groups them by queue, although the names of their queue are different string objects."""
    queue.enqueue("mail", queue="reports")
    queue.restart()
    queue.enqueue("mail", queue="reports")
    queue.perform(Conclude([Conclusion(job.id, job.lease_token) for job in queue.dequeue(2, queues=("reports",))]))
    assert queue.stats("reports") == {"CONCLUDED": 2}


def test_a_conclude_without_jobs_has_no_outcomes(queue: Driver) -> None:
    """It is not refused."""
    [settled] = queue.perform(Conclude([]))
    assert settled.outcomes == []


def test_each_job_of_a_conclude_has_a_separate_outcome(queue: Driver) -> None:
    """A refusal does not affect the other jobs; outcomes are in the order of the request."""
    queue.enqueue(*["mail"] * 4)
    jobs = queue.dequeue(3)
    [settled] = queue.perform(
        Conclude(
            [
                Conclusion(3, jobs[2].lease_token),
                Conclusion(9),
                Conclusion(2, jobs[0].lease_token),
                Conclusion(4),
                Conclusion(1),
                Conclusion(1),
            ]
        )
    )
    assert [word(outcome) for outcome in settled.outcomes] == [
        "CONCLUDED",
        "not_found",
        "lease_lost",
        "not_in_progress",
        "CONCLUDED",
        "CONCLUDED",
    ]
    assert settled.job is None
    assert queue.stats() == {"QUEUED": 1, "IN_PROGRESS": 1, "CONCLUDED": 2}


def test_concluding_many_jobs_at_once_equals_concluding_them_one_by_one() -> None:
    """With two queues, two lease times, a job named twice, a wrong token, a cancelled job and a low retention."""
    together, apart = Driver(), Driver()
    for queue in (together, apart):
        queue.machine.keep_feed(100)
        queue.set_queue("a", retention_jobs=2)
        queue.enqueue(*"xxxx", queue="a")
        queue.enqueue(*"xxx", queue="b")
        queue.dequeue(2, queues=("a",))
        queue.dequeue(5, queues=("a", "b"), lease_ms=2 * LEASE_MS)
        queue.dequeue(5, queues=("a", "b"), lease_ms=2 * LEASE_MS)
        queue.cancel(6)
    said = [
        Conclusion(job_id, token, result)
        for job_id, token, result in (
            (3, 3, None), (5, 5, b"5"), (1, 1, b"1"), (3, 3, b"again"), (2, 9, None),
            (6, 6, b"6"), (4, 4, None), (2, 2, b"2"), (3, 3, None), (7, 7, None),
        )
    ]  # fmt: skip
    [settled] = together.perform(Conclude(said))
    outcomes = [alone.outcomes[0] for alone in apart.perform(*[Conclude([each]) for each in said])]
    assert [word(outcome) for outcome in settled.outcomes] == [word(outcome) for outcome in outcomes]
    assert together.stats("a") == {"CONCLUDED": 2}
    for queue in (together, apart):
        assert not invariants.check(queue.machine)
    assert together.stats("a") == apart.stats("a")
    assert together.stats("b") == apart.stats("b")
    assert [job.id for job in together.machine.state.jobs] == [job.id for job in apart.machine.state.jobs]
    assert told_of(together) == told_of(apart)


def told_of(queue: Driver) -> list[tuple[str, int]]:
    """The changes in the feed: events and ids, in order."""
    feed = queue.machine.state.feed
    assert feed is not None
    return [(one.event, one.id) for one in feed.look(ChangeFilter(), feed.since)[0]]
