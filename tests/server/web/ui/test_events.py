"""`EventSource` on `GET /events`."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.harness.fixtures import StartNode
from tests.server.web.ui.conftest import OpenPage, Site
from tests.server.web.ui.pages import ENQUEUE, url_of

pytestmark = pytest.mark.browser

FOLLOW = """url => {
    window.told = [];
    window.ends = [];
    window.failures = 0;
    window.source = new EventSource(url + "/events?after=0.0");
    source.onmessage = message => told.push(JSON.parse(message.data).id);
    source.addEventListener("end", message => ends.push(JSON.parse(message.data).code));
    source.onerror = () => failures++;
}"""
CLOSED = 2


def test_a_page_receives_events_and_continues_after_a_restart(
    start_node: StartNode, open_page: OpenPage, site: Site, tmp_path: Path
) -> None:
    """The browser reconnects with the id of the last event, so that none is lost or repeated."""
    node = start_node(allowed_origins=site.near, data_dir=str(tmp_path / "data"))
    page = open_page(site.near)
    page.evaluate(FOLLOW, url_of(node))
    assert page.evaluate(ENQUEUE, url_of(node))[0] == 201
    page.wait_for_function("told.length == 1")
    assert node.stop() == 0
    page.wait_for_function("ends.length == 1")
    node.start_ready()
    node.call("PUT", "/jobs/enqueue")
    # The URL asks for all events: without the `Last-Event-ID` header the first job's would be sent again.
    page.wait_for_function("told.length >= 2")
    assert page.evaluate("told") == [1, 2]


def test_a_page_receives_events_once_the_node_is_ready(start_node: StartNode, open_page: OpenPage, site: Site) -> None:
    """Until then the browser reconnects after each `not_ready`; after an HTTP error it would not."""
    node = start_node(allowed_origins=site.near, request_timeout_s=1)
    page = open_page(site.near)
    os.kill(node.replica_pid, signal.SIGSTOP)
    try:
        page.evaluate(FOLLOW, url_of(node))
        page.wait_for_function("ends.includes('not_ready')")
    finally:
        os.kill(node.replica_pid, signal.SIGCONT)
    node.call("PUT", "/jobs/enqueue")
    page.wait_for_function("told.length == 1")


@pytest.mark.parametrize("name", ["near", "far"])
def test_a_page_of_another_origin_receives_no_events(
    start_node: StartNode, open_page: OpenPage, site: Site, name: str
) -> None:
    """The browser closes the connection and does not reconnect."""
    node = start_node(allowed_origins="https://app.example")
    node.call("PUT", "/jobs/enqueue")
    page = open_page(getattr(site, name))
    page.evaluate(FOLLOW, url_of(node))
    page.wait_for_function(f"source.readyState == {CLOSED}")
    assert page.evaluate("[told, ends, failures]") == [[], [], 1]
