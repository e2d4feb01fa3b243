"""The lines in which consumers wait for their turn at a limit. `lifecycle.turns` has the rules."""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from cqueue.core.structures.containers import Counts, TimerWheel
from cqueue.core.types.jobs import Job
from cqueue.core.types.operations import Dequeue


class Selector(NamedTuple):
    """The jobs that a dequeue asks for. Consumers with equal selectors stand in for each other."""

    queues: tuple[str, ...]
    types: tuple[str, ...] | None
    tags: tuple[tuple[str, str], ...]
    knows_step_errors: bool

    @classmethod
    def of(cls, operation: Dequeue) -> Selector:
        """The selector of a dequeue, whatever the order of its queues, types and tags."""
        queues, types = tuple(sorted(set(operation.queues))), operation.types and tuple(sorted(set(operation.types)))
        return cls(queues, types, tuple(sorted((operation.tags or {}).items())), operation.knows_step_errors)

    def selects(self, job: Job) -> bool:
        """Whether these consumers ask for the queue, the type and the tags of a job."""
        has_type = self.types is None or job.type in self.types
        return job.queue in self.queues and has_type and set(self.tags) <= job.tags.items()

    def as_dequeue(self) -> Dequeue:
        """A dequeue that asks for these jobs."""
        return Dequeue(1, 0, None, self.queues, self.types, dict(self.tags), knows_step_errors=self.knows_step_errors)


LimitId = tuple[str, str]
"""Names a limit: (queue, "") for that of a queue, (queue, limit key), or ("", name of a shared limit)."""
Waiter = tuple[Selector, int]
"""Consumers in a line, and the weight of the job for which they wait."""
LineRecord = tuple[LimitId, list[tuple[Waiter, int, int]]]
"""A line in a snapshot, with the length and the end of each waiter's turn. The end is 0 until the turn begins."""


class Line:
    """The waiters at one limit.

    Attributes:
        waiting: {waiter: how long its turn will last in ms}, in the order of arrival.
        called: {waiter whose turn it is: (the length of the turn, its end)}. The limit reserves their units.
        units: the sum of the weights of all waiters.
        by_queue: {(queue, weight, whether they are called): number of waiters}.
        by_selector: {(selector, whether they are called): number of waiters}.
        planned_ms: when the line has to advance next; 0: only after a change.
    """

    __slots__ = ("by_queue", "by_selector", "called", "planned_ms", "units", "waiting")

    def __init__(self) -> None:
        self.waiting: OrderedDict[Waiter, int] = OrderedDict()
        self.called: dict[Waiter, tuple[int, int]] = {}
        self.by_queue: Counts[tuple[str, int, bool]] = Counts()
        self.by_selector: Counts[tuple[Selector, bool]] = Counts()
        self.units = self.planned_ms = 0

    def __contains__(self, waiter: Waiter) -> bool:
        return waiter in self.waiting or waiter in self.called

    def has_place(self, selector: Selector) -> bool:
        """Whether these consumers are in line, for a job of any weight."""
        return bool(self.by_selector.of((selector, False)) or self.by_selector.of((selector, True)))

    def count(self, waiter: Waiter, sign: int) -> None:
        """Add a waiter of this line to the totals (`sign` 1), or subtract it (`sign` -1)."""
        (selector, weight), is_called = waiter, waiter in self.called
        self.units += sign * weight
        self.by_selector.change((selector, is_called), sign)
        for queue in selector.queues:
            self.by_queue.change((queue, weight, is_called), sign)


class WaitingLines:
    """The lines of all limits that have waiters.

    Attributes:
        calls: {selector: (limit, weight) of each turn that it has now}.
        missed: {selector: when it has missed a turn}, for a short time.
        changed: the limits whose lines may be able to advance; empty between log entries.
        due: when each line has to advance.
    """

    __slots__ = ("by_limit", "calls", "changed", "due", "missed")

    def __init__(self) -> None:
        self.by_limit: dict[LimitId, Line] = {}
        self.calls: dict[Selector, set[tuple[LimitId, int]]] = {}
        self.missed: dict[Selector, int] = {}
        self.changed: set[LimitId] = set()
        self.due: TimerWheel[LimitId] = TimerWheel()

    def touch(self, limit: LimitId) -> None:
        """Record that a limit has changed."""
        if limit in self.by_limit:
            self.changed.add(limit)

    def add(self, limit: LimitId, waiter: Waiter, turn_ms: int, ends_ms: int) -> None:
        """Append a waiter to a line. Unless `ends_ms` is 0, the waiter is called until then."""
        line = self.by_limit[limit] = self.by_limit.get(limit) or Line()
        if ends_ms:
            line.called[waiter] = turn_ms, ends_ms
            self.calls.setdefault(waiter[0], set()).add((limit, waiter[1]))
        else:
            line.waiting[waiter] = turn_ms
        line.count(waiter, 1)

    def remove(self, limit: LimitId, waiter: Waiter) -> int:
        """Take a waiter out of its line, and return the length of its turn."""
        line, (selector, weight) = self.by_limit[limit], waiter
        line.count(waiter, -1)
        if waiter in line.waiting:
            return line.waiting.pop(waiter)
        self.calls[selector].remove((limit, weight))
        if not self.calls[selector]:
            del self.calls[selector]
        return line.called.pop(waiter)[0]

    def hides(self, shared_limit: str, queue: str, weight: int) -> bool:
        """Whether dequeues skip these jobs, because consumers wait in line for them, and none of these is called."""
        line = self.by_limit.get(("", shared_limit))
        return bool(line and line.by_queue.of((queue, weight, False)) and not line.by_queue.of((queue, weight, True)))

    def dump(self) -> list[LineRecord]:
        """The lines for a snapshot."""
        records = []
        for limit, line in sorted(self.by_limit.items()):
            called = [(waiter, *turn) for waiter, turn in line.called.items()]
            records.append((limit, called + [(waiter, turn_ms, 0) for waiter, turn_ms in line.waiting.items()]))
        return records
