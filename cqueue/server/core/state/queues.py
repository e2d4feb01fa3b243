"""One queue: its settings, ready jobs, finished jobs and statistics."""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, Literal, get_args

from msgspec import Struct
from msgspec.structs import replace

from cqueue.server.core.memory.accounts import Account
from cqueue.server.core.memory.job_memory import labels_bytes
from cqueue.server.core.structures.budgets import Budget, budget_for
from cqueue.server.core.structures.demand import Demand
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.gates import Gates
from cqueue.server.core.structures.job_table import Jobs
from cqueue.server.core.structures.keyed_jobs import Turns
from cqueue.server.core.structures.limiters import UNLIMITED, KeyLimiter, TokenBucket, bucket_for, content_of
from cqueue.server.core.structures.ready_queue import ReadyJobs
from cqueue.server.core.structures.sharded import Counts
from cqueue.server.core.structures.timers import TimeCounts, TimerWheel
from cqueue.server.core.structures.waiting_lines import Selector
from cqueue.server.core.types.jobs import BLOCKED, SCHEDULED, STATUSES, WITH_ERRORS, Event, Job, Status
from cqueue.server.core.types.operations import SetQueue
from cqueue.server.core.types.settings import PushNote, QueueSettings

DEFAULTS = QueueSettings()
COUNTED = ("enqueue", *get_args(Event), "cost")
"""The keys of `totals`: the events of `cqueue.server.core.types.jobs`, enqueue, and the cost that jobs have paid."""
Switch = Literal["age_order", "ageing", "expiry"]
"""A change of a queue's settings that must be applied to every ready job; see `lifecycle.rollouts`."""
_LATER = frozenset((SCHEDULED, BLOCKED))
"""The statuses of jobs that wait but cannot be handed out yet."""
_CHANGEABLE = [name for name in QueueSettings.__struct_fields__ if name in SetQueue.__struct_fields__]
_GONE_MIN: Final = 1_000
"""Compact a `Finished` when ids removed from the middle outnumber the present ones by more than this."""


class QueueRecord(Struct, array_like=True, frozen=True):
    """A queue in a snapshot, without what can be derived from its jobs.

    finished: the ids of finished jobs, in the order in which they finished.
    bucket: the content of the rate limit's token bucket; see `limiters.content_of`.
    turns: the state of the fairness keys and limit keys, if any. `Queue` describes the other fields.
    """

    name: str
    settings: QueueSettings
    totals: dict[str, int]
    totals_before: dict[str, int]
    totals_before_that: dict[str, int]
    retention_due_ms: int
    finished: list[int]
    bucket: tuple[int, int] | None
    turns: Turns | None = None
    push: PushNote | None = None
    pauses: list[tuple[int, int]] = []
    unreached: list[tuple[Switch, int, int]] = []
    expired_ms: int = 0
    budget: Budget | None = None
    unreached_keys: list[str] = []
    denied: list[Selector] = []


