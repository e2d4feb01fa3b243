"""`WebSocket`: browsers connect to any server for any page, so the node has to check the origin."""

from __future__ import annotations

import pytest

from tests.harness.fixtures import StartNode
from tests.server.web.ui.conftest import OpenPage, Site
from tests.server.web.ui.pages import url_of

pytestmark = pytest.mark.browser

OPEN = """url => new Promise(settle => {
    const socket = new WebSocket(url.replace("http:", "ws:") + "/stream", "cqueue.v1");
    socket.onopen = () => settle("open");
    socket.onclose = event => settle(event.code);
})"""
ABNORMAL = 1006
"""What a page is told that a connection ended without a close frame (RFC 6455, 7.4.1)."""


WORK = """url => new Promise(settle => {
    const socket = new WebSocket(url.replace("http:", "ws:") + "/stream", "cqueue.v1");
    const say = (id, verb, body) => socket.send(JSON.stringify({do: verb, id, body}));
    socket.onopen = () => {
        say(1, "subscribe", {credit: 1});
        say(2, "enqueue", {payload: {from: "a page"}});
    };
    socket.onmessage = ({data}) => [JSON.parse(data)].flat().forEach(message => {
        if (message.event === "jobs") {
            const [job] = message.jobs;
            say(3, "conclude", {jobs: [{id: job.id, lease_token: job.lease_token, result: job.payload}]});
        } else if (message.re === 3) {
            socket.close(1000);
            settle(message.body.results);
        }
    });
    socket.onclose = event => settle(event.code);
})"""


def test_a_page_of_an_allowed_origin_can_open_a_stream(start_node: StartNode, open_page: OpenPage, site: Site) -> None:
    """It enqueues, receives and concludes a job over one connection."""
    node = start_node(allowed_origins=site.far)
    results = open_page(site.far).evaluate(WORK, url_of(node))
    assert results == [{"id": 1, "status": "CONCLUDED"}]
    assert node.call("GET", "/jobs/1").body["result"] == {"from": "a page"}


@pytest.mark.parametrize("name", ["near", "far"])
def test_a_page_of_another_origin_cannot_open_a_stream(
    start_node: StartNode, open_page: OpenPage, site: Site, name: str
) -> None:
    """It is refused with 403, which only the browser's console shows: the page sees a failed connection."""
    node = start_node(allowed_origins="https://app.example")
    page = open_page(getattr(site, name))
    with page.expect_console_message(lambda message: "WebSocket" in message.text) as said:
        assert page.evaluate(OPEN, url_of(node)) == ABNORMAL
    assert "Unexpected response code: 403" in said.value.text
