"""`python ways.py plain` and `python ways.py MODE ADDRESS`: ways to do work, called by a program and by a worker.

The first prints the outcome of each call as JSON. MODE: `threads` is a worker with one process, `processes` one with
two. Processes that handlers start import this file again, so that of packages is imported below.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import json
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from cqueue import Context, Job, Worker

LONG_S: Final = 300.0
WAYS: Final[dict[str, Callable[[], Any]]] = {}
MAIN_THREAD: Final = {"signal.setitimer"}
"""Ways that Python allows only there."""
PROCESSES: Final = {"os._exit", "os.kill", "os.abort"}
"""Ways that end the process."""


def way(name: str) -> Callable[[Callable[[], Any]], Callable[[], Any]]:
    """Add a way to do work."""
    return partial(WAYS.setdefault, name)


# -- processes -------------------------------------------------------------------------------------


def square(number: int) -> int:
    """Work for another process."""
    return number * number


def put_square(queue: Any) -> None:
    """The same, with a queue."""
    queue.put(square(queue.get()))


for method in ("fork", "spawn", "forkserver"):
    processes = multiprocessing.get_context(method)

    def in_process(processes: Any = processes) -> int:
        """Run a function in a process."""
        queue = processes.Queue()
        process = processes.Process(target=put_square, args=(queue,))
        queue.put(3)
        process.start()
        process.join()
        return int(queue.get()) + process.exitcode

    def in_pool(processes: Any = processes) -> list[int]:
        """Take the first result of a pool, which is then terminated."""
        with processes.Pool(2) as pool:
            assert next(pool.imap_unordered(time.sleep, [0, LONG_S])) is None
        with processes.Pool(2) as pool:
            return pool.map(square, range(4))

    def in_executor(processes: Any = processes) -> list[int]:
        """Run a function in the processes of an executor."""
        with concurrent.futures.ProcessPoolExecutor(2, mp_context=processes) as executor:
            return list(executor.map(square, range(4)))

    way(f"multiprocessing.Process, {method}")(in_process)
    way(f"multiprocessing.Pool, {method}")(in_pool)
    way(f"ProcessPoolExecutor, {method}")(in_executor)


@way("multiprocessing.Process, terminated")
def terminated() -> int | None:
    """End a process."""
    process = multiprocessing.get_context("fork").Process(target=time.sleep, args=(LONG_S,))
    process.start()
    process.terminate()
    process.join()
    return process.exitcode


@way("multiprocessing.Manager")
def manager() -> list[int]:
    """Share a list with another process."""
    with multiprocessing.get_context("fork").Manager() as shared:
        numbers = shared.list([1])
        numbers.append(2)
        return list(numbers)


@way("multiprocessing, a daemon left behind")
def daemon_process() -> str:
    """Leave a process for Python to end."""
    multiprocessing.get_context("fork").Process(target=time.sleep, args=(LONG_S,), daemon=True).start()
    return "left"


@way("os.fork, the child exits")
def fork_and_exit() -> int:
    """As daemons do."""
    child = os.fork()
    if not child:
        sys.exit(3)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


@way("subprocess")
def programs() -> list[Any]:
    """Run programs, and end one."""
    with subprocess.Popen(["sleep", str(LONG_S)]) as sleeping:
        sleeping.terminate()
    return [subprocess.check_output(["echo", "said"], text=True), os.system("exit 3"), sleeping.returncode]  # noqa: S605


# -- threads and event loops ------------------------------------------------------------------------


@way("ThreadPoolExecutor")
def thread_pool() -> list[int]:
    """Run a function in threads."""
    with concurrent.futures.ThreadPoolExecutor(2) as executor:
        return list(executor.map(square, range(4)))


@way("ThreadPoolExecutor, left open")
def open_thread_pool() -> int:
    """Python ends it."""
    return concurrent.futures.ThreadPoolExecutor(2).submit(square, 3).result()


@way("threading, a daemon left behind")
def daemon_thread() -> str:
    """Python does not wait for it."""
    threading.Thread(target=time.sleep, args=(LONG_S,), daemon=True).start()
    return "left"


@way("threading, a thread left behind")
def left_thread() -> str:
    """Python waits for it."""
    threading.Timer(0.2, square, (3,)).start()
    return "left"


@way("asyncio.run")
def event_loop() -> list[int | None]:
    """Run a loop with a task, a thread and a program."""

    async def program() -> int | None:
        return await (await asyncio.create_subprocess_exec("true")).wait()

    async def several() -> list[int | None]:
        return list(await asyncio.gather(asyncio.to_thread(square, 3), program()))

    return asyncio.run(several())


# -- signals and exits --------------------------------------------------------------------------------


@way("signal.setitimer")
def timer() -> str:
    """Interrupt a call."""

    def interrupt(number: int, _frame: object) -> None:
        raise TimeoutError(number)

    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, 0.1)
    try:
        time.sleep(LONG_S)
    except TimeoutError:
        return "interrupted"
    return "slept"


way("sys.exit")(partial(sys.exit, 3))
way("os._exit")(partial(os._exit, 3))
way("os.abort")(os.abort)


@way("os.kill")
def kill() -> None:
    """End this process, as the kernel does where memory is short."""
    os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(LONG_S)


# -- callers ------------------------------------------------------------------------------------------


def outcome_of(call: Callable[[], Any]) -> Any:
    """What a call in a process of its own returns or raises, or how it ends the process."""
    reader, writer = os.pipe()
    parent, child = os.getpid(), os.fork()
    if not child:
        os.setpgrp()
        try:
            outcome = call()
        except BaseException as error:  # noqa: BLE001 - it is the outcome
            if os.getppid() != parent:  # a child of the call
                os._exit(getattr(error, "code", 1))
            outcome = f"{type(error).__name__}: {error}"
        os.write(writer, json.dumps(outcome).encode())
        os._exit(0)
    os.close(writer)
    told = os.read(reader, 65_536)
    os.waitpid(child, 0)
    with suppress(ProcessLookupError):
        os.killpg(child, signal.SIGKILL)  # what the call has left
    return json.loads(told) if told else "the process ended"


def work(mode: str, address: str) -> None:
    """Run jobs whose type is the name of a way."""
    processes, concurrency = (1, 2) if mode == "threads" else (2, 1)
    worker = Worker(address, processes=processes, concurrency=concurrency, prefetch=0, grace_s=5)

    @worker.job
    def handle(job: Job, _context: Context) -> Any:
        return WAYS[job.type]()

    @worker.job("next")
    def following(_job: Job, _context: Context) -> str:
        return "ran"

    worker.run()


if __name__ == "__main__":
    from packages import PACKAGES

    WAYS |= PACKAGES  # type: ignore[misc] # not final here
    if sys.argv[1] == "plain":
        print(json.dumps({name: outcome_of(call) for name, call in WAYS.items()}))
    else:
        work(*sys.argv[1:])
