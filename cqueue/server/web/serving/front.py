"""Does the work that all HTTP requests share: routing, access checks, load shedding, errors, compression and logs.

`Front.steps` returns the generator (a `Handling`) that answers one request. The generator runs in the event loop as
long as nothing blocks, and otherwise in a greenlet. The same code answers requests from clients' connections, from
nodes of other clusters and from any WSGI server.

Route handlers that are generators themselves are called directly. Handlers that block are called through Flask.
"""

import re
import struct
import time
import zlib
from collections.abc import Iterable, Iterator
from functools import lru_cache, partial
from ipaddress import ip_network
from typing import TYPE_CHECKING, Any, Final

import gevent
from flask import Request, Response
from werkzeug.datastructures import Accept
from werkzeug.exceptions import HTTPException, MethodNotAllowed
from werkzeug.http import parse_accept_header
from werkzeug.wsgi import ClosingIterator

from cqueue import logs
from cqueue.errors import CqueueError, Unavailable
from cqueue.server.node.config import Settings
from cqueue.server.web import sqs
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.jwt import KeyMayBeNew
from cqueue.server.web.auth.principal import AUDIT_FIELDS, PRINCIPAL, Principal
from cqueue.server.web.clusters.links import FORWARDED
from cqueue.server.web.http import Environ, problems
from cqueue.server.web.http.connection import ClientConnection, client_of, set_client_address
from cqueue.server.web.http.permits import PERMIT
from cqueue.server.web.http.problems import Problem, path_of
from cqueue.server.web.http.request_body import end_permit
from cqueue.server.web.http.response import STATUS_LINES, Answer
from cqueue.server.web.replica.client import METHODS, ReplicaClient
from cqueue.server.web.replica.link import OVERLOADED_RETRY_S, Handling, ReplicaLink, complete, wait
from cqueue.server.web.routes.route_spec import Application, Route, Shed, placeholders
from cqueue.server.web.serving.access_log import AccessLog, with_identifiers
from cqueue.server.web.serving.admission import Admission, Origins, is_of_page
from cqueue.text import hints

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse

log = logs.of(__name__)

_around_id: Final = re.compile(r"([A-Z]+ /jobs/(?:[a-z-]+/)?)([1-9][0-9]{0,17})(/[a-z-]+)?").fullmatch
"""Ids of up to 18 digits are always in range. Flask's converter checks longer ones."""
FOLLOWING_S: Final = 600.0
"""After a pause of this length, the next read of the log is audited again."""
_NO_ROUTE: Final = Route("")
_READS: Final = frozenset(("GET", "HEAD"))
_UNCACHED: Final = "Cache-Control: no-store\r\n"
"""Reads change all the time and may hold secrets. Caches store no answers to other methods (RFC 9111, 3)."""

BYTES_MIN: Final = 1_024
"""Shorter answers are not compressed: they fit into one or two packets anyway."""
_TYPES: Final = ("text/", "application/json", "application/problem+json", "application/openmetrics-text", "image/svg")
_GZIP_BITS: Final = 31
"""Makes zlib write the gzip format, with the largest window."""
_GZIP_HEADER: Final = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff"
_LAST_BLOCK: Final = b"\x03\x00"
"""An empty block that ends the compressed data (RFC 1951, 3.2.3)."""
_FAST: Final = 1
_SMALL: Final = 9
_PIECE_BYTES: Final = 256 * 1024
"""Bytes that are compressed in one go, which takes a few milliseconds. Other requests run between two pieces."""


def _show_methods(_environ: Environ) -> Handling[Answer]:
    """Answer `OPTIONS *` with the methods that the server as a whole supports (RFC 9110, 9.3.7)."""
    yield from ()
    return Answer.made(STATUS_LINES[200], f"Allow: {', '.join(sorted(METHODS))}\r\nContent-Length: 0\r\n", b"")


_SERVER: Final = Route("", steps=_show_methods)


