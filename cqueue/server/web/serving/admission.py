"""Decides who may call a route, and how often: callers by their credentials, and web pages by their origin.

Requests that pass have a caller (`web.auth.principal.principal_of`); route handlers check which queues it may
use.

Each web process counts failed authentications by itself, and separately for API tokens, JWTs and tickets.
"""

import time
from collections.abc import Callable
from ipaddress import IPv6Address, IPv6Network
from math import ceil
from typing import Final
from urllib.parse import parse_qs

from flask import Request

from cqueue import logs
from cqueue.server.core.structures.limiters import TokenBucket
from cqueue.server.node.config import ANY_ORIGIN
from cqueue.server.web import sqs
from cqueue.server.web.auth.authenticator import Access, bearer_of
from cqueue.server.web.auth.jwt import InvalidToken
from cqueue.server.web.auth.output_tickets import UNCHECKED
from cqueue.server.web.auth.principal import ANYBODY, PRINCIPAL, Principal
from cqueue.server.web.http import Environ
from cqueue.server.web.http.connection import client_of, parse_address
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.routes.route_spec import Application, Route, RouteSpec
from cqueue.server.web.schemas.parameters import OutputEventsParameters, TicketParameters

log = logs.of(__name__)

FAILURES_MAX: Final = 10
"""The number of failed authentications after which a client address must wait before it tries again."""
FORGIVEN_S: Final = 6
"""Every this many seconds, one failed authentication of an address is forgotten."""
ADDRESSES_MAX: Final = 10_000
"""The most addresses whose failures are counted. Beyond that, the address with the oldest last failure is dropped."""
LOG_INTERVAL_S: Final = 10
"""Minimum seconds between two warnings about blocked addresses. Each warning counts the suppressed warnings."""
_PREFIX_BITS: Final = 64
"""IPv6 addresses are counted by network of this size, because one client can use all its addresses."""
CALLERS_MAX: Final = 10_000
"""The most callers whose request rate is tracked. Beyond that, the caller that has been idle longest is dropped."""
_DOTS_OF_JWT: Final = 2
_HINT: Final = "send the header Authorization: Bearer <token>"
_HINT_FOR_CLIENTS: Final = (
    "for cqueue's own clients and workers, set CQUEUE_TOKEN, or pass `token` if the code passes an address"
)


class Admission:
    """Authenticates callers, and decides which routes they may call (RFC 6750).

    request_rate: the requests per second allowed for each caller, or 0 for no limit.
    """

    def __init__(self, access: Access, *, request_rate: int = 0) -> None:
        self._access = access
        self._failures = {kind: FailedLogins() for kind in ("token", "jwt", "ticket")}
        self._limiter = RateLimiter(request_rate) if request_rate else None

    def admit(self, environ: Environ, route: Route, headers: list[tuple[str, str]]) -> None:
        """Store the authenticated caller in `environ`, and refuse the request if the caller's role or rate forbids it.

        headers: a list to which rate limit headers are appended. The response gets them even if it is an error.
        """
        if not self._access.is_on:
            environ[PRINCIPAL] = ANYBODY
            if self._limiter is None:
                return
        spec = route.spec
        is_open = spec.roles is None
        # Browsers send CORS preflights without a token (Fetch, CORS-preflight). They change nothing.
        if self._access.is_on and not is_open and environ["REQUEST_METHOD"] != "OPTIONS":
            principal = environ[PRINCIPAL] = client_of(environ).caller = self._caller(environ, spec)
            if route.name:
                principal.check_role(route.name, spec.roles or frozenset())
            if principal.grants:  # saves most requests a call
                environ[PRINCIPAL] = principal.acting_as(spec.roles or frozenset())
        if self._limiter is None or is_open:
            return
        # An SDK of SQS gives up after a few tries. A message that it could not delete is delivered again.
        if not (spec.speaks_sqs and sqs.is_about_held_messages(environ)):
            self._limiter.check(environ, headers)

    def knows_caller(self, environ: Environ) -> bool:
        """Whether the node needs no token, or knows that of a request to be valid. No failure is counted."""
        if not self._access.is_on:
            return True
        scheme, _, token = (bearer_of(environ) or "").partition(" ")
        return scheme.lower() == "bearer" and self._access.recall(token.strip()) is not None

    def _caller(self, environ: Environ, spec: RouteSpec) -> Principal:
        header = bearer_of(environ) if spec.speaks_sqs else environ.get("HTTP_AUTHORIZATION")
        if header is None:
            is_of_output = spec.query is not None and issubclass(spec.query, OutputEventsParameters)
            takes_ticket = is_of_output or (spec.query is not None and issubclass(spec.query, TicketParameters))
            shown = parse_qs(environ["QUERY_STRING"]).get("ticket") if takes_ticket else None
            if shown is None:
                raise Problem("unauthenticated", f"authentication required: {_HINT}; {_HINT_FOR_CLIENTS}")
            # Only the cluster of the job can check a ticket for its output, so the route's handler does that.
            principal = UNCHECKED if is_of_output else self._access.redeem(shown[0])
            if principal is None:
                raise self._refusal(environ, "ticket", "the ticket is invalid or has expired")
            return principal
        scheme, _, token = header.partition(" ")
        if scheme.lower() != "bearer":
            raise Problem("unauthenticated", f"unsupported authentication scheme: {_HINT}")
        token = token.strip()
        try:
            return self._access.recall(token) or self._access.check(token)
        except InvalidToken as error:
            kind = "jwt" if token.count(".") == _DOTS_OF_JWT else "token"
            raise self._refusal(environ, kind, str(error)) from None

    def _refusal(self, environ: Environ, kind: str, why: str) -> Problem:
        failures, address = self._failures[kind], environ.get("REMOTE_ADDR", "")
        wait_s = failures.wait_s(address)
        if wait_s:
            return Problem(
                "too_many_failures",
                "too many invalid tokens came from your IP address: check your token, and retry later",
                retry_after_s=wait_s,
            )
        failures.count(address)
        return Problem("invalid_token", f"the token is invalid: {why}")


