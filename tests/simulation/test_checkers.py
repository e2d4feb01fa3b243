"""The checkers, on logs and histories with a single error."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.operations import (
    Dequeue,
    DropLimit,
    Enqueue,
    Held,
    Idempotent,
    NewJob,
    Operation,
    Release,
    SetLimit,
)
from cqueue.server.core.types.queries import GetStats, Query
from cqueue.server.core.types.results import Dequeued, Result
from cqueue.server.core.types.settings import LimitSettings
from cqueue.server.node import ipc
from tools.simulation.checkers import check, search
from tools.simulation.workload import Request, encode

SESSION: Final = 5


class Recorded:
    """A log, and the history of its clients without errors. history: by operation number from 1."""

    def __init__(self) -> None:
        self.log: dict[int, bytes] = {}
        self.history: list[Request] = []
        self._machine = StateMachine()

    def ask(self, what: Operation | Query) -> Request:
        """Log the next operation in a separate entry, or run a query; the response comes at once."""
        number = len(self.history) + 1
        result = self._machine.query(what) if isinstance(what, GetStats) else self.append(what)
        request = Request(number, "n1", what, number, number + 0.5, ipc.RESULT, len(self.log), encode(result))
        self.history.append(request)
        return request

    def append(self, what: Operation) -> Result:
        """Append one more entry to the log."""
        number = len(self.log) + 1
        self.log[number] = log_entry.stamp(
            log_entry.encode(SESSION, number, number, [encode(what)]), 1_000 * number, LEVEL
        )
        [result] = self._machine.apply(number, self.log[number]).results or []
        return result


@pytest.fixture
def recorded() -> Recorded:
    """Two enqueues, a dequeue and a query."""
    recorded = Recorded()
    recorded.ask(Enqueue([NewJob("A", b"1")]))
    recorded.ask(Enqueue([NewJob("A", b"2")]))
    recorded.ask(Dequeue(1, 300_000, "3"))
    recorded.ask(GetStats())  # type: ignore[arg-type]
    return recorded


def test_a_correct_history_has_no_violations(recorded: Recorded) -> None:
    """The history that the other tests change."""
    assert check(recorded.log, recorded.history) == []


def test_an_acknowledged_operation_must_be_in_the_log(recorded: Recorded, wording) -> None:
    """Whatever follows it in the log."""
    del recorded.log[2]
    assert check(recorded.log, recorded.history) == wording


def test_a_response_must_have_the_result_of_the_replay(recorded: Recorded, wording) -> None:
    """The response has the id of another job."""
    recorded.history[0] = replace(recorded.history[0], body=recorded.history[1].body)
    assert check(recorded.log, recorded.history) == wording


def test_a_response_must_have_the_index_of_its_entry(recorded: Recorded, wording) -> None:
    """The response has the index of a later entry."""
    recorded.history[0] = replace(recorded.history[0], index=2)
    assert check(recorded.log, recorded.history) == wording


def test_an_operation_reported_as_not_done_must_not_be_in_the_log(recorded: Recorded, wording) -> None:
    """Clients repeat such operations without a key."""
    recorded.history[1] = replace(recorded.history[1], outcome=ipc.UNAVAILABLE)
    assert check(recorded.log, recorded.history) == wording


def test_an_operation_with_unknown_outcome_may_be_in_the_log_or_not(recorded: Recorded) -> None:
    """The history contains one of each."""
    recorded.history[1] = replace(recorded.history[1], outcome=ipc.UNKNOWN)
    recorded.history.append(Request(9, "n1", Enqueue([NewJob("A", b"9")]), 9, 9.5, ipc.UNKNOWN, 3))
    assert check(recorded.log, recorded.history) == []


def test_an_operation_must_take_effect_once(recorded: Recorded, wording) -> None:
    """Two entries contain it."""
    recorded.append(Enqueue([NewJob("A", b"2")]))
    assert check(recorded.log, recorded.history) == wording


def test_a_repeated_response_may_say_that_a_limit_was_deleted() -> None:
    """It has the present settings, as for schedules."""
    recorded = Recorded()
    define = Idempotent("1", b"", SetLimit("api", LimitSettings(1)))
    for operation in (define, Idempotent("2", b"", DropLimit("api")), define):
        recorded.append(operation)
    assert check(recorded.log, []) == []


def test_a_dequeue_that_found_no_job_may_be_logged_again() -> None:
    """A waiting dequeue is proposed again when jobs arrive."""
    recorded = Recorded()
    recorded.append(Dequeue(1, 300_000, "1"))
    recorded.append(Enqueue([NewJob("A", b"9")]))
    result = recorded.append(Dequeue(1, 300_000, "1"))
    recorded.history = [Request(1, "n1", Dequeue(1, 300_000, "1"), 1, 2, ipc.RESULT, 3, encode(result))]
    assert check(recorded.log, recorded.history) == []


@pytest.mark.parametrize("queue", ["empty", "default"])
@pytest.mark.parametrize("key", ["", "5"])
def test_an_empty_dequeue_that_is_not_in_the_log_requires_an_empty_queue(
    recorded: Recorded, queue: str, key: str, wording
) -> None:
    """A single node answers it from its state."""
    dequeue = Dequeue(1, 300_000, "5", queues=(queue,))
    dequeue = Idempotent(key, b"", dequeue) if key else dequeue
    recorded.history.append(Request(5, "n1", dequeue, 5, 5.5, ipc.RESULT, 3, encode(Dequeued([]))))
    assert check(recorded.log, recorded.history) == ([] if queue == "empty" else wording)


def test_a_query_must_not_reflect_an_older_index_than_earlier_responses(recorded: Recorded, wording) -> None:
    """It was sent after a response with a later index."""
    stale = recorded.history[3]
    recorded.ask(Enqueue([NewJob("A", b"5")]))
    recorded.history.append(replace(stale, number=6, sent_s=7, answered_s=8))
    assert check(recorded.log, recorded.history) == wording


def test_a_query_must_show_the_state_at_its_index(recorded: Recorded, wording) -> None:
    """The response has the index of an earlier entry."""
    recorded.history[3] = replace(recorded.history[3], index=2)
    broken = check(recorded.log, recorded.history)
    assert broken == wording


def test_only_the_search_finds_an_operation_that_no_client_requested(recorded: Recorded, wording) -> None:
    """A node releases a leased job although its consumer is connected, and another consumer gets it."""
    assert search(recorded.history) == []
    recorded.append(Release([Held(1)]))
    recorded.ask(Dequeue(1, 300_000, "5"))
    assert check(recorded.log, recorded.history) == []
    assert search(recorded.history) == wording


def test_only_the_search_finds_an_operation_that_differs_from_its_request(recorded: Recorded, wording) -> None:
    """A client requests two jobs, but its node logs a request for one."""
    recorded.history[2] = replace(recorded.history[2], what=Dequeue(2, 300_000, "3"))
    assert check(recorded.log, recorded.history) == []
    assert search(recorded.history) == wording
