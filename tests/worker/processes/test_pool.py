"""The parent of a worker that forks, with a simulated clock, and with simulated children and signals."""

from __future__ import annotations

import math
import os
from signal import SIGCHLD, SIGINT, SIGKILL, SIGTERM, Signals

import pytest

from cqueue.worker.processes import child, heartbeat, pool, this_process
from cqueue.worker.processes.child import DONE, EXITING, FAILED, RETIRES, WORKING
from cqueue.worker.processes.handover import READY, UNAVAILABLE, WANTED
from cqueue.worker.processes.held_jobs import BEGUN, ENDING, FREE
from cqueue.worker.processes.pool import PoolSettings, Processes

BEGIN_S, STOP_S = 100, 5


class System:
    """What the parent sees of the operating system. A script acts for the children, and yields its pauses in seconds.

    children: by pid, from 1 on. events: (the time, what the parent has done).
    """

    WNOHANG, close, waitstatus_to_exitcode = os.WNOHANG, staticmethod(os.close), staticmethod(int)

    def __init__(self):
        self.now_s, self.children, self.events = BEGIN_S, {}, []
        self._pending, self._codes, self._waits, self._is_holding = [], {}, 0, False
        self.can_start, self.free_bytes = True, math.inf

    def run(self, count, script, heartbeat_file=None):
        """Run a parent until it returns, and return its exit code."""
        self._script, self._next_s = script(), BEGIN_S
        code = Processes(PoolSettings(count, STOP_S, heartbeat_file), None).run()
        self._note("exit")
        assert (self._next_s, self._is_holding) == (math.inf, False)
        assert self._codes.keys() == self.children.keys(), "the parent has left a child behind"
        return code

    def end(self, pid, code=0, report=0):
        """End a child."""
        self.children[pid].reported[0] = self.children[pid].reported[0] or report
        self._codes[pid] = code
        self._pending.append(SIGCHLD)

    def send(self, number):
        """Send the parent a signal."""
        self._pending.append(number)

    def _note(self, text):
        self.events.append((round(self.now_s - BEGIN_S, 1), text))

    # -- the calls of the parent ---------------------------------------------------------------------

    def monotonic(self):
        return self.now_s

    def getpid(self):
        return 0

    def fork(self, body, **_):
        pid = len(self.children) + 1
        (self.children[pid],) = body.args
        self._note(f"solo {pid}" if self.children[pid].is_solo else f"start {pid}")
        if self.can_start:
            self.children[pid].stage[0] = WORKING
        else:
            self.end(pid, 1, FAILED)
        return pid

    def kill(self, pid, number):
        if pid == self.getpid():
            self.send(number)
            return
        self._note(f"{Signals(number).name} {pid}")
        if number == SIGKILL:
            self.end(pid, -SIGKILL)

    def waitpid(self, pid, _options):
        return (pid, self._codes[pid]) if pid in self._codes else (0, 0)

    def hold(self, _numbers):
        self._is_holding = True
        return lambda: setattr(self, "_is_holding", False)

    def wait(self, _numbers, timeout_s):
        self._waits += 1
        assert self._waits < 2_000, "the parent never ends"
        until_s = self.now_s + timeout_s
        while not self._pending and self._next_s <= until_s:
            self.now_s = self._next_s
            self._next_s += next(self._script, math.inf)
        if self._pending:
            return self._pending.pop(0)
        self.now_s = until_s
        return None


@pytest.fixture
def system(monkeypatch):
    system = System()
    for module, name in ((pool, "os"), (pool, "signals"), (pool, "time"), (heartbeat, "time"), (this_process, "time")):
        monkeypatch.setattr(module, name, system)
    monkeypatch.setattr(child, "os", system)
    monkeypatch.setattr(pool, "peak_bytes_of_fork", lambda _pid: 100)
    monkeypatch.setattr(pool.cgroups, "free_bytes", lambda: system.free_bytes)
    monkeypatch.setattr(pool, "fork", system.fork)
    monkeypatch.setattr(pool, "kill_with_programs", lambda pids: [system.kill(pid, SIGKILL) for pid in pids])
    return system


