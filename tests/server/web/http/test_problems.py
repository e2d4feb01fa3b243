"""The format of errors, and the headers that clients need to react to them."""

from __future__ import annotations

import gc
import json
import weakref

import pytest
from werkzeug.test import EnvironBuilder

from cqueue.errors import OutcomeUnknown, Refused, Unavailable
from cqueue.server.node import ipc
from cqueue.server.web.http import problems
from cqueue.server.web.http.problems import KINDS, Problem
from tests.server.web.conftest import given_app
from tests.server.web.web import Web
from tests.support import eventually


def test_a_problem_has_all_members(web: Web, wording) -> None:
    """Those of RFC 9457, and those that cqueue adds."""
    reply = web.send("PUT", "/jobs/enqueue", {"type": ""}, x_request_id="mine-1")
    assert reply.json == {
        "type": "urn:cqueue:problem:invalid_field",
        "title": wording,
        "status": 422,
        "detail": wording,
        "instance": "/jobs/enqueue",
        "code": "invalid_field",
        "request_id": "mine-1",
        "pointer": "/type",
    }
    assert reply.headers["X-Request-Id"] == "mine-1"


def test_a_problem_that_concerns_no_field_has_no_pointer(web: Web) -> None:
    """The member is omitted, not null."""
    assert "pointer" not in web.send("GET", "/jobs/1").json


@pytest.mark.parametrize("given", ["", "two words", 'quo"te', "x" * 129, "\xe9"])
def test_an_unsafe_request_id_is_replaced(web: Web, given: str) -> None:
    """It is copied into headers and logs."""
    reply = web.request("GET", "/jobs/1", None, {"X-Request-Id": given})
    assert reply.json["request_id"] == reply.headers["X-Request-Id"] != given
    assert reply.json["request_id"].isalnum()


def test_the_instance_is_a_uri_reference(web: Web) -> None:
    """Percent-encoded like the path of the request."""
    assert web.send("GET", "/caf%C3%A9%20%22").json["instance"] == "/caf%C3%A9%20%22"


@pytest.mark.parametrize("code", KINDS)
def test_retry_after_is_sent_only_where_a_retry_may_help(code: str) -> None:
    """With 429, with 503 and with change_in_progress."""
    status, headers, body = problems.render(Problem(code, "why"), "/", "id")
    assert json.loads(body)["status"] == status == KINDS[code].status
    assert ("Retry-After" in dict(headers)) == (status in {429, 503} or code == "change_in_progress")


@pytest.mark.parametrize("code", KINDS)
def test_a_challenge_is_sent_only_where_another_token_may_help(code: str) -> None:
    """RFC 9110 requires it with every 401, RFC 6750 with a 403 for an insufficient scope."""
    status, headers, _ = problems.render(Problem(code, "why"), "/", "id")
    assert ("WWW-Authenticate" in dict(headers)) == (status == 401 or code == "insufficient_scope")


def test_each_class_of_errors_has_its_status() -> None:
    """Refused is 4xx, Unavailable 503, OutcomeUnknown 504."""
    assert KINDS[Refused.default_code].status == 422
    assert KINDS[Unavailable.default_code].status == 503
    assert KINDS[OutcomeUnknown.default_code].status == 504


def test_an_unknown_code_is_an_internal_error() -> None:
    """The table of codes should be complete, so this is a bug of cqueue."""
    assert Problem("no_such_code", "why").code == "internal"


@pytest.mark.parametrize(
    "call",
    [
        ("PUT", "/jobs/enqueue"),
        ("POST", "/jobs/dequeue"),
        ("POST", "/jobs/1/conclude"),
        ("POST", "/jobs/1/fail"),
        ("DELETE", "/jobs/1"),
        ("GET", "/jobs/1"),
        ("GET", "/jobs/1/history"),
        ("GET", "/jobs/1/explain"),
        ("GET", "/jobs/stats"),
        ("GET", "/jobs"),
        ("GET", "/queues"),
        ("GET", "/queues/default"),
        ("POST", "/queues/default/pause"),
        ("POST", "/queues/default/purge"),
        ("GET", "/cluster"),
        ("GET", "/readyz"),
    ],
)
@pytest.mark.parametrize(
    ("outcome", "code", "shown"),
    [
        (ipc.UNAVAILABLE, "no_leader", (503, "3")),
        (ipc.UNAVAILABLE, "shutting_down", (503, "3")),
        (ipc.UNKNOWN, "outcome_unknown", (504, None)),
    ],
)
def test_a_failure_of_the_replica_is_passed_on_to_the_client(
    web: Web, call: tuple[str, str], outcome: int, code: str, shown: tuple[int, str | None]
) -> None:
    """With its code, its detail, Retry-After and the index."""
    web.replica.failure = (outcome, ipc.Failure(code, "the replica's sentence", 3))
    reply = web.send(*call)
    assert (reply.status, reply.headers.get("Retry-After")) == shown
    assert (reply.json["code"], reply.json["detail"]) == (code, "the replica's sentence")
    assert reply.index == 0


def test_retry_after_is_never_zero(web: Web) -> None:
    """If the replica sets no time, it is one second."""
    web.replica.failure = (ipc.UNAVAILABLE, ipc.Failure("no_leader", "election"))
    assert web.send("GET", "/jobs/1").headers["Retry-After"] == "1"


def test_a_full_queue_is_answered_with_retry_after(web: Web) -> None:
    """503 queue_full, and no job is added."""
    web.send("PATCH", "/queues/default", {"max_depth": 2})
    reply = web.send("PUT", "/jobs/enqueue", [{}, {}, {}])
    assert (reply.status, reply.json["code"]) == (503, "queue_full")
    assert int(reply.headers["Retry-After"]) > 0
    assert web.send("GET", "/jobs/stats").json["total"] == 0


def test_an_unexpected_exception_is_logged_as_an_internal_error(own_web: Web) -> None:
    """500 without details of the code; the log has the traceback with the id of the request."""
    own_web.replica.garbage = b"\xc1"
    reply = own_web.send("GET", "/jobs/1", x_request_id="odd-one")
    assert (reply.status, reply.json["code"]) == (500, "internal")
    assert b"Traceback" not in reply.body
    assert b"msgspec" not in reply.body
    eventually(lambda: "request_failed request_id=odd-one method=GET path=/jobs/1\nTraceback" in own_web.log)


def test_a_refused_request_is_freed_at_once() -> None:
    """In a reference cycle, hundreds of large bodies would stay in memory until the next collection."""
    with given_app() as app:
        environ = EnvironBuilder(path="/queues/mail", method="PATCH", json={"no_such_setting": 1}).get_environ()
        body = weakref.ref(environ["wsgi.input"])
        gc.disable()
        try:
            assert app.wsgi_app.answer(environ).status.startswith("422")
            del environ
            assert body() is None
        finally:
            gc.enable()
