"""The signals, the forks and the exit of a worker's process."""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import threading

import pytest

from cqueue.worker.processes.this_process import caught_signals, do_nothing

PRELUDE = """
import atexit, logging, multiprocessing.util, os, signal, sys, tempfile, threading, time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from types import SimpleNamespace
from cqueue.worker.processes import this_process
from tests.harness.patches import patch

def tell(*words):
    os.write(1, (" ".join(map(str, words)) + "\\n").encode())

def start_thread(seconds, name, daemon=False):
    thread = threading.Thread(target=lambda: (time.sleep(seconds), tell(name)), daemon=daemon)
    thread.start()
    return thread

patch(this_process, end_programs_after_exit=lambda: tell("programs"))
"""


@pytest.fixture
def run(start_command):
    """Runs a program, and returns its exit code and its lines."""

    def run(program, *arguments):
        started = start_command([sys.executable, "-W", "ignore", "-c", PRELUDE + program, *arguments])
        return started.wait(), started.log.splitlines()

    return run


@pytest.mark.parametrize("process_ends", [False, True])
def test_a_process_that_is_about_to_end_ignores_further_stop_signals(process_ends):
    signal.signal(signal.SIGTERM, print)
    with caught_signals(process_ends=process_ends) as numbers:
        signal.raise_signal(signal.SIGTERM)
        assert (numbers.getblocking(), numbers.recv(9)) == (False, bytes([signal.SIGTERM]))
    assert signal.getsignal(signal.SIGTERM) is (do_nothing if process_ends else print)


def test_a_stop_signal_does_not_fail_the_system_call_of_a_library():
    reader, writer = os.pipe()

    def send_signals():
        numbers.setblocking(True)
        for _ in range(50):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
            numbers.recv(1)
        os.write(writer, b"x")

    with caught_signals(process_ends=False) as numbers:
        sender = threading.Thread(target=send_signals)
        sender.start()
        count = ctypes.CDLL(None).read(reader, ctypes.create_string_buffer(1), 1)
        sender.join()
    os.close(reader)
    os.close(writer)
    assert count == 1


FORKS = """
def fork(when):
    if not os.fork():
        tell(when, signal.getsignal(signal.SIGTERM).__name__, blocked(), signal.set_wakeup_fd(-1))
        os._exit(0)
    os.wait()

def blocked():
    return len(signal.pthread_sigmask(signal.SIG_BLOCK, ()))

signal.signal(signal.SIGTERM, print)
with this_process.caught_signals(process_ends=False):
    fork("during")
    tell("parent", signal.getsignal(signal.SIGTERM).__name__, blocked())
signal.signal(signal.SIGTERM, repr)
fork("after")
"""


def test_a_fork_has_the_signal_handlers_of_the_program(run):
    assert run(FORKS) == (0, ["during print 0 -1", "parent do_nothing 0", "after repr 0 -1"])


EXITS = """
case = sys.argv[1]
patch(this_process, EXIT_S=0.1 if case == "thread" else 600)
pool = ThreadPoolExecutor(1)
left = start_thread(0.1 if case == "nothing" else 600, "left", daemon=case == "handler")
this_process.limit_exit([left], 0, 7, lambda: case != "nothing")
time.sleep(0.05)
pool.submit(int).result()
if case == "thread":
    pool.shutdown()
    start_thread(0.3, "own")
atexit.register(tell, "atexit")
sys.exit(3)
"""


@pytest.mark.parametrize(
    ("case", "code", "lines"),
    [
        ("nothing", 3, ["left", "atexit"]),
        ("handler", 3, ["programs", "atexit"]),
        ("thread", 7, ["own", "atexit", "programs"]),
    ],
)
def test_an_exit_waits_for_the_threads_of_the_program_but_not_for_ever_for_those_of_handlers(run, case, code, lines):
    """case: what hangs."""
    assert run(EXITS, case) == (code, lines)


CHILDREN = """
from cqueue.worker import failures
from cqueue.worker import preloading
from cqueue.worker.processes.pool import PoolSettings, Processes

def work(child):
    renew(child)
    try:
        closed.submit(int)
    except RuntimeError:
        tell("closed", threads.submit(abs, -1).result(), processes.submit(abs, -2).result())
    logging.root.addHandler(type("Buffer", (logging.NullHandler,), {"flush": lambda _: tell("log")})())
    multiprocessing.util.Finalize(None, tell, ["multiprocessing"], exitpriority=0)
    start_thread(0.1, "thread")
    provider = SimpleNamespace(force_flush=lambda: tell("traces"))
    sys.modules["opentelemetry.trace"] = SimpleNamespace(get_tracer_provider=lambda: provider)
    sys.modules["opentelemetry.metrics"] = SimpleNamespace(get_meter_provider=object)

def count_files(_child):
    patch(failures, flush=int)
    os.write(writer, bytes([len(os.listdir("/dev/fd"))]))

reader, writer = os.pipe()
Processes(PoolSettings(2, 600, None), count_files).run()
tell("files", len(set(os.read(reader, 2))))

patch(failures, flush=lambda: tell("sentry"))
folder = tempfile.TemporaryDirectory()
forks = multiprocessing.get_context("fork")
helper = forks.Process(target=time.sleep, args=[600], daemon=True)
helper.start()
threads, processes, closed = ThreadPoolExecutor(1), ProcessPoolExecutor(1, forks), ProcessPoolExecutor(1, forks)
processes.submit(int).result()
threads.submit(int).result()
closed.shutdown()
atexit.register(tell, "atexit")
renew = preloading.prepare_for_forks()
Processes(PoolSettings(1, 600, None), work).run()
tell("parent", os.path.exists(folder.name), helper.is_alive())
"""


def test_a_forked_process_renews_its_pools_flushes_its_own_data_and_leaves_those_of_its_parent(run):
    exits = ["thread", "multiprocessing", "sentry", "traces", "log"]
    assert run(CHILDREN) == (0, ["files 1", "closed 1 2", *exits, "parent True True", "atexit"])


PATCHED = """
import queue
queue.SimpleQueue = type("SimpleQueue", (), {"__module__": "gevent.queue"})
atexit.register(tell, "atexit")
this_process.exit_if_patched()
"""


def test_a_process_that_a_handler_has_patched_ends_at_once(run, wording):
    assert run(PATCHED) == (2, wording)
