"""What all SQS actions share: the context of a request, a cache of queue settings, and the handling of batches."""

import re
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, Self

from msgspec import Struct, field

from cqueue.server.core.types.operations import PerJob, SetQueue
from cqueue.server.core.types.queries import GetQueue, Query
from cqueue.server.core.types.results import QueueState, Refusal
from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.node.ipc import OPERATE, PEEK, QUERY, SETTLE, encode
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.principal import CallerOperation, principal_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient, result_of
from cqueue.server.web.schemas import queues
from cqueue.server.web.schemas.parameters import QueryParameters, once
from cqueue.server.web.sqs import errors, queue_attributes
from cqueue.server.web.sqs.errors import SqsError
from cqueue.server.web.sqs.queue_attributes import FIFO, QueueUrls, name_in_url

KEYS_REST_S: Final = 1.0
"""How long operations are sent without idempotency keys after the cluster has run out of capacity for keys."""

_KEY: Final = re.compile(r"[!-~]{1,200}").fullmatch
_LINEARIZABLE: Final = QueryParameters()
KNOWN_S: Final = 1.0
"""How long the settings of a queue are cached, in seconds."""
KNOWN_MAX: Final = 10_000
"""Queues in the cache. When it is full, it is cleared."""


class Service:
    """The state that all SQS requests of this process share.

    Until `keys_rest_until_s`, on the monotonic clock, operations are sent without idempotency keys.
    """

    def __init__(self, replica: ReplicaClient, access: Access, proxies: tuple[str, ...]) -> None:
        self.replica = replica
        self.access = access
        self.queues = KnownQueues(replica)
        self.urls = QueueUrls(proxies)
        self.keys_rest_until_s = 0.0


class Call:
    """The context of one SQS request, with methods that find its queue and reach the replica.

    answer: makes the HTTP response from the action's result.
    queue_name: the queue of the request, for the audit log; "" if it has none, or the queue is not known yet.
    """

    __slots__ = ("answer", "environ", "queue_name", "service")

    def __init__(self, service: Service, environ: Environ, answer: Callable[[Struct | None], Answer]) -> None:
        self.service = service
        self.environ = environ
        self.answer = answer
        self.queue_name = ""

    def queue(self, url: str) -> KnownQueue:
        """Return the cached settings of the queue at `url`. Raises if it is missing or the caller may not use it."""
        return self.service.queues.find(self.name(url))

    def name(self, url: str) -> str:
        """Return the name of the queue at `url`, which need not exist, after checking that the caller may use it."""
        name = self.queue_name = self.named(url)
        principal_of(self.environ).check_queue(name)
        if self.service.replica.router is not None:
            self.service.replica.router.check(self.environ, GetQueue(name))
        return name

    def named(self, url: str) -> str:
        """Return the queue name in `url`, or in the request's path if `url` is empty. Permissions are not checked."""
        # Without the parameter it is that of the path. WSGI passes the decoded path as Latin-1.
        path = self.environ["PATH_INFO"].rpartition("/")[2].encode("latin-1")
        name = name_in_url(url) if url else path.decode("utf-8", "replace")
        if not name:
            raise errors.missing("QueueUrl")
        return name

    def operate[T](self, decode: Callable[[bytes], T | Refusal], operation: CallerOperation, key: str = "") -> T:
        """Run an operation and return its result. With a `key` it is applied once, however often it is sent."""
        if self.service.replica.router is not None:
            self.service.replica.router.check(self.environ, operation)
        principal = principal_of(self.environ)
        scoped = principal.scope_operation(operation)
        wanted = encode(once(key, scoped, principal.identity) if key else scoped)
        kind = SETTLE if isinstance(operation, PerJob) else OPERATE  # No action of SQS responds with the changed job.
        return result_of(decode, self.service.replica.link.ask(kind, wanted))[0]

    def operate_once[T](self, decode: Callable[[bytes], T | Refusal], operation: CallerOperation) -> T:
        """Run an operation with the AWS SDK's invocation id as its idempotency key, so that retries apply it once."""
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

    def query[T](self, decode: Callable[[bytes], T | Refusal], query: Query) -> T:
        """Run a query, limited to the caller's queues, and return its result. Jobs may lack their large values."""
        return self.service.replica.query(self.environ, decode, query, _LINEARIZABLE, pins={})[0]

    def state(self, name: str) -> QueueState:
        """The settings and the counts of a queue."""
        state: QueueState = self.query(queues.decode_queue, GetQueue(name))
        return state

    def change_queue(self, name: str, *, must_exist: bool = True, **changes: Any) -> None:
        """Change settings of a queue. With `must_exist`, a queue that was deleted meanwhile is not created again."""
        operation = SetQueue(name, must_exist=must_exist, set_to_default=queues.defaults_among(changes), **changes)
        self.operate(queues.decode_queue, operation)
        self.service.queues.forget(name)


class KnownQueue(Struct, frozen=True):
    """The cached settings of an existing queue.

    until_s: when this cache entry expires, on the monotonic clock.
    message_bytes_max: the size limit of a body together with its attributes.
    hashes_bodies: whether a message without a deduplication id gets the hash of its body as that id.
    deduplicates_by_group: whether deduplication ids apply only within a message group.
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
        """Return the settings of a queue, from the cache or the replica. Raises `Problem` if it does not exist."""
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
            name=name,
            until_s=time.monotonic() + KNOWN_S,
            lease_ms=settings.lease_ms,
            delay_ms=settings.delay_ms,
            wait_ms=settings.wait_ms,
            retention_ms=settings.expires_in_ms,
            message_bytes_max=int(label("MaximumMessageSize")),
            is_fifo=name.endswith(FIFO),
            hashes_bodies=label("ContentBasedDeduplication") == "true",
            deduplicates_by_group=label("DeduplicationScope") == "messageGroup",
        )
        return known

    def forget(self, name: str) -> None:
        """Remove a changed or deleted queue from the cache."""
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
    """Base class of the entries of batch requests."""

    id: str = _ABSENT


class _Done(Result):
    id: str


class _Failure(Result):
    id: str
    sender_fault: bool
    code: str
    message: str


class BatchResult(Result):
    """The result of a batch request: the entries that succeeded, and those that failed."""

    successful: list[Any] = field(default_factory=list)
    failed: list[_Failure] = field(default_factory=list)

    @classmethod
    def of(cls, outcomes: Iterable[tuple[Entry, SqsError | None]]) -> Self:
        """Build the result from pairs of (entry, error), in which an error of None means that the entry succeeded."""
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
    """Check the number and the ids of a batch's entries. `action` is the name of the SQS action, for errors."""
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
