"""Fills the site's first page with sections of the README, so that they are written only once.

A line that consists of a link such as `[Run it](../README.md#run-it)` becomes the text below that heading. In the
repository, the line stays a link.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

INCLUSION: Final = re.compile(r"^\[(?P<heading>[^]]+)\]\(\.\./README\.md#[\w-]+\)$", re.MULTILINE)
HEADING_OR_CODE: Final = re.compile(r"^```.*?^```$|^#+ (?P<heading>[^\n]+)$", re.MULTILINE | re.DOTALL)
RELATIVE_LINK: Final = re.compile(r"\]\((?![a-z]+:|#)")


def with_readme(markdown: str) -> str:
    """The page with the sections that it names. A heading that the README lacks fails the build."""
    readme = Path(__file__).parents[2] / "README.md"
    return INCLUSION.sub(lambda link: _section(readme.read_text(encoding="utf-8"), link["heading"]), markdown)


def _section(readme: str, name: str) -> str:
    """The text between this heading and the next, with links that lead from docs/ to the same files."""
    headings = [found for found in HEADING_OR_CODE.finditer(readme) if found["heading"]]
    ends = [*(heading.start() for heading in headings[1:]), len(readme)]
    sections = {heading["heading"]: readme[heading.end() : end] for heading, end in zip(headings, ends, strict=True)}
    return RELATIVE_LINK.sub("](../", sections[name].strip()).replace("](../docs/", "](")
