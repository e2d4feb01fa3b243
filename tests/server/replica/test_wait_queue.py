"""Requests that wait for an event."""

from __future__ import annotations

from hashlib import sha256
from typing import Any

import msgspec
import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import DependsOn, GroupKeys
from cqueue.server.core.types.operations import (
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    Fail,
    FailedAttempt,
    Held,
    Idempotent,
    NewJob,
    Operation,
    Options,
    Redrive,
    Release,
    Scoped,
    SetQueue,
)
from cqueue.server.node import ipc
from cqueue.server.node.ipc import OPERATE, QUERY, encode
from cqueue.server.replica.dispatcher import Dispatcher
from cqueue.server.replica.requests import Request
from cqueue.server.replica.roster import Roster
from cqueue.server.replica.wait_queue import NOTHING, WaitQueue
from tests.server.replica.simulated import Asked, answered, leader_and_others, operate, replica_of, until
from tools.simulation.cluster import Cluster
from tools.simulation.virtual_time import NodeClock, World

_encode = msgspec.msgpack.Encoder().encode

LEASE_MS = 60_000

NEIGHBOURS = {
    "another queue": lambda number: {"queues": (f"queue{number}",)},
    "another type": lambda number: {"types": (f"type{number}", f"more{number}")},
    "another tag": lambda number: {"tags": {"to": f"consumer{number}"}},
    "another type with the same tag": lambda number: {"types": (f"type{number}",), "tags": {"to": "ada"}},
    "another tag and type": lambda number: {"types": ("A", "B"), "tags": {"to": f"consumer{number}"}},
    "many other queues": lambda number: {"queues": tuple(f"queue{number}.{more}" for more in range(64)), "types": AB},
}
AB = ("A", "B")

WAIT_MS = 20_000


class Machine(StateMachine):
    """A state machine that counts the calls of `available`."""

    times_asked = 0

    def available(self, operation: Dequeue, count_max: int) -> int:
        """See `StateMachine`."""
        self.times_asked += 1
        return super().available(operation, count_max)


class Driver:
    """A state machine, and requests that wait for it. Each request has a number."""

    def __init__(self) -> None:
        self.machine = Machine()
        self.waiting = WaitQueue(1_000)
        self.dispatcher = Dispatcher(Roster(NodeClock(World(1), 0)), self.waiting)
        self.requests: list[Request] = []

    def apply(self, *operations: Operation, after_ms: int = 0) -> None:
        """Apply one entry with these operations."""
        data = log_entry.encode(0, 0, 0, [_encode(operation) for operation in operations])
        self.machine.apply(self.machine.applied_index + 1, log_entry.stamp(data, self.machine.now_ms + after_ms, LEVEL))
        self.waiting.add_ready(self.machine.state.ready_now)

    def given_jobs(self, count: int = 1, queue: str = "default", kind: str = "A", **options: Any) -> None:
        """Enqueue identical jobs."""
        self.apply(Enqueue([NewJob(kind, b"null", queue, Options(**options))] * count))

    def parked(self, count: int = 1, **wish: Any) -> Request:
        """Park a dequeue that has found no job."""
        request = self._request(OPERATE, Dequeue(count, **wish))
        self.waiting.park(request)
        return request

    def woken_at_a_cost(self) -> tuple[list[int], int]:
        """The numbers of the woken requests, and how often the state machine was searched to find them."""
        before = self.machine.times_asked
        return self.woken(), self.machine.times_asked - before

    def watching(self, job_id: int) -> Request:
        """Park a query that waits until a job is finished."""
        request = self._request(QUERY, None)
        self.waiting.watch(request, job_id)
        return request

    def woken(self) -> list[int]:
        """The numbers of the requests that are woken now."""
        may_wake = self.waiting.may_wake
        woken = [request.number for request in self.dispatcher.wake(self.machine, 0.0)]
        assert may_wake or not woken
        assert not self.waiting.may_wake
        return woken

    def joined(self, *jobs: NewJob) -> list[int]:
        """The numbers of the dequeues that are proposed together with these jobs."""
        enqueue = Request(OPERATE, Enqueue(list(jobs)), lambda *_: None, 0, 0.0)
        return [request.number for request in self.dispatcher.join(enqueue, self.machine)]

    def _request(self, kind: int, asked: Any) -> Request:
        request = Request(kind, asked, lambda *_: None, len(self.requests), 0.0)
        self.requests.append(request)
        return request


