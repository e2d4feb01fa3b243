"""Token buckets and concurrency limits: for queues, for limit keys, and shared by the jobs of several queues.

Nothing here refers to a queue or to the state, so that there are no reference cycles. `lifecycle.queue_limits`
applies the limits.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from cqueue.server.core.structures.budgets import PARTS, Budget, budget_for, paused, resumed
from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.structures.timers import TimerWheel
from cqueue.server.core.types.jobs import GroupKeys, shared_key
from cqueue.server.core.types.settings import NO_OVERRIDE, KeyOverride, LimitSettings, QueueSettings

if TYPE_CHECKING:
    from cqueue.server.core.structures.searches import PartKey, Tag

    HeldBack = tuple[str | Tag | PartKey | int | None, GroupKeys | None]
    """Jobs held back by a limit key at its limit: (type or tag, their keys, or None for the key's whole group)."""


class TokenBucket:
    """A rate limit in log time, with integer arithmetic. Create one with `TokenBucket.full`.

    It depends only on the log, so that all replicas agree and a new leader continues with the same bucket.

    Source: the token bucket of RFC 2697, 2.1, with a single bucket that is full at first.

    Args:
        rate_milli: jobs in 1,000 s, at least 1.
        burst: jobs at once after a pause; 0: those of one second, at least one.
        parts: content of the bucket, capped at its capacity.
        at_ms: log time of that content.
    """

    __slots__ = ("_capacity", "_rate_milli", "at_ms", "parts")

    def __init__(self, rate_milli: int, burst: int, parts: int, at_ms: int) -> None:
        self._rate_milli = rate_milli
        self._capacity = (burst or max(1, rate_milli // 1_000)) * PARTS
        self.parts = min(parts, self._capacity)
        self.at_ms = at_ms

    @classmethod
    def full(cls, rate_milli: int, burst: int, now_ms: int) -> TokenBucket:
        """A new, full bucket."""
        bucket = cls(rate_milli, burst, 0, now_ms)
        bucket.parts = bucket._capacity
        return bucket

    def changed(self, rate_milli: int, burst: int, now_ms: int) -> TokenBucket:
        """A bucket with new settings and the current content, as far as it fits."""
        return TokenBucket(rate_milli, burst, self._parts_at(now_ms), now_ms)

    @property
    def burst(self) -> int:
        """The most tokens that the bucket holds."""
        return self._capacity // PARTS

    def available(self, now_ms: int) -> int:
        """How many jobs may be handed out now."""
        return self._parts_at(now_ms) // PARTS

    def jobs_between(self, now_ms: int, end_ms: int, weight: int) -> int:
        """How many jobs with this weight may be handed out until `end_ms`, if each goes as soon as it may."""
        parts = self._parts_at(now_ms) + (end_ms - now_ms) * self._rate_milli
        return max((parts - min(weight * PARTS, self._capacity)) // (weight * PARTS) + 1, 0)

    def spend(self, count: int, now_ms: int) -> None:
        """Refill the bucket up to `now_ms`, and take the tokens for `count` jobs. The content may fall below zero."""
        self.parts = self._parts_at(now_ms) - count * PARTS
        self.at_ms = now_ms

    def refund(self, count: int, now_ms: int) -> None:
        """Return the tokens of `count` jobs to the bucket, up to its capacity."""
        self.spend(-count, now_ms)
        self.parts = min(self.parts, self._capacity)

    def next_ms(self) -> int:
        """When the bucket has a token for the next job, if none is spent before; 0 if it already had one at `at_ms`."""
        missing = PARTS - self.parts
        return self.at_ms + -(-missing // self._rate_milli) if missing > 0 else 0

    def has_ms(self, count: int) -> int:
        """When the bucket has `count` tokens or is full, if none is spent before; 0 if that was so at `at_ms`."""
        missing = min(count * PARTS, self._capacity) - self.parts
        return self.at_ms + -(-missing // self._rate_milli) if missing > 0 else 0

    def full_ms(self, now_ms: int) -> int:
        """When the bucket will be full, if no token is spent before; 0 if it is full now."""
        missing = self._capacity - self._parts_at(now_ms)
        return now_ms + -(-missing // self._rate_milli) if missing else 0

    def _parts_at(self, now_ms: int) -> int:
        return min(self.parts + (now_ms - self.at_ms) * self._rate_milli, self._capacity)


def content_of(bucket: TokenBucket | None) -> tuple[int, int] | None:
    """`parts` and `at_ms` of a bucket, for a snapshot."""
    return None if bucket is None else (bucket.parts, bucket.at_ms)


def bucket_for(settings: QueueSettings | LimitSettings, before: TokenBucket | None, now_ms: int) -> TokenBucket | None:
    """The token bucket for these settings, with the content of `before` or else full; None without a rate limit."""
    if not settings.rate_milli:
        return None
    if before is None:
        return TokenBucket.full(settings.rate_milli, settings.rate_burst, now_ms)
    return before.changed(settings.rate_milli, settings.rate_burst, now_ms)


UNLIMITED: Final = 1 << 60
"""The number of allowed jobs that stands for "no limit": more jobs than any queue has."""


class KeyLimiter:
    """The state of one limit key, with its limits on concurrency, rate and cost.

    It does not read the time by itself: after its rate limit closed a key, it opens again only when `refresh` is
    called, at `due_ms`. So the caller always learns which jobs were held back meanwhile.

    Attributes:
        held: number of its IN_PROGRESS jobs.
        ready: {type: number of its QUEUED jobs}; never 0. waiting: the sum of these numbers.
        available: how many jobs may be handed out, as of the last update.
        bucket: token bucket, if there is a rate limit.
        budget: the balance of cost and the pause, as of the same time as `bucket`.
        due_ms: when the bucket and the budget allow a job again or, if they do, when both are full; 0: they are.
        planned_ms: the time for which the next `refresh` is scheduled.
        held_back: what was held back since the key closed.
        settings: the queue settings in use. An idle key gets newer settings on its next use; see `QueueKeys.update`.
        override: what an operator has set for this key.
        held_max: how many jobs may be leased, by the override or else the settings; 0: any number.

    Args:
        bucket, budget: from a snapshot. `bucket` has the parts and at_ms of a token bucket.
    """

    __slots__ = (
        "available",
        "bucket",
        "budget",
        "due_ms",
        "held",
        "held_back",
        "held_max",
        "key",
        "override",
        "planned_ms",
        "ready",
        "settings",
        "waiting",
    )

    def __init__(
        self,
        key: str,
        settings: QueueSettings,
        bucket: tuple[int, int] | None = None,
        budget: Budget | None = None,
        override: KeyOverride = NO_OVERRIDE,
    ) -> None:
        self.key = key
        self.override = override
        self.held = self.planned_ms = self.waiting = 0
        self.ready: dict[str, int] = {}
        self.held_back: dict[HeldBack, None] = {}
        own_milli = override.limits.rate_milli
        rate = (settings.key_rate_milli, settings.key_rate_burst) if own_milli is None else (own_milli, 0)
        self.bucket = bucket and TokenBucket(*rate, *bucket)
        self.budget = budget
        self.refresh(settings, budget.at_ms if budget else self.bucket.at_ms if self.bucket else 0)
        was_mere_pause = budget is not None and not budget.rate_milli
        if was_mere_pause and self.budget is not None and not self.budget.rate_milli:
            self.budget = budget  # A mere pause has no burst yet on the members that have not restarted.

    @property
    def has_jobs(self) -> bool:
        """Whether it has ready or leased jobs."""
        return self.held > 0 or bool(self.ready)

    @property
    def is_idle(self) -> bool:
        """Whether it has no leased jobs, no pause, and a full token bucket and budget."""
        return not self.held and not self.due_ms

    @property
    def is_forgettable(self) -> bool:
        """Whether the limiter can be deleted without loss: it has no ready jobs, and is idle."""
        return not self.ready and self.is_idle

    def reasons(self) -> Iterator[tuple[str, int]]:
        """Yield (reason, end time) for each limit that holds back the key's jobs; time 0 if a lease must end."""
        if self.override.paused:
            yield "key_paused", 0
        if 0 < self.held_max <= self.held:
            yield "key_in_progress_limit", 0
        if self.bucket is not None and self.bucket.next_ms():
            yield "key_rate_limit", self.bucket.next_ms()
        if self.budget is not None:
            yield from self.budget.reasons("key_", self.budget.at_ms)

    def pay(self, jobs: int, cost: int, paid: int, now_ms: int, *, is_whole: bool = False) -> None:
        """Take the tokens of so many jobs, or return them if negative, and replace a cost of `paid` by `cost`."""
        if self.bucket is not None:
            self.bucket.refund(-jobs, now_ms)
        self.budget = self.budget and self.budget.pay(cost, paid, now_ms, is_whole=is_whole)
        self._update()

    def hand_out(self, cost: int, now_ms: int) -> None:
        """Record that a job is leased. `available` must be at least 1."""
        self.held += 1
        self.pay(1, cost, 0, now_ms)

    def pause(self, pause_ms: int, now_ms: int) -> None:
        """Hold back the key's jobs for so long."""
        self.budget = paused(self.budget, pause_ms, now_ms)
        self.pay(0, 0, 0, now_ms)

    def reset(self) -> None:
        """Fill the bucket and the budget, and end the pause."""
        self.bucket = self.budget = None
        self.refresh(self.settings, 0)

    def resume(self, now_ms: int) -> None:
        """End the pause."""
        self.budget = resumed(self.budget)
        self.pay(0, 0, 0, now_ms)

    def hold(self) -> None:
        """Record a leased job without charging the rate limit."""
        self.held += 1
        self._update()

    def release(self) -> None:
        """Record that a job is no longer leased."""
        self.held -= 1
        self._update()

    def refresh(self, settings: QueueSettings, now_ms: int) -> None:
        """Update the token bucket and the budget to `now_ms`, and apply the settings."""
        own = self.override.limits
        rate_milli, burst = settings.key_rate_milli, settings.key_rate_burst
        if own.rate_milli is not None:
            rate_milli, burst = own.rate_milli, 0
        self.held_max = settings.key_max_in_progress if own.max_in_progress is None else own.max_in_progress
        self.settings = settings
        self.budget = budget_for(settings.key_cost_milli, settings.key_cost_burst, self.budget, now_ms)
        if not rate_milli:
            self.bucket = None
        elif self.bucket is None or not self.bucket.full_ms(now_ms):
            self.bucket = TokenBucket.full(rate_milli, burst, now_ms)
        else:
            self.bucket = self.bucket.changed(rate_milli, burst, now_ms)
        self._update()

    def _update(self) -> None:
        self.available = 0 if self.override.paused else max((self.held_max or UNLIMITED) - self.held, 0)
        opens_ms = full_ms = 0
        if self.bucket is not None:
            self.available = min(self.available, self.bucket.parts // PARTS)
            opens_ms = self.bucket.next_ms()
            full_ms = opens_ms or self.bucket.full_ms(self.bucket.at_ms)
        if self.budget is not None:
            self.available = 0 if self.budget.opens_ms else self.available
            opens_ms, full_ms = max(opens_ms, self.budget.opens_ms), max(full_ms, self.budget.full_ms)
        self.due_ms = opens_ms or full_ms


_QUEUE_SETTINGS: Final = QueueSettings()
_NO_LIMIT: Final = LimitSettings()


class LimitRecord(Struct, array_like=True, frozen=True):
    """A limit in a snapshot. bucket: parts and at_ms of its `TokenBucket`, if any."""

    name: str
    settings: LimitSettings
    bucket: tuple[int, int] | None
    budget: Budget | None = None


class WeightLimiter(KeyLimiter):
    """Lets through or holds back all jobs of one queue that have the same shared limit and weight.

    `available` follows the limit's waitlist (`lifecycle.turns`), and up to feature level 7 `SharedLimit.available`. The
    queue does not count these jobs by type, so `held` and `ready` are not used.

    jobs: number of its ready and leased jobs.
    """

    __slots__ = ("jobs",)

    def __init__(self, key: str, available: int) -> None:
        super().__init__(key, _QUEUE_SETTINGS)
        self.jobs = 1
        self.available = available

    @property
    def is_forgettable(self) -> bool:
        """Always False, because `cqueue.server.core.lifecycle.queue_limits` deletes this limiter explicitly."""
        return False

    def _update(self) -> None:
        self.due_ms = 0


class SharedLimit:
    """The state of one limit that jobs of several queues share.

    Attributes:
        bucket: token bucket, if there is a rate limit; its content may be below zero.
        budget: the balance of cost and the pause, if there are any.
        in_use: units of the IN_PROGRESS jobs. by_weight: the same for each weight above 1.
        available: the greatest weight with which a job may be handed out, as of the last `update`.
        _affordable: the greatest weight that the token bucket and the budget allow.
        places: (weight, queue, limiter) for each weight and queue with ready or leased jobs, ascending.
        planned_ms: when `update` is due next; 0: never.
    """

    __slots__ = (
        "_affordable",
        "available",
        "bucket",
        "budget",
        "by_weight",
        "in_use",
        "name",
        "places",
        "planned_ms",
        "settings",
    )

    def __init__(self, name: str) -> None:
        self.name = name
        self.settings = _NO_LIMIT
        self.bucket: TokenBucket | None = None
        self.budget: Budget | None = None
        self.in_use = self.planned_ms = 0
        self.by_weight: dict[int, int] = {}
        self.available = self._affordable = UNLIMITED
        self.places: list[tuple[int, str, WeightLimiter]] = []

    def change(self, settings: LimitSettings, now_ms: int) -> None:
        """Set the settings."""
        self.settings = settings
        self.bucket = bucket_for(settings, self.bucket, now_ms)
        self.budget = budget_for(settings.cost_milli, settings.cost_burst, self.budget, now_ms)

    def update(self, now_ms: int) -> None:
        """Recompute `available`, the greatest weight that a job may have to be handed out now."""
        self._affordable = UNLIMITED
        if self.bucket is not None and self.bucket.full_ms(now_ms):  # a full one has enough for every job
            self._affordable = max(self.bucket.available(now_ms), 0)
        if self.budget is not None and self.budget.opens_ms > now_ms:
            self._affordable = 0
        self.available = self._affordable
        # Without other jobs, one that is heavier than the whole limit runs alone.
        if self.settings.max_in_progress and self.in_use:
            self.available = min(self.available, max(self.settings.max_in_progress - self.in_use, 0))

    @property
    def due_ms(self) -> int:
        """When the token bucket and the budget allow the lightest job that they now hold back; 0 if there is none."""
        at = bisect_left(self.places, (self._affordable + 1,))
        if at == len(self.places):
            return 0
        has_ms = 0 if self.bucket is None else self.bucket.has_ms(self.places[at][0])
        return has_ms if self.budget is None else max(has_ms, self.budget.opens_ms)

    def between(self, low: int, high: int) -> list[tuple[int, str, WeightLimiter]]:
        """The (weight, queue, limiter) entries of this limit whose weight is above `low` and at most `high`."""
        return self.places[bisect_left(self.places, (low + 1,)) : bisect_left(self.places, (high + 1,))]

    def enter(self, weight: int, queue: str) -> WeightLimiter | None:
        """Count a ready or leased job. Returns a new limiter for the first job of this weight and queue, else None."""
        at = bisect_left(self.places, (weight, queue))
        if at < len(self.places) and self.places[at][:2] == (weight, queue):
            self.places[at][2].jobs += 1
            return None
        limiter = WeightLimiter(shared_key(self.name, weight), UNLIMITED if weight <= self.available else 0)
        self.places.insert(at, (weight, queue, limiter))
        return limiter

    def leave(self, weight: int, queue: str) -> bool:
        """Stop counting a job. Returns True if it was the last of this weight and queue, so its limiter is gone."""
        at = bisect_left(self.places, (weight, queue))
        limiter = self.places[at][2]
        limiter.jobs -= 1
        if limiter.jobs:
            return False
        del self.places[at]
        return True

    def jobs_max(self, weight: int, now_ms: int) -> int:
        """How many jobs with this weight the limit allows now, assuming that it allows at least one."""
        units = UNLIMITED if self.bucket is None else self.bucket.available(now_ms)
        if self.settings.max_in_progress:
            units = min(units, self.settings.max_in_progress - self.in_use)
        return max(units // weight, 1)

    def reasons(self, weight: int, now_ms: int) -> Iterator[tuple[str, int]]:
        """Yield (reason, end time) for each limit that stops a job of this weight; time 0 if a lease must end."""
        if self.in_use and 0 < self.settings.max_in_progress < self.in_use + weight:
            yield "shared_in_progress_limit", 0
        if until_ms := self.refills_ms(weight, now_ms):
            yield "shared_rate_limit", until_ms
        if self.budget is not None:
            yield from self.budget.reasons("shared_", now_ms)

    def refills_ms(self, weight: int, now_ms: int) -> int:
        """When the token bucket has enough for a job with this weight; 0 if it has enough now."""
        until_ms = 0 if self.bucket is None else self.bucket.has_ms(weight)
        return until_ms if until_ms > now_ms else 0


class SharedLimits:
    """All shared limits by name: those that are defined, and those that jobs only name.

    defined: those with settings; the others limit nothing, and are known as long as they have jobs.
    refills: when the token bucket of a limit has enough for more jobs.
    """

    __slots__ = ("_by_name", "defined", "refills")

    def __init__(self) -> None:
        self._by_name: Sharded[str, SharedLimit] = Sharded()
        self.defined: dict[str, SharedLimit] = {}
        self.refills: TimerWheel[str] = TimerWheel()

    def __iter__(self) -> Iterator[SharedLimit]:
        return self._by_name.values()

    def __getitem__(self, name: str) -> SharedLimit:
        """A limit, which must be known."""
        return self._by_name[name]

    def of(self, name: str) -> SharedLimit:
        """The limit `name`, added if it is not known."""
        limit = self._by_name.get(name)
        if limit is None:
            limit = SharedLimit(name)
            self._by_name.put(name, limit)
        return limit

    def plan(self, limit: SharedLimit) -> None:
        """Schedule the next update of a limit, after any change."""
        if limit.planned_ms != (due_ms := limit.due_ms):
            limit.planned_ms = self.refills.move(limit.name, limit.planned_ms, due_ms)

    def change(self, name: str, settings: LimitSettings | None, now_ms: int) -> SharedLimit:
        """Define a limit or replace its settings. If `settings` is None, the limit becomes undefined."""
        limit = self.of(name)
        if settings is None:
            del self.defined[name]
            limit.budget = None
        else:
            self.defined[name] = limit
        limit.change(settings or _NO_LIMIT, now_ms)
        return limit

    def forget_unused(self, limit: SharedLimit) -> None:
        """Delete a limit that has neither settings nor jobs."""
        if limit.name not in self.defined and not limit.places:
            self._by_name.remove(limit.name)

    def dump(self) -> list[LimitRecord]:
        """The defined limits for a snapshot, by name."""
        limits = [self.defined[name] for name in sorted(self.defined)]
        return [LimitRecord(each.name, each.settings, content_of(each.bucket), each.budget) for each in limits]

    def load(self, record: LimitRecord) -> SharedLimit:
        """Restore a limit from a snapshot."""
        settings = record.settings
        limit = self.change(record.name, settings, 0)
        limit.bucket = record.bucket and TokenBucket(settings.rate_milli, settings.rate_burst, *record.bucket)
        limit.budget = record.budget
        return limit
