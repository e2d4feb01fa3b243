"""Adds the docs for coding agents to the built site, in the form that https://llmstxt.org describes.

Each page is also written as Markdown, beside its HTML: `help/faq.md` for `help/faq.html`. So the relative links
between the pages work in both forms. `llms.txt` lists these files in the order of the navigation.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import yaml

from deploy.site.links import ROOT, with_repository_links
from deploy.site.readme import HEADING_OR_CODE, with_readme

HEADINGS_SHOWN: Final = 8
DOCS: Final = ROOT / "docs"


def write_markdown(site: Path) -> None:
    """Write `llms.txt`, and each page as Markdown."""
    config = yaml.safe_load((ROOT / "mkdocs.yml").read_text(encoding="utf-8"))
    for file in DOCS.rglob("*.md"):
        page = file.relative_to(DOCS).as_posix()
        _write(site / page, with_repository_links(with_readme(file.read_text(encoding="utf-8")), page))
    parts = [f"# {config['site_name']}", f"> {config['site_description']}", *_lists(config["nav"], [])]
    _write(site / "llms.txt", "\n\n".join(parts) + "\n")


def _write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, encoding="utf-8")


def _lists(items: list[Any], titles: list[str]) -> Iterator[str]:
    """A heading with a list of links for the pages among `items`, and then the same for each section among them."""
    if pages := [item for item in items if isinstance(item, str)]:
        yield f"## {': '.join(titles)}\n\n" + "\n".join(map(_link, pages))
    for section in [item for item in items if isinstance(item, dict)]:
        [(title, children)] = section.items()
        yield from _lists(children, [*titles, title])


def _link(page: str) -> str:
    """The link to a page, with its first headings, by which an agent can choose the page."""
    found = HEADING_OR_CODE.finditer((DOCS / page).read_text(encoding="utf-8"))
    title, *headings = [each["heading"] for each in found if each[0].startswith(("# ", "## "))]
    return f"- [{title}]({page})" + (f": {'; '.join(headings[:HEADINGS_SHOWN])}" if headings else "")


if __name__ == "__main__":
    write_markdown(ROOT / "site")
