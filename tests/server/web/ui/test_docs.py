"""`GET /docs`: Swagger UI with the OpenAPI document, under the page's Content-Security-Policy."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.harness.fixtures import StartNode
from tests.harness.processes import Node
from tests.server.web.ui.conftest import PATIENCE_MS, OpenPage
from tests.server.web.ui.pages import url_of

if TYPE_CHECKING:
    from playwright.sync_api import Page

pytestmark = pytest.mark.browser

ENQUEUE = "#operations-jobs-enqueue"


def given_page(node: Node, open_page: OpenPage) -> tuple[Page, list[str], list[str]]:
    """The loaded page, the URLs that it requested, and the messages in the browser's console."""
    page = open_page("about:blank")
    page.set_default_timeout(4 * PATIENCE_MS)  # Swagger UI takes many seconds of CPU time to draw all routes.
    asked: list[str] = []
    complaints: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    page.on("console", lambda message: complaints.append(message.text))
    page.on("pageerror", lambda error: complaints.append(str(error)))
    page.goto(f"{url_of(node)}/docs")
    page.wait_for_selector(ENQUEUE)
    return page, asked, complaints


def test_the_page_shows_every_route_and_loads_nothing_from_other_hosts(
    start_node: StartNode, open_page: OpenPage
) -> None:
    """Its Content-Security-Policy blocks nothing that it needs."""
    node = start_node()
    page, asked, complaints = given_page(node, open_page)
    paths = node.call("GET", "/openapi.json").body["paths"]
    assert page.locator(".opblock").count() == sum(map(len, paths.values()))
    assert {url.startswith(f"{url_of(node)}/") for url in asked} == {True}
    assert complaints == []


def test_a_request_can_be_sent_from_the_page(start_node: StartNode, open_page: OpenPage) -> None:
    """The example in the form is a valid job."""
    node = start_node()
    page, _, complaints = given_page(node, open_page)
    for button in (".opblock-summary-control", ".try-out__btn", ".execute"):
        page.locator(f"{ENQUEUE} {button}").click()
    page.wait_for_selector(f"{ENQUEUE} .live-responses-table")
    job = node.call("GET", "/jobs/1").body
    assert (job["queue"], job["type"], job["payload"]) == ("mail", "receipt", {"to": "ada@example.org"})
    assert complaints == []