def warnings_in(caplog):
    return [(record.event, record.fields.get("pid")) for record in caplog.records if record.levelname == "WARNING"]


def test_a_child_is_replaced_at_once_if_it_retires_and_after_a_pause_if_it_crashes(system, caplog):
    def script():
        yield 0.3
        system.children[1].report(RETIRES)
        yield 0.3
        system.children[1].report(DONE)
        system.end(1)
        yield 0.3
        system.end(2, -SIGKILL)
        yield 1.5
        system.end(3, report=DONE)

    assert system.run(1, script) == 0
    assert system.events == [(0, "start 1"), (0.3, "start 2"), (1.9, "start 3"), (2.4, "exit")]
    assert warnings_in(caplog) == [("worker_process_ended", 2)]
    assert [child.held.exit_code[0] for child in system.children.values()] == [0, -SIGKILL, 0]
    with pytest.raises(OSError):
        os.fstat(system.children[3].descriptor)


def test_a_child_retires_only_when_the_child_before_it_has_finished(system):
    def script():
        for pid in (1, 2):
            assert not system.children[pid].ask_for_successor()
            yield 5
        assert [system.children[pid].ask_for_successor() for pid in (1, 2)] == [True, False]
        system.children[1].enter(EXITING)
        yield 1
        assert system.children[2].ask_for_successor()
        for pid in (1, 2, 3):
            system.end(pid, report=DONE)

    assert system.run(1, script) == 0
    assert system.events == [(0, "start 1"), (0, "start 2"), (10, "start 3"), (11, "exit")]


def test_no_process_starts_beside_another_if_it_does_not_fit_into_memory(system, caplog):
    def script():
        flags = system.children[1].handover.flags
        flags[WANTED] = 1
        system.children[1].report(RETIRES)
        yield 4.5
        assert flags[UNAVAILABLE]
        system.end(1)
        yield 1.5
        system.end(2, report=DONE)

    system.free_bytes = 99
    assert system.run(1, script) == 0
    assert system.events == [(0, "start 1"), (5, "start 2"), (6, "exit")]
    assert warnings_in(caplog) == [("worker_process_delayed", None), ("solo_process_not_started", None)]


def test_a_replacement_is_tried_for_as_long_as_the_old_child_works(system):
    def script():
        system.can_start = False
        system.children[1].report(RETIRES)
        yield 400
        system.can_start = True
        system.end(1)
        yield 2
        system.end(len(system.children), report=DONE)

    assert system.run(1, script) == 0
    assert [at_s for at_s, _ in system.events[1:]] == [0, 1, 3, 7, 15, *range(31, 400, 30), 401, 402]


def test_the_worker_ends_after_five_minutes_of_failed_starts(system, caplog):
    def script():
        yield 1
        system.can_start = False
        system.end(1, -SIGKILL)

    assert system.run(1, script) == 1
    assert system.events[-1] == (303, "exit")
    errors = [record.event for record in caplog.records if record.levelname == "ERROR"]
    assert errors[-2:] == ["worker_process_not_started", "worker_gives_up"]


def test_the_first_start_is_not_tried_again(system):
    system.can_start = False
    assert Processes(PoolSettings(1, STOP_S, None), None).run() == 1
    assert system.events == [(0, "start 1")]


def test_a_child_that_fails_stops_the_others_and_gives_the_exit_code(system):
    def script():
        yield 0.3
        system.end(1, 2, FAILED)
        yield 0.3
        system.end(2, 1, FAILED)

    assert system.run(2, script) == 2
    assert system.events[2:] == [(0.3, "SIGTERM 2"), (0.6, "exit")]


def test_a_stopping_parent_starts_no_child_and_kills_those_that_are_late(system, caplog):
    """A child that only runs its exit functions may take its time."""

    def script():
        system.send(SIGTERM)
        yield 0.5
        system.send(SIGTERM)  # as `timeout` does, which signals the process and then its group
        system.children[1].handover.flags[WANTED] = 1
        system.children[1].report(RETIRES)
        system.children[2].held.flags[0] = ENDING
        system.children[2].report(DONE)
        system.children[3].report(DONE)
        yield 9
        system.end(3)

    assert system.run(3, script) == 0
    stops = [(0, f"SIGTERM {pid}") for pid in (1, 2, 3)]
    assert system.events[3:] == [*stops, (7, "SIGKILL 1"), (7, "SIGKILL 2"), (9.5, "exit")]
    assert warnings_in(caplog) == [("worker_processes_killed", None)]


