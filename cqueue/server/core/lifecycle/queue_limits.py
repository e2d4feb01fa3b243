"""Applies limits on concurrency, rate and cost: of queues, of limit keys, and those that jobs of several queues share.

`structures.limiters` computes what a limit lets through. This module applies that to the queues, and sets the timers.

A limit on cost is a token bucket, whose balance grows by `cost_per_second` up to `cost_burst`:

- Every delivery is charged its estimate, also that of a dead letter. A charge and a debt are each capped at
  `DEBT_MS_MAX` of the rate. The charge of an expired lease stays, even after a late conclude.
- A job that is released with `"begun": false` counts as never delivered, like the jobs of a response that is known to
  be lost. Its cost and its rate limits are refunded, the latter up to `rate_burst`, and the queue's expiry keeps
  counting. An ordinary release or an expired lease refunds no rate.
- `used` replaces the estimate. A batch divides it in proportion to the estimates of its jobs. Workers also send it with
  each stored step, and any amount above the estimate is then charged immediately.
- An overestimate is refunded in full, even above `cost_burst`. The balance then falls back at `cost_per_second`.
- Changing a limit keeps its balance, unless the new rate is 0. So a lowered limit can start in debt. A limit key keeps
  its debt or pause even without jobs.

A throttled job is charged only what it has `used`, and stays first for its order key. A new pause never shortens an
existing one. A job that is throttled again is SCHEDULED for twice the pause, then four times, and so on, until a stored
step or a lease without throttling resets the count. A worker with `until_empty` waits for such a job. Resuming a queue
or a limit also ends this backoff, for up to 1,000 jobs. Workers release their prefetched jobs after a second, unless
`prefetch` is set or the jobs wait in a batch, so few jobs start during a pause.
"""

from collections.abc import Callable, Iterator
from functools import partial

from cqueue.server.core.lifecycle import turns
from cqueue.server.core.memory.job_memory import SHARED_LIMIT_BYTES
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.budgets import paused
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.limiters import UNLIMITED, KeyLimiter, SharedLimit
from cqueue.server.core.structures.searches import Tag
from cqueue.server.core.types.jobs import IN_PROGRESS, WITH_ERRORS, GroupKeys, Job, shared_key
from cqueue.server.core.types.settings import LimitSettings


def refill(state: State, queue: Queue) -> None:
    """Update the token bucket and the budget of a queue, which allow the next job now."""
    queue.refill(state.now_ms)
    plan_refill(state, queue)
    state.mark_open(queue)


def plan_refill(state: State, queue: Queue) -> None:
    """Schedule the time at which the rate limit and the budget of `queue` allow the next job, if they do not now."""
    due_ms = queue.opens_ms
    state.waitlists.touch((queue.name, ""))
    if due_ms or queue.refill_due_ms:
        queue.refill_due_ms = state.refills.move(queue.name, queue.refill_due_ms, due_ms)


def refresh_key(state: State, queue: Queue, key: str) -> None:
    """Apply the current time and settings to the limiter of a key."""
    update_key(state, queue, key, partial(KeyLimiter.refresh, settings=queue.settings, now_ms=state.now_ms))


def update_key(state: State, queue: Queue, key: str, change: Callable[[KeyLimiter], None]) -> None:
    """Apply `change` to the limiter of a key, and record which jobs it no longer holds back."""
    limiter, opened = queue.as_fair().update_limiter(key, change)
    for what in opened:
        tag = (None, (what.name, what.value)) if isinstance(what, Tag) else None
        state.ready_now.add((queue.name, what.removesuffix(WITH_ERRORS) if isinstance(what, str) else tag))
    plan_key_refill(state, queue, limiter)
    state.waitlists.touch((queue.name, key))


def forget_unused_keys(state: State, keys: list[tuple[str, str]]) -> None:
    """Forget the buckets, pauses and waitlists of these (queue, limit key), unless they have ready or leased jobs."""
    waitlists, unused = state.waitlists, set()
    for name, key in keys:
        limiter = state.queues[name].limiter_of(key) if name in state.queues else None
        if limiter is not None and limiter.has_jobs:
            continue
        unused.add((name, key))
        if limiter is not None:
            update_key(state, state.queues[name], key, KeyLimiter.reset)
        if waitlist := waitlists.by_limit.get((name, key)):
            for waiter in [*waitlist.called, *waitlist.waiting]:
                waitlists.remove((name, key), waiter)
            waitlists.touch((name, key))
    waitlists.missed = {selector: missed for selector, missed in waitlists.missed.items() if missed.limit not in unused}


