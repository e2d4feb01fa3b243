"""Runs the tests in `suites`, which import pydantic-ai, in the environments that have that library."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.processes import environment

pytestmark = pytest.mark.agents

SUITES = Path(__file__).with_name("suites")


@pytest.mark.parametrize(
    ("suite", "sdk"),
    # The lowest pydantic-ai has no conformance suite yet.
    [("adapter", "agents"), ("adapter", "agents-lowest"), ("conformance", "agents"), ("langchain_values", "agents")],
)
def test_a_suite_passes(suite, sdk, tmp_path, subprocesses):
    options = ["-q", "-c", "/dev/null", f"--confcutdir={SUITES}", f"--basetemp={tmp_path}", "--timeout=300"]
    plugins = ["-p", "no:cacheprovider", "-p", "cqueue.pytest_plugin"]
    command = [python_of(sdk), "-m", "pytest", *options, *plugins, str(SUITES / f"{suite}.py")]
    done = subprocess.run(command, cwd=ROOT, env=environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
