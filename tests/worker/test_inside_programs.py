"""A worker inside a larger program, which has signal handlers, threads and event loops of its own."""

from __future__ import annotations

import asyncio
import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from functools import partial, wraps
from typing import Any

import pytest

from cqueue import Context, Worker
from cqueue.client.models import Job
from cqueue.system.process_calls import status_of
from cqueue.testing import LocalQueue
from tests.harness.fixtures import StartCommand
from tests.harness.processes import environment
from tests.worker.running import eventually, running

END_S = 100
WAITING = """
import sys
from cqueue import Worker

worker = Worker(sys.argv[1], queues=["mails", "shard-2"])
worker.job()(print)
worker.run()
"""
WITHOUT_MAIN_THREAD = """
import sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from cqueue import Worker

worker = Worker(sys.argv[1])
worker.job()(lambda job, context: "done")

def run():
    try:
        while True:
            ThreadPoolExecutor(1).submit(time.sleep, 0.01).result()
    except RuntimeError:  # from now on, Python's executors refuse calls
        worker.run(until_empty=True)

threading.Thread(target=run).start()
"""
HANGING = """
import ctypes, subprocess, sys
from cqueue import Worker

address, how = sys.argv[1:]
processes = 1 if how == "one process" else 2
worker = Worker(address, processes=processes, timeout_s=2, interrupt=False, cleanup_s=0, grace_s=0)

@worker.job
def hang(job, context):
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    daemon = subprocess.Popen(["sleep", "600"], start_new_session=True, **quiet)
    orphan = subprocess.check_output("sleep 600 >/dev/null 2>&1 & echo $!", shell=True)
    stubborn = subprocess.Popen("trap '' TERM; sleep 600; true", shell=True, env={"PATH": "/usr/bin:/bin"}, **quiet)
    print(daemon.pid, int(orphan), stubborn.pid, flush=True)
    while how == "holding the GIL":
        ctypes.PyDLL(None).sleep(600)
    subprocess.run(["sleep", "600"], **quiet)
    print("the handler goes on", flush=True)

worker.run(until_empty=True)
"""


@pytest.mark.realtime
@pytest.mark.parametrize("how", ["one process", "forked", "holding the GIL"])
def test_the_programs_of_a_hung_handler_end_with_its_process(q: LocalQueue, how: str) -> None:
    """Also an orphan, and a program that ignores SIGTERM and has an environment of its own; but no daemon."""
    q.enqueue(max_attempts=1)
    program = [sys.executable, "-c", HANGING, q.address, how]
    done = subprocess.run(program, env=environment(), capture_output=True, text=True, timeout=END_S, check=False)
    assert "goes on" not in done.stdout
    daemon, *others = map(int, done.stdout.split())
    daemon_status = status_of(daemon)
    os.kill(daemon, signal.SIGKILL)
    assert daemon_status is not None
    assert not daemon_status.has_ended
    eventually(lambda: all((status := status_of(pid)) is None or status.has_ended for pid in others))


@pytest.mark.usefixtures("subprocesses")
def test_a_worker_refuses_a_process_that_gevent_has_patched(q: LocalQueue, wording) -> None:
    """It would hang there, and ignore SIGTERM."""
    program = [sys.executable, "-c", f"from gevent import monkey; monkey.patch_all()\n{WAITING}", q.address]
    done = subprocess.run(program, env=environment(), capture_output=True, text=True, timeout=END_S, check=False)
    assert done.returncode
    assert done.stderr.splitlines()[-1] == wording


def test_a_program_gets_its_signal_handlers_back(q: LocalQueue) -> None:
    """Also if another event loop has set them, which learns of signals by a file descriptor."""
    worker = Worker(q.address)
    worker.job()(lambda _job, _context: None)
    heard: list[int] = []
    loop = asyncio.new_event_loop()
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        signal.signal(signal.SIGINT, lambda number, _frame: heard.append(number))
        loop.add_signal_handler(signal.SIGTERM, lambda: (heard.append(signal.SIGTERM), loop.stop()))
        worker.run(until_empty=True)
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGTERM)
        loop.call_later(END_S, loop.stop)
        loop.run_forever()
    finally:
        loop.close()
        for number, handler in before.items():
            signal.signal(number, handler)
    assert heard == [signal.SIGINT, signal.SIGTERM]


