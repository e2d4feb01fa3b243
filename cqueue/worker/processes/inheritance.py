"""What the imports of a program leave behind that a fork would break: threads, executors and HTTP connections.

`cqueue.worker.databases` deals with the connections of Django and SQLAlchemy.
"""

from __future__ import annotations

import gc
import re
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Final

_FORK_AWARE: Final = re.compile(r"cqueue|sentry|raven|otel|loguru|pymongo|ddtrace", re.IGNORECASE)
"""The names of the threads of libraries that keep working in a fork."""
_HTTP_CONNECTIONS: Final = {"http.client": "HTTPConnection", "httpcore": "HTTP11Connection"}
"""By module, the connections of requests, urllib3 and boto3, and of httpx. Their pools replace a closed connection."""


def lost_threads() -> list[str]:
    """The names of the threads that a forked process would lack. A fork replaces the idle threads of executors."""
    others = set(threading.enumerate()) - {threading.current_thread(), threading.main_thread()}
    modules = {ident: frame.f_globals.get("__name__") for ident, frame in sys._current_frames().items()}
    needed = [thread for thread in others if modules.get(thread.ident or 0) != ThreadPoolExecutor.__module__]
    return sorted(thread.name for thread in needed if not _FORK_AWARE.match(thread.name))


def prepare_for_forks() -> Callable[[], None]:
    """Return the function with which a fork renews the HTTP connections and the executors of this process.

    Otherwise the forks would read each other's responses and results, or wait for threads that they lack.
    """
    connections = [getattr(sys.modules.get(module), name, ()) for module, name in _HTTP_CONNECTIONS.items()]
    kinds: Any = (Executor, *connections)
    found = [each for each in gc.get_objects() if issubclass(type(each), kinds)]

    def renew() -> None:
        for each in found:
            if isinstance(each, Executor):
                _renew_executor(each)
            else:
                with suppress(OSError):
                    each.close()

    return renew


def _renew_executor(pool: Any) -> None:
    """Give an executor queues of its own, and let it start new workers. There is no public way to do that."""
    if isinstance(pool, ThreadPoolExecutor):
        vars(pool).update(_work_queue=SimpleQueue(), _threads=set(), _idle_semaphore=threading.Semaphore(0))
    elif type(pool).__module__ == "concurrent.futures.process" and not pool._shutdown_thread:
        settings = pool._max_workers, pool._mp_context, pool._initializer, pool._initargs
        pool.__init__(*settings, max_tasks_per_child=pool._max_tasks_per_child)
