"""`cqueue worker` runs the tasks of a module, replaces its processes at their limits, and reloads changed code."""

from __future__ import annotations

import signal
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from cqueue.testing import LocalQueue
from cqueue.text.error_lines import last_line
from tests.harness.fixtures import StartCommand
from tests.harness.processes import Command
from tests.worker.running import END_S, eventually

TASKS = """
import multiprocessing, os, pathlib, time
from cqueue import App, Worker

app = App("127.0.0.1:1")
worker = Worker(concurrency=3)
worker.job("plain")(lambda job, context: "handled")
kept = []

@app.lifespan
def lifespan():
    with open("events", "a", buffering=1) as events:
        events.write(f"open {os.getpid()}\\n")
        yield
        events.write(f"close {os.getpid()}\\n")
        time.sleep(float(os.environ.get("CLOSE_S", "0")))

@app.task
def pid(mib: int = 0) -> int:
    kept.append(b"x" * (mib << 20))
    return os.getpid()

@app.task(queue="other")
def version(after: str = ".") -> str:
    while not pathlib.Path(after).exists():
        time.sleep(0.02)
    return "first"

@app.task(cron="0 6 * * *")
def report() -> int:
    return pid.enqueue().id

@app.task(batch=10, wait_s=3600)
def store(numbers: list[int]) -> None: ...

@app.task(timeout_s=0.1)
def sleeps() -> None:
    time.sleep(600)

@app.task
def terminated() -> int:
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
    child.start()
    child.terminate()
    child.join()
    return child.exitcode
"""

Start = Callable[..., Command]


@pytest.fixture
def start(start_command: StartCommand, q: LocalQueue, tmp_path: Path) -> Start:
    """Starts `cqueue worker` in a folder with the module `shop`, for the queue of the test."""
    (tmp_path / "shop.py").write_text(TASKS)

    def start_worker(*arguments: str, **variables: str) -> Command:
        command = ["env", "-C", str(tmp_path), str(Path(sys.executable).with_name("cqueue")), "worker", *arguments]
        return start_command([*command, "--node", q.address], variables)

    return start_worker


def test_it_prints_and_runs_the_tasks_of_an_app(start: Start, q: LocalQueue, wording) -> None:
    """A variable sets the queues, and `--node` also holds for the calls that tasks make."""
    report, other = q.enqueue(type="report"), q.enqueue(type="version", queue="other")
    worker = start("shop:app", "--until-empty", "--no-fork", CQUEUE_WORKER_QUEUE="default, spare")
    assert worker.wait(END_S) == 0
    lines = worker.log.splitlines()
    first = next(at for at, line in enumerate(lines) if "shop:app" in line and q.address in line)
    assert lines[first : first + 7] == wording
    assert (q.result(q.result(report)), q.get(other).status) == (worker.pid, "QUEUED")
    assert q.get_schedule("report").cron == "0 6 * * *"


def test_it_runs_a_worker_with_the_settings_of_its_code(start: Start, q: LocalQueue) -> None:
    """Unless options override them."""
    worker = start("shop:worker", "--consumer", "ada", "--lease-seconds", "77")
    added = q.enqueue(type="plain")
    assert q.result(added) == "handled"
    assert worker.stop() == 0
    assert '"concurrency":3' in worker.log
    assert q.history(added).changes[1].consumer == "ada"


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (["broken:app"], 1),
        (["missing:app"], 2),
        (["shop:ap"], 2),
        (["shop/tasks.py"], 2),
        (["shop:app", "--concurrency", "0"], 2),
    ],
)
def test_errors_name_their_cause(start: Start, tmp_path: Path, arguments: list[str], code: int, wording) -> None:
    """Only an error in the module's code has a traceback."""
    (tmp_path / "broken.py").write_text("import missing\n")
    worker = start(*arguments)
    assert worker.wait(END_S) == code
    assert worker.log.splitlines()[-1] == wording
    assert ('broken.py", line 1, in <module>\n    import missing\n' in worker.log) == (code == 1)
    assert worker.log.count("  File ") == (code == 1)


