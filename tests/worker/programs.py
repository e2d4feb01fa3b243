"""`python -m tests.worker.programs NAME ADDRESS`: workers as separate processes, which tests signal and kill.

They print one line for each event. The tests check these lines.
"""

from __future__ import annotations

import asyncio
import atexit
import fcntl
import logging
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cqueue import Context, Dead, Worker
from cqueue.client.models import Job
from cqueue.worker.processes import this_process as ending_process
from tests.harness.patches import patch

LONG_S: Final = 600.0


def tell(*words: object) -> None:
    """Print one line in a single write."""
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def stubborn(address: str) -> Worker:
    """No grace period; the thread ignores the request to stop."""
    worker = Worker(address, concurrency=1, prefetch=0, grace_s=0)

    @worker.job("sync")
    def sync(job: Job, context: Context) -> None:
        tell("begun", job.id)
        context.cancelled.wait(LONG_S)
        tell("told", context.reason)

    @worker.job("deaf")
    def deaf(job: Job, _context: Context) -> None:
        tell("begun", job.id)
        time.sleep(LONG_S)  # ends only with the process

    @worker.job("async")
    async def awaited(job: Job, context: Context) -> None:
        tell("begun", job.id)
        try:
            await asyncio.Event().wait()
        finally:
            tell("told", context.reason)

    return worker


def several(address: str) -> Worker:
    """Two processes."""
    worker = Worker(address, concurrency=1, prefetch=0, processes=2, lease_seconds=1)

    @worker.job("who")
    def who(_job: Job, _context: Context) -> int:
        return os.getpid()

    @worker.job("crash")
    def crash(job: Job, _context: Context) -> str:
        if job.attempt == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        return "survived"

    @worker.job("alarm")
    def alarm(_job: Job, _context: Context) -> str:
        def interrupt(number: int, _frame: object) -> None:
            raise TimeoutError(number)

        signal.signal(signal.SIGALRM, interrupt)
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            while True:  # a signal that arrives just before a sleep, or in another thread, does not end that sleep
                time.sleep(0.05)
        except TimeoutError:
            return "interrupted"

    @worker.job("deaf")
    def deaf(job: Job, _context: Context) -> None:
        tell("begun", job.id)
        time.sleep(LONG_S)

    return worker


def steps(address: str) -> Worker:
    """Two processes. The first step ends when the worker stops."""
    worker = Worker(address, processes=2, grace_s=0)

    def until_stopped(job: Job, context: Context) -> str:
        tell("begun", job.id)
        context.cancelled.wait(LONG_S)
        return str(context.reason)

    @worker.job("sync")
    def sync(job: Job, context: Context) -> str:
        result = context.step("work", until_stopped, job, context)
        context.sleep("night", 3600)
        return result

    @worker.job("async")
    async def awaited(job: Job, context: Context) -> str:
        result = await context.step_async("work", until_stopped, job, context)
        await context.sleep_async("night", 3600)
        return result

    return worker


def exits(address: str, processes: int = 1) -> Worker:
    """Leaves a thread that does not end, and functions to call when the process exits."""
    patch(ending_process, EXIT_S=0.1)  # less than the functions take
    worker = Worker(address, processes=processes, concurrency=1, grace_s=0, cleanup_s=0)
    atexit.register(tell, "program exits")

    def flush() -> None:
        tell("handler exits")
        time.sleep(0.3)
        tell("data sent")

    @worker.job()
    def handler(_job: Job, _context: Context) -> None:
        atexit.register(flush)
        threading.Thread(target=time.sleep, args=(LONG_S,)).start()

    return worker


def blocked(address: str) -> Worker:
    """Two processes. A coroutine blocks the event loop in its first attempt."""
    worker = Worker(address, concurrency=2, prefetch=0, processes=2, timeout_s=1, grace_s=0)

    @worker.job("beside")
    async def beside(_job: Job, _context: Context) -> str:
        return await asyncio.sleep(0.5, "done")

    @worker.job("blocks")
    async def blocks(job: Job, _context: Context) -> str:
        if job.attempt == 1:
            time.sleep(LONG_S)  # noqa: ASYNC251 - a mistake
        return "done"

    return worker


def handle(job: Job, context: Context) -> int:
    """The handler of the worker `forked`, which acts by the type of its job."""
    folder = Path(os.environ["FOLDER"])
    (folder / f"{job.id}-{job.attempt}").write_text(str(os.getpid()))
    if job.type == "crashes":
        os.kill(os.getpid(), signal.SIGKILL)
    if job.type == "starts":
        subprocess.Popen(["sh", "-c", f"echo $$ > {folder}/program; exec sleep {LONG_S}"])
    if job.type == "forks":
        if pid := os.fork():
            (folder / "program").write_text(str(pid))
        time.sleep(LONG_S)
    if job.type == "blocked":
        time.sleep(LONG_S)
    while job.type in {"waits", "starts"} and not (folder / "go").exists():
        time.sleep(0.02)
        if job.type == "starts":
            context.check()
    return os.getpid()


def forked(address: str) -> Worker:
    """One forked process. Each attempt writes its process id to a file in the folder that the variable FOLDER names."""
    folder, grace_s = Path(os.environ["FOLDER"]), float(os.environ.get("GRACE_S", LONG_S))
    worker = Worker(
        address, fork=True, interrupt="always", grace_s=grace_s, cleanup_s=0.5, heartbeat_file=folder / "alive"
    )

    @worker.lifespan
    def locked() -> Iterator[None]:
        with (folder / "lock").open("w") as file:
            if "EXCLUSIVE" in os.environ:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield

    worker.job(handle)

    @worker.job("awaits")
    async def awaits(job: Job, context: Context) -> int:
        return await asyncio.to_thread(handle, replace(job, type="waits"), context)

    @worker.job("blocks_loop", timeout_s=1)
    async def blocks_loop(job: Job, context: Context) -> int:
        return handle(replace(job, type="waits"), context)

    return worker


def refused(address: str) -> Worker:
    """Two processes whose requests every node refuses."""
    worker = Worker(address, processes=2, queues=["/"])

    @worker.job()
    def never(_job: Job, _context: Context) -> None:
        raise Dead

    return worker


WORKERS: Final[dict[str, Callable[[str], Worker]]] = {
    "stubborn": stubborn,
    "several": several,
    "steps": steps,
    "exits": exits,
    "exits-2": partial(exits, processes=2),
    "blocked": blocked,
    "forked": forked,
    "refused": refused,
}

if __name__ == "__main__":
    logging.basicConfig(level="INFO")
    WORKERS[sys.argv[1]](sys.argv[2]).run()
