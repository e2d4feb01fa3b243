"""Handles a node's requests: proposes operations in batches, applies committed entries, and answers.

It owns the state machine, and decides how each request is answered. It knows neither sockets nor Raft messages:
requests arrive through `submit`, committed entries through `on_apply`, and the clock is passed in, so that the
simulator can run the same code.

Everything that arrived since the last iteration becomes one log entry (`advance`), which is proposed until this
replica has applied it. Queries wait for that commit too, and are answered from the state right after it.
Sources: docs/contributing/architecture.md; sessions: core.state.deduplication; reads: Raft (Ongaro 2014) 6.4.
"""

from collections.abc import Callable, Iterator
from copy import copy
from functools import partial
from math import inf
from typing import Final

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from cqueue.forking import Child, Start, return_freed_memory
from cqueue.server.core.handlers.settle import is_quick_purge
from cqueue.server.core.snapshots import Piece
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import Applied, StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import without_ignorable
from cqueue.server.core.types.jobs import FINISHED, IN_PROGRESS
from cqueue.server.core.types.log_entry import count_of, inner_of, is_long, part_of
from cqueue.server.core.types.operations import Dequeue, Idempotent, Operation, Release
from cqueue.server.core.types.queries import GetJob, GetOutput, Query, ScopedQuery
from cqueue.server.core.types.results import Dequeued, Explanation, Found, OutputFound, Refusal, Result
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Failure, NodeStatus
from cqueue.server.node.spool import SMALL_BYTES
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.admin_commands import AdminCommands
from cqueue.server.replica.backups import Backups
from cqueue.server.replica.bugs import ReadGuard, apply_entry
from cqueue.server.replica.consistency_check import ConsistencyCheck
from cqueue.server.replica.consumer_survey import ConsumerSurvey
from cqueue.server.replica.dispatcher import Dispatcher, ready_kinds, set_count, withhold
from cqueue.server.replica.divergence import DivergenceWatch
from cqueue.server.replica.erasures import Erasures
from cqueue.server.replica.host_checks import (
    CHECK_S,
    ClockOffset,
    DiskReserve,
    HostChecks,
    accepts_jobs,
    adds_jobs,
    with_reason,
)
from cqueue.server.replica.leader_duties import LeaderDuties
from cqueue.server.replica.log_readers import LogReaders
from cqueue.server.replica.long_requests import LongRequests
from cqueue.server.replica.member_watch import MemberWatch
from cqueue.server.replica.memory import MemoryWatch
from cqueue.server.replica.metrics import ReplicaMetrics
from cqueue.server.replica.node_status import node_status, why_no_leader
from cqueue.server.replica.proposals import Batch, Proposals
from cqueue.server.replica.requests import (
    OF_STREAMS,
    Encode,
    IndexWaiters,
    ReplyCallback,
    Request,
    Timeouts,
    decode_request,
    encode_whole,
)
from cqueue.server.replica.roster import Claim, Roster
from cqueue.server.replica.subscriptions import PushTargets, Subscriptions
from cqueue.server.replica.trimming import trimmed
from cqueue.server.replica.unserved import Unserved
from cqueue.server.replica.wait_queue import NOTHING, WaitQueue, with_default_wait

SHORT_BYTES: Final = 250
"""An encoded operation up to this size names few jobs, so it is never split into several log entries."""

_TRIES_S: Final = 1.0
"""How long a dequeue that found no job is retried while the next log entries may uncover a job for it."""
FROZEN_S: Final = 20.0
"""A member that did nothing for this long was frozen. The callers of the requests in its sockets have given up."""
_THAW_S: Final = 3.0
"""For how long a member that was frozen refuses requests: those that have waited in its sockets arrive by then."""
_ABOUT_JOBS: Final = frozenset({ipc.OPERATE, ipc.QUERY, ipc.PEEK, ipc.FOLLOW, ipc.AWAIT, ipc.VERIFY, ipc.LOG})
"""The requests that an excluded node refuses. It still reports its status and metrics, and makes a stale backup."""
_OUTCOME_UNKNOWN: Final = Failure(
    "outcome_unknown", "the outcome is unknown: the request may or may not have been applied"
)
_BEHIND_LARGE: Final = Failure(
    "overloaded",
    "large requests arrive faster than the cluster's links or disks can take them, so this request was not carried "
    "out: try again, and see `cqueue status`",
    1,
)