class Queue:
    """The state of one queue.

    Attributes:
        account: the memory that the queue takes.
        ready: the jobs that can be handed out; a `FairQueue` once one of them has a key.
        leased: the ids of the jobs in progress, the oldest lease first.
        counts: {status: number of jobs}.
        totals: {event: how often it happened} since the queue was created.
        _totals_before, _totals_before_that: `totals` before the current minute of log time, and
            before the previous one.
        ready_times: how many of the ready jobs became ready at each time.
        demand: when the SCHEDULED jobs are due, and which shared limits the jobs name.
        gates: which types are held back in a full cluster.
        with_step_errors: how many of the ready jobs have errors of steps.
        ready_suspects: how many of the ready jobs keep losing their worker.
        finished: ids of the finished jobs that no unfinished job depends on, the least important kind first.
        spared: the successes and the failures that are kept outside `finished`, because a redrivable job depends on
            them.
        retention_lists: these lists, in the order in which they are deleted to free memory. Failed jobs on which a
            redrivable job depends come last: they are deleted only after those dependents.
        retention_due_ms: when to check next for finished jobs to delete; 0 if no check is scheduled.
        bucket: token bucket, if there is a rate limit.
        budget: the balance of cost and the pause after a throttled job, if there are any.
        refill_due_ms: when the rate limit and the budget allow the next job; 0: now.
        push: state of the push target; None: not reported.
        pauses: beginnings and ends of the pauses that matter to its waiting jobs; the last end is 0 while it is paused.
        first_waits: the ready jobs that the queue's expiry applies to, by ready time; None if the queue has no expiry.
        first_waiting: the number of jobs in `first_waits`.
        expiry_due_ms: when the first job of `first_waits` expires; 0 if there is none, or the queue is paused.
        expired_ms: when a job last expired; 0: never.
        unreached: {setting that was switched on or off: ids of the jobs to which the change is not applied yet}.
        unreached_keys: the limit keys to which a change of the limits is not applied yet, the next one last.
        denied: the consumers that have asked for jobs which limits held back; see `lifecycle.turns`.
        _later: {type: number of SCHEDULED and BLOCKED jobs}.
    """

    # CPython 3.11 is slower with 30 attributes or more in a dictionary.
    __slots__ = (
        "_later",
        "_totals_before",
        "_totals_before_that",
        "account",
        "bucket",
        "budget",
        "counts",
        "demand",
        "denied",
        "expired_ms",
        "expiry_due_ms",
        "finished",
        "first_waiting",
        "first_waits",
        "gates",
        "leased",
        "name",
        "pauses",
        "push",
        "ready",
        "ready_suspects",
        "ready_times",
        "refill_due_ms",
        "retention_due_ms",
        "retention_lists",
        "settings",
        "spared",
        "totals",
        "unreached",
        "unreached_keys",
        "with_step_errors",
    )

    def __init__(self, name: str, jobs: Jobs, account: Account) -> None:
        self.account = account
        self.name = name
        self.settings = DEFAULTS
        self.counts: dict[Status, int] = dict.fromkeys(STATUSES, 0)
        self.totals: dict[str, int] = dict.fromkeys(COUNTED, 0)
        self.ready: ReadyJobs | FairQueue = ReadyJobs(jobs, account)
        self.leased: dict[int, None] = {}
        self.ready_times = TimeCounts()
        self.demand = Demand()
        self.gates = Gates()
        self.with_step_errors = 0
        self.ready_suspects = 0
        self.finished = (Finished([]), Finished([]), Finished([]))
        self.spared = (Finished([]), Finished([]))
        self.retention_lists = (self.finished[0], self.spared[0], *self.finished[1:], self.spared[1])
        self.pauses: list[tuple[int, int]] = []
        self.first_waits: TimerWheel[int] | None = None
        self.first_waiting = 0
        self.expiry_due_ms = self.expired_ms = 0
        self.unreached: dict[Switch, range] = {}
        self.retention_due_ms = 0
        self.bucket: TokenBucket | None = None
        self.budget: Budget | None = None
        self.unreached_keys: list[str] = []
        self.refill_due_ms = 0
        self.denied: list[Selector] = []
        self.push: PushNote | None = None
        self._totals_before = self._totals_before_that = dict(self.totals)
        self._later: Counts[str] = Counts()

    @property
    def depth(self) -> int:
        """Number of jobs that wait to be handed out, now or later."""
        return self.counts["QUEUED"] + self.counts["SCHEDULED"] + self.counts["BLOCKED"]

    def depth_of(self, kind: str) -> int:
        """Number of jobs of the type `kind` that wait to be handed out, now or later."""
        return self.ready.size_of(kind) + self.ready.size_of(kind + WITH_ERRORS) + self._later.of(kind)

    def end_leases(self, jobs: Iterable[Job]) -> None:
        """Remove jobs from `leased`."""
        for job in jobs:
            del self.leased[job.id]
        if not self.leased:
            self.leased.clear()  # an empty dict keeps its table otherwise

    def count_ready(self, job: Job, sign: int) -> None:
        """Count the step errors, parking and lost leases of a job that becomes ready (`sign` 1), or leaves (-1)."""
        if job.details is not None:
            if job.details.has_step_errors:
                self.with_step_errors += sign
            if job.details.parking is not None:
                self.demand.count_parked(job, sign)
            if job.details.lost_leases:
                self.demand.suspects[job.suspect_round] += sign
                self.ready_suspects += sign if job.suspect_round else 0

    def count(self, status: Status, kind: str, jobs: int) -> None:
        """Add jobs of one type to `counts`, or subtract them (negative)."""
        self.counts[status] += jobs
        if status in _LATER:
            self._later.change(kind, jobs)

    @property
    def kept(self) -> int:
        """Number of finished jobs that count against the queue's retention limit."""
        return sum(map(len, self.finished))

    def finished_ids(self) -> list[int]:
        """The ids of all finished jobs on which no unfinished job depends."""
        return [job_id for retention_list in (*self.finished, *self.spared) for job_id in retention_list]

    def attempts_max(self, job: Job) -> int:
        """How often `job` may be handed out: its own `max_attempts`, or else the queue's."""
        return job.max_attempts or self.settings.max_attempts

    def lease_ms(self, job: Job) -> int:
        """The lease time of one of its jobs if the consumer does not choose one."""
        return job.lease_ms or self.settings.lease_ms

    def expiry_applies_to(self, job: Job) -> bool:
        """Whether the queue's `expires_in_ms` limits how long `job` may wait for its first consumer."""
        return job.awaits_first_consumer and job.id not in self.unreached.get("expiry", ())

    def has_overdue(self, now_ms: int) -> bool:
        """Whether a job has waited too long for its first consumer."""
        return 0 < self.expiry_due_ms <= now_ms

    @property
    def is_idle(self) -> bool:
        """Whether it has no unfinished jobs."""
        return not self.depth and not self.counts["IN_PROGRESS"]

    @property
    def is_forgettable(self) -> bool:
        """Whether deleting it loses nothing: it has no jobs and the default settings."""
        return not any(self.counts.values()) and self.settings == DEFAULTS

    @property
    def has_plain_index(self) -> bool:
        """Whether its ready jobs are indexed neither by keys nor by expiry, so that many can be removed at once."""
        return self.first_waits is None and not isinstance(self.ready, FairQueue)

    @property
    def is_limited(self) -> bool:
        """Whether a limit of the queue can hold back ready jobs."""
        return self.bucket is not None or self.budget is not None or self.settings.max_in_progress > 0

    def available(self, now_ms: int) -> int:
        """How many jobs the queue's limits let out now, if these jobs cost nothing. Call this only if `is_limited`."""
        if self.budget is not None and self.budget.opens_ms > now_ms:
            return 0
        held_max = self.settings.max_in_progress
        available = max(held_max - self.counts["IN_PROGRESS"], 0) if held_max else UNLIMITED
        return available if self.bucket is None else min(available, self.bucket.available(now_ms))

    def as_fair(self) -> FairQueue:
        """Return the ready jobs as a `FairQueue`, which supports fairness and limit keys; convert them if necessary."""
        if not isinstance(self.ready, FairQueue):
            self.ready = FairQueue(self.ready, self.settings)
        return self.ready

    def limiter_of(self, key: str) -> KeyLimiter | None:
        """The limiter for a value of `Job.limiter_key`, if the queue has one."""
        return self.ready.keys.limiters.get(key) if isinstance(self.ready, FairQueue) else None

    def overridden(self) -> list[KeyLimiter]:
        """The limiters of the limit keys that have an override and ready jobs."""
        limiters = filter(None, map(self.limiter_of, self.settings.key_overrides))
        return [each for each in limiters if each.waiting]

    def advance_minutes(self, minutes: int) -> None:
        """Advance the window of `recent` event counts after `minutes` of log time have passed."""
        totals = dict(self.totals)
        self._totals_before_that = self._totals_before if minutes == 1 else totals
        self._totals_before = totals

    def recent(self) -> dict[str, int]:
        """Number of events in the current minute of log time and the previous one, by name."""
        before = self._totals_before_that
        return {event: jobs - before[event] for event, jobs in self.totals.items()}

    def count_recent(self, events: Iterable[str]) -> int:
        """The sum of `recent` over these events."""
        count = 0
        for event in events:  # twice as fast as `sum`
            count += self.totals[event] - self._totals_before_that[event]
        return count

    def change(self, operation: SetQueue, now_ms: int, *, is_explicit: bool) -> None:
        """Apply the settings given in `operation`. is_explicit: see `QueueSettings`."""
        changed = {name: value for name in _CHANGEABLE if (value := getattr(operation, name)) is not None}
        kept = [name for name in self.settings.set_to_default if name not in changed]
        changed["set_to_default"] = tuple(sorted({*kept, *operation.set_to_default}))
        self.settings = settings = replace(self.settings, **changed, is_explicit=is_explicit)
        if isinstance(self.ready, FairQueue):
            self.ready.change(settings)
        self.refill(now_ms)
        if operation.push_url is not None:
            self.push = None

    def refill(self, now_ms: int) -> None:
        """Bring the token bucket and the budget up to `now_ms` and to the settings."""
        self.bucket = bucket_for(self.settings, self.bucket, now_ms)
        self.budget = budget_for(self.settings.cost_milli, self.settings.cost_burst, self.budget, now_ms)

    @property
    def opens_ms(self) -> int:
        """When the token bucket and the budget allow the next job; 0 if they did when they were last updated."""
        return max(
            0 if self.bucket is None else self.bucket.next_ms(), 0 if self.budget is None else self.budget.opens_ms
        )

    def dump(self) -> QueueRecord:
        """The queue for a snapshot."""
        return QueueRecord(
            name=self.name,
            settings=self.settings,
            totals=self.totals,
            totals_before=self._totals_before,
            totals_before_that=self._totals_before_that,
            retention_due_ms=self.retention_due_ms,
            finished=self.finished_ids(),
            bucket=content_of(self.bucket),
            turns=self.ready.keys.dump() if isinstance(self.ready, FairQueue) else None,
            push=self.push,
            pauses=self.pauses,
            unreached=[(switch, ids.start, ids.stop) for switch, ids in sorted(self.unreached.items())],
            expired_ms=self.expired_ms,
            budget=self.budget,
            unreached_keys=self.unreached_keys,
            denied=self.denied,
        )

    @classmethod
    def load(cls, record: QueueRecord, jobs: Jobs, account: Account) -> Queue:
        """Restore a queue from a snapshot; the caller adds the jobs."""
        queue = cls(record.name, jobs, account)
        queue.settings = record.settings
        account.grow(later=labels_bytes(record.settings.labels))
        # Snapshots of older versions lack events that were added since.
        queue.totals, queue._totals_before, queue._totals_before_that = (
            {**queue.totals, **totals} for totals in (record.totals, record.totals_before, record.totals_before_that)
        )
        queue.retention_due_ms = record.retention_due_ms
        queue.push, queue.pauses, queue.expired_ms = record.push, record.pauses, record.expired_ms
        queue.unreached = {switch: range(start, stop) for switch, start, stop in record.unreached}
        queue.budget, queue.unreached_keys = record.budget, record.unreached_keys
        queue.denied = record.denied
        if record.bucket is not None:
            queue.bucket = TokenBucket(record.settings.rate_milli, record.settings.rate_burst, *record.bucket)
        if record.turns is not None:
            queue.as_fair().keys.load(record.turns)
        return queue


