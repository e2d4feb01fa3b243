"""The decisions of a worker's parent and supervisor, with stand-ins for processes, signals and the clock."""

from __future__ import annotations

import asyncio
import os
import signal
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cqueue.worker.engine import keeper_process
from cqueue.worker.plan import Plan
from cqueue.worker.processes import held_jobs, pool, reloader, supervisor
from cqueue.worker.processes.handover import UNAVAILABLE, WANTED
from cqueue.worker.processes.pool import DONE, FAILED, KEEPER_S, KILL_AFTER_S, RESTART_S, RETIRES
from cqueue.worker.settings import Settings

pytestmark = pytest.mark.slow

STOP_S = 5


class Parent:
    """A pool whose children follow a script. events: (seconds, what the parent has done, pid)."""

    def __init__(self, monkeypatch):
        self.now_s, self.events, self._codes, self._pids = 0.0, [], {}, 0
        self.closed, self.release = Mock(side_effect=os.close), Mock()
        system = Mock(close=self.closed, waitstatus_to_exitcode=int)
        system.kill = lambda pid, number: self._note(number.name, pid)
        system.waitpid = lambda pid, _: (pid in self._codes, self._codes.get(pid))
        stand_ins = {
            "os": system,
            "time": Mock(monotonic=lambda: self.now_s),
            "signals": Mock(wait=self._wait, hold=lambda _: self.release),
            "fork": self._fork,
            "kill_with_programs": lambda pids: [self._note("kill", pid) for pid in pids],
        }
        for name, stand_in in stand_ins.items():
            monkeypatch.setattr(pool, name, stand_in)

    def _note(self, what, pid):
        self.events.append((round(self.now_s), what, pid))

    def _fork(self, body, **_):
        self._pids += 1
        self._note("solo" if body.args[0].is_solo else "start", self._pids)
        return self._pids

    def _wait(self, _watched, pause_s):
        assert self.now_s < 30
        self.now_s = min([self.now_s + max(pause_s, 0.001), *self._script])
        return self._script.pop(self.now_s, lambda: None)()

    def end(self, pid, report=DONE, code=0):
        self._codes[pid] = code
        self.child(pid).report(report)
        self.events.remove((round(self.now_s), "SIGCHLD", self.child(pid)._parent))

    def child(self, pid):
        return self._processes._living[pid]

    def run(self, count, script):
        """Run the pool. script: {seconds: a function, which may return a signal}. Returns the exit code."""
        self._script, self._processes = script, pool.Processes(count, Mock(), STOP_S, 1, None)
        code = self._processes.run()
        assert (script, self.closed.call_count, self.release.call_count) == ({}, self._pids, 1)
        del self.events[:count]
        return code


@pytest.fixture
def parent(monkeypatch):
    return Parent(monkeypatch)


@pytest.mark.parametrize(("report", "pause_s"), [(RETIRES, 0), (0, RESTART_S)])
def test_a_child_is_replaced_once(parent, report, pause_s):
    assert parent.run(1, {1: lambda: parent.end(1, report), 5: lambda: parent.end(2)}) == 0
    assert parent.events == [(1 + pause_s, "start", 2)]


@pytest.mark.parametrize(
    ("report", "flag", "is_killed"), [(RETIRES, 0, True), (DONE, 0, False), (DONE, held_jobs.ENDING, True)]
)
def test_a_failure_stops_the_others_and_only_exit_functions_may_be_late(parent, report, flag, is_killed):
    def linger():
        child = parent.child(2)
        child.reported[0], child.held.flags[0], child.handover.flags[WANTED] = report, flag, 1

    assert parent.run(2, {1: lambda: parent.end(1, FAILED, 3), 2: linger, 20: lambda: parent.end(2)}) == 3
    assert parent.events == [(1, "SIGTERM", 2)] + [(1 + STOP_S + KILL_AFTER_S, "kill", 2)] * is_killed


def test_the_jobs_that_the_last_child_leaves_get_a_new_child(parent):
    def end_with_job():
        parent.child(1).held.states[0] = held_jobs.BEGUN
        parent.end(1)

    parent.run(1, {1: end_with_job, 9: lambda: parent.end(2)})
    assert parent.events == [(1 + KEEPER_S, "start", 2)]


def test_a_solo_process_that_cannot_start_is_not_tried_again(parent):
    def want():
        parent.child(1).handover.flags[WANTED] = 1

    def end():
        assert parent.child(1).handover.flags[UNAVAILABLE]
        parent.end(1)

    assert parent.run(1, {1: want, 3: lambda: parent.end(2, FAILED, 3), 9: end}) == 0
    assert parent.events == [(1, "solo", 2)]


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
