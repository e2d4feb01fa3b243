"""Reads the limits that Linux control groups set for this process, as in a container or a unit of systemd.

Sources: the kernel's admin-guide/cgroup-v2; for version 1, scheduler/sched-bwc and admin-guide/cgroup-v1/memory.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from math import ceil
from pathlib import Path, PurePosixPath
from typing import Final

from cqueue.system.processes import allowed_cores

MEMBERSHIPS: Final = Path("/proc/self/cgroup")
MOUNTS: Final = Path("/sys/fs/cgroup")
_CACHES: Final = {
    "": ("active_file", "inactive_file", "slab_reclaimable"),
    "memory": ("total_active_file", "total_inactive_file"),
}
"""The lines of `memory.stat` with memory that the kernel can free, in version 2 and in version 1."""
_UNLIMITED_BYTES: Final = 2**62


def usable_cores() -> int:
    """The number of cores that this process can keep busy. A quota of 1.5 cores counts as 2."""
    return min([allowed_cores(), *map(ceil, _cpu_quotas())])


def _cpu_quotas() -> Iterator[float]:
    """The quotas of the process's group and of the groups above it, in cores."""
    for controller, names in (("", ["cpu.max"]), ("cpu", ["cpu.cfs_quota_us", "cpu.cfs_period_us"])):
        for group in _groups(controller):
            # A group without a quota has no such file, or has "max" (version 2) or -1 (version 1) in the file.
            with suppress(OSError, ValueError):
                quota_us, period_us = map(int, " ".join([(group / name).read_text() for name in names]).split())
                if quota_us > 0:
                    yield quota_us / period_us


def memory_limits() -> Iterator[tuple[int, int]]:
    """Yield (limit, free bytes) for this process's cgroup and each of its ancestors that has a memory limit.

    Cached files count as free, because the kernel drops them before it kills a process.
    """
    for controller, limit_name, usage_name in (
        ("", "memory.max", "memory.current"),
        ("memory", "memory.limit_in_bytes", "memory.usage_in_bytes"),
    ):
        for group in _groups(controller):
            # A group without a limit has no such file, or has "max" (version 2) or a huge number (version 1) in it.
            with suppress(OSError, ValueError):
                limit_bytes = int((group / limit_name).read_bytes())
                if limit_bytes >= _UNLIMITED_BYTES:
                    continue
                used_bytes = int((group / usage_name).read_bytes())
                lines = map(str.split, (group / "memory.stat").read_text().splitlines())
                cached_bytes = sum(int(size) for name, size in lines if name in _CACHES[controller])
                yield limit_bytes, limit_bytes - used_bytes + cached_bytes


def _groups(controller: str) -> list[Path]:
    """Return the directories of this process's cgroup and of its ancestors.

    `controller` names a controller of cgroup version 1, or is "" for version 2. Some of the directories may not exist,
    because a container sees its own group as the topmost one.
    """
    group = "/"
    with suppress(OSError):
        for line in MEMBERSHIPS.read_text(errors="surrogateescape").splitlines():
            _, controllers, path = line.split(":", 2)
            if controller in controllers.split(","):
                group = path
    return _directories(MOUNTS, controller, group)


@lru_cache
def _directories(mounts: Path, controller: str, group: str) -> list[Path]:
    path = PurePosixPath(group)
    return [mounts / controller / each.relative_to("/") for each in (path, *path.parents)]
