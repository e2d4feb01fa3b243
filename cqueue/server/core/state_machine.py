"""The replicated state machine: applies log entries, answers queries, writes and reads snapshots.

It does not know the wall-clock time (each entry carries it), which node leads, or which client sent a request. `apply`
never raises on a request and never changes the state halfway: each operation decides first and mutates last, and a
refusal is a return value.

Results refer to live jobs: encode them before the next `apply`.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Any, Final, get_args

from msgspec import Struct

from cqueue.server.core import snapshots
from cqueue.server.core.handlers import at_once, erasure, messages, queries, recovery
from cqueue.server.core.handlers.blocking import notify_dependents, start_next
from cqueue.server.core.handlers.children import sweep_children, wake_parents
from cqueue.server.core.handlers.consumer_verbs import run_out
from cqueue.server.core.handlers.dequeue import available, deliver, deliver_each
from cqueue.server.core.handlers.diagnosis import diagnose
from cqueue.server.core.handlers.enqueue import enqueue, enqueue_each
from cqueue.server.core.handlers.idempotency import IdempotencyStore
from cqueue.server.core.handlers.preview import preview
from cqueue.server.core.handlers.queue_settings import (
    drop_limit,
    drop_queue,
    drop_quota,
    note_push,
    resume_limit,
    set_bounds,
    set_limit,
    set_queue,
    set_quota,
)
from cqueue.server.core.handlers.schedules import change_schedule, plan, run_due_occurrences, set_schedule
from cqueue.server.core.handlers.settle import conclude_each, reaches_all, settle
from cqueue.server.core.lifecycle import eviction, expiry, job_output, margin, retention, rollouts, turns
from cqueue.server.core.lifecycle.job_changes import change_rules
from cqueue.server.core.lifecycle.queue_limits import refill, refresh_key, update_limit
from cqueue.server.core.lifecycle.transitions import finish, requeue
from cqueue.server.core.snapshot_copies import copied_bytes
from cqueue.server.core.state.change_feed import Feed
from cqueue.server.core.state.deduplication import Sessions
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.timers import NEVER_MS
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.id_ranges import id_after_outage, token_after_outage
from cqueue.server.core.types.jobs import IN_PROGRESS, SCHEDULED
from cqueue.server.core.types.operations import DropLimit, DropQueue, NotePush, SetBounds, SetLimit, SetQueue
from cqueue.server.core.types.queries import Diagnose, Preview, Query, TraceJobs
from cqueue.server.core.types.results import Accepted, Result
from cqueue.server.core.types.schedules import Outcome


class Applied(Struct, frozen=True):
    """The outcome of one entry: the session and number of its batch, and one result per operation.

    `results` is None if the batch was not applied: it was applied before, or its session is no longer known.
    """

    session: int
    number: int
    results: list[Result] | None


def _scoped(state: State, scoped: ops.Scoped) -> Result:
    reach, operation = scoped.reach, scoped.operation
    return enqueue(state, operation, reach) if isinstance(operation, ops.Enqueue) else settle(state, operation, reach)


def _scoped_each(state: State, operations: list[ops.Scoped]) -> Sequence[Result] | None:
    """Enqueue or conclude as one batch if the callers' queues make no difference; None: apply them one by one."""
    inner: list[Any] = [each.operation for each in operations]  # all of one type
    if isinstance(inner[0], ops.Enqueue):
        # The reach matters only for new queues, and for dependencies, which `enqueue_each` does not take.
        are_known = all(new.queue in state.queues for each in inner for new in each.jobs)
        return enqueue_each(state, inner) if are_known else None
    are_allowed = all(
        isinstance(each.operation, ops.Conclude) and reaches_all(state, each.reach, each.operation)
        for each in operations
    )
    return conclude_each(state, inner) if are_allowed else None


def _follow_up(state: State) -> None:
    """Update the jobs that waited for jobs which have just ended: dependents, next jobs of order keys, and siblings."""
    if not state.erasing:
        notify_dependents(state)
    start_next(state)
    if state.children.opened:
        at_once.release_children(state)


