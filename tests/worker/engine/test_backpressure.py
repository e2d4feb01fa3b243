"""A worker bounds the bytes that wait for their report, and holds back only the types whose outcomes wait."""

import subprocess

import pytest

from cqueue.worker.engine.backpressure import AHEAD_BYTES_MAX, BYTES_MAX, BYTES_MIN, WAIT_S_MIN, ResultBackpressure
from cqueue.worker.engine.intake import Prefetch
from tests.harness.processes import environment
from tests.worker.languages import command_of, in_both_languages

BOTH = {"types": ["report", "mail"]}


@in_both_languages
@pytest.mark.usefixtures("subprocesses")
def test_mails_pass_hanging_uploads_whose_bytes_are_bounded(q, language, tmp_path_factory):
    """The worker has prefetched all reports. Those that return to the queue lose no attempt."""
    reports = q.enqueue_many([{"type": "report", "max_attempts": 1}] * 70)
    command = command_of("uploading", language, tmp_path_factory)
    with subprocess.Popen(command, env=environment(CQUEUE_NODE=q.address)) as worker:
        try:
            for _ in range(3):
                assert BYTES_MIN < q.result(q.enqueue(type="mail")) * 200_000 < 2 * BYTES_MIN + 3 * 200_000
            q.enqueue(type="repair")
            assert {q.wait(each).result for each in reports} == {"$cqueue:bucket:key:"}
            assert q.result(q.enqueue(type="mail")) == 70
        finally:
            worker.kill()


def test_a_type_is_held_back_once_half_of_the_slots_have_a_waiting_outcome():
    backpressure = ResultBackpressure(4)
    backpressure.add(1, "report", 10 * BYTES_MAX)
    assert backpressure.exclude_blocked_types(BOTH, 0) is BOTH
    backpressure.add(2, "mail", 10_000)
    assert backpressure.exclude_blocked_types(BOTH, 0) == {"types": ["mail"]}
    assert backpressure.exclude_blocked_types({}, 0) is None
    assert (backpressure.wait_s(0.5, 0), backpressure.wait_s(0.5, 60)) == (WAIT_S_MIN, 0.5)


def test_the_bound_follows_what_was_reported_lately(monkeypatch):
    backpressure = ResultBackpressure(2)
    backpressure.add(1, "report", 2 * BYTES_MIN)
    assert backpressure.exclude_blocked_types(BOTH, 0) == {"types": ["mail"]}
    monkeypatch.setattr("cqueue.worker.engine.backpressure.WINDOW_S", 3_600)
    backpressure.remove(1)
    backpressure.add(2, "report", 2 * BYTES_MIN)
    assert backpressure.exclude_blocked_types(BOTH, 0) is BOTH
    monkeypatch.setattr("cqueue.worker.engine.backpressure.WINDOW_S", -1)
    assert backpressure.exclude_blocked_types(BOTH, 0) == {"types": ["mail"]}


def test_large_outcomes_shrink_the_prefetch():
    prefetch = Prefetch(0)
    prefetch.ended(1_000, 100 * AHEAD_BYTES_MAX)
    assert prefetch.ahead(1) == 10
