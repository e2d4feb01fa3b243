"""Gives route handlers access to this node's replica, the process with the queue's state, and counts HTTP requests."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Final

import gevent
import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import replace

from cqueue.errors import CqueueError
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import Dequeue, Held, Idempotent, Release
from cqueue.server.core.types.queries import ListJobs, ListQueues, Query
from cqueue.server.core.types.results import Page, QueueState, Refusal
from cqueue.server.node import metrics
from cqueue.server.node.ipc import (
    AWAIT,
    BY_REFERENCE,
    OPERATE,
    PEEK,
    QUERY,
    REPORT,
    RESULT,
    SETTLE,
    WAIT,
    decode_wait_ms,
    encode,
)
from cqueue.server.node.metrics import OTHER, Histogram, Tally
from cqueue.server.web.auth.principal import PRINCIPAL, CallerOperation, Principal, principal_of
from cqueue.server.web.clusters.forwarder import HANDED
from cqueue.server.web.clusters.links import FORWARDED, REPEATED
from cqueue.server.web.clusters.router import Router
from cqueue.server.web.http import Environ, request_body
from cqueue.server.web.http.connection import ClientConnection, client_of
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.replica.link import Ask, Handling, ReplicaLink, ReplicaReply
from cqueue.server.web.replica.references import Pins, take_pin
from cqueue.server.web.schemas import dequeue, job, parameters, queues
from cqueue.server.web.schemas.parameters import KEY, QueryParameters

Lease = tuple[int, int]
"""The id and the lease token of a job."""
_lease_of: Final = attrgetter("id", "lease_token")

STALE: Final = QueryParameters(consistency="stale")
"""Parameters for a stale read, which this node answers from its own state without asking the leader."""
NO_ROUTE: Final = "none"
"""The metrics label for requests that match no route or were refused before routing."""
METHODS: Final = frozenset(("GET", "HEAD", "PUT", "POST", "PATCH", "DELETE", "OPTIONS"))
"""HTTP methods with a metrics label of their own. Clients can invent any number of others, which share `OTHER`."""

_REQUESTS: Final = "cqueue_http_requests_total"
_DURATION: Final = "cqueue_http_request_duration_seconds"
_WAITING: Final = "cqueue_consumers_waiting"
_NS_PER_S: Final = 1_000_000_000
_SWITCHING: Final = "101"
"""Status of connections that became a WebSocket."""


class ReplicaClient:
    """Runs operations and queries on this node's replica, and returns each result with the log index that it reflects.

    Methods raise `Problem` if the replica refuses a request or cannot carry it out. `router` forwards requests to other
    clusters, and is None if there is only one cluster.
    """

    def __init__(self, link: ReplicaLink, *, body_bytes_max: int, router: Router | None = None) -> None:
        self.link = link
        self.router = router
        self.counts = RequestCounts(link)
        self.body_bytes_max = body_bytes_max

    def read_body(self, environ: Environ) -> bytes:
        """Read the request body; `{}` if there is none. Query parameters are refused: all fields go into the body."""
        if environ["QUERY_STRING"]:
            parameters.refuse_all(environ)
        body: bytes | None = environ.get(request_body.BODY)
        return (request_body.read(environ, self.body_bytes_max) if body is None else body) or b"{}"

    def decode_body[S: Struct](self, environ: Environ, body: type[S]) -> S:
        """Read the request's JSON body into the struct `body`. Frequent routes are faster with their own decoder."""
        return request_body.decode(msgspec.json.Decoder(body).decode, self.read_body(environ))

    def ask(
        self, kind: int, body: bytes = b"", wait_ms: int = 0, caller: ClientConnection | None = None
    ) -> tuple[bytes, int]:
        """Send a request to the replica, and return its encoded result and log index; see `ReplicaLink.ask`."""
        return data_of(self.link.ask(kind, body, wait_ms, caller))

    def operate[T](
        self, environ: Environ, decode: Callable[[bytes], T | Refusal], operation: CallerOperation
    ) -> tuple[T, int]:
        """Run an operation, once for each `Idempotency-Key`, and return its result and log index."""
        return result_of(decode, self.link.ask(OPERATE, self.encode_operation(environ, operation)))

    def encode_operation(
        self, environ: Environ, operation: CallerOperation, encoded: bytes | None = None, key_suffix: str = ""
    ) -> bytes:
        """Encode an operation for the log, limited to the queues that the caller may use, with its `Idempotency-Key`.

        encoded: the encoding of the bare operation, if the caller has it. It is reused if nothing has to be added.
        key_suffix: appended to the idempotency key, to give a request's second operation a key of its own.

        Raises:
            Refused: the caller may not use a queue that the operation names, or the key is invalid.
            ForwardRequest: another cluster has the queue or the jobs.
        """
        if self.router is not None:
            self.router.check(environ, operation)
        principal: Principal = environ[PRINCIPAL]
        if principal.queues is None and KEY not in environ:
            return encode(operation) if encoded is None else encoded
        scoped = principal.scope_operation(operation)
        keyed = parameters.under_key(environ, scoped, principal.identity, key_suffix)
        if environ.get(FORWARDED) == REPEATED and isinstance(keyed, Idempotent) and isinstance(operation, Dequeue):
            # Another cluster asks what its client's earlier request has got here, so no new job may be leased. A
            # dequeue is only checked against the caller's queues, and not wrapped, so `operation` equals `scoped`.
            keyed = replace(keyed, operation=replace(operation, count=0))
        return encode(keyed)

    def dequeuing(
        self,
        operation: bytes,
        wait_ms: int | None,
        caller: ClientConnection,
        pins: Pins,
        reply: ReplicaReply | None = None,
    ) -> Handling[tuple[list[Job], int]]:
        """Run an encoded dequeue, and return the leased jobs and the log index.

        wait_ms: how long to wait for a job, or None to wait for the queue's default time.
        pins: takes the pin if the jobs have references in place of their values; see `references`.
        reply: the replica's first reply, if the dequeue was already sent as a part of another request.
        """
        if reply is None:
            reply = yield Ask(OPERATE | BY_REFERENCE, operation, wait_ms, caller)
        _, outcome, _, body = reply
        if outcome == WAIT:
            reply = yield Ask(OPERATE | BY_REFERENCE, operation, decode_wait_ms(body), caller)
        dequeued, index = result_of(dequeue.decode, take_pin(self.link, reply, pins))
        return dequeued.jobs, index

    def query[T](
        self,
        environ: Environ,
        decode: Callable[[bytes], T | Refusal],
        query: Query,
        given: QueryParameters | None = None,
        wait_ms: int = 0,
        *,
        pins: Pins | None = None,
    ) -> tuple[T, int]:
        """Run a query, limited to the queues that the caller may read, and return its result and log index.

        given: the consistency of the query. By default it is read from the request's query string.
        pins: if given, jobs may have references in place of their values, and pages may be shorter; see `references`.
        """
        if self.router is not None:
            self.router.check(environ, query)
        kind = self.kind_of(given or parameters.read(environ, QueryParameters))
        scoped = encode(principal_of(environ).scope_query(query))
        caller = client_of(environ) if wait_ms else None
        if pins is None:
            return result_of(decode, self.link.ask(kind, scoped, wait_ms, caller))
        return result_of(decode, take_pin(self.link, self.link.ask(kind | BY_REFERENCE, scoped, wait_ms, caller), pins))

    def pages(
        self, environ: Environ, query: ListJobs, given: QueryParameters, time_s_max: float, pins: Pins | None = None
    ) -> Iterator[tuple[Page, int]]:
        """Yield pages of matching jobs with their log index, until the last page or `time_s_max`. Pages may be empty.

        The work of each query is limited, so that the replica can serve other requests in between. A rare match among
        millions of jobs takes many queries.

        The pages cover the jobs that exist at the start. `given` is the consistency of the first query. Later queries
        are answered from this node's state, which is at least as new.
        """
        started_s = time.monotonic()
        asked_s = started_s
        while True:
            page, index = self.query(environ, job.decode_page, query, given, pins=pins)
            took_s = time.monotonic() - asked_s
            yield page, index
            if page.next is None or time.monotonic() - started_s >= time_s_max:
                return
            # A search takes at most half of the replica's time.
            gevent.sleep(took_s)
            query = replace(query, after=page.next, until=query.until or page.newest)
            given = replace(given, consistency="stale", min_index=UNSET)
            asked_s = time.monotonic()

    def queue_pages(
        self, environ: Environ, given: QueryParameters, after: str = "", count: int = constants.PAGE_JOBS_MAX
    ) -> Iterator[tuple[list[QueueState], int]]:
        """Yield pages of the queues that the caller may read, with their log index, ordered by name and after `after`.

        `given` is the consistency of the first page. Later pages are read from this node's state.
        """
        following: str | None = after
        while following is not None:
            page, index = self.query(environ, queues.decode_queues, ListQueues(following, count), given)
            yield page.queues, index
            following, given = page.next, STALE

    def kind_of(self, given: QueryParameters) -> int:
        """Wait until this node has applied `given.min_index`, and return `PEEK` for a stale read or else `QUERY`."""
        if given.min_index is not UNSET:
            self.ask(AWAIT, encode(given.min_index))
        return PEEK if given.consistency == "stale" else QUERY

    def read_index(self) -> Handling[int]:
        """Return this node's log index, for the response to an empty batch, which needs no log entry."""
        _, index = data_of((yield Ask(AWAIT, encode(0))))
        return index

    def deliverable(
        self, environ: Environ, caller: ClientConnection, jobs: list[Job]
    ) -> tuple[list[Job], Callable[[], None] | None]:
        """Return the dequeued jobs to send, and a function that releases them if the response cannot be written.

        If the client has disconnected already, the jobs are released now and none are returned. With an idempotency key
        jobs are never released, and the function is None: the client can repeat the request and get the same jobs.

        A node of another cluster that has forwarded the request gets the leases in the header `HANDED`, so that it can
        release the jobs if its own client has left.
        """
        if not jobs or parameters.keeps_jobs(environ):
            return jobs, None
        release = partial(self.release, leases_of(jobs))  # so that a stalled reader keeps no jobs in memory
        if caller.is_there():
            if FORWARDED in environ:
                handed = [{"id": job.id, "lease_token": job.lease_token, "begun": False} for job in jobs]
                environ[HANDED] = msgspec.json.encode(handed)
            return jobs, release
        release()
        return [], None

    def release(self, leases: list[Lease]) -> None:
        """Release jobs that were handed out but did not reach the client. If that fails, their leases expire."""
        if not leases:
            return
        operation = encode(Release([Held(job_id, token, is_unbegun=True) for job_id, token in leases]))

        def send() -> None:
            with suppress(CqueueError):
                self.link.ask(SETTLE, operation)

        gevent.spawn(send)


