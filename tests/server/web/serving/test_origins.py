"""Pages of other origins (CORS) with a real node: `--allowed-origins` applies to requests and event streams."""

from __future__ import annotations

from typing import Final

from tests.harness.fixtures import StartNode
from tests.server.web.routes.event_stream import following

APP: Final = "https://app.example"
OTHER: Final = {"Origin": "https://other.example"}


def test_only_allowed_origins_may_send_changes(start_node: StartNode) -> None:
    """A refused request has no effect."""
    node = start_node(allowed_origins=f"http://localhost:8080,{APP}")
    made = node.ask("PUT", "/jobs/enqueue", {}, headers={"Origin": APP})
    assert (made.status, made.headers["access-control-allow-origin"]) == (201, APP)
    refused = node.ask("POST", "/jobs/dequeue", headers=OTHER)
    assert (refused.status, refused.body["code"]) == (403, "origin_not_allowed")
    assert node.call("GET", "/jobs/1").body["status"] == "QUEUED"


def test_event_streams_follow_the_same_origin_rules(start_node: StartNode) -> None:
    """With `*`, pages of any origin may read them."""
    node = start_node(allowed_origins="*")
    node.call("PUT", "/jobs/enqueue")
    with following(node, "?after=0.0", Origin=APP) as stream:
        assert stream.answer.headers["Access-Control-Allow-Origin"] == "*"
        assert [(event, job) for _, event, job in stream.events(1)] == [("enqueue", 1)]
