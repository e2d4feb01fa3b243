"""Under `cqueue worker`, each process imports the application, and the supervising process never does."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import sys
from pathlib import Path

import pytest

import cqueue
from tests.worker.running import END_S, eventually

SHOP = """
import atexit, fcntl, logging, os, pathlib, signal, socket, threading, time
from cqueue import App

def note(event):
    with open("events", "a") as events:
        events.write(f"{event} {os.getpid()}\\n")

def wait_for(name):
    while not pathlib.Path(name).exists():
        time.sleep(0.01)

app = App()
atexit.register(note, "exit")
note("import")

@app.task
def pid(after: str = ".") -> int:
    note("job")
    wait_for(after)
    return os.getpid()

@app.task
def crash() -> None:
    os.kill(os.getpid(), signal.SIGKILL)

@app.task(timeout_s=0.2, interrupt=False)
def hang() -> None:
    time.sleep(600)
"""


@pytest.fixture
def start(start_command, q, tmp_path):
    """Starts a worker for `SHOP` and further lines of code."""

    def start_worker(code, *options):
        (tmp_path / "shop.py").write_text(SHOP + code)
        command = ["env", "-C", str(tmp_path), sys.executable, "-m", "cqueue", "worker", "shop:app", *options]
        return start_command(command, {"CQUEUE_NODE": q.address})

    return start_worker


@pytest.fixture
def pids(tmp_path):
    """Returns the processes that have noted an event."""
    (path := tmp_path / "events").touch()
    return lambda event: [int(pid) for name, pid in map(str.split, path.read_text().splitlines()) if name == event]


def logged(worker, event):
    lines = [json.loads(line) for line in worker.log.splitlines() if line.startswith("{") and line.endswith("}")]
    return [line for line in lines if line["event"] == event]


@pytest.mark.parametrize(("options", "imports"), [((), 2), (("--no-fork",), 3)], ids=["forks", "restarts"])
def test_each_process_imports_and_ends_as_a_program(start, pids, tmp_path, options, imports):
    """With --no-fork, the command learns only from an import that it needs children."""
    worker = start(
        'import sys\nsys.kept = open("unclosed", "a")\nsys.kept.write("x")',
        "--processes",
        "2",
        "--until-empty",
        *options,
    )
    assert worker.wait(END_S) == 0
    assert (len(pids("import")), sorted(pids("exit"))) == (imports, sorted(pids("import")))
    assert (worker.log.count("shop:app"), (tmp_path / "unclosed").read_text()) == (1, "xx")


@pytest.mark.parametrize("options", [("--no-fork",), ("--preload", "--processes", "2")], ids=["alone", "preloaded"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_worker_that_preloads_or_does_not_fork_imports_once_and_counts_a_signal_once(
    start, q, pids, tmp_path, *, options, number
):
    added, worker = q.enqueue({"after": "go"}, type="pid"), start("", *options)
    eventually(lambda: pids("job"))
    worker.send_signal_to_group(number)
    eventually(lambda: logged(worker, "worker_waits_for_jobs"))
    (tmp_path / "go").touch()
    assert (worker.wait(END_S), q.get(added).status) == (0, "CONCLUDED")
    assert (len(pids("import")), pids("exit")) == (1, pids("import"))


def test_a_worker_that_does_not_fork_ends_with_the_signal_of_its_crash(start, q):
    q.enqueue(type="crash")
    assert start("", "--no-fork").wait(END_S) == -signal.SIGKILL


def test_signals_reach_the_handlers_of_the_application_or_else_end_the_worker(start, q, pids):
    worker = start('signal.signal(signal.SIGHUP, lambda *_: note("reopen"))')
    pid = q.result(q.enqueue(type="pid"))
    worker.send_signal(signal.SIGHUP)
    assert eventually(lambda: pids("reopen")) == [pid]
    assert worker.stop(signal.SIGUSR2) == -signal.SIGUSR2


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 0), (signal.SIGINT, 130)])
def test_a_slow_import_has_heartbeats_and_can_be_stopped(start, pids, tmp_path, number, code):
    worker = start('wait_for("never")', "--heartbeat-file", "alive")
    eventually(lambda: pids("import"))
    (tmp_path / "alive").unlink(missing_ok=True)
    eventually((tmp_path / "alive").exists)
    worker.send_signal_to_group(number)
    assert (worker.wait(END_S), worker.log, pids("exit")) == (code, "", pids("import"))


def test_a_replacement_is_tried_until_the_old_process_has_freed_what_the_import_needs(start, q, pids, tmp_path):
    worker = start('device = open("device", "w")\nfcntl.flock(device, fcntl.LOCK_EX | fcntl.LOCK_NB)', "--cleanup", "0")
    healthy = q.enqueue({"after": "go"}, type="pid")
    eventually(lambda: pids("job"))
    q.enqueue(type="hang", max_attempts=1)
    eventually(lambda: logged(worker, "worker_process_not_started") and logged(worker, "worker_process_retires"))
    assert q.result(q.enqueue(type="pid")) == pids("import")[0]
    (tmp_path / "go").touch()
    eventually(lambda: pids("import")[0] in pids("exit"))
    assert q.result(q.enqueue(type="pid")) != q.result(healthy)
    assert (q.get(healthy).attempt, worker.stop()) == (1, 0)


def test_a_process_whose_predecessor_still_retires_keeps_working(start, q, pids, tmp_path):
    worker = start("", "--cleanup", "0")
    for number in (1, 2):
        eventually(lambda number=number: len(logged(worker, "worker_process_retires")) == number - 1)
        q.enqueue({"after": f"go-{number}"}, type="pid")
        eventually(lambda number=number: len(pids("job")) == number)
        q.enqueue(type="hang", max_attempts=1)
        eventually(lambda number=number: len(logged(worker, "handler_hangs")) == number)
    assert [q.result(q.enqueue(type="pid"))] == pids("import")[1:]
    (tmp_path / "go-1").touch()
    eventually(lambda: len(pids("import")) == 3)


def test_a_thread_of_the_import_does_not_hold_up_a_replacement_for_ever(start, q):
    start(
        "threading.Thread(target=time.sleep, args=[600]).start()", "--max-jobs", "1", "--grace", "0", "--cleanup", "0"
    )
    assert len({q.result(q.enqueue(type="pid")) for _ in range(2)}) == 2


def test_a_replacement_leaves_the_schedules_alone_and_logs_the_dead_job_as_the_application_wants(start, q, tmp_path):
    worker = start('logging.basicConfig(filename="own.log")\napp.task(name="report", cron="0 6 1 1 *")(lambda: None)')
    q.result(q.enqueue(type="pid"))
    q.delete_schedule("report")
    q.wait(q.enqueue(type="crash", max_attempts=1), END_S)
    q.result(q.enqueue(type="pid"))
    eventually(lambda: "job_failed" in (tmp_path / "own.log").read_text())
    assert (worker.stop(), q.list_schedules().schedules) == (0, ())


def test_another_version_of_cqueue_ends_the_worker_at_its_next_replacement(start, q, tmp_path):
    own = shutil.copytree(Path(cqueue.__file__).parent, tmp_path / "cqueue") / "__init__.py"
    worker = start("")
    pid = q.result(q.enqueue(type="pid"))
    own.write_text(own.read_text().replace(cqueue.__version__, "99.0.0"))
    os.kill(pid, signal.SIGKILL)
    assert (worker.wait(END_S), len(logged(worker, "worker_gives_up"))) == (1, 1)


CONNECTIONS = """
import http.client, sqlalchemy, sqlite3
shared, pair = socket.create_connection({shared}), socket.socketpair()
renewed = http.client.HTTPConnection(*{renewed})
renewed.connect()
app.client.list_jobs()

