"""Who may call a node: limits for wrong tokens and for requests, and pages of other origins."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest
from werkzeug.test import Client, TestResponse

from cqueue.server.web.auth.principal import PRINCIPAL, Principal, identity_of
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.serving import admission
from cqueue.server.web.serving.admission import (
    ANSWER_HEADERS,
    FAILURES_MAX,
    FORGIVEN_S,
    PREFLIGHT_S,
    REQUEST_HEADERS,
    FailedLogins,
    RateLimiter,
)
from tests.server.web.callers import Callers, SecuredApp, given_secured_app_with_replica
from tests.server.web.conftest import given_app
from tests.server.web.stand_in_replica import StandInReplica


class Clock:
    """A clock that tests advance."""

    def __init__(self) -> None:
        self.now_s = 1_000.0

    def __call__(self) -> float:
        """The time in seconds."""
        return self.now_s


@pytest.fixture
def clock() -> Clock:
    """A clock that advances only when the test sets it."""
    return Clock()


def given_failures(clock: Clock, address: str, count: int) -> FailedLogins:
    """`count` failures of one address."""
    counted = FailedLogins(clock)
    for _ in range(count):
        counted.count(address)
    return counted


def test_a_few_failures_cause_no_delay(clock: Clock) -> None:
    """A token may be mistyped, or may have just expired."""
    assert given_failures(clock, "10.0.0.1", FAILURES_MAX - 1).wait_s("10.0.0.1") == 0


def test_after_many_failures_one_attempt_is_allowed_per_interval(clock: Clock) -> None:
    """One failure is forgiven every FORGIVEN_S seconds."""
    counted = given_failures(clock, "10.0.0.1", FAILURES_MAX)
    assert counted.wait_s("10.0.0.1") == FORGIVEN_S
    clock.now_s += FORGIVEN_S
    assert counted.wait_s("10.0.0.1") == 0
    counted.count("10.0.0.1")
    assert counted.wait_s("10.0.0.1") == FORGIVEN_S
    clock.now_s += FAILURES_MAX * FORGIVEN_S
    counted.count("10.0.0.1")
    assert counted.wait_s("10.0.0.1") == 0


@pytest.mark.parametrize(
    ("address", "same", "other"),
    [
        ("10.0.0.1", "10.0.0.1", "10.0.0.2"),
        ("2001:db8:0:1::1", "2001:db8:0:1:ffff::2", "2001:db8:0:2::1"),
        ("fe80::1%eth0", "fe80::2%eth0", "fe80:0:0:1::1"),
        ("no:address", "no:address", "10.0.0.1"),
    ],
)
def test_addresses_are_counted_separately(clock: Clock, address: str, same: str, other: str) -> None:
    """IPv6 addresses by their /64."""
    counted = given_failures(clock, address, FAILURES_MAX)
    assert counted.wait_s(same) > 0
    assert counted.wait_s(other) == 0


def test_the_number_of_counted_addresses_is_limited(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    """The address whose latest failure is the oldest is dropped."""
    monkeypatch.setattr(admission, "ADDRESSES_MAX", 2)
    counted = given_failures(clock, "a", FAILURES_MAX)
    counted.count("b")
    counted.count("a")
    counted.count("c")
    assert counted.wait_s("a") > 0
    counted.count("d")
    counted.count("e")
    assert counted.wait_s("a") == 0


def test_the_log_has_one_line_per_interval(clock: Clock, caplog: pytest.LogCaptureFixture) -> None:
    """Guessing must not fill the log; the next line has the number of omitted ones."""
    counted = given_failures(clock, "10.0.0.1", FAILURES_MAX + 5)
    clock.now_s += admission.LOG_INTERVAL_S
    counted.count("10.0.0.1")

    said = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert said == ["callers_told_to_wait address=10.0.0.1 others=0", "callers_told_to_wait address=10.0.0.1 others=5"]


# -- the rate limit of callers, and its headers ----------------------------------------------------


RATE = 2


def may_pass(limiter: RateLimiter, address: str = "10.0.0.1", name: str | None = None) -> bool:
    """Whether a request of a caller passes, by its token's name or its address."""
    environ: dict[str, Any] = {"REMOTE_ADDR": address}
    if name is not None:
        environ[PRINCIPAL] = Principal(name, frozenset(("admin",)), identity=identity_of("token", name))
    try:
        limiter.check(environ, [])
    except Problem:
        return False
    return True


