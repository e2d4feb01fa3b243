"""The supervisor of `cqueue work`, around a worker that only prints what happens to it."""

from __future__ import annotations

import os
import signal
import sys

import pytest

from cqueue.system.process_calls import status_of
from cqueue.system.sessions import POLL_S
from tests.worker.running import eventually

PROGRAM = """
import os, signal, sys, threading, time
from types import SimpleNamespace
from cqueue.worker.processes import supervisor
from tests.harness.patches import patch

def tell(*words):
    os.write(1, (" ".join(map(str, words)) + "\\n").encode())

def work():
    tell("worker", os.getpid(), os.getsid(0) == os.getpid(), signal.getsignal(signal.SIGUSR2) is signal.SIG_IGN)
    asked.wait()
    while "deaf" in sys.argv:
        time.sleep(1)
    return 3

def stop():
    tell("stop")
    asked.set()

asked = threading.Event()
patch(supervisor, SAME_SIGNAL_S=0 if "impatient" in sys.argv else 600, OVERTIME_S=0.01, REPORT_S=0.5)
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.signal(signal.SIGUSR2, signal.SIG_IGN)
signal.signal(signal.SIGHUP, signal.SIG_IGN if "nohup" in sys.argv else signal.SIG_DFL)
commands = SimpleNamespace(end=lambda seconds: tell("commands", seconds))
grace_s = 0 if "hurried" in sys.argv else 600
sys.exit(supervisor.Supervisor(work, stop, commands, kill_after_s=0.25, grace_s=grace_s).run())
"""


@pytest.fixture
def start(start_command):
    """Returns the supervisor, and the pid of its worker."""

    def start(*words):
        started = start_command([sys.executable, "-c", PROGRAM, *words])
        _, pid, has_own_session, ignores_signal = eventually(lambda: started.log).split()[:4]
        assert has_own_session == "True", "a signal to the terminal's group would reach the worker"
        assert ignores_signal == "False", "the commands would ignore that signal, too"
        return started, int(pid)

    return start


def events_of(started):
    return started.log.splitlines()[1:]


def test_a_hangup_stops_the_worker_whose_exit_code_counts(start):
    started, _ = start()
    assert (started.stop(signal.SIGHUP), events_of(started)) == (3, ["stop", "commands 0"])


def test_a_signal_to_the_worker_itself_stops_it_gracefully(start):
    """The signal is repeated, because Python misses one that arrives just as its main thread begins to wait."""
    started, worker = start()
    eventually(lambda: events_of(started) or os.kill(worker, signal.SIGTERM), ignoring=ProcessLookupError)
    assert started.wait() == 3


def test_nohup_keeps_a_hangup_from_counting_as_a_signal(start):
    started, _ = start("nohup", "impatient")
    started.send_signal(signal.SIGHUP)
    assert (started.stop(), events_of(started)) == (3, ["stop", "commands 0"])


def test_a_second_signal_kills_the_worker(start):
    started, _ = start("deaf", "impatient")
    started.send_signal(signal.SIGTERM)
    eventually(lambda: events_of(started))
    assert (started.stop(signal.SIGINT), events_of(started)) == (128 + signal.SIGINT, ["stop", "commands 0"])


def test_a_worker_that_overruns_its_grace_is_killed(start):
    started, _ = start("deaf", "hurried")
    assert started.stop() == 128 + signal.SIGKILL
    assert ("process_killed" in started.log, events_of(started)[-1]) == (True, "commands 0")


def test_the_commands_of_a_killed_worker_have_time_to_end(start):
    started, worker = start()
    os.kill(worker, signal.SIGKILL)
    assert started.wait() == 128 + signal.SIGKILL
    assert [line.split()[0] for line in events_of(started)] == ["worker_process_ended", "commands"]
    assert events_of(started)[-1] == "commands 0.25"


def test_a_worker_whose_supervisor_is_killed_ends_its_commands_and_then_itself(start):
    started, worker = start("deaf")
    started.send_signal(signal.SIGKILL)
    eventually(lambda: (status := status_of(worker)) is None or status.has_ended)
    first, *others = events_of(started)
    assert (first, set(others)) == ("stop", {"commands 0.25"})
    assert len(others) <= 0.75 / POLL_S + 1, "the worker does not pause between its checks"
