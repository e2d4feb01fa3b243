"""Says when each test runs: in one of the three phases of `.ci/run`, or before a release.

The phase follows from the test's tier, unless the test has the mark `gate` or `release`. A mark on a test or on one of
its parameters overrides that of its module. `--phase NAME` selects the tests of a phase.
"""

from __future__ import annotations

from typing import Final

import pytest

IN_PROCESS, NODES, CLUSTERS, RELEASE = PHASES = ("in-process", "nodes", "clusters", "release")

OF_TIER: Final = {"quick": IN_PROCESS, "slow": IN_PROCESS, "processes": NODES}
"""The other tiers run before a release."""

MARKS: Final = {
    "gate(phase)": f"runs in this phase of `.ci/run`, whatever its tier: {IN_PROCESS}, {NODES} or {CLUSTERS}",
    "release": "runs in `make release-check` and not in `.ci/run`, whatever its tier",
}


def phase_of(test: pytest.Function, tier: str) -> str:
    """The phase of a test. A test with the fixture `start_cluster` never runs among those with single nodes."""
    phase = _marked_phase(test) or OF_TIER.get(tier, RELEASE)
    if phase == NODES and "start_cluster" in test.fixturenames:
        return CLUSTERS
    return phase


def _marked_phase(test: pytest.Function) -> str | None:
    for mark in test.iter_markers():
        if mark.name == "release":
            return RELEASE
        if mark.name == "gate":
            if mark.args not in {(IN_PROCESS,), (NODES,), (CLUSTERS,)}:
                raise pytest.UsageError(f"{test.nodeid}: the mark `gate` takes {IN_PROCESS}, {NODES} or {CLUSTERS}")
            return mark.args[0]
    return None
