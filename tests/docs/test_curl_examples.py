"""Runs the commands on dependencies, and those in later sections of the how-tos about jobs."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cqueue import testing
from tests.docs.examples import COLOUR, DOCS, pattern_of, said, steps_of


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    ("page", "heading", "earlier_jobs"),
    [
        ("how-to/run-jobs-after-others.md", "Rules", 0),
        ("how-to/keep-jobs-in-order.md", "With HTTP", 0),
        ("how-to/debounce-a-task.md", "With HTTP", 0),
        ("how-to/repair-jobs.md", "Change a waiting job", 1),
    ],
)
def test_each_command_prints_what_the_page_shows(page: str, heading: str, earlier_jobs: int, tmp_path: Path) -> None:
    """They run in their order, from the heading to the end of the page."""
    steps = steps_of((DOCS / page).read_text(encoding="utf-8").partition(f"\n## {heading}\n")[2])
    assert steps
    with testing.queue() as q:
        for _ in range(earlier_jobs):
            q.enqueue(None)
        for step in steps:
            typed = step.typed.replace("localhost:3000", q.address).replace("curl ", "curl --fail-with-body ")
            (tmp_path / "typed.sh").write_text(typed)
            # `cqueue graph` draws its tree only in a terminal.
            printed = COLOUR.sub("", said(q, "script -qec 'sh -e typed.sh' /dev/null </dev/null", tmp_path))
            assert re.search(pattern_of(step.shown), printed), printed