class Front:
    """The WSGI application that checks each request, calls the handler of its route in `app`, and logs the answer."""

    def __init__(self, app: Application, replica: ReplicaClient, access: Access, settings: Settings) -> None:
        self._app = app
        self.link, self._counts, self._router = replica.link, replica.counts, replica.router
        self._proxies = [ip_network(proxy) for proxy in settings.trusted_proxies]
        self._origins = Origins(app, (*settings.allowed_origins, *settings.node_urls))
        self.admission = Admission(access, request_rate=settings.request_rate)
        self._shedder = LoadShedder(self.link)
        self.access_log = AccessLog() if settings.access_log else None
        self._routes = app.routes
        self._followers: dict[object, float] = {}
        """When each caller has last read the log, by name, address and the status of the response."""
        self._access = access
        if access.is_on:
            self.link.on_sweep.add(partial(self.link.clients.stop_where, self._has_lost_access))

    def _continues_to_follow(self, environ: Environ, route: Route, answer: Answer) -> bool:
        """Whether a request is a further read of the log, as an archiver sends twice a second."""
        if route.name != "GET /cluster/log" or not answer.status.startswith(("200", "503")):
            return False
        caller = environ.get(PRINCIPAL)
        now_s, follower = time.monotonic(), (caller and caller.name, environ.get("REMOTE_ADDR"), answer.status)
        recent = {each: read_s for each, read_s in self._followers.items() if now_s < read_s + FOLLOWING_S}
        self._followers = recent | {follower: now_s}
        return follower in recent

    def _has_lost_access(self, client: ClientConnection) -> bool:
        return client.caller is not None and not self._access.still_accepts(client.caller)

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        """Answer a request."""
        return self.answer(environ)(environ, start_response)

    def answer(self, environ: Environ) -> Answer:
        """Answer a request, blocking the current greenlet until the answer is ready."""
        return complete(self.link, self.steps(environ, *self.find(environ)))

    def answer_part(self, environ: Environ) -> Answer:
        """Answer an internal request made on behalf of a client, whose role and rate are not checked again."""
        route, values = self.find(environ)
        try:
            if PRINCIPAL in environ:  # a dequeue from several clusters makes such requests for as long as it waits
                client_of(environ).caller = environ[PRINCIPAL]
                self._access.check_unchanged(environ[PRINCIPAL])
            return complete(self.link, (route.steps or self._ask_flask)(environ, *values))
        except Exception as error:  # noqa: BLE001 - every error becomes an error response
            return _answer_error(error, environ, route)
        finally:
            end_permit(environ)

    def steps(  # noqa: PLR0912 - in one place
        self, environ: Environ, route: Route, values: tuple[Any, ...]
    ) -> Handling[Answer]:
        """Return a generator that answers one request: it checks origin, load and access, and calls the handler.

        It then compresses, counts and logs the answer. `values` are the variables of the path.
        """
        begun_ns = time.monotonic_ns()
        more: list[tuple[str, str]] = []
        counted, answer = "", None
        try:
            if self._proxies:
                set_client_address(environ, self._proxies)
            if self._router is not None and FORWARDED in environ:
                self._router.set_client(environ)
            if is_of_page(environ):
                answer = self._origins.check(environ, more)
            if answer is None:
                if self.link.is_behind():
                    yield from self._shedder.check(environ, route.spec.shed)
                counted = route.name
                try:
                    self.admission.admit(environ, route, more)
                except KeyMayBeNew:
                    yield self._access.wait_for_keys
                    self.admission.admit(environ, route, more)
                steps = route.steps or self._ask_flask
                if self._router is None:
                    answer = yield from steps(environ, *values)
                else:
                    answer = yield from self._router.route(steps, environ, values)
        except Exception as error:  # noqa: BLE001 - every error becomes an error response
            answer = _answer_error(error, environ, route)
        finally:
            if PERMIT in environ:  # This saves small requests a call.
                end_permit(environ)
        method = environ["REQUEST_METHOD"]
        if method in _READS:
            yield from _finish_read(answer, environ)
        if more:
            answer.add_headers(more)
        taken_ns = time.monotonic_ns() - begun_ns
        self._counts.answered(counted, method, answer.status, taken_ns)
        if self.access_log is not None:
            self.access_log.add(environ, answer, taken_ns)
        if route.is_audited and not self._continues_to_follow(environ, route, answer):
            _audit_request(environ, route, answer)
        return answer

    def find(self, environ: Environ) -> tuple[Route, tuple[Any, ...]]:
        """The route of a request, and the variables in its path."""
        name = f"{environ['REQUEST_METHOD']} {environ['PATH_INFO']}"
        route = self._routes.get(name)
        if route is not None and "{" not in name:
            return route, ()
        if around := _around_id(name):
            before, job_id, after = around.groups("")
            route = self._routes.get(f"{before}{{id}}{after}")
            if route is not None:
                return route, (int(job_id),)
        return self._match(environ)

    def _match(self, environ: Environ) -> tuple[Route, tuple[Any, ...]]:
        adapter = self._app.create_url_adapter(Request(environ, populate_request=False))
        if adapter is None or environ["REQUEST_METHOD"] == "OPTIONS":
            return _SERVER if environ["PATH_INFO"] == "*" else _NO_ROUTE, ()
        try:
            rule, values = adapter.match(return_rule=True)
        except HTTPException:
            return _NO_ROUTE, ()
        method = environ["REQUEST_METHOD"].replace("HEAD", "GET")
        name = f"{method} {placeholders(rule.rule)}"
        return self._routes.get(name) or Route(name), tuple(values.values())

    def _ask_flask(self, environ: Environ, *_values: Any) -> Handling[Answer]:
        def dispatch() -> Answer:
            with self._app.request_context(environ):
                answer: Any = self._app.preprocess_request() or self._app.dispatch_request()
            return Answer.of(answer, environ) if isinstance(answer, Response) else answer

        return (yield from wait(dispatch))


