"""Runs the examples at the end of the page on limits and fairness."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from cqueue import testing
from tests.docs.examples import DOCS, said


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.skipif(shutil.which("jq") is None, reason="this machine has no jq")
def test_each_command_prints_what_the_page_shows(tmp_path: Path) -> None:
    """They run in their order, with an empty queue."""
    page = (DOCS / "reference/api/limits.md").read_text(encoding="utf-8").partition("\n## Examples\n")[2]
    examples = re.findall(r"^```sh\n(.*?)^```\n```text\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert examples
    assert len(examples) == page.count("```sh\n")
    with testing.queue() as q:
        for program, expected in examples:
            assert said(q, program, tmp_path) == expected
