"""Gives a second permit to a consumer that missed its permit: it polls, its slots were busy, or its queue was full.

The consumer returns to the front of the waitlist as soon as it could take the job. Then one side has to wait for the
other.

- First the consumer stands by: it takes no other job, for up to twice as long as it was late.
- If the waitlist is slower than that, the limit keeps its units that much longer.
- A consumer that has stopped the whole limit for longer than it had waited gets only brief permits for a while.

A second permit lasts `LONG_PERMIT_MS`, and `MISSED_TURNS_MAX` dequeues are remembered. Standing by lasts at most
`STAND_BY_MS_MAX`, so a consumer whose jobs run for minutes can miss its second permit as well. If the queue's own limit
has caused the miss, other queues still deliver meanwhile. Brief permits last `BRIEF_PERMIT_MS`, and continue for 5
seconds plus `BRIEF_PERMITS_FACTOR` times the idle time.

As a result, a busy worker may alternate between limited and unlimited jobs, whatever the weights of its queues. Jobs
under two limits that other consumers keep full may always need a second permit, and get about a tenth as many permits.
"""

from cqueue.server.core.state.matching import count_wanted, search_of, types_of
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.waiting_lines import LimitId, MissedPermit, Selector, Waiter
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import shared_key


def record(state: State, limit: LimitId, waiter: Waiter, full_queue: str = "") -> None:
    """Record a missed permit, unless its consumer has a second permit already, or has to make up for one."""
    (selector, weight), missed = waiter, state.waitlists.missed
    if (earlier := missed.get(selector)) and (earlier.back_ms or earlier.brief_until_ms > state.now_ms):
        return
    missed.pop(selector, None)
    missed[selector] = MissedPermit(limit, weight, full_queue, state.now_ms)
    if len(missed) > constants.MISSED_TURNS_MAX:
        _forget_oldest(state)


def _forget_oldest(state: State) -> None:
    """Drop the oldest record. Its consumer no longer stands by, as on a node that loads the records of a snapshot."""
    selector = next(iter(state.waitlists.missed))
    oldest = state.waitlists.missed.pop(selector)
    waitlist = state.waitlists.by_limit.get(oldest.limit)
    if waitlist is not None and waitlist.standing_by.pop((selector, oldest.weight), 0):
        state.waitlists.touch(oldest.limit)
        state.ready_now.update([(name, None) for name in selector.queues])


def permit_ms(state: State, limit: LimitId, waiter: Waiter) -> int:
    """How long a permit lasts that is granted now."""
    if second := state.waitlists.second_permit(limit, waiter):
        return constants.LONG_PERMIT_MS + (second.patience_ms if second.stands_by_until_ms <= state.now_ms else 0)
    missed = state.waitlists.missed.get(waiter[0])
    is_brief = missed and missed.limit == limit and missed.brief_until_ms > state.now_ms
    return constants.BRIEF_PERMIT_MS if is_brief else constants.PERMIT_MS


def end_second_permit(state: State, selector: Selector, called_ms: int, *, has_stopped_limit: bool) -> None:
    """Forget a missed permit. The record stays only while the consumer has to make up for stopping the limit."""
    missed = state.waitlists.missed[selector]
    kept_ms = state.now_ms - called_ms
    if has_stopped_limit and kept_ms > max(called_ms - missed.back_ms, constants.BRIEF_PERMIT_MS):
        until_ms = state.now_ms + constants.BRIEF_PERMITS_FACTOR * (constants.PERMIT_MS + kept_ms)
        state.waitlists.missed[selector] = missed._replace(back_ms=0, brief_until_ms=until_ms)
    else:
        del state.waitlists.missed[selector]


def queues_with_jobs(queues: list[Queue], limit: LimitId, waiter: Waiter) -> list[Queue]:
    """Those of `queues` that have a job for which the waiter needs a permit at this limit."""
    (name, key), operation = limit, waiter[0].as_dequeue()
    queues = [queue for queue in queues if name in {"", queue.name}]
    if not key:
        return [queue for queue in filter(has_own_limit, queues) if count_wanted(queue, operation, 1)]
    key = key if name else shared_key(key, waiter[1])
    with_key = [queue for queue in queues if queue.limiter_of(key)]
    return [
        queue
        for queue in with_key
        if queue.as_fair().has_limited(key, types_of(queue, operation), search_of(queue, operation))
    ]


def has_own_limit(queue: Queue) -> bool:
    """Whether the queue as a whole has a concurrency, rate or cost limit."""
    return bool(queue.settings.max_in_progress or queue.settings.rate_milli or queue.settings.cost_milli)


def full_queue(state: State, queues: list[Queue], limit: LimitId, selector: Selector) -> str:
    """The name of the first queue, if the own limits of all `queues` keep the consumer from a permit at `limit`."""
    if not limit[1]:
        return ""
    for queue in queues:
        waitlist = state.waitlists.by_limit.get((queue.name, ""))
        has_capacity = not queue.is_limited or queue.available(state.now_ms) > 0
        is_its_turn = waitlist is None or not waitlist.units or (selector, 1) in waitlist.called
        if has_capacity and is_its_turn:
            return ""
    return min([queue.name for queue in queues], default="")