def test_a_worker_runs_in_a_notebook(q: LocalQueue) -> None:
    """There, an event loop runs in the main thread."""
    worker = Worker(q.address)
    worker.job()(lambda _job, _context: "done")
    added = q.enqueue()

    async def cell() -> None:
        worker.run(until_empty=True)

    asyncio.run(cell())
    assert q.get(added.id).result == "done"


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("is_async", [False, True])
def test_a_process_that_a_handler_forks_can_be_terminated(q: LocalQueue, *, is_async: bool) -> None:
    """At any moment. It has the signal handlers of the program, not those by which the worker is stopped."""
    worker = Worker(q.address, concurrency=1)
    processes = multiprocessing.get_context("fork")

    def handler(_job: Job, _context: Context) -> list[int | None]:
        children = [processes.Process(target=signal.pause) for _ in range(10)]
        for child in children:
            child.start()
            child.terminate()
        for child in children:
            child.join(END_S)
        return [child.exitcode for child in children]

    async def awaited(job: Job, context: Context) -> list[int | None]:
        return handler(job, context)

    worker.job("forks")(awaited if is_async else handler)
    worker.job("next")(lambda _job, _context: "done")
    added = [q.enqueue(type=kind) for kind in ("forks", "next")]
    worker.run(until_empty=True)
    assert [q.get(job.id).result for job in added] == [[-signal.SIGTERM] * 10, "done"]


@pytest.mark.usefixtures("subprocesses")
def test_a_worker_goes_on_when_the_main_thread_has_ended(q: LocalQueue) -> None:
    """It still resolves the names of nodes."""
    added = q.enqueue()
    program = [sys.executable, "-c", WITHOUT_MAIN_THREAD, q.address.replace("127.0.0.1", "localhost")]
    done = subprocess.run(program, env=environment(), stderr=subprocess.PIPE, text=True, timeout=END_S, check=False)
    assert (q.get(added.id).result, done.stderr) == ("done", "")


def test_a_worker_says_where_it_waits(q: LocalQueue, start_command: StartCommand) -> None:
    """On one line, also if the program has not set up logging; and again if the name of a queue seems mistyped."""
    q.enqueue_many([{"queue": "shard-1"}, {"queue": "mail"}])
    worker = start_command([sys.executable, "-c", WAITING, q.address])
    eventually(lambda: "queue_without_jobs" in worker.log)
    assert worker.log.splitlines() == [
        f"worker_started queues=mails,shard-2 nodes=http://{q.address} concurrency=8 processes=1",
        "queue_without_jobs queue=mails similar=mail",
    ]
    assert worker.stop() == 0


def test_what_async_handlers_leave_behind_can_clean_up(q: LocalQueue) -> None:
    """As at the end of `asyncio.run`: tasks are cancelled, and generators closed."""
    cleaned: list[str] = []
    left: list[Any] = []

    async def flush_later() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            cleaned.append("task")

    async def rows() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            cleaned.append("generator")

    worker = Worker(q.address)

    @worker.job()
    async def handler(_job: Job, _context: Context) -> None:
        left.extend([asyncio.create_task(flush_later()), rows()])
        await anext(left[-1])

    q.enqueue()
    worker.run(until_empty=True)
    assert cleaned == ["task", "generator"]


@pytest.mark.parametrize("is_async", [False, True])
def test_an_exception_that_reaches_an_idle_thread_harms_no_job(q: LocalQueue, *, is_async: bool) -> None:
    """Such as that of a time limit which a program raises in the thread of a handler that has just ended."""
    worker = Worker(q.address, concurrency=1)

    async def awaited(_job: Job, _context: Context) -> int:
        return threading.get_ident()

    worker.job()(awaited if is_async else lambda _job, _context: threading.get_ident())
    with running(worker):
        for _ in range(10):
            added = q.enqueue(max_attempts=1)
            eventually(lambda added=added: q.get(added.id).status == "CONCLUDED")  # type: ignore[misc]
            thread = ctypes.c_ulong(q.get(added.id).result)
            assert ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(TimeoutError)) == 1


def test_a_function_that_cannot_take_a_job_and_a_context_is_refused(wording) -> None:
    """When it is declared, not when its first job has failed."""

    class Sender:
        def send(self, job: Job) -> None:
            """Lacks the context."""

    with pytest.raises(TypeError) as raised:
        Worker().job(Sender().send)  # type: ignore[type-var]
    assert str(raised.value) == wording
    with pytest.raises(TypeError, match="missing a required argument: 'database'"):
        Worker().job("a")(lambda _job, _context, database: database)  # type: ignore[misc,arg-type]


def test_a_function_whose_decorator_changes_its_arguments_is_no_mistake() -> None:
    """The signature that it shows is that of the function inside."""

    def with_database(function: Any) -> Any:
        return wraps(function)(lambda *arguments: function(*arguments, "database"))

    @with_database
    def save(_job: Job, _context: Context, database: str) -> str:
        return database

    for handler in (save, partial(save), print):
        Worker().job("a")(handler)
