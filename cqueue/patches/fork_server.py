"""Says which thread has started which process of the fork server of `multiprocessing`, the default on Linux.

All these processes are children of the server, so the system cannot tell.
"""

import threading
from functools import cache
from importlib import import_module
from typing import Any, Final

_REMEMBERED_MAX: Final = 10_000

starting_threads: Final[dict[int, int]] = {}
"""For the id of each recent process, the native id of the thread that has started it."""


@cache
def record_starting_threads() -> None:
    """Fill `starting_threads` from now on. `multiprocessing` has no hook for that. For Unix only."""
    kind = import_module("multiprocessing.context").ForkServerProcess
    start, recording = kind.start, threading.Lock()

    def start_and_record(process: Any) -> None:
        start(process)
        with recording:
            starting_threads[process.pid] = threading.get_native_id()
            if len(starting_threads) > _REMEMBERED_MAX:
                del starting_threads[next(iter(starting_threads))]

    kind.start = start_and_record
