"""Holds back the jobs of a type while a job of that type waits for room in the cluster; see `lifecycle.margin`.

Otherwise a worker would begin the whole backlog in vain, and each of these jobs would grow by its steps and history.
"""

from __future__ import annotations

from cqueue.core.types import constants


class Gates:
    """The gates of one queue. A gate is open while a job of its type is ready whose work has begun.

    waiting: {type: the weights of the jobs that wait for room}. begun: {type: number of ready jobs that have begun}.
    """

    __slots__ = ("begun", "waiting")

    def __init__(self) -> None:
        self.waiting: dict[str, int] = {}
        self.begun: dict[str, int] = {}

    def guarded_types(self) -> list[str]:
        """The types with enough waiters to close their gate."""
        return [kind for kind, weight in self.waiting.items() if weight >= constants.OVERSIZED_WAITERS_MAX]

    def guards(self, types: tuple[str, ...] | None) -> bool:
        """Whether one of these types is guarded; with None, any type."""
        return any(types is None or kind in types for kind in self.guarded_types())

    def closed_types(self) -> set[str]:
        """The types of which no job is delivered now."""
        return {kind for kind in self.guarded_types() if kind not in self.begun}


def count(counts: dict[str, int], kind: str, change: int) -> None:
    """Change the count of a type, and drop the type at 0."""
    if total := counts.get(kind, 0) + change:
        counts[kind] = total
    else:
        del counts[kind]
