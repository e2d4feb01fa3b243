"""A worker advises more processes only if they would help."""

from __future__ import annotations

import re
import sys
from types import SimpleNamespace

import pytest

from cqueue.worker.engine import one_core


@pytest.mark.parametrize(
    ("processes", "cores", "load", "jobs", "flags"),
    [
        (1, 4, 0.95, 2, ["--processes 4", "--concurrency 1"]),
        (2, 4, 0.95, 2, []),
        (1, 1, 0.95, 2, []),
        (1, 4, 0.3, 2, []),
        (1, 4, 3.5, 2, []),
        (1, 4, 0.95, 1, []),
    ],
)
def test_the_advice_comes_once_if_several_jobs_fill_one_of_several_cores(
    monkeypatch, caplog, *, processes, cores, load, jobs, flags
):
    clock = SimpleNamespace(now_s=0, monotonic=lambda: clock.now_s, process_time=lambda: load * clock.now_s)
    monkeypatch.setattr(one_core, "time", clock)
    monkeypatch.setattr(one_core, "usable_cores", lambda: cores)
    watch = one_core.CoreWatch(processes)
    for _ in range(60):
        clock.now_s += 1
        watch.check(jobs)
    assert re.findall(r"--\w+ \d+", " ".join(record.fields["remedy"] for record in caplog.records)) == flags


@pytest.mark.parametrize(
    ("chosen_s", "in_rush_s"), [(one_core.SWITCH_INTERVAL_S, one_core.RUSH_SWITCH_INTERVAL_S), (0.002, 0.002)]
)
def test_short_turns_pause_while_trivial_jobs_rush_through(cleanup, chosen_s, in_rush_s):
    cleanup.callback(sys.setswitchinterval, sys.getswitchinterval())
    sys.setswitchinterval(chosen_s)
    watch, seen_s = one_core.CoreWatch(2), []
    for ended in (one_core.RUSH_JOBS, 3):
        watch.note_ended(ended)
        watch.check(1)
        seen_s.append(sys.getswitchinterval())
    assert seen_s == pytest.approx([in_rush_s, chosen_s], abs=1e-6)
