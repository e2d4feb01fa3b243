"""Runs the writes of the journal in a thread, one at a time, so that the replica's loop does not wait for the disk."""

import os
import time
from collections.abc import Callable
from threading import Lock, Thread

Write = Callable[[], None]


class Writer:
    """Runs writes. This class itself runs them at once, for a log in memory and for commands without an event loop.

    took_s: how long the last write took.
    """

    took_s = 0.0

    def begin(self, write: Write) -> None:
        """Begin a write. The previous one must be done."""
        write()

    def on_idle(self) -> None:
        """Note that the event loop is about to wait."""

    def is_done(self, *, wait: bool = False) -> bool:  # noqa: ARG002 - for writers that take time
        """Whether the last write has ended; with `wait`, wait for that. Raises the exception of a failed write."""
        return True

    @property
    def busy_s(self) -> float:
        """For how long the present write has been running; 0 if none is."""
        return 0.0

    def close(self) -> None:
        """Wait for the present write, and ignore its failure."""


class ThreadWriter(Writer):
    """Runs writes in a thread.

    The thread is woken only when the event loop is about to wait, and through a pipe, because `os.write` releases the
    GIL. A thread that woke earlier would sleep again until it got the GIL, and then take turns with the loop.

    descriptor: becomes readable when a write has ended. The event loop polls it, and calls `on_readable`.
    _busy: held from the beginning of a write to its end.
    _writes: the write that the thread has not taken yet, if any. The thread ends when it is woken without a write.
    _is_due: whether the thread has yet to be woken for a write.
    """

    def __init__(self) -> None:
        self.descriptor, self._notifier = os.pipe()
        self._wake_ups, self._waker = os.pipe()
        self._writes: list[Write] = []
        self._is_due = False
        self._busy = Lock()
        self._begun_s = 0.0
        self._error: Exception | None = None
        self._thread = Thread(target=self._run, name="journal", daemon=True)
        self._thread.start()

    def begin(self, write: Write) -> None:
        """Pass a write to the thread, which starts with `on_idle`."""
        self._busy.acquire()
        self._begun_s = time.monotonic()
        self._writes.append(write)
        self._is_due = True

    def on_idle(self) -> None:
        """Wake the thread if a write waits for it."""
        if self._is_due:
            self._is_due = False
            os.write(self._waker, b".")

    def _run(self) -> None:
        while os.read(self._wake_ups, 1) and self._writes:
            try:
                self._writes.pop()()
            except Exception as error:  # noqa: BLE001 - `is_done` raises it in the event loop
                self._error = error
            self.took_s = time.monotonic() - self._begun_s
            self._busy.release()
            os.write(self._notifier, b".")

    def on_readable(self, _descriptor: int, _events: int) -> None:
        """Take the notifications that have woken the event loop."""
        os.read(self.descriptor, 64)

    def is_done(self, *, wait: bool = False) -> bool:
        """See `Writer`."""
        if wait:
            self.on_idle()
        if not self._busy.acquire(wait):
            return False
        self._busy.release()
        if self._error is not None:
            raise self._error
        return True

    @property
    def busy_s(self) -> float:
        """See `Writer`."""
        return time.monotonic() - self._begun_s if self._busy.locked() else 0.0

    def close(self) -> None:
        """End the thread after its present write."""
        self.on_idle()
        os.write(self._waker, b".")
        self._thread.join()
        for descriptor in (self.descriptor, self._notifier, self._wake_ups, self._waker):
            os.close(descriptor)