def test_a_second_signal_kills_the_children(system):
    def script():
        system.send(SIGINT)
        yield 1.5
        system.send(SIGINT)

    assert system.run(1, script) == 128 + SIGINT
    assert system.events == [(0, "start 1"), (0, "SIGTERM 1"), (1.5, "SIGKILL 1"), (1.5, "exit")]


@pytest.mark.parametrize(("report_s", "exit_s"), [(0.48, 0.5), (None, pool.KEEPER_S)])
def test_the_parent_waits_for_the_keeper_of_a_child_but_not_for_ever(system, report_s, exit_s):
    """A container ends with its first process, and would take the keeper along."""

    def script():
        states = system.children[1].held.states
        states[0] = BEGUN
        system.send(SIGTERM)
        system.end(1, report=DONE)
        if report_s:
            yield report_s
            states[0] = FREE

    assert system.run(1, script) == 0
    assert system.events[2:] == [(pytest.approx(exit_s, abs=0.11), "exit")]


@pytest.mark.parametrize(("report", "start_s"), [(DONE, 0.2), (0, pool.RESTART_S)], ids=["ended", "crashed"])
def test_one_child_follows_for_the_jobs_that_a_keeper_has_reported(system, report, start_s):
    """With `until_empty`, such jobs may be ready again, or may have held other jobs back."""

    def script():
        states = system.children[1].held.states
        states[0] = BEGUN
        system.end(1, report=report)
        yield 0.19
        states[0] = FREE
        yield 2.01
        system.end(2, report=DONE)

    assert system.run(1, script) == 0
    assert system.events == [(0, "start 1"), (start_s, "start 2"), (2.2, "exit")]


def test_a_solo_process_runs_only_while_its_child_has_jobs_for_it(system):
    def script():
        flags = system.children[1].handover.flags
        flags[WANTED] = 1
        yield 1.2
        assert system.children[2].handover.flags is flags
        system.children[2].held.clock[0] = flags[READY] = 1
        system.end(2, -SIGKILL)
        yield 0.3
        assert (flags[READY], flags[UNAVAILABLE]) == (0, 0)
        system.children[3].report(RETIRES)
        yield 0.3
        flags[WANTED] = 0
        system.end(3)
        yield 0.3
        system.end(1, report=DONE)

    assert system.run(1, script) == 0
    assert system.events == [(0, "start 1"), (1, "solo 2"), (1.2, "solo 3"), (2.1, "exit")]


def test_a_solo_process_that_cannot_start_is_not_tried_again(system, caplog):
    def script():
        flags = system.children[1].handover.flags
        flags[WANTED] = 1
        yield 1.2
        system.end(2, 1, FAILED)
        yield 3
        assert flags[UNAVAILABLE]
        system.end(1, report=DONE)

    assert system.run(1, script) == 0
    assert system.events == [(0, "start 1"), (1, "solo 2"), (4.2, "exit")]
    assert warnings_in(caplog) == [("worker_process_ended", 2), ("solo_process_not_started", None)]


def test_the_parent_gives_heartbeats_only_while_all_children_do(system, tmp_path):
    path, beats = tmp_path / "alive", []

    def script():
        for pause_s in (heartbeat.SILENT_S_MAX - 3, heartbeat.SILENT_S_MAX, 0):
            heartbeat.beat(str(path), system.children[1].held, has_parent=True)
            yield pause_s + 0.1
            path.unlink(missing_ok=True)
            yield 1.1
            beats.append(path.exists())
        system.end(1, report=DONE)
        system.end(2, report=DONE)

    system.run(2, script, str(path))
    assert beats == [True, False, True]


def test_a_heartbeat_sets_the_time_of_a_file_that_exists(tmp_path):
    (path := tmp_path / "alive").touch()
    os.utime(path, (0, 0))
    heartbeat.touch(str(path))
    assert path.stat().st_mtime > 0
