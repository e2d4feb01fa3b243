"""Broadcasts and replies: Celery's control commands with their replies, its events, and the results of `rpc://`.

They are jobs that expire, in two queues whose names end in `.transient`, so that `GET /status` leaves them alone.

- A job of broadcasts has the name of an exchange as its type, and a list of messages as its payload. No consumer takes
  it. Each process that subscribes learns of the job from `GET /events`, and reads it.
- A reply has the name of Celery's queue for it as its type. The process that waits for the reply dequeues it.
"""

import atexit
import os
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from kombu.exceptions import OperationalError
from kombu.utils.json import loads
from msgspec import Raw

from cqueue import logs
from cqueue.celery import messages
from cqueue.celery.broker import Broker, inherited_tags
from cqueue.celery.messages import Message
from cqueue.client.job_fields import OWNER_LABEL, JobOptions
from cqueue.client.requests import jobs
from cqueue.client.transport.streams import EventFilter
from cqueue.errors import CqueueError, Refused
from cqueue.worker.engine.courier import REPORT_BYTES_MAX
from cqueue.worker.engine.lease_keeper import JOBS_MAX, PAUSE_S

log = logs.of(__package__)

KEPT_S: Final = 60
"""How long a broadcast can be read, and how long the reply to a command waits."""
RESULT_S: Final = 86_400
"""How long a result of `rpc://` waits. It is Celery's default for `result_expires`."""
EVENTS_MAX: Final = 10_000
"""How many events of an exchange wait to be sent. Beyond that, the oldest are dropped."""
EVENTS_EVERY_S: Final = 0.1
"""The pause between two jobs of events, so that a busy worker sends many events in one job."""
REVOKES_MAX: Final = 10
REVOKES_S: Final = 10
"""A task names the last `REVOKES_MAX` revokes of its process, until none was sent for this long."""
AT_ONCE_S: Final = 0.001
_RETENTION_S_DEFAULT: Final = 604_800

Subscriber = Callable[[Message], None]


class Reply(NamedTuple):
    """A reply, with the name that its queue has in Celery."""

    queue: str
    message: Message


