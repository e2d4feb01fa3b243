"""Opens the pages of a node, and sends requests from a page."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

from tests.harness.processes import Node
from tests.server.web.ui.conftest import OpenPage

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page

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


def findings(page: Page) -> list[str]:
    """All violations that axe-core finds, each with its rule and element."""
    from axe_playwright_python.sync_playwright import Axe  # noqa: PLC0415 - only tests with a browser need it

    if not page.evaluate("'axe' in window"):
        page.evaluate(Axe().axe_script)
    # `Axe.run` would send the library anew each time, and fetch the results of all rules.
    found = page.evaluate("axe.run({ resultTypes: ['violations'] }).then(results => results.violations)")
    return [
        f"{page.url}: {one['id']}: {json.dumps(node['target'])} {node['html'][:200]}"
        for one in found
        for node in one["nodes"]
    ]


def open_dialog(page: Page, button: str | re.Pattern[str]) -> Locator:
    """Press the first button with this name, and return its dialog."""
    page.get_by_role("button", name=button).first.click()
    return page.get_by_role("dialog")


def submit(dialog: Locator) -> None:
    """Press the button that sends a dialog's form."""
    dialog.locator("[type=submit]").click()
