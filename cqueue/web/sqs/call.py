"""One call of an action, and what actions share: the caller, the replica, settings of queues, and batches."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, Self, TypeVar

from msgspec import Struct, field

from cqueue.core.operations import SetQueue
from cqueue.core.queries import GetQueue, Query
from cqueue.core.results import QueueState, Refusal
from cqueue.core.settings import QueueSettings
from cqueue.ipc import OPERATE, PEEK, QUERY, encode
from cqueue.web.auth.authenticator import Access
from cqueue.web.auth.principal import CallerOperation, principal_of
from cqueue.web.http import Environ
from cqueue.web.http.problems import Problem
from cqueue.web.http.response import Answer
from cqueue.web.replica.client import ReplicaClient, result_of
from cqueue.web.schemas import queues
from cqueue.web.schemas.parameters import QueryParameters, once
from cqueue.web.sqs import errors, queue_attributes
from cqueue.web.sqs.errors import SqsError
from cqueue.web.sqs.queue_attributes import FIFO, QueueUrls, name_in_url

T = TypeVar("T")

KEYS_REST_S: Final = 1.0
"""How long operations are sent without keys, once the cluster can remember no more."""

_KEY: Final = re.compile(r"[!-~]{1,200}").fullmatch
_LINEARIZABLE: Final = QueryParameters()
KNOWN_S: Final = 1.0
"""How long settings are cached."""
KNOWN_MAX: Final = 10_000
"""Queues in the cache. When it is full, it is cleared."""


class Service:
    """What the calls of this process share. keys_rest_until_s: on the monotonic clock; see `KEYS_REST_S`."""

    def __init__(self, replica: ReplicaClient, access: Access, proxies: tuple[str, ...]) -> None:
        self.replica = replica
        self.access = access
        self.queues = KnownQueues(replica)
        self.urls = QueueUrls(proxies)
        self.keys_rest_until_s = 0.0


class Call:
    """One call.

    answer: makes the response from a result. queue_name: the queue that the call is about, for the audit log; "": none,
    or it is not known yet.
    """

    __slots__ = ("answer", "environ", "queue_name", "service")

    def __init__(self, service: Service, environ: Environ, answer: Callable[[Struct | None], Answer]) -> None:
        self.service = service
        self.environ = environ
        self.answer = answer
        self.queue_name = ""

    def queue(self, url: str) -> KnownQueue:
        """The queue of a request, which exists, and which the caller may use; see `named`."""
        return self.service.queues.find(self.name(url))

    def name(self, url: str) -> str:
        """The name of the queue of a request, whether it exists or not; see `queue`."""
        name = self.queue_name = self.named(url)
        principal_of(self.environ).check_queue(name)
        if self.service.replica.router is not None:
            self.service.replica.router.check(self.environ, GetQueue(name))
        return name

    def named(self, url: str) -> str:
        """The name in a request, without a check. url: the parameter `QueueUrl`; "": the path of the request has it."""
        # Without the parameter it is that of the path. WSGI passes the decoded path as Latin-1.
        path = self.environ["PATH_INFO"].rpartition("/")[2].encode("latin-1")
        name = name_in_url(url) if url else path.decode("utf-8", "replace")
        if not name:
            raise errors.missing("QueueUrl")
        return name

    def operate(self, decode: Callable[[bytes], T | Refusal], operation: CallerOperation, key: str = "") -> T:
        """Run an operation and return its result. With a `key` it is applied once, however often it is sent."""
        if self.service.replica.router is not None:
            self.service.replica.router.check(self.environ, operation)
        principal = principal_of(self.environ)
        scoped = principal.scope_operation(operation)
        wanted = encode(once(key, scoped, principal.identity) if key else scoped)
        return result_of(decode, self.service.replica.link.ask(OPERATE, wanted))[0]

    def operate_once(self, decode: Callable[[bytes], T | Refusal], operation: CallerOperation) -> T:
        """Run an operation that SDKs may send several times, under the id that they give to all tries of one call."""
        key = self.environ.get("HTTP_AMZ_SDK_INVOCATION_ID") or self.environ.get("HTTP_AWS_SDK_INVOCATION_ID", "")
        if _KEY(key) and time.monotonic() >= self.service.keys_rest_until_s:
            try:
                return self.operate(decode, operation, key)
            except Problem as error:
                if error.code == "keys_full":
                    self.service.keys_rest_until_s = time.monotonic() + KEYS_REST_S
                elif error.code != "key_reused":
                    raise
        return self.operate(decode, operation)

    def query(self, decode: Callable[[bytes], T | Refusal], query: Query) -> T:
        """Run a query, limited to the caller's queues, and return its result."""
        return self.service.replica.query(self.environ, decode, query, _LINEARIZABLE)[0]

    def state(self, name: str) -> QueueState:
        """The settings and the counts of a queue."""
        state: QueueState = self.query(queues.decode_queue, GetQueue(name))
        return state

    def change_queue(self, name: str, **changes: Any) -> None:
        """Change settings of a queue, or create it."""
        self.operate(queues.decode_queue, SetQueue(name, **changes))
        self.service.queues.forget(name)