class RateLimiter:
    """Limits the request rate of each caller with a token bucket, by its identity or else its address.

    Each web process counts separately, so a caller with one connection has one bucket. A request about many jobs counts
    once. Messages on a WebSocket are not counted. rate: requests per second, and the size of the burst.

    Sources of the responses: RFC 6585, 4 (status 429), and draft-ietf-httpapi-ratelimit-headers-10.
    """

    def __init__(self, rate: int, now_s: Callable[[], float] = time.monotonic) -> None:
        self._rate = rate
        self._now_s = now_s
        self._buckets: dict[str, TokenBucket] = {}

    def check(self, environ: Environ, headers: list[tuple[str, str]]) -> None:
        """Count a request, append the `RateLimit` headers to `headers`, and raise `Problem` if the rate is exceeded."""
        principal: Principal | None = environ.get(PRINCIPAL)
        if principal is None or principal is ANYBODY or principal is UNCHECKED:
            caller = address_key(environ.get("REMOTE_ADDR", ""))
        else:
            caller = principal.identity
        now_ms = int(self._now_s() * 1000)
        bucket = self._buckets.pop(caller, None) or TokenBucket.full(self._rate * 1000, self._rate, now_ms)
        self._buckets[caller] = bucket
        if len(self._buckets) > CALLERS_MAX:
            del self._buckets[next(iter(self._buckets))]
        may_pass = bucket.available(now_ms) > 0
        bucket.spend(int(may_pass), now_ms)
        wait_s = ceil(max(0, bucket.next_ms() - now_ms) / 1000)
        headers += (
            ("RateLimit-Policy", f'"caller";q={self._rate};w=1'),
            ("RateLimit", f'"caller";r={bucket.available(now_ms)};t={wait_s}'),
        )
        if not may_pass:
            detail = (
                f"too many requests: the limit is {self._rate} requests per second. Slow down, or send jobs in batches"
            )
            raise Problem("too_many_requests", detail, retry_after_s=wait_s)


class FailedLogins:
    """Counts failed authentications by client address, and makes an address with too many failures wait.

    Each process counts separately, and so does each kind of credential. Valid credentials are accepted whatever the
    count, because clients can share an address, such as that of a proxy.

    _forgiven_at: for each address, when all its failures have expired. The address that failed last comes last.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._forgiven_at: dict[str, float] = {}
        self._unlogged = 0
        self._log_at = float("-inf")

    def wait_s(self, address: str) -> int:
        """The seconds that an address must wait before its next attempt, or 0 if it may try now."""
        debt_s = self._forgiven_at.get(address_key(address), 0.0) - self._now_s()
        return max(0, ceil(debt_s - (FAILURES_MAX - 1) * FORGIVEN_S))

    def count(self, address: str) -> None:
        """Count a failed authentication from `address`, and log a warning if the address now has to wait."""
        key, now_s = address_key(address), self._now_s()
        self._forgiven_at[key] = max(self._forgiven_at.pop(key, 0.0), now_s) + FORGIVEN_S
        if len(self._forgiven_at) > ADDRESSES_MAX:
            del self._forgiven_at[next(iter(self._forgiven_at))]
        if self.wait_s(address):
            self._log(key)

    def _log(self, key: str) -> None:
        if self._now_s() < self._log_at:
            self._unlogged += 1
            return
        log.warning("callers_told_to_wait", address=key, others=self._unlogged)
        self._unlogged, self._log_at = 0, self._now_s() + LOG_INTERVAL_S


def address_key(address: str) -> str:
    """The key under which an address is counted: the address itself, or the network of an IPv6 address."""
    if ":" not in address:
        return address
    parsed = parse_address(address.partition("%")[0])
    if isinstance(parsed, IPv6Address):
        return str(IPv6Network((parsed, _PREFIX_BITS), strict=False))
    return address if parsed is None else str(parsed)


# -- web pages -----------------------------------------------------------------------------------------

PREFLIGHT_S: Final = 7_200
"""Seconds for which browsers may cache a preflight response. Chromium's maximum."""
REQUEST_HEADERS: Final = (
    "Authorization",
    "Consumer-Id",
    "Consumer-Knows",
    "Consumer-Load",
    "Consumer-Sequence",
    "Content-Type",
    "Dequeue-Key",
    "Idempotency-Awaited",
    "Idempotency-Key",
    "Last-Event-ID",
    "Prefer",
    "X-Request-Id",
)
"""Request headers that allowed pages may send, beyond those that every page may send."""
ANSWER_HEADERS: Final = ("Location", "Preference-Applied", "Retry-After", "X-Cqueue-Index", "X-Request-Id")
"""Response headers that allowed pages may read, beyond those that every page may read."""