def plan_key_refill(state: State, queue: Queue, limiter: KeyLimiter) -> None:
    """Schedule the next check of a limit key whose rate limit changes with time."""
    if limiter.planned_ms != limiter.due_ms:
        limiter.planned_ms = state.key_refills.move((queue.name, limiter.key), limiter.planned_ms, limiter.due_ms)


def take(state: State, queue: Queue, group_keys: GroupKeys, cost: int) -> None:
    """Charge a job that is being leased to its limit key or shared limit. Call this before it leaves the ready jobs."""
    if group_keys.shared:
        limit = state.shared_limits[group_keys.shared]
        if limit.bucket is not None:
            limit.bucket.spend(group_keys.weight, state.now_ms)
        limit.budget = limit.budget and limit.budget.pay(cost, 0, state.now_ms)
        _use(state, queue, group_keys, 1)
    elif group_keys.limit:
        update_key(state, queue, group_keys.limit, partial(KeyLimiter.hand_out, cost=cost, now_ms=state.now_ms))


def pay(state: State, queue: Queue, jobs: int, cost: int, paid: int = 0) -> None:
    """Take the tokens of so many jobs from a queue, or return them if negative, and replace `paid` by `cost`."""
    queue.totals["cost"] += cost - paid
    if queue.bucket is not None or queue.budget is not None:
        if queue.bucket is not None:
            queue.bucket.refund(-jobs, state.now_ms)
        queue.budget = queue.budget and queue.budget.pay(cost, paid, state.now_ms, is_whole=_is_whole(state, jobs))
        plan_refill(state, queue)


def correct(state: State, job: Job, used: int, *, is_unbegun: bool = False) -> None:
    """Replace the estimated cost of a still leased job by what the job has used, in all its limits.

    is_unbegun: no handler has begun the job, so its rate limits get their tokens back, too, up to their bursts.
    """
    overrun = 0 if job.details is None else job.details.overrun
    _replace_payment(state, job, -is_unbegun, max(used - overrun, 0), job.cost)


def charge_overrun(state: State, job: Job, used: int) -> None:
    """Charge what a running job has used so far beyond its estimate. A repeated report changes nothing."""
    details = job.with_details()
    if (unpaid := used - job.cost - details.overrun) > 0:
        details.overrun += unpaid
        _replace_payment(state, job, 0, unpaid, 0)


def _is_whole(state: State, jobs: int) -> bool:
    """Whether a refund may exceed the burst: only that of a job which has run, so that no tokens of `jobs` return."""
    return state.rules.refunds_are_whole and not jobs


def _replace_payment(state: State, job: Job, jobs: int, cost: int, paid: int) -> None:
    """Replace `paid` by `cost` in all limits of a leased job. jobs: -1 to return the job's tokens, too; else 0."""
    queue, group_keys, now_ms, is_whole = state.queues[job.queue], job.group_keys, state.now_ms, _is_whole(state, jobs)
    pay(state, queue, jobs, cost, paid)
    if group_keys is not None and group_keys.shared:
        limit = state.shared_limits[group_keys.shared]
        if limit.bucket is not None and jobs:
            limit.bucket.refund(group_keys.weight, now_ms)
        if limit.budget is not None and (jobs or limit.settings.consumers_adjust):
            limit.budget = limit.budget.pay(cost, paid, now_ms, is_whole=is_whole)
        update_limit(state, limit)
    elif group_keys is not None and group_keys.limit:
        update_key(state, queue, group_keys.limit, lambda key: key.pay(jobs, cost, paid, now_ms, is_whole=is_whole))


def pause(state: State, job: Job, pause_ms: int, *, pauses_queue: bool) -> None:
    """Pause the limit key of a still leased job, or its shared limit if consumers may do that, or else its queue."""
    queue, group_keys = state.queues[job.queue], None if pauses_queue else job.group_keys
    limit = state.shared_limits[group_keys.shared] if group_keys is not None and group_keys.shared else None
    if limit is not None and limit.settings.consumers_adjust:
        limit.budget = paused(limit.budget, pause_ms, state.now_ms)
        update_limit(state, limit)
    elif group_keys is not None and group_keys.limit:
        update_key(state, queue, group_keys.limit, lambda limiter: limiter.pause(pause_ms, state.now_ms))
    else:
        queue.budget = paused(queue.budget, pause_ms, state.now_ms)
        plan_refill(state, queue)


