"""The search for a sequential order that explains a history."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

import pytest

from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST
from cqueue.server.core.types.jobs import IN_PROGRESS, Job
from cqueue.server.core.types.operations import Conclude, Conclusion, Dequeue, Enqueue, NewJob, Operation
from cqueue.server.core.types.results import Dequeued, Enqueued, Result
from cqueue.server.node import ipc
from tests.server.core.driver import Driver
from tools.simulation import checkers
from tools.simulation.checkers import Call, Undecided, is_linearizable
from tools.simulation.runner import run
from tools.simulation.workload import Request, encode


def register(value: int, what: Any) -> tuple[int, Any]:
    """A register: ("write", n) or "read"."""
    return (value, value) if what == "read" else (what[1], None)


def explains(*calls: Call) -> bool:
    """Whether a register that initially holds 0 can give these responses."""
    return is_linearizable(calls, 0, register)


def write(value: int, began: float, ended: float | None) -> Call:
    """A write. ended: None: without a response."""
    return Call(("write", value), began) if ended is None else Call(("write", value), began, ended)


def read(value: int, began: float, ended: float) -> Call:
    """A read and its result."""
    return Call("read", began, ended, value)


def test_sequential_calls_have_one_order() -> None:
    """The order in which they were sent."""
    assert explains(write(1, 0, 1), read(1, 2, 3), write(2, 4, 5), read(2, 6, 7))
    assert not explains(write(1, 0, 1), read(0, 2, 3))
    assert not explains(write(1, 0, 1), write(2, 2, 3), read(1, 4, 5))


def test_concurrent_calls_may_have_either_order() -> None:
    """All readers must see the same one."""
    assert explains(write(1, 0, 10), read(0, 1, 2), read(1, 3, 4))
    assert not explains(write(1, 0, 10), read(1, 1, 2), read(0, 3, 4))
    assert explains(write(1, 0, 10), write(2, 0, 10), read(2, 11, 12))
    assert not explains(write(1, 0, 10), write(2, 0, 10), read(2, 11, 12), read(1, 13, 14))


def test_a_call_without_a_response_may_take_effect_late_or_never() -> None:
    """A value that was read once stays."""
    assert explains(write(1, 0, None), read(0, 1, 2), read(1, 30, 31))
    assert explains(write(1, 0, None), read(0, 1, 2), read(0, 30, 31))
    assert not explains(write(1, 5, None), read(1, 1, 2))
    assert not explains(write(1, 0, None), read(1, 1, 2), read(0, 3, 4))


def test_a_history_without_responses_is_linearizable() -> None:
    """Without calls, and with a call that was not answered."""
    assert explains()
    assert explains(write(1, 0, None))


def test_a_search_that_takes_too_long_is_undecided(monkeypatch: pytest.MonkeyPatch) -> None:
    """It does not return a result."""
    monkeypatch.setattr(checkers, "STEPS_MAX", 100)
    with pytest.raises(Undecided):
        explains(*(write(value, 0, 100) for value in range(1, 20)), read(99, 101, 102))


def given_history(*answered: tuple[Operation, float, float, Result]) -> list[Request]:
    """The history of these requests: (operation, sent at, answered at, result)."""
    return [
        Request(number, "n1", what, sent_s, answered_s, ipc.RESULT, 1, encode(result))
        for number, (what, sent_s, answered_s, result) in enumerate(answered)
    ]


def handed_out(job_id: int, token: int) -> Dequeued:
    """The response to a dequeue with one job that was never leased before."""
    job = Job(job_id, "A", IN_PROGRESS, "default", 500, b"1", 7, 1, 5, 300_000, 9, 1, token, None, 8, 2)
    return Dequeued([job])


ADD, TAKE = Enqueue([NewJob("A", b"1")]), Dequeue(1, 300_000)


def test_a_history_is_searched_by_the_rules_of_its_feature_level() -> None:
    """Level 1 evicts a finished job where later levels keep it."""
    old = Driver()
    old.level, old.machine.state.max_bytes = LEVEL_FIRST, 8_000
    asked = [what for job_id in range(1, 21) for what in (ADD, TAKE, Conclude([Conclusion(job_id)]))]
    asked += [Conclude([Conclusion(job_id) for job_id in range(1, 21)])]
    history = given_history(*[(what, at, at + 0.5, deepcopy(old.perform(what)[0])) for at, what in enumerate(asked)])
    assert checkers.search(history, (60, 8_000), {LEVEL_FIRST, LEVEL}) == []
    assert checkers.search(history, (60, 8_000)) != []


def test_a_history_whose_results_exceed_the_limit_is_undecided() -> None:
    """The entry after the large result evicts the job, although the request in that entry does not."""
    queue = Driver()
    queue.machine.state.max_bytes = 8_000
    asked = [ADD, TAKE, Conclude([Conclusion(1, result=b"1" * 9_000)]), Conclude([Conclusion(1)])]
    history = given_history(*[(what, at, at + 0.5, deepcopy(queue.perform(what)[0])) for at, what in enumerate(asked)])
    with pytest.raises(Undecided):
        checkers.search(history, (60, 8_000))


def test_concurrent_dequeues_may_get_jobs_in_any_order() -> None:
    """Two jobs and three dequeues."""
    history = given_history(
        (ADD, 0, 1, Enqueued([1])),
        (ADD, 0, 1, Enqueued([2])),
        (TAKE, 2, 5, handed_out(2, 2)),
        (TAKE, 2, 5, handed_out(1, 1)),
        (TAKE, 6, 7, Dequeued([])),
    )
    assert checkers.search(history) == []


@pytest.mark.parametrize(
    "last",
    [
        (TAKE, 4, 5, handed_out(1, 2)),
        (TAKE, 4, 5, handed_out(2, 1)),
        (TAKE, 4, 5, Dequeued([])),
        (ADD, 4, 5, Enqueued([2])),
        (ADD, 4, 5, Enqueued([4])),
    ],
    ids=["the same job", "the same token", "no job", "the same id", "an id left out"],
)
def test_impossible_responses_of_a_queue_are_detected(last: tuple[Operation, float, float, Result], wording) -> None:
    """Two jobs were enqueued and one leased before the last request."""
    history = given_history(
        (ADD, 0, 1, Enqueued([1])), (ADD, 1.5, 2, Enqueued([2])), (TAKE, 3, 3.5, handed_out(1, 1)), last
    )
    assert checkers.search(history) == wording


@pytest.mark.long
def test_short_runs_are_explained_without_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """With all faults; the search decides most of the runs. Those that it can decide need far fewer steps than this."""
    monkeypatch.setattr(checkers, "STEPS_MAX", 1_500)
    verdicts = [run(seed, seconds=3.0) for seed in range(14, 26)]
    assert [verdict.violations for verdict in verdicts] == [[]] * 12
    assert sum(verdict.searched for verdict in verdicts) > 12 / 2