def leases_of(jobs: Iterable[Job]) -> list[Lease]:
    """What it takes to release these jobs."""
    return list(map(_lease_of, jobs))


def data_of(reply: ReplicaReply) -> tuple[bytes, int]:
    """Return the encoded result and the log index in the replica's reply. Raises `Problem` if there is no result."""
    _, outcome, index, data = reply
    if outcome != RESULT:
        raise Problem.of_failure(data, index)
    return data, index


def result_of[T](decode: Callable[[bytes], T | Refusal], reply: ReplicaReply) -> tuple[T, int]:
    """Return the decoded result and the log index in the replica's reply. Raises `Problem` for a failure or refusal."""
    _, outcome, index, data = reply
    if outcome != RESULT:
        raise Problem.of_failure(data, index)
    result = decode(data)
    if isinstance(result, Refusal):
        raise Problem(result.code, result.detail, index=index)
    return result, index


class RequestCounts:
    """Counts the HTTP requests of this web process by route, also refused ones, and its waiting consumers, for metrics.

    A request costs one dictionary look-up here. The replica adds up the counts of all web processes. Each process sends
    its counts once a second, and before it asks for the totals.

    _recent: the response times in ns since the last report, by (route, method, status).
    _answers: histograms of these times, kept until they are sent to the replica.
    """

    def __init__(self, link: ReplicaLink) -> None:
        self._link = link
        self._recent: defaultdict[tuple[str, str, str], list[int]] = defaultdict(list)
        self._answers: dict[tuple[str, str, str], Histogram] = {}
        self._levels = Tally()
        self._reported: dict[metrics.Series, int] = {}
        link.on_sweep.add(self.report)
        link.on_drain.add(self.report)

    def answered(self, route: str, method: str, status: str, taken_ns: int) -> None:
        """Count an answered request. `route` is "" if it has none, and `status` is a status line such as `200 OK`."""
        self._recent[route, method, status].append(taken_ns)

    def wait(self, transport: str, consumers: int) -> None:
        """Add `consumers`, which may be negative, to the gauge of waiting consumers of a transport other than HTTP."""
        self._levels.shift((_WAITING, transport), consumers)

    def report(self) -> None:
        """Send the counts since the last report to the replica."""
        for (route, method, status), taken_ns in self._recent.items():
            series = route, method if method in METHODS else OTHER, status
            self._answers.setdefault(series, Histogram.of(_DURATION)).observe_all(taken_ns, _NS_PER_S)
        self._recent.clear()
        levels = self._levels.levels
        levels[_WAITING, "http"] = self._link.clients.consumers
        has_news = self._answers or levels != self._reported
        if has_news and self._link.notify(REPORT, metrics.encode(self._tally())):
            self._reported = dict(levels)
            self._answers.clear()

    def _tally(self) -> Tally:
        tally = Tally(levels=self._levels.levels)
        for (route, method, status), durations in self._answers.items():
            path = route.partition(" ")[2] or NO_ROUTE
            tally.count((_REQUESTS, path, method, status[:3]), sum(durations.counts))
            if not status.startswith(_SWITCHING):
                tally.histogram((_DURATION, path, method)).add(durations)
        return tally
