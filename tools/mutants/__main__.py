"""Plants a random sample of bugs in the current folder, which must be a clone of its own, and runs the tests.

Each stage runs once with all bugs switched off, and notes the tests to which each bug would make a difference. Only
those tests then run with that bug, the fastest first. The notes also come from nodes and workers in other processes.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import sys
from argparse import ArgumentParser
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from tools.mutants.planting import Bug, plant, possible_bugs

STAGES: Final = {
    "quick": ["--tier", "quick"],
    "simulations": ["--phase", "in-process", "--tier", "slow", "--tier", "long"],
    "nodes": ["--phase", "nodes"],
    "clusters": ["--phase", "clusters", "-m", "not docker"],
}
"""The tests of the gate, except the one in containers, where no bug can be switched on."""
FIRST_TESTS: Final = 15
"""So many tests run first, since they mostly suffice, and collecting all others takes seconds."""

Durations = dict[str, float]
"""Seconds by the id of a test."""


def run_tests(arguments: list[str], **variables: str) -> tuple[Durations, list[str]]:
    """Run pytest; returns the tests that passed, and those that failed."""
    with NamedTemporaryFile("r") as results:
        command = [sys.executable, "-m", "pytest", "-q", "-p", "tools.mutants.results", *arguments]
        environment = {**os.environ, **variables, "MUTANT_RESULTS": results.name}
        done = subprocess.run(command, env=environment, capture_output=True, check=False)
        reports = [json.loads(line) for line in results]
    failed = sorted({test for test, has_failed, _ in reports if has_failed})
    if done.returncode and not failed:
        print("pytest has failed outside a test:", variables, (done.stdout + done.stderr)[-1000:].decode("latin-1"))
    passed: Durations = defaultdict(float)
    for test, _, duration_s in reports:
        if test not in failed:
            passed[test] += duration_s
    return passed, failed


def affected_tests(selection: list[str]) -> dict[int, Durations]:
    """For each bug, the tests that pass without the bug, and to which the bug would make a difference."""
    with NamedTemporaryFile("r") as notes:
        passed, failed = run_tests(["-n", "2", "--dist", "worksteal", *selection], MUTANT_NOTES=notes.name)
        lines = notes.read().splitlines()
    for test in failed:
        print(f"left out, because it fails without a bug: {test}")
    affected: dict[int, Durations] = defaultdict(dict)
    for line in lines:
        number, _, test = line.partition(" ")
        if test in passed:
            affected[int(number)][test] = passed[test]
    return affected


def finder_of(number: int, tests: Durations) -> str | None:
    """A test that fails with this bug. The test has to fail twice, so that chance does not count as a find."""
    left = sorted(tests, key=tests.__getitem__)
    batch = left[:FIRST_TESTS]
    while batch:
        timeout_s = 30 + 5 * tests[batch[-1]]
        options = ["-x", "-p", "no:randomly", f"--timeout={timeout_s}"]
        passed, failed = run_tests([*options, *batch], MUTANT=str(number))
        if failed and run_tests([*options, *failed], MUTANT=str(number))[1]:
            return failed[0]
        tried = {*passed, *failed} if failed else set(batch)
        left = [test for test in left if test not in tried]
        batch = left
    return None


def sample_of(paths: list[Path], seed: int, count: int) -> list[Bug]:
    """Random bugs in these files and folders; all possible ones if there are fewer than `count`."""
    files = sorted(file for path in paths for file in (path, *path.rglob("*")) if file.suffix == ".py")
    possible = [bug for file in files for bug in possible_bugs(file)]
    return random.Random(seed).sample(possible, min(count, len(possible)))  # noqa: S311 - a seed repeats its sample


def search(bugs: list[Bug]) -> None:
    """Run the stages until all planted bugs are found, and print what became of each bug."""
    missed = dict.fromkeys(range(len(bugs)), 0)
    for name, selection in STAGES.items():
        affected = affected_tests(selection)
        with ThreadPoolExecutor(2) as pool:
            finders = {number: pool.submit(finder_of, number, affected[number]) for number in missed}
            for number, finder in finders.items():
                missed[number] += len(affected[number])
                if finder.result():
                    del missed[number]
                    print(f"found {number}: {bugs[number]}\n    by {finder.result()}")
        print(f"After the stage `{name}`, {len(bugs) - len(missed)} of {len(bugs)} bugs are found.")
        if not missed:
            return
    for number, count in missed.items():
        print(f"MISSED {number}: {bugs[number]}; it makes a difference in {count} tests")


def main() -> None:
    """Plant the bugs, and search for them."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("count", type=int)
    parser.add_argument("paths", type=Path, nargs="+")
    options = parser.parse_args()
    if subprocess.check_output(["git", "status", "--porcelain", "cqueue"]):
        sys.exit("cqueue/ has changes, and this command would rewrite it. Run `make mutants`, which makes a clone.")
    bugs = sample_of(options.paths, options.seed, options.count)
    shutil.copy(Path(__file__).with_name("switch.py"), "cqueue/planted.py")
    plant(bugs)
    search(bugs)


if __name__ == "__main__":
    main()
