"""Handles `Dequeue`: selects ready jobs and leases them.

Queues are used in the consumer's order or by weight, and on request first by the priority of their next jobs. Within a
queue the best job comes first, by priority and place; fairness keys take turns. At a limit, consumers get permits;
see `lifecycle.turns`.

A dequeue *sets aside* the jobs that it cannot deliver: it expires a job, puts off a suspect, or joins the waitlist of a
job's limit. Once a log entry has done that `State.due_max` times, each further such job *interrupts* its dequeue. The
dequeue then continues with its other queues, and if it gets no job, its node tries again in a later entry.

Clients may repeat a dequeue whose answer was lost, see `operations.DequeueKey`. The effect depends on the key's number,
compared with the last number under the same name:

    higher      the jobs of answers that the client has not seen are released, as jobs that no handler has begun
    the same    it belongs to the same stream, and earlier answers may be on their way
    lower       it was overtaken: its client does not wait for it any more, and it gets nothing
"""

from collections.abc import Sequence
from functools import partial
from itertools import accumulate, groupby, islice
from typing import Final

from msgspec.structs import replace

from cqueue.server.core.handlers.defaults import with_chosen_attempts
from cqueue.server.core.handlers.settle import settle
from cqueue.server.core.lifecycle import margin, queue_limits, suspects, turns
from cqueue.server.core.lifecycle.expiry import has_expired, with_expiry_of_queue
from cqueue.server.core.lifecycle.given_up import with_given_up_by
from cqueue.server.core.lifecycle.transitions import finish, hand_out, requeue
from cqueue.server.core.memory.job_memory import carried, carried_by_ready
from cqueue.server.core.state.deduplication import Delivered
from cqueue.server.core.state.matching import has_next, is_prepared, next_priority, prepare, search_of, types_of
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.ready_queue import ReadyJobs
from cqueue.server.core.structures.searches import Search
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import QUEUED, Job
from cqueue.server.core.types.operations import Dequeue, DequeueKey, Held, Release
from cqueue.server.core.types.results import Dequeued, Refusal

_RUN_MIN: Final = 8
"""Minimum number of jobs to request at a time when fairness keys take turns."""
_GOLDEN: Final = 0x9E3779B97F4A7C15
"""2^64 divided by the golden ratio."""


def deliver(state: State, operation: Dequeue) -> Dequeued | Refusal:
    """Lease up to `count` jobs. With a `DequeueKey`, first release the jobs of answers that the client never got."""
    key = operation.key
    if key is None:
        return dequeue(state, operation)
    delivered = state.deliveries.unseen_by(key, state.now_ms)
    if key.number < delivered.number:
        return Refusal("key_reused", f"a later request than {key.number} has used this Dequeue-Key")
    if delivered.answers and key.number > delivered.number:
        jobs = [(job_id, token) for _, first, ids in delivered.answers for token, job_id in enumerate(ids, first)]
        settle(state, Release([Held(*job, is_unbegun=True) for job in jobs]))
        state.deliveries.forget(delivered, len(delivered.answers))
    result = dequeue(state, operation)
    _remember(state, delivered, key, result.jobs)
    return result


def deliver_each(state: State, operations: list[Dequeue]) -> list[Dequeued] | None:
    """Apply several dequeues as one batch. Returns None, without a change, if they must be applied one by one."""
    keys = [operation.key for operation in operations if operation.key is not None]
    if not keys:
        return dequeue_each(state, operations)
    if len({key.name for key in keys}) < len(keys) or not all(map(state.deliveries.has_none_for, keys)):
        return None
    results = dequeue_each(
        state, [replace(operation, key=None) if operation.key else operation for operation in operations]
    )
    for operation, result in zip(operations, results or (), strict=results is not None):
        if operation.key is not None:
            delivered = state.deliveries.unseen_by(operation.key, state.now_ms)
            _remember(state, delivered, operation.key, result.jobs)
    return results


def _remember(state: State, delivered: Delivered, key: DequeueKey, jobs: list[Job]) -> None:
    state.deliveries.remember(delivered, key, state.now_ms, state.index, jobs)
    excess = len(delivered.answers) - constants.UNSEEN_ANSWERS_MAX
    if excess > 0 or not state.rules.unseen_answers_are_kept:  # the old rule also passes a negative excess
        state.deliveries.forget(delivered, excess)


