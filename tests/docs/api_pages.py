"""The pages that describe the HTTP API, and the routes that they have to cover."""

from __future__ import annotations

from typing import Final

from cqueue.server.web.descriptions import PAGES as NAMES
from cqueue.server.web.routes.route_spec import specs_of
from tools.generators.openapi import given_app
from tools.pages import DOCS

GENERATED: Final = [f"reference/api/{name}.md" for name in NAMES]
CONVENTIONS: Final = "reference/api/conventions.md"
PAGES: Final = {page: (DOCS / page).read_text(encoding="utf-8") for page in (CONVENTIONS, *GENERATED)}

SPECS = specs_of(given_app())
