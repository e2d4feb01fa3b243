"""Grants permits to the consumers that wait for one limit, so that the fastest consumer does not get all of its units.

- A dequeue gets a job at once if the limit has capacity for that job and for all waiters. Otherwise it joins the
  limit's *waitlist*.
- A dequeue joins for the job that it chooses first. A second place for a job of another weight would cancel priorities.
- The first waiter is called when its units are free: it gets a *permit*. The units are then reserved until it takes a
  job, finds none, or lets `constants.PERMIT_MS` pass. `missed_turns` says what follows then.
- One log entry calls at most `State.due_max` waiters. The next entry calls further waiters.
- Dequeues do not visit the jobs that a limit hides, as there may be millions of limit keys. Instead, a queue records
  the consumers to which it has denied a job. These join the waitlist when another consumer gets a job of their limit.

docs/contributing/adr/0015-units-of-shared-limits.md has the reasons.

Consumers of the same queues, types and tags share one place on the waitlist, and still choose between their queues by
order or weights. A queue records up to `TURNED_AWAY_MAX` different dequeues. A consumer that has gone away delays the
others only once. If the jobs of a shared limit differ in weight:

- A heavy job does not starve, because its permit reserves units as they become free. Light jobs overtake it only with
  the part of `max_in_progress` that it will not need, and only if their consumer is among the first `PASSING_MAX`.
- A permit is for one weight, so a more urgent job of another weight waits for the consumer's next permit.
- A consumer that waits for a heavy job takes light jobs only with units that heavy jobs cannot use, such as the last of
  4 units at weight 3.
- If a queue's consumers ask for different types or tags, a consumer can hold a place for each weight. Light and heavy
  jobs may then alternate whatever their priority. Separate queues avoid that.
"""

from itertools import islice
from typing import NamedTuple

from cqueue.server.core.lifecycle import missed_turns
from cqueue.server.core.state.matching import count_wanted, has_next, next_rank
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.budgets import Budget
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.limiters import UNLIMITED, KeyLimiter, TokenBucket
from cqueue.server.core.structures.timers import NEVER_MS
from cqueue.server.core.structures.waiting_lines import LimitId, MissedPermit, Selector, Waiter
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import IN_PROGRESS, Job, shared_key
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.core.types.settings import NO_OVERRIDE


class _Usage(NamedTuple):
    """The state of a queue's limit, a limit key or a shared limit."""

    max_in_progress: int = 0
    in_use: int = 0
    bucket: TokenBucket | None = None
    budget: Budget | None = None

    def opens_ms(self, weight: int, reserved: int, *, had_permit: bool = False) -> int:
        """When a job fits beside `reserved` units; `NEVER_MS` if a lease or a permit has to end first.

        One job may use up a cost limit. So that limit is reserved as a whole, except for a dequeue that `had_permit`.
        """
        most, in_use, bucket, budget = self
        if in_use + reserved and 0 < most < in_use + reserved + weight:
            return NEVER_MS
        if reserved:
            is_beyond_burst = bucket is not None and reserved + weight > bucket.burst
            waits_for_cost = budget and budget.rate_milli and not had_permit
            if is_beyond_burst or waits_for_cost:
                return NEVER_MS
        return max(bucket.has_ms(reserved + weight) if bucket else 0, budget.opens_ms if budget else 0)


def usage_of(state: State, limit: LimitId) -> _Usage:
    """The state of a limit. One that does not exist limits nothing."""
    name, key = limit
    if not name and (shared := state.shared_limits.defined.get(key)):
        return _Usage(shared.settings.max_in_progress, shared.in_use, shared.bucket, shared.budget)
    queue = state.queues.get(name)
    if queue is None:
        return _Usage()
    if not key:
        return _Usage(queue.settings.max_in_progress, queue.counts[IN_PROGRESS], queue.bucket, queue.budget)
    limiter = queue.limiter_of(key)
    if limiter is None or limiter.is_idle:  # an idle limiter may have outdated settings
        limiter = KeyLimiter(key, queue.settings, override=queue.settings.key_overrides.get(key, NO_OVERRIDE))
    return _Usage(limiter.held_max, limiter.held, limiter.bucket, limiter.budget)


def limit_of(job: Job) -> tuple[LimitId, int]:
    """The limit key or shared limit of a job that has one, and the job's weight there."""
    keys = job.group_keys
    return (("", keys.shared), keys.weight) if keys and keys.shared else ((job.queue, job.limit_key), 1)