@pytest.fixture
def driver() -> Driver:
    """An empty queue."""
    return Driver()


def test_as_many_dequeues_are_woken_as_there_are_jobs(driver: Driver) -> None:
    """The oldest first."""
    for _ in range(4):
        driver.parked()
    assert driver.woken() == []
    driver.given_jobs(2)
    assert driver.woken() == [0, 1]
    assert driver.woken() == []
    driver.given_jobs(2)
    assert driver.woken() == [2, 3]


def test_only_dequeues_that_match_a_job_are_woken(driver: Driver) -> None:
    """By queue, type and tags; the oldest of all first."""
    driver.parked(queues=("a",))
    driver.parked()
    driver.parked(queues=("b", "a"), types=("A",))
    driver.parked(types=("B",))
    driver.parked(queues=("a",), tags={"to": "ada"})
    driver.given_jobs(1, "a")
    assert driver.woken() == [0, 2]
    driver.given_jobs(1, kind="B")
    assert driver.woken() == [1, 3]
    driver.given_jobs(1, "a", tags={"to": "ada"})
    assert driver.woken() == [4]


def test_an_idempotent_dequeue_waits_like_any_other(driver: Driver) -> None:
    """The operation inside decides which jobs it can get."""
    request = driver._request(OPERATE, Idempotent("k", b"", Dequeue(1, queues=("a",))))
    driver.waiting.park(request)
    driver.given_jobs()
    assert driver.woken() == []
    driver.given_jobs(1, "a")
    assert driver.woken() == [0]


def test_a_job_that_a_woken_dequeue_left_goes_to_the_next(driver: Driver) -> None:
    """Even if nothing new has arrived."""
    first, _ = driver.parked(), driver.parked()
    driver.given_jobs()
    assert driver.woken() == [0]
    assert driver.woken() == []
    driver.waiting.settle(first)
    assert driver.woken() == [1]


def test_a_dequeue_that_found_nothing_again_keeps_its_place(driver: Driver) -> None:
    """It is served before later ones."""
    first, _ = driver.parked(), driver.parked()
    driver.given_jobs()
    assert driver.woken() == [0]
    driver.apply(Dequeue(1))
    driver.waiting.settle(first)
    driver.waiting.park(first)
    assert driver.woken() == []
    driver.given_jobs()
    assert driver.woken() == [0]


def test_a_cancelled_dequeue_is_not_woken(driver: Driver) -> None:
    """Its group may be deleted with it; cancelling twice is allowed."""
    first, second, third = driver.parked(), driver.parked(), driver.parked(queues=("a",))
    for request in (first, third, third):
        driver.waiting.leave(request)
    driver.given_jobs(9)
    assert driver.woken() == [1]
    driver.waiting.settle(second)
    assert list(driver.waiting) == []


def test_resuming_a_queue_wakes_its_dequeues(driver: Driver) -> None:
    """Its jobs were there before."""
    driver.apply(SetQueue("default", paused=True))
    driver.parked()
    driver.given_jobs()
    assert driver.woken() == []
    driver.apply(SetQueue("default", paused=False))
    assert driver.woken() == [0]