LEAKS = """
import sys, threading, warnings
from cqueue import App

app = App()

def connect():
    raise OSError("no postgres://ann:" + "hunter2@db")

@app.task
def leak():
    warnings.warn("slow postgres://ann:" + "hunter2@db")
    for target in (connect, sys.exit):
        thread = threading.Thread(target=target, name="sync")
        thread.start()
        thread.join()
"""


@pytest.mark.parametrize(
    ("ending", "code", "shown"),
    [
        ("", 0, ["UserWarning: slow postgres://***@db", "in thread sync:\nTraceback", "OSError: no postgres://***@db"]),
        (
            "if threading.excepthook is threading.__excepthook__: threading.excepthook = lambda _: print('own hook')",
            0,
            ["own hook"],
        ),
        ("connect()", 1, ["OSError: no postgres://***@db"]),
    ],
    ids=["task", "own hook", "import"],
)
def test_warnings_and_uncaught_errors_are_masked(start, q, tmp_path, *, ending, code, shown) -> None:
    (tmp_path / "leaks.py").write_text(LEAKS + ending)
    q.enqueue(type="leak")
    worker = start("leaks:app", "--until-empty")
    assert worker.wait(END_S) == code
    assert [text for text in shown if text not in worker.log] == []
    assert [text for text in ("ann:hunter2", "SystemExit") if text in worker.log] == []


@pytest.mark.parametrize(
    ("limit", "mib", "jobs"),
    [
        (["--max-jobs", "3"], 0, 3),
        (["--max-jobs", "3", "--concurrency", "3"], 0, 3),
        (["--max-memory-mib", "200", "--prefetch", "0"], 100, 2),
    ],
)
def test_a_process_is_replaced_at_its_limit(
    start: Start, q: LocalQueue, tmp_path: Path, *, limit: list[str], mib: int, jobs: int
) -> None:
    """Its lifespan closes before that of the next one opens, and no job loses an attempt."""
    q.enqueue_many([{"type": "pid", "payload": {"mib": mib}}] * 6)
    assert start("shop:app", "--until-empty", "--concurrency", "1", *limit).wait(END_S) == 0
    assert {(job.status, job.attempt) for job in q.iter_jobs()} == {("CONCLUDED", 1)}
    pids = Counter(job.result for job in q.iter_jobs())
    assert set(pids.values()) == {jobs}
    events = (tmp_path / "events").read_text().splitlines()
    assert events[: 2 * len(pids)] == [f"{event} {pid}" for pid in pids for event in ("open", "close")]


def test_a_forked_process_interrupts_a_sleep(start: Start, q: LocalQueue, wording) -> None:
    """With one job at a time, the function runs in the main thread, which a signal reaches."""
    added = q.enqueue(type="sleeps", max_attempts=1)
    worker = start("shop:app", "--max-jobs", "9", "--concurrency", "1", "--cleanup", "600", "--until-empty")
    assert (worker.wait(END_S), last_line(q.get(added).errors[0].error)) == (0, wording)


DATABASE = """
import os
from sqlalchemy import StaticPool, create_engine, event
from sqlalchemy.orm import Session
from cqueue import App

app, engine = App(), create_engine("sqlite:///shop.db")
event.listen(engine, "connect", lambda connection, _: connection.create_function("opener", 0, os.getpid().__int__))
session = Session(engine)
session.connection()
kept, closed = engine.connect(), engine.connect()
kept.exec_driver_sql("SELECT 1")
closed.close()
in_memory = create_engine("sqlite://", poolclass=StaticPool, connect_args={"check_same_thread": False}).connect()
in_memory.exec_driver_sql("CREATE TABLE stock AS SELECT 5")

@app.task
def are_own() -> list[bool]:
    assert in_memory.exec_driver_sql("SELECT * FROM stock").scalar() == 5
    with engine.connect() as pooled:
        connections = pooled, kept, session.connection()
        return [each.exec_driver_sql("SELECT opener()").scalar() == os.getpid() for each in connections]
"""


