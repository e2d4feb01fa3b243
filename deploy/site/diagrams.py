"""Draws the diagrams of states that GitHub draws from the same text.

It takes Graphviz, which `make tools` installs; without it the text stays.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from typing import Final

DIAGRAM: Final = re.compile(r"^```mermaid\nstateDiagram-v2\n(?P<lines>.*?)^```$", re.MULTILINE | re.DOTALL)
ARROW: Final = re.compile(r"^ +(?P<start>\w+) --> (?P<end>\w+): (?P<event>\w+)$", re.MULTILINE)
STYLE: Final = """rankdir=LR; bgcolor=transparent; nodesep=0.35; ranksep=1.1;
node [shape=box, style=rounded, fontname="sans-serif", fontsize=11, height=0.35];
edge [fontname="sans-serif", fontsize=9, arrowsize=0.6];"""
NEXT_LINE: Final = r"\n"


def with_diagrams(markdown: str) -> str:
    """The page with pictures, if there are any, in the colour of its text."""
    return DIAGRAM.sub(_drawn, markdown) if shutil.which("dot") else markdown


def _drawn(diagram: re.Match[str]) -> str:
    events: dict[tuple[str, str], list[str]] = {}
    for arrow in ARROW.finditer(diagram["lines"]):
        events.setdefault((arrow["start"], arrow["end"]), []).append(arrow["event"])
    arrows = "".join(f'{start} -> {end} [label="{NEXT_LINE.join(names)}"];' for (start, end), names in events.items())
    source = f"digraph {{ {STYLE} {arrows} }}"
    picture = subprocess.run(
        ["dot", "-Tsvg"],  # noqa: S607 - whichever is installed
        input=source,
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    picture = picture[picture.index("<svg") :].replace('"black"', '"currentColor"')
    return "<figure>" + picture.replace("<svg", '<svg fill="currentColor"', 1) + "</figure>"
