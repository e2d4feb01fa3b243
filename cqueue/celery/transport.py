"""A connection of kombu: finds the cluster, and delivers the messages of its channels in the thread that asks for them.

An outage never breaks a connection, because Celery would then drop or cancel the tasks that it has.
"""

from __future__ import annotations

import math
import selectors
import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final

import celery
import kombu
from kombu.exceptions import OperationalError
from kombu.transport import TRANSPORT_ALIASES, virtual

import cqueue
from cqueue.celery.broker import Broker, Settings, is_in_task, settings_of
from cqueue.celery.channel import Channel
from cqueue.celery.transient import Transient
from cqueue.client.extras import LOWEST_VERSIONS, release_of
from cqueue.client.per_process import PerProcess
from cqueue.client.request import Request, nothing
from cqueue.errors import CqueueError, Refused

# For `broker_transport` without the `.pth` file: Celery also makes connections from the URL alone.
TRANSPORT_ALIASES.update(dict.fromkeys(("cqueue", "cqueues"), "cqueue.celery:Transport"))

REPLY_WAIT_S: Final = 1.0
"""The longest wait for a reply in one request."""
PROBE_S: Final = 1.0
"""How long a new connection looks for a node. kombu tries several times."""


@cache
def _shared(nodes: tuple[str, ...], settings: Settings) -> tuple[Broker, PerProcess[Transient]]:
    broker = Broker(nodes, settings)
    return broker, PerProcess(partial(Transient, broker))


class Transport(virtual.Transport):  # type: ignore[misc]
    """A connection of kombu to a cluster. Messages wait in it until the thread that drains it delivers them."""

    Channel = Channel
    can_parse_url = True
    driver_type = driver_name = "cqueue"
    connection_errors = (*virtual.Transport.connection_errors, ConnectionError)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "fanout", "topic"])
    )
    """Without `fanout`, Celery would switch off its control commands."""

    def __init__(self, client: Any, **options: Any) -> None:
        for library, lowest in ((celery, LOWEST_VERSIONS["Celery"]), (kombu, LOWEST_VERSIONS["kombu"])):
            if library.VERSION[:3] < release_of(lowest):
                found = library.__version__
                raise RuntimeError(f"cqueue needs {library.__name__} {lowest} or newer, but found {found}")
        super().__init__(client, **options)
        self.broker, self._transient = _shared(*settings_of(client))
        self._urgent: deque[Callable[[], None]] = deque()
        self._waiting: deque[Callable[[], None]] = deque()
        self._readers: dict[socket.socket, Callable[[], object]] = {}
        self._bell: tuple[socket.socket, socket.socket] | None = None
        """A pair of sockets that has one byte in it for each waiting message, as far as they fit."""
        self._hub: Any = None

    @property
    def transient(self) -> Transient:
        """The broadcasts and replies of this process."""
        return self._transient.get()

    def driver_version(self) -> str:
        """The version of cqueue."""
        return cqueue.__version__

    def as_uri(self, uri: str, *_: Any, **__: Any) -> str:
        """The URL, from which `settings_of` has removed the token."""
        return uri

    def establish_connection(self) -> Transport:
        """Check that a node answers, and accepts the token. A running task does not check, but waits when it sends."""
        try:
            if not is_in_task():
                self.broker.run(Request("GET", "/whoami", nothing, timeout_s=PROBE_S))
        except CqueueError as error:
            raise (OperationalError if isinstance(error, Refused) else ConnectionError)(error.detail) from error
        super().establish_connection()
        return self

    def close_connection(self, connection: Transport) -> None:
        """Close all channels."""
        super().close_connection(connection)
        if self._bell is not None:
            bell, self._bell = self._bell, None
            self.unwatch(bell[0])
            for end in bell:
                end.close()

    def register_with_event_loop(self, _connection: Transport, hub: Any) -> None:
        """Have the event loop of a worker deliver the messages, in place of `drain_events`."""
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
            self.watch(self._bell[0], self._deliver_next)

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

    def _deliver_next(self) -> bool:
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

    def drain_events(self, _connection: Transport, timeout: float | None = None) -> None:
        """Deliver one message. Raises `TimeoutError` if none arrives within `timeout` seconds."""
        until_s = time.monotonic() + (math.inf if timeout is None else timeout)
        while True:
            if self._deliver_next():
                return
            wait_s = min(max(until_s - time.monotonic(), 0.0), REPLY_WAIT_S)
            has_replies = any(channel.replies for channel in self.channels)
            if has_replies and self._deliver_reply(wait_s):
                return
            with selectors.DefaultSelector() as selector:
                for source, read in self._readers.items():
                    selector.register(source, selectors.EVENT_READ, read)
                ready = selector.select(0 if has_replies else wait_s)
            if any([key.data() for key, _ in ready]):  # noqa: C419 - all sources are read
                return
            if time.monotonic() >= until_s and not (self._urgent or self._waiting):
                raise TimeoutError

    def _deliver_reply(self, wait_s: float) -> bool:
        consumers = {each.queue: (channel, each) for channel in self.channels for each in channel.replies.values()}
        try:
            found = self.transient.take_reply(consumers, wait_s)
        except OperationalError as error:
            if isinstance(error.__cause__, Refused):
                raise
            return False  # The reply may still come after the outage.
        if found is not None:
            channel, subscription = consumers[found.queue]
            subscription.callback(channel.Message(found.message, channel=channel))
        return found is not None
