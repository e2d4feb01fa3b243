"""Charges runs to fairness keys, in a queue with `fairness_by="time"`. `QueueKeys` turns the charges into turns.

A key pays the expected run time at each turn, so that a slow key cannot take all free slots at once, and pays the rest
when the run ends. A key without ready jobs is forgotten with its debt. A job that no handler has begun is no run.

Callers check the setting themselves, so that the jobs of other queues pay no call.

A run is charged the time that the worker reports, or else the length of its lease. A lost lease is not charged, because
a killed worker occupies no slot, but further leases that the same job loses in a row are.
"""

from cqueue.server.core.lifecycle.queue_limits import limits_reached
from cqueue.server.core.lifecycle.turns import limit_of, usage_of
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.state.statistics import run_ms_of
from cqueue.server.core.structures.waiting_lines import LimitId
from cqueue.server.core.types.jobs import Job


def charge(state: State, job: Job, reported_ms: int | None) -> None:
    """Charge the run under a lease that is about to end. reported_ms: how long the handler ran, if that is known."""
    queue = state.queues[job.queue]
    keys = queue.as_fair().keys
    if _is_bound_by_rate(state, queue, job):
        keys.forgive(job.fairness_key)
    else:
        keys.charge(job.fairness_key, run_ms_of(job, state.now_ms, reported_ms))


def charge_lost_lease(state: State, job: Job) -> None:
    """Charge a lease that expires, unless it is the job's first in a row.

    The lease of a killed worker takes no slot. Only a job that loses its lease again is probably the cause.
    """
    is_first = job.details is None or not job.details.lost_leases
    if not (is_first and state.rules.first_lost_lease_is_free):
        charge(state, job, None)


def _is_bound_by_rate(state: State, queue: Queue, job: Job) -> bool:
    """Whether a consumer waits in vain while a rate holds back such jobs. The workers then have time to spare."""
    if not queue.denied:
        return False
    if any(ends_ms for _, ends_ms in limits_reached(state, queue, job)):
        return True
    return _has_few_tokens(state, (queue.name, "")) or _has_few_tokens(state, limit_of(job)[0])


def _has_few_tokens(state: State, limit: LimitId) -> bool:
    """Whether a token bucket is at most half full. Even a saturated rate has a token just before each delivery."""
    max_in_progress, _, bucket, _ = usage_of(state, limit)
    if bucket is None:
        return False
    # A burst of one is full at that moment. That counts, unless the consumer may be waiting for a lease to end.
    few = max(bucket.burst // 2, 0 if max_in_progress else 1)
    return bucket.available(state.now_ms) <= few