def test_requests_pass_at_the_configured_rate(clock: Clock) -> None:
    """Those of one second at once, then one each half second; refused requests are not counted."""
    limiter = RateLimiter(RATE, clock)
    assert [may_pass(limiter) for _ in range(4)] == [True, True, False, False]
    clock.now_s += 0.5
    assert [may_pass(limiter) for _ in range(2)] == [True, False]
    clock.now_s += 60
    assert [may_pass(limiter) for _ in range(3)] == [True, True, False]


def test_callers_are_counted_separately(clock: Clock) -> None:
    """By the identity of their token from any address; without a token by their address, or its network."""
    limiter = RateLimiter(1, clock)
    assert may_pass(limiter, name="ann")
    assert not may_pass(limiter, "10.0.0.2", name="ann")
    assert may_pass(limiter, name="bob")
    assert may_pass(limiter)
    assert may_pass(limiter, "2001:db8::1")
    assert not may_pass(limiter, "2001:db8::2")


def test_the_number_of_counted_callers_is_limited(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller that has been idle for longest is dropped."""
    monkeypatch.setattr(admission, "CALLERS_MAX", 2)
    limiter = RateLimiter(1, clock)
    assert all(may_pass(limiter, name=name) for name in ("ann", "bob"))
    assert not may_pass(limiter, name="ann")
    assert may_pass(limiter, name="eve")
    assert not may_pass(limiter, name="ann")
    assert may_pass(limiter, name="bob")


def test_the_headers_tell_how_many_requests_are_left_and_how_long_to_wait(clock: Clock, wording) -> None:
    """So does the refusal."""
    limiter, headers = RateLimiter(RATE, clock), []
    limiter.check({}, headers)
    limiter.check({}, headers)
    with pytest.raises(Problem) as refused:
        limiter.check({}, headers)
    assert refused.value.detail == wording
    assert [text for name, text in headers if name == "RateLimit"] == [
        '"caller";r=1;t=0',
        '"caller";r=0;t=1',
        '"caller";r=0;t=1',
    ]
    assert (refused.value.code, refused.value.retry_after_s) == ("too_many_requests", 1)


@pytest.fixture
def secured(
    tmp_path: Path, own_replica: StandInReplica, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> Iterator[SecuredApp]:
    """An application that allows each caller one request a second; its clock does not advance."""
    monkeypatch.setattr(admission, "RateLimiter", partial(RateLimiter, now_s=clock))
    callers = Callers(tmp_path)
    callers.add("viewer", "viewer")
    with given_secured_app_with_replica(callers, own_replica, request_rate=1) as secured:
        yield secured


def test_every_response_has_the_rate_limit_headers(secured: SecuredApp) -> None:
    """Also refusals. Health checks have no caller and are not counted."""
    first, second = (secured.call("viewer", "GET", "/jobs/stats") for _ in range(2))

    assert (first.status_code, first.headers["RateLimit"]) == (200, '"caller";r=0;t=1')
    assert first.headers["RateLimit-Policy"] == '"caller";q=1;w=1'
    assert (second.status_code, second.headers["Retry-After"]) == (429, "1")
    assert second.headers["RateLimit"] == '"caller";r=0;t=1'
    assert second.json is not None
    assert second.json["code"] == "too_many_requests"
    for _ in range(3):
        health = secured.call(None, "GET", "/livez")
        assert (health.status_code, "RateLimit" in health.headers) == (200, False)


def test_unauthenticated_requests_are_not_counted(secured: SecuredApp) -> None:
    """They always get 401."""
    for _ in range(3):
        assert secured.call(None, "GET", "/jobs/stats").status_code == 401


# -- CORS ------------------------------------------------------------------------------------------


APP: Final = "https://app.example"
OTHER: Final = "https://other.example"
HOST: Final = "queue.example:3000"
SHOWN: Final = "Access-Control-Allow-Origin"
CHANGES: Final = [
    ("PUT", "/jobs/enqueue"),
    ("POST", "/jobs/dequeue"),
    ("POST", "/jobs/1/conclude"),
    ("DELETE", "/jobs/1"),
    ("PATCH", "/queues/default"),
    ("POST", "/no/such/path"),
]


def sent(client: Client, method: str, path: str, **headers: str) -> TestResponse:
    """The response to a request to HOST; `sec_fetch_site=` is the header `Sec-Fetch-Site`."""
    lines = {name.replace("_", "-"): value for name, value in headers.items()}
    return client.open(path, method=method, headers={"Host": HOST, **lines}, buffered=True)


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": OTHER},
        {"origin": "null"},
        {"origin": ""},
        {"origin": "http://queue.example"},
        {"origin": f"{APP}.other.example"},
        {"origin": OTHER, "sec_fetch_site": "cross-site"},
        {"origin": f"http://{HOST}", "sec_fetch_site": "cross-site"},
        {"sec_fetch_site": "cross-site"},
        {"sec_fetch_site": "same-site"},
        {"sec_fetch_site": "same-origin, cross-site"},
    ],
    ids=str,
)
def test_a_page_of_another_origin_changes_nothing(headers: dict[str, str]) -> None:
    """Refused before any route runs; the page may not read the response either."""
    with given_app(APP) as app:
        client = Client(app)
        assert sent(client, "PUT", "/jobs/enqueue").status_code == 201
        for method, path in CHANGES:
            answer = sent(client, method, path, x_request_id="mine", **headers)
            problem = answer.get_json()
            assert (answer.status_code, problem["code"], problem["instance"]) == (403, "origin_not_allowed", path)
            assert "--allowed-origins" in problem["detail"]
            assert (answer.headers["X-Request-Id"], answer.headers["Vary"]) == ("mine", "Origin")
            assert SHOWN not in answer.headers
        assert sent(client, "GET", "/jobs/1").get_json()["status"] == "QUEUED"
        assert sent(client, "GET", "/jobs/2").status_code == 404


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"origin": f"http://{HOST}"},
        {"origin": f"https://{HOST}"},
        {"origin": f"http://{HOST}", "sec_fetch_site": "same-origin"},
        {"origin": "https://public.example", "sec_fetch_site": "same-origin"},
        {"sec_fetch_site": "none"},
    ],
    ids=str,
)
def test_pages_of_the_same_origin_and_other_clients_need_no_permission(headers: dict[str, str]) -> None:
    """Also behind a proxy that rewrites Host, if the browser reports the same origin in Sec-Fetch-Site."""
    with given_app() as app:
        answer = sent(Client(app), "POST", "/jobs/dequeue", **headers)
        assert answer.status_code == 204
        assert SHOWN not in answer.headers


@pytest.mark.parametrize("content_type", ["application/x-www-form-urlencoded", "text/plain", None])
@pytest.mark.parametrize("origin", [OTHER, "null"])
def test_a_form_of_another_origin_changes_nothing(origin: str, content_type: str | None) -> None:
    """Browsers send it without a preflight. Without TLS, except on localhost, only `Origin` shows its source."""
    with given_app(APP) as app:
        client = Client(app)
        for path in ("/jobs/dequeue", "/jobs/cancel", "/queues/default/pause"):
            for host in (HOST, ""):
                answer = client.post(
                    path, data=b"{}", content_type=content_type, headers={"Host": host, "Origin": origin}
                )
                assert (answer.status_code, answer.get_json()["code"]) == (403, "origin_not_allowed")


@pytest.mark.parametrize(("allowed", "shown"), [(APP, APP), ("*", "*")])
@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("PUT", "/jobs/enqueue", 201),
        ("POST", "/jobs/dequeue", 204),
        ("POST", "/jobs/7/conclude", 404),
        ("PUT", "/jobs/enqueue?x=1", 422),
        ("GET", "/jobs/stats", 200),
        ("GET", "/no/such/path", 404),
        ("PUT", "/jobs/stats", 405),
    ],
)
def test_an_allowed_page_may_read_every_response(allowed: str, shown: str, method: str, path: str, status: int) -> None:
    """Also errors, with the headers that clients need."""
    with given_app(allowed) as app:
        answer = sent(Client(app), method, path, origin=APP, sec_fetch_site="cross-site")
        assert answer.status_code == status
        assert answer.headers.getlist(SHOWN) == [shown]
        assert answer.headers["Access-Control-Expose-Headers"] == ", ".join(ANSWER_HEADERS)
        assert answer.headers["Vary"] == "Origin"
        assert "Access-Control-Allow-Credentials" not in answer.headers


def test_a_page_of_another_origin_cannot_read_responses() -> None:
    """The browser withholds them. `Vary` keeps caches from returning the response for another origin."""
    with given_app(APP) as app:
        answer = sent(Client(app), "GET", "/jobs/stats", origin=OTHER, sec_fetch_site="cross-site")
        assert (answer.status_code, answer.headers["Vary"]) == (200, "Origin")
        assert SHOWN not in answer.headers


@pytest.mark.parametrize(
    ("path", "methods"),
    [
        ("/jobs/enqueue", {"PUT", "POST", "OPTIONS"}),
        ("/jobs/dequeue", {"POST", "OPTIONS"}),
        ("/jobs/1", {"GET", "HEAD", "DELETE", "OPTIONS"}),
        ("/queues/mail", {"GET", "HEAD", "PATCH", "DELETE", "OPTIONS"}),
    ],
)
def test_a_preflight_of_an_allowed_origin_gets_all_methods(path: str, methods: set[str]) -> None:
    """All methods of the route, and the request headers that cqueue reads; browsers may cache the response."""
    with given_app(APP) as app:
        answer = sent(Client(app), "OPTIONS", path, origin=APP, access_control_request_method="PUT")
        assert (answer.status_code, answer.data) == (204, b"")
        assert set(answer.headers["Access-Control-Allow-Methods"].split(", ")) == methods
        assert answer.headers["Access-Control-Allow-Headers"] == ", ".join(REQUEST_HEADERS)
        assert answer.headers["Access-Control-Max-Age"] == str(PREFLIGHT_S)
        assert (answer.headers[SHOWN], answer.headers["Vary"]) == (APP, "Origin")


@pytest.mark.parametrize("path", ["/no/such/path", "/jobs/0", "//jobs/enqueue"])
def test_a_preflight_for_an_unknown_path_is_not_found(path: str) -> None:
    """404, which an allowed page may read."""
    with given_app(APP) as app:
        answer = sent(Client(app), "OPTIONS", path, origin=APP, access_control_request_method="GET")
        assert (answer.status_code, answer.headers[SHOWN]) == (404, APP)


def test_a_preflight_of_another_origin_gets_no_cors_headers() -> None:
    """The response is that to any OPTIONS, so the browser does not send the actual request."""
    with given_app(APP) as app:
        answer = sent(Client(app), "OPTIONS", "/jobs/enqueue", origin=OTHER, access_control_request_method="PUT")
        assert answer.status_code == 200
        assert not [name for name, _ in answer.headers if name.startswith("Access-Control")]


@pytest.mark.parametrize(
    ("origin", "status"), [(OTHER, 403), ("null", 403), (APP, 404), (f"http://{HOST}", 404), (None, 404)]
)
def test_a_websocket_is_opened_for_allowed_pages_only(origin: str | None, status: int) -> None:
    """Browsers send no preflight for a WebSocket, and show its messages to the page that opened it."""
    headers = {"upgrade": "websocket", "connection": "Upgrade"} | ({} if origin is None else {"origin": origin})
    with given_app(APP) as app:
        # The path is unknown: 404 means that the origin was accepted.
        assert sent(Client(app), "GET", "/no/such/path", **headers).status_code == status
