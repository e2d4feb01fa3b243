"""The dashboard works under a path, behind an nginx that is set up as the manual says."""

import pytest
import urllib3

from tests.deploy.proxies import nginx
from tests.docs.sections import code_of
from tests.server.web.ui.pages import enqueue_by_hand
from tests.support import eventually

pytestmark = pytest.mark.browser


def test_the_dashboard_sends_all_its_requests_below_the_path(q, browser, ports, start_command, tmp_path):
    port = ports.reserve()
    command = nginx(tmp_path, port, [q.address])
    home = f"http://127.0.0.1:{port}/queue/"
    [location] = code_of("production/dashboard.md", "nginx")
    file = tmp_path / "nginx.conf"
    file.write_text(file.read_text().replace("location / {", f"{location} location / {{"))
    start_command(command)
    eventually(lambda: urllib3.request("GET", home, redirect=False).status, ignoring=urllib3.exceptions.HTTPError)

    requested = []
    with browser.new_context() as context:
        page = context.new_page()
        page.on("request", lambda request: requested.append(request.url))
        with page.expect_response(f"{home}events*"):
            page.goto(f"{home}ui/")
        enqueue_by_hand(page, "parcels", "1")
        [job] = eventually(lambda: list(q.iter_jobs()))
    assert job.queue == "parcels"
    assert [url for url in requested if not url.startswith(home)] == []
