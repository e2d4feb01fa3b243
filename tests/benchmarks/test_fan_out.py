"""Runs a small version of `benchmarks.features.fan_out`. Its figures mean nothing on a busy machine."""

from __future__ import annotations

import sys

import pytest
from click.testing import CliRunner

from benchmarks.features import fan_out


@pytest.mark.long
@pytest.mark.usefixtures("subprocesses")
def test_a_small_run_measures_the_bound_and_the_waves() -> None:
    options = ["--children", "120", "--at-once", "20", "--rounds", "1", "--beside", sys.executable]
    result = CliRunner().invoke(fan_out.main, options)
    assert result.exit_code == 0, result.output
    bounded, waves = result.output.splitlines()
    assert "at_once=20" in bounded
    assert fan_out.WAVES in waves
