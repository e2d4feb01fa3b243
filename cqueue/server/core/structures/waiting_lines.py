"""The waitlists on which consumers wait for a permit at a limit. `lifecycle.turns` has the rules."""

from collections import OrderedDict
from functools import lru_cache
from typing import NamedTuple

from cqueue.server.core.structures.sharded import Counts
from cqueue.server.core.structures.timers import TimerWheel
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import Dequeue


@lru_cache(maxsize=64)
def _sorted(types: tuple[str, ...]) -> tuple[str, ...]:
    """The distinct types in order. Cached, because a worker names the same hundreds of types in each dequeue."""
    return tuple(sorted(set(types)))


class Selector(NamedTuple):
    """The jobs that a dequeue asks for. Consumers with equal selectors stand in for each other."""

    queues: tuple[str, ...]
    types: tuple[str, ...] | None
    tags: tuple[tuple[str, str], ...]
    knows_step_errors: bool

    @classmethod
    def of(cls, operation: Dequeue) -> Selector:
        """The selector of a dequeue, whatever the order of its queues, types and tags."""
        queues, types = tuple(sorted(set(operation.queues))), operation.types and _sorted(operation.types)
        return cls(queues, types, tuple(sorted((operation.tags or {}).items())), operation.knows_step_errors)

    def selects(self, job: Job) -> bool:
        """Whether these consumers ask for the queue, the type and the tags of a job."""
        has_type = self.types is None or job.type in self.types
        return job.queue in self.queues and has_type and set(self.tags) <= job.tags.items()

    def as_dequeue(self) -> Dequeue:
        """A dequeue that asks for these jobs."""
        return Dequeue(
            count=1,
            lease_ms=0,
            consumer=None,
            queues=self.queues,
            types=self.types,
            tags=dict(self.tags),
            knows_step_errors=self.knows_step_errors,
        )


LimitId = tuple[str, str]
"""Names a limit: (queue, "") for that of a queue, (queue, limit key), or ("", name of a shared limit)."""
Waiter = tuple[Selector, int]
"""Consumers on a waitlist, and the weight of the job for which they wait."""
WaitlistRecord = tuple[LimitId, list[tuple[Waiter, int, int]]]
"""A waitlist in a snapshot, with the start and the end of each waiter's permit. Both are 0 until it is granted."""


class MissedPermit(NamedTuple):
    """A permit that a consumer could not use; see `lifecycle.missed_turns`.

    full_queue: the queue whose own limit was in the way; "" if the consumer did not ask in time.
    back_ms: when the consumer has joined the waitlist again; 0 before and after its second permit.
    brief_until_ms: after the second permit, until when the consumer's permits at this limit are brief.
    """

    limit: LimitId
    weight: int
    full_queue: str
    missed_ms: int
    back_ms: int = 0
    brief_until_ms: int = 0

    @property
    def patience_ms(self) -> int:
        """For how long the consumer waits for the limit, and after that the limit for the consumer."""
        return min(2 * (self.back_ms - self.missed_ms + constants.PERMIT_MS), constants.STAND_BY_MS_MAX)

    @property
    def stands_by_until_ms(self) -> int:
        """When the consumer takes other jobs again, if its second permit has not come by then."""
        return self.back_ms + self.patience_ms


