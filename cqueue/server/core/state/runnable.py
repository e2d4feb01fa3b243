"""Counts the jobs of a queue that could run within the next minute. Autoscalers size their workers by this count.

The count has the jobs that run now, and as many of the ready and soon due jobs as the limits let start. Over a minute a
saturated rate limit allows a steady number of jobs, whereas the number that may start at once flips between 0 and 1.

The count is an estimate in three ways: all jobs are taken to have the same cost, the jobs of a shared limit to have
their mean weight and the limit to themselves, and each limit key to have its whole allowance left. Where a shared
limit would then let no job start, one job still counts if it could start at best; see `_may_start_one`.
"""

from functools import cached_property

from msgspec.structs import replace

from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.budgets import Budget
from cqueue.server.core.structures.demand import INTERVAL_MS
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.limiters import UNLIMITED, KeyLimiter, SharedLimit, TokenBucket
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import IN_PROGRESS, QUEUED, SCHEDULED, TRANSIENT
from cqueue.server.core.types.settings import NO_OVERRIDE, KeyOverride


def count_runnable(state: State, queue: Queue, now_ms: int) -> int:
    """How many jobs of `queue` run at `now_ms`, or could start within the minute after it."""
    leased = queue.counts[IN_PROGRESS]
    has_waiting = queue.counts[QUEUED] or queue.counts[SCHEDULED]
    if state.is_paused(queue) or queue.name.endswith(TRANSIENT) or not has_waiting:
        return leased
    minute = _Minute(state, queue, now_ms)
    waiting = queue.counts[QUEUED] + minute.due() - minute.held_by_keys() - minute.held_by_shared_limits()
    return leased + min(waiting, minute.starts(queue.settings.max_in_progress, queue.bucket, queue.budget, leased))


class _Minute:
    """What the limits allow the jobs of one queue in the minute after `now_ms`."""

    def __init__(self, state: State, queue: Queue, now_ms: int) -> None:
        self._state, self._queue = state, queue
        self._now_ms, self._end_ms = now_ms, now_ms + constants.RUNNABLE_MS

    def due(self, shared_limit: str = "") -> int:
        """How many SCHEDULED jobs are due in the minute: all of them, or those that name a shared limit.

        The intervals begin a minute ago, because many jobs that are due at once need several entries to become ready.
        """
        if not self._queue.counts[SCHEDULED]:
            return 0
        intervals = range((self._now_ms - constants.RUNNABLE_MS) // INTERVAL_MS, self._end_ms // INTERVAL_MS + 1)
        return sum(
            [
                self._queue.demand.due.of((interval, shared_limit) if shared_limit else interval)
                for interval in intervals
            ]
        )

    def held_by_keys(self) -> int:
        """How many ready jobs their limit keys hold back at least."""
        ready = self._queue.ready
        if not isinstance(ready, FairQueue):
            return 0
        special = self._queue.overridden()
        starts = {each: self._starts_of_key(each) for each in {NO_OVERRIDE, *[limiter.override for limiter in special]}}
        held = sum([max(limiter.waiting - starts[limiter.override], 0) for limiter in special])
        other_jobs = ready.keys.waiting_jobs - sum([limiter.waiting for limiter in special])
        other_keys = ready.keys.waiting_keys - len(special)
        return held + max(other_jobs - other_keys * starts[NO_OVERRIDE], 0)

    def _starts_of_key(self, override: KeyOverride) -> int:
        """How many jobs of an unused limit key may start in the minute."""
        if override.paused:
            return 0
        unused = KeyLimiter("", self._queue.settings, override=override)
        return self.starts(unused.held_max, unused.bucket, unused.budget)

    def held_by_shared_limits(self) -> int:
        """How many ready and due jobs their shared limits hold back; 0 if the jobs name too many limits to visit."""
        shares, held = self._queue.demand.shares, 0
        if len(shares) > constants.RUNNABLE_LIMITS_MAX:
            return 0
        for name, share in shares.items():
            limit = self._state.shared_limits.defined.get(name)
            if limit is not None:
                waiting = share.jobs - share.leased - share.scheduled + (share.scheduled and self.due(name))
                units_max = limit.settings.max_in_progress
                starts = self.starts(units_max, limit.bucket, limit.budget, share.leased, share.weight)
                held += max(waiting - (starts or self._may_start_one(limit, share.leased)), 0)
        return held

    def _may_start_one(self, limit: SharedLimit, leased: int) -> bool:
        """Whether one job starts at best: if it has the weight 1, and the running jobs give back what they have paid.

        Such a job would wait for good if the estimate were 0, because no worker would be started for it.
        """
        budget = limit.budget
        if budget is not None and limit.in_use and limit.settings.consumers_adjust:
            budget = replace(budget, spent=0)
        return self.starts(limit.settings.max_in_progress, limit.bucket, budget, leased) > 0

    def starts(
        self, max_in_progress: int, bucket: TokenBucket | None, budget: Budget | None, leased: int = 0, weight: int = 1
    ) -> int:
        """How many jobs with this weight one limit lets start in the minute, beside `leased` jobs that run."""
        # A job that is heavier than the whole limit runs alone.
        starts = max(max(max_in_progress // weight, 1) - leased, 0) if max_in_progress else UNLIMITED
        if bucket is not None:
            starts = min(starts, bucket.jobs_between(self._now_ms, self._end_ms, weight))
        if budget is not None and budget.opens_ms > self._end_ms:
            return 0
        if budget is not None and budget.rate_milli and self._cost:
            starts = min(starts, budget.jobs_between(self._now_ms, self._end_ms, self._cost))
        return starts

    @cached_property
    def _cost(self) -> int:
        """The mean cost of the jobs that were handed out lately, or else the cost of the oldest ready job."""
        recent, ready = self._queue.recent(), self._queue.ready
        mean = recent["hand_out"] and max(recent["cost"], 0) // recent["hand_out"]
        return mean or (self._state.jobs[ready.oldest()].cost if len(ready) else 0)