@pytest.mark.parametrize("what", ["due", "lease over", "release", "retry at once", "retry due", "redrive"])
def test_every_way_to_make_a_job_ready_wakes_matching_dequeues(driver: Driver, what: str) -> None:
    """Other dequeues are not even checked."""
    driver.given_jobs(delay_ms=LEASE_MS if what == "due" else 0)
    if what != "due":
        driver.apply(Dequeue(1, LEASE_MS))
    if what == "redrive":
        driver.apply(Fail([FailedAttempt(1, retryable=False)]))
    if what == "retry due":
        driver.apply(Fail([FailedAttempt(1, retry_in_ms=LEASE_MS)]))
    waits = driver.parked()
    driver.parked(queues=("other",))
    assert driver.woken() == []
    match what:
        case "due" | "lease over" | "retry due":
            driver.apply(after_ms=LEASE_MS)
        case "release":
            driver.apply(Release([Held(1)]))
        case "retry at once":
            driver.apply(Fail([FailedAttempt(1, retry_in_ms=0)]))
        case _:
            driver.apply(Redrive([1]))
    assert driver.woken_at_a_cost() == ([waits.number], 1)


@pytest.mark.parametrize("wishes", NEIGHBOURS)
def test_the_cost_depends_on_new_jobs_and_not_on_waiting_dequeues(driver: Driver, wishes: str) -> None:
    """A thousand others are not checked, not even when one of them is cancelled."""
    others = [driver.parked(**NEIGHBOURS[wishes](number)) for number in range(1_000)]
    mine = [driver.parked(types=AB) for _ in range(3)]
    assert driver.woken() == []

    driver.given_jobs(1, tags={"to": "ada"})
    assert driver.woken_at_a_cost() == ([mine[0].number], 1)
    driver.apply(Dequeue(1))
    driver.waiting.settle(mine[0])
    driver.waiting.leave(others[0])
    assert driver.woken_at_a_cost() == ([], 1)
    assert driver.woken_at_a_cost() == ([], 0)
    driver.given_jobs(2, kind="B")
    assert driver.woken_at_a_cost() == ([request.number for request in mine[1:]], 1)


def test_a_common_tag_does_not_make_every_dequeue_with_it_a_candidate(driver: Driver) -> None:
    """Each is found by the tag for which the fewest others wait."""
    for number in range(1_000):
        driver.parked(tags={"in": "eu", "to": f"consumer{number}"})
    driver.given_jobs(1, tags={"in": "eu"})
    woken, searches = driver.woken_at_a_cost()
    assert woken == []
    assert searches <= 1
    driver.given_jobs(1, tags={"in": "eu", "to": "consumer7"})
    woken, searches = driver.woken_at_a_cost()
    assert woken == [7]
    assert searches <= 2


@pytest.mark.parametrize("tags", [{"in": "eu"}, {"in": "eu", "to": "ada"}, {"to": "ada", "via": "mail"}])
def test_a_limit_key_that_opens_wakes_the_dequeues_for_its_jobs(driver: Driver, tags: dict[str, str]) -> None:
    """Whichever of their tags they are found by."""
    driver.apply(SetQueue("default", key_max_in_progress=1))
    driver.given_jobs(kind="B", tags={"in": "eu"}, group_keys=GroupKeys("other"))
    driver.given_jobs(2, tags={"in": "eu", "to": "ada", "via": "mail"}, group_keys=GroupKeys(limit="k"))
    driver.apply(Dequeue(1, tags={"to": "ada"}))
    driver.apply(Dequeue(1, types=("A", "A"), tags=tags))
    waits = driver.parked(types=("A", "A"), tags=tags)
    assert driver.woken() == []
    driver.apply(Conclude([Conclusion(2)]))
    assert driver.woken() == [waits.number]
    driver.waiting.settle(waits)


def test_the_oldest_dequeue_of_all_groups_comes_first(driver: Driver) -> None:
    """Whatever each of them waits for."""
    wishes: list[dict[str, Any]] = [
        {"queues": ("b",)},
        {"tags": {"to": "ada"}},
        {"queues": ("c", "a")},
        {"types": ("X",)},
        {"queues": ("b",)},
    ]
    for wish in wishes:
        driver.parked(**wish)
    driver.given_jobs(1, "a")
    driver.given_jobs(1, kind="X")
    driver.given_jobs(2, "b")
    driver.given_jobs(1, tags={"to": "ada"})
    assert driver.woken() == [0, 1, 2, 3, 4]


