"""The CPU quota and the memory limit of a process, in the layouts of containers and of systemd."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cqueue.system import cgroups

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


def given_groups(memberships: str | None, files: dict[str, str], root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the process be in these groups, which have these files."""
    for name, text in (files if memberships is None else files | {"memberships": memberships}).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    monkeypatch.setattr(cgroups, "MEMBERSHIPS", root / "memberships")
    monkeypatch.setattr(cgroups, "MOUNTS", root)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_lowest_quota_limits_the_usable_cores(layout: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A quota is rounded up."""
    memberships, files, cores = LAYOUTS[layout]
    given_groups(memberships, files, tmp_path, monkeypatch)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)))
    assert cgroups.usable_cores() == cores


@pytest.mark.parametrize(
    ("memberships", "files", "expected"),
    [
        ("0::/\n", {"memory.max": "max\n", "memory.current": "900\n", "memory.stat": ""}, []),
        (
            "0::/work.slice/cqueue.service\n",
            {
                "work.slice/memory.max": "1000\n",
                "work.slice/memory.current": "900\n",
                "work.slice/memory.stat": "anon 600\nactive_file 100\ninactive_file 200\n",
            },
            [(1000, 400)],
        ),
        (
            "5:memory:/docker/a1\n",
            {
                "memory/memory.limit_in_bytes": "1000\n",
                "memory/memory.usage_in_bytes": "900\n",
                "memory/memory.stat": "inactive_file 50\ntotal_inactive_file 200\n",
            },
            [(1000, 300)],
        ),
        (
            "0::/\n",
            {"memory.max": "max\n", "memory.high": "1000\n", "memory.current": "900\n", "memory.stat": "anon 900\n"},
            [(1000, 100)],
        ),
        (
            "9:memory:/ecs/task/container\n",
            {
                "memory/memory.limit_in_bytes": "9223372036854771712\n",
                "memory/memory.usage_in_bytes": "900\n",
                "memory/memory.stat": "hierarchical_memory_limit 1000\n",
            },
            [(1000, 100)],
        ),
        ("5:memory:/\n", {"memory/memory.limit_in_bytes": "1000\n"}, [(1000, None)]),
    ],
    ids=[
        "no limit",
        "a service in a limited slice",
        "version 1, a container",
        "throttled, but never killed",
        "version 1, the limit of a hidden task",
        "a sandbox that shows only the limit",
    ],
)
def test_each_limit_on_memory_is_found_with_what_is_free(
    memberships: str, files: dict[str, str], expected: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Cached files count as free, because the kernel drops them before it kills a process."""
    given_groups(memberships, files, tmp_path, monkeypatch)
    assert list(cgroups.memory_limits()) == expected


@pytest.mark.parametrize(
    ("memberships", "files", "is_reported"),
    [
        (None, {}, False),
        ("0::/user.slice\n", {"cgroup.controllers": "memory\n", "user.slice/memory.max": "max\n"}, False),
        ("0::/\n", {"memory.max": "1000\n", "memory.current": "900\n"}, False),
        ("0::/\n", {"memory.max": "1000\n"}, True),
        ("0::/\n", {"memory.max": "max\n"}, True),
        ("0::/jail\n", {}, True),
    ],
    ids=["ungrouped", "unlimited", "readable", "unknown usage", "container", "unmounted"],
)
def test_a_limit_that_may_be_hidden_is_reported(memberships, files, is_reported, *, tmp_path, monkeypatch, wording):
    given_groups(memberships, files, tmp_path, monkeypatch)
    assert cgroups.unknown_memory() == (wording if is_reported else None)
