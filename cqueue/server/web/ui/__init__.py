"""Serves the dashboard at `/ui` and the API documentation at `/docs`. Neither loads anything from other hosts.

The dashboard shows and operates the queue. It is an ordinary client: it uses the routes in docs/reference/api
with its user's permissions. This module only serves its files (`static/`), and inserts into the page the URLs of the
nodes, and where users sign in.

The API's page is Swagger UI. The files come from the package flask-swagger-ui. Its own view is not used: it puts an
inline script into the page, which this page's Content-Security-Policy forbids.

These rules keep the dashboard's load on a node small, and its tables steady:

- The dashboard refreshes every two to ten seconds and after each change, and less often if the node is slow. A long
  search shows its first jobs after half a second.
- While the pointer or the keyboard's focus is in a table with buttons, its rows keep their places.
- Texts are cut after 10,000 characters, but *Copy* copies all of it.
- Of the schedules whose tasks have failures, the overview checks the 20 that ran last.
"""

from collections.abc import Container
from functools import cache
from html import escape
from importlib.resources import files
from typing import Annotated, Any, Final, Literal, get_args
from urllib.parse import urlsplit

import msgspec
from flask import Response, send_from_directory
from msgspec import Meta, Struct
from werkzeug.exceptions import NotFound

from cqueue.server.node.config import Settings
from cqueue.server.web.auth.provider import Provider
from cqueue.server.web.http import Environ
from cqueue.server.web.routes.route_spec import Application, ResponseSpec, RouteSpec, route

_STATIC: Final = files(__name__) / "static"
_PAGE: Final = "index.html"
_NODES: Final = "{{ nodes }}"
"""Placeholder in the page for the URLs of the nodes, which are separated by spaces."""
_CLUSTER: Final = "{{ cluster }}"
"""Placeholder for the name of the cluster, if several answer as one."""
_SIGN_IN: Final = "{{ sign_in }}"
"""Placeholder for a `_SignIn` as JSON, or for `null` if users do not sign in at a provider."""

FILES: Final = frozenset(file.name for file in _STATIC.iterdir() if file.name != _PAGE)
"""The files that the web page uses."""
UiFile = Annotated[str, Meta(examples=["app.js"])]
"""The contract lists no names, because only the page itself asks for its files."""
Asset = Literal["swagger-ui.css", "swagger-ui-bundle.js", "favicon-32x32.png", "start.js"]
"""The files of the API's page; `start.js` is defined here."""

_DOCS_PAGE: Final = """\
<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>cqueue: the HTTP API</title>
<link rel="stylesheet" href="docs/swagger-ui.css">
<link rel="icon" type="image/png" href="docs/favicon-32x32.png">
<script src="ui/theme.js"></script>
</head>
<body>
<div id="page"></div>
<script src="docs/swagger-ui-bundle.js"></script>
<script src="docs/start.js"></script>
</body>
</html>
"""

# No validator: by default Swagger UI sends the document's URL to an online service.
_START: Final = """\
const FIRST = ["put /jobs/enqueue", "post /jobs/dequeue", "post /jobs/{id}/conclude"];
const place = (route) => FIRST.toReversed().indexOf(`${route.get("method")} ${route.get("path")}`);
SwaggerUIBundle({
  operationsSorter: (one, other) => place(other) - place(one),
  url: "openapi.json",
  dom_id: "#page",
  deepLinking: true,
  validatorUrl: null,
});
"""

_PAGE_RESPONSE: Final = ResponseSpec("the page", (), (), ("text/html",))


class _SignIn(Struct):
    """What the page needs to sign users in. The endpoints are empty until the node has reached the provider."""

    client_id: str
    scope: str
    groups_claim: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""


def _part_spec(page: str, *media: str, **more: Any) -> RouteSpec:
    responses = {
        200: ResponseSpec("the file", (), (), media),
        304: ResponseSpec("not modified", (), ()),
        308: ResponseSpec(f"redirects `{page}/` to `{page}`", (), (), ("text/html",)),
    }
    return RouteSpec(responses, ("not_found",), roles=None, **more)


