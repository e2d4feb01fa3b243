"""Posts the jobs of one queue to its HTTP endpoint (the target), and concludes, releases or fails each by the response.

    2xx                      conclude, with the response as the result
    429, 503 and Retry-After release, which costs no attempt; the whole queue pauses for that time
    no connection            release, as the target got nothing; the queue's pause grows up to `UNREACHED_S_MAX`
    other or no response     fail: the queue's backoff and attempts apply

A lease is longer than the target's timeout, so it is still valid when the job is settled.
"""

from __future__ import annotations

import base64
import hmac
import logging
import ssl
import time
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import cache
from http import HTTPStatus
from http.client import HTTPException, responses
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlsplit

import gevent
import msgspec
from gevent import GreenletExit
from gevent.hub import Waiter
from gevent.pool import Pool
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError

import cqueue
from cqueue import logs
from cqueue.core.types import constants, operations
from cqueue.core.types.jobs import Job
from cqueue.core.types.results import Dequeued
from cqueue.core.types.settings import PushState
from cqueue.errors import CqueueError, Refused
from cqueue.node.ipc import OPERATE, REFUSED, RESULT, Target, encode
from cqueue.web.auth.push_hosts import Forbidden, PushHosts
from cqueue.web.http import request_body
from cqueue.web.replica.link import ReplicaLink, ReplicaReply
from cqueue.web.schemas import dequeue
from cqueue.web.schemas.fields import now_ms
from cqueue.web.schemas.job import job_json

if TYPE_CHECKING:
    from urllib3 import HTTPHeaderDict

CONSUMER: Final = "push"
"""The consumer name of push delivery."""
WAIT_MS: Final = 3_600_000
"""How long one request for jobs waits. It is long because each request is an entry in the log."""
LEASE_MS_BEYOND: Final = 10_000
"""Leases exceed the target's timeout by this much, to leave time to settle the job, if necessary with a new leader."""
AGAIN_S: Final = 0.5
"""Seconds before a failed request to the replica is repeated."""
FORBIDDEN_S: Final = 30.0
"""Seconds before a forbidden target is checked again."""
UNREACHED_S_MAX: Final = 30.0
"""Longest pause after a failed connection; the first lasts a second, and each is twice as long as the last."""
NOTES_S: Final = 1.0
"""Changes of the target's state are reported after this delay, so at most once a second."""

log = logs.of(__name__)

_Note = tuple[PushState, int, str | None]
"""State of the target, until when it applies, and the error; see `NotePush`."""


