"""Fixtures with a browser and a web site. Without Chromium, every test in this folder fails.

site       serves an empty page, under two names: `near` is on the same site as the node (127.0.0.1), `far` on another
           one (localhost). Both have another origin than the node, as their port is another one.
open_page  opens a page in a browser profile that is new for each test
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

import pytest
from playwright.sync_api import Browser, Page, sync_playwright

from tools.chromium import ARGUMENTS, CHROMIUM

PATIENCE_MS: Final = 30_000
_PAGE: Final = b"<!doctype html><title>a page</title>"

OpenPage = Callable[[str], Page]
"""Opens a page at an address."""


class Site:
    """A web site that is not the node's."""

    def __init__(self, port: int) -> None:
        self.near = f"http://127.0.0.1:{port}"
        self.far = f"http://localhost:{port}"


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", str(len(_PAGE)))
        self.end_headers()
        self.wfile.write(_PAGE)

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Headless Chromium with a temporary profile. Playwright's event loop must not outlast these tests."""
    if CHROMIUM is None:
        pytest.fail("no Chromium: `make browser` installs it where it can", pytrace=False)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=ARGUMENTS, timeout=2 * PATIENCE_MS)
        yield browser
        browser.close()


@pytest.fixture(scope="session")
def site() -> Iterator[Site]:
    """The site, on a free port."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield Site(server.server_address[1])
        server.shutdown()
        thread.join()


@pytest.fixture
def open_page(browser: Browser) -> Iterator[OpenPage]:
    """Opens pages that are closed after the test."""
    with browser.new_context() as context:
        context.set_default_timeout(PATIENCE_MS)

        def open_at(address: str) -> Page:
            page = context.new_page()
            page.goto(address)
            return page

        yield open_at