def advance_waitlists(state: State) -> None:
    """Advance the waitlists whose limits have changed, or whose timers are due."""
    while state.waitlists.changed:  # A missed permit on one waitlist can remove the timer of another.
        for limit in sorted(state.waitlists.changed):
            _advance(state, limit)


def load_timers(state: State) -> None:
    """Set the timers of the waitlists in a snapshot, without calling the waiters that the last entry has left."""
    state.called_now = state.due_max
    advance_waitlists(state)


def _advance(state: State, limit: LimitId) -> None:
    """End the expired permits, call the waiters whose units are free, and set the waitlist's timer."""
    waitlists, waitlist, usage = state.waitlists, state.waitlists.by_limit[limit], usage_of(state, limit)
    for waiter in [waiter for waiter, (_, ends_ms) in waitlist.called.items() if ends_ms <= state.now_ms]:
        _miss(state, limit, waiter)
    for waiter in [waiter for waiter, until_ms in waitlist.standing_by.items() if until_ms <= state.now_ms]:
        _end_standing_by(state, limit, waiter)
    reserved, due_ms = sum([weight for _, weight in waitlist.called]), NEVER_MS
    while waitlist.waiting:
        waiter = _next_waiter(state, limit, usage, reserved)
        if (opens_ms := usage.opens_ms(waiter[1], reserved)) > state.now_ms:
            due_ms = opens_ms
            first, _ = next(iter(waitlist.waiting))
            if _fits_remainder(state, limit, (first, 1)):
                state.ready_now.update([(name, None) for name in first.queues])
            break
        if state.called_now >= state.due_max and state.rules.fan_outs_are_bounded:
            due_ms = state.now_ms
            break
        state.called_now += 1
        if waiter in waitlist.standing_by:
            _end_standing_by(state, limit, waiter)
        waitlists.remove(limit, waiter)
        waitlists.add(limit, waiter, state.now_ms, state.now_ms + missed_turns.permit_ms(state, limit, waiter))
        _announce(state, limit, waiter)
        reserved += waiter[1]
    due_ms = min([due_ms, *waitlist.standing_by.values(), *(ends_ms for _, ends_ms in waitlist.called.values())])
    waitlist.planned_ms = waitlists.due.move(limit, waitlist.planned_ms, 0 if due_ms == NEVER_MS else due_ms)
    waitlists.changed.discard(limit)
    if not waitlist.units:
        del waitlists.by_limit[limit]


def _next_waiter(state: State, limit: LimitId, usage: _Usage, reserved: int) -> Waiter:
    """The first waiter or, while that waits for other heavy jobs to end, a lighter one that fits beside it."""
    waiting = state.waitlists.by_limit[limit].waiting
    _, heavy = first = next(iter(waiting))
    beside = usage.max_in_progress - heavy - reserved
    if heavy == 1 or not 0 < beside < usage.in_use:
        return first
    beside -= _lighter_units(state, limit, heavy)
    return next((each for each in islice(waiting, constants.PASSING_MAX) if each[1] <= min(beside, heavy - 1)), first)


def _fits_remainder(state: State, limit: LimitId, light: Waiter) -> bool:
    """Whether the first waiter may take a light job with units that its heavy jobs cannot use, such as 1 of 4 at 3."""
    waitlist = state.waitlists.by_limit[limit]
    if waitlist.called:
        return False
    (selector, weight), (first, heavy), usage = light, next(iter(waitlist.waiting)), usage_of(state, limit)
    if selector != first or not weight < heavy < usage.max_in_progress < usage.in_use + heavy:
        return False
    is_spare = _lighter_units(state, limit, heavy) + weight <= usage.max_in_progress % heavy
    return is_spare and usage.opens_ms(weight, 0) <= state.now_ms


def _lighter_units(state: State, limit: LimitId, heavy: int) -> int:
    """The units of a shared limit that running jobs with a weight below `heavy` use."""
    shared = state.shared_limits[limit[1]]
    return shared.in_use - sum([units for weight, units in shared.by_weight.items() if weight >= heavy])


def _end_standing_by(state: State, limit: LimitId, waiter: Waiter) -> None:
    del state.waitlists.by_limit[limit].standing_by[waiter]
    state.ready_now.update([(name, None) for name in waiter[0].queues])


