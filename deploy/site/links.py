"""Points the links that leave docs/ to the repository, because the site has no page for them.

Pages are written to be read in the repository as well, so they link to files beside docs/ by relative paths. The
variable REPOSITORY has its URL; `site.yml` sets it. Without it, such a link becomes plain text.
"""

from __future__ import annotations

import os
import posixpath
import re
from pathlib import Path
from typing import Final

LINK: Final = re.compile(
    r"\[(?P<text>[^\]]*)\]\((?P<path>\.\./[^)\s#]*|[\w/.-]+\.(?:md|png|svg|json))(?P<fragment>#[^)\s]*)?\)"
)
REPOSITORY: Final = os.environ.get("REPOSITORY")
ROOT: Final = Path(__file__).parents[2]


def with_repository_links(markdown: str, page: str) -> str:
    """The text of the page at this path below docs/, with those links changed. A dead link fails the build."""
    folder = posixpath.join("docs", posixpath.dirname(page))

    def led(link: re.Match[str]) -> str:
        path = posixpath.normpath(posixpath.join(folder, link["path"]))
        if not (ROOT / path).exists():
            raise FileNotFoundError(f"{page} links to {link['path']}, which does not exist")
        if path.startswith("docs/"):
            return link[0]
        return (
            f"[{link['text']}]({REPOSITORY}/blob/main/{path}{link['fragment'] or ''})" if REPOSITORY else link["text"]
        )

    return LINK.sub(led, markdown)
