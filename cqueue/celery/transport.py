"""A connection of kombu: finds the cluster, and delivers the messages of its channels in the thread that asks for them.

An outage never breaks a connection, because Celery would then drop or cancel the tasks that it has.
"""

import math
import time
from functools import cache, partial
from typing import Any, Final

import celery
import kombu
from celery.app import utils
from kombu.exceptions import OperationalError
from kombu.transport import TRANSPORT_ALIASES, virtual

import cqueue
from cqueue.celery.broker import Broker, is_in_task
from cqueue.celery.channel import Channel
from cqueue.celery.groups import sending_together
from cqueue.celery.inbox import Inbox
from cqueue.celery.settings import Settings, settings_of
from cqueue.celery.transient import Transient
from cqueue.client.extras import LOWEST_VERSIONS, release_of
from cqueue.client.requests.request import Request, nothing
from cqueue.client.transport.per_process import PerProcess
from cqueue.errors import CqueueError, Refused
from cqueue.patches.celery import wrap_group_sends
from cqueue.patches.celery_reports import hide_tokens

# For `broker_transport` without the `.pth` file: Celery also makes connections from the URL alone.
TRANSPORT_ALIASES.update(dict.fromkeys(("cqueue", "cqueues"), "cqueue.celery:Transport"))
hide_tokens(utils)
wrap_group_sends(sending_together)

REPLY_WAIT_S: Final = 1.0
"""The longest wait for a reply in one request."""
PROBE_S: Final = 1.0
"""How long a new connection looks for a node. kombu tries several times."""


@cache
def _shared(nodes: tuple[str, ...], settings: Settings) -> tuple[Broker, PerProcess[Transient]]:
    broker = Broker(nodes, settings)
    return broker, PerProcess(partial(Transient, broker))


class Transport(virtual.Transport):  # type: ignore[misc]
    """A connection of kombu to a cluster. Messages wait in its inbox until the thread that drains it delivers them."""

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
        self.inbox = Inbox()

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
        self.inbox.close()

    def register_with_event_loop(self, _connection: Transport, hub: Any) -> None:
        """Have the event loop of a worker deliver the messages, in place of `drain_events`."""
        self.inbox.register(hub)
        self._note_draining(is_on=True)

    def drain_events(self, _connection: Transport, timeout: float | None = None) -> None:
        """Deliver one message. Raises `TimeoutError` if none arrives within `timeout` seconds."""
        if self.inbox.deliver_next():
            return
        self._note_draining(is_on=True)
        try:
            self._wait_and_deliver(time.monotonic() + (math.inf if timeout is None else timeout))
        finally:
            self._note_draining(is_on=False)

    def _note_draining(self, *, is_on: bool) -> None:
        for channel in self.channels:
            channel.note_draining(is_on=is_on)

    def _wait_and_deliver(self, until_s: float) -> None:
        while True:
            if self.inbox.deliver_next():
                return
            wait_s = min(max(until_s - time.monotonic(), 0.0), REPLY_WAIT_S)
            has_replies = any(channel.replies for channel in self.channels)
            if has_replies and self._deliver_reply(wait_s):
                return
            if self.inbox.read(0 if has_replies else wait_s):
                return
            if time.monotonic() >= until_s and self.inbox.is_empty:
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
