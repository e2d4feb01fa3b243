"""Runs `benchmarks.tasks` for a moment. The measured figures are not checked: such short runs mean nothing."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.benchmarks import RUN_S


@pytest.mark.cluster
@pytest.mark.long
def test_it_compares_tasks_with_handlers() -> None:
    """For both kinds of arguments."""
    command = [sys.executable, "-m", "benchmarks.tasks", "--jobs", "20", "--pairs", "1"]
    output = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True, timeout=RUN_S)
    assert output.count("with tasks, ratio ") == 2
