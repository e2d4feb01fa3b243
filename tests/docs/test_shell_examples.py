"""Runs all shell examples of the README, the tutorial and the pages on clusters, HTTP and push.

Each page gets a separate copy of the repository.
"""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.checkout import ROOT, copy_checkout
from tests.docs.examples import follow, terminals
from tools.pages import guide_of


@pytest.mark.gate("clusters")
@pytest.mark.usefixtures("subprocesses")
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "page",
    [
        "README.md",
        "docs/how-to/add-a-second-cluster.md",
        "docs/start/http.md",
        "docs/how-to/push-jobs.md",
        "docs/start/tutorial.md",
    ],
)
def test_each_command_prints_what_the_page_shows(
    page: str, prefix: list[str], cleanup: ExitStack, tmp_path: Path
) -> None:
    """They run in their order, and none fails. The tutorial kills the leader, and later all nodes."""
    checkout = copy_checkout(tmp_path / "cqueue", ROOT / ".venv" / "bin")
    open_terminal = terminals(checkout, tmp_path, prefix, cleanup)
    follow(guide_of((ROOT / page).read_text(encoding="utf-8")), open_terminal)
