"""The CPU quota of a process, in the layouts of containers and of systemd."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cqueue import cgroups

PERIOD = {"cpu/cpu.cfs_period_us": "100000\n"}
LAYOUTS = {
    "no control groups": (None, {}, 8),
    "no quota": ("0::/\n", {"cpu.max": "max 100000\n"}, 8),
    "a container": ("0::/\n", {"cpu.max": "200000 100000\n"}, 2),
    "a part of a core": ("0::/\n", {"cpu.max": "10000 100000\n"}, 1),
    "more than the machine has": ("0::/\n", {"cpu.max": "1600000 100000\n"}, 8),
    "a service in a smaller slice": (
        "0::/work.slice/cqueue.service\n",
        {"work.slice/cpu.max": "250000 100000\n", "work.slice/cqueue.service/cpu.max": "400000 100000\n"},
        3,
    ),
    "version 1, no quota": ("3:cpu,cpuacct:/\n", PERIOD | {"cpu/cpu.cfs_quota_us": "-1\n"}, 8),
    "version 1, a container": (
        "4:cpuset:/other\n3:cpu,cpuacct:/docker/a1\n",
        PERIOD | {"cpu/cpu.cfs_quota_us": "300000\n"},
        3,
    ),
}
"""{name: (the groups of the process, the files of the groups, the usable cores of a machine with 8)}."""


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_lowest_quota_limits_the_usable_cores(layout: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A quota is rounded up."""
    memberships, files, cores = LAYOUTS[layout]
    for name, text in (files if memberships is None else files | {"memberships": memberships}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(cgroups, "MEMBERSHIPS", tmp_path / "memberships")
    monkeypatch.setattr(cgroups, "MOUNTS", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)))
    assert cgroups.usable_cores() == cores
