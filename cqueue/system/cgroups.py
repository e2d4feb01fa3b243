"""Reads the limits that Linux control groups set for this process, as in a container or a unit of systemd.

Sources: the kernel's admin-guide/cgroup-v2; for version 1, scheduler/sched-bwc and admin-guide/cgroup-v1/memory.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from math import ceil, inf
from pathlib import Path, PurePosixPath
from typing import Final

from cqueue.system.process_calls import allowed_cores, machine_memory

MEMBERSHIPS: Final = Path("/proc/self/cgroup")
MOUNTS: Final = Path("/sys/fs/cgroup")
_USAGE_FILES: Final = {"": "memory.current", "memory": "memory.usage_in_bytes"}
"""The file with the memory that a group uses, in version 2 and in version 1."""
_LIMIT_FILES: Final = {"": ("memory.max", "memory.high"), "memory": ("memory.limit_in_bytes",)}
"""The files with its limits. Above `memory.high` the kernel kills nothing, but throttles a node until it seems dead."""
_INHERITED: Final = "hierarchical_memory_limit"
"""The line of `memory.stat` in version 1 with the lowest limit of all ancestors, also of those that are hidden."""
_CACHES: Final = {
    "": ("active_file", "inactive_file", "slab_reclaimable"),
    "memory": ("total_active_file", "total_inactive_file"),
}
"""The lines of `memory.stat` with memory that the kernel can free."""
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


def memory_limits() -> Iterator[tuple[int, int | None]]:
    """Yield (limit, free bytes) for this process's cgroup and each of its ancestors that has a memory limit.

    Cached files count as free, because the kernel drops them before it kills a process. The free bytes are None if the
    group does not show what it uses.
    """
    for controller, limit_files in _LIMIT_FILES.items():
        for group in _groups(controller):
            # A group without a limit has no such file, or has "max" (version 2) or a huge number (version 1) in it.
            found = [_number_in(group / name) for name in limit_files]
            if not any(found):
                continue
            sizes = _sizes_in(group / "memory.stat")
            limit_bytes = min(size for size in (*found, sizes.get(_INHERITED)) if size)
            if limit_bytes < _UNLIMITED_BYTES:
                used_bytes = _number_in(group / _USAGE_FILES[controller])
                cached_bytes = sum(sizes.get(name, 0) for name in _CACHES[controller])
                yield limit_bytes, None if used_bytes is None else limit_bytes - used_bytes + cached_bytes


def free_bytes() -> float:
    """The memory that is left within the tightest limit, of the machine or of a cgroup. It is infinite if unknown."""
    in_groups = [free for _, free in memory_limits() if free is not None]
    return min([machine_memory().get("MemAvailable", inf), *in_groups])


def unknown_memory() -> str | None:
    """Explain why this process may have a memory limit that it cannot read; None if all limits can be read."""
    found = list(memory_limits())
    if any(free_bytes is None for _, free_bytes in found):
        return "the node's cgroup has a memory limit, but does not show how much of it is in use"
    if found:
        return None
    # In version 2 the real root has no `memory.max`, so that file is the top of a container's own view.
    if (MOUNTS / "memory.max").exists():
        return "the container has no memory limit of its own, and cannot see the limit of the enclosing task or pod"
    is_in_group = _group_of("memory") != "/" or _group_of("") != "/"
    if is_in_group and not any((MOUNTS / name).exists() for name in ("cgroup.controllers", "memory")):
        return f"the memory limit of the node's cgroup cannot be found in {MOUNTS}"
    return None


def _number_in(file: Path) -> int | None:
    """The number in a file; None if the file cannot be read, or has a word such as "max"."""
    with suppress(OSError, ValueError):
        return int(file.read_bytes())
    return None


def _sizes_in(file: Path) -> dict[str, int]:
    """The lines of `memory.stat` by their names; none if the file cannot be read."""
    with suppress(OSError, ValueError):
        return {name: int(size) for name, size in map(str.split, file.read_text().splitlines())}
    return {}


def _groups(controller: str) -> list[Path]:
    """Return the directories of this process's cgroup and of its ancestors.

    `controller` names a controller of cgroup version 1, or is "" for version 2. Some of the directories may not exist,
    because a container sees its own group as the topmost one.
    """
    return _directories(MOUNTS, controller, _group_of(controller))


def _group_of(controller: str) -> str:
    """The path of this process's cgroup below the root."""
    with suppress(OSError):
        for line in MEMBERSHIPS.read_text(errors="surrogateescape").splitlines():
            _, controllers, path = line.split(":", 2)
            if controller in controllers.split(","):
                return path
    return "/"


@lru_cache
def _directories(mounts: Path, controller: str, group: str) -> list[Path]:
    path = PurePosixPath(group)
    return [mounts / controller / each.relative_to("/") for each in (path, *path.parents)]
