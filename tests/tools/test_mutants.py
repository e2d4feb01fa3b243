"""`make mutants` plants bugs that change nothing until they are switched on, and tells which tests find them."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.processes import environment

ROOT = Path(__file__).parents[2]
SOURCE = """
def charge(ledger, cents, is_member):
    if cents < 0:
        return "ungültig"
    if is_member and cents > 10:
        cents -= 1
    ledger.append(
        cents
    )
"""
TESTS = """
from cqueue import charge

def test_discount():
    charge(ledger := [], 20, True)
    assert ledger == [19]

def test_without_a_check():
    charge([], 5, True)

def test_broken():
    assert charge([], -1, True) is None
"""
COMMAND = "from tools.mutants import __main__ as tool; tool.STAGES = {'all': ['-p', 'xdist', '-n', '0']}; tool.main()"


@pytest.mark.usefixtures("subprocesses")
def test_only_a_test_that_passes_without_a_bug_and_fails_with_it_finds_the_bug(tmp_path):
    (tmp_path / "cqueue").mkdir()
    (tmp_path / "cqueue/__init__.py").write_text(SOURCE, encoding="utf-8")
    (tmp_path / "test_charge.py").write_text(TESTS)
    (tmp_path / ".gitignore").write_text("*")
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    variables = environment(PYTHONPATH=str(ROOT), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", PYTEST_PLUGINS="pytest_timeout")
    variables.pop("PYTEST_XDIST_WORKER", None)

    command = [sys.executable, "-c", COMMAND, "1", "50", "cqueue"]
    printed = subprocess.check_output(command, cwd=tmp_path, env=variables, text=True)

    assert {line.split("`")[1]: line.split()[0] for line in printed.splitlines() if "__init__" in line} == {
        "cents < 0": "MISSED",
        "cents > 10": "MISSED",
        "1": "found",
        "ledger.append(cents)": "found",
    }