def _answer_error(error: Exception, environ: Environ, route: Route) -> Answer:
    # In the environment, the request would form a cycle, which keeps the body in memory until the next collection.
    request, request_id = Request(environ, populate_request=False), problems.request_id_of(environ)
    problem = _problem_of(error, request)
    if problem is None:
        path = path_of(environ)
        log.error("request_failed", request_id=request_id, method=request.method, path=path, exc_info=error)
        problem = Problem("internal", f"unexpected error; search the node's log for the request id {request_id}")
    if route.spec.speaks_sqs:
        return sqs.answer_problem(problem, environ, request_id)
    answer = Answer.refusing(problem, request.path, request_id)
    if isinstance(error, MethodNotAllowed):
        answer.add_headers([("Allow", ", ".join(sorted(error.valid_methods or ())))])
    return answer


def _problem_of(error: Exception, request: Request) -> Problem | None:
    """Convert an exception to the `Problem` that the client gets, or return None if the exception is unexpected."""
    if isinstance(error, Problem):
        return error
    if isinstance(error, CqueueError):
        return Problem.of(error)
    code = problems.CODE_BY_STATUS.get(error.code or 0) if isinstance(error, HTTPException) else None
    if code is None or not isinstance(error, HTTPException):
        return None
    hint = hints.for_route(request.method, request.path)
    if isinstance(error, MethodNotAllowed):
        methods = sorted(set(error.valid_methods or ()) - {"HEAD", "OPTIONS"})
        return Problem(code, f"{request.path} does not support {request.method}, only {' and '.join(methods)}{hint}")
    return Problem(code, f"unknown path {request.path}{hint}" if code == "not_found" else error.description or "")


def _finish_read(answer: Answer, environ: Environ) -> Handling[None]:
    """Forbid the caching of the response to a GET or HEAD request, compress it, and drop the body for HEAD."""
    if "Cache-Control: " not in answer.lines:
        answer.lines += _UNCACHED
    if _size_of(answer) >= BYTES_MIN:
        yield partial(compress, answer, environ)
    if environ["REQUEST_METHOD"] == "HEAD":
        answer.drop_body()


def _size_of(answer: Answer) -> int:
    """The size of a response's body; 0 for a stream of unknown length."""
    return len(answer.body) if answer.parts is None else int(dict(answer.headers).get("Content-Length", 0))


