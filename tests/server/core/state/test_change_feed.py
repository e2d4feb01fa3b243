"""The change feed: which changes it contains, in which order, and for how long."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cqueue.server.core.state import change_feed
from cqueue.server.core.state.change_feed import Changed, ChangeFilter, Feed
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.operations import (
    Cancel,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    Extend,
    Extension,
    Fail,
    FailedAttempt,
    Held,
    NewJob,
    Options,
    Progress,
    Purge,
    Redrive,
    Release,
    Report,
    SetQueue,
)
from tests.server.core.driver import Driver, batch

if TYPE_CHECKING:
    import pytest

EVERYTHING = (0, 0)


def feed_of(queue: Driver) -> Feed:
    """The feed of a queue that keeps one."""
    feed = queue.machine.state.feed
    assert feed is not None
    return feed


def given_feed(changes_max: int = 100) -> Driver:
    """An empty queue that keeps a feed."""
    queue = Driver()
    queue.machine.keep_feed(changes_max)
    return queue


def told(queue: Driver, wanted: ChangeFilter | None = None) -> list[Changed]:
    """The stored changes, or those of them that match `wanted`."""
    return feed_of(queue).look(wanted or ChangeFilter(), feed_of(queue).since)[0]


def test_the_feed_contains_every_kind_of_change(queue: Driver) -> None:
    """Each with the status of the job right after it."""
    queue.machine.keep_feed(100)
    queue.apply(batch(1, Enqueue([NewJob("a", b"1"), NewJob("b", b"2", "q", Options(delay_ms=10))])))
    queue.apply(batch(2, Dequeue(1, 1_000, "ada"), Extend([Extension(1)]), Progress([Report(1, percent=5)])))
    queue.apply(batch(3, Release([Held(1)]), Dequeue(1), Fail([FailedAttempt(1, error="no", retryable=False)])))
    assert (told(queue)[2].consumer, told(queue)[7].error) == ("ada", "no")
    queue.apply(batch(4, Redrive([1]), Dequeue(1), Cancel([1]), Conclude([Conclusion(1)]), Purge([1, 2])))
    assert [(one.index, one.position, one.event, one.id, one.status) for one in told(queue)] == [
        (1, 1, "enqueue", 1, "QUEUED"),
        (1, 2, "enqueue", 2, "SCHEDULED"),
        (2, 1, "hand_out", 1, "IN_PROGRESS"),
        (2, 2, "extend", 1, "IN_PROGRESS"),
        (2, 3, "progress", 1, "IN_PROGRESS"),
        (3, 1, "release", 1, "QUEUED"),
        (3, 2, "hand_out", 1, "IN_PROGRESS"),
        (3, 3, "give_up", 1, "DEAD"),
        (4, 1, "redrive", 1, "QUEUED"),
        (4, 2, "hand_out", 1, "IN_PROGRESS"),
        (4, 3, "request_cancel", 1, "IN_PROGRESS"),
        (4, 4, "cancel", 1, "CANCELLED"),
        (4, 5, "purge", 1, "CANCELLED"),
        (4, 6, "purge", 2, "SCHEDULED"),
    ]


def test_the_feed_contains_changes_that_time_causes(queue: Driver) -> None:
    """They come first in the entry that advances the time."""
    queue.machine.keep_feed(100)
    queue.apply(batch(1, Enqueue([NewJob("a", b"1", "q", Options(delay_ms=10))]), Enqueue([NewJob("a", b"1")])))
    queue.apply(batch(2, Dequeue(1, 1_000)))
    queue.now_ms += 2_000
    queue.apply(batch(3, Enqueue([NewJob("a", b"1")])))
    assert [(one.position, one.event) for one in told(queue) if one.index == 3] == [
        (1, "become_due"),
        (2, "lose_lease"),
        (3, "enqueue"),
    ]


def test_a_replica_that_starts_from_a_snapshot_records_the_same_changes_from_then_on() -> None:
    """Positions are positions in the log; it has no changes from before the snapshot."""
    queue = given_feed()
    queue.apply(batch(1, Enqueue([NewJob("a", b"1")] * 3)))
    other = StateMachine.restore(queue.machine.snapshot())
    other.keep_feed(100)
    queue.apply(batch(2, Dequeue(2)))
    other.apply(2, queue.log[-1])
    assert other.state.feed is not None
    assert other.state.feed.since == (1, 0)
    assert other.state.feed.look(ChangeFilter(), (1, 0))[0] == [one for one in told(queue) if one.index == 2]


def test_the_feed_keeps_only_the_newest_changes() -> None:
    """At least `changes_max`, and not many more: changes made together are dropped together."""
    queue = given_feed(20)
    for number in range(1, 11):
        queue.apply(batch(number, Enqueue([NewJob("a", b"1")] * 9)))
        queue.apply(batch(100 + number, Dequeue(1)))
    queue.apply(batch(200, Cancel([50, 51, 52, 53, 54])))
    kept = told(queue)
    assert 20 <= len(kept) < 20 + 9
    assert feed_of(queue).last == (21, 5)
    before = feed_of(queue).since
    assert (kept[0].index, kept[0].position) in {(before[0], before[1] + 1), (before[0] + 1, 1)}


def test_long_errors_leave_room_for_fewer_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """100,000 of 64 KiB each would take more memory than all jobs."""
    monkeypatch.setattr(change_feed, "ERROR_BYTES_MAX", 25)
    queue = given_feed(20)
    queue.apply(batch(1, Enqueue([NewJob("a", b"1")] * 4), Dequeue(4)))
    queue.apply(batch(2, Fail([FailedAttempt(job_id, error="x" * 10) for job_id in (1, 2, 3, 4)])))
    assert [one.id for one in told(queue)] == [3, 4]


def test_the_changes_returned_and_read_by_one_query_are_limited(queue: Driver, limit: object) -> None:
    """It returns the position where the next one continues."""
    assert callable(limit)
    queue.machine.keep_feed(100)
    queue.apply(batch(1, Enqueue([NewJob(kind, b"1") for kind in "aabbab"])))
    feed = feed_of(queue)
    assert [one.id for one in feed.look(ChangeFilter(count=2), EVERYTHING)[0]] == [1, 2]
    assert feed.look(ChangeFilter(count=2), EVERYTHING)[1] == (1, 2)
    limit(LOOK_JOBS_MAX=3)
    found, after = feed.look(ChangeFilter(types=("b",)), EVERYTHING)
    assert ([one.id for one in found], after) == ([3], (1, 3))
    assert feed.look(ChangeFilter(types=("b",)), (1, 6)) == ([], (1, 6))


def test_the_feed_can_be_filtered() -> None:
    """By queue, type, status and job; a change has to match all filters."""
    queue = given_feed()
    queue.apply(batch(1, Enqueue([NewJob("a", b"1"), NewJob("b", b"1", "q"), NewJob("a", b"1", "q")])))
    queue.apply(batch(2, Dequeue(1)))
    for wanted, expected in (
        (ChangeFilter(queue="q"), [(1, 2), (1, 3)]),
        (ChangeFilter(types=("a",)), [(1, 1), (1, 3), (2, 1)]),
        (ChangeFilter(statuses=("IN_PROGRESS",)), [(2, 1)]),
        (ChangeFilter(id=1), [(1, 1), (2, 1)]),
        (ChangeFilter(reach=("q*",)), [(1, 2), (1, 3)]),
        (ChangeFilter(reach=()), []),
        (ChangeFilter(queue="q", types=("a",), id=2), []),
    ):
        assert [(one.index, one.position) for one in told(queue, wanted)] == expected


def test_a_state_machine_has_no_feed_by_default(queue: Driver) -> None:
    """A replica turns it on with `keep_feed`."""
    queue.apply(batch(1, Enqueue([NewJob("a", b"1")])))
    assert queue.machine.state.feed is None


def test_the_feed_continues_from_any_position_without_repeats(queue: Driver) -> None:
    """Also from a position between changes that were made together."""
    queue.machine.keep_feed(100)
    queue.apply(batch(1, Enqueue([NewJob("a", b"1")] * 3), Dequeue(2)))
    queue.apply(batch(2, SetQueue("default")))
    queue.apply(batch(3, Conclude([Conclusion(1), Conclusion(2)])))
    feed, everything = feed_of(queue), told(queue)
    places = [(one.index, one.position) for one in everything]
    assert len(places) == 7
    for position, place in enumerate(places):
        assert feed.look(ChangeFilter(), place)[0] == everything[position + 1 :]
    assert feed.look(ChangeFilter(), (2, 0))[0] == everything[5:]
    assert feed.look(ChangeFilter(), (3, 0)) == (everything[5:], (3, 2))
    assert feed.look(ChangeFilter(), (4, 0)) == ([], (4, 0))
