"""The page works behind an nginx that has a login of its own, and other sites cannot use that login."""

import pytest
import urllib3
from playwright.sync_api import expect

from tests.deploy.proxies import nginx
from tests.server.web.ui.pages import enqueue_by_hand
from tests.support import eventually

pytestmark = pytest.mark.browser

LOGINS = {
    "cookie": 'if ($cookie_login != "yes") { return 302 /login; }',
    "password": """if ($http_authorization != "Basic YWRhOnB3") {
        add_header WWW-Authenticate 'Basic realm="staff"' always;
        return 401;
    }""",
}
POST = "url => fetch(url, { method: 'POST', mode: 'no-cors', credentials: 'include' })"


@pytest.mark.parametrize("login", LOGINS)
def test_only_the_page_itself_uses_the_login_of_a_proxy(q, browser, *, login, site, ports, start_command, tmp_path):
    port = ports.reserve()
    command, proxy = nginx(tmp_path, port, [q.address]), f"http://127.0.0.1:{port}"
    file = tmp_path / "nginx.conf"
    file.write_text(file.read_text().replace("location / {", f"location / {{ {LOGINS[login]}"))
    start_command(command)
    eventually(lambda: urllib3.request("GET", proxy, redirect=False).status, ignoring=urllib3.exceptions.HTTPError)
    with browser.new_context(http_credentials={"username": "ada", "password": "pw"}) as context:
        context.add_cookies([{"name": "login", "value": "yes", "url": proxy}])
        page = context.new_page()
        with page.expect_response("**/events*"):
            page.goto(f"{proxy}/ui")
        enqueue_by_hand(page, "parcels", "1")
        [job] = eventually(lambda: list(q.iter_jobs()))

        other = context.new_page()
        other.goto(site.near)
        with other.expect_response("**/cancel") as refused:
            other.evaluate(POST, f"{proxy}/jobs/{job.id}/cancel")
        assert (refused.value.status, q.get(job).status) == (403, "QUEUED")

        if login == "cookie":
            context.clear_cookies()
            expect(page.locator("body")).to_contain_text("its login")