class Transient:
    """The broadcasts and replies of one process.

    replies: those that were dequeued and not read yet, by the name of their queue in Celery.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker, self._pid = broker, os.getpid()
        self._broadcasts = f"{broker.base_prefix}celery-broadcasts.transient"
        self._replies = f"{broker.base_prefix}celery-replies.transient"
        self.replies: dict[str, deque[Message]] = {}
        self._subscribers: dict[str, list[Subscriber]] = {}
        self._events: defaultdict[str, deque[str]] = defaultdict(lambda: deque(maxlen=EVENTS_MAX))
        self._has_events, self._sending, self._subscribing = threading.Event(), threading.Lock(), threading.Lock()
        self._sender: threading.Thread | None = None
        self._revokes: deque[int] = deque(maxlen=REVOKES_MAX)
        self._revoked_s = 0.0
        self._passed: deque[tuple[int, datetime | None]] = deque(maxlen=10 * REVOKES_MAX)
        """The jobs that were read, with their times: after a restart, a node without a disk uses the same ids again."""
        self._passing = threading.Lock()

    # -- broadcasts ----------------------------------------------------------------------------------

    def broadcast(self, exchange: str, *payloads: str) -> int:
        """Send messages to all processes that have subscribed to an exchange. Returns the id of their job."""
        payload = Raw(f"[{','.join(payloads)}]")
        request = jobs.enqueue(payload, queue=self._broadcasts, type=exchange, expires_in_seconds=AT_ONCE_S)
        return self._broker.call(request).id

    def note_revoke(self, job_id: int) -> None:
        """Remember a broadcast that the next tasks of this process must not overtake."""
        self._revokes.append(job_id)
        self._revoked_s = time.monotonic()

    @property
    def recent_revokes(self) -> list[int]:
        """The broadcasts that a worker has to `pass_on` before a task that is sent now."""
        if self._revokes and time.monotonic() > self._revoked_s + REVOKES_S:
            self._revokes.clear()
        return [*self._revokes]

    def broadcast_soon(self, exchange: str, payload: str) -> None:
        """Have a thread send an event, because a worker must not wait for that. During an outage, events are lost."""
        self._events[exchange].append(payload)
        self._has_events.set()
        if self._sender is None:
            self._sender = threading.Thread(target=self._keep_sending, name="cqueue-events", daemon=True)
            self._sender.start()
            atexit.register(self._send_events)

    def _keep_sending(self) -> None:
        while self._has_events.wait():
            self._has_events.clear()
            self._send_events()
            time.sleep(EVENTS_EVERY_S)

    def _send_events(self) -> None:
        if os.getpid() != self._pid:  # A fork has inherited the exit function.
            return
        with self._sending, suppress(OperationalError):
            for exchange, waiting in list(self._events.items()):
                while waiting:
                    payloads = [waiting.popleft()]
                    room_bytes = REPORT_BYTES_MAX - len(payloads[0])
                    while waiting and (room_bytes := room_bytes - len(waiting[0])) > 0:
                        payloads.append(waiting.popleft())
                    self.broadcast(exchange, *payloads)

    def subscribe(self, exchange: str, subscriber: Subscriber) -> None:
        """Have a thread call `subscriber` with each message that is broadcast from now on. Raises a `CqueueError`."""
        with self._subscribing:
            if exchange not in self._subscribers:
                wanted: EventFilter = {"queue": self._broadcasts, "type": exchange, "status": "QUEUED"}
                wanted["after"] = self._broker.place_now(wanted)
                self.shorten_retention(self._broadcasts, self._replies)
                self._subscribers[exchange] = []
                threading.Thread(
                    target=self._follow, args=(exchange, wanted), name="cqueue-follow", daemon=True
                ).start()
            self._subscribers[exchange].append(subscriber)

    def unsubscribe(self, exchange: str, subscriber: Subscriber) -> None:
        """Stop calling a subscriber."""
        self._subscribers[exchange].remove(subscriber)

    def _follow(self, exchange: str, wanted: EventFilter) -> None:
        started, since, seen = datetime.now(UTC), None, None
        while True:
            try:
                for event in self._broker.events(**wanted):
                    if event.event == "enqueue" and self._subscribers[exchange] and (since is None or event.at > since):
                        self.pass_on(event.id, event.at)
                    wanted["after"], seen = event.place, event.at
            except CqueueError as error:
                if error.code == "events_gone":  # The nodes have restarted. Read all that they have, but nothing twice.
                    wanted["after"], since = "0.0", seen or since or started
                elif isinstance(error, Refused):
                    log.warning("broadcasts_refused", exchange=exchange, why=error.detail)
                    time.sleep(10 * PAUSE_S)
                time.sleep(PAUSE_S)

    def pass_on(self, job_id: int, at: datetime | None = None) -> None:
        """Read a job of broadcasts, and call the subscribers, unless that was done. Raises while no node answers."""
        with self._passing:
            if any(job_id == each and at in {None, each_at} for each, each_at in reversed(self._passed)):
                return
            with suppress(Refused, *messages.MALFORMED):  # The job may be gone already, or not come from Celery.
                job = self._broker.get(job_id)
                at = job.created_at
                for subscriber in [*self._subscribers.get(job.type, ())] if job.queue == self._broadcasts else ():
                    for message in loads(job.payload_json):
                        subscriber(messages.message_of(message))
            self._passed.append((job_id, at))

    def shorten_retention(self, *queues: str) -> None:
        """Have the node delete finished jobs soon, unless an operator has chosen how long they are kept."""
        for queue in queues:
            with suppress(Refused):
                if self._broker.get_queue(queue).settings.retention_seconds != _RETENTION_S_DEFAULT:
                    continue
            try:
                self._broker.configure_queue(queue, retention_seconds=KEPT_S, labels={OWNER_LABEL: "Celery"})
            except Refused:
                log.warning(
                    "retention_not_set", queue=queue, run=f"cqueue configure {queue} retention_seconds={KEPT_S}"
                )

    # -- replies -------------------------------------------------------------------------------------

    def reply(self, queue: str, message: Message, expires_s: int) -> None:
        """Send a reply to the process that reads the queue that Celery calls `queue`."""
        payload = Raw(messages.payload_of(message))
        options: JobOptions = {"queue": self._replies, "type": queue, "expires_in_seconds": expires_s}
        if tags := inherited_tags():
            options["tags"] = tags
        self._broker.call(jobs.enqueue(payload, **options))

    def take_reply(self, queues: Collection[str], wait_s: float) -> Reply | None:
        """Return the oldest reply in one of these queues, or None if none arrives in time."""
        if not any(map(self.replies.get, queues)):
            found = self._broker.call(jobs.dequeue_many(JOBS_MAX, queue=self._replies, types=[*queues], wait=wait_s))
            for job in found:
                self.replies.setdefault(job.type, deque()).append(messages.message_of(job.payload_json))
            if found:
                self._broker.call(jobs.conclude_many(found))
        for queue in queues:
            if waiting := self.replies.pop(queue, None):
                message = waiting.popleft()
                if waiting:
                    self.replies[queue] = waiting
                return Reply(queue, message)
        return None

    def put_back(self, reply: Reply) -> None:
        """Let a reply be taken again, as `rpc://` asks for when it has only looked at the state of a task."""
        self.replies.setdefault(reply.queue, deque()).appendleft(reply.message)