def dequeue(state: State, operation: Dequeue) -> Dequeued:
    """Lease up to `count` jobs, limited by `constants.DEQUEUE_PAYLOAD_BYTES_MAX`."""
    if state.margin.families:
        operation = replace(operation, count=margin.deliveries_max(state, operation))
    queues = _open_queues(state, operation)
    if operation.tags:
        for queue in queues:
            prepare(state, queue, operation)
    visit = turns.begin(state, operation, queues)
    if visit is not None and state.waitlists.missed and operation.count:
        visit.claim_second_permit()
        queues = visit.usable_queues()
    answer = _LeasedJobs(state, operation, visit)
    if operation.by_priority:
        answer.take_by_priority(queues)
    elif operation.weights is None:
        for queue in queues:
            answer.take(queue, operation.count - len(answer.jobs))
    else:
        answer.take_by_weights(queues, operation.weights)
    if visit is not None and not answer.is_full:
        visit.give_up_permits()
    return Dequeued([with_given_up_by(state, job) for job in answer.jobs] if state.children.by_parent else answer.jobs)


def dequeue_each(state: State, operations: list[Dequeue]) -> list[Dequeued] | None:
    """Apply several dequeues, merging identical single-job ones. Returns None if they must be applied one by one."""
    if min(state.expiries.from_ms, state.queue_expiries.from_ms) <= state.now_ms:
        # A job that expires can unblock its dependents, which the next operation may then lease.
        return None
    results: list[Dequeued] = []
    for first, alike in groupby(operations):
        count = len(list(alike))
        if count > 1 and _is_simple(first) and _may_merge(state, first):
            jobs = dequeue(state, replace(first, count=count)).jobs
            results += [Dequeued([job]) for job in jobs]
            count -= len(jobs)
        results += [dequeue(state, first) for _ in range(count)]
    return results


def _is_simple(operation: Dequeue) -> bool:
    """Whether a dequeue asks for one job, and has neither tags nor weights."""
    return operation.count == 1 and operation.tags is None and operation.weights is None


def _may_merge(state: State, operation: Dequeue) -> bool:
    """Whether equal dequeues get the same jobs as one larger dequeue: none needs a permit or is interrupted."""
    queues = _open_queues(state, operation)
    for queue in queues:
        if queue.ready_suspects and state.rules.dequeues_set_aside_few:
            return False
    return turns.begin(state, operation, queues) is None