class Replica:
    """Handles one node's requests, with its consensus and state machine.

    send_answers: sends the answers that the event loop would otherwise send at the end of its iteration.
    _waiting: requests parked until an event. _long_requests: the requests that span several iterations.

    Args:
        session: a random number, new at each start of the node.
        mode: the node's durability mode, for `status`.
        request_timeout_s: time limit for a request, without its wait.
        bounds: limits for the number of jobs and bytes in the cluster, in effect while this node leads.
        cluster_number: selects the range of job ids if several clusters work together; otherwise None.
        events_max: how many of the latest changes are kept for subscribers. With 0, subscriptions are refused.
        waiting_max: how many requests may wait for a job, or for one to finish.
        start: starts child processes for work outside the loop.
        disk_reserve: reserves disk space in the data directory. It is None if the node has no such directory.
        clock_offset: compares this node's clock with the other members' clocks. With None, clocks are not compared.
        memory: derives the limit for bytes from the members' memory. With None, the limit in `bounds` applies.
    """

    def __init__(
        self,
        *,
        session: int,
        clock: Clock,
        mode: str,
        request_timeout_s: float,
        bounds: tuple[int, int] = (constants.JOBS_MAX_DEFAULT, constants.BYTES_MAX_DEFAULT),
        cluster_number: int | None = None,
        events_max: int = 0,
        waiting_max: int = 10_000,
        start: Start = Child,
        disk_reserve: DiskReserve | None = None,
        clock_offset: ClockOffset | None = None,
        memory: MemoryWatch | None = None,
    ) -> None:
        self.machine = StateMachine()
        self.metrics = ReplicaMetrics()
        self.guard = ReadGuard(lambda: self.index)
        self.send_answers: Callable[[], None] = lambda: None
        self._clock = clock
        self._mode = mode
        self._request_timeout_s = request_timeout_s
        self._consensus: Consensus
        self.roster = Roster(clock)
        self._unserved = Unserved(self.roster, lambda: self.machine)
        self._waiting = WaitQueue(waiting_max)
        self._dispatcher = Dispatcher(self.roster, self._waiting)
        self._proposals = Proposals(session, clock, self._end)
        self._timeouts = Timeouts()
        self._request_number = 0
        self._host_checks = HostChecks(
            clock, bounds, cluster_number, disk_reserve, clock_offset=clock_offset, memory=memory
        )
        self._leader_duties = LeaderDuties(clock)
        self._events_max = events_max
        self._draining = False
        self._active_s, self._thawed_s = inf, -inf
        self._why_unfit: str | None = None
        self.machine.keep_feed(self._events_max)
        self._index_waiters = IndexWaiters()
        self._subscriptions = Subscriptions(
            clock, lambda: self.machine.state.feed, lambda: self._consensus.is_current, self.guard
        )
        self._push_targets = PushTargets(lambda: self._consensus.is_leader, lambda: self.machine.state.pushed)
        self._long_requests = LongRequests(
            self.guard, {ipc.AWAIT: self._index_waiters, ipc.FOLLOW: self._subscriptions, ipc.PUSH: self._push_targets}
        )
        self._session = session
        self._start = start

    def attach(self, consensus: Consensus) -> None:
        """Connect this replica to its Raft node, which must have been created with this replica's `on_apply`."""
        self._consensus = consensus
        consensus.is_awaited = self._is_awaited
        self._proposals.attach(consensus)
        self.roster.attach(consensus)
        self._host_checks.attach(consensus)
        self._log_readers = LogReaders(consensus, lambda: self.machine.state)
        self.member_watch = MemberWatch(
            consensus, self._host_checks, self.metrics.journal_syncs, self._session, self._clock
        )
        self._consistency_check = ConsistencyCheck(consensus, self._session, self._clock, self._compared, self._start)
        self._divergence = DivergenceWatch(consensus, self._consistency_check)
        self._long_requests.handlers |= {
            ipc.BACKUP: Backups(consensus, self._clock, lambda: self.machine, self._start),
            ipc.VERIFY: self._consistency_check,
            ipc.ORDER: AdminCommands(consensus, self._session),
            ipc.WAITS: ConsumerSurvey(consensus, self._clock, self._waiting.waits, self.roster),
            ipc.ERASED: Erasures(consensus, self._clock, lambda: self.machine.state),
        }

    def submit(
        self,
        kind: int,
        body: bytes,
        wait_ms: int,
        reply: ReplyCallback,
        channel: int = 0,
        *,
        encode: Encode = encode_whole,
    ) -> Request:
        """Handle a request; the answer is passed to `reply`, either now or in a later iteration.

        Raises:
            InvalidRequest: `body` cannot be decoded; nothing was changed.
        """
        decoded = decode_request(kind, body)
        if wait_ms == ipc.WAIT_OF_QUEUE:
            wait_ms, reply = 0, with_default_wait(reply, decoded, self.machine)
        # Until a node has caught up, its cluster may have a higher level than the node knows.
        if kind == ipc.OPERATE and self._consensus.why_not_yet(decoded) and self._consensus.keeps_up:
            decoded = without_ignorable(decoded, self._consensus.level)
            body = ipc.encode(decoded)
        now_s = self._clock.monotonic_s()
        if now_s - self._active_s > FROZEN_S:
            self._check_fitness(now_s)
        self._request_number += 1
        encoded = body if kind == ipc.OPERATE else b""
        deadline_s = now_s + self._request_timeout_s
        request = Request(
            kind=kind,
            body=decoded,
            reply=reply,
            number=self._request_number,
            deadline_s=deadline_s,
            encoded=encoded,
            channel=channel,
            encode=encode,
        )
        if wait_ms and not self._draining:
            request.wait_until_s = now_s + wait_ms / 1000
        if kind in {ipc.OPERATE, ipc.ORDER}:
            self._dispatch(request, wait_ms)
        else:
            self.guard.run(request, self._dispatch, request, wait_ms)
        return request

    def _dispatch(self, request: Request, wait_ms: int) -> None:
        kind, decoded = request.kind, request.body
        if self._consensus.origins.why_excluded and kind in _ABOUT_JOBS:
            self._fail(request, ipc.UNAVAILABLE, Failure("not_ready", self._consensus.origins.why_excluded, 1))
        elif len(request.encoded) > SHORT_BYTES and is_divided(decoded, self.machine.state):
            LongOperation(self, self._clock, request, decoded).submit_next()
        elif kind == ipc.OPERATE:
            self._queue(request)
        elif kind in {ipc.STATUS, ipc.TALLY}:
            request.answer(ipc.RESULT, self.index, self._report(kind, decoded))
        elif kind == ipc.CHECK_IN:
            self._check_in(request)
        elif kind == ipc.LOG:
            self._log_readers.read(request, self.machine.now_ms)
        elif kind == ipc.PEEK or (kind == ipc.QUERY and self._is_latest):
            self._answer_query(request)
        elif kind == ipc.ORDER and self._clock.monotonic_s() < self._thawed_s + _THAW_S:
            self._fail(request, ipc.UNAVAILABLE, Failure("not_ready", str(self._why_unfit), 1))
        elif kind in self._long_requests.handlers:
            self._long_requests.take(request, self.index, wait_ms)
            return
        else:
            self._queue(request)
        self._timeouts.add(request)

    def _queue(self, request: Request) -> None:
        """Queue a request for the next log entry, unless it can be refused or answered at once."""
        if not self._consensus.is_member or self._why_unfit:
            # Other nodes can handle it at once, while this one would have to wait.
            why = self._why_unfit or why_no_leader(self._consensus)
            self._fail(request, ipc.UNAVAILABLE, Failure("not_ready", why, 1))
        elif request.kind == ipc.OPERATE and (failure := self._why_not_now(request.body, len(request.encoded))):
            self._fail(request, ipc.UNAVAILABLE, failure)
        elif self.roster.by_key and (claim := self._dispatcher.begin(request)):
            self._queue_of_worker(request, claim)
        elif type(operation := inner_of(request.body)) is Dequeue:
            if self._finds_nothing(request):
                self._settle(request, Dequeued([]))
            else:
                self._queue_dequeue(request, operation)
        else:
            self._proposals.queue.append(request)
            has_consumers = self._waiting.group_of or self.roster.by_id
            if has_consumers and self._consensus.leader_id is not None:
                self._proposals.queue.extend(self._dispatcher.join(request, self.machine))

    def _queue_dequeue(self, request: Request, operation: Dequeue) -> None:
        if operation.tags:
            withhold(request, self.machine)
        self._proposals.queue.append(request)

    def _finds_nothing(self, request: Request) -> bool:
        if not (self.is_idle and self._is_latest):  # an operation on its way may make a job available
            return False
        return bool(self.guard.run(None, self.machine.finds_nothing, request.body, self._consensus.now_ms()))

    def _queue_of_worker(self, request: Request, claim: Claim) -> None:
        """Queue the dequeue of a worker for its share of the jobs, or let the dequeue wait for a share."""
        for earlier in self._dispatcher.replaced_by(claim):
            self.stop_waiting(earlier)
            self._dispatcher.end(earlier)
        # Only the log can release the jobs of a lost response.
        may_park = claim.has_lost_nothing and request.wait_until_s and self._consensus.is_current
        if may_park or self._finds_nothing(request):
            self._settle(request, Dequeued([]))
        else:
            self.guard.run(None, self._dispatcher.limit, request, self.machine, self._clock.monotonic_s())
            self._queue_dequeue(request, claim.operation)

    def _check_in(self, request: Request) -> None:
        worker = None
        if request.body.located:
            self.roster.locations.check_in(request.body, self.machine.state)
        else:
            worker = self.roster.note_load(request.body.load)
        ready = partial(ready_kinds, self.machine, request.body.wanted.queues)
        advice = ipc.Advice() if worker is None else self.roster.check_in(worker, request.body, ready)
        if worker is not None and not worker.record.slots:
            for dequeue in list(worker.asking):
                self.stop_waiting(dequeue)
        if worker is not None and self._consensus.is_current:
            advice.unserved = self._unserved.for_worker(worker.wish, self._consensus.now_ms())
        advice.level = self._consensus.level
        queues = filter(None, map(self.machine.state.queues.get, request.body.wanted.queues))
        advice.shares_time = any(queue.settings.fairness_by == "time" for queue in queues)
        request.answer(ipc.RESULT, self.index, ipc.encode(advice))

    def _check_fitness(self, now_s: float) -> None:
        """Decide whether this node refuses the requests that need the log, and why (`_why_unfit`)."""
        consensus = self._consensus
        if now_s - self._active_s > FROZEN_S and not consensus.is_alone:
            self._thawed_s = now_s
        self._active_s, self._why_unfit = now_s, None
        if now_s < self._thawed_s + _THAW_S:
            self._why_unfit = (
                "this node was frozen, so pending requests may be stale. The node refuses requests for a "
                "moment: try again"
            )
        elif consensus.is_behind_disk and consensus.lacks_committed:
            self._why_unfit = why_no_leader(consensus)  # it gets no more entries

    def _report(self, kind: int, body: bytes) -> bytes:
        if kind == ipc.STATUS:
            findings = list(self.roster.findings(self._unserved.failures_in))
            if body == ipc.WITH_WORKERS:
                findings += self._unserved.findings(self._consensus.now_ms())
                if self._host_checks.memory is not None:
                    findings += self._host_checks.memory.findings(self.machine.state)
            return ipc.encode(replace(self.status(), of_workers=findings))
        return self.metrics.encoded(self.machine.state.schedules, self._clock.wall_ms())

    @property
    def _is_latest(self) -> bool:
        """Whether reads can skip the log: true only if this node is the only member and has applied all commits."""
        return self._consensus.is_alone and self._consensus.is_current

    def _why_not_now(self, operation: Operation, size: int) -> Failure | None:
        """Why an operation of `size` bytes must not be logged at present; None if it may be."""
        if too_new := self._consensus.why_not_yet(operation):
            if not self._consensus.keeps_up:
                return Failure("not_ready", why_no_leader(self._consensus), 1)
            return Failure("not_upgraded", too_new, 5)
        no_ids = self._host_checks.bounds.why_no_ids(self.machine.state)
        if no_ids and adds_jobs(operation):
            return Failure("not_ready", no_ids, 1)
        failure = self._host_checks.why_no_capacity(operation, self.machine)
        if size > SMALL_BYTES and failure is None and self._host_checks.memory is not None:
            return self._host_checks.memory.why_too_large(operation, size)
        return failure

    def cancel(self, request: Request) -> None:
        """Drop a request whose client is gone. If it is not proposed yet, it will not be."""
        request.end()
        self._waiting.leave(request)
        self._dispatcher.end(request)

    def stop_waiting(self, request: Request) -> None:
        """End a request's wait, because the web worker that sent it is about to stop, or because its time is up.

        A dequeue is answered without jobs, a query with the job as it is; other long requests are stopped by their
        handler.
        """
        request.wait_until_s = 0.0
        if request.kind in self._long_requests.handlers:
            self._long_requests.handlers[request.kind].stop(request, self.index)
        if request.parked:
            self._waiting.leave(request)
            if request.kind == ipc.OPERATE:
                self._dispatcher.end(request, request.empty_index)
                request.answer(ipc.RESULT, request.empty_index, NOTHING)
            else:
                self._answer_query(request)

    def drain(self) -> None:
        """Prepare for shutdown: end all waits, and report this node as not ready."""
        self._draining = True
        self._end_waits()

    def _end_waits(self) -> None:
        for request in list(self._waiting):
            self.stop_waiting(request)

    @property
    def index(self) -> int:
        """The log index this replica's state reflects."""
        return self._consensus.applied_index

    @property
    def is_idle(self) -> bool:
        """Whether no operation is waiting to be proposed or applied."""
        return self._proposals.is_idle

    def _is_awaited(self) -> bool:
        """Whether a request waits for entries to be applied, so that the leader should announce commits at once."""
        is_waiting = self._waiting.capacity[0] or self._subscriptions.open or self._index_waiters.open
        return bool(is_waiting) or not self._proposals.is_idle

    def advance(self) -> None:
        """Propose new requests, propose lost batches again, and end requests that are out of time.

        Called before the iteration's `Consensus.tick`.
        """
        now_s = self._clock.monotonic_s()
        consensus = self._consensus
        is_full_tick = consensus.is_full_tick
        if is_full_tick:
            self._host_checks.advance(self.machine, now_s)
        if is_full_tick or self._long_requests.may_be_open:
            self._long_requests.advance(self.index, now_s, is_full_tick=is_full_tick)
        if is_full_tick:
            self._on_full_tick(now_s)
        if self.roster.by_id:
            self.roster.advance(now_s)
        if (self._waiting.candidates or self._dispatcher.held_back) and consensus.leader_id is not None:
            self._wake(now_s)
        while self._proposals.queue and self._proposals.due_s(self.machine.sessions) <= now_s:
            self._proposals.propose(self.machine.sessions, now_s)

    def _on_full_tick(self, now_s: float) -> None:
        """Check the timers; see `Consensus.is_full_tick`."""
        consensus = self._consensus
        self._check_fitness(now_s)
        for request in self._timeouts.overdue(now_s):
            if request.parked:
                self.stop_waiting(request)
            else:
                self._end(request)
        self.guard.run(None, self._watch, now_s)
        if consensus.origins.why_excluded:
            self._end_waits()
        self._proposals.propose_again(now_s)
        self.metrics.observe_leader(consensus.epoch)
        self._leader_duties.perform(consensus, self.machine)

    def _watch(self, now_s: float) -> None:
        """Exchange reports with the other members."""
        self._log_readers.advance(now_s, is_disk_low=self._host_checks.disk_reserve.is_low)
        self._divergence.advance(self.machine.state, now_s)
        self.member_watch.advance(now_s, self._divergence.differing)

    def wait_s_max(self) -> float:
        """How long the event loop may wait for messages before this replica needs the next iteration, in seconds."""
        if self.roster.by_id or self._dispatcher.held_back:
            return min(self._wait_s_for_requests(), self._wait_s_for_workers())
        return self._wait_s_for_requests()

    def _wait_s_for_workers(self) -> float:
        due_s = self.roster.due_s
        if self._dispatcher.held_back and self._consensus.leader_id is not None:
            due_s = min(due_s, *self._dispatcher.held_back.values())
        return max(0.0, due_s - self._clock.monotonic_s())

    def _wait_s_for_requests(self) -> float:
        if self._subscriptions.open and self._subscriptions.has_changes:
            return 0.0
        if (self._waiting.candidates or self._proposals.queue) and self._consensus.leader_id is not None:
            # An entry applied just now may have left something to do, such as a job for a waiting consumer.
            due_s = 0.0 if self._waiting.may_wake else self._proposals.due_s(self.machine.sessions)
            if due_s < inf:
                return max(0.0, due_s - self._clock.monotonic_s())
        if not self._consensus.is_settled:
            return 1.0  # the consensus limits the wait to less than this
        now_s = self._clock.monotonic_s()
        wait_s = min(1.0, self._timeouts.next_wait_end_s - now_s)
        if Child.running:  # the host checks have to follow its memory
            wait_s = min(wait_s, CHECK_S)
        return max(0.0, min(wait_s, self._leader_duties.wait_s_max(self._consensus, self.machine)))

    def _end(self, request: Request) -> None:
        if request.done:
            self._dispatcher.settle(request)
        elif request.proposed and request.kind == ipc.OPERATE:
            self._fail(
                request, ipc.UNKNOWN, Failure("outcome_unknown", "the request timed out before its outcome was known")
            )
        elif request.is_held_back and self._consensus.leader_id is not None:
            self._fail(request, ipc.UNAVAILABLE, _BEHIND_LARGE)
        else:
            self._fail(request, ipc.UNAVAILABLE, Failure("no_leader", why_no_leader(self._consensus), 1))

    def on_apply(self, index: int, data: bytes) -> None:
        """Apply one committed entry, and answer the requests that were waiting for it.

        Raises:
            EntryFailed: the entry has met a bug. The node has to stop, because it must never skip an entry.
        """
        batch = self._proposals.take(data)
        applied = apply_entry(self.machine, index, data, None if batch is None else batch.operations)
        if self.machine.occurrence_outcomes and self._consensus.is_leader and self._consensus.is_current:
            # Only one node leads in the entry's term, so each occurrence is counted once in the cluster.
            self.metrics.count_occurrences(self.machine.occurrence_outcomes)
        if self._index_waiters.open:
            self._index_waiters.reached(index)
        if applied.number and not applied.session:
            self._consistency_check.on_mark(index, applied.number)
        if self.machine.state.pushed is not self._push_targets.seen:
            self._push_targets.advance(index, 0.0)
        state = self.machine.state
        finished, written, ready = state.finished_now, state.written_now, state.ready_now
        if finished or written:
            for request in self._waiting.take_watching(dict.fromkeys(finished + written) if written else finished):
                self._answer_query(request)
        if batch is not None:
            self._end_batch(batch, applied)
        if applied.results and Refusal in map(type, applied.results):
            self._host_checks.note_refusals(data, applied.results, self.machine.now_ms)
        self._divergence.on_applied(state)
        # Do this last: dequeues that found nothing in this entry are parked by now.
        if ready:
            self._waiting.add_ready(ready)

    def _end_batch(self, batch: Batch, applied: Applied) -> None:
        if applied.results is None:
            # The log refused this node's batch because its session has expired. It may have been applied before that,
            # so the outcome is unknown (504).
            for request in batch.requests:
                self._fail(request, ipc.UNKNOWN, _OUTCOME_UNKNOWN)
        elif batch.withdrawal:
            for request in batch.requests:
                request.proposed = False
                if request.until_s() > self._clock.monotonic_s():
                    self._proposals.queue.append(request)
                else:
                    self._end(request)
        else:
            results = applied.results if accepts_jobs(self.machine) else map(with_reason, applied.results)
            for at, result in enumerate(results):
                request = batch.requests[at]
                if request.done:
                    self._give_back_unwanted(result, batch.operations[at])
                self._settle(request, result)
            if not batch.queries and self._consensus.applied_index == self._consensus.commit_index:
                self.send_answers()  # No further answers follow, and the clients need not wait for the bookkeeping.
            now_s = self._clock.monotonic_s()
            self.guard.run(None, self.metrics.batch_applied, batch, applied.results, self.machine, now_s)
        for request in batch.queries:
            self._answer_query(request)

    def restore(self, state: Piece) -> None:
        """Replace the present state with that of a snapshot.

        Raises:
            UnreadableSnapshot: the snapshot cannot be decoded, so the node has to stop.
        """
        self.machine = StateMachine()  # frees the present state first: there may be no memory for both
        self.machine = StateMachine.restore(state)
        return_freed_memory()
        self.machine.keep_feed(self._events_max)
        for request in self._waiting.take_all_queries():
            self._answer_query(request)
        for batch in self._proposals.take_skipped(self.machine.sessions):
            for request in batch.requests:
                if not request.done and isinstance(request.body, Idempotent):
                    # It has an idempotency key, so it is safe to propose it again: the state knows the answer.
                    self._proposals.queue.append(request)
                else:
                    self._fail(request, ipc.UNKNOWN, _OUTCOME_UNKNOWN)
            for request in batch.queries:
                self._answer_query(request)

    def state(self) -> Iterator[Piece]:
        """Encode the present state."""
        return self.machine.snapshot_pieces()

    def _compared(self) -> Iterator[Piece]:
        """Encode the state without the parts in which healthy members may differ after they ran earlier versions."""
        machine = copy(self.machine)
        machine.state = copy(machine.state)
        machine.state.statistics = None
        machine.state.has_archiver = False
        return machine.snapshot_pieces()

    def _settle(self, request: Request, result: Result) -> None:
        request.proposed = False
        self._dispatcher.settle(request)
        if (withheld := request.withheld) and not request.done:
            set_count(request, withheld)
            request.withheld = 0
        if type(result) is Dequeued and not request.done and is_repeat(request, result, self.machine.state):
            self._answer_repeat(request, result)
            return
        is_empty = isinstance(result, Dequeued) and not result.jobs
        may_wait = is_empty and request.wait_until_s and not request.done
        if may_wait and request.wait_until_s > self._clock.monotonic_s():
            request.empty_index = self.index
            if self._waiting.admits(request, self.index):
                self._waiting.park(request, of_workers=request in self._dispatcher.claims)
            else:
                self._dispatcher.end(request)
        elif self._may_try_again(request, result, withheld):
            self._queue_dequeue(request, request.operation)
        elif not request.done:
            if request in self._dispatcher.claims:
                self._dispatcher.end(request, self.index, result.jobs if isinstance(result, Dequeued) else ())
            request.answer(ipc.RESULT, self._consensus.applied_index, request.encode(trimmed(result, request), request))

    def _answer_repeat(self, request: Request, result: Dequeued) -> None:
        """Respond with no jobs and the client's old index, so that its next dequeue releases the lost jobs.

        A newer index would confirm the lost response, whose jobs would then stay leased.
        """
        request.is_repeat = True
        self._give_back_unwanted(result, request.body)
        self._dispatcher.end(request)
        request.answer(ipc.RESULT, request.operation.key.seen_index, NOTHING)

    def _may_try_again(self, request: Request, result: Result, withheld: int) -> bool:
        """Whether to retry a dequeue that found no job: it was withheld or interrupted, or jobs become ready soon."""
        if not isinstance(result, Dequeued) or result.jobs:
            return False
        if request.done or self._draining:
            return False
        operation = request.body.operation if isinstance(request.body, Idempotent) else request.body
        waited_s = self._clock.monotonic_s() - request.deadline_s + self._request_timeout_s
        if not isinstance(operation, Dequeue) or not operation.count or waited_s >= _TRIES_S:
            return False
        was_interrupted = self.machine.state.interrupts_dequeues and self.machine.available(operation, 1) > 0
        return withheld > 0 or was_interrupted or self.machine.makes_ready_soon(operation.queues)

    def _give_back_unwanted(self, result: Result, operation: Operation) -> None:
        """Release jobs dequeued for a client that is gone, unless it can get them again with its idempotency key."""
        if isinstance(result, Dequeued) and result.jobs and not isinstance(operation, Idempotent):
            release = Release.of_unbegun(result.jobs)
            self.submit(ipc.OPERATE, ipc.encode(release), 0, lambda *_reply: None)

    def _wake(self, now_s: float) -> None:
        """Let waiting dequeues for which there are jobs try again, ahead of requests that arrived since."""
        woken = self._dispatcher.wake(self.machine, now_s)
        for request in woken:
            request.deadline_s = now_s + self._request_timeout_s
            if request.operation.tags:
                withhold(request, self.machine)
        self._proposals.queue.extendleft(reversed(woken))

    def _answer_query(self, request: Request) -> None:
        if not request.done:
            self.guard.run(request, self._run_query, request)

    def _run_query(self, request: Request) -> None:
        # Without a leader, the reported ages of jobs stop growing, because the jobs may have ended long ago.
        now_ms = 0 if self._consensus.leader_id is None else self._consensus.now_ms()
        result = self.machine.query(request.body, now_ms)
        if isinstance(result, Explanation):
            job_id, reach = getattr(request.body, "query", request.body).id, getattr(request.body, "reach", None)
            result = self._unserved.explain(job_id, result, now_ms, reach)
            result = self.roster.locations.explain(self.machine.state.jobs[job_id], result)
        may_wait = request.wait_until_s > self._clock.monotonic_s()
        if may_wait and (job_id := awaited_job(request.body, result)) is not None:
            if self._waiting.admits(request, self.index):
                self._waiting.watch(request, job_id)
        else:
            request.answer(ipc.RESULT, self.index, request.encode(trimmed(result, request), request))

    def _fail(self, request: Request, outcome: int, failure: Failure) -> None:
        self._dispatcher.settle(request)
        self._dispatcher.end(request)
        request.answer(outcome, self.index, ipc.encode(failure))

    def status(self) -> NodeStatus:
        """This node's status and its view of the cluster."""
        return node_status(
            self._consensus,
            self.machine,
            self._host_checks,
            self.member_watch,
            mode=self._mode,
            draining=self._draining,
            consumers=len(self._waiting.group_of),
            waiting=self._waiting.capacity,
            differing=self._divergence.differing,
            of_archiver=self._log_readers.findings(),
        )