def limits_reached(state: State, queue: Queue, job: Job) -> Iterator[tuple[str, int]]:
    """Yield (reason, end time) for each limit that holds back a ready job. The time is 0 if a lease must end first."""
    if 0 < queue.settings.max_in_progress <= queue.counts[IN_PROGRESS]:
        yield "in_progress_limit", 0
    if queue.bucket is not None and not queue.bucket.available(state.now_ms):
        yield "rate_limit", queue.bucket.next_ms()
    if queue.budget is not None:
        yield from queue.budget.reasons("", state.now_ms)
    if job.limit_key and isinstance(queue.ready, FairQueue):
        yield from queue.ready.keys.limiters[job.limit_key].reasons()
    if job.group_keys is not None and job.group_keys.shared:
        waitlist = state.waitlists.by_limit.get(("", job.group_keys.shared))
        weight = max(job.group_keys.weight, next(iter(waitlist.waiting))[1] if waitlist and waitlist.waiting else 0)
        yield from state.shared_limits[job.group_keys.shared].reasons(weight, state.now_ms)


def hold(state: State, queue: Queue, group_keys: GroupKeys) -> None:
    """Count a leased job from a snapshot against its concurrency limit, without charging the rate limit."""
    if group_keys.shared:
        _use(state, queue, group_keys, 1)
    elif group_keys.limit:
        update_key(state, queue, group_keys.limit, KeyLimiter.hold)


def release(state: State, queue: Queue, group_keys: GroupKeys) -> None:
    """Free the share of a job whose lease has ended in the concurrency limit of its limit key or shared limit."""
    if group_keys.shared:
        _use(state, queue, group_keys, -1)
        leave(state, queue, group_keys)
    elif group_keys.limit:
        update_key(state, queue, group_keys.limit, KeyLimiter.release)


def enter(state: State, queue: Queue, group_keys: GroupKeys) -> None:
    """Register a job with its shared limit, before the job becomes ready or is restored as leased."""
    limit = state.shared_limits.of(group_keys.shared)
    queue.demand.count_shared(group_keys, 1)
    limiter = limit.enter(group_keys.weight, queue.name)
    if limiter is not None:
        queue.as_fair().keys.limiters.put(limiter.key, limiter)
        if state.rules.limits_give_permits:
            turns.show_or_hide(state, queue, limit.name, group_keys.weight)
        update_limit(state, limit)
        queue.account.grow(SHARED_LIMIT_BYTES)


def leave(state: State, queue: Queue, group_keys: GroupKeys) -> None:
    """Unregister a job from its shared limit, once the job is neither ready nor leased."""
    limit = state.shared_limits[group_keys.shared]
    queue.demand.count_shared(group_keys, -1)
    if limit.leave(group_keys.weight, queue.name):
        queue.as_fair().keys.limiters.remove(shared_key(group_keys.shared, group_keys.weight))
        state.shared_limits.plan(limit)
        state.shared_limits.forget_unused(limit)
        queue.account.grow(-SHARED_LIMIT_BYTES)


def available_for(state: State, job: Job) -> int:
    """Estimate how many jobs like `job`, which is next, its shared limit allows now. The result is at least 1."""
    group_keys = job.group_keys
    limit = state.shared_limits[group_keys.shared] if group_keys is not None and group_keys.shared else None
    return 1 if group_keys is None or limit is None else limit.jobs_max(group_keys.weight, state.now_ms)


def _use(state: State, queue: Queue, group_keys: GroupKeys, sign: int) -> None:
    """Count the beginning (`sign` 1) or the end (`sign` -1) of the lease of a job with a shared limit."""
    limit = state.shared_limits[group_keys.shared]
    limit.in_use += sign * group_keys.weight
    if (weight := group_keys.weight) > 1:
        limit.by_weight[weight] = limit.by_weight.get(weight, 0) + sign * weight
    queue.demand.shares[group_keys.shared].leased += sign
    update_limit(state, limit)


def update_limit(state: State, limit: SharedLimit) -> None:
    """Recompute what a shared limit allows now. Up to feature level 7, open or close its limiters in all queues.

    That is cheap, unless consumers wait for jobs that may run now, and have to be woken.
    """
    before = limit.available
    limit.update(state.now_ms)
    state.shared_limits.plan(limit)
    if state.rules.limits_give_permits:
        state.waitlists.touch(("", limit.name))
        return
    available = UNLIMITED if limit.available > before else 0
    for _, name, limiter in limit.between(min(before, limit.available), max(before, limit.available)):
        if limiter.held_back and available:
            update_key(state, state.queues[name], limiter.key, _open)
        else:
            limiter.available = available


def _open(limiter: KeyLimiter) -> None:
    limiter.available = UNLIMITED


def change_limit(state: State, name: str, settings: LimitSettings | None) -> SharedLimit:
    """Define a shared limit or replace its settings. If `settings` is None, delete them."""
    limit = state.shared_limits.change(name, settings, state.now_ms)
    update_limit(state, limit)
    state.shared_limits.forget_unused(limit)
    return limit