def test_a_dequeue_with_many_queues_and_types_is_indexed_by_queue(driver: Driver) -> None:
    """An index of all pairs would be too large."""
    names = tuple(f"name{number}" for number in range(64))
    driver.parked(queues=names, types=names)
    assert driver.woken() == []
    driver.given_jobs(1, names[3])
    assert driver.woken_at_a_cost() == ([], 1)
    driver.given_jobs(1, names[3], names[5])
    assert driver.woken() == [0]


def test_finished_requests_leave_nothing_behind(driver: Driver) -> None:
    """However many there were, and whatever they waited for."""
    before = vars(Driver().waiting)
    requests = [driver.parked(**wish(number)) for number, wish in enumerate(NEIGHBOURS.values())]
    driver.given_jobs(1, "queue0")
    assert driver.woken() == [0]
    driver.waiting.settle(requests[0])
    for request in requests[1:]:
        driver.waiting.leave(request)
    assert vars(driver.waiting) == before


def test_the_oldest_dequeues_join_an_enqueue(driver: Driver) -> None:
    """As many as are needed for its jobs, of those that match."""
    driver.parked(queues=("a",))
    driver.parked(types=("B",))
    driver.parked(count=2)
    driver.parked(tags={"to": "ada"})
    driver.parked(queues=("b", "default"), types=AB)
    driver.parked()
    assert driver.joined(NewJob("A", b"1")) == [2]
    assert driver.joined(*[NewJob("B", b"1")] * 2, NewJob("A", b"1", "a")) == [1, 4, 0]
    assert driver.joined(*[NewJob("A", b"1")] * 9) == [5]
    assert driver.joined(NewJob("A", b"1")) == []
    assert [request.number for request in driver.waiting] == [3]


@pytest.mark.parametrize("added", [Enqueue([NewJob("A", b"1")]), Scoped(("def*",), Enqueue([NewJob("A", b"1")]))])
def test_a_dequeue_joins_an_enqueue_with_an_idempotency_key(driver: Driver, added: Enqueue | Scoped) -> None:
    """It may find nothing, if the key was used before, and waits again."""
    request = driver.parked()
    enqueue = driver._request(OPERATE, Idempotent("k", b"", added))
    assert driver.dispatcher.join(enqueue, driver.machine) == [request]
    driver.waiting.settle(request)
    driver.waiting.park(request)
    driver.given_jobs()
    assert driver.woken() == [request.number]


@pytest.mark.parametrize(
    "options",
    [Options(delay_ms=1), Options(run_at_ms=1 << 50), Options(order_key="k"), Options(depends_on=DependsOn((1,)))],
)
def test_no_dequeue_joins_for_jobs_that_have_to_wait(driver: Driver, options: Options) -> None:
    """It would find nothing."""
    driver.parked()
    assert driver.joined(NewJob("A", b"1", options=options)) == []
    assert driver.joined(NewJob("A", b"1", options=Options(priority=1))) == [0]


def test_no_dequeue_joins_if_too_many_kinds_of_them_wait(driver: Driver) -> None:
    """Finding the oldest would take longer than the entry that it saves."""
    for number in range(64):
        driver.parked(queues=("default", f"queue{number}"))
    assert driver.joined(NewJob("A", b"1")) == [0]
    driver.parked()
    driver.parked(types=("A",))
    assert driver.joined(NewJob("A", b"1")) == []
    assert driver.joined(NewJob("A", b"1", "queue7")) == [7]


@pytest.mark.parametrize("setting", [{"paused": True}, {"max_in_progress": 1}, {"rate_milli": 1}, {"delay_ms": 1}])
def test_no_dequeue_joins_for_a_queue_that_may_hold_jobs_back(driver: Driver, setting: dict[str, Any]) -> None:
    """Those for other queues do."""
    driver.apply(SetQueue("default", **setting))
    driver.parked(queues=("default", "other"))
    assert driver.joined(NewJob("A", b"1")) == []
    assert driver.joined(NewJob("A", b"1", "other")) == [0]


