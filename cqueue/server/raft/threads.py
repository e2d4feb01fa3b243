"""Starts threads from the event loop of a running node, which may be at the end of its memory.

`threading.Thread.start` waits until the new thread reports that it runs. If the thread's stack just fits, the thread
dies before that report, and the caller waits for ever.
"""

import weakref
from _thread import start_new_thread
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import Lock
from typing import Any


class Thread:
    """Calls `target` in a new thread. Nothing waits for that thread to begin, and it does not delay the process's end.

    _body: a weak reference to the callable of the thread, which Python frees however the thread ends.
    """

    def __init__(self, target: Callable[..., None], args: tuple[Any, ...] = ()) -> None:
        self._work: Callable[[], None] | None = partial(target, *args)
        self._lock = Lock()
        self._body: Callable[[], object] = lambda: None

    def start(self) -> None:
        """Start the thread. Without the memory for a thread, the work stays undone until `join`."""
        body = partial(self.join)
        self._body = weakref.ref(body)
        with suppress(RuntimeError):
            start_new_thread(body, ())

    def is_alive(self) -> bool:
        """Whether the work is not done, and the thread still exists."""
        return self._work is not None and self._body() is not None

    def join(self) -> None:
        """Wait for the work, or do it now if the thread has not begun it."""
        with self._lock:
            if self._work is not None:
                self._work()
                self._work = None
