"""Keeps memory free for the forked process of a snapshot, a backup or a digest, and ends one that takes too much.

Such a process shares the replica's pages until either of them writes to a page. What the process itself writes to can
be estimated. What the replica changes meanwhile cannot: a purge of all jobs, for example, would copy all of them.
"""

from typing import Final

from cqueue.forking import Child
from cqueue.server.node.memory import MIB, Memory

BUFFERS_BYTES: Final = 16 * MIB
"""A forked process may always take this much, so that even a node without a reserve can be backed up."""
WHY_ENDED: Final = (
    "the node ran short of memory meanwhile, and ended this work to stay alive: "
    "try again when fewer jobs change, or give the node more memory"
)


class ForkMemory:
    """Follows how much memory the forked processes of this replica take.

    _before_bytes: the memory that the replica had or could get, at the last measurement without forked processes.
    _reserve_bytes: as much of the reserve as was free then.
    _taken_bytes: by how much that has fallen since.
    """

    def __init__(self) -> None:
        self._before_bytes = 0
        self._reserve_bytes = 0
        self._taken_bytes = 0

    def follow(self, own: Memory) -> None:
        """Note a new measurement. End the forked processes if they could use up the memory until the next one."""
        available_bytes = own.used_bytes + own.free_bytes
        if not Child.running:
            self._before_bytes = available_bytes
            self._reserve_bytes = min(own.reserve_bytes, own.free_bytes)
        taken_bytes = max(self._before_bytes - available_bytes, 0)
        growth_bytes = max(taken_bytes - self._taken_bytes, 0)
        self._taken_bytes = taken_bytes
        # Other programs take memory, too, so a fast fall alone ends nothing while most of the reserve is free.
        next_bytes = min(2 * growth_bytes, self._reserve_bytes // 2)
        is_used_up = own.free_bytes - next_bytes < self._reserve_bytes // 4
        if is_used_up and taken_bytes > BUFFERS_BYTES:
            for child in list(Child.running):
                child.fail(WHY_ENDED)

    def set_aside(self, own: Memory, copied_bytes: int) -> Memory:
        """The measurement, without the free memory that a snapshot needs. A snapshot copies `copied_bytes` in all.

        That can make the node short of memory, so that its jobs grow no more. It leaves more than half of the reserve,
        so that results still fit, and new jobs can take the place of finished ones.
        """
        needed_bytes = max(copied_bytes - self._taken_bytes, 0)
        spare_bytes = max(own.free_bytes - own.reserve_bytes * 3 // 4, 0)
        return own._replace(free_bytes=own.free_bytes - min(needed_bytes, spare_bytes))