def test_a_forked_process_renews_the_connections_of_sqlalchemy(start: Start, q: LocalQueue, tmp_path: Path) -> None:
    """Those in the pool, and those that are open. A database in memory would be lost with its connection."""
    (tmp_path / "stock.py").write_text(DATABASE)
    added = q.enqueue(type="are_own", max_attempts=1)
    assert start("stock:app", "--processes", "2", "--until-empty").wait(END_S) == 0
    assert q.result(added) == [True] * 3


IMPORTS = """
import http.client, os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from cqueue import App

app, pool, importer = App(), ThreadPoolExecutor(1), os.getpid()
connection = http.client.HTTPConnection("{address}")
connection.connect()
thread = pool.submit(threading.get_ident).result()
while sys._current_frames()[thread].f_code.co_name != "_worker":
    time.sleep(0.01)
threading.Thread(target=threading.Event().wait, daemon=True).start()

@app.task
def look():
    return dict(is_fork=pool.submit(os.getpid).result() != importer, is_connected=connection.sock is not None)
"""


@pytest.mark.parametrize("flag", ["--preload", "--no-preload"])
def test_only_preloading_loses_the_threads_and_connections_of_the_import(start, q, tmp_path, flag) -> None:
    (tmp_path / "stock.py").write_text(IMPORTS.format(address=q.address))
    added, worker = q.enqueue(type="look"), start("stock:app", "--until-empty", flag)
    preloads = flag == "--preload"
    assert (worker.wait(END_S), "threads_not_forked" in worker.log) == (0, preloads)
    assert q.result(added) == {"is_fork": preloads, "is_connected": not preloads}


EXECUTORS = """
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from cqueue import App

app, threads, processes = App(), ThreadPoolExecutor(1), ProcessPoolExecutor(1)
threads.submit(int).result()
with ProcessPoolExecutor(1) as at_import:
    at_import.submit(int).result()

@app.task
def echo(number: int):
    return [pool.submit(int, number).result() for pool in (threads, processes)]
"""


def test_each_forked_process_gets_executors_of_its_own(start, q, tmp_path) -> None:
    (tmp_path / "stock.py").write_text(EXECUTORS)
    added = [q.enqueue({"number": number}, type="echo") for number in range(3)]
    assert start("stock:app", "--preload", "--max-jobs", "1", "--until-empty").wait(END_S) == 0
    assert [q.result(job) for job in added] == [[0, 0], [1, 1], [2, 2]]


SHARED_POOLS = """
import pathlib, threading, time
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from cqueue import App

app, executor, pool = App(), ThreadPoolExecutor(1), ThreadPool(1)

def send():
    while not pathlib.Path("go").exists():
        time.sleep(0.01)
    time.sleep(4)  # longer than an exit takes
    pathlib.Path("sent").touch()

@app.task
def send_later():
    executor.submit(send)

@app.task(timeout_s=0.5, max_attempts=1, interrupt=False)
def hang():
    threading.Event().wait()

@app.task(max_attempts=1)
def in_pool():
    return pool.apply(int)
"""


def test_a_hung_handler_does_not_end_the_calls_that_a_finished_job_has_left(start, q, tmp_path) -> None:
    (tmp_path / "stock.py").write_text(SHARED_POOLS)
    worker = start("stock:app")
    q.result(q.enqueue(type="send_later"))
    hung = q.enqueue(type="hang", max_attempts=1)
    eventually(lambda: "worker_process_retires" in worker.log)
    (tmp_path / "go").touch()
    eventually(lambda: q.get(hung).status == "DEAD")
    assert (tmp_path / "sent").exists()


def test_a_call_in_a_preloaded_pool_fails_instead_of_waiting_for_ever(start, q, tmp_path) -> None:
    (tmp_path / "stock.py").write_text(SHARED_POOLS)
    job = q.enqueue(type="in_pool", max_attempts=1)
    assert start("stock:app", "--preload", "--until-empty").wait(END_S) == 0
    assert "--no-preload" in q.get(job).errors[0].error


INTERPRETERS = """
from concurrent import futures
from cqueue import App
import sums

app = App()

@app.task(max_attempts=1)
def double(number: int):
    with futures.InterpreterPoolExecutor(1) as pool:
        return pool.submit(sums.double, number).result()
"""


