"""Compares the navigation of the documentation site with its pages. `make docs` builds the site."""

from __future__ import annotations

import re
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, Final

import pytest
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


def test_the_index_has_the_topics_and_the_order_of_the_navigation() -> None:
    """Of a group of pages, such as the recipes, the index links to the first one."""
    rows = re.findall(r"^\| \*\*(.+?)\*\* \|(.*)$", (DOCS / "index.md").read_text(encoding="utf-8"), re.MULTILINE)
    _home, *topics = SITE["nav"]
    assert [(name, re.findall(r"\]\((\S+\.md)\)", links)) for name, links in rows] == [
        (name, [pages_in(entry)[0] for entry in entries]) for topic in topics for name, entries in topic.items()
    ]


@pytest.mark.parametrize("folder", ["adr", "recipes"])
def test_the_readme_of_a_folder_links_to_all_its_pages(folder: str) -> None:
    """So readers can find each of them there."""
    linked = re.findall(r"\]\((\S+\.md)\)", (DOCS / folder / "README.md").read_text(encoding="utf-8"))
    assert set(linked) >= {path.name for path in (DOCS / folder).glob("*.md")} - {"README.md"}
