"""The private parts of Python's start and exit, for a worker that ends or restarts its process itself."""

from __future__ import annotations

import atexit
import subprocess
import sys
import threading
from collections.abc import Callable


def flags() -> list[str]:
    """The flags that start another interpreter like this one, as `multiprocessing` finds them."""
    return list(subprocess._args_from_interpreter_flags())  # type: ignore[attr-defined]


def call_first_at_exit(function: Callable[[], None]) -> None:
    """Call a function before Python waits for executors and threads. `atexit` would call it only afterwards."""
    threading._register_atexit(function)  # type: ignore[attr-defined]


def end_executors() -> None:
    """Call the functions of `call_first_at_exit`, and wait for the threads of all executors."""
    for function in reversed(threading._threading_atexits):  # type: ignore[attr-defined]
        function()


def abandon_executors() -> None:
    """Keep the exit from waiting for any open `ProcessPoolExecutor`: for its processes, or to send them further calls.

    The exit function of `multiprocessing` would wait for ever, because it first closes the executor's queue. Killing
    the processes instead would wake the handlers that wait for them.
    """
    if (executors := sys.modules.get("concurrent.futures.process")) is None:
        return
    children = sys.modules["multiprocessing.process"]._children
    for thread in threading.enumerate():
        if isinstance(thread, executors._ExecutorManagerThread):
            thread.call_queue.cancel_join_thread()
            children.difference_update(list(thread.processes.values()))


def run_exit_functions() -> None:
    """Run the functions of `atexit` now."""
    atexit._run_exitfuncs()