def _end_entry(state: State) -> None:
    """After an entry's operations, continue an erasure, and update children, retention, parents and waitlists."""
    if state.erasing or state.erased_index == state.index:
        erasure.go_on(state)
        _follow_up(state)
    if state.children.sweeps and not state.erasing:
        sweep_children(state)
        _follow_up(state)
    if state.surplus_now:
        retention.delete_surplus(state)
    if state.children.parents_to_wake:
        wake_parents(state)
    if state.margin.waiters and not state.paused_ms:
        margin.wake_waiters(state)
    if state.waitlists.changed:
        turns.advance_waitlists(state)


def _end_outage(state: State, outage: ops.Outage, stamp_ms: int) -> None:
    """Begin the grace period for leases, and skip the numbers that a lost part of the log may have given."""
    state.grace.begin(outage, state.now_ms)
    if state.paused_ms:
        state.next_id = id_after_outage(state.next_id, state.now_ms, stamp_ms)
    if state.rules.tokens_jump_after_outage:
        state.next_token = token_after_outage(state.next_token, state.now_ms, stamp_ms)


_HANDLERS: Final[dict[type, Callable[[State, Any], Result]]] = {
    ops.Enqueue: enqueue,
    ops.Dequeue: deliver,
    SetQueue: set_queue,
    DropQueue: drop_queue,
    SetLimit: set_limit,
    DropLimit: drop_limit,
    ops.ResumeLimit: resume_limit,
    ops.SetQuota: set_quota,
    ops.DropQuota: drop_quota,
    NotePush: note_push,
    SetBounds: set_bounds,
    ops.Outage: lambda _state, _outage: Accepted(),  # `apply` has begun the grace period
    ops.ResumeAll: recovery.resume_all,
    ops.NoteArchiver: recovery.note_archiver,
    ops.Scoped: _scoped,
    ops.SetSchedule: set_schedule,
    ops.ChangeSchedule: change_schedule,
    ops.Plan: plan,
    ops.Erase: erasure.begin,
    **dict.fromkeys(get_args(ops.PerJob), settle),
}


_BATCH_HANDLERS: Final[dict[type, Callable[[State, Any], Sequence[Result] | None]]] = {
    ops.Enqueue: enqueue_each,
    ops.Dequeue: deliver_each,
    ops.Conclude: conclude_each,
    ops.Scoped: _scoped_each,
}
"""Handlers that apply several consecutive operations of one type at once.

Each gives the same results as applying the operations one by one, or else changes nothing and returns None.
"""