_SAFE: Final = frozenset({"GET", "HEAD", "OPTIONS"})
_OWN: Final = frozenset({"same-origin", "none"})
"""Values of `Sec-Fetch-Site` for this node's own pages, and for addresses that the user typed or opened directly."""
_VARY: Final = ("Vary", "Origin")
_EXPOSE: Final = ("Access-Control-Expose-Headers", ", ".join(ANSWER_HEADERS))


class Origins:
    """Controls access by web pages: adds CORS headers for allowed origins, and refuses changes by other pages.

    A request with neither `Origin` nor `Sec-Fetch-Site` does not come from a page of another origin, and is not
    concerned. For reads, browsers enforce the rules: they show a page the response only if its headers allow that. For
    changes that is not enough. Browsers send a preflight only for some requests, and not for a WebSocket or for a
    `POST` with a form's content type or without one. So all changes by pages of origins that are not allowed are
    refused here. Browsers send `Origin` with every method but `GET` and `HEAD`, as `null` if they hide it.

    This is not authentication: clients other than browsers can send any `Origin`. Sources: Fetch
    (https://fetch.spec.whatwg.org) 3.1, the `Origin` header, and 3.3, CORS, which includes preflights; Fetch Metadata
    (https://www.w3.org/TR/fetch-metadata/) 2.4, `Sec-Fetch-Site`.

    app: provides the methods of each path.
    allowed: the allowed origins as browsers write them, or just `*` for all origins.
    """

    def __init__(self, app: Application, allowed: tuple[str, ...]) -> None:
        self._app = app
        self._allowed = frozenset(allowed)
        self._any = ANY_ORIGIN in allowed

    def check(self, environ: Environ, headers: list[tuple[str, str]]) -> Answer | None:
        """Refuse a change by a page whose origin is not allowed. Return the answer to a CORS preflight, or else None.

        headers: a list to which CORS headers are appended. The response gets them even if it is an error.
        """
        origin = environ.get("HTTP_ORIGIN")
        if self._any or origin in self._allowed:
            headers += (("Access-Control-Allow-Origin", ANY_ORIGIN if self._any else origin or ""), _EXPOSE, _VARY)
            return self._preflight(environ) if environ["REQUEST_METHOD"] == "OPTIONS" else None
        headers.append(_VARY)
        if _changes(environ) and _is_foreign(environ):
            detail = (
                f"pages from {origin or 'another origin'} may not call this node: the origin is not in "
                "--allowed-origins"
            )
            raise Problem("origin_not_allowed", detail)
        return None

    def _preflight(self, environ: Environ) -> Answer | None:
        """Answer a CORS preflight (Fetch 3.3.2). Return None if the request is no preflight, or no route has its path.

        All preflights to a path get the same answer, which the browser compares with the request that it wants to send.
        """
        routes = self._app.create_url_adapter(Request(environ, populate_request=False))
        methods = sorted(routes.allowed_methods()) if routes else []
        if not methods or "HTTP_ACCESS_CONTROL_REQUEST_METHOD" not in environ:
            return None
        headers = (
            ("Access-Control-Allow-Methods", ", ".join(methods)),
            ("Access-Control-Allow-Headers", ", ".join(REQUEST_HEADERS)),
            ("Access-Control-Max-Age", str(PREFLIGHT_S)),
        )
        return Answer(204, b"", None, headers)


def is_of_page(environ: Environ) -> bool:
    """Whether a web page in a browser sent the request. Only such requests need a check of their origin."""
    return "HTTP_ORIGIN" in environ or "HTTP_SEC_FETCH_SITE" in environ


def _changes(environ: Environ) -> bool:
    """Whether the request may change something. A WebSocket always may: its messages are not known yet."""
    return environ["REQUEST_METHOD"] not in _SAFE or "HTTP_UPGRADE" in environ


def _is_foreign(environ: Environ) -> bool:
    """Whether a page of an origin other than this node's sent the request.

    Pages cannot set `Sec-Fetch-Site`, and it stays correct behind a proxy that rewrites `Host`. Browsers send it only
    over TLS and to localhost. Otherwise `Origin` is compared with `Host`, without the scheme, which is unknown behind a
    proxy.
    """
    site = environ.get("HTTP_SEC_FETCH_SITE")
    if site is not None:
        return site not in _OWN
    host = environ["HTTP_ORIGIN"].partition("://")[2]
    return not host or host != environ.get("HTTP_HOST")