class KnownQueue(Struct, frozen=True):
    """A queue that exists.

    until_s: when to ask again, on the monotonic clock. message_bytes_max: of a body and its attributes.
    hashes_bodies: a message without a deduplication id gets the hash of its body. deduplicates_by_group: the ids of
    different message groups are independent.
    """

    name: str
    until_s: float
    lease_ms: int
    delay_ms: int
    wait_ms: int
    retention_ms: int
    message_bytes_max: int
    is_fifo: bool
    hashes_bodies: bool
    deduplicates_by_group: bool


class KnownQueues:
    """Caches settings of queues that sending and receiving messages depend on, for a second.

    An enqueue of cqueue creates a missing queue, and a dequeue from one finds nothing; SQS refuses both. Asking the
    replica each time would cost as much as sending the message. Changes by other processes may take effect a second
    late; SQS allows a minute.
    """

    def __init__(self, replica: ReplicaClient) -> None:
        self._replica = replica
        self._known: dict[str, KnownQueue] = {}

    def find(self, name: str) -> KnownQueue:
        """The queue with this name."""
        known = self._known.get(name)
        if known is not None and time.monotonic() < known.until_s:
            return known
        try:
            settings = self._ask(PEEK, name)
        except Problem as error:
            if error.code != "queue_not_found":
                raise
            # This node may not have applied the entry yet that created the queue.
            self.forget(name)
            settings = self._ask(QUERY, name)
        if len(self._known) >= KNOWN_MAX:
            self._known.clear()
        label = partial(queue_attributes.label_of, settings)
        known = self._known[name] = KnownQueue(
            name,
            time.monotonic() + KNOWN_S,
            settings.lease_ms,
            settings.delay_ms,
            settings.wait_ms,
            settings.expires_in_ms,
            message_bytes_max=int(label("MaximumMessageSize")),
            is_fifo=name.endswith(FIFO),
            hashes_bodies=label("ContentBasedDeduplication") == "true",
            deduplicates_by_group=label("DeduplicationScope") == "messageGroup",
        )
        return known

    def forget(self, name: str) -> None:
        """Ask again for a queue that was changed or deleted."""
        self._known.pop(name, None)

    def _ask(self, kind: int, name: str) -> QueueSettings:
        state: QueueState = result_of(queues.decode_queue, self._replica.link.ask(kind, encode(GetQueue(name))))[0]
        return state.settings


class Parameters(Struct, rename="pascal", omit_defaults=True):
    """Base class of the parameters of actions. Unknown ones are ignored, as newer SDKs may send them."""


class OfQueue(Parameters):
    """The parameters of actions on a queue."""

    queue_url: str = ""


class Result(Struct, rename="pascal", omit_defaults=True):
    """Base class of results."""


# -- batches -------------------------------------------------------------------------------------------
# Up to ten entries, each with an id by which the result refers to it. They succeed or fail separately.

ENTRIES_MAX: Final = 10
_ABSENT: Final = "\0"
_ID: Final = re.compile(r"[A-Za-z0-9_-]{1,80}").fullmatch


class Entry(Parameters):
    """Base class of the entries of requests."""

    id: str = _ABSENT


class _Done(Result):
    id: str


class _Failure(Result):
    id: str
    sender_fault: bool
    code: str
    message: str


class BatchResult(Result):
    """The outcomes of all entries."""

    successful: list[Any] = field(default_factory=list)
    failed: list[_Failure] = field(default_factory=list)

    @classmethod
    def of(cls, outcomes: Iterable[tuple[Entry, SqsError | None]]) -> Self:
        """The outcomes of entries that have no result but an error, or None."""
        result = cls()
        for entry, error in outcomes:
            if error is None:
                result.successful.append(_Done(entry.id))
            else:
                result.fail(entry, error)
        return result

    def fail(self, entry: Entry, error: SqsError) -> None:
        """Add the outcome of an entry that failed."""
        self.failed.append(_Failure(entry.id, error.is_sender, error.code, error.message))


def check_entries(action: str, entries: Sequence[Entry]) -> None:
    """Check the number and the ids of the entries. action: its name."""
    if not entries:
        what = f"There should be at least one {action}RequestEntry in the request."
        raise SqsError("EmptyBatchRequest", what)
    if len(entries) > ENTRIES_MAX:
        what = f"Maximum number of entries per request are {ENTRIES_MAX}. You have sent {len(entries)}."
        raise SqsError("TooManyEntriesInBatchRequest", what)
    seen: set[str] = set()
    for number, entry in enumerate(entries, 1):
        if entry.id == _ABSENT:
            raise errors.missing(f"{action}RequestEntry.{number}.Id")
        if not _ID(entry.id):
            what = (
                "A batch entry id can only contain alphanumeric characters, hyphens and underscores. "
                "It can be at most 80 letters long."
            )
            raise SqsError("InvalidBatchEntryId", what)
        if entry.id in seen:
            raise SqsError("BatchEntryIdsNotDistinct", f"Id {entry.id} repeated.")
        seen.add(entry.id)