def awaited_job(query: Query, result: Result) -> int | None:
    """The id of the job for which a query goes on waiting, or None if `result` ends the wait.

    A query for a job waits until the job has finished or, with `until_failed`, is a dead letter. A query for output
    waits until there is news.
    """
    if isinstance(query, ScopedQuery):
        query = query.query
    if isinstance(query, GetOutput) and isinstance(result, OutputFound):
        return None if result.has_news else query.id
    if isinstance(query, GetJob) and isinstance(result, Found):
        has_failed = result.job.is_dead_letter and query.until_failed
        return None if result.job.status in FINISHED or has_failed else query.id
    return None


def is_repeat(request: Request, result: Dequeued, state: State) -> bool:
    """Whether another dequeue with the very same key holds a job, as after an HTTP library has repeated a request."""
    key = request.operation.key
    if key is None or request.channel == OF_STREAMS:  # A stream may use the key of its previous dequeue again.
        return False
    own_token = result.jobs[0].lease_token if result.jobs else 0
    for index, first_token, ids in state.deliveries.answers_to(key):
        if index > key.seen_index and first_token != own_token:
            for token, job_id in enumerate(ids, first_token):
                job = state.jobs.get(job_id)
                if job is not None and job.status == IN_PROGRESS and job.lease_token == token:
                    return True
    return False


