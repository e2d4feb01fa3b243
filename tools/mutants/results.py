"""A plugin of pytest that appends the outcome of each test to the file that `MUTANT_RESULTS` names."""

import json
import os
from pathlib import Path

import pytest  # noqa: TC002 - pytest reads the annotations of a hook


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Write a line for the set-up, the call or the teardown of a test."""
    if "PYTEST_XDIST_WORKER" not in os.environ:
        with Path(os.environ["MUTANT_RESULTS"]).open("a", encoding="utf-8") as file:
            file.write(json.dumps([report.nodeid, report.failed, report.duration]) + "\n")