def test_queries_are_released_when_their_job_finishes(driver: Driver) -> None:
    """All queries for that job, and no others."""
    driver.given_jobs(2)
    for job_id in (1, 2, 1):
        driver.watching(job_id)
    driver.apply(Dequeue(2))
    assert driver.waiting.take_watching(driver.machine.state.finished_now) == []
    driver.apply(Conclude([Conclusion(1)]))
    released = driver.waiting.take_watching(driver.machine.state.finished_now)
    assert [request.number for request in released] == [0, 2]
    assert [request.parked for request in driver.requests] == [False, True, False]
    driver.waiting.leave(driver.requests[1])
    assert list(driver.waiting) == []


def test_a_new_state_releases_queries_and_rechecks_dequeues(driver: Driver) -> None:
    """After a snapshot it is unknown what happened in between."""
    driver.given_jobs()
    driver.woken()
    watching, parked = driver.watching(1), driver.parked()
    assert set(driver.waiting) == {watching, parked}
    assert driver.waiting.take_all_queries() == [watching]
    assert driver.woken() == [parked.number]


def keyed(operation: Dequeue) -> Idempotent:
    """The operation with an idempotency key."""
    return Idempotent("k", sha256(encode(operation)).digest(), operation)


def done(cluster: Cluster, asked: Asked) -> tuple[int, bytes]:
    """The outcome and the body of the reply to a request."""
    answered(cluster, asked)
    return asked.answer[0], asked.answer[2]


def given_slow_queue(cluster: Cluster) -> str:
    """Set the default wait of the queue `slow`; returns the id of a follower that has applied it."""
    _, follower, _ = leader_and_others(cluster)
    until(cluster, lambda: replica_of(cluster, follower).status().level == LEVEL)
    assert done(cluster, operate(cluster, follower, SetQueue("slow", wait_ms=WAIT_MS)))[0] == ipc.RESULT
    assert done(cluster, operate(cluster, follower, SetQueue("default")))[0] == ipc.RESULT
    return follower


@pytest.mark.parametrize(
    ("operation", "wait_ms"),
    [
        (Dequeue(1, queues=("slow",)), WAIT_MS),
        (Dequeue(1, queues=("slow", "default")), WAIT_MS),
        (keyed(Dequeue(1, queues=("slow",))), WAIT_MS),
        (Dequeue(1, queues=("default", "slow")), 0),
        (Dequeue(1, queues=("unknown",)), 0),
        (Dequeue(1, queues=()), 0),
    ],
)
def test_a_dequeue_without_a_job_is_answered_with_the_wait_of_its_first_queue(
    cluster: Cluster, operation: Operation, wait_ms: int
) -> None:
    """With the usual result if that has none, if the client has set the wait, or if there is a job."""
    node_id = given_slow_queue(cluster)
    assert done(cluster, Asked(cluster, node_id, ipc.OPERATE, encode(operation), ipc.WAIT_OF_QUEUE)) == (
        (ipc.WAIT, encode(wait_ms)) if wait_ms else (ipc.RESULT, NOTHING)
    )
    assert done(cluster, operate(cluster, node_id, operation)) == (ipc.RESULT, NOTHING)


def test_a_dequeue_that_finds_a_job_is_answered_with_it(cluster: Cluster) -> None:
    """Although its queue has a default wait."""
    node_id = given_slow_queue(cluster)
    done(cluster, operate(cluster, node_id, Enqueue([NewJob("A", b"null", "slow")])))
    wish = encode(Dequeue(1, queues=("slow",)))
    outcome, body = done(cluster, Asked(cluster, node_id, ipc.OPERATE, wish, ipc.WAIT_OF_QUEUE))
    assert outcome == ipc.RESULT
    assert body != NOTHING
