"""Sessions: a batch is applied at most once, however often it arrives."""

from __future__ import annotations

from collections.abc import Callable

from cqueue.server.core.state.deduplication import Sessions
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.operations import Enqueue, NewJob
from tests.server.core.driver import Driver, batch

ONE_JOB = Enqueue([NewJob("mail", b"null")])


def arrive(queue: Driver, number: int, *, session: int = 1, done_below: int = 0) -> bool:
    """Apply a batch that adds one job. Returns whether it took effect."""
    return queue.apply(batch(number, ONE_JOB, session=session, done_below=done_below)).results is not None


def test_a_batch_that_arrives_twice_is_applied_once(queue: Driver) -> None:
    """The second time changes nothing, and returns the session and number of the batch."""
    assert arrive(queue, 1)
    again = queue.apply(batch(1, ONE_JOB, session=1))
    assert (again.session, again.number, again.results) == (1, 1, None)
    assert queue.stats() == {"QUEUED": 1}


def test_a_repeated_batch_still_advances_the_time(queue: Driver) -> None:
    """The leader has stamped it like any other entry."""
    arrive(queue, 1)
    queue.now_ms += 5
    arrive(queue, 1)
    assert queue.machine.now_ms == queue.now_ms


def test_batches_may_arrive_in_any_order_within_the_window(queue: Driver) -> None:
    """Several are in flight at once, and each is applied once."""
    assert [arrive(queue, number) for number in (1, 4, 2, 3, 4, 2, 1)] == [True, True, True, True, False, False, False]
    assert queue.stats() == {"QUEUED": 4}


def test_a_batch_below_done_below_is_refused(queue: Driver) -> None:
    """Whether or not it was applied before: its replica no longer waits for it."""
    assert arrive(queue, 1)
    assert arrive(queue, 5, done_below=4)
    assert not arrive(queue, 3)
    assert arrive(queue, 4)


def test_done_below_never_decreases(queue: Driver) -> None:
    """A batch that was sent earlier carries a lower value."""
    arrive(queue, 1)
    arrive(queue, 9, done_below=9)
    arrive(queue, 10, done_below=2)
    assert not arrive(queue, 3)


def test_a_batch_can_be_below_the_done_below_that_it_carries(queue: Driver) -> None:
    """It is applied once nevertheless."""
    assert arrive(queue, 1, done_below=2)
    assert not arrive(queue, 1)
    assert arrive(queue, 2)


def test_a_session_does_not_store_batches_below_done_below(queue: Driver) -> None:
    """So it stays small, however long it lives."""
    for number in range(1, 101):
        arrive(queue, number, done_below=max(1, number - 2))
    [session] = queue.machine.sessions.dump()
    assert (session.done_below, session.applied) == (98, [98, 99, 100])


def test_a_session_starts_with_batch_1(queue: Driver) -> None:
    """Any other could be a repeated one of a session that was forgotten."""
    assert not arrive(queue, 2)
    assert not arrive(queue, 0)
    assert 1 not in queue.machine.sessions
    assert arrive(queue, 1)
    assert 1 in queue.machine.sessions
    assert arrive(queue, 2)
    assert not arrive(queue, 0)


def test_each_session_has_separate_batch_numbers(queue: Driver) -> None:
    """A replica opens a session when it starts, and counts from 1."""
    assert arrive(queue, 1, session=1)
    assert arrive(queue, 1, session=2)
    assert not arrive(queue, 1, session=2)


def test_an_entry_without_a_session_is_always_applied(queue: Driver) -> None:
    """Its session is 0. Such entries are never repeated."""
    assert arrive(queue, 0, session=0)
    assert arrive(queue, 0, session=0)
    assert queue.machine.sessions.dump() == []


def test_the_session_that_was_inactive_longest_is_forgotten(queue: Driver, limit: Callable[..., None]) -> None:
    """Its batches are refused from then on: they may have been applied before."""
    limit(SESSIONS_MAX=2)
    arrive(queue, 1, session=1)
    arrive(queue, 1, session=2)
    arrive(queue, 2, session=1)
    arrive(queue, 1, session=3)
    assert [session.id for session in queue.machine.sessions.dump()] == [1, 3]
    assert not arrive(queue, 2, session=2)
    assert arrive(queue, 3, session=1)


def test_a_refused_batch_does_not_count_as_activity_of_its_session(queue: Driver, limit: Callable[..., None]) -> None:
    """Only batches that take effect do."""
    limit(SESSIONS_MAX=2)
    arrive(queue, 1, session=1)
    arrive(queue, 1, session=2)
    arrive(queue, 1, session=1)
    arrive(queue, 1, session=3)
    assert 1 not in queue.machine.sessions


def test_a_replica_can_check_which_of_its_batches_were_applied() -> None:
    """Also those below `done_below`; of an unknown session, none."""
    sessions = Sessions()
    for number, done_below in ((1, 1), (2, 2), (4, 2)):
        assert sessions.accept(8, number, done_below)
    assert [sessions.was_applied(8, number) for number in (1, 2, 3, 4, 5)] == [True, True, False, True, False]
    assert not sessions.was_applied(9, 1)


def test_a_restored_state_machine_refuses_batches_that_were_applied_before(queue: Driver) -> None:
    """The snapshot contains the sessions."""
    arrive(queue, 1)
    arrive(queue, 3)
    queue.machine = StateMachine.restore(queue.machine.snapshot())
    assert [arrive(queue, number) for number in (1, 2, 3, 4)] == [False, True, False, True]
