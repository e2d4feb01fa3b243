"""`GET /events` while the replica refuses it."""

from __future__ import annotations

import pytest

from cqueue.server.node import ipc
from cqueue.server.web.routes import events
from tests.server.web.web import Web


@pytest.mark.parametrize("code", ["not_ready", "too_many_followers"])
def test_an_event_source_gets_temporary_errors_as_a_stream(web: Web, code: str) -> None:
    """An EventSource does not reconnect after a 503, which other clients get."""
    web.replica.failure = (ipc.UNAVAILABLE, ipc.Failure(code, "the replica's sentence"))
    told = web.send("GET", "/events", accept=events.EVENTS)
    assert (told.status, told.headers["Content-Type"]) == (200, "text/event-stream; charset=utf-8")
    end = b'event: end\ndata: {"code":"%b","detail":"the replica\'s sentence"}\n\n' % code.encode()
    assert told.body == b"retry: 1000\n\n" + end
    for accept in ("*/*", "text/event-stream, */*"):
        refused = web.send("GET", "/events", accept=accept)
        assert (refused.status, refused.json["code"]) == (503, code)


def test_an_event_source_gets_410_for_events_that_are_gone(web: Web) -> None:
    """It does not reconnect after that, and a new attempt would fail as well."""
    web.replica.failure = (ipc.REFUSED, ipc.Failure("events_gone", "the replica's sentence"))
    refused = web.send("GET", "/events", accept=events.EVENTS)
    assert (refused.status, refused.json["code"]) == (410, "events_gone")