def compress(answer: Answer, environ: Environ) -> None:
    """Compress the answer to a GET request with gzip, where the client accepts that and it makes the answer shorter.

    Streams, such as events and backups, are not compressed. Neither are answers to other methods, which are small and
    mostly go to consumers. A compressible answer gets `Vary: Accept-Encoding` even if the client does not accept gzip.
    """
    body, headers = answer.body, dict(answer.headers)
    size = _size_of(answer)
    if size < BYTES_MIN or "Content-Encoding" in headers or not headers.get("Content-Type", "").startswith(_TYPES):
        return
    answer.add_headers([("Vary", "Accept-Encoding")])
    accepted = parse_accept_header(environ.get("HTTP_ACCEPT_ENCODING"), Accept)
    if not accepted["gzip"]:
        return
    if answer.parts is not None:
        answer.lines = answer.lines.replace(f"Content-Length: {size}\r\n", "Content-Encoding: gzip\r\n")
        answer.parts = ClosingIterator(_packed_parts(answer.parts), answer.parts.close)
        return
    etag = headers.get("ETag")
    packed = _file(body) if etag else _packed(body, _FAST)
    if len(packed) < len(body):
        answer.body = packed
        length = f"Content-Length: {len(body)}\r\n"
        answer.lines = answer.lines.replace(length, f"Content-Length: {len(packed)}\r\nContent-Encoding: gzip\r\n")
        if etag:  # a weak ETag, as the bytes differ from the uncompressed body
            answer.lines = answer.lines.replace(f"ETag: {etag}", f"ETag: W/{etag}")


@lru_cache(maxsize=100)
def _file(body: bytes) -> bytes:
    """Compress a static file, and cache the result, because many clients get the same file."""
    return _packed(body, _SMALL)


def _packed(body: bytes, level: int) -> bytes:
    packer, view = zlib.compressobj(level, wbits=_GZIP_BITS), memoryview(body)
    parts: list[bytes] = []
    for start in range(0, len(body), _PIECE_BYTES):
        if start:
            gevent.sleep(0)
        parts.append(packer.compress(view[start : start + _PIECE_BYTES]))
    return b"".join((*parts, packer.flush()))


def _packed_parts(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Compress each part by itself, because a compressor would keep 256 KiB for each reader that stalls (RFC 1952)."""
    checksum = size = 0

    def pack(part: bytes) -> bytes:
        nonlocal checksum, size
        checksum, size = zlib.crc32(part, checksum), size + len(part)
        packer = zlib.compressobj(_FAST, wbits=-zlib.MAX_WBITS)
        return packer.compress(part) + packer.flush(zlib.Z_SYNC_FLUSH)

    yield _GZIP_HEADER
    yield from map(pack, parts)
    yield _LAST_BLOCK + struct.pack("<II", checksum, size)


class LoadShedder:
    """Refuses requests while the node is overloaded, new work first.

    `ReplicaLink.is_behind` detects overload by how long the oldest request to the replica has been in flight. Beyond
    `--overload-ms` new work is refused. Calls about jobs that a consumer holds are refused only at a much higher limit,
    and monitoring and administration (`/readyz`, `/cluster` and the like) never: see `route_spec.Shed`.
    """

    def __init__(self, link: ReplicaLink) -> None:
        self._link = link
        self._found_s = -float(OVERLOADED_RETRY_S)

    def check(self, environ: Environ, shed: Shed) -> Handling[None]:
        """Raise `Unavailable` if the node is too overloaded for a request. `shed` says how early its route is refused.

        A client that was asked to retry later, but retries at once, is made to wait: repeated refusals would take time
        from requests that can be served.
        """
        if shed == "never":
            return
        try:
            self._link.check_load(holds=shed == "last")
        except Unavailable:
            self._found_s, client = time.monotonic(), client_of(environ)
            if client.rests_until_s > self._found_s:
                yield partial(gevent.sleep, client.rests_until_s - self._found_s)
                if not self._link.is_behind() and time.monotonic() > self._found_s + OVERLOADED_RETRY_S / 2:
                    return
            client.rests_until_s = time.monotonic() + OVERLOADED_RETRY_S
            raise


def _audit_request(environ: Environ, route: Route, answer: Answer) -> None:
    principal: Principal | None = environ.get(PRINCIPAL)
    if principal is not None:
        what, address = f"{route.name} {path_of(environ)}", environ.get("REMOTE_ADDR", "-")
        fields = with_identifiers({}, environ, answer) | environ.get(AUDIT_FIELDS, {})
        principal.audit(what, answer.status[:3], address, **fields)