class Remote(sqlite3.Connection):
    def __init__(self):
        super().__init__("shop.db")
        self.socket = socket.create_connection({renewed})

engine = sqlalchemy.create_engine("sqlite:///shop.db", creator=Remote)
engine.connect().close()
"""


def test_preloading_warns_once_of_the_connections_that_it_does_not_renew(start):
    with socket.create_server(("127.0.0.1", 0)) as shared, socket.create_server(("127.0.0.1", 0)) as renewed:
        code = CONNECTIONS.format(shared=shared.getsockname(), renewed=renewed.getsockname())
        worker = start(code, "--preload", "--processes", "2", "--until-empty")
        assert worker.wait(END_S) == 0
        assert [line["peers"] for line in logged(worker, "connections_shared")] == [
            [f"127.0.0.1:{shared.getsockname()[1]}"]
        ]


@pytest.mark.parametrize(("code", "seconds"), [("", 0.0005), ("sys.setswitchinterval(0.005)", 0.005)])
def test_threads_take_short_turns_unless_the_application_chooses_others(start, q, code, seconds):
    start(f"import sys\n{code}\n@app.task\ndef turn(): return sys.getswitchinterval()")
    assert q.result(q.enqueue(type="turn")) == pytest.approx(seconds)


@pytest.mark.parametrize("setting", ["", "fork=False"])
def test_a_stop_signal_that_the_import_swallows_still_stops_the_worker(start, q, pids, setting):
    q.enqueue(type="pid")
    code = 'signal.signal(signal.SIGTERM, lambda *_: os.mkdir("go"))\nnote("waits")\nwait_for("go")'
    worker = start(f"{code}\napp = app.worker({setting})")
    eventually(lambda: pids("waits"))
    assert (worker.stop(), pids("job")) == (0, [])


def test_a_replacement_whose_import_is_stuck_is_started_anew(start_command, q, tmp_path):
    stuck_once = 'if pathlib.Path("events").read_text().count("import") == 2: wait_for("never")'
    (tmp_path / "shop.py").write_text(SHOP + stuck_once)
    impatient = "import cqueue.worker.processes.importing as it, runpy; it.START_S = 1"
    impatient += "; runpy.run_module('cqueue', {}, '__main__')"
    command = ["env", "-C", str(tmp_path), sys.executable, "-c", impatient, "worker", "shop:app", "--max-jobs", "1"]
    worker = start_command(command, {"CQUEUE_NODE": q.address})
    assert q.result(q.enqueue(type="pid")) != q.result(q.enqueue(type="pid"))
    assert logged(worker, "worker_process_stuck")


def test_a_timed_out_task_that_waits_keeps_its_process_until_its_finally_has_run(start, q, pids):
    code = """
@app.task(timeout_s=1, max_attempts=1)
def locked() -> None:
    try:
        time.sleep(4.5)
    finally:
        note("freed")
"""
    start(code, "--cleanup", "0.5")
    assert q.wait(q.enqueue(type="locked")).status == "DEAD"
    assert pids("freed") == pids("import")


def test_a_worker_is_ready_only_after_its_lifespan_and_its_first_dequeue(start, pids, tmp_path):
    (ready := tmp_path / "alive.ready").touch()
    start('@app.lifespan\ndef pool():\n    note("opens")\n    wait_for("go")\n    yield', "--heartbeat-file", "alive")
    eventually(lambda: pids("opens"))
    assert not ready.exists()
    (tmp_path / "go").touch()
    eventually(ready.exists)


def test_a_second_signal_ends_a_first_import_that_ignores_signals(start, pids):
    code = 'for number in (2, 15): signal.signal(number, lambda *_: note("signal"))\nnote("waits")\nwait_for("never")'
    worker = start(code)
    eventually(lambda: pids("waits"))
    worker.send_signal(signal.SIGINT)
    eventually(lambda: pids("signal"))
    assert worker.stop() == -signal.SIGKILL
