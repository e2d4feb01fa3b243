"""Opens the pages of a node, and sends requests from a page."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.harness.processes import Node
from tests.web.ui.conftest import OpenPage

if TYPE_CHECKING:
    from playwright.sync_api import Page

ENQUEUE = """async url => {
    const answer = await fetch(url + "/jobs/enqueue", {
        method: "PUT",
        headers: {"Content-Type": "application/json", "Idempotency-Key": '"k"', "X-Request-Id": "mine"},
        body: JSON.stringify({type: "mail"}),
    });
    const read = name => answer.headers.get(name);
    return [answer.status, await answer.json(), read("Location"), Number(read("X-Cqueue-Index"))];
}"""


def url_of(node: Node) -> str:
    """The node's URL."""
    return f"http://{node.host}:{node.port}"


HOSTILE = '<img src=x onerror="window.hit = 1"><script>window.hit = 1</script>javascript:window.hit=1\'"><b>'
PLACE = "place => { location.hash = place; }"


def open_ui(open_page: OpenPage, node: Node, place: str = "#/") -> Page:
    """Open a view, and wait until it is shown."""
    page = open_page(f"{node.url}/ui{place}")
    page.wait_for_selector("h1")
    return page


def enqueue_by_hand(page: Page, queue: str, payload: str) -> None:
    """Enqueue a job with the form."""
    page.get_by_role("button", name="Enqueue", exact=True).first.click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Queue").fill(queue)
    dialog.get_by_label("Payload").fill(payload)
    dialog.get_by_role("button", name="Enqueue", exact=True).click()
