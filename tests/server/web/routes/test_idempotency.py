"""`Idempotency-Key` over HTTP: a repeated request gets the first response, and is applied once."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.types import constants
from tests.server.web.web import Reply, Web

CALLS = [
    ("PUT", "/jobs/enqueue", {"type": "MAIL"}),
    ("PUT", "/jobs/enqueue", [{}, {}]),
    ("POST", "/jobs/dequeue", {}),
    ("POST", "/jobs/dequeue", {"count": 2}),
    ("POST", "/jobs/1/conclude", {"result": 7}),
    ("POST", "/jobs/conclude/1", {}),
    ("POST", "/jobs/conclude", {"ids": [1, 2, 9]}),
    ("PUT", "/jobs/enqueue", {"unique_key": "k"}),
    ("PUT", "/jobs/enqueue", [{"unique_key": "k"}, {"unique_key": "k"}]),
    ("POST", "/jobs/1/fail", {"error": "boom"}),
    ("POST", "/jobs/fail", {"jobs": [{"id": 1, "retry_in_seconds": 0}, {"id": 3}]}),
    ("POST", "/jobs/1/release", {}),
    ("POST", "/jobs/release", {"ids": [1, 2, 3]}),
    ("POST", "/jobs/1/extend", {"lease_seconds": 5}),
    ("POST", "/jobs/extend", {"ids": [1, 2, 3]}),
    ("POST", "/jobs/1/progress", {"percent": 5}),
    ("POST", "/jobs/progress", {"ids": [1, 2, 3]}),
    ("POST", "/jobs/1/cancel", {}),
    ("POST", "/jobs/cancel", {"ids": [1, 3, 9]}),
    ("POST", "/jobs/purge", {"ids": [3, 1]}),
    ("POST", "/jobs/3/purge", {}),
    ("DELETE", "/jobs/3", {}),
    ("PATCH", "/queues/default", {"paused": True}),
    ("POST", "/queues/default/pause", {}),
    ("POST", "/queues/default/resume", {}),
    ("DELETE", "/queues/other", {}),
]


def _without_age(reply: Reply) -> Any:
    """The body without the fields of a queue that change with time."""
    shown = reply.json if reply.body else None
    return shown if shown is None else {k: v for k, v in shown.items() if k not in {"oldest_age_seconds", "rates"}}


@pytest.mark.parametrize(("method", "path", "body"), CALLS, ids=[f"{path} {body}" for _, path, body in CALLS])
def test_a_repeated_request_with_a_key_is_applied_once(web: Web, method: str, path: str, body: object) -> None:
    """For every route that changes something. The second response equals the first one."""
    web.send("PUT", "/jobs/enqueue", [{}, {}, {}])
    web.send("PATCH", "/queues/other", {"max_depth": 5})
    if method == "POST" and path != "/jobs/dequeue":
        web.send("POST", "/jobs/dequeue", {"count": 2})
    first = web.send(method, path, body, idempotency_key='"once"')
    stats = web.request("GET", "/jobs/stats").json
    again = web.send(method, path, body, idempotency_key='"once"')
    assert first.status < 300
    assert (again.status, again.headers.get("Location")) == (first.status, first.headers.get("Location"))
    assert _without_age(again) == _without_age(first)
    assert web.request("GET", "/jobs/stats").json == stats


def test_a_used_key_with_another_body_is_refused(web: Web) -> None:
    """422, and no job is added."""
    web.send("PUT", "/jobs/enqueue", {"payload": 1}, idempotency_key="k")
    reply = web.send("PUT", "/jobs/enqueue", {"payload": 2}, idempotency_key="k")
    assert (reply.status, reply.json["code"]) == (422, "key_reused")
    assert web.request("GET", "/jobs/stats").json["total"] == 1


@pytest.mark.parametrize(("one", "other"), [('"abc"', "abc"), (r'"a\"b\\c"', r'"a\"b\\c"'), ('"a b, c"', '"a b, c"')])
def test_a_key_may_be_quoted(web: Web, one: str, other: str) -> None:
    """The quotes are not part of the key."""
    first = web.send("PUT", "/jobs/enqueue", {}, idempotency_key=one)
    assert web.send("PUT", "/jobs/enqueue", {}, idempotency_key=other).json == first.json


@pytest.mark.parametrize(
    "value", ["", '""', "a b", "a,b", '"a', 'a"b', r'"a\b"', "é", "k" * (constants.KEY_CHARS_MAX + 1), '"tab\there"']
)
def test_an_invalid_key_is_refused(web: Web, value: str) -> None:
    """422 with a detail about the header; no job is added."""
    reply = web.send("PUT", "/jobs/enqueue", {}, idempotency_key=value)
    assert (reply.status, reply.json["code"]) == (422, "invalid_field")
    assert "Idempotency-Key" in reply.json["detail"]
    assert web.request("GET", "/jobs/stats").json["total"] == 0


def test_the_longest_key_is_accepted(web: Web) -> None:
    """It has KEY_CHARS_MAX characters."""
    assert web.send("PUT", "/jobs/enqueue", {}, idempotency_key="k" * constants.KEY_CHARS_MAX).status == 201


def test_a_request_that_its_session_no_longer_awaits_is_refused(web: Web) -> None:
    """The header counts only beside the key of a session, and then has to be a number."""

    def enqueue(key: str, awaited: str) -> Reply:
        return web.send("PUT", "/jobs/enqueue", {}, idempotency_key=key, idempotency_awaited=awaited)

    session = "5f0c9a17e2b84d36"
    assert [enqueue(f"{session}.{number}", number).json for number in "122"] == [{"id": 1}, {"id": 2}, {"id": 2}]
    assert enqueue(f"{session}.1", "1").json["code"] == "key_reused"
    assert "Idempotency-Awaited" in enqueue(f"{session}.3", "three").json["detail"]
    assert enqueue("order.1", "2").json == {"id": 3}
