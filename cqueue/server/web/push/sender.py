"""Sends one job to a push target over HTTP, and interprets the final response to that job.

This module owns the connections to a target. It does not settle jobs; `delivery` does.
"""

import base64
import hmac
import re
import ssl
import time
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import cache
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, responses
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

import gevent
import msgspec
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError

import cqueue
from cqueue.errors import Refused
from cqueue.server.core.types.jobs import Job
from cqueue.server.node.ipc import Target
from cqueue.server.node.spool import SpooledParts
from cqueue.server.web.auth.push_hosts import PushHosts
from cqueue.server.web.http import request_body

if TYPE_CHECKING:
    from urllib3 import HTTPHeaderDict

ANSWER_BYTES_MAX: Final = 64 * 1024
"""Maximum size of a response body; larger ones are discarded."""
TEXT_CHARS_MAX: Final = 500
"""Characters of an error response that are kept in the job's `errors`."""
PAUSE_S_MIN: Final = 1.0
PAUSE_S_MAX: Final = 3_600.0
"""The longest pause that a target can request with `Retry-After`, in seconds. Longer pauses are shortened."""
ADDRESS_S_MAX: Final = 30
"""Seconds before a host name is resolved again."""
CONNECT_SHARE: Final = 0.9
"""The share of the target's timeout that connecting may take. A job that was sent later would only lose an attempt."""

_PORTS: Final = {"http": 80, "https": 443}
_NOT_NOW: Final = (429, 503)
_TEXT: Final = ("text/", "application/json", "application/problem+json")

_ACKNOWLEDGE: Final = "; to acknowledge a job before the work is done, send the header Content-Length"
_SECONDS: Final = re.compile(r"[0-9]+(\.[0-9]*)?")
"""RFC 9110 allows only whole seconds in `Retry-After`, but many servers print a float."""

_decode_any = msgspec.json.Decoder(msgspec.Raw).decode


class Succeeded(NamedTuple):
    """The target completed the job. result: the response as JSON, if it was JSON."""

    result: bytes | None


class Failed(NamedTuple):
    """The target failed, or the outcome is unknown. text: its response, if it is readable text."""

    error: str
    text: str = ""


class RetryLater(NamedTuple):
    """The target asks for a pause."""

    error: str
    pause_s: float


class ConnectFailed(NamedTuple):
    """Connecting to the target failed, so the job was not sent."""

    error: str


TargetAnswer = Succeeded | Failed | RetryLater | ConnectFailed


class _NotConnected(Exception):
    """No address of the target has accepted a connection. The message names each address with its error."""


