"""Measures how much memory a process of a node may use, and how much of that is free."""

import os
import resource
from collections.abc import Iterator
from typing import Final, NamedTuple

from cqueue import logs
from cqueue.forking import can_allocate, use_one_heap
from cqueue.system import cgroups
from cqueue.system.process_calls import machine_memory, own_memory

log = logs.of(__name__)

MIB: Final = 1024 * 1024
NODE_BYTES: Final = 300 * MIB
JOBS_PERCENT: Final = 130
"""While few jobs change, a node needs at most `NODE_BYTES` plus this percentage of the counted size of its jobs."""
SMALL_NODE_SHARE: Final = 8
"""Jobs may always take 1/SMALL_NODE_SHARE of the memory, since a node with few jobs needs less than `NODE_BYTES`."""
RESERVE_SHARE: Final = 10
RESERVE_BYTES_MAX: Final = 256 * MIB
"""A member tries to keep 1/RESERVE_SHARE of its memory free, but at most this many bytes."""


class Memory(NamedTuple):
    """A member's memory in bytes: its limit, the amount that its replica process uses, and the amount that is free."""

    limit_bytes: int
    used_bytes: int
    free_bytes: int

    @property
    def fitting_bytes(self) -> int:
        """The highest `--max-bytes` at which the jobs fit into this member's memory."""
        fitting = max((self.limit_bytes - NODE_BYTES) * 100 // JOBS_PERCENT, self.limit_bytes // SMALL_NODE_SHARE)
        return fitting // MIB * MIB

    @property
    def reserve_bytes(self) -> int:
        """The memory that should stay free, for large requests and for the pages that change during a snapshot."""
        return min(self.limit_bytes // RESERVE_SHARE, RESERVE_BYTES_MAX)

    @property
    def allowed_bytes(self) -> int:
        """The memory use of the replica process at which new jobs are refused."""
        return max(self.used_bytes + self.free_bytes - self.reserve_bytes // 2, 0)

    @property
    def is_short(self) -> bool:
        """Whether less than the reserve is free."""
        return self.free_bytes < self.reserve_bytes

    def is_used_up_by(self, needed_bytes: int) -> bool:
        """Whether so much more would leave less than a quarter of the reserve, which small requests need."""
        return self.free_bytes - needed_bytes < self.reserve_bytes // 4

    @property
    def fullness(self) -> tuple[bool, float]:
        """A sort key that puts the member which is nearest to its limit last."""
        return self.is_short, self.used_bytes / (self.allowed_bytes or 1)


def measure() -> Memory:
    """Measure this process's memory against the tightest of its limits: the machine, cgroups and rlimits."""
    own = own_memory()
    limits_bytes, free_bytes = zip(*_limits(own), strict=True)
    return Memory(min(limits_bytes), own.get("RssAnon", 0), min(free_bytes))


def _limits(own: dict[str, int]) -> Iterator[tuple[int, int]]:
    """Yield (limit, free) in bytes for each memory limit of this process; `own` has the process's current sizes."""
    machine = machine_memory()
    total_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    # Where the free memory cannot be read, at least the memory of this process is known not to be free.
    own_bytes = own.get("RssAnon", 0)
    yield total_bytes, machine.get("MemAvailable", total_bytes - own_bytes) + machine.get("SwapFree", 0)
    for limit_bytes, free_bytes in cgroups.memory_limits():
        yield limit_bytes, limit_bytes - own_bytes if free_bytes is None else free_bytes
    # A start maps the snapshot, which takes about as much address space as the jobs do.
    for kind, size, copies in ((resource.RLIMIT_DATA, "VmData", 1), (resource.RLIMIT_AS, "VmSize", 2)):
        limit_bytes = resource.getrlimit(kind)[0]
        if limit_bytes != resource.RLIM_INFINITY:
            yield limit_bytes // copies, _free_within(limit_bytes, own.get(size, 0))


def _free_within(limit_bytes: int, mapped_bytes: int) -> int:
    """The free memory below an rlimit.

    The heap stays mapped after a purge. Only a large gap in it counts, because jobs may fit into no other.
    """
    free_bytes = limit_bytes - mapped_bytes
    gap_bytes = 2 * Memory(limit_bytes, 0, 0).reserve_bytes
    if free_bytes < gap_bytes and can_allocate(gap_bytes):
        return gap_bytes
    return free_bytes


def prepare_measuring() -> None:
    """Call this before the node's first thread or fork. Under an rlimit, `measure` tries allocations that may fail."""
    limits = {resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_DATA, resource.RLIMIT_AS)}
    if limits != {resource.RLIM_INFINITY}:
        use_one_heap()


def warn_of_unknown_memory() -> None:
    """Log each figure that `measure` needs but cannot read, because the node then cannot protect itself."""
    if "MemAvailable" not in machine_memory():
        why = "/proc/meminfo cannot be read, so the node does not notice when other programs use up the memory"
        log.warning("memory_unknown", why=why)
    if in_group := cgroups.unknown_memory():
        log.warning("memory_unknown", why=in_group)
