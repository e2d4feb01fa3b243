"""The pages at `/ui` and `/docs`, and the contract that the latter shows."""

from __future__ import annotations

import re
from importlib.resources import files
from pathlib import Path
from typing import get_args

import pytest

from cqueue.server.web.routes.route_spec import specs_of
from cqueue.server.web.ui import FILES, Asset
from tests.server.web.callers import Callers, given_secured_app
from tests.server.web.web import Web
from tools.generators.openapi import COPY

BYTES_MAX = 890_000
"""Of all files together, as they are sent. Only an accident, such as a bundled library, should reach this limit."""


def given_callers(directory: Path) -> Callers:
    """`ann`, a viewer and consumer of mail-*."""
    callers = Callers(directory)
    callers.add("ann", "viewer", "consumer", queues=("mail-*",))
    return callers


def policy_of(web: Web, path: str) -> dict[str, str]:
    """The Content-Security-Policy of a path: {directive: its sources}."""
    policy = web.send("GET", path).headers["Content-Security-Policy"]
    return dict(each.strip().split(" ", 1) for each in policy.split(";"))


def test_the_page_uses_only_files_of_the_node(web: Web) -> None:
    """Its scripts, styles and icon are on the node, and it contains no URL of another host."""
    page = web.send("GET", "/ui")
    assert page.headers["Content-Type"] == "text/html; charset=utf-8"
    parts = set(re.findall(r'(?:src|href)="([^"#]+)"', page.body.decode()))
    assert {part.removeprefix("ui/") for part in parts} <= FILES | {"docs"}
    assert b"//" not in page.body


def test_every_imported_module_exists(web: Web) -> None:
    """And the page preloads those that the overview needs, so that the browser requests them at once."""
    page = web.send("GET", "/ui").body.decode()
    imports = {
        name: set(re.findall(r'\bfrom "\./([^"]+)"', web.send("GET", f"/ui/{name}").body.decode()))
        for name in FILES
        if name.endswith(".js")
    }
    assert set().union(*imports.values()) <= FILES
    needed: set[str] = set()
    more = imports["app.js"] | {"overview.js"}
    while more:
        needed |= more
        more = set().union(*(imports[name] for name in more)) - needed
    assert set(re.findall(r'<link rel="modulepreload" href="ui/([^"]+)">', page)) == needed


def test_the_whole_page_is_small(web: Web) -> None:
    """Without compression."""
    paths = ["/ui", *(f"/ui/{name}" for name in FILES)]
    assert sum(len(web.send("GET", path).body) for path in paths) < BYTES_MAX


@pytest.mark.parametrize("path", ["/ui", "/ui/app.js", "/ui/style.css", "/ui/uplot.js", "/ui/icon.svg"])
def test_the_browser_runs_only_scripts_from_files_of_the_node(web: Web, path: str) -> None:
    """No inline scripts or styles, no HTML from strings, and no page may frame it."""
    policy = policy_of(web, path)
    assert policy["default-src"] == policy["base-uri"] == policy["form-action"] == "'none'"
    assert policy["script-src"] == policy["style-src"] == policy["connect-src"] == policy["img-src"] == "'self'"
    assert policy["frame-ancestors"] == "'none'"
    assert (policy["require-trusted-types-for"], policy["trusted-types"]) == ("'script'", "'none'")
    headers = web.send("GET", path).headers
    assert (headers["X-Content-Type-Options"], headers["Referrer-Policy"]) == ("nosniff", "no-referrer")


