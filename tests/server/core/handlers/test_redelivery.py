"""Dequeues under a key: the jobs of a lost answer are released at no cost of an attempt."""

from __future__ import annotations

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_4, V0_5
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import Dequeue, DequeueKey
from cqueue.server.core.types.results import Dequeued, Refusal
from tests.server.core.driver import LEASE_MS, Driver


def take(queue: Driver, number: int, seen_index: int = 0, *, count: int = 1, name: str = "b7") -> list[Job]:
    """The jobs that a dequeue gets under this key."""
    [answer] = queue.perform(Dequeue(count, LEASE_MS, key=DequeueKey(name, number, seen_index)))
    assert isinstance(answer, Dequeued)
    return answer.jobs


def test_a_repeated_dequeue_gets_the_jobs_of_the_lost_answer(queue: Driver) -> None:
    """With new lease tokens, and at no cost of an attempt."""
    queue.enqueue(*["mail"] * 3, max_attempts=1)
    lost = [job.lease_token for job in take(queue, 1, count=2)]

    again = take(queue, 2, count=2)

    assert [(job.id, job.attempt) for job in again] == [(1, 1), (2, 1)]
    assert not {job.lease_token for job in again} & set(lost)


def test_jobs_that_the_client_has_seen_stay_leased(queue: Driver) -> None:
    """The next request names the log index of their answer."""
    queue.enqueue("mail", "mail")
    take(queue, 1)

    assert [job.id for job in take(queue, 2, queue.machine.applied_index)] == [2]
    assert queue.job(1).status == "IN_PROGRESS"


def test_a_dequeue_that_finds_nothing_need_not_be_logged(queue: Driver) -> None:
    """Unless there are jobs to release, or a later request."""

    def finds_nothing(number: int) -> bool:
        return queue.machine.finds_nothing(Dequeue(1, key=DequeueKey("b7", number, 0)), queue.now_ms)

    queue.enqueue("mail")
    assert not finds_nothing(1)
    take(queue, 1)
    assert not finds_nothing(2)
    take(queue, 2, queue.machine.applied_index)
    assert (finds_nothing(1), finds_nothing(3)) == (False, True)


def test_a_dequeue_of_no_jobs_only_releases(queue: Driver) -> None:
    """So does a client that was cancelled. A node knows the jobs after its restart."""
    queue.enqueue("mail", max_attempts=1)
    take(queue, 1)
    queue.restart()

    assert take(queue, 2, count=0) == []
    assert (queue.job(1).status, queue.job(1).attempt) == ("QUEUED", 0)


def test_dequeues_of_one_entry_are_released_on_their_own(queue: Driver) -> None:
    """Those of several clients are applied together, unless one has lost an answer or sends several."""

    def take_each(number: int, seen_index: int, names: str) -> list[int]:
        keys = [DequeueKey(name, number, seen_index) for name in names]
        return [answer.jobs[0].id for answer in queue.perform(*[Dequeue(1, LEASE_MS, key=key) for key in keys])]

    queue.enqueue(*["mail"] * 10)
    assert take_each(1, 0, "abc") == [1, 2, 3]
    assert take_each(2, queue.machine.applied_index, "abc") == [4, 5, 6]
    assert take_each(3, queue.machine.applied_index - 1, "ab") == [4, 5]
    assert take_each(4, queue.machine.applied_index, "aa") == [7, 8]
    plain, keyed = queue.perform(Dequeue(1), Dequeue(1, key=DequeueKey("d", 1, 0)))
    assert [job.id for job in plain.jobs + keyed.jobs] == [9, 10]


def test_a_dequeue_that_was_overtaken_gets_nothing(queue: Driver) -> None:
    """Its client waits for the later one."""
    queue.enqueue("mail", "mail")
    take(queue, 2)

    [answer] = queue.perform(Dequeue(1, key=DequeueKey("b7", 1, 0)))

    assert isinstance(answer, Refusal)
    assert answer.code == "key_reused"
    assert [queue.job(job_id).status for job_id in (1, 2)] == ["IN_PROGRESS", "QUEUED"]


def test_a_stream_keeps_the_jobs_of_all_its_answers(queue: Driver) -> None:
    """Until it is opened again: then those after the last one it has seen are released."""
    queue.enqueue(*["mail"] * 3)
    take(queue, 1)
    seen_index = queue.machine.applied_index
    take(queue, 1)
    take(queue, 1, seen_index)

    assert take(queue, 2, seen_index, count=0) == []
    assert [queue.job(job_id).status for job_id in (1, 2, 3)] == ["IN_PROGRESS", "QUEUED", "QUEUED"]


def test_jobs_that_another_client_holds_by_now_are_not_released(queue: Driver) -> None:
    """Their lease had ended."""
    queue.enqueue("mail")
    take(queue, 1)
    queue.pass_time(LEASE_MS)
    [held] = take(queue, 1, name="c8")

    assert take(queue, 2) == []
    assert queue.job(1).lease_token == held.lease_token


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_client_that_is_silent_for_long_is_forgotten(queue: Driver, *, is_forgotten: bool) -> None:
    """After ten minutes, as an idempotency key."""
    queue.enqueue("mail")
    queue.perform(Dequeue(1, 2 * constants.KEY_MS, key=DequeueKey("b7", 2, 0)))
    queue.pass_time(constants.KEY_MS - (not is_forgotten))

    [answer] = queue.perform(Dequeue(1, key=DequeueKey("b7", 1, 0)))

    assert isinstance(answer, Dequeued) == is_forgotten


def test_a_limited_number_of_answers_is_remembered(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """For each client, the last ones."""
    monkeypatch.setattr(constants, "UNSEEN_ANSWERS_MAX", 2)
    queue.enqueue(*["mail"] * 3)
    for _ in range(3):
        take(queue, 1)

    take(queue, 2, count=0)

    assert queue.statuses(1, 2, 3) == ["IN_PROGRESS", "QUEUED", "QUEUED"]


@pytest.mark.parametrize(("level", "released"), [(V0_4, [3, 4, 5, 6]), (V0_5, [1, 2, 3, 4, 5, 6])])
def test_fewer_answers_were_remembered_up_to_level_4(level: int, released: list[int]) -> None:
    """Old entries must keep their result."""
    queue = Driver(level)
    queue.enqueue(*["mail"] * 6)
    for _ in range(6):
        take(queue, 1)

    take(queue, 2, count=0)

    assert [job_id for job_id in range(1, 7) if queue.job(job_id).status == "QUEUED"] == released


def test_a_limited_number_of_jobs_is_remembered(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client that was silent for longest is forgotten first."""
    monkeypatch.setattr(constants, "DELIVERED_JOBS_MAX", 8)
    queue.enqueue(*["mail"] * 6)
    for name in ("a", "b", "c"):
        take(queue, 1, name=name, count=2)

    for name in ("a", "b", "c"):
        take(queue, 2, name=name, count=0)

    assert [queue.job(job_id).status for job_id in (1, 3, 5)] == ["IN_PROGRESS", "QUEUED", "QUEUED"]


def test_the_answers_to_a_key_are_those_of_its_name_and_number(queue: Driver) -> None:
    queue.enqueue("A")
    queue.perform(Dequeue(1, key=DequeueKey("loop", 1, 0)))
    keys = DequeueKey("loop", 1, 0), DequeueKey("loop", 2, 0), DequeueKey("other", 1, 0)
    assert [len(queue.machine.state.deliveries.answers_to(key)) for key in keys] == [1, 0, 0]
