"""The private parts of Python's start and exit, for a worker that ends or restarts its process itself."""

import atexit
import subprocess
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


def run_exit_functions() -> None:
    """Run the functions of `atexit` now."""
    atexit._run_exitfuncs()
