"""Tracks the child jobs that a job has started and waits for, and how many of them have ended.

The children under one step are a group. The step has their ids, as a JSON array of `[first, last]` pairs, and each
child has an `Origin`. `core.handlers.spawn` adds children, and `core.handlers.children` lets them follow
their parent.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from heapq import nsmallest
from typing import Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cqueue import step_parts
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import BLOCKED, CONCLUDED, Job, Origin, Step, has_failed
from cqueue.server.core.types.results import Tally

Ranges = list[tuple[int, int]]
"""The ids of the children under one step, as ascending (first id, last id) pairs of consecutive children."""

_decode_ranges: Final = msgspec.json.Decoder(Ranges).decode


def ranges_of(step: Step | None) -> Ranges:
    """The id ranges of the children that `step` stores; empty if `step` is None or another kind of step."""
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
    """The name of the step with which a consumer records that it has used the outcomes of the children under `name`."""
    return (name + step_parts.GATHERED)[-constants.STEP_CHARS_MAX :]


def timeout_name(name: str) -> str:
    """The name of the wait whose timeout cancels the unfinished children under `name`."""
    return (name + step_parts.TIMEOUT)[-constants.STEP_CHARS_MAX :]


def open_groups(job: Job) -> dict[str, Ranges]:
    """The children of a job by the name of their step, without the groups whose outcomes the job has already used."""
    steps = (job.details and job.details.steps) or {}
    return {name: ranges for name, ranges in groups_of(job).items() if gathered_name(name) not in steps}


def has_passed_failures(job: Job) -> bool:
    """Whether the job has gone on in spite of failed children."""
    if job.details is None or not job.details.has_step_errors:
        return False
    steps = job.details.steps or {}
    gathered = [steps.get(gathered_name(name)) for name, step in steps.items() if step.kind == "children"]
    return any(step is not None and step.is_error for step in gathered)


Action = Literal["cancel", "redrive", "let_go", "drop", "undo", "retire"]
"""What a change of a parent does to its children. `let_go` lets retention delete them; `drop` also cancels them.