UI: Final = RouteSpec({200: _PAGE_RESPONSE}, roles=None)
UI_FILE: Final = _part_spec("/ui", "text/css", "text/javascript", "image/svg+xml", "text/plain")
DOCS: Final = RouteSpec({200: _PAGE_RESPONSE}, roles=None, shed="never")
DOCS_ASSET: Final = _part_spec("/docs", "text/css", "text/javascript", "image/png", shed="never")


def add_routes(app: Application, settings: Settings, cluster: str, provider: Provider | None) -> None:
    """Add the routes to `app`. `cluster` names this node's cluster, and `provider` knows where users sign in."""
    node_urls = settings.node_urls
    ui_headers = _ui_headers(*node_urls)
    # Swagger UI sets inline styles and uses icons in data URLs. Scripts, and the data they fetch, come from this node
    # alone.
    docs_headers = _headers(
        "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )

    @route(app, "GET /ui", UI)
    def get_ui(_environ: Environ) -> Response:
        """Serves the dashboard."""
        page = _page().replace(_NODES, escape(" ".join(node_urls))).replace(_CLUSTER, cluster)
        sign_in = _sign_in(settings, provider)
        page = page.replace(_SIGN_IN, escape(msgspec.json.encode(sign_in).decode()))
        token_url = urlsplit(sign_in.token_endpoint if sign_in else "")
        origins = [f"{token_url.scheme}://{token_url.netloc}"] if token_url.netloc else []
        return Response(page, headers=_ui_headers(*node_urls, *origins), mimetype="text/html")

    @route(app, "GET /ui/<any_file:file>", UI_FILE)
    def get_ui_file(environ: Environ, file: str) -> Response:
        """Serves a script, style sheet or other file of the page at `/ui`."""
        return _send(environ, str(_STATIC), file, FILES, ui_headers)

    @route(app, "GET /docs", DOCS)
    def get_docs(_environ: Environ) -> Response:
        """Serves the interactive documentation of the API."""
        return Response(_DOCS_PAGE, headers=docs_headers, mimetype="text/html")

    @route(app, "GET /docs/<any_file:asset>", DOCS_ASSET)
    def get_docs_asset(environ: Environ, asset: str) -> Response:
        """Serves a script, style sheet or icon of the page at `/docs`."""
        if asset == "start.js":
            return Response(_START, headers=docs_headers, mimetype="text/javascript")
        return _send(environ, _swagger_ui(), asset, get_args(Asset), docs_headers)


def _sign_in(settings: Settings, provider: Provider | None) -> _SignIn | None:
    if provider is None or not settings.oidc_client_id:
        return None
    if provider.discovery is None:
        provider.refresh(soon=True)
        provider.wait()
    found = provider.discovery
    endpoints = (found.authorization_endpoint, found.token_endpoint) if found else ()
    scope = " ".join(dict.fromkeys(("openid", *settings.oidc_scopes)))
    return _SignIn(settings.oidc_client_id, scope, settings.jwt_groups_claim, *endpoints)


def _ui_headers(*origins: str) -> dict[str, str]:
    """The web page may load only its own scripts, styles and icons, and connect only to its node and `origins`."""
    sources = " ".join(("'self'", *origins))
    return _headers(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        f"connect-src {sources}; base-uri 'none'; form-action 'none'; "
        "frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    )


def _headers(policy: str) -> dict[str, str]:
    return {"Content-Security-Policy": policy, "Referrer-Policy": "no-referrer"}


def _send(environ: Environ, directory: str, file: str, known: Container[str], headers: dict[str, str]) -> Response:
    """Send a file of a page. The empty name is the directory itself, which redirects to the page."""
    if not file:
        return Response(status=308, headers={"Location": f"..{environ['PATH_INFO'][:-1]}"})
    if file not in known:
        raise NotFound
    # No range requests: the files are small.
    response = send_from_directory(directory, file, conditional=False)
    response.headers.update(headers)
    response.make_conditional(environ)
    return response


@cache
def _page() -> str:
    return (_STATIC / _PAGE).read_text(encoding="utf-8")


@cache
def _swagger_ui() -> str:
    """The directory of Swagger UI's files, looked up on first use to keep the start of a node fast."""
    return str(files("flask_swagger_ui") / "dist")