def is_divided(operation: Operation, state: State) -> bool:
    """Whether an operation names so many jobs that it is split into several log entries."""
    return is_long(operation) and not is_quick_purge(state, operation)


class EncodedOutcomes(Struct, array_like=True, tag=4):
    """The outcome for each job of an operation, left encoded; a partial view of `results.Settled`."""

    outcomes: list[Raw]


decode_settled: Final = msgspec.msgpack.Decoder(Refusal | EncodedOutcomes).decode


class LongOperation(Struct, eq=False):
    """An operation on many jobs, done in several log entries, one after the other, with one reply.

    Each part is submitted once the previous part is applied. Requests that arrived meanwhile come first. The operation
    continues even if its client is gone, just as an operation in a single entry does, but not beyond its time limit.
    """

    replica: Replica
    clock: Clock
    request: Request
    operation: Operation
    outcomes: list[Raw] = []

    def submit_next(self) -> None:
        """Submit the next part."""
        part = part_of(self.operation, len(self.outcomes))
        self.replica.submit(ipc.OPERATE, ipc.encode(part), 0, self._on_reply, self.request.channel)

    def _on_reply(self, outcome: int, index: int, body: bytes) -> None:
        settled = decode_settled(body) if outcome == ipc.RESULT else None
        if isinstance(settled, EncodedOutcomes):
            # A repeated request may get all outcomes at once, if another version handled its first attempt unsplit.
            self.outcomes += settled.outcomes
            if len(self.outcomes) >= count_of(self.operation):
                self.request.answer(ipc.RESULT, index, ipc.encode(EncodedOutcomes(self.outcomes)))
                return
            if self.clock.monotonic_s() < self.request.deadline_s:
                self.request.proposed = True
                self.submit_next()
                return
        if self.outcomes:
            why = (
                f"the request was applied to the first {len(self.outcomes)} jobs; the outcome for the others is unknown"
            )
            self.request.answer(ipc.UNKNOWN, index, ipc.encode(Failure("outcome_unknown", why)))
        else:
            self.request.answer(outcome, index, body)
