"""The messages of a connection that wait for the thread which drains it, and the sockets on which more arrive."""

import selectors
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any


class Inbox:
    """Calls that deliver messages. Either Celery's event loop makes them, or the caller of `deliver_next`."""

    def __init__(self) -> None:
        self._urgent: deque[Callable[[], None]] = deque()
        self._waiting: deque[Callable[[], None]] = deque()
        self._readers: dict[socket.socket, Callable[[], object]] = {}
        self._bell: tuple[socket.socket, socket.socket] | None = None
        """A pair of sockets that has one byte in it for each waiting message, as far as they fit."""
        self._hub: Any = None

    @property
    def is_empty(self) -> bool:
        """Whether no message waits."""
        return not (self._urgent or self._waiting)

    @property
    def has_event_loop(self) -> bool:
        """Whether the event loop of a worker delivers the messages."""
        return self._hub is not None

    def register(self, hub: Any) -> None:
        """Have the event loop of a worker deliver the messages."""
        self._hub = hub
        for source, read in self._readers.items():
            hub.add_reader(source, read)

    def watch(self, source: socket.socket, read: Callable[[], object]) -> None:
        """Call `read` whenever a socket is readable."""
        self._readers[source] = read
        if self._hub is not None:
            self._hub.add_reader(source, read)
        self.open_bell()

    def unwatch(self, source: socket.socket) -> None:
        """Undo `watch`."""
        del self._readers[source]
        if self._hub is not None:
            self._hub.remove(source)

    def open_bell(self) -> None:
        """Prepare for calls of `post`."""
        if self._bell is None:
            self._bell = socket.socketpair()
            for end in self._bell:
                end.setblocking(False)
            self.watch(self._bell[0], self.deliver_next)

    def post(self, deliver: Callable[[], None], *, is_urgent: bool = False) -> None:
        """Have a message delivered, from any thread. Commands are urgent, so that a revoke overtakes waiting tasks."""
        (self._urgent if is_urgent else self._waiting).append(deliver)
        self._ring()

    def deliver_commands(self) -> None:
        """Deliver all urgent messages now."""
        while self._urgent:
            self._urgent.popleft()()

    def _ring(self) -> None:
        if (bell := self._bell) is not None:
            with suppress(OSError):
                bell[1].send(b"!")

    def deliver_next(self) -> bool:
        """Deliver one message, so that a worker notices signals between two tasks. Returns whether there was one."""
        waiting = self._urgent or self._waiting
        if not waiting:
            with suppress(OSError):
                self._bell and self._bell[0].recv(4_096)
            if self._urgent:
                self._ring()
            return False
        waiting.popleft()()
        return True

    def read(self, wait_s: float) -> bool:
        """Wait until sockets are readable, and read them. Returns whether that has delivered a message."""
        with selectors.DefaultSelector() as selector:
            for source, read in self._readers.items():
                selector.register(source, selectors.EVENT_READ, read)
            ready = selector.select(wait_s)
        return any([key.data() for key, _ in ready])  # noqa: C419 - all sources are read

    def close(self) -> None:
        """Undo `open_bell`."""
        if self._bell is not None:
            bell, self._bell = self._bell, None
            self.unwatch(bell[0])
            for end in bell:
                end.close()
