"""Holds back the jobs of a type while a job of that type waits for capacity in the cluster; see `lifecycle.margin`.

Otherwise a worker would begin the whole backlog in vain, and each of these jobs would grow by its steps and history.
"""

from typing import Final

from cqueue.server.core.types import constants

WHOLE_PPM: Final = 1_000_000
"""The `steps_ppm` of the waiters whose steps take a whole part of the margin."""


class Gates:
    """The gates of one queue. A gate is open while a job of its type is ready whose work has begun.

    waiting: {type: the weights of jobs that wait for capacity}. begun: {type: number of ready jobs that have begun}.
    steps: {type: the sum of the `steps_ppm` of the jobs that wait for capacity}.
    """

    __slots__ = ("begun", "steps", "waiting")

    def __init__(self) -> None:
        self.waiting: dict[str, int] = {}
        self.begun: dict[str, int] = {}
        self.steps: dict[str, int] = {}

    def count_waiter(self, kind: str, weight: int, steps_ppm: int) -> None:
        """Count a job that begins to wait for capacity or, with negative amounts, one that stops waiting."""
        count(self.waiting, kind, weight)
        if steps_ppm:
            count(self.steps, kind, steps_ppm)

    def is_full_of_steps(self, kind: str) -> bool:
        """Whether the steps of a type's waiters take a whole part of the margin."""
        return self.steps.get(kind, 0) >= WHOLE_PPM

    def guarded_types(self) -> list[str]:
        """The types whose waiters are enough, or have enough steps, to close their gate."""
        return [kind for kind in self.waiting if self._has_enough_waiters(kind)]

    def _has_enough_waiters(self, kind: str) -> bool:
        return self.waiting[kind] >= constants.OVERSIZED_WAITERS_MAX or self.is_full_of_steps(kind)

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
