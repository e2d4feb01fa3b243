"""The pages that describe the HTTP API, and the routes that they have to cover."""

from __future__ import annotations

from typing import Final

from cqueue.web.routes.route_spec import specs_of
from tools.generators.openapi import given_app
from tools.pages import DOCS, part_of

IN_HOW_TOS: Final = {
    "how-to/keep-settings-in-git.md": "Rules",
    "how-to/use-sqs-clients.md": "Rules",
}
"""{page: the heading above its routes}."""
IN_REFERENCE: Final = sorted(f"reference/api/{path.name}" for path in (DOCS / "reference" / "api").glob("*.md"))
NOUNS: Final = [*IN_REFERENCE, *IN_HOW_TOS]
PAGES: Final = {
    page: (DOCS / page).read_text(encoding="utf-8")
    for page in ("reference/protocol.md", "reference/errors.md", *IN_REFERENCE)
} | {page: part_of(page, heading) for page, heading in IN_HOW_TOS.items()}


SPECS = specs_of(given_app())
