"""Compares the navigation of the documentation site with its pages, and tries deploy/site. `make docs` builds it."""

from __future__ import annotations

import re
import subprocess
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from deploy.site import links, llms, readme
from tools.pages import anchor_of, anchors_of, title_of
from tools.releases import previous

ROOT: Final = Path(__file__).parents[2]
DOCS: Final = ROOT / "docs"
SITE: Final[dict[str, Any]] = yaml.safe_load((ROOT / "mkdocs.yml").read_text(encoding="utf-8"))


def pages_in(nav: Any) -> list[str]:
    """The pages of a part of the navigation, in their order."""
    if isinstance(nav, str):
        return [nav]
    return [page for part in (nav.values() if isinstance(nav, dict) else nav) for page in pages_in(part)]


def test_every_page_is_in_the_navigation_once() -> None:
    """Except the pages for contributors."""
    left_out = SITE["not_in_nav"].split()
    pages = {str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md")}
    assert sorted(pages_in(SITE["nav"])) == sorted(
        page for page in pages if not any(fnmatch(page, pattern) for pattern in left_out)
    )


def test_each_tab_shows_the_pages_of_its_folder():
    for tab in SITE["nav"]:
        [(title, pages)] = tab.items()
        folders = {page.partition("/")[0] for page in pages_in(pages)} - {"index.md"}
        assert folders == {title.lower().replace(" ", "-")}


def test_each_page_has_a_title_of_its_own_without_synonyms():
    titles = [title_of((DOCS / page).read_text(encoding="utf-8")) for page in pages_in(SITE["nav"])]
    assert len(set(titles)) == len(titles)
    assert [title for title in titles if "(" in title] == []


def test_a_link_leads_to_each_page_for_contributors():
    pages = sorted((DOCS / "contributing").glob("*.md"))
    linking = [*pages, ROOT / "CONTRIBUTING.md"]
    texts = "".join(page.read_text(encoding="utf-8") for page in linking)
    assert [page.name for page in pages if not re.search(rf"[(/]{page.name}[)#]", texts)] == []


def of_the_release(*arguments):
    """The output of a git command about the last release."""
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True).stdout


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("page", ["reference/operations.md", "reference/errors.md"])
def test_the_pages_that_deployed_alerts_cite_keep_their_anchors(page):
    released = of_the_release("show", f"{previous()}:docs/{page}")
    sections = anchors_of(released) - {anchor_of(title_of(released))}
    assert sections <= anchors_of((DOCS / page).read_text(encoding="utf-8"))


def test_the_readme_of_the_decisions_links_to_all_of_them():
    linked = re.findall(r"\]\((\S+\.md)\)", (DOCS / "contributing/adr" / "README.md").read_text(encoding="utf-8"))
    assert set(linked) >= {path.name for path in (DOCS / "contributing/adr").glob("*.md")} - {"README.md"}


def test_the_first_page_has_the_sections_of_the_readme_with_working_links():
    page = readme.with_readme((DOCS / "index.md").read_text(encoding="utf-8"))
    assert "@app.task" in page
    assert "../README.md" not in page
    paths = re.findall(r"\]\(([^)#]+)", page)
    assert "images/ui-overview-1440-light.png" in paths
    assert [path for path in paths if not (DOCS / path).exists()] == []


def test_llms_txt_links_to_each_page_as_markdown(tmp_path):
    llms.write_markdown(tmp_path)
    text = (tmp_path / "llms.txt").read_text(encoding="utf-8")
    assert re.findall(r"\]\((\S+\.md)\)", text) == pages_in(SITE["nav"])
    assert "## Tasks: Basics\n\n- [Define and enqueue tasks](tasks/define-and-enqueue.md): " in text
    assert all((tmp_path / page).exists() for page in pages_in(SITE["nav"]))


def test_a_dead_link_out_of_the_docs_fails_the_build():
    with pytest.raises(FileNotFoundError, match="gone"):
        links.with_repository_links("[file](../../gone.py)", "tasks/retries.md")
