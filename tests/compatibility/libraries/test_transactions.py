"""Generated transactions of Django and SQLAlchemy. `TRANSACTION_SEEDS=1000` runs more of them."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.fixtures import StartNode
from tests.harness.processes import environment

pytestmark = [pytest.mark.frameworks, pytest.mark.gate("nodes")]


@pytest.mark.parametrize("library", ["django", "sync", "async"])
def test_a_call_arrives_exactly_if_its_row_is_committed(library: str, start_node: StartNode, tmp_path: Path) -> None:
    """With and without the outbox."""
    program, seeds = Path(__file__).parent / "programs" / "transactions.py", os.environ.get("TRANSACTION_SEEDS", "25")
    printed = subprocess.check_output(
        [python_of("libraries"), str(program), library, str(tmp_path / "shop.db"), seeds],
        env=environment(PYTHONPATH=str(ROOT), CQUEUE_NODE=f"127.0.0.1:{start_node().port}"),
    )
    committed, made = map(int, printed.split())
    assert int(seeds) < committed < made
