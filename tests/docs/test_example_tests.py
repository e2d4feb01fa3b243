"""Runs the pytest examples of the guides against the programs from the top of their pages."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cqueue import testing
from tests.docs.examples import said
from tests.docs.how_tos import HOW_TOS


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    ("page", "module"), [("run-a-job-in-steps", "orders"), ("send-tasks-from-flask", "flask_shop")]
)
def test_the_test_of_a_guide_passes(page: str, module: str, tmp_path: Path) -> None:
    """The test is the last Python example of its page."""
    program, *_, test = re.findall(r"^```py(?:thon)?\n(.*?)^```", HOW_TOS[page], re.MULTILINE | re.DOTALL)
    (tmp_path / f"{module}.py").write_text(program)
    (tmp_path / f"test_{module}.py").write_text(test)
    with testing.queue() as q:
        assert "1 passed" in said(q, f"python -m pytest -q test_{module}.py", tmp_path)
