"""What the imports of a program leave behind that a fork would break: threads, and idle HTTP connections.

`cqueue.worker.databases` deals with the connections of Django and SQLAlchemy.
"""

from __future__ import annotations

import gc
import re
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

_FORK_AWARE: Final = re.compile(r"cqueue|sentry|raven|otel|loguru|pymongo|ddtrace", re.IGNORECASE)
"""The names of the threads of libraries that keep working in a fork."""
_HTTP_CONNECTIONS: Final = {"http.client": "HTTPConnection", "httpcore": "HTTP11Connection"}
"""By module, the connections of requests, urllib3 and boto3, and of httpx. Their pools replace a closed connection."""


def lost_threads() -> list[str]:
    """The names of the threads that a forked process would lack."""
    others = set(threading.enumerate()) - {threading.current_thread(), threading.main_thread()}
    return sorted(thread.name for thread in others if not _FORK_AWARE.match(thread.name))


def find_http_connections() -> Callable[[], None]:
    """Return the function that closes them in a fork. Processes that share one would read each other's responses."""
    kinds = tuple(getattr(sys.modules.get(module), name, ()) for module, name in _HTTP_CONNECTIONS.items())
    found = [each for each in gc.get_objects() if issubclass(type(each), kinds)]

    def close() -> None:
        for connection in found:
            with suppress(OSError):
                connection.close()

    return close