class Delivery:
    """Dequeues the jobs of one queue and sends them to its target, until `end` is called.

    resumes_s: the end of the current pause, on the monotonic clock.
    unreached_s: the length of the pause after the last failed connection; 0 once the target has responded.
    now, reported: the target's current state, and the state that was last reported to the cluster.
    """

    def __init__(self, link: ReplicaLink, target: Target, hosts: PushHosts) -> None:
        self.target = target
        self._link = link
        self._sender = Sender(target, hosts)
        self._under_way = Pool(target.concurrency)
        self._request_id: int | None = None
        self._resumes_s = self._unreached_s = 0.0
        self._now: _Note | None = None
        self._reported: _Note | None = None
        self._reporter: Any = None
        self._ended = False
        self._taker = gevent.spawn(self._take)

    def end(self) -> None:
        """Take no more jobs. Those in progress are completed."""
        self._ended = True
        if self._request_id is None:
            self._taker.kill()
        else:
            # The reply may already be on its way with jobs, which must be released.
            self._link.stop(self._request_id)

    @property
    def is_busy(self) -> bool:
        """Whether jobs are in progress."""
        return len(self._under_way) > 0

    def finish(self, patience_s: float) -> None:
        """Take no more jobs and wait for those in progress. Jobs that take longer than `patience_s` are released."""
        self.end()
        # The taker releases jobs that are on their way to it.
        gevent.wait([self._taker, *self._under_way], timeout=patience_s)
        self._under_way.kill()

    def _take(self) -> None:
        while self._may_go_on():
            pause_s = self._resumes_s - time.monotonic()
            if pause_s > 0:
                gevent.sleep(pause_s)
            elif self._is_allowed():
                self._under_way.wait_available()
                jobs = self._next(self._under_way.free_count())
                if self._may_go_on() and time.monotonic() >= self._resumes_s:
                    for job in jobs:
                        self._under_way.spawn(self._deliver, job)
                elif jobs:
                    self._is_done(operations.Release.of_unbegun(jobs))

    def _may_go_on(self) -> bool:
        return not self._ended and not self._link.draining

    def _is_allowed(self) -> bool:
        try:
            self._sender.check()
        except Forbidden as error:
            self._pause("refused", str(error), FORBIDDEN_S)
            return False
        return True

    def _next(self, count: int) -> list[Job]:
        lease_ms = self.target.timeout_ms + LEASE_MS_BEYOND
        wish = operations.Dequeue(min(count, constants.DEQUEUE_JOBS_MAX), lease_ms, CONSUMER, (self.target.queue,))
        waiter: Waiter[ReplicaReply] = Waiter()
        with suppress(CqueueError):
            self._request_id = self._link.post(waiter, OPERATE, encode(wish), WAIT_MS)
            try:
                _, outcome, _, data = waiter.get()
            finally:
                self._request_id = None
            dequeued = dequeue.decode(data) if outcome == RESULT else None
            if isinstance(dequeued, Dequeued):
                return dequeued.jobs
        gevent.sleep(AGAIN_S)
        return []

    def _pause(self, state: PushState, error: str, pause_s: float) -> None:
        """Take no jobs for `pause_s` seconds, record the target's state, and stop the dequeue that is waiting."""
        self._resumes_s = max(self._resumes_s, time.monotonic() + pause_s)
        self._note(state, error, now_ms() + int(pause_s * 1000))
        if self._request_id is not None:
            self._link.stop(self._request_id)

    def _deliver(self, job: Job) -> None:
        held = operations.Held(job.id, job.lease_token)
        try:
            answer = self._sender.send(job)
        except Forbidden as error:
            self._pause("refused", str(error), FORBIDDEN_S)
            self._settle(job, operations.Release.of_unbegun([job]))
        except GreenletExit:
            self._settle(job, operations.Release([held]))
        else:
            if not isinstance(answer, Unreached):
                self._unreached_s = 0.0
            match answer:
                case Taken(result):
                    self._note("taking")
                    self._settle(job, operations.Conclude([operations.Conclusion(job.id, job.lease_token, result)]))
                case Failed(why, text):
                    self._note("failing", why)
                    failed = operations.FailedAttempt(job.id, job.lease_token, f"{why}: {text}" if text else why)
                    self._settle(job, operations.Fail([failed]))
                case NotNow(why, pause_s):
                    self._pause("backing_off", why, pause_s)
                    self._settle(job, operations.Release([held]))
                case Unreached(why):
                    if time.monotonic() >= self._resumes_s:  # not for each job that was sent at the same time
                        self._unreached_s = min(max(2 * self._unreached_s, PAUSE_S_MIN), UNREACHED_S_MAX)
                        self._pause("backing_off", why, self._unreached_s)
                    self._settle(job, operations.Release([held]))

    def _settle(self, job: Job, operation: operations.Operation) -> None:
        """Conclude, fail or release a job, and retry until the replica has answered.

        A lease outlasts an outage, so only a node that shuts down gives up at the time at which the lease would end.
        """
        while not self._is_done(operation) and (not self._link.draining or now_ms() < job.due_ms):
            gevent.sleep(AGAIN_S)

    def _is_done(self, operation: operations.Operation) -> bool:
        with suppress(CqueueError):
            return self._link.ask(OPERATE, encode(operation))[1] in {RESULT, REFUSED}
        return False

    def _note(self, state: PushState, error: str | None = None, until_ms: int = 0) -> None:
        """Record the target's state for the next report. During a pause, a state without `until_ms` is ignored."""
        if until_ms or time.monotonic() >= self._resumes_s:
            self._now = state, until_ms, error
            if self._now != self._reported and self._reporter is None:
                self._reporter = gevent.spawn_later(NOTES_S, self._report)

    def _report(self) -> None:
        """Report the target's state to the replicated state and to this node's log."""
        self._reporter, now = None, self._now
        if now is None or now == self._reported:
            return
        state, _, error = now
        if self._reported is None or self._reported[0] != state:
            level = logging.INFO if state == "taking" else logging.WARNING
            log.log(level, "push_state_changed", queue=self.target.queue, state=state, error=error)
        self._reported = now
        if not self._is_done(operations.NotePush(self.target.queue, *now)):
            self._reported = None


