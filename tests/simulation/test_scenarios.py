"""Directed scenarios: each fails if its fix is switched off, and only then."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from cqueue.server.raft import node
from tests.harness.wording import without_numbers
from tests.simulation.rest import checked_at_rest  # noqa: F401
from tools.simulation.__main__ import simulate
from tools.simulation.mutations import FIXES
from tools.simulation.runner import SCENARIOS, run_scenario

DESIGN = Path(node.__file__).with_name("DESIGN.md").read_text(encoding="utf-8")


@pytest.mark.long
@pytest.mark.parametrize("name", FIXES)
def test_a_scenario_fails_without_its_fix(name: str) -> None:
    """It passes with the fix."""
    assert run_scenario(name).violations == []
    assert run_scenario(name, without=name).violations != []


@pytest.mark.gate("in-process")
@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_scenarios_pass_with_any_seed(seed: int) -> None:
    """The seed determines delays. Each scenario runs with one of these seeds, and with seed 0 in the test above."""
    names = sorted(SCENARIOS)[seed - 1 :: 3]
    assert [(name, line) for name in names for line in run_scenario(name, seed=seed).violations] == []


def test_every_fix_has_a_scenario() -> None:
    """They have the same name."""
    assert set(SCENARIOS) == set(FIXES)


def test_the_design_lists_every_fix_that_can_be_switched_off() -> None:
    """In the last column of its table, each once."""
    chapter = DESIGN.split("## Fixes")[1].split("\n## ")[0]
    named = [name for line in chapter.splitlines() for name in re.findall(r"`([a-z-]+)`", line.rsplit("|", 2)[-2:][0])]
    assert sorted(named) == sorted(FIXES)


@pytest.mark.slow
def test_the_command_prints_the_violations_of_a_scenario(wording) -> None:
    """Exit code 0 without violations; otherwise 1, with the trace."""
    name = "known-entries-stay"
    holds = CliRunner().invoke(simulate, ["--scenario", name])
    assert (holds.exit_code, holds.stdout) == (0, wording)
    broken = CliRunner().invoke(simulate, ["--scenario", name, "--without", name])
    assert (broken.exit_code, broken.stdout) == (1, wording)
    assert sorted({without_numbers(line) for line in broken.stderr.splitlines() if line.startswith(name)}) == wording
    assert re.search(r"^ +\d+\.\d{3} s  .* n\d:1 .*Enqueue", broken.stderr, re.MULTILINE)


def test_an_unknown_name_is_refused_with_the_known_ones() -> None:
    """Of scenarios and of fixes."""
    for option in ("--scenario", "--without"):
        refused = CliRunner().invoke(simulate, [option, "hope"])
        assert refused.exit_code == 2
        assert "'hope'" in refused.stderr
        assert "one-vote-each" in refused.stderr
