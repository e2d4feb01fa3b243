"""The page signs in at a real OpenID provider, the npm package `oidc-provider`."""

import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect

from tests.compatibility.libraries.environments import SDKS
from tests.harness.processes import Cluster
from tests.server.web.auth.signing import signed
from tests.server.web.callers import Callers
from tests.server.web.ui.conftest import PATIENCE_MS
from tests.support import eventually

pytestmark = pytest.mark.browser

expect.set_options(timeout=PATIENCE_MS)

GROUPS = '[[group]]\nname = "ann"\nroles = ["operator"]\nqueues = ["*"]\n'


class Provider:
    def __init__(self, port, nodes, directory, cleanup):
        shutil.copy(Path(__file__).parent / "provider" / "provider.mjs", directory)
        (directory / "node_modules").symlink_to(SDKS / "provider" / "node_modules")
        command = ["node", "provider.mjs", str(port), *(f"{node.url}/ui" for node in nodes)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._process = cleanup.enter_context(subprocess.Popen(command, cwd=directory, **pipes))
        self._wait()

    def replace_key(self):
        print(file=self._process.stdin, flush=True)
        self._wait()

    def _wait(self):
        assert "ready\n" in self._process.stdout, "no provider: `make browser` installs it"


@pytest.fixture
def start(subprocesses, ports, tmp_path, cleanup):
    def start_with(count):
        callers, port = Callers(tmp_path), ports.reserve()
        callers.path.touch(0o600)
        callers.path.write_text(GROUPS)
        admin = callers.add("admin", "admin")
        settings = {"jwt_issuer": f"http://localhost:{port}", "oidc_client_id": "cqueue-page", "workers": 1}
        cluster = Cluster(ports, tmp_path, count, durable=False, settings={"tokens": str(callers.path), **settings})
        cleanup.callback(cluster.close)
        provider = Provider(port, cluster.nodes, tmp_path, cleanup)
        cluster.start()
        cluster.wait_ready()
        for node in cluster.nodes:
            node.client.token = admin
            # A node is ready before it has reached the provider, but a page from that time cannot sign in.
            eventually(lambda node=node: f"localhost:{port}/token".encode() in node.ask("GET", "/ui").data)
        return cluster, provider

    return start_with


def open_provider(page):
    with page.expect_popup() as opened:
        page.get_by_role("button", name="single sign-on").click()
    return opened.value


def log_in(page, name):
    form = open_provider(page)
    form.locator("[name=login]").fill(name)
    form.locator("[name=password]").fill("any")
    form.get_by_role("button", name="Sign-in").click()
    form.get_by_role("button", name="Continue").click(no_wait_after=True)


def token_of(page):
    return page.evaluate("sessionStorage['cqueue.token']")


def withdraw_key(provider, nodes):
    """Replace the provider's key. A reload makes the nodes download it without waiting for a minute."""
    provider.replace_key()
    for node in nodes:
        node.send_signal(signal.SIGHUP)


def test_the_page_stays_signed_in_through_new_keys_and_a_new_leader(start, open_page):
    cluster, provider = start(3)
    leader = cluster.leader()
    eventually(lambda: leader.ask("PUT", "/jobs/enqueue", {"queue": "mail"}).status == 201)
    page = open_page(f"{leader.url}/ui#/queues")
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    assert Axe().run(page).violations_count == 0
    log_in(page, "ann")
    expect(page.locator("tbody tr")).to_contain_text("mail")
    expect(page.locator(".who-name")).to_contain_text("ann Operator")
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.get_by_role("button", name="Copy token").click()
    eventually(lambda: page.evaluate("navigator.clipboard.readText()") == token_of(page))

    # The page renews its token by itself, and keeps what the user has typed.
    page.get_by_role("button", name="Enqueue", exact=True).click()
    page.get_by_label("Payload").fill('"half written"')
    first = token_of(page)
    withdraw_key(provider, cluster.nodes)
    eventually(lambda: token_of(page) != first, within_s=PATIENCE_MS / 1000)

    # Without its node and without a renewal, the page signs in through another node.
    page.route("**/token", lambda route: route.abort() if "refresh" in route.request.post_data else route.fallback())
    leader.kill()
    withdraw_key(provider, cluster.others(leader))
    expect(page.get_by_role("heading", name="Sign in again")).to_be_visible()
    open_provider(page)  # the provider still knows the user
    expect(page.get_by_role("heading", name="Sign in again")).to_be_hidden()
    expect(page.get_by_label("Payload")).to_have_value('"half written"')
    assert page.url == f"{leader.url}/ui#/queues"
    survivors = cluster.others(leader)
    for node in survivors:
        eventually(lambda node=node: node.ask("PUT", "/jobs/enqueue", {}).status == 201)
    expect(page.locator(".health")).not_to_have_attribute("data-health", "bad")
    page.get_by_role("dialog").get_by_role("button", name="Enqueue", exact=True).click()
    eventually(lambda: survivors[0].ask("GET", "/jobs/count?text=half").body.get("matched") == 1)


def test_only_the_sign_in_that_the_page_has_begun_counts(start, open_page):
    """A refusal and a token with another nonce are shown as errors. A user without a group can sign out again."""
    cluster, _ = start(1)
    address = f"{cluster.nodes[0].url}/ui"
    page = open_page(address)
    redeemed = []
    page.on("request", lambda request: request.url.endswith("/token") and redeemed.append(request))
    form = open_provider(page)
    expect(form.locator("[name=login]")).to_be_visible()
    page.evaluate("new BroadcastChannel('cqueue.sign-in').postMessage({state: 'foreign', code: 'foreign'})")
    form.get_by_role("link", name="Cancel").click(no_wait_after=True)
    expect(page.get_by_role("alert").first).to_contain_text("aborted")
    assert redeemed == []

    foreign = {"json": {"id_token": signed(nonce="foreign")}, "headers": {"Access-Control-Allow-Origin": "*"}}
    page.route("**/token", lambda route: route.fulfill(**foreign), times=1)
    log_in(page, "eve")
    expect(page.get_by_role("alert").first).to_contain_text("another sign-in")
    assert token_of(page) is None

    open_provider(page)
    expect(page.get_by_text("No access")).to_be_visible()
    expect(page.locator("main")).to_contain_text("groups: eve")
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
