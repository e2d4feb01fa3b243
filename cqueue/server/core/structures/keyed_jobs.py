"""Ready jobs with fairness or limit keys: whose turn it is, and in which order they are handed out.

Fairness keys take turns by start-time fair queueing, with integer virtual time. A key joins at the end of the current
round when its first job arrives, and again after each job it is served. So no key starves, and a key without ready jobs
needs no memory. Jobs without a fairness key share the key "".

If the keys share time, the distance to the next turn is the expected run time; see `lifecycle.shared_time`.

There are no reference cycles, so that removed objects are freed at once, without the garbage collector.

Source: Goyal, Vin, Cheng: Start-time Fair Queueing (1996).
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Iterator
from itertools import islice, repeat
from typing import Final

from msgspec import Struct
from msgspec.msgpack import Decoder
from msgspec.structs import replace

from cqueue.server.core.memory.accounts import Account
from cqueue.server.core.memory.job_memory import FAIRNESS_KEY_BYTES, LIMIT_KEY_BYTES
from cqueue.server.core.memory.shared_pages import SortedRows, utf8_bytes
from cqueue.server.core.structures.budgets import Budget
from cqueue.server.core.structures.limiters import KeyLimiter
from cqueue.server.core.structures.ranking import UNKNOWN, Ageing, Rank, Ranking
from cqueue.server.core.structures.ready_queue import PriorityLists
from cqueue.server.core.structures.searches import PartKey, Tag
from cqueue.server.core.structures.sharded import Counts, Sharded
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.types import constants
from cqueue.server.core.types.fast_fields import fast_fields
from cqueue.server.core.types.jobs import GroupKeys, Job
from cqueue.server.core.types.places import Place
from cqueue.server.core.types.settings import KEY_LIMITS, NO_OVERRIDE, QueueSettings, key_limits_of

ROUND: Final = 720_720
"""Virtual time between two turns of a key with weight 1. Divisible by 1 to 16."""
TICKS_PER_MS: Final = 252
"""Virtual time for a millisecond of a run. It fills 64 bits after two million years of runs."""
_COUNTED_MAX: Final = 16
"""The most types of one limit key that `QueueKeys.passing_by_type` counts, because each lease changes all of them."""


class Turns(Struct, array_like=True, frozen=True):
    """The state of `QueueKeys` in a snapshot, without what can be derived from the jobs.

    flows: (fairness key, turn, since). buckets: (limit key, parts, at_ms), by key.
    budgets: (limit key, budget), by key.
    outdated: (limit key, values of `KEY_LIMITS`) for the keys that a change of the limits has not reached yet.
    paces: (fairness key, usual_ms, paid_ms) for each `Flow` that has these.
    """

    now: int
    joined: int
    flows: Collection[tuple[str, int, int]]
    buckets: list[tuple[str, int, int]]
    budgets: list[tuple[str, Budget]] = []
    outdated: list[tuple[str, tuple[int, ...]]] = []
    paces: Collection[tuple[str, int, int]] = ()
    debts_end: int = 0


@fast_fields
class Flow(Struct, eq=False, gc=False):
    """A fairness key with ready jobs, and its position in the rotation of keys.

    ready: the number of the key's ready jobs.
    turn: the virtual time at which the key is served next.
    since: orders keys with the same `turn`; the key with the lowest value has waited longest.
    usual_ms: if the keys share time, how long the key's next run is expected to take; 0: unknown.
    paid_ms: the time that the key has paid at its turns, and that no run has used up yet.
    """

    key: str
    ready: int = 0
    turn: int = 0
    since: int = 0
    usual_ms: int = 0
    paid_ms: int = 0


_Row = tuple[str, int, int]
_FLOWS: Final = Decoder(dict[str, Flow])
_ROWS: Final = Decoder(list[_Row])


class QueueKeys:
    """The rotation of a queue's fairness keys, and the limiters of its limit keys.

    Attributes:
        settings: the queue's settings.
        limits: the queue's settings when the per-key limits last changed.
        now: the virtual time, which is the turn served last.
        joined: how often a fairness key has joined a round.
        debts_end: the latest turn to which run times have put off a key.
        flows: {fairness key: its turn}, for keys with ready jobs.
        text_bytes: the size of these keys in UTF-8.
        limiters: {limit key: limiter}, for keys that have ready or leased jobs or a token bucket that is not full; and
            those of shared limits, which `cqueue.server.core.lifecycle.queue_limits` adds and deletes.
        passing: number of ready jobs with a limit key that may be handed out now.
        passing_by_type: the same for each job type, without the limit keys that have more than `_COUNTED_MAX` types.
        waiting_jobs, waiting_keys: the number of ready jobs with a limit key, and of their keys.
        _busy: the limit keys whose limiters are not idle.
    """

    __slots__ = (
        "_busy",
        "_memory",
        "debts_end",
        "flows",
        "joined",
        "limiters",
        "limits",
        "now",
        "passing",
        "passing_by_type",
        "settings",
        "text_bytes",
        "waiting_jobs",
        "waiting_keys",
    )

    def __init__(self, settings: QueueSettings, account: Account) -> None:
        self.settings = self.limits = settings
        self._memory = account
        self.now = self.joined = self.debts_end = self.passing = self.waiting_jobs = self.waiting_keys = 0
        self.flows: Sharded[str, Flow] = Sharded()
        self.text_bytes = 0
        self.limiters: Sharded[str, KeyLimiter] = Sharded()
        self.passing_by_type: Counts[str] = Counts()
        self._busy: dict[str, None] = {}

    @property
    def busy_count(self) -> int:
        """The number of limit keys whose limiters are not idle."""
        return len(self._busy)

    def of(self, job: Job) -> tuple[Flow, KeyLimiter | None]:
        """The `Flow` of a ready job's fairness key, and the job's limiter, or None if no limit key or limit applies."""
        key = job.limiter_key
        return self.flows[job.fairness_key], self.limiter(key) if key else None

    def arrive(self, key: str, jobs: int) -> Flow:
        """Count new ready jobs of a fairness key."""
        flow = self.flows.get(key)
        if flow is None:
            flow = Flow(key)
            self._add(flow)
            self.join(flow)
        flow.ready += jobs
        return flow

    def join(self, flow: Flow) -> None:
        """Schedule the next turn of a key, after the keys that wait already."""
        self.joined += 1
        flow.since = self.joined
        if self.settings.fairness_by == "jobs":
            flow.turn = self.now + ROUND // self.settings.fairness_weights.get(flow.key, 1)
            return
        cost_ms = max(flow.usual_ms, constants.CHARGED_RUN_MS_MIN)
        flow.paid_ms = min(flow.paid_ms + cost_ms, constants.TIME_DEBT_MS_MAX)
        flow.turn = self.now + self._ticks(flow.key, cost_ms)
        if cost_ms > constants.CHARGED_RUN_MS_MIN:
            self.debts_end = max(self.debts_end, flow.turn)

    def charge(self, key: str, run_ms: int) -> None:
        """Put off the turn of a fairness key by the part of a run that the key has not paid in advance."""
        run_ms = min(max(run_ms, constants.CHARGED_RUN_MS_MIN), constants.TIME_DEBT_MS_MAX)
        flow = self.flows.get(key)
        if flow is None:
            # The time passes for the waiting keys. Otherwise a stream of new keys would starve the keys with debts.
            passed = self._ticks(key, run_ms) // max(len(self.flows), 1)
            self.now = max(self.now, min(self.now + passed, self.debts_end))
            return
        # The estimate rises slowly and falls at once, because a turn can be put off, but not brought forward.
        flow.usual_ms = min(run_ms, (flow.usual_ms + run_ms) // 2)
        unpaid_ms = run_ms - flow.paid_ms
        flow.paid_ms = max(-unpaid_ms, 0)
        if unpaid_ms > 0:
            turn = max(flow.turn, self.now) + self._ticks(key, unpaid_ms)
            flow.turn = min(turn, self.now + constants.TIME_DEBT_MS_MAX * TICKS_PER_MS)
            self.joined += 1
            flow.since = self.joined
            self.debts_end = max(self.debts_end, flow.turn)

    def forgive(self, key: str) -> None:
        """End the debts of all fairness keys, and forget how long the runs of `key` take."""
        self.now = max(self.now, self.debts_end)
        if flow := self.flows.get(key):
            flow.usual_ms = flow.paid_ms = 0

    def _ticks(self, key: str, run_ms: int) -> int:
        return run_ms * TICKS_PER_MS // self.settings.fairness_weights.get(key, 1)

    def change(self, settings: QueueSettings) -> None:
        """Adopt new settings. After a change of `fairness_by`, all waiting keys are due, in their present order."""
        if settings.fairness_by != self.settings.fairness_by:
            self.now = max(self.now + ROUND, self.debts_end)
        self.settings = settings

    def _add(self, flow: Flow) -> None:
        self.flows.put(flow.key, flow)
        self.text_bytes += utf8_bytes(flow.key)
        self._memory.grow(bool(flow.key) * FAIRNESS_KEY_BYTES)

    def keep(self, flow: Flow) -> None:
        """Restore a fairness key at its old position, as its only ready job was taken out and will return."""
        if not flow.ready:
            self._add(flow)

    def remove(self, flow: Flow) -> None:
        """Remove a key that has no ready jobs left."""
        self.flows.remove(flow.key)
        self.text_bytes -= utf8_bytes(flow.key)
        self._memory.grow(-bool(flow.key) * FAIRNESS_KEY_BYTES)

    def limiter(self, key: str) -> KeyLimiter:
        """The limiter of a limit key, created if necessary."""
        limiter = self.limiters.get(key)
        if limiter is None:
            overrides = self.settings.key_overrides
            override = overrides.get(key, NO_OVERRIDE) if overrides else NO_OVERRIDE
            limiter = KeyLimiter(key, self.limits, override=override)
            self.limiters.put(key, limiter)
        return limiter

    def update(self, limiter: KeyLimiter, change: Callable[[KeyLimiter], None]) -> None:
        """Apply `change` to a limiter, and keep the totals of memory and of jobs that may be handed out correct."""
        had_jobs, available_before = limiter.has_jobs, limiter.available
        if limiter.settings is not self.limits and limiter.is_idle:
            limiter.bucket = limiter.budget = None  # they were full, and may have another size now
            limiter.refresh(self.limits, 0)
        change(limiter)
        if limiter.is_idle:
            self._busy.pop(limiter.key, None)
        else:
            self._busy[limiter.key] = None
        if passing := min(limiter.waiting, limiter.available) - min(limiter.waiting, available_before):
            self.passing += passing
            if len(limiter.ready) <= _COUNTED_MAX:
                for kind, jobs in limiter.ready.items():
                    self._count_passing(kind, min(jobs, limiter.available) - min(jobs, available_before))
        self._account(limiter, had_jobs=had_jobs)

    def change_limits(self) -> list[str]:
        """Adopt the per-key limits of `settings`. Returns the keys to refresh, sorted. Idle keys need no refresh."""
        self.limits = self.settings
        return sorted(self._busy)

    def paused_keys(self, visits_max: int | None = None) -> list[str]:
        """The limit keys that a throttled job has paused, sorted. visits_max: how many keys to examine; None: all."""
        keys = islice(self._busy, visits_max)
        budgets = [(key, budget) for key in keys if (budget := self.limiters[key].budget)]
        return sorted([key for key, budget in budgets if budget.paused_ms])

    def count(self, limiter: KeyLimiter, kind: str, jobs: int) -> None:
        """Add `jobs`, which may be negative, to a limiter's number of ready jobs of the type `kind`."""
        had_jobs, ready, available = limiter.has_jobs, limiter.ready, limiter.available
        before, was_counted = ready.get(kind, 0), len(ready) <= _COUNTED_MAX
        self.waiting_keys += not ready
        ready[kind] = before + jobs
        if not ready[kind]:
            del ready[kind]
        self.waiting_keys -= not ready
        self.waiting_jobs += jobs
        self.passing += min(limiter.waiting + jobs, available) - min(limiter.waiting, available)
        limiter.waiting += jobs
        if sign := (len(ready) <= _COUNTED_MAX) - was_counted:
            for other in ready.keys() - {kind}:
                self._count_passing(other, sign * min(ready[other], available))
        elif was_counted:
            self._count_passing(kind, min(before + jobs, available) - min(before, available))
        if not (had_jobs and ready):
            self._account(limiter, had_jobs=had_jobs)

    def _count_passing(self, kind: str, jobs: int) -> None:
        if jobs:
            self.passing_by_type.change(kind, jobs)

    def _account(self, limiter: KeyLimiter, *, had_jobs: bool) -> None:
        """After a change of a limiter, count its memory, and forget the limiter if nothing is lost by that."""
        self._memory.grow((limiter.has_jobs - had_jobs) * LIMIT_KEY_BYTES)
        if limiter.is_forgettable:
            self.limiters.remove(limiter.key)

    def dump(self) -> Turns:
        """The state for a snapshot."""
        busy = [self.limiters[key] for key in sorted(self._busy)]
        limiters = [limiter for limiter in busy if limiter.due_ms]
        buckets = [(each.key, each.bucket.parts, each.bucket.at_ms) for each in limiters if each.bucket is not None]
        budgets = [(each.key, each.budget) for each in limiters if each.budget]
        budgets = [(key, budget) for key, budget in budgets if any((budget.spent, budget.paused_ms))]
        others = [(each.key, key_limits_of(each.settings)) for each in busy if each.settings is not self.limits]
        outdated = [(key, values) for key, values in others if values != key_limits_of(self.limits)]
        turns, paces = self._dump_flows()
        return Turns(
            now=self.now,
            joined=self.joined,
            flows=turns,
            buckets=buckets,
            budgets=budgets,
            outdated=outdated,
            paces=paces,
            debts_end=self.debts_end,
        )

    def _dump_flows(self) -> tuple[SortedRows[_Row], SortedRows[_Row]]:
        turns = SortedRows(_ROWS)
        paces = SortedRows(_ROWS)
        for flows in self.flows.copied_values(_FLOWS):
            turns.add([(flow.key, flow.turn, flow.since) for flow in flows])
            paces.add([(flow.key, flow.usual_ms, flow.paid_ms) for flow in flows if flow.usual_ms or flow.paid_ms])
        return turns, paces

    def load(self, turns: Turns) -> None:
        """Restore from a snapshot; the caller adds the jobs, and then calls `FairQueue.keep_outdated`."""
        self.now, self.joined, self.debts_end = turns.now, turns.joined, turns.debts_end
        for key, turn, since in turns.flows:
            self._add(Flow(key, 0, turn, since))
        for key, usual_ms, paid_ms in turns.paces:
            self.flows[key].usual_ms = usual_ms
            self.flows[key].paid_ms = paid_ms
        buckets, budgets = {key: (parts, at_ms) for key, parts, at_ms in turns.buckets}, dict(turns.budgets)
        outdated = self.outdated(turns)
        for key in buckets | budgets:
            settings, override = outdated.get(key, self.limits), self.settings.key_overrides.get(key, NO_OVERRIDE)
            self.limiters.put(key, KeyLimiter(key, settings, buckets.get(key), budgets.get(key), override))
            self._busy[key] = None

    def outdated(self, turns: Turns) -> dict[str, QueueSettings]:
        """The old settings of each key in a snapshot that a change of the limits has not reached yet."""
        kinds = {values for _, values in turns.outdated}
        settings = {values: replace(self.settings, **dict(zip(KEY_LIMITS, values, strict=True))) for values in kinds}
        return {key: settings[values] for key, values in turns.outdated}


