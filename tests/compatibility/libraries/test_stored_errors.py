"""The common errors of real libraries come back on a replay."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.processes import environment

pytestmark = pytest.mark.frameworks


def test_an_error_keeps_its_class_cause_text_and_attributes_but_no_credential():
    command = [python_of("libraries"), "-P", Path(__file__).with_name("programs") / "stored_errors.py"]
    lines = subprocess.check_output(command, env=environment() | {"PYTHONPATH": str(ROOT)}).splitlines()
    assert len(lines) == 30
    for first, replayed, flaw, has_credential, missed in map(json.loads, lines):
        assert (replayed, flaw, has_credential, missed) == (first, None, False, [])