class _FinalResponse(HTTPResponse):
    """A response that skips all interim responses (RFC 9110, 15.2). Python itself skips only the status 100."""

    def begin(self) -> None:
        super().begin()
        while self.status < HTTPStatus.OK:
            gevent.sleep(0)  # so that the timeout also ends an endless series of interim responses
            self.headers = None  # type: ignore[assignment] # makes `begin` read the next response
            try:
                super().begin()
            except OSError as error:  # the target has read the job, so `send` must not repeat it on a new connection
                raise HTTPException(f"the connection ended after the interim response {self.status}") from error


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
        self._addresses: list[str] = []
        self._resolve_at_s = 0.0
        self._last_reached = ""

    def check(self) -> None:
        """Check that the target's host is allowed."""
        self._hosts.check(self._host)

    def send(self, job: Job, sent: SpooledParts) -> TargetAnswer:
        """Send a job, whose JSON is `sent`, and wait for the response, within the target's timeout.

        Raises:
            Forbidden: the target's host or address is not allowed; nothing was sent.
        """
        limit = gevent.Timeout(self._timeout_s)
        connect_by_s = time.monotonic() + CONNECT_SHARE * self._timeout_s
        used: HTTPConnection | None = None
        try:
            with limit:
                used = self._kept()
                if used is not None:
                    # Web servers close idle connections. If they do so while a request arrives, they never read it.
                    with suppress(OSError):
                        return self._post(used, job, sent)
                used = self._connect(connect_by_s)
                return self._post(used, job, sent)
        except gevent.Timeout as error:
            if error is not limit:
                raise
            why = f"no response within {self._timeout_s:g} s{_place_of(used)}"
        except _NotConnected as error:
            why = f"no response: {error}"
        except (HTTPError, HTTPException, OSError) as error:
            why = f"no response: {_cause_of(error)}{_place_of(used)}"
        self._resolve_at_s = 0.0  # the addresses of the name may have changed
        return ConnectFailed(why) if used is None else Failed(why)

    def _post(self, connection: HTTPConnection, job: Job, sent: SpooledParts) -> TargetAnswer:
        """Send a job. Keep the connection only after a whole response, or the next job would read the rest of it."""
        is_complete = False
        try:
            headers = {**self._signature(job, sent), "Host": self._named, "Content-Length": str(sent.size), **_HEADERS}
            connection.request("POST", self._path, iter(sent), headers, preload_content=False, decode_content=False)
            answer = connection.getresponse()
            began = f"the target began a response with {answer.status}"
            try:
                body = answer.read(ANSWER_BYTES_MAX + 1)
            except gevent.Timeout:  # A target that streams its response may still fail, so its status is not enough.
                hint = _ACKNOWLEDGE * (answer.status < HTTPStatus.MULTIPLE_CHOICES and answer.length_remaining is None)
                return Failed(f"{began}, but did not end it within {self._timeout_s:g} s{hint}")
            if answer.length_remaining and len(body) <= ANSWER_BYTES_MAX:
                return Failed(f"{began}, but closed the connection before the end of its body")
            is_complete = answer.closed  # a `read` that raises closes the response too, although it is incomplete
            return answer_of(answer.status, answer.headers, body)
        finally:
            if is_complete:
                self._idle.append(connection)
            else:
                connection.close()

    def _signature(self, job: Job, sent: SpooledParts) -> dict[str, str]:
        # All attempts of a job share this id. The creation time makes it unique among clusters, and after a cluster was
        # reset.
        message_id, now_s = f"job_{job.id}_{job.created_ms}", str(int(time.time()))
        signed = hmac.new(self._key, f"{message_id}.{now_s}.".encode(), "sha256")
        for piece in sent:
            signed.update(piece)
        return {
            "webhook-id": message_id,
            "webhook-timestamp": now_s,
            "webhook-signature": f"v1,{base64.b64encode(signed.digest()).decode()}",
        }

    def _kept(self) -> HTTPConnection | None:
        """An idle connection that the target has not closed."""
        while self._idle:
            connection = self._idle.pop()
            if connection.is_connected:
                return connection
            connection.close()
        return None

    def _connect(self, connect_by_s: float) -> HTTPConnection:
        """Connect to the first allowed address that accepts, starting with the address that was reached last.

        Each address gets an equal share of the remaining time, so that a silent address leaves time for the others.
        """
        if time.monotonic() >= self._resolve_at_s:
            self._addresses = self._hosts.addresses_of(self._host, self._port)
            self._resolve_at_s = time.monotonic() + ADDRESS_S_MAX
        addresses = sorted(self._addresses, key=lambda address: address != self._last_reached)
        failures: list[str] = []
        for address in addresses:
            share_s = (connect_by_s - time.monotonic()) / (len(addresses) - len(failures))
            try:
                connection = self._open(address, share_s)
            except (HTTPError, OSError) as error:
                failures.append(f"{_cause_of(error)} ({address})")
            else:
                self._last_reached = address
                return connection
        raise _NotConnected("; ".join(failures)[:TEXT_CHARS_MAX])

    def _open(self, address: str, within_s: float) -> HTTPConnection:
        """Connect to an address that was checked. The name is only used for the `Host` header and the certificate."""
        if within_s <= 0:
            raise TimeoutError("timed out")
        connection = (
            HTTPConnection(address, self._port, timeout=within_s)
            if self._scheme == "http"
            else HTTPSConnection(address, self._port, timeout=within_s, ssl_context=_tls(), server_hostname=self._host)
        )
        connection.response_class = _FinalResponse
        connection.connect()
        connection.timeout = None  # from here on, `send` limits the time
        return connection


def _place_of(connection: HTTPConnection | None) -> str:
    """The end of an error message, which names the address of a connection."""
    return "" if connection is None else f" ({connection.host})"


def _cause_of(error: BaseException) -> str:
    """The text of an error, without the representation of urllib3's objects."""
    if isinstance(error.__cause__, TimeoutError):
        return "timed out"
    return str(error).rpartition("] ")[2] or type(error).__name__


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
        return Succeeded(_result_of(got) if "json" in kind else None)
    error = f"the target responded with {status} {responses.get(status, '')}".rstrip()
    pause_s = _pause_of(headers.get("Retry-After", "")) if status in _NOT_NOW else None
    if pause_s is not None:
        return RetryLater(error, pause_s)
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
    if _SECONDS.fullmatch(header.strip()):
        pause_s = float(header)
    else:
        try:
            at = parsedate_to_datetime(header)
        except ValueError, OverflowError:
            return None
        pause_s = (at.replace(tzinfo=at.tzinfo or UTC) - datetime.now(UTC)).total_seconds()
    return min(max(pause_s, PAUSE_S_MIN), PAUSE_S_MAX)