What = str | Tag | PartKey | int | None
"""What the jobs of a `TypeQueue` have in common: type, tag, search or selection; None: types with few jobs each."""

_FEW: Final = 10_000
"""The most jobs of one priority that `KeyedJobs` keeps in a plain list. More jobs or priorities use `PriorityLists`."""
_SERVED_MAX: Final = 32
"""How many served ids collect at the front of the list in `KeyedJobs` before they are deleted together."""
_NEAR_MAX: Final = 16
"""How many rows (jobs with equal keys) of one limit key are always grouped by their fairness key.

Further rows share one group, so that opening a limit key with thousands of fairness keys stays cheap.
"""
_NEAR_PER_GROUP: Final = 4
"""How many rows more a limit key needs for a group of its own, for each such group that exists.

One turn of a fairness key may outdate the ranks of all these groups. This rule keeps both the number of these groups
and the rows that an opening key wakes near the square root of all rows.
"""


def row_keys(keys: GroupKeys | None) -> GroupKeys | None:
    """The keys of a job's row. Late jobs, which became ready after their creation, share one row however late they are.

    With a row for each `late_ms`, every turn of a fairness key would outdate the ranks of thousands of rows.
    """
    return replace(keys, late_ms=1) if keys is not None and keys.late_ms else keys


@fast_fields
class KeyedJobs(Struct, eq=False, gc=False):
    """A row: the ready jobs of one type or tag that have the same fairness key and the same limit key.

    Attributes:
        what: the type or tag of its `TypeQueue`.
        flow, limiter: their fairness key, and the limiter of their limit key, if any.
        group: identifies the `Group` it is in; None: rows without a limit key are in none.
        priority, ids: the places of the jobs if they are few and share a priority: 0 for none, one place, or a list
            that ascends from `at` on.
        many: the jobs otherwise.
        by_age: in a row of several late jobs, the same jobs by `Ageing.dated_id`. Other rows ascend with time already.
    """

    what: What
    group_keys: GroupKeys | None
    flow: Flow
    limiter: KeyLimiter | None
    group: Flow | KeyLimiter | None
    order: Ageing
    listed: Rank | None = None
    priority: int = 0
    ids: Place | list[Place] = 0
    at: int = 0
    many: PriorityLists | None = None
    by_age: PriorityLists | None = None

    def __lt__(self, other: object) -> bool:
        return id(self) < id(other)

    def __len__(self) -> int:
        if self.many is not None:
            return len(self.many)
        return len(self.ids) - self.at if isinstance(self.ids, list) else int(self.ids != 0)

    def __iter__(self) -> Iterator[Rank]:
        """Every `(priority, place)`, best first, without removing it."""
        if self.many is not None:
            return iter(self.many)
        return zip(repeat(self.priority), islice(self._list(), self.at, None))

    def walk(self) -> Iterator[Place]:
        """Every place; see `PriorityLists.walk`."""
        if self.many is not None:
            return self.many.walk()
        return iter(self._list()[self.at :] if self.ids else ())

    def append(self, priority: int, place: Place) -> bool:
        """Add a job only if it belongs at the end of the plain list, as most jobs do. Returns whether it was added."""
        ids = self.ids
        if type(ids) is not list or priority != self.priority:
            return False
        if len(ids) >= _FEW or place < ids[-1]:
            return False
        ids.append(place)
        return True

    def add(self, priority: int, place: Place) -> None:
        """Add a job with any place."""
        if self.many is None:
            if not self.ids:
                self.priority, self.ids = priority, place
                return
            ids = self.ids = self._list()
            if priority == self.priority and len(ids) - self.at < _FEW:
                insort(ids, place, self.at)
                return
            self.many = PriorityLists()
            self.many.extend(self.priority, ids[self.at :])
            self.ids = self.at = 0
        self.many.put_back(priority, place)

    def add_late(self, priority: int, job_id: int) -> None:
        """Add a job to a row of late jobs."""
        self.add(priority, job_id)
        if self.by_age is not None:
            self.by_age.put_back(priority, self.order.dated_id(job_id))
        elif len(self) > 1:
            self.by_age = PriorityLists()
            for each_priority, each_id in self:
                self.by_age.put_back(each_priority, self.order.dated_id(each_id))

    def discard(self, priority: int, place: Place) -> None:
        """Remove a job, which must be present."""
        if self.by_age is not None:
            self.by_age.discard(priority, self.order.dated_id(int(place)))
        if self.many is not None:
            self.many.discard(priority, place)
        elif type(self.ids) is not list or self.ids[self.at] == place:
            self.serve()
        else:
            del self.ids[bisect_left(self.ids, place, self.at)]

    def serve(self) -> Rank | None:
        """Remove the best job by priority and place. Returns the next `(priority, place)`, or None."""
        if self.many is not None:
            return self.many.serve()
        ids, at = self.ids, self.at + 1
        if type(ids) is not list:
            self.ids = 0
            return None
        if at == _SERVED_MAX:
            del ids[:at]
            at = 0
        self.at = at
        return (self.priority, ids[at]) if at < len(ids) else None

    def best(self) -> Rank:
        """The rank of the best job. Must not be empty."""
        many, order, ids = self.many, self.order, self.ids
        if order.ageing_ms:
            lists = self.by_age or many
            if lists and (aged := lists.first_aged(order)):
                return order.rank(aged)
        if many is None:
            return order.rank((self.priority, ids[self.at] if type(ids) is list else ids))
        return order.rank(many.first())

    def ahead_of(self, priority: int, place: Place) -> int:
        """Number of jobs in this row that come before the job with this priority and place."""
        if self.many is not None:
            return self.many.ahead_of((priority, place))
        if priority != self.priority:
            return len(self) if priority > self.priority else 0
        return bisect_left(self._list(), place, self.at) - self.at

    def rank(self) -> Rank | None:
        """The row's current sort key; None if its limit key is at its limit, which then notes it as held back."""
        if self.group is self.limiter:  # in a TypeQueue, or in the group of a limit key
            return (self.flow.turn, self.flow.since, *self.best())
        if self.limiter is None or self.limiter.available:
            return self.best()
        self.limiter.held_back[self.what, self.group_keys] = None
        return None

    def _list(self) -> list[Place]:
        return self.ids if isinstance(self.ids, list) else [self.ids]


