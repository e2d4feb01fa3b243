"""The decisions of a worker's supervisor and reloader, with stand-ins for processes, signals and the clock."""

from __future__ import annotations

import asyncio
import os
import signal
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cqueue.worker.engine import keeper_process
from cqueue.worker.plan import Plan
from cqueue.worker.processes import held_jobs, reloader, supervisor
from cqueue.worker.settings import Settings

pytestmark = pytest.mark.slow


def test_a_supervisor_kills_a_worker_that_overruns_its_stop(monkeypatch):
    system, timer = Mock(), Mock()
    monkeypatch.setattr(supervisor, "os", system)
    monkeypatch.setattr(supervisor, "time", Mock(monotonic=lambda: 1))
    monkeypatch.setattr(supervisor, "signal", SimpleNamespace(**vars(signal) | {"setitimer": timer}))
    watching = supervisor.Supervisor(Mock(), Mock(), Mock(), kill_after_s=1, grace_s=5)
    for number in (signal.SIGTERM, signal.SIGTERM, signal.SIGALRM):
        watching._obey(number, 7, 8)
    timer.assert_called_once_with(signal.ITIMER_REAL, 5 + supervisor.OVERTIME_S)
    assert [name for name, *_ in system.mock_calls] == ["write", "kill"]


def test_a_keeper_is_started_again_until_that_is_impossible(monkeypatch, caplog):
    monkeypatch.setattr(keeper_process, "_is_running", lambda _pid: False)
    descriptor = held_jobs.create(1)
    keeper = keeper_process.KeeperProcess(Plan({}, Settings(lease_seconds=5)), descriptor, {}, None)
    keeper._spawn = Mock(side_effect=[7, 8, OSError("memory")])
    asyncio.run(keeper.ready())
    assert [keeper.ensure() for _ in range(3)] == [True, False, False]
    assert caplog.text.count("lease_keeper_ended") == 2
    keeper.close()
    with pytest.raises(OSError, match="Errno 9"):
        os.fstat(descriptor)


def test_the_reloader_ignores_hidden_files_and_environments(tmp_path):
    (tmp_path / "env/lib").mkdir(parents=True)
    (tmp_path / "shop/mail").mkdir(parents=True)
    for name in ("env/pyvenv.cfg", "env/lib/other.py", "shop/mail/tasks.py", "shop/.tasks.py", "shop/notes"):
        (tmp_path / name).touch()
    assert [path.name for path, _ in reloader._files([tmp_path], [])] == ["tasks.py"]