def test_no_file_of_the_page_creates_html_or_code_from_strings() -> None:
    """The content of jobs is inserted only as text."""
    for name in sorted(FILES - {"uplot.js"}):
        text = (files("cqueue.server.web.ui") / "static" / name).read_text(encoding="utf-8")
        assert not re.search(
            r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|DOMParser|\beval\(|new Function", text
        )


@pytest.mark.parametrize(
    ("name", "media"),
    [
        ("app.js", "text/javascript; charset=utf-8"),
        ("style.css", "text/css; charset=utf-8"),
        ("icon.svg", "image/svg+xml; charset=utf-8"),
        ("uplot-LICENSE.txt", "text/plain; charset=utf-8"),
    ],
)
def test_browsers_may_cache_the_files_of_the_page(web: Web, name: str, media: str) -> None:
    """A request with the ETag of the file is answered 304."""
    first = web.send("GET", f"/ui/{name}")
    assert (first.status, first.headers["Content-Type"]) == (200, media)
    again = web.send("GET", f"/ui/{name}", if_none_match=first.headers["ETag"])
    assert (again.status, again.body) == (304, b"")


@pytest.mark.parametrize("name", ["index.html", "..%2f__init__.py", "%2e%2e", "missing.js"])
def test_no_other_file_is_served(web: Web, name: str) -> None:
    """404 as a problem."""
    reply = web.send("GET", f"/ui/{name}")
    assert (reply.status, reply.json["code"]) == (404, "not_found")


def test_the_page_may_send_requests_to_the_other_nodes(tmp_path: Path) -> None:
    """And to no other host. The pages of those nodes may also send requests to this node."""
    urls = ("http://a.example:3001", "https://b.example")
    with given_secured_app(given_callers(tmp_path), tmp_path / "missing.sock", node_urls=urls) as secured:
        page = secured.call(None, "GET", "/ui")
        assert '<meta name="cqueue-nodes" content="http://a.example:3001 https://b.example">' in page.text
        assert "connect-src 'self' http://a.example:3001 https://b.example;" in page.headers["Content-Security-Policy"]
        for origin, status, shown in ((urls[1], 200, urls[1]), ("https://c.example", 403, None)):
            reply = secured.call("ann", "POST", "/tickets", headers={"Origin": origin})
            assert (reply.status_code, reply.headers.get("Access-Control-Allow-Origin")) == (status, shown)


def test_whoami_lists_the_callers_permissions(tmp_path: Path) -> None:
    """The roles, the queues, and the routes of these roles."""
    callers = given_callers(tmp_path)
    with given_secured_app(callers, tmp_path / "missing.sock") as secured:
        who = secured.call("ann", "GET", "/whoami").json
        theirs = {
            route for route, spec in specs_of(secured.app).items() if (spec.roles or set()) & {"consumer", "viewer"}
        }
    assert who is not None
    assert (who["name"], who["roles"], who["queues"]) == ("ann", ["consumer", "viewer"], ["mail-*"])
    assert set(who["routes"]) == theirs


def test_without_authentication_every_caller_has_every_role(web: Web) -> None:
    """`/whoami` returns the role admin for all queues."""
    who = web.send("GET", "/whoami").json
    assert (who["name"], who["roles"], who["queues"]) == ("anybody", ["admin"], None)
    assert {"POST /cluster/transfer", "PUT /jobs/enqueue", "GET /jobs"} <= set(who["routes"])


def test_whoami_refuses_parameters(web: Web) -> None:
    """Like other routes without any."""
    assert web.send("GET", "/whoami?name=ann").json["code"] == "invalid_field"


# -- `GET /openapi.json`, and the page `/docs` that shows it ---------------------------------------


ASSETS = get_args(Asset)


def test_a_node_serves_the_contract(web: Web) -> None:
    """The same bytes as in docs/openapi.json, without a request to the replica."""
    reply = web.send("GET", "/openapi.json")
    assert reply.status == 200
    assert reply.headers["Content-Type"] == "application/json"
    assert reply.body == COPY.read_bytes()
    assert web.replica.kinds == []


def test_the_page_of_the_api_uses_only_files_of_the_node(web: Web) -> None:
    """Its scripts, styles and icon are assets of the node, and it contains no URL of another host."""
    page = web.send("GET", "/docs")
    assert page.headers["Content-Type"] == "text/html; charset=utf-8"
    parts = re.findall(r'(?:src|href)="([^"]+)"', page.body.decode())
    assert parts == [
        "docs/swagger-ui.css",
        "docs/favicon-32x32.png",
        "ui/theme.js",
        "docs/swagger-ui-bundle.js",
        "docs/start.js",
    ]
    assert b"//" not in page.body
    assert set(ASSETS) == {part.removeprefix("docs/") for part in parts if part.startswith("docs/")}


def test_the_page_sends_requests_only_to_this_node(web: Web) -> None:
    """It loads the contract from the node, and the online validator of Swagger UI is disabled."""
    start = web.send("GET", "/docs/start.js").body.decode()
    assert 'url: "openapi.json"' in start
    assert "validatorUrl: null" in start


@pytest.mark.parametrize("path", ["/docs", *(f"/docs/{asset}" for asset in ASSETS)])
def test_the_browser_restricts_the_page_to_this_node(web: Web, path: str) -> None:
    """Only scripts and requests of this node are allowed, and no page may frame it."""
    headers = web.send("GET", path).headers
    policy = dict(each.strip().split(" ", 1) for each in headers["Content-Security-Policy"].split(";"))
    assert policy["default-src"] == "'none'"
    assert policy["script-src"] == policy["connect-src"] == "'self'"
    assert policy["frame-ancestors"] == policy["base-uri"] == policy["form-action"] == "'none'"
    assert "http" not in headers["Content-Security-Policy"]
    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Referrer-Policy"] == "no-referrer"


@pytest.mark.parametrize(
    ("asset", "media"),
    [
        ("swagger-ui.css", "text/css; charset=utf-8"),
        ("swagger-ui-bundle.js", "text/javascript; charset=utf-8"),
        ("favicon-32x32.png", "image/png"),
    ],
)
def test_browsers_may_cache_the_files_of_the_api_page(web: Web, asset: str, media: str) -> None:
    """A request with the ETag of the file is answered 304."""
    first = web.send("GET", f"/docs/{asset}")
    assert (first.status, first.headers["Content-Type"]) == (200, media)
    assert len(first.body) == int(first.headers["Content-Length"])
    again = web.send("GET", f"/docs/{asset}", if_none_match=first.headers["ETag"])
    assert (again.status, again.body) == (304, b"")


@pytest.mark.parametrize("asset", ["LICENSE", "oauth2-redirect.html", "..%2f__init__.py", "%2e%2e", "start.js.map"])
def test_no_other_file_is_served_for_the_api_page(web: Web, asset: str) -> None:
    """404 as a problem, also for other files of the Python package."""
    reply = web.send("GET", f"/docs/{asset}")
    assert (reply.status, reply.json["code"]) == (404, "not_found")


@pytest.mark.parametrize("path", ["/openapi.json", "/docs"])
def test_the_contract_and_the_page_accept_head(web: Web, path: str) -> None:
    """Like every route with GET."""
    reply = web.request("HEAD", path)
    assert (reply.status, reply.body) == (200, b"")