def _join(state: State, limit: LimitId, waiter: Waiter) -> None:
    """Put a waiter on the waitlist, unless it has a place."""
    if waiter not in state.waitlists.by_limit.get(limit, ()):
        state.waitlists.add(limit, waiter)
        _announce(state, limit, waiter)


def _leave(state: State, limit: LimitId, waiter: Waiter) -> None:
    """End the permit of a waiter."""
    if state.waitlists.second_permit(limit, waiter):
        waitlist, usage = state.waitlists.by_limit[limit], usage_of(state, limit)
        reserved = sum([weight for _, weight in waitlist.called])
        is_whole = 0 < usage.max_in_progress <= reserved or (usage.bucket and usage.bucket.burst <= reserved)
        called_ms, _ = waitlist.called[waiter]
        missed_turns.end_second_permit(
            state, waiter[0], called_ms, has_stopped_limit=bool(waitlist.waiting and is_whole)
        )
    state.waitlists.remove(limit, waiter)
    _announce(state, limit, waiter)


def _miss(state: State, limit: LimitId, waiter: Waiter) -> None:
    """End a permit that was not used. Its consumer gets no further permit until it asks again."""
    selector = waiter[0]
    missed_turns.record(state, limit, waiter)
    _leave(state, limit, waiter)
    for queue in filter(None, map(state.queues.get, selector.queues)):
        _forget(state, queue, selector)


def _forget(state: State, queue: Queue, selector: Selector) -> None:
    if selector in queue.denied:
        queue.denied.remove(selector)
        state.ready_now.add((queue.name, None))  # consumers that still wait have to say so


def _announce(state: State, limit: LimitId, waiter: Waiter) -> None:
    """After a waiter has moved, show or hide its jobs, and let the nodes check their waiting dequeues."""
    (name, key), (selector, weight) = limit, waiter
    state.waitlists.changed.add(limit)
    names = (name,) if name else selector.queues
    for each in names:
        state.ready_now.add((each, None))
        if not name and (queue := state.queues.get(each)) and queue.limiter_of(shared_key(key, weight)):
            show_or_hide(state, queue, key, weight)


def show_or_hide(state: State, queue: Queue, shared_limit: str, weight: int) -> None:
    """Let the waitlist of a shared limit decide whether dequeues visit the queue's jobs of this weight."""
    is_hidden = state.waitlists.hides(shared_limit, queue.name, weight)
    queue.as_fair().set_available(shared_key(shared_limit, weight), 0 if is_hidden else UNLIMITED)


def begin(state: State, operation: Dequeue, queues: list[Queue]) -> Visit | None:
    """The `Visit` of a dequeue to these queues, or None if no limit concerns the dequeue."""
    if state.waitlists.changed:
        advance_waitlists(state)
    for queue in queues:
        has_limit_keys = type(queue.ready) is FairQueue and len(queue.ready.keys.limiters)
        if has_limit_keys or queue.is_limited or queue.denied:
            return Visit(state, operation, queues) if state.rules.limits_give_permits else None
    has_permit = state.waitlists.calls and Selector.of(operation) in state.waitlists.calls
    return Visit(state, operation, queues) if has_permit else None