# -- one job -------------------------------------------------------------------------------------------

ANSWER_BYTES_MAX: Final = 64 * 1024
"""Maximum size of a response body; larger ones are discarded."""
TEXT_CHARS_MAX: Final = 500
"""Characters of an error response that are kept in the job's `errors`."""
PAUSE_S_MIN: Final = 1.0
PAUSE_S_MAX: Final = 3_600.0
"""The longest pause that a target can request with `Retry-After`, in seconds. Longer pauses are shortened."""
ADDRESS_S_MAX: Final = 30
"""Seconds before a host name is resolved again."""

_PORTS: Final = {"http": 80, "https": 443}
_NOT_NOW: Final = (429, 503)
_TEXT: Final = ("text/", "application/json", "application/problem+json")

_decode_any = msgspec.json.Decoder(msgspec.Raw).decode


class Taken(NamedTuple):
    """The target completed the job. result: the response as JSON, if it was JSON."""

    result: bytes | None


class Failed(NamedTuple):
    """The target failed, or the outcome is unknown. text: its response, if it is readable text."""

    error: str
    text: str = ""


class NotNow(NamedTuple):
    """The target asks for a pause."""

    error: str
    pause_s: float


class Unreached(NamedTuple):
    """Connecting to the target failed, so the job was not sent."""

    error: str


TargetAnswer = Taken | Failed | NotNow | Unreached


