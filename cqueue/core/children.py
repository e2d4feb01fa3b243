"""Which jobs a job has started and waits for, and how far these children are.

The children under one step are a group. The step has their ids, as a JSON array of `[first, last]` pairs, and each
child has an `Origin`. `cqueue.core.handlers.spawn` adds children, and `cqueue.core.handlers.children` lets them follow
their parent.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from heapq import nsmallest
from typing import Final, Literal

import msgspec
from msgspec import Struct

from cqueue.core import limits
from cqueue.core.jobs import CONCLUDED, Job, Step, has_failed
from cqueue.core.results import Tally

Ranges = list[tuple[int, int]]
"""The ids of a group, ascending. Each pair has the first and the last id of consecutive children."""

_decode_ranges: Final = msgspec.json.Decoder(Ranges).decode


def ranges_of(step: Step | None) -> Ranges:
    """The ids of the children under a step; none if it is another kind of step."""
    return _decode_ranges(step.value) if step is not None and step.kind == "children" else []


def ids_in(ranges: Iterable[tuple[int, int]]) -> Iterator[int]:
    """All ids of these ranges, in order."""
    return (job_id for first, last in ranges for job_id in range(first, last + 1))


def count_in(ranges: Ranges) -> int:
    """The number of ids in these ranges."""
    return sum([last - first + 1 for first, last in ranges])


def groups_of(job: Job) -> dict[str, Ranges]:
    """The children of a job, by the name of their step."""
    steps = (job.details and job.details.steps) or {}
    return {name: ranges_of(step) for name, step in steps.items() if step.kind == "children"}


def gathered_name(name: str) -> str:
    """The step in which a consumer stores that it has gone on with the outcomes of the children under `name`."""
    return f"{name}#gathered"[-limits.STEP_CHARS_MAX :]


Action = Literal["cancel", "redrive", "let_go", "drop"]
"""What happens to children. `let_go`: they are no longer kept for their parent. `drop`: `cancel` and `let_go`."""


class Sweep(Struct, array_like=True, frozen=True, gc=False):
    """An action that has yet to reach the children of a group from the id `first` to the id `last`."""

    action: Action
    group: int
    first: int
    last: int


class _Group(Struct):
    """The ids of the stored children of one group. A dead letter has failed, whatever its status."""

    parent_id: int
    unfinished: set[int] = set()
    concluded: set[int] = set()
    failed: set[int] = set()


_NO_GROUP: Final = _Group(0)


class Children:
    """How the children of each group stand. That follows from the jobs, so snapshots have only `sweeps`.

    sweeps: in the order in which they were caused.
    parents_to_wake: jobs of which a group may have finished during this entry.
    _redrives: how many sweeps of each group are redrives.
    """

    __slots__ = ("_groups", "_redrives", "parents_to_wake", "sweeps")

    def __init__(self) -> None:
        self._groups: dict[int, _Group] = {}
        self._redrives: Counter[int] = Counter()
        self.sweeps: deque[Sweep] = deque()
        self.parents_to_wake: set[int] = set()

    def note(self, job: Job, *, is_deleted: bool = False) -> None:
        """Record how a job stands now, if it is a child."""
        origin = job.origin
        if origin is None:
            return
        group = self._groups.get(origin.group) or self._groups.setdefault(origin.group, _Group(origin.parent_id))
        was_unfinished = job.id in group.unfinished
        for ids in (group.unfinished, group.concluded, group.failed):
            ids.discard(job.id)
        if not is_deleted:
            others = group.concluded if job.status == CONCLUDED else group.unfinished
            (group.failed if has_failed(job) else others).add(job.id)
        if was_unfinished and not group.unfinished:
            self.parents_to_wake.add(origin.parent_id)
        if not (group.unfinished or group.concluded or group.failed):
            del self._groups[origin.group]

    def unfinished(self, ranges: Ranges) -> int:
        """How many children of a group are still to end. Those that a redrive has yet to reach count, too."""
        name = ranges[0][0]
        group = self._groups.get(name, _NO_GROUP)
        return len(group.unfinished) + (len(group.failed) if self._redrives[name] else 0)

    def tally(self, job: Job) -> Tally | None:
        """How all children of a job stand; None: it has none."""
        total = concluded = unfinished = 0
        failed: list[set[int]] = []
        for ranges in groups_of(job).values():
            group = self._groups.get(ranges[0][0], _NO_GROUP)
            total += count_in(ranges)
            concluded += len(group.concluded)
            unfinished += self.unfinished(ranges)
            failed += [] if self._redrives[ranges[0][0]] else [group.failed]
        first_failed = nsmallest(limits.FAILED_CHILDREN_SHOWN, (job_id for ids in failed for job_id in ids))
        return Tally(total, concluded, sum(map(len, failed)), unfinished, first_failed) if total else None

    def plan(self, action: Action, groups: Iterable[Ranges]) -> None:
        """Let an action reach all children of these groups, after the actions that were planned before."""
        for ranges in groups:
            for first, last in ranges:
                self.add(Sweep(action, ranges[0][0], first, last))

    def add(self, sweep: Sweep) -> None:
        """Add a sweep as the last one."""
        self.sweeps.append(sweep)
        if sweep.action == "redrive":
            self._redrives[sweep.group] += 1

    def advance(self) -> None:
        """Record that the first sweep has reached its first child."""
        sweep = self.sweeps.popleft()
        if sweep.first < sweep.last:
            self.sweeps.appendleft(Sweep(sweep.action, sweep.group, sweep.first + 1, sweep.last))
        elif sweep.action == "redrive":
            self._redrives[sweep.group] -= 1
            if not self._redrives[sweep.group]:
                del self._redrives[sweep.group]
            self.parents_to_wake.add(self._groups.get(sweep.group, _NO_GROUP).parent_id)

    def plan_redrive(self, job: Job) -> None:
        """Let the failed children of a job run again, except those whose failure the job has dealt with."""
        steps = (job.details and job.details.steps) or {}
        self.plan("redrive", [ranges for name, ranges in groups_of(job).items() if gathered_name(name) not in steps])
