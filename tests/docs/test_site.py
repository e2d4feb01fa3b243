"""Compares the navigation of the documentation site with its pages. `make docs` builds the site."""

from __future__ import annotations

import re
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, Final

import yaml

ROOT: Final = Path(__file__).parents[2]
DOCS: Final = ROOT / "docs"
SITE: Final[dict[str, Any]] = yaml.safe_load((ROOT / "mkdocs.yml").read_text(encoding="utf-8"))


def pages_in(nav: Any) -> list[str]:
    """The pages of a part of the navigation, in their order."""
    if isinstance(nav, str):
        return [nav]
    return [page for part in (nav.values() if isinstance(nav, dict) else nav) for page in pages_in(part)]


def test_every_page_is_in_the_navigation_once() -> None:
    """Except those in `not_in_nav`, to which the README of their folder links."""
    left_out = SITE["not_in_nav"].split()
    pages = {str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md")}
    assert sorted(pages_in(SITE["nav"])) == sorted(
        page for page in pages if not any(fnmatch(page, pattern) for pattern in left_out)
    )


def test_the_index_has_the_pages_of_the_navigation_under_their_titles():
    linked = re.findall(r"\[([^]]+)\]\((\w\S+\.md)\)", (DOCS / "index.md").read_text(encoding="utf-8"))
    _home, *pages = pages_in(SITE["nav"])
    titles = [(DOCS / page).read_text(encoding="utf-8").partition("\n")[0].removeprefix("# ") for page in pages]
    assert linked == list(zip(titles, pages, strict=True))
    assert len(set(titles)) == len(titles)


def test_the_readme_of_the_decisions_links_to_all_of_them():
    linked = re.findall(r"\]\((\S+\.md)\)", (DOCS / "adr" / "README.md").read_text(encoding="utf-8"))
    assert set(linked) >= {path.name for path in (DOCS / "adr").glob("*.md")} - {"README.md"}