class Waitlist:
    """The waiters at one limit.

    Attributes:
        waiting: the waiters without a permit, in the order of arrival.
        standing_by: {waiter that takes no other job before it gets its permit: until when}.
        called: {waiter with a permit: (the start of the permit, its end)}. The limit reserves their units.
        units: the sum of the weights of all waiters.
        by_queue: {(queue, weight, whether they are called): number of waiters}.
        by_selector: {(selector, whether they are called): number of waiters}.
        planned_ms: when the waitlist has to advance next; 0: only after a change.
    """

    __slots__ = ("by_queue", "by_selector", "called", "planned_ms", "standing_by", "units", "waiting")

    def __init__(self) -> None:
        self.waiting: OrderedDict[Waiter, None] = OrderedDict()
        self.standing_by: dict[Waiter, int] = {}
        self.called: dict[Waiter, tuple[int, int]] = {}
        self.by_queue: Counts[tuple[str, int, bool]] = Counts()
        self.by_selector: Counts[tuple[Selector, bool]] = Counts()
        self.units = self.planned_ms = 0

    def __contains__(self, waiter: Waiter) -> bool:
        return waiter in self.waiting or waiter in self.called

    def has_place(self, selector: Selector) -> bool:
        """Whether these consumers are on the waitlist, for a job of any weight."""
        return bool(self.by_selector.of((selector, False)) or self.by_selector.of((selector, True)))

    def count(self, waiter: Waiter, sign: int) -> None:
        """Add a waiter of this waitlist to the totals (`sign` 1), or subtract it (`sign` -1)."""
        (selector, weight), is_called = waiter, waiter in self.called
        self.units += sign * weight
        self.by_selector.change((selector, is_called), sign)
        for queue in selector.queues:
            self.by_queue.change((queue, weight, is_called), sign)


class Waitlists:
    """The waitlists of all limits that have waiters.

    Attributes:
        calls: {selector: (limit, weight) of each permit that it has now}.
        missed: {selector: the permit that it has missed last}, oldest first.
        changed: the limits whose waitlists may be able to advance; empty between log entries.
        due: when each waitlist has to advance.
    """

    __slots__ = ("by_limit", "calls", "changed", "due", "missed")

    def __init__(self) -> None:
        self.by_limit: dict[LimitId, Waitlist] = {}
        self.calls: dict[Selector, set[tuple[LimitId, int]]] = {}
        self.missed: dict[Selector, MissedPermit] = {}
        self.changed: set[LimitId] = set()
        self.due: TimerWheel[LimitId] = TimerWheel()

    def touch(self, limit: LimitId) -> None:
        """Record that a limit has changed."""
        if limit in self.by_limit:
            self.changed.add(limit)

    def second_permit(self, limit: LimitId, waiter: Waiter) -> MissedPermit | None:
        """The missed permit for which a waiter is back on this waitlist, if any."""
        missed = self.missed.get(waiter[0])
        if not missed or not missed.back_ms:
            return None
        return missed if (missed.limit, missed.weight) == (limit, waiter[1]) else None

    def add(self, limit: LimitId, waiter: Waiter, called_ms: int = 0, ends_ms: int = 0) -> None:
        """Append a waiter to a waitlist. Unless `ends_ms` is 0, the waiter is called until then."""
        waitlist = self.by_limit[limit] = self.by_limit.get(limit) or Waitlist()
        if ends_ms:
            waitlist.called[waiter] = called_ms, ends_ms
            self.calls.setdefault(waiter[0], set()).add((limit, waiter[1]))
        else:
            waitlist.waiting[waiter] = None
            if second := self.second_permit(limit, waiter):
                waitlist.standing_by[waiter] = second.stands_by_until_ms
        waitlist.count(waiter, 1)

    def remove(self, limit: LimitId, waiter: Waiter) -> None:
        """Take a waiter off its waitlist."""
        waitlist, (selector, weight) = self.by_limit[limit], waiter
        waitlist.count(waiter, -1)
        if waiter in waitlist.waiting:
            del waitlist.waiting[waiter]
            waitlist.standing_by.pop(waiter, None)
            return
        self.calls[selector].remove((limit, weight))
        if not self.calls[selector]:
            del self.calls[selector]
        del waitlist.called[waiter]

    def hides(self, shared_limit: str, queue: str, weight: int) -> bool:
        """Whether dequeues skip these jobs, because consumers are on a waitlist for them, and none has a permit."""
        waitlist = self.by_limit.get(("", shared_limit))
        return bool(
            waitlist
            and waitlist.by_queue.of((queue, weight, False))
            and not waitlist.by_queue.of((queue, weight, True))
        )

    def dump(self) -> list[WaitlistRecord]:
        """The waitlists for a snapshot."""
        records = []
        for limit, waitlist in sorted(self.by_limit.items()):
            called = [(waiter, *permit) for waiter, permit in waitlist.called.items()]
            records.append((limit, called + [(waiter, 0, 0) for waiter in waitlist.waiting]))
        return records
