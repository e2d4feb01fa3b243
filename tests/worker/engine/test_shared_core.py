"""A timeout names the shared core only if the CPU times show that the function has competed for it."""

from __future__ import annotations

import threading
from contextlib import suppress

import pytest

from cqueue import App, Cancelled
from cqueue.worker.engine import shared_core
from cqueue.worker.engine.shared_core import Times, has_shared_one_core
from tests.worker.running import END_S


@pytest.mark.parametrize(
    ("own_s", "process_s", "delay_s", "concurrency", "has_shared"),
    [
        pytest.param(1.25, 10, 0, 8, True, id="one of eight that compute"),
        pytest.param(5.1, 10, 0, 8, True, id="one of two that compute"),
        pytest.param(0.1, 10, 0, 100, True, id="one of a hundred that compute"),
        pytest.param(0.6, 5, 0.6, 8, True, id="a quota of half a core"),
        pytest.param(9.9, 10, 0, 8, False, id="computes alone"),
        pytest.param(5, 5, 5, 8, False, id="computes alone on a busy machine"),
        pytest.param(0, 10, 0, 8, False, id="hangs beside others that compute"),
        pytest.param(0.1, 10, 0, 8, False, id="polls beside others that compute"),
        pytest.param(0.3, 2.4, 0, 8, False, id="all mostly wait"),
        pytest.param(10, 40, 0, 8, False, id="a library uses four cores"),
    ],
)
def test_the_cpu_times_of_ten_seconds_decide(own_s, process_s, delay_s, concurrency, has_shared):
    assert has_shared_one_core(Times(10, own_s, process_s, delay_s), concurrency) == has_shared


@pytest.mark.parametrize("batch", [{}, {"batch": 2}], ids=["single", "batch"])
@pytest.mark.parametrize("share", [0.125, 0], ids=["computes", "hangs"])
def test_the_error_of_a_timeout_names_the_remedy(q, monkeypatch, batch, share):
    """The test sets the clocks' readings, and lets the time limit pass once the worker has taken the first."""
    readings, own_threads, read_threads = iter(range(1_000)), set(), set()
    app, check = App(), shared_core.SharedCore.check

    def read_clocks(thread):
        read_threads.add(thread)
        seconds = next(readings)
        return Times(seconds, share * seconds, seconds, 0)

    def check_late(self, attempts, now_s):
        for attempt in attempts:
            if attempt.phase == "running" and attempt.watched.line_watch and own_threads:
                attempt.due_s = now_s if read_threads else now_s + 1
        check(self, attempts, now_s)

    monkeypatch.setattr(shared_core, "_read_clocks", read_clocks)
    monkeypatch.setattr(shared_core.SharedCore, "check", check_late)

    @app.task(timeout_s=END_S, max_attempts=1, **batch)
    def render(pages) -> None:
        own_threads.add(threading.get_native_id())
        with suppress(Cancelled):
            while pages:
                threading.Event().wait(0.01)

    handles = app.enqueue_many([render.call(1) for _ in range(batch.get("batch", 1))])
    q.run_due(app)
    errors = [handle.job().errors[0].error for handle in handles]
    assert all(error.startswith("timed out after") for error in errors)
    assert {"--processes" in error for error in errors} == {share > 0}
    assert read_threads == own_threads


def test_the_clocks_count_the_work_of_a_thread():
    thread = threading.get_native_id()
    first = shared_core._read_clocks(thread)
    while (last := shared_core._read_clocks(thread)).own_s == first.own_s:
        sum(range(10_000))
    assert last.process_s > first.process_s
    assert last.delay_s >= first.delay_s