def shares(weights: Sequence[int], count: int, token: int) -> list[int]:
    """Divide `count` jobs of a dequeue between queues, in proportion to `weights`. token: the next lease token.

    The remainder is distributed without random numbers: multiples of the golden ratio, taken at the next lease tokens,
    are spread evenly. So the shares are right over time even if each dequeue asks for a single job.

    Source: Knuth, The Art of Computer Programming, vol. 3, 6.4 (Fibonacci hashing).
    """
    total = sum(weights)
    parts = [count * weight // total for weight in weights]
    ends = list(accumulate(weights))
    for left in range(count - sum(parts)):
        place = ((token + left) * _GOLDEN % 2**64 * total) >> 64
        parts[next(at for at, end in enumerate(ends) if place < end)] += 1
    return parts


class _LeasedJobs:
    """Collects the leased jobs of one dequeue.

    _bytes_left: bytes left in the answer; negative: the next job did not fit.
    _is_interrupted: whether the dequeue was interrupted in its present queue.
    """

    def __init__(self, state: State, operation: Dequeue, visit: turns.Visit | None) -> None:
        self._state, self._operation, self._visit = state, operation, visit
        self._bytes_left = constants.DEQUEUE_PAYLOAD_BYTES_MAX
        self._is_interrupted = False
        self.jobs: list[Job] = []

    @property
    def is_full(self) -> bool:
        """Whether no further job can be added."""
        return self._bytes_left < 0 or len(self.jobs) == self._operation.count

    def take_by_priority(self, queues: list[Queue]) -> None:
        """Take one job at a time, from a queue whose next job has the best priority."""
        state, operation, queues = self._state, self._operation, list(queues)
        weights = dict(zip(operation.queues, operation.weights or (), strict=False))
        while queues and not self.is_full:
            priorities = [next_priority(state, queue, operation) for queue in queues]
            best = min([each for each in priorities if each is not None], default=None)
            tied = [queue for queue, priority in zip(queues, priorities, strict=True) if priority == best]
            parts = shares([weights.get(queue.name, 1) for queue in tied], 1, state.next_token) if weights else [1]
            if not self.take(chosen := tied[parts.index(1)], 1):
                queues.remove(chosen)

    def take_by_weights(self, queues: list[Queue], given: tuple[int, ...]) -> None:
        """Divide the jobs between the queues that can deliver. given: the weights of the operation's queues."""
        state, operation = self._state, self._operation
        weights = dict(zip(operation.queues, given, strict=False))
        if self._visit is not None and (chosen := self._visit.queue_of_second_permit()):
            self.take(chosen, 1)  # the weights chose this queue before the missed permit
            queues = [] if self.is_full else queues
        is_one_by_one = False
        if state.rules.weights_skip_idle_queues and operation.count:
            queues = [queue for queue in queues if queue.counts[QUEUED]]
            queues = list(filter(self._can_deliver, queues))
            # The first queue's share of a batch could use up a shared limit.
            is_one_by_one = self._visit is not None and any(map(_shares_a_limit, queues))
        while queues and not self.is_full:
            left = 1 if is_one_by_one else operation.count - len(self.jobs)
            parts = shares([weights.get(queue.name, 1) for queue in queues], left, state.next_token)
            # Divide what a queue could not deliver between those that delivered their full share.
            queues = [queue for queue, count in zip(queues, parts, strict=True) if self.take(queue, count)]

    def _can_deliver(self, queue: Queue) -> bool:
        if self._visit is None:
            if self._operation.tags or queue.with_step_errors or queue.gates.waiting:
                return has_next(queue, self._operation)
            return self._operation.types is None or any(map(queue.ready.size_of, self._operation.types))
        if _available_in(self._state, queue, self._operation, 1, self._visit):
            return True
        self._visit.leave_queue(queue, [], wants_more=True)
        return False

    def take(self, queue: Queue, count: int) -> bool:
        """Lease up to `count` jobs of a queue. Returns whether it delivered all of them."""
        if not count and self._state.rules.weights_skip_idle_queues:
            return True
        self._is_interrupted = False
        if self._visit is None or self.is_full:
            return self._take(queue, count)
        before = len(self.jobs)
        if (queue.name, "") in self._state.waitlists.by_limit:
            has_all = all(self._take_with_permit(queue, self._visit) for _ in range(count))
        else:
            has_all = self._take(queue, count)
        is_denied = not (has_all or self.is_full or self._is_interrupted)
        self._visit.leave_queue(queue, self.jobs[before:], wants_more=is_denied)
        return has_all

    def _take_with_permit(self, queue: Queue, visit: turns.Visit) -> bool:
        """Lease one job of a queue at whose own limit consumers wait."""
        has_job = queue.available(self._state.now_ms) > 0 and has_next(queue, self._operation)
        if is_taken := has_job and visit.may_take((queue.name, "")) and self._take(queue, 1):
            visit.use_permit((queue.name, ""))
        return is_taken

    def _take(self, queue: Queue, count: int) -> bool:
        if count > 1:
            # Each job may put the queue in debt, close the gate of its type, or make the next suspect wait.
            is_one_by_one = (
                queue.settings.cost_milli or queue.gates.waiting or suspects.may_meet(queue, self._operation)
            )
            if is_one_by_one:
                return all(self._take(queue, 1) for _ in range(count))
        if self.is_full:
            return False
        state, operation = self._state, self._operation
        wanted = min(count, queue.available(state.now_ms)) if queue.is_limited else count
        if isinstance(queue.ready, FairQueue):
            jobs = self._take_by_turns(queue, wanted)
            if queue.ready.is_plain:
                queue.ready = queue.ready.plain
        else:
            jobs = self._fitting(queue.ready, self._take_plain(queue, queue.ready, wanted))
        if jobs:
            hand_out(state, queue, jobs, operation.lease_ms, operation.consumer)
            self.jobs += _as_sent(state, queue, jobs)
        return len(jobs) == count

    def _take_plain(self, queue: Queue, ready: ReadyJobs, count: int) -> list[Job]:
        """Remove up to `count` matching jobs from the ready jobs of a queue without keys."""
        state, operation = self._state, self._operation
        types, search = types_of(queue, operation), search_of(queue, operation)
        now_ms = state.now_ms
        has_overdue = state.expiries.from_ms <= now_ms or (queue.expiry_due_ms and queue.has_overdue(now_ms))
        needs_checks = has_overdue or state.shown or queue.ready_suspects
        taken: list[Job] = []
        while len(taken) < count and not self._is_interrupted:
            if search is not None:
                jobs = state.jobs.some([int(place) for _, place in islice(ready.found_by(search), count - len(taken))])
                for job in jobs:
                    ready.discard(job)
            else:
                jobs = state.jobs.some(ready.take(count - len(taken), types))
                for job in [job for job in jobs if job.details is not None and job.details.tags]:
                    ready.discard_tags(job)
            if not jobs:
                break
            taken += self._deliverable(queue, ready, jobs) if needs_checks else jobs
        return taken

    def _deliverable(self, queue: Queue, ready: ReadyJobs, jobs: list[Job]) -> list[Job]:
        """Return those of the removed `jobs` that may be delivered. Set the others aside, or put them back."""
        state, taken = self._state, []
        for job in jobs:
            if self._is_interrupted:
                ready.put_back(job)
            elif _is_held_up(state, queue, self._operation, job):
                ready.put_back(job)
                self._set_aside(queue, job)
            else:
                taken.append(state.writable(job) if state.shown else job)
        return taken

    def _fitting(self, ready: ReadyJobs, jobs: list[Job]) -> list[Job]:
        """Return the jobs that fit into the answer's byte limit, and put the remaining jobs back into `ready`."""
        sizes = carried_by_ready(jobs)
        left = self._bytes_left - sum(sizes)
        if left >= 0:
            self._bytes_left = left
            return jobs
        for fitting, bytes_more in enumerate(sizes):
            self._bytes_left -= bytes_more
            if self._bytes_left < 0 and (fitting or self.jobs):
                for job in jobs[fitting:]:
                    ready.put_back(job)
                return jobs[:fitting]
        return jobs

    def _take_by_turns(self, queue: Queue, count: int) -> list[Job]:
        """Take up to `count` jobs that fit into the answer from a queue with fairness or limit keys, in fair order.

        Jobs are taken in batches where that gives the same result.
        """
        state, operation = self._state, self._operation
        fair = queue.as_fair()
        taken: list[Job] = []
        types, search = types_of(queue, operation), search_of(queue, operation)
        fair.note_dequeue(types if search is None else search)
        first = partial(fair.first, types) if search is None else partial(fair.first_found, search)
        is_simple = search is None and not queue.has_overdue(state.now_ms) and fair.is_simple(types)
        run_max = count if is_simple and not suspects.may_meet(queue, operation) else 0
        while len(taken) < count and not self._is_interrupted:
            if run_max:
                wanted, is_old = min(run_max, count - len(taken)), not state.rules.late_turns_join_the_end
                run, self._bytes_left = fair.hand_out_run(
                    wanted, self._bytes_left, state.now_ms, serves_late_turns=is_old
                )
                taken += run
                # `hand_out_run` looks up the whole batch first: keep the next one small if this one ended early.
                run_max = 2 * len(run) + _RUN_MIN
                if run:
                    continue
            rank = first()
            if rank is None:
                break
            job = state.jobs[int(rank[-1])]
            if not self._admit(queue, job):
                continue
            self._bytes_left -= len(job.payload) if job.details is None else carried(job)
            if self._bytes_left < 0 and (taken or self.jobs):
                break
            if job.group_keys is not None:
                queue_limits.take(state, queue, job.group_keys, job.cost)
            fair.hand_out(job)
            if self._visit is not None and job.limiter_key:
                self._visit.use_permit(*turns.limit_of(job))
            taken.append(job)
        if fair.keys.waiting_keys:
            fair.note_closed_keys(types if search is None else search, taken)
        return [state.writable(job) for job in taken] if state.shown else taken

    def _admit(self, queue: Queue, job: Job) -> bool:
        """Return whether the next job of a queue with keys may be delivered. If not, set the job aside or skip it."""
        visit = self._visit
        if _is_held_up(self._state, queue, self._operation, job):
            self._set_aside(queue, job)
            return False
        if visit is None or not job.limiter_key:
            return True
        joins = visit.joins
        if visit.admits(queue, job):
            return True
        if visit.joins > joins:
            self._count_set_aside(queue)
        return False

    def _set_aside(self, queue: Queue, job: Job) -> None:
        """Expire or delay a ready job that `_is_held_up`."""
        state = self._state
        if has_expired(state, queue, job):
            finish(state, state.writable(job), "expire")
        else:
            requeue(state, state.writable(job), "delay", suspects.wait_ms(state, self._operation, job))
        self._count_set_aside(queue)

    def _count_set_aside(self, queue: Queue) -> None:
        self._state.set_aside_now += 1
        if self._state.interrupts_dequeues:
            self._is_interrupted = True
            self._state.ready_now.add((queue.name, None))  # so that waiting dequeues try again


def _as_sent(state: State, queue: Queue, jobs: list[Job]) -> list[Job]:
    """Newly leased jobs, with those settings of their queue that their consumer has to know."""
    if queue.settings.set_to_default:
        jobs = [with_chosen_attempts(state, job) for job in jobs]
    if queue.first_waits is not None and state.rules.leases_show_queue_expiry:
        jobs = [with_expiry_of_queue(queue, job) for job in jobs]
    return jobs


def needs_index(state: State, operation: Dequeue) -> bool:
    """Whether a dequeue has to be logged with a count of 0 for now, because its jobs are not indexed yet."""
    return not all(is_prepared(queue, operation) for queue in _open_queues(state, operation))


def available(state: State, operation: Dequeue, count_max: int) -> int:
    """How many jobs `operation` could get now, ignoring its `count`; at most `count_max`.

    At limits the number is approximate. It is 0 only if the dequeue would get no job and change no waitlist.
    """
    if operation.tags and needs_index(state, operation):
        return 1
    count, queues = 0, _open_queues(state, operation)
    visit = turns.begin(state, operation, queues)
    if visit is not None and state.waitlists.missed:
        queues = visit.usable_queues()
    for queue in queues:
        count += _available_in(state, queue, operation, count_max - count, visit)
    return count or int(visit is not None and visit.has_news(queues))


def _available_in(state: State, queue: Queue, operation: Dequeue, count_max: int, visit: turns.Visit | None) -> int:
    wanted = min(count_max, queue.available(state.now_ms)) if queue.is_limited else count_max
    if wanted <= 0 or (visit is not None and visit.is_on_waitlists(queue)):
        return 0
    types, search = types_of(queue, operation), search_of(queue, operation)
    if isinstance(queue.ready, FairQueue):
        return min(_available_by_turns(state, queue.ready, types, search), wanted)
    if search is not None:
        return min(queue.ready.count_found(search), wanted)
    return min(queue.ready.count(types), wanted)


def _shares_a_limit(queue: Queue) -> bool:
    return any(share.jobs > share.scheduled for share in queue.demand.shares.values())


def _open_queues(state: State, operation: Dequeue) -> list[Queue]:
    if state.paused_ms:
        return []
    queues = []
    for name in dict.fromkeys(operation.queues):
        queue = state.queues.get(name)
        if queue is not None and not queue.settings.paused and "age_order" not in queue.unreached:
            queues.append(queue)
    return queues


def _is_held_up(state: State, queue: Queue, operation: Dequeue, job: Job) -> bool:
    """Whether the job that a dequeue has chosen has expired, or is a suspect that has to wait."""
    return has_expired(state, queue, job) or (queue.ready_suspects > 0 and suspects.wait_ms(state, operation, job) > 0)


def _available_by_turns(state: State, fair: FairQueue, types: tuple[str, ...] | None, search: Search | None) -> int:
    """Estimate how many jobs of these types, or found by `search`, may be handed out; 0 only if there is none.

    `first` also registers closed limit keys, so that a waiting dequeue is woken when they open again.
    """
    if search is not None:
        # An exact count would be expensive. One is enough: the next waiting dequeue is woken after this one is served.
        return int(fair.first_found(search) is not None)
    count = fair.count(types)
    rank = None if count else fair.first(types)
    return count if rank is None else queue_limits.available_for(state, state.jobs[int(rank[-1])])