`undo` is a `drop` in a family with a clean-up, after which the children need `force` to run again.
`retire` names the concluded parent itself. It follows `let_go`, so that retention deletes the children first.
"""


class Sweep(Struct, array_like=True, frozen=True, gc=False):
    """A pending action, such as cancel, on the children of one group with the ids from `first` to `last`."""

    action: Action
    group: int
    first: int
    last: int


class Family(Struct, array_like=True):
    """A job and its descendants, since they first asked a quota for capacity for children; see `lifecycle.families`.

    granted: {pattern of a quota: the bytes that the children have got}.
    lacked_bytes, lacked_ms: while it is the oldest family and does not fit, the least that it has lacked, and when.
    """

    granted: dict[str, int] = {}
    lacked_bytes: int = 0
    lacked_ms: int = 0


class Window(Struct):
    """The ids of the unfinished children of a group with `at_once`; see `handlers.at_once`."""

    at_once: int
    in_flight: set[int] = set()
    blocked: SortedList[int] = msgspec.field(default_factory=SortedList)

    @property
    def is_open(self) -> bool:
        """Whether a child waits although a place is free."""
        return len(self.in_flight) < self.at_once and bool(self.blocked)

    def note(self, job: Job, *, was_unfinished: bool, is_unfinished: bool) -> None:
        """Record whether a child is now in flight, is BLOCKED, or has ended."""
        if job.id in self.in_flight:
            self.in_flight.remove(job.id)
        elif was_unfinished:
            self.blocked.remove(job.id)
        if is_unfinished and job.status == BLOCKED:
            self.blocked.add(job.id)
        elif is_unfinished:
            self.in_flight.add(job.id)


class _Group(Struct):
    """The ids of the stored children of one group. A dead letter has failed, whatever its status."""

    parent_id: int
    window: Window | None = None
    unfinished: set[int] = set()
    concluded: set[int] = set()
    failed: set[int] = set()


_NO_GROUP: Final = _Group(0)


class Children:
    """The outcomes of all child jobs, by group (the children under one step), and the actions pending on them.

    The groups are rebuilt from the jobs, so snapshots store only `sweeps`.

    sweeps: the pending actions, in the order in which they were caused.
    sweeping: how many of these actions each group has.
    parents_to_wake: the jobs with a group that may have finished during this log entry, or with a new clean-up.
    opened: by group, the windows that may have got a free place for a BLOCKED child since the last release.
    retiring: the concluded parents whose `retire` is pending. Retention does not delete them yet.
    by_parent: the groups of each job, also those under steps that the job has forgotten.
    _redrives: how many sweeps of each group are redrives.
    """

    __slots__ = ("_groups", "_redrives", "by_parent", "opened", "parents_to_wake", "retiring", "sweeping", "sweeps")

    def __init__(self) -> None:
        self._groups: dict[int, _Group] = {}
        self.by_parent: dict[int, tuple[int, ...]] = {}
        self._redrives: Counter[int] = Counter()
        self.sweeps: deque[Sweep] = deque()
        self.sweeping: Counter[int] = Counter()
        self.parents_to_wake: set[int] = set()
        self.opened: dict[int, Window] = {}
        self.retiring: set[int] = set()

    def note(self, job: Job, *, is_deleted: bool = False) -> None:
        """Record whether a child job is now unfinished, concluded, failed or deleted. Other jobs are ignored."""
        origin = job.origin
        if origin is None:
            return
        group = self._groups.get(origin.group)
        if group is None:
            window = Window(origin.at_once) if origin.at_once else None
            group = self._groups[origin.group] = _Group(origin.parent_id, window)
            self.by_parent[origin.parent_id] = (*self.by_parent.get(origin.parent_id, ()), origin.group)
        was_unfinished = job.id in group.unfinished
        for ids in (group.unfinished, group.concluded, group.failed):
            ids.discard(job.id)
        if not is_deleted:
            usual = group.concluded if job.status == CONCLUDED else group.unfinished
            (group.failed if has_failed(job) else usual).add(job.id)
        if group.window is not None:
            group.window.note(job, was_unfinished=was_unfinished, is_unfinished=job.id in group.unfinished)
            if group.window.is_open:
                self.opened[origin.group] = group.window
        if was_unfinished and not group.unfinished:
            self.parents_to_wake.add(origin.parent_id)
        if not (group.unfinished or group.concluded or group.failed):
            self._forget(origin)

    def _forget(self, origin: Origin) -> None:
        del self._groups[origin.group]
        if others := tuple([name for name in self.by_parent.pop(origin.parent_id) if name != origin.group]):
            self.by_parent[origin.parent_id] = others

    def at_once(self, name: int, default: int) -> int:
        """How many children of a group may be in flight (0: all), or `default` if none of them is stored."""
        group = self._groups.get(name)
        if group is None:
            return default
        return 0 if group.window is None else group.window.at_once

    def window_of(self, job: Job) -> Window | None:
        """The window of a stored job's group. None: the job is no child, or its group has no `at_once`."""
        return None if job.origin is None else self._groups[job.origin.group].window

    def is_parent(self, job_id: int) -> bool:
        """Whether a child of this job is stored."""
        return job_id in self.by_parent

    def ids_of(self, job_id: int) -> list[int]:
        """The ids of the stored children of this job, ascending."""
        groups = [self._groups[name] for name in self.by_parent.get(job_id, ())]
        return sorted([child_id for each in groups for child_id in (*each.unfinished, *each.concluded, *each.failed)])

    def has_unfinished_descendants(self, job_id: int) -> bool:
        """Whether a child of this job has not ended, or a child of a stored child, and so on."""
        pending = [job_id]
        while pending:
            for name in self.by_parent.get(pending.pop(), ()):
                group = self._groups[name]
                if group.unfinished or (group.failed and self._redrives[name]):
                    return True
                pending += filter(self.is_parent, (*group.concluded, *group.failed))
        return False

    def unfinished_descendants(self, job_id: int) -> Iterator[int]:
        """The ids of the unfinished children of this job, of those of its stored children, and so on, in any order."""
        pending = [job_id]
        while pending:
            for name in self.by_parent.get(pending.pop(), ()):
                group = self._groups[name]
                yield from group.unfinished
                pending += filter(self.is_parent, (*group.unfinished, *group.concluded, *group.failed))

    def unfinished(self, ranges: Ranges) -> int:
        """How many children of a group are unfinished. Failed children count, too, while their redrive is pending."""
        name = ranges[0][0]
        group = self._groups.get(name, _NO_GROUP)
        return len(group.unfinished) + (len(group.failed) if self._redrives[name] else 0)

    def failed(self, groups: Iterable[Ranges]) -> list[int]:
        """The ids of the failed children of these groups, in any order."""
        return [job_id for ranges in groups for job_id in self._groups.get(ranges[0][0], _NO_GROUP).failed]

    def tally(self, groups: Iterable[Ranges]) -> Tally | None:
        """Count the children of these groups by outcome; None if there are no groups."""
        total = concluded = unfinished = 0
        failed: list[set[int]] = []
        for ranges in groups:
            group = self._groups.get(ranges[0][0], _NO_GROUP)
            total += count_in(ranges)
            concluded += len(group.concluded)
            unfinished += self.unfinished(ranges)
            failed += [] if self._redrives[ranges[0][0]] else [group.failed]
        first_failed = nsmallest(constants.FAILED_CHILDREN_SHOWN, (job_id for ids in failed for job_id in ids))
        return Tally(total, concluded, sum(map(len, failed)), unfinished, first_failed) if total else None

    def plan(self, action: Action, groups: Iterable[Ranges]) -> None:
        """Queue an action for all children of these groups, after the actions that are already pending."""
        for ranges in groups:
            for first, last in ranges:
                self.add(Sweep(action, ranges[0][0], first, last))

    def add(self, sweep: Sweep) -> None:
        """Append an action on a range of children to the pending actions."""
        self.sweeps.append(sweep)
        if sweep.action == "retire":
            self.retiring.add(sweep.first)
        else:
            self.sweeping[sweep.group] += 1
        if sweep.action == "redrive":
            self._redrives[sweep.group] += 1

    def let_go_instead(self, groups: Iterable[Ranges], start: int) -> None:
        """Turn the actions on these groups into `let_go`, from the position `start` of the pending actions on."""
        names = {ranges[0][0] for ranges in groups}
        newest = [self.sweeps.pop() for _ in range(len(self.sweeps) - start)]
        self.sweeps += [replace(each, action="let_go") if each.group in names else each for each in reversed(newest)]

    def advance(self) -> None:
        """Record that the oldest pending action was applied to one more child; drop it after its last child."""
        sweep = self.sweeps.popleft()
        if sweep.first < sweep.last:
            self.sweeps.appendleft(Sweep(sweep.action, sweep.group, sweep.first + 1, sweep.last))
        elif sweep.action != "retire":
            self._end(sweep)

    def _end(self, sweep: Sweep) -> None:
        group = self._groups.get(sweep.group, _NO_GROUP)
        _count_down(self.sweeping, sweep.group)
        if group.window is not None:
            self.opened[sweep.group] = group.window
        if sweep.action == "redrive":
            _count_down(self._redrives, sweep.group)
            self.parents_to_wake.add(group.parent_id)


def _count_down(counts: Counter[int], group: int) -> None:
    counts[group] -= 1
    if not counts[group]:
        del counts[group]