class Sender:
    """Sends jobs to `target` as signed POST requests, if `hosts` allows it, and interprets the responses.

    Source of the signature: Standard Webhooks 1.0.0, "Signature scheme" and "Webhook headers". Responses are read up to
    a size limit and within the target's timeout. Redirects are not followed, and responses are never logged.
    """

    def __init__(self, target: Target, hosts: PushHosts) -> None:
        url = urlsplit(target.url)
        self._scheme, self._host = url.scheme, url.hostname or ""
        self._port = url.port or _PORTS[url.scheme]
        self._path = (url.path or "/") + (f"?{url.query}" if url.query else "")
        self._named = url.netloc
        self._timeout_s = target.timeout_ms / 1000
        self._key = base64.b64decode(target.secret.removeprefix("whsec_"))
        self._hosts = hosts
        self._idle: list[HTTPConnection] = []
        self._address, self._looked_up_s = "", 0.0

    def check(self) -> None:
        """Check that the target's host is allowed."""
        self._hosts.check(self._host)

    def send(self, job: Job) -> TargetAnswer:
        """Send a job and wait for the response, within the target's timeout.

        Raises:
            Forbidden: the target's host or address is not allowed; nothing was sent.
        """
        limit = gevent.Timeout(self._timeout_s)
        is_sent = False
        try:
            with limit:
                sent = job_json(job)
                kept = self._kept()
                if kept is not None:
                    is_sent = True
                    # Web servers close idle connections. If they do so while a request arrives, they never read it.
                    with suppress(OSError):
                        return self._post(kept, job, sent)
                connection = self._connect()
                is_sent = True
                return self._post(connection, job, sent)
        except gevent.Timeout as error:
            if error is not limit:
                raise
            why = f"no response within {self._timeout_s:g} s"
        except (HTTPError, HTTPException, OSError) as error:
            self._address = ""  # resolve the name again: its address may have changed
            # Remove the representation of urllib3's objects from the message.
            why = f"no response: {str(error).rpartition('] ')[2] or type(error).__name__}"
        return Failed(why) if is_sent else Unreached(why)

    def _post(self, connection: HTTPConnection, job: Job, sent: bytes) -> TargetAnswer:
        answer = None
        try:
            headers = {**self._signature(job, sent), "Host": self._named, **_HEADERS}
            connection.request("POST", self._path, sent, headers, preload_content=False, decode_content=False)
            answer = connection.getresponse()
            return answer_of(answer.status, answer.headers, answer.read(ANSWER_BYTES_MAX + 1))
        finally:
            if answer is not None and answer.closed:  # it was read to its end
                self._idle.append(connection)
            else:
                connection.close()

    def _signature(self, job: Job, sent: bytes) -> dict[str, str]:
        # All attempts of a job share this id. The creation time makes it unique among clusters, and after a cluster was
        # reset.
        message_id, now_s = f"job_{job.id}_{job.created_ms}", str(int(time.time()))
        signed = hmac.digest(self._key, f"{message_id}.{now_s}.".encode() + sent, "sha256")
        return {
            "webhook-id": message_id,
            "webhook-timestamp": now_s,
            "webhook-signature": f"v1,{base64.b64encode(signed).decode()}",
        }

    def _kept(self) -> HTTPConnection | None:
        """An idle connection that the target has not closed."""
        while self._idle:
            connection = self._idle.pop()
            if connection.is_connected:
                return connection
            connection.close()
        return None

    def _connect(self) -> HTTPConnection:
        """Connect to the address that was checked. The name is only used for the `Host` header and the certificate."""
        now_s = time.monotonic()
        if not self._address or now_s > self._looked_up_s + ADDRESS_S_MAX:
            self._address, self._looked_up_s = self._hosts.address_of(self._host, self._port), now_s
        connection = (
            HTTPConnection(self._address, self._port, timeout=None)
            if self._scheme == "http"
            else HTTPSConnection(
                self._address, self._port, timeout=None, ssl_context=_tls(), server_hostname=self._host
            )
        )
        connection.connect()
        return connection


_HEADERS: Final = {
    "Content-Type": "application/json",
    "Accept-Encoding": "identity",
    "User-Agent": f"cqueue/{cqueue.__version__}",
}


@cache
def _tls() -> ssl.SSLContext:
    """The system's trusted certificates, cached because loading them takes longer than sending a job."""
    return ssl.create_default_context()


def answer_of(status: int, headers: HTTPHeaderDict, got: bytes) -> TargetAnswer:
    """Interpret a response. got: its body, truncated to one byte more than the limit."""
    kind = headers.get("Content-Type", "").lower()
    if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
        return Taken(_result_of(got) if "json" in kind else None)
    error = f"the target responded with {status} {responses.get(status, '')}".rstrip()
    pause_s = _pause_of(headers.get("Retry-After", "")) if status in _NOT_NOW else None
    if pause_s is not None:
        return NotNow(error, pause_s)
    return Failed(error, got[:TEXT_CHARS_MAX].decode(errors="replace").strip() if kind.startswith(_TEXT) else "")


def _result_of(got: bytes) -> bytes | None:
    """The job's result: the body if it is valid JSON within the limits, else None."""
    if len(got) > ANSWER_BYTES_MAX:
        return None
    try:
        result = bytes(request_body.decode(_decode_any, got))
        request_body.check_nesting(result, "", "result")
    except Refused:
        return None
    return result


def _pause_of(header: str) -> float | None:
    """`Retry-After` as seconds from now, from a number or a date (RFC 9110, 10.2.3); None: it is missing or invalid."""
    if header.isascii() and header.isdigit():
        pause_s = float(header[:9])
    else:
        try:
            at = parsedate_to_datetime(header)
        except ValueError:
            return None
        pause_s = (at.replace(tzinfo=at.tzinfo or UTC) - datetime.now(UTC)).total_seconds()
    return min(max(pause_s, PAUSE_S_MIN), PAUSE_S_MAX)
