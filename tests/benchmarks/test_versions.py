"""Tests the check before a release. Only the release applies it to the version in the code."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from benchmarks.reports import versions


def publish(docs: Path, rates: str = "1.2.3", peers: str = "1.2.3", soak: str = "1.2.3") -> list[str]:
    """Write results of these versions. Returns the arguments that check them for version 1.2.3."""
    files = {
        "performance.json": {"version": rates},
        "peers.json": {"stages": {"one/memory": {"versions": {"cqueue": peers, "Redis list": "8.8.0"}}}},
        "scale.json": {"runs": {"failover": {"version": "1.2.3"}, "soak": {"version": soak}}},
    }
    for name, content in files.items():
        (docs / name).write_text(json.dumps(content), encoding="utf-8")
    return ["1.2.3", "--docs", str(docs)]


def test_runs_of_the_released_version_pass(tmp_path: Path) -> None:
    """The versions of other queues do not count."""
    assert versions.main(publish(tmp_path)) == 0


@pytest.mark.parametrize(
    ("stale", "run"), [("rates", "performance.json"), ("peers", "peers.json, one/memory"), ("soak", "scale.json, soak")]
)
def test_a_run_of_another_version_is_listed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], stale: str, run: str
) -> None:
    """The message names that run alone."""
    assert versions.main(publish(tmp_path, **{stale: "1.2.2"})) == 0
    assert capsys.readouterr().err.splitlines() == [f"{run}: measured with 1.2.2, not with 1.2.3"]


def test_a_release_needs_a_run_of_its_own_and_a_version_for_each_run(tmp_path):
    assert versions.main(["1.3.0", *publish(tmp_path)[1:]]) == 1
    assert versions.main(publish(tmp_path, soak="")) == 1


def test_every_published_run_names_its_version() -> None:
    """So the check still understands the files that the benchmarks write."""
    assert all(versions.measured_versions(versions.DOCS).values())