class Group(Ranking[KeyedJobs]):
    """Rows (jobs with equal keys) that are ranked together, because they share a fairness key or a limit key.

    what: the type or tag of its `TypeQueue`. key: the common fairness key or limiter. rows: number of rows.
    """

    __slots__ = ("key", "rows", "what")

    def __init__(self, what: What, key: Flow | KeyLimiter) -> None:
        super().__init__()
        self.what, self.key = what, key
        self.rows = 0

    def rank(self) -> Rank | None:
        """The group's sort key: its fairness key's turn, then its best job. None if limits hold back all its jobs."""
        if isinstance(self.key, Flow):
            first = self.first()
            return first and (self.key.turn, self.key.since, *first)
        if self.key.available:
            return self.first()
        self.key.held_back[self.what, None] = None
        return None


class TypeQueue(Ranking[KeyedJobs | Group]):
    """The ready jobs of one type or tag that have fairness or limit keys, in the order in which they are served.

    Attributes:
        what: the type or tag; None: jobs of several types, with few jobs each.
        rows: {`row_keys`: jobs}, none of them empty.
        jobs_by_keys: for a tag, the number of jobs with each `GroupKeys`, from which its memory is counted.
        size: number of jobs.
        free: number of jobs without a limit key.
        _near: {limiter: number of its rows that are grouped by fairness key}.
        _near_max: the number of such rows from which a limiter gets a group of its own.
    """

    __slots__ = ("_groups", "_near", "_near_max", "free", "jobs_by_keys", "order", "rows", "size", "what")

    def __init__(self, what: What, order: Ageing) -> None:
        super().__init__()
        self.what = what
        self.order = order
        self.rows: Sharded[GroupKeys | None, KeyedJobs] = Sharded()
        self.jobs_by_keys: Counts[GroupKeys | None] = Counts()
        self.free = self.size = 0
        self._groups: Sharded[Flow | KeyLimiter, Group] = Sharded()
        self._near: Counts[KeyLimiter] = Counts()
        self._near_max = _NEAR_MAX

    def rank(self) -> Rank | None:
        """The sort key (rank) of the next job, or None if no job may be handed out."""
        return self.first()

    def add(self, job: Job, flow: Flow, limiter: KeyLimiter | None) -> Rank | None:
        """Add a job. Returns its rank, or None if the job is behind a job with the same keys, so no rank changes."""
        keys = row_keys(job.group_keys)
        place = self.order.jobs.place_of(job) if job.details else job.id  # saves a call for most jobs
        if isinstance(self.what, Tag):
            self.jobs_by_keys.change(job.group_keys, 1)
        self.size += 1
        self.free += limiter is None
        row = self.rows.get(keys)
        if row is None:
            group = None if limiter is None else self._join_group(flow, limiter)
            row = KeyedJobs(what=self.what, group_keys=keys, flow=flow, limiter=limiter, group=group, order=self.order)
            self.rows.put(keys, row)
        if keys is not None and keys.late_ms:
            row.add_late(job.priority, job.id)
        else:
            job.group_keys = row.group_keys  # share one object: it is then in the CPU cache when the jobs are served
            if row.append(job.priority, place):
                return None
            row.add(job.priority, place)
        return self._offer(row, self.order.rank((job.priority, place)))

    def discard(self, job: Job) -> int:
        """Remove a job, which must be present. Returns how many are left."""
        row = self.rows[row_keys(job.group_keys)]
        row.discard(job.priority, self.order.jobs.place_of(job) if job.details else job.id)
        if isinstance(self.what, Tag):
            self.jobs_by_keys.change(job.group_keys, -1)
        self.size -= 1
        self.free -= row.limiter is None
        if not row:
            self.rows.remove(row.group_keys)
            if row.limiter is None:
                self.leave(row)
            else:
                self._leave_group(row, row.limiter)
        return self.size

    def has_limited(self, limiter: KeyLimiter) -> bool:
        """Whether one of the jobs has this limiter."""
        return self._near.of(limiter) > 0 or limiter in self._groups

    def front_rows(self, count: int) -> list[tuple[Rank, KeyedJobs]]:
        """Up to `count` of the first rows (jobs with equal keys), with their ranks. Only valid without limit keys."""
        return self._places.front(count)  # type: ignore[return-value]

    def serve(self, count: int, requeued: list[tuple[Rank, KeyedJobs]]) -> None:
        """Remove the first `count` rows, which each gave one job, and append `requeued`: those with jobs left."""
        self._places.take(count)
        self._places.extend(requeued)  # type: ignore[arg-type]
        self.size -= count
        self.free -= count

    def sort_again(self) -> None:
        """Rank all rows and groups from scratch, whatever the present order has."""
        things = [*(row for row in self.rows.values() if row.group is None), *self._groups.values()]
        self._places = SortedList()
        self._places.extend([(UNKNOWN, thing) for thing in things])  # type: ignore[misc]
        self._sort_anew()

    def rank_again(self, group_keys: GroupKeys | None) -> None:
        """Move the row with these keys to its present rank in its group, so that no dequeue has to do that later."""
        row = self.rows.get(row_keys(group_keys))
        if row is None or row.group is None or row.listed is None:
            return
        group, rank = self._groups[row.group], row.rank()
        if rank != row.listed:
            group.leave(row)
            if rank is not None:
                group.enter(row, rank)
            elif group.is_empty:
                self.leave(group)

    def wake(self, limiter: KeyLimiter, group_keys: GroupKeys | None) -> None:
        """Rank the jobs with `group_keys` again as their limit key reopens; with None, the limiter's whole group."""
        row = None if group_keys is None else self.rows.get(group_keys)
        group = self._groups.get(limiter if row is None else row.group or limiter)
        if group is None:
            return  # the jobs were held back in an earlier cache of this search, and have left since
        if row is not None:
            group.enter(row, UNKNOWN)
        self.enter(group, UNKNOWN)

    def _offer(self, row: KeyedJobs, added: Rank) -> Rank:
        """Move a row (jobs with equal keys) forward if the added job is its best. Returns the job's rank and turn."""
        turn = (row.flow.turn, row.flow.since, *added)
        if row.group is None:
            self.enter(row, turn)
            return turn
        is_new_in_flow = row.listed is None and row.group is row.flow
        if is_new_in_flow and row.limiter is not None and not row.limiter.available:
            row.limiter.held_back[self.what, row.group_keys] = None  # so that no dequeue has to pass all such rows
        else:
            group = self._groups[row.group]
            group.enter(row, turn if row.group is row.limiter else added)
            self.enter(group, turn)
        return turn

    def _join_group(self, flow: Flow, limiter: KeyLimiter) -> Flow | KeyLimiter:
        """Assign a new row of jobs to the group of its fairness key or of its limiter, and return that group's key."""
        key: Flow | KeyLimiter = limiter
        if self._near.of(limiter) < self._near_max and limiter not in self._groups:
            key = flow
            self._near.change(limiter, 1)
        group = self._groups.get(key)
        if group is None:
            group = Group(self.what, key)
            self._groups.put(key, group)
            if key is limiter:
                self._near_max += _NEAR_PER_GROUP
        group.rows += 1
        return key

    def _leave_group(self, row: KeyedJobs, limiter: KeyLimiter) -> None:
        """Remove an empty row from its group, and the group if it was the last one."""
        key = row.group or limiter
        group = self._groups[key]
        group.leave(row)
        limiter.held_back.pop((self.what, row.group_keys), None)
        group.rows -= 1
        if not group.rows:
            self._groups.remove(key)
            self.leave(group)
        if key is not limiter:
            self._near.change(limiter, -1)
        elif not group.rows:
            self._near_max -= _NEAR_PER_GROUP
            limiter.held_back.pop((self.what, None), None)
