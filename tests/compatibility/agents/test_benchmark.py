"""The benchmark of the guide's chat."""

import re
import subprocess
import sys

import pytest

from tests.compatibility.libraries.environments import ROOT
from tests.harness.processes import environment

pytestmark = [pytest.mark.agents, pytest.mark.usefixtures("subprocesses")]


def test_a_later_turn_needs_no_more_traffic_than_an_early_one():
    command = [sys.executable, "-m", "benchmarks.features.chat", "--turn", "3", "--turn", "15", "--pairs", "3"]
    printed = subprocess.check_output(command, cwd=ROOT, env=environment(), text=True)
    early_kb, late_kb = map(float, re.findall(r"([\d.]+) kB", printed))
    assert 0 < late_kb < 1.5 * early_kb
