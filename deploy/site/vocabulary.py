"""Collects the words under which readers look for a section, from the pages of the built site.

The tables of the page about migration pair the words of other queues with links to our features. To teach the search
a word of another queue, add it to a row that has such a link.
"""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

MIGRATION: Final = "reference/moving.html"
"""In the tables of this page, the last column is about cqueue, and the other columns are about other queues."""

_LINK: Final = re.compile(r'<a href="([^":]*)">(.*?)</a>', re.DOTALL)
_ANCHOR: Final = re.compile(r'<h(\d) id="([^"]+)"|<a id="([^"]+)"></a>')
_HEADING_FOLLOWS: Final = re.compile(r'(?:\s|</?p>|<a id="[^"]+"></a>)*<h\d id="([^"]+)"')


def plain(html: str) -> str:
    """The text without its tags and entities."""
    return re.sub(r"<[^>]+>|&\w+;", " ", html)


class Vocabulary:
    """Texts about the sections of a site, by the locations that the search gives these sections."""

    def __init__(self, pages: Mapping[str, str]) -> None:
        """`pages` has the HTML of each page, by its path."""
        self._sections = {link: section for path in pages for link, section in _sections_of(path, pages[path])}
        self.of_links: dict[str, list[str]] = defaultdict(list)
        """The texts of the links that lead to a section."""
        self.of_other_queues: dict[str, list[str]] = defaultdict(list)
        """What other queues call the feature that a section describes."""
        for path, html in pages.items():
            for section, text in self._links_in(path, html):
                self.of_links[section].append(plain(text))
        for row in re.findall(r"<tr>\s*(<td.*?)</tr>", pages[MIGRATION], re.DOTALL):
            *theirs, ours = re.findall(r"<td[^>]*>(.*?)</td>", row, re.DOTALL)
            for section, _ in self._links_in(MIGRATION, ours):
                self.of_other_queues[section] += [name for cell in theirs for name in _names_in(cell)]

    def _links_in(self, path: str, html: str) -> Iterator[tuple[str, str]]:
        """The section and the text of each link that leads to a page of the site."""
        for address, text in _LINK.findall(html):
            file, sign, anchor = address.partition("#")
            page = posixpath.normpath(posixpath.join(posixpath.dirname(path), file)) if file else path
            if section := self._sections.get(page + sign + anchor):
                yield section, text


def _sections_of(path: str, html: str) -> Iterator[tuple[str, str]]:
    """Each address within a page, with its section. An anchor right above a heading belongs to that heading."""
    section = path
    yield path, section
    for found in _ANCHOR.finditer(html):
        level, heading, anchor = found.groups()
        if heading:
            section = path if level == "1" else f"{path}#{heading}"
            yield f"{path}#{heading}", section
        elif following := _HEADING_FOLLOWS.match(html, found.end()):
            yield f"{path}#{anchor}", f"{path}#{following[1]}"
        else:
            yield f"{path}#{anchor}", section


def _names_in(cell: str) -> list[str]:
    """The names in a cell of a table. In a cell with code, prose and arguments only explain the names."""
    names = re.findall(r"<code>(.*?)</code>", cell) or [cell]
    return [plain(re.split(r"[(=]|: ", name)[0]) for name in names]
