"""Every test runs in `.ci/run`, in `make release-check` or in `make platforms`, and the help lists each target."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from argparse import ArgumentParser, Namespace
from pathlib import Path
from typing import Final

import pytest

from tests.harness.phases import IN_PROCESS, RELEASE

ROOT: Final = Path(__file__).parents[1]
LIST_TESTS: Final = """
import json, pathlib, sys, pytest

class Lister:
    def pytest_collection_finish(self, session):
        from tests.harness.tiers import PHASE, TIER
        tests = [(item.nodeid, item.stash[TIER], item.stash[PHASE]) for item in session.items]
        pathlib.Path(sys.argv[1]).write_text(json.dumps(tests))

sys.exit(pytest.main(["--collect-only", "-qq", "-p", "no:cacheprovider"], [Lister()]))
"""


def listed_by(target: str) -> list[str]:
    """The targets that `make help` or `make help-all` prints."""
    printed = subprocess.check_output(["make", target], cwd=ROOT, text=True)
    return re.findall(r"(?m)^  make (\S+)", printed)


def runs_of(*targets: str) -> list[Namespace]:
    """What each run of pytest selects, if root makes these targets."""
    parser = ArgumentParser(allow_abbrev=False)
    for option in ("--tier", "--phase", "--ignore", "--deselect", "-m", "-k"):
        parser.add_argument(option, action="append", default=[])
    commands = subprocess.check_output(["make", "--dry-run", "IS_ROOT=yes", *targets], cwd=ROOT, text=True)
    runs = []
    for arguments in re.findall(r"(?:bin/|-m )pytest (.*)", commands):
        run, others = parser.parse_known_args(shlex.split(arguments))
        run.paths = [word for word in others if word.startswith("tests")]
        runs.append(run)
    return runs


def selects(run: Namespace, test_id: str, tier: str, phase: str) -> bool:
    def is_below(paths: list[str]) -> bool:
        return any(test_id.startswith((f"{path}/", f"{path}::")) for path in paths)

    # Only the runs with other versions of libraries select by an expression.
    if (run.m or run.k) and tier != "lowest":
        return False
    if tier not in (run.tier or [tier]) or phase not in (run.phase or [phase]):
        return False
    return is_below(run.paths) and not is_below(run.ignore + run.deselect)


@pytest.mark.usefixtures("subprocesses")
def test_every_test_runs_in_the_gate_or_before_a_release(tmp_path):
    """No run is empty, and no mark moves a test of `make test` to another phase, where the test would run again."""
    subprocess.run([sys.executable, "-c", LIST_TESTS, tmp_path / "tests"], cwd=ROOT, check=True)
    tests = json.loads((tmp_path / "tests").read_text())
    targets = " ".join(re.findall(r"(?m)^phase '.*' make (.*)", (ROOT / ".ci/run").read_text())).split()
    gate, release = runs_of(*targets), runs_of("release-check", "platforms")

    def is_run(test_id: str, tier: str, phase: str) -> bool:
        return any(selects(run, test_id, tier, phase) for run in (release if phase == RELEASE else gate))

    assert "test" in targets
    assert [test for test in tests if not is_run(*test)] == []
    assert [run for run in gate + release if not any(selects(run, *test) for test in tests)] == []
    assert [test_id for test_id, tier, phase in tests if tier == "quick" and phase != IN_PROCESS] == []


@pytest.mark.usefixtures("subprocesses")
def test_the_help_is_short_and_the_full_help_has_every_target():
    """A target without a description would also be missing from `.PHONY`."""
    makefiles = "".join(map(Path.read_text, [ROOT / "Makefile", *ROOT.glob("make/*.mk")]))
    assert set(listed_by("help-all")) == set(re.findall(r"(?m)^([a-z][a-z-]*):(?!=)", makefiles))
    assert "help-all" in listed_by("help")
    assert len(listed_by("help")) <= 25