class Visit:
    """One dequeue at the waitlists of its limits.

    joins: the number of waitlists that the dequeue has joined for the jobs that it has chosen.
    _skipped: {key of a limiter that is closed for this dequeue only: (one of its jobs, its `available` before)}.
    _had_permit: the limits at which the dequeue has used a permit.
    _passed_over: the limits at which it has left a job, because its place on the waitlist was for another weight. It
        takes no new place there, so that the next dequeue can choose among all jobs.
    """

    def __init__(self, state: State, operation: Dequeue, queues: list[Queue]) -> None:
        self.joins = 0
        self._queues = queues
        self._state, self._operation, self._selector = state, operation, Selector.of(operation)
        self._had_permit: set[LimitId] = set()
        self._passed_over: set[LimitId] = set()
        self._first_permits = set(state.waitlists.calls.get(self._selector, ()))
        self._skipped: dict[str, tuple[Job, int]] = {}

    def _with_jobs(self, limit: LimitId, weight: int) -> list[Queue]:
        return missed_turns.queues_with_jobs(self._queues, limit, (self._selector, weight))

    def _full_queue(self, limit: LimitId, weight: int) -> str:
        return missed_turns.full_queue(self._state, self._with_jobs(limit, weight), limit, self._selector)

    def _is_back(self) -> bool:
        """Whether the consumer has missed a permit, and could use that permit now."""
        missed = self._state.waitlists.missed.get(self._selector)
        if missed is None or missed.back_ms or missed.brief_until_ms:
            return False
        return bool(self._with_jobs(missed.limit, missed.weight)) and not self._full_queue(missed.limit, missed.weight)

    def claim_second_permit(self) -> None:
        """Put a consumer that is back on the waitlist where it missed its permit. It keeps its queue's permit."""
        if not self._is_back():
            return
        state, waitlists, selector = self._state, self._state.waitlists, self._selector
        missed = waitlists.missed[selector] = waitlists.missed[selector]._replace(back_ms=state.now_ms)
        waiter, own_limit = (selector, missed.weight), (missed.full_queue, "")
        _join(state, missed.limit, waiter)
        if waiter in (waitlist := waitlists.by_limit[missed.limit]).waiting:
            waitlist.waiting.move_to_end(waiter, last=False)
            waitlist.standing_by[waiter] = missed.stands_by_until_ms
        if (own_limit, 1) in self._first_permits:
            waitlists.by_limit[own_limit].called[selector, 1] = (
                state.now_ms,
                missed.stands_by_until_ms + constants.PERMIT_MS,
            )
            waitlists.touch(own_limit)
        _advance(state, missed.limit)

    def _stands_by(self) -> MissedPermit | None:
        """The missed permit, while the consumer stands by for its second permit."""
        missed = self._state.waitlists.missed.get(self._selector)
        if missed is None or not missed.back_ms:
            return None
        is_standing_by = (self._selector, missed.weight) in self._state.waitlists.by_limit[missed.limit].standing_by
        return missed if is_standing_by and self._with_jobs(missed.limit, missed.weight) else None

    def usable_queues(self) -> list[Queue]:
        """The queues from which the dequeue may take jobs: all, unless the consumer stands by."""
        missed = self._stands_by()
        if missed is None:
            return list(self._queues)
        return [queue for queue in self._queues if missed.full_queue not in {"", queue.name}]

    def queue_of_second_permit(self) -> Queue | None:
        """The queue with the job for which the consumer has its second permit now, if any."""
        missed, permits = (
            self._state.waitlists.missed.get(self._selector),
            self._state.waitlists.calls.get(self._selector, ()),
        )
        if missed is None or not missed.back_ms or (missed.limit, missed.weight) not in permits:
            return None
        return min(self._with_jobs(missed.limit, missed.weight), key=lambda queue: queue.name, default=None)

    def _keeps(self, limit: LimitId, weight: int) -> bool:
        """Whether the consumer keeps an unused permit, because its job waits only for the other one of two limits."""
        if missed := self._stands_by():
            return limit == (missed.full_queue, "")
        return bool(
            self._state.waitlists.second_permit(limit, (self._selector, weight)) and self._full_queue(limit, weight)
        )

    def may_take(self, limit: LimitId, weight: int = 1) -> bool:
        """Whether the dequeue may take a job of this limit now. If not, it joins the waitlist, unless it is on it."""
        state, waiter, waitlist = self._state, (self._selector, weight), self._state.waitlists.by_limit.get(limit)
        if waitlist is None and limit[0]:
            return True  # queues and limit keys without capacity hide their jobs
        usage = usage_of(state, limit)
        if waitlist is None or waiter not in waitlist:
            if (
                usage.opens_ms(weight, waitlist.units if waitlist else 0, had_permit=limit in self._had_permit)
                <= state.now_ms
            ):
                return True
            if waitlist is not None and waitlist.has_place(self._selector):
                self._passed_over.add(limit)
                return _fits_remainder(state, limit, waiter)
            if limit in self._passed_over:
                return False
            self.joins += 1
            _join(state, limit, waiter)
            _advance(state, limit)
        return waiter in state.waitlists.by_limit[limit].called and usage.opens_ms(weight, 0) <= state.now_ms

    def use_permit(self, limit: LimitId, weight: int = 1) -> None:
        """Record that the dequeue has got a job of this limit."""
        if (limit, weight) in self._state.waitlists.calls.get(self._selector, ()):
            _leave(self._state, limit, (self._selector, weight))
            self._had_permit.add(limit)

    def give_up_permits(self) -> None:
        """End the permits with which the dequeue has begun, once it has taken all the jobs that it could."""
        for limit, weight in sorted(self._first_permits & self._state.waitlists.calls.get(self._selector, set())):
            if not self._keeps(limit, weight):
                if full_queue := self._full_queue(limit, weight):
                    missed_turns.record(self._state, limit, (self._selector, weight), full_queue)
                _leave(self._state, limit, (self._selector, weight))

    def admits(self, queue: Queue, job: Job) -> bool:
        """Like `may_take`, for a job's limit key or shared limit. If not, the dequeue skips such jobs in this queue."""
        if job.limiter_key not in self._skipped and self.may_take(*limit_of(job)):
            return True
        self._skip(queue, job)
        return False

    def _skip(self, queue: Queue, job: Job) -> None:
        """Hide the jobs that have the same limiter as `job`, until `_end_skipping`."""
        self._skipped[job.limiter_key] = job, queue.as_fair().set_available(job.limiter_key, 0)

    def _end_skipping(self, queue: Queue) -> None:
        """Undo all calls of `_skip`."""
        while self._skipped:
            key, (job, available) = self._skipped.popitem()
            if job.group_keys is not None and job.group_keys.shared:
                show_or_hide(self._state, queue, job.group_keys.shared, job.group_keys.weight)
            else:
                queue.as_fair().set_available(key, available)

    def leave_queue(self, queue: Queue, taken: list[Job], *, wants_more: bool) -> None:
        """Add the other consumers to the waitlists of the `taken` jobs' limits, and record if this one was denied."""
        self._end_skipping(queue)
        wants_more = wants_more and self._passed_over.isdisjoint(self._had_permit)
        if taken:
            for other in [each for each in queue.denied if each != self._selector]:
                self._add_to_waitlists(queue, other, taken)
            if wants_more and any(not name for name, _ in self._had_permit):
                self._add_to_waitlists(queue, self._selector, taken)  # a shared limit's waitlist may hide its next job
        if not wants_more:
            _forget(self._state, queue, self._selector)
        elif self._is_unrecorded(queue):
            queue.denied.append(self._selector)

    def _add_to_waitlists(self, queue: Queue, other: Selector, taken: list[Job]) -> None:
        state, operation = self._state, other.as_dequeue()
        if not count_wanted(queue, operation, 1):
            _forget(state, queue, other)
            return
        if missed_turns.has_own_limit(queue) and has_next(queue, operation):
            _join(state, (queue.name, ""), (other, 1))
        for limit, weight in dict.fromkeys([limit_of(job) for job in taken if job.limiter_key]):
            if missed_turns.queues_with_jobs([queue], limit, (other, weight)):
                _join(state, limit, (other, weight))

    def _is_unrecorded(self, queue: Queue) -> bool:
        is_new = self._selector not in queue.denied and len(queue.denied) < constants.TURNED_AWAY_MAX
        return is_new and count_wanted(queue, self._operation, 1) > 0

    def has_news(self, queues: list[Queue]) -> bool:
        """Whether the dequeue has to be logged even without a job: to pass a permit on, or to record that it waits."""
        has_permit = not all(self._keeps(*permit) for permit in self._first_permits)
        return has_permit or self._is_back() or any(map(self._is_unrecorded, queues))

    def is_on_waitlists(self, queue: Queue) -> bool:
        """Whether the dequeue is already on a waitlist for each job that the queue shows to it."""
        if self._waits((queue.name, ""), 1):
            return True
        if not isinstance(queue.ready, FairQueue):
            return False
        while rank := next_rank(queue, self._operation):
            job = self._state.jobs[int(rank[-1])]
            if not self._waits(*limit_of(job)):
                break
            self._skip(queue, job)
        self._end_skipping(queue)
        return rank is None

    def _waits(self, limit: LimitId, weight: int) -> bool:
        waitlist, waiter = self._state.waitlists.by_limit.get(limit), (self._selector, weight)
        if waitlist is None or waiter in waitlist.called:
            return False
        if not waitlist.by_selector.of((self._selector, False)):
            # The consumer may hold a second permit for a job of another weight, and gets no other place until it ends.
            missed = self._state.waitlists.missed.get(self._selector)
            has_second = missed is not None and missed.back_ms > 0 and missed.limit == limit
            return has_second and usage_of(self._state, limit).opens_ms(weight, waitlist.units) > self._state.now_ms
        return waiter in waitlist.waiting or not _fits_remainder(self._state, limit, waiter)
