"""Runs `benchmarks.task_queues` for a moment. The measured figures are not checked: such short runs mean nothing."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.long
def test_it_measures_each_column_in_memory_and_on_disk() -> None:
    """The other libraries are installed only for `make bench-peers`."""
    command = [sys.executable, "-m", "benchmarks.task_queues", "--jobs", "20", "--rounds", "1", "--only", "cqueue"]
    lines = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True, timeout=200).splitlines()
    assert [len(line.split()) for line in lines if line.startswith("cqueue")] == [7, 7]
