"""A worker advises more processes only if they would help."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from cqueue.worker.engine import one_core


@pytest.mark.parametrize(("cores", "flags"), [(1, []), (4, ["--processes 4"])])
def test_the_advice_waits_for_several_jobs_that_fill_exactly_one_core(monkeypatch, caplog, cores, flags):
    samples = [(0.3, 8), (1.0, 1), (3.5, 8), (0.95, 2), "not reached"]
    now = SimpleNamespace(wall_s=0, cpu_s=0, jobs=0)

    async def sleep(seconds):
        load, now.jobs = samples.pop(0)
        now.wall_s += seconds
        now.cpu_s += load * seconds

    monkeypatch.setattr(one_core, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(one_core, "time", SimpleNamespace(monotonic=lambda: now.wall_s, process_time=lambda: now.cpu_s))
    monkeypatch.setattr(one_core, "usable_cores", lambda: cores)
    asyncio.run(one_core.advise_processes(lambda: now.jobs))
    assert samples == ["not reached"]
    assert [record.fields["remedy"].partition("pass ")[2] for record in caplog.records] == flags