class StateMachine:
    """The replicated queue.

    Attributes:
        state: the jobs, queues and schedules.
        sessions: which batches were applied, so that one proposed twice is applied once.
        keys: which operations were done under which Idempotency-Key.
        occurrence_outcomes: outcomes of the schedules' occurrences that the last entry processed.
    """

    def __init__(self) -> None:
        self.state = State()
        self.sessions = Sessions()
        self.keys = IdempotencyStore()
        self.occurrence_outcomes: list[Outcome] = []

    @property
    def applied_index(self) -> int:
        """Index of the last applied entry."""
        return self.state.index

    @property
    def now_ms(self) -> int:
        """Log time, in ms since the Unix epoch."""
        return self.state.now_ms

    def keep_feed(self, changes_max: int) -> None:
        """Start the change feed, which keeps at least the newest `changes_max` changes. With 0, turn the feed off."""
        self.state.feed = Feed(changes_max, self.state.index) if changes_max else None

    def available(self, operation: ops.Dequeue, count_max: int) -> int:
        """How many jobs `operation` could get now, at most `count_max`; see `dequeue.available`."""
        return available(self.state, operation, count_max)

    def finds_nothing(self, operation: object, now_ms: int) -> bool:
        """Whether `operation` is a dequeue that is certain to return no job at `now_ms`, and so need not be logged."""
        if isinstance(operation, ops.Idempotent):  # with `awaited`, it also deletes the older keys of its session
            is_empty = not operation.awaited and self.finds_nothing(operation.operation, now_ms)
            return is_empty and self.keys.accepts_all(self.state, [operation])
        if not isinstance(operation, ops.Dequeue):
            return False
        is_plain = operation.key is None or self.state.deliveries.has_none_for(operation.key)
        return is_plain and self.due_from_ms() > now_ms and self.available(operation, 1) == 0

    def makes_ready_soon(self, queues: tuple[str, ...]) -> bool:
        """Whether these queues may have overdue SCHEDULED jobs, as each log entry makes only a limited number ready."""
        state = self.state
        if state.paused_ms or state.due.from_ms > state.now_ms:
            return False
        if (state.due.next_ms() or NEVER_MS) > state.now_ms:
            return False
        return any(name in state.queues and state.queues[name].counts[SCHEDULED] for name in queues)

    def hands_out_at_once(self, queue: str) -> bool:
        """Whether a new job of this queue can go to a waiting consumer, whatever other jobs there are."""
        if self.state.paused_ms:
            return False
        known = self.state.queues.get(queue)
        if known is None:
            return True
        settings = known.settings
        if settings.paused or settings.delay_ms:
            return False
        return not (known.is_limited or isinstance(known.ready, FairQueue))

    def next_due_ms(self) -> int | None:
        """The log time at which the next timer fires, possibly in the past; None if no timer is set."""
        state = self.state
        stopped = (state.due, state.expiries, state.queue_expiries, state.schedules.due) if state.paused_ms else ()
        running = [timer for timer in state.timers if timer not in stopped]
        times_ms = [due_ms for timer in running if (due_ms := timer.next_ms()) is not None]
        if state.is_behind:
            times_ms.append(state.now_ms)
        return min(times_ms, default=None)

    def due_from_ms(self) -> int:
        """A lower bound for `next_due_ms`, cheap enough for every entry."""
        state = self.state
        return min(
            state.now_ms if state.is_behind else NEVER_MS,
            state.due.from_ms,
            state.expiries.from_ms,
            state.queue_expiries.from_ms,
            state.retention.from_ms,
            state.refills.from_ms,
            state.key_refills.from_ms,
            state.shared_limits.refills.from_ms,
            state.output_ends.from_ms,
            state.waitlists.due.from_ms,
            state.uniques.windows.from_ms,
            state.schedules.due.from_ms,
        )

    def apply(self, index: int, data: bytes, operations: list[ops.Operation] | None = None) -> Applied:
        """Apply the log entry `data` at `index` and return its outcome.

        operations: those of the entry, if the caller has decoded them already. They are not changed.

        Raises:
            UnreadableEntry: this version cannot read the entry; nothing was changed.
        """
        stamp_ms, session, number, done_below, operations = log_entry.decode(data, operations)
        self.keys.repeated = 0
        self.occurrence_outcomes = []
        state, level = self.state, log_entry.RULES[data[0] - 1]
        rules = state.rules
        if level != rules.level:
            change_rules(state, level)
        if operations and type(operations[0]) is ops.Outage:
            _end_outage(state, operations[0], stamp_ms)
        state.begin(index, stamp_ms)
        if state.rules is not rules and state.rules.limits_give_permits:  # waiting dequeues must join waitlists
            state.ready_now.update([(name, None) for name, queue in state.queues.items() if len(queue.ready)])
        if state.rules.results_cause_eviction:
            eviction.trim_results(state)
        if self.due_from_ms() <= state.now_ms:
            run_due(state)
            _follow_up(state)
            if state.schedules and not state.paused_ms:
                self.occurrence_outcomes = run_due_occurrences(state)
                _follow_up(state)
        is_new = not session or self.sessions.accept(session, number, done_below)
        results = self._perform_all(operations) if is_new else None
        _end_entry(state)
        return Applied(session, number, results)

    def repair(self, operations: list[ops.Operation]) -> None:
        """Change a state that is about to be restored. Unlike a log entry, this runs no timer, which might raise."""
        for operation in operations:
            self._perform(operation)
        retention.delete_surplus(self.state)

    def _perform_all(self, operations: list[ops.Operation]) -> list[Result]:
        """Apply the operations in order, consecutive ones of the same type as one batch where possible.

        Single-job requests of many clients share an entry; applied together they cost about as much
        as one batch request.
        """
        if len(operations) == 1:
            return [self._perform(operations[0])]
        results: list[Result] = []
        for _, alike in groupby(operations, log_entry.rank):
            run = list(alike)
            done = self._perform_batch(run) if len(run) > 1 and not self.state.dependencies.ended else None
            results += [self._perform(operation) for operation in run] if done is None else done
        return results

    def _perform_batch(self, run: list[Any]) -> Sequence[Result] | None:
        if isinstance(run[0], ops.Idempotent):
            return self.keys.perform_each_once(self.state, run, self._perform_batch)
        at_once = _BATCH_HANDLERS.get(type(run[0]))
        return None if at_once is None else at_once(self.state, run)

    def _perform(self, operation: ops.Operation) -> Result:
        if isinstance(operation, ops.Idempotent):
            return self.keys.perform_once(self.state, operation, self._perform)
        result: Result
        inner = operation.operation if type(operation) is ops.Scoped else operation
        if type(inner) is ops.SendMessage:
            result = messages.send_by_key(self.state, self.keys, inner)
        elif type(inner) is ops.AnswerStep and inner.message_id:
            result = messages.send_by_ids(self.state, self.keys, inner, getattr(operation, "reach", None))
        else:
            result = _HANDLERS[type(operation)](self.state, operation)
        if self.state.dependencies.ended or self.state.order_keys.ended or self.state.children.opened:
            _follow_up(self.state)
        return result

    def query(self, query: Query, now_ms: int = 0) -> Result:
        """Answer a query without changing the state. `now_ms` is the log time, if later than the last entry's."""
        if isinstance(query, Diagnose):
            return diagnose(self.state, query.reach, max(now_ms, self.state.now_ms))
        if isinstance(query, Preview):
            return preview(self.state, query)
        if isinstance(query, TraceJobs):
            return erasure.trace(self.state, query)
        return queries.as_of(self.state, now_ms, queries.answer(self.state, query))

    def snapshot_pieces(self) -> Iterator[snapshots.Piece]:
        """The whole state as bytes, in pieces of a few megabytes at most; equal states give equal bytes."""
        return snapshots.dump(self.state, self.sessions, self.keys)

    def snapshot_copied_bytes(self) -> int:
        """The most memory that a forked process needs for `snapshot_pieces`, apart from its buffers."""
        return copied_bytes(self.state, self.keys)

    def snapshot(self) -> bytes:
        """The whole state as one bytes object, to compare small states."""
        return b"".join(self.snapshot_pieces())

    @classmethod
    def restore(cls, data: snapshots.Piece) -> StateMachine:
        """Create a state machine from the snapshot `data`.

        Raises:
            UnreadableSnapshot: the snapshot has another format or is damaged.
        """
        machine = cls()
        machine.state, machine.sessions, machine.keys = snapshots.load(data)
        return machine