class Finished:
    """The ids of finished jobs, oldest first. Retention mostly removes them from the front.

    Attributes:
        _order: the ids, including those removed from the middle; the first one is always present.
        _gone: {id: number of its entries in `_order` that are removed}, counted from the front.
        _gone_places: the sum of the values of `_gone`.
    """

    __slots__ = ("_gone", "_gone_places", "_order")

    def __init__(self, ids: list[int]) -> None:
        self._order = deque(ids)
        self._gone: dict[int, int] = {}
        self._gone_places = 0

    def __len__(self) -> int:
        return len(self._order) - self._gone_places

    def __iter__(self) -> Iterator[int]:
        """The ids. Copy them into a list before changing the queue."""
        if not self._gone:
            yield from self._order
            return
        gone = dict(self._gone)
        for job_id in self._order:
            if gone.get(job_id):
                gone[job_id] -= 1
            else:
                yield job_id

    @property
    def first(self) -> int:
        """The id of the job that finished first. Must not be empty."""
        return self._order[0]

    def last_added(self, count: int) -> Iterator[int]:
        """Up to `count` ids, the newest first. Ids that were removed from the middle may be among them."""
        return islice(reversed(self._order), count)

    def add(self, ids: list[int]) -> None:
        """Append jobs that have just finished, none of which may be present."""
        self._order += ids

    def clear(self) -> None:
        """Remove all ids."""
        self._order, self._gone, self._gone_places = deque(), {}, 0

    def discard(self, job_id: int) -> None:
        """Remove an id, which must be present, from any position."""
        order, gone = self._order, self._gone
        gone[job_id] = gone.get(job_id, 0) + 1
        self._gone_places += 1
        while order and order[0] in gone:
            first = order.popleft()
            self._gone_places -= 1
            gone[first] -= 1
            if not gone[first]:
                del gone[first]
        if self._gone_places > len(self) + _GONE_MIN:
            self._order, self._gone, self._gone_places = deque(self), {}, 0

    def take(self, count: int) -> list[int]:
        """Remove and return the first `count` ids, which must be present."""
        if self._gone:
            taken = list(islice(self, count))
            for job_id in taken:
                self.discard(job_id)
            return taken
        pop = self._order.popleft
        return [pop() for _ in range(count)]
