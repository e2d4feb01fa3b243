"""The comparison of instruction counts with the last release. `make nightly` runs the command itself."""

from __future__ import annotations

from benchmarks.node import instructions
from tools.releases import COMMITS


def test_a_workload_is_slower_only_above_three_percent() -> None:
    released = dict.fromkeys(("faster", "at the limit", "slower"), 1_000)
    assert instructions.slower({"faster": 500, "at the limit": 1_030, "slower": 1_031}, released) == ["slower"]


def test_the_counts_are_compared_with_the_newest_release() -> None:
    assert COMMITS[max(COMMITS)] == instructions.RELEASE