def run_due(state: State) -> None:
    """Process the leases, delays, expiries and other timers that are due, at most `State.due_max` of each kind."""
    now_ms, count_max = state.now_ms, state.due_max
    if state.switching:
        rollouts.go_on(state)
    if not state.paused_ms:
        for job_id in state.due.take_due(now_ms, count_max):
            job = state.jobs[job_id]
            if job.status == IN_PROGRESS:
                run_out(state, job)
            elif job.status == SCHEDULED:  # an older job with its order key may just have made it BLOCKED
                requeue(state, job, "become_due")
        for job_id in state.expiries.take_due(now_ms, count_max):
            finish(state, state.jobs[job_id], "expire")
        _expire_unserved(state, count_max)
    for job_id in state.output_ends.take_due(now_ms, count_max):
        job_output.expire(state, state.jobs[job_id])
    for name in state.retention.take_due(now_ms, 1):
        retention.check(state, state.queues[name])
    _refill_limits(state, count_max)
    state.uniques.sweep(now_ms, count_max)


def _refill_limits(state: State, count_max: int) -> None:
    """Update the limits of queues and keys, and the shared limits, that are due."""
    now_ms = state.now_ms
    for name in state.refills.take_due(now_ms, count_max):
        refill(state, state.queues[name])
    for name, key in state.key_refills.take_due(now_ms, count_max):
        refresh_key(state, state.queues[name], key)
    for name in state.shared_limits.refills.take_due(now_ms, constants.SHARED_LIMITS_MAX):
        update_limit(state, state.shared_limits[name])
    state.waitlists.changed.update(state.waitlists.due.take_due(now_ms, len(state.waitlists.by_limit)))


def _expire_unserved(state: State, count_max: int) -> None:
    """End the jobs that have waited too long for their first consumer."""
    for _ in range(count_max):
        for name in state.queue_expiries.take_due(state.now_ms, 1):
            queue = state.queues[name]
            queue.expiry_due_ms = 0
            if queue.first_waits is not None:
                for job_id in queue.first_waits.take_due(state.now_ms, 1):
                    finish(state, state.jobs[job_id], "expire")
            expiry.plan(state, queue)