def test_a_pool_of_interpreters_imports_the_modules_of_the_application(start, q, tmp_path) -> None:
    (tmp_path / "stock.py").write_text(INTERPRETERS)
    (tmp_path / "sums.py").write_text("FACTOR = 2\ndef double(number): return FACTOR * number\n")
    job = q.enqueue({"number": 4}, type="double")
    assert start("stock:app", "--until-empty").wait(END_S) == 0
    assert q.result(job) == 8


def test_a_worker_ends_with_its_killed_reloader(start: Start, q: LocalQueue) -> None:
    """As when an IDE stops it."""
    reloader = start("shop:app", "--reload")
    q.result(q.enqueue(type="pid"))
    reloader.send_signal(signal.SIGKILL)
    reloader.wait_gone()


def test_it_reloads_in_order_and_survives_an_error(start: Start, q: LocalQueue, tmp_path: Path) -> None:
    """A running job ends with the old code."""
    worker = start("shop:app", "--reload")
    running = q.enqueue({"after": "go"}, type="version", queue="other")
    eventually(lambda: q.get(running).status == "IN_PROGRESS")
    (tmp_path / "shop.py").write_text(TASKS + "syntax error\n")
    eventually(lambda: "worker_stopping" in worker.log)
    (tmp_path / "go").touch()
    assert (q.result(running), q.get(running).attempt) == ("first", 1)

    eventually(lambda: worker.log.partition("SyntaxError")[2].count("\n") > 1)  # the reloader reports the failure
    (tmp_path / "shop.py").write_text(TASKS.replace("first", "second"))
    assert q.result(q.enqueue(type="version", queue="other")) == "second"
    worker.send_signal_to_group(signal.SIGINT)
    assert worker.wait(END_S) == 0
    worker.wait_gone()


def test_the_first_signal_during_a_reload_lets_running_jobs_finish(start: Start, q: LocalQueue, tmp_path: Path) -> None:
    """The signal with which the restart has begun does not count as the user's."""
    worker = start("shop:app", "--reload")
    running = q.enqueue({"after": "go"}, type="version", queue="other")
    eventually(lambda: q.get(running).status == "IN_PROGRESS")
    (tmp_path / "shop.py").write_text(TASKS + "\n")
    eventually(lambda: "worker_stopping" in worker.log)
    worker.send_signal_to_group(signal.SIGINT)
    (tmp_path / "go").touch()
    assert (worker.wait(END_S), q.get(running).result) == (0, "first")


def test_a_lifespan_that_does_not_close_holds_up_neither_a_replacement_nor_a_stop(start: Start, q: LocalQueue) -> None:
    """And a process that a task has forked dies of SIGTERM as usual."""
    q.enqueue_many([{"type": "pid"}] * 2)
    options = ("--cleanup", "0", "--concurrency", "1")
    assert start("shop:app", "--until-empty", "--max-jobs", "1", *options, CLOSE_S="600").wait(END_S) == 0
    assert len({job.result for job in q.iter_jobs(status="CONCLUDED")}) == 2

    worker = start("shop:app", *options, CLOSE_S="600")
    assert q.result(q.enqueue(type="terminated")) == -signal.SIGTERM
    worker.send_signal(signal.SIGTERM)
    assert (worker.wait(END_S), "lifespan_not_closed" in worker.log) == (0, True)


def test_jobs_that_wait_for_their_batch_lose_no_attempt_when_the_worker_is_killed(start: Start, q: LocalQueue) -> None:
    """They are ready again at once, so that the next worker can make a batch of them."""
    added = q.enqueue_many([{"type": "store", "payload": {"numbers": number}} for number in range(3)])
    later = q.enqueue(type="report")
    worker = start("shop:app", "--concurrency", "1", "--prefetch", "0")
    q.result(later)
    worker.stop(signal.SIGKILL)
    eventually(lambda: [(q.get(each).status, q.get(each).attempt) for each in added] == [("QUEUED", 0)] * 3)
