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
from tools.pages import anchors_of, guide_of
from tools.releases import previous

ROOT: Final = Path(__file__).parents[2]
DOCS: Final = ROOT / "docs"
GUIDE_WORDS_MAX: Final = 11_000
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


def test_the_guide_can_be_read_in_an_hour():
    (guide,) = [tab["Guide"] for tab in SITE["nav"] if "Guide" in tab]
    words = sum(len(guide_of((DOCS / page).read_text(encoding="utf-8")).split()) for page in pages_in(guide))
    assert words <= GUIDE_WORDS_MAX


def of_the_release(*arguments):
    """The output of a git command about the last release."""
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True).stdout


def page_at(address):
    """The page that the site shows for an address."""
    (redirects,) = [plugin["redirects"] for plugin in SITE["plugins"] if "redirects" in plugin]
    return DOCS / redirects["redirect_maps"].get(address, address).partition("#")[0]


@pytest.mark.usefixtures("subprocesses")
def test_the_pages_of_the_last_release_and_the_anchors_that_it_cites_still_exist():
    release = previous()
    files = of_the_release("ls-tree", "-r", "--name-only", f"{release}:docs").split()
    assert [name for name in files if name.endswith(".md") and not page_at(name).exists()] == []
    sources = ("cqueue", "deploy", "packages/javascript/src")
    cited = of_the_release("grep", "-ohE", r"(how-to|reference|start)/[a-z/-]+\.md#[a-z_-]+", release, "--", *sources)
    assert cited
    for address in cited.split():
        page, _, anchor = address.partition("#")
        assert anchor in anchors_of(page_at(page).read_text(encoding="utf-8")), address


def test_the_readme_of_the_decisions_links_to_all_of_them():
    linked = re.findall(r"\]\((\S+\.md)\)", (DOCS / "adr" / "README.md").read_text(encoding="utf-8"))
    assert set(linked) >= {path.name for path in (DOCS / "adr").glob("*.md")} - {"README.md"}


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
    assert "## Guide: Start\n\n- [Installation](start/installation.md): " in text
    assert all((tmp_path / page).exists() for page in pages_in(SITE["nav"]))
    assert "](../how-to/push-jobs.md)" in (tmp_path / "reference" / "push.md").read_text(encoding="utf-8")


def test_a_dead_link_out_of_the_docs_fails_the_build():
    with pytest.raises(FileNotFoundError, match="gone"):
        links.with_repository_links("[file](../../gone.py)", "start/http.md")
