"""The page in docs/tasks/live-output.md, and the page of a job, show the output of a job while it is written."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import quote

import pytest
import urllib3
from playwright.sync_api import expect

from cqueue import Client
from tests.deploy.proxies import ROOT, nginx
from tests.harness.fixtures import Ports, StartCluster, StartCommand, StartNode
from tests.harness.processes import CQUEUE
from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import OpenPage, Site
from tests.server.web.ui.pages import HOSTILE, PLACE, open_ui
from tests.support import eventually

pytestmark = pytest.mark.browser


def test_the_page_of_the_guide_ends_with_the_text_of_the_successful_attempt(
    start_cluster: StartCluster,
    start_command: StartCommand,
    *,
    ports: Ports,
    open_page: OpenPage,
    site: Site,
    tmp_path: Path,
) -> None:
    """The page is reloaded, the worker is killed, and then the node that serves the stream behind nginx."""
    callers, port = Callers(tmp_path), ports.reserve()
    token = callers.add("shop", "operator")
    cluster = start_cluster(3, tokens=str(callers.path), allowed_origins=site.near)
    first, *others = servers = [f"{node.host}:{node.port}" for node in cluster.nodes]
    start_command(nginx(tmp_path, port, [first, *(f"{each} backup" for each in others)]))
    proxy = f"http://127.0.0.1:{port}"
    eventually(lambda: urllib3.request("GET", f"{proxy}/readyz").status == 200, ignoring=urllib3.exceptions.HTTPError)
    command = [
        "env",
        f"CQUEUE_TOKEN={token}",
        *CQUEUE,
        "worker",
        "tests.server.web.ui.writer:app",
        "--lease-seconds",
        "5",
    ]
    command += ["--node", ",".join(servers)]
    worker = start_command(command)
    with Client(*servers, token=token) as client:
        job = client.enqueue({"end_file": str(tmp_path / "end")}, type="answer", max_attempts=100)
        page = open_page(site.near)
        html = (
            (ROOT / "docs" / "tasks/live-output.md")
            .read_text(encoding="utf-8")
            .partition("```html\n")[2]
            .partition("```")[0]
        )
        page.goto(f"{site.near}/page.html?url={quote(proxy + client.output_ticket(job).path, safe='')}")
        page.set_content(html)
        text = page.locator("#text")
        expect(text).to_contain_text("-5 ")
        page.reload()
        page.set_content(html)
        expect(text).to_contain_text("-15 ")
        worker.kill()
        start_command(command)
        expect(text).not_to_contain_text("attempt1-")
        expect(text).to_contain_text("-5 ")
        cluster.nodes[0].kill()
        expect(text).to_contain_text("-80 ")
        (tmp_path / "end").touch()
        expect(page.locator("#status")).to_have_text("CONCLUDED")
        assert text.text_content() == client.result(job)


def test_the_page_of_a_job_shows_its_output_as_text(start_node: StartNode, open_page: OpenPage) -> None:
    """It takes back what a failed attempt has written."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue")
    page = open_ui(open_page, node)
    page.evaluate(PLACE, "#/jobs/1")
    for chunks, shown in ((["first try"], "first try"), ([HOSTILE, {"rows": 2}], HOSTILE + '{"rows":2}')):
        node.call("POST", "/jobs/dequeue")
        node.call("POST", "/jobs/1/progress", {"output": [{"chunks": chunks}]})
        expect(page.get_by_role("region", name="Output").get_by_label("Text")).to_have_text(shown)
        node.call("POST", "/jobs/1/end-lease")
    assert page.evaluate("window.hit") is None
