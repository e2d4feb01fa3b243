"""The option `--reload`, with real files, and with a simulated clock and simulated workers."""

from __future__ import annotations

import os
import signal
import sys
from types import SimpleNamespace

import pytest

from cqueue.worker.processes import reloader, this_process
from cqueue.worker.processes.reloader import join_reloader, run_and_reload
from cqueue.worker.processes.this_process import StopSignals


class Child:
    """A worker, in place of `Popen`. It ends with the code 0 when the reloader waits for it after a signal."""

    pid = 2

    def __init__(self, events):
        self.returncode, self._events, self._is_asked = None, events, False
        events.append("start")

    def poll(self):
        return self.returncode

    def send_signal(self, number):
        self._events.append(signal.Signals(number).name)
        self._is_asked = True

    def kill(self):
        self._events.append("SIGKILL")
        self.returncode = -signal.SIGKILL

    def wait(self):
        assert self._is_asked or self.returncode is not None, "the reloader waits for ever"
        self._events.append("end")
        self.returncode = self.returncode or 0
        return self.returncode


class System:
    """Runs a reloader. A script takes one step in each pause of the reloader."""

    def __init__(self, folder):
        self.folder, self.now_s, self.events, self.child = folder, 100.0, [], None
        self.on_start, self._looks = lambda: None, 0

    def run(self, script):
        self._script = script()
        return run_and_reload(["worker"], [self.folder / "code"], [self.folder / "templates"])

    def change(self, name):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        os.utime(path, (self.now_s, self.now_s))

    def start(self, *_, **__):
        self.on_start()
        self.child = Child(self.events)
        return self.child

    def monotonic(self):
        self._looks += 1
        assert self._looks < 200, "the reloader never pauses"
        return self.now_s

    def process_time(self):
        return 0.0

    def sleep(self, seconds):
        self.now_s += seconds
        assert next(self._script, "over") != "over" or self.now_s < 110, "the reloader never ends"


@pytest.fixture
def system(monkeypatch, tmp_path):
    system = System(tmp_path)
    monkeypatch.setattr(reloader, "subprocess", SimpleNamespace(Popen=system.start))
    for module in (reloader, this_process):
        monkeypatch.setattr(module, "time", system)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, this_process.do_nothing)
    return system


@pytest.mark.parametrize(
    ("name", "restarts"),
    [
        ("code/shop/tasks.py", True),
        ("templates/mail.html", True),
        ("code/notes.txt", False),
        ("code/.tasks.py", False),
        ("code/node_modules/build.py", False),
        ("code/env/lib/six.py", False),
        ("code/python/lib/six.py", False),
    ],
)
def test_only_a_change_of_the_project_restarts_the_worker(system, monkeypatch, name, restarts):
    monkeypatch.setattr(sys, "prefix", str(system.folder / "code/python"))
    for known in ("code/pyvenv.cfg", "code/env/pyvenv.cfg", name):
        system.change(known)

    def script():
        system.change(name)
        yield
        yield
        system.child.returncode = 0

    assert system.run(script) == 0
    assert system.events == ["start", "SIGTERM", "end"] * restarts + ["start", "end"]


def test_a_worker_that_has_failed_starts_again_after_the_next_change(system, capsys, wording):
    def script():
        system.child.returncode = 1
        yield
        yield
        assert system.events == ["start"]
        system.change("code/tasks.py")
        yield
        signal.raise_signal(signal.SIGINT)

    assert system.run(script) == 0
    assert system.events[-3:] == ["start", "SIGINT", "end"]
    assert capsys.readouterr().out.replace(str(system.folder), "") == wording


def test_a_second_signal_kills_the_worker(system):
    def script():
        for number in (signal.SIGTERM, signal.SIGTERM, signal.SIGINT):
            signal.raise_signal(number)
        yield

    assert system.run(script) == 128 + signal.SIGINT
    assert system.events == ["start", "SIGTERM", "SIGKILL", "end"]


def test_a_signal_during_the_start_of_the_worker_is_not_lost(system):
    system.on_start = lambda: signal.raise_signal(signal.SIGTERM)
    assert system.run(lambda: iter(())) == 0
    assert system.events == ["start", "SIGTERM", "end"]


@pytest.mark.parametrize("has_reloader", [True, False])
def test_a_worker_leaves_the_second_signal_to_its_reloader(monkeypatch, has_reloader):
    parents = []
    monkeypatch.setattr(reloader, "die_with_parent", parents.append)
    monkeypatch.setattr(StopSignals, "has_reloader", False)
    monkeypatch.setenv(reloader._PARENT_VARIABLE, "7" * has_reloader)
    assert (join_reloader(), parents) == (has_reloader, [7] * has_reloader)
    stops = StopSignals()
    assert [stops.add(signal.SIGTERM), stops.add(signal.SIGINT)] == [True, not has_reloader]
