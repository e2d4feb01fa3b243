"""Checks the log and the client history of a simulation. Knows nothing of the replicas.

Each operation is identified by its position in the log, (index, position). The log is replayed in order through a fresh
state machine and through the naive model. Then:

- the state machine decides every entry, and answers every query, as the model does;
- every answered operation is in the log at the index in its response, with the result of the replay;
- operations answered with "nothing was done" are not in the log;
- no operation took effect twice; a retry with the same key only repeated the response;
- an operation that started after another was answered follows it in the log. With the rules above that is
  linearizability (Herlihy, Wing 1990), because the log is the sequential history;
- a query reflects an index no older than anything answered before it started; so does a dequeue that found no job and
  is not in the log;
- a job is handed out again only after its lease has ended, ids have no gaps, and the invariants hold;
- the rules in `rule_checkers` hold at each position of the log.

After a forced bootstrap, clients may lose what `forks` describes, and nothing else. `search` checks a short history
without using the log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.constants import KEY_MS
from cqueue.server.core.types.feature_level import LEVEL, V0_6
from cqueue.server.core.types.id_ranges import TOKENS_PER_MS
from cqueue.server.core.types.jobs import IN_PROGRESS
from cqueue.server.core.types.operations import Dequeue, Held, Idempotent, Operation, PerJob, Release
from cqueue.server.core.types.queries import Query
from cqueue.server.core.types.results import (
    Dequeued,
    Done,
    Enqueued,
    Explanation,
    Queues,
    QueueState,
    Refusal,
    Result,
    ScheduleFound,
    Settled,
)
from cqueue.server.node import ipc
from tools.simulation import invariants
from tools.simulation.forks import ForkedLog
from tools.simulation.model import Model, show
from tools.simulation.model.jobs import show_job
from tools.simulation.model.responses import answer
from tools.simulation.model.settle import items_of
from tools.simulation.rule_checkers import Balances, OrderChecker, Policies, Slots, Unfinished
from tools.simulation.workload import Request, decode, encode, number_of

Position = tuple[int, int]
"""The position of an operation in the log: (index of the entry, position in the entry)."""
BodyOf = Callable[[Operation | Query, Result], bytes]
Observer = Callable[[Operation, Result, int, int], None]


def _encoded(_what: Operation | Query, result: Result) -> bytes:
    return encode(result)


class Replay:
    """Replays the log through a fresh state machine and the naive model, and collects the violations.

    body_of: computes the expected `Request.body` from a result.
    on_unnumbered: called with each operation that has no number, its result, its index and the log's time.
    index: the index of the last replayed entry.
    places: {operation number: log position where it took effect, or else of its latest attempt}.
    answers: {(operation number, index): expected bodies}; a request retried under its key can be in one entry twice.
    done: {operation number: result of an operation that took effect}.
    """

    def __init__(self, body_of: BodyOf = _encoded, on_unnumbered: Observer = lambda *_: None) -> None:
        self._body_of, self._on_unnumbered = body_of, on_unnumbered
        self.index = 0
        self.machine = StateMachine()
        self.model = Model()
        self.places: dict[int, Position] = {}
        self.answers: dict[tuple[int, int], set[bytes]] = {}
        self.done: dict[int, bytes] = {}
        self.violations: list[str] = []
        self._done_ms: dict[int, int] = {}
        self._leases: dict[int, int] = {}
        self._taken: dict[str, list[int]] = {}
        self._rules = (Policies(), Balances(), OrderChecker(), Unfinished(), Slots())

    def follow(self, entries: dict[int, bytes], reads: list[Request]) -> None:
        """Replay the `entries` after `index`, and check the `reads` at their indexes."""
        beyond = {index: data for index, data in entries.items() if index > self.index}
        by_index: dict[int, list[Request]] = {}
        for request in reads:
            by_index.setdefault(request.index, []).append(request)
        for index in sorted({*beyond, *by_index}):
            if index in beyond:
                self._apply(index, beyond[index])
            for request in by_index.get(index, ()):
                self._check_read(request)
        self.violations += invariants.check(self.machine)

    def _apply(self, index: int, data: bytes) -> None:
        self.index = index
        operations = log_entry.decode(data)[4]
        results = self.machine.apply(index, data).results
        expected = self.model.apply(index, data)
        if (None if results is None else [show(result) for result in results]) != expected:
            self.violations.append(f"the entry at index {index} was not applied as by the model")
        for rule in self._rules:
            self.violations += rule.check(self.machine, operations if results else [], results or [])
        for position, (operation, result) in enumerate(zip(operations, results or (), strict=results is not None)):
            self._note_lost(operation)
            if number_of(operation):
                self._note(operation, result, (index, position))
            else:
                self._check_leases(operation, result)
                self._on_unnumbered(operation, result, index, self.machine.now_ms)

    def _note(self, operation: Operation, result: Result, place: Position) -> None:
        number, encoded = number_of(operation), encode(result)
        self.answers.setdefault((number, place[0]), set()).add(self._body_of(operation, result))
        earlier = self.done.get(number)
        if isinstance(operation, Idempotent) and self.machine.now_ms - self._done_ms.get(number, 0) >= KEY_MS:
            # A restart of all nodes can advance the log's time so far that the key has expired: this is a new
            # operation.
            earlier = None
        if earlier is None:
            # A dequeue that waits for jobs is retried while it finds none; the last attempt counts.
            self.places[number] = place
            if _has_effect(result):
                self.done[number] = encoded
                self._done_ms[number] = self.machine.now_ms
                self._check_leases(operation, result)
        elif not isinstance(operation, Idempotent) or not _is_repeated(decode(earlier), result):
            self.violations.append(f"operation {number} took effect twice: {self.places[number]} and {place}")

    def _note_lost(self, operation: Operation) -> None:
        """Stop tracking the leases that a dequeue with a key released because the client had lost earlier answers."""
        if isinstance(operation, Dequeue) and operation.key:
            for job_id in self._taken.pop(operation.key.name, ()):
                job = self.machine.state.jobs.get(job_id)
                if job is None or job.status != IN_PROGRESS or job.started_index == self.index:
                    self._leases[job_id] = 0
                else:  # for example because a later request was there first
                    self._taken.setdefault(operation.key.name, []).append(job_id)

    def _check_leases(self, operation: Operation, result: Result) -> None:
        what = operation.operation if isinstance(operation, Idempotent) else operation
        if isinstance(result, Dequeued):
            for job in result.jobs:
                if self._leases.get(job.id, 0) > self.machine.now_ms:
                    self.violations.append(
                        f"operation {number_of(what)} got job {job.id}, which another consumer had leased"
                    )
                self._leases[job.id] = job.due_ms
                if isinstance(what, Dequeue) and what.key:
                    self._taken.setdefault(what.key.name, []).append(job.id)
        elif isinstance(result, Settled) and isinstance(what, PerJob):
            for (job_id, _), outcome in zip(items_of(what), result.outcomes, strict=True):
                kept = self.machine.state.jobs.get(job_id)
                if isinstance(outcome, Done):
                    # The job was released, or its lease has a new end.
                    self._leases[job_id] = 0 if outcome.status != IN_PROGRESS or kept is None else kept.due_ms
                elif outcome.detail.startswith(f"job {job_id} has failed"):  # its report exceeded a quota
                    self._leases[job_id] = 0

    def _check_read(self, request: Request) -> None:
        query = request.what
        if isinstance(query, Dequeue | Idempotent):
            self._check_empty_dequeue(request, query)
        if not isinstance(query, Query):
            return
        result = self.machine.query(query)
        expected = self.machine.query(query, _now_ms(result, request.body))
        if request.body not in [self._body_of(query, each) for each in _with_any_roster(expected, request.body)]:
            self.violations.append(f"query {request.number} does not show the state at index {request.index}")
        if show(result) != answer(self.model, query, getattr(result, "next", None)):
            self.violations.append(f"query {request.number} got a response that differs from the model's")

    def _check_empty_dequeue(self, request: Request, dequeue: Dequeue | Idempotent) -> None:
        """Accept an empty dequeue that is not in the log, if there was no job at its index."""
        place = request.number, request.index
        if place in self.answers or request.body != self._body_of(dequeue, Dequeued([])):
            return
        if self.model.copy().perform(dequeue) != show(Dequeued([])):
            self.violations.append(
                f"operation {request.number} found no job at index {request.index}, but there is one"
            )
        self.answers[place] = {request.body}
        self.places.setdefault(request.number, (request.index, 0))


def _now_ms(result: Result, body: bytes) -> int:
    """The current time that a response about queues reports, which advances between log entries; otherwise 0."""
    if not isinstance(result, QueueState | Queues):
        return 0
    shown = msgspec.msgpack.decode(body, type=QueueState | Queues)
    states = shown.queues if isinstance(shown, Queues) else [shown]
    return states[0].now_ms if states else 0


def _with_any_roster(result: Result, body: bytes) -> list[Result]:
    """The responses that a node may give for a result. Whether a job lacks a consumer is not in the log."""
    if isinstance(result, Explanation) and isinstance(shown := decode(body), Explanation):
        result = replace(result, busy_limit_key=shown.busy_limit_key, busy_fairness_key=shown.busy_fairness_key)
        if "key_in_progress_limit" in result.reasons:
            result = replace(result, busy_with=shown.busy_with)
    if isinstance(result, Explanation) and result.reasons in (["next"], ["behind"]):
        attended = replace(result, attended_ms=getattr(decode(body), "attended_ms", 0))
        busy = replace(attended, reasons=[*result.reasons, "workers_busy"])
        busy = replace(busy, busy_with=getattr(decode(body), "busy_with", ""))
        failing = replace(busy, reasons=[*busy.reasons, "failing_type"])
        return [attended, busy, failing, replace(result, reasons=[*result.reasons, "no_consumer"])]
    return [result]


def _has_effect(result: Result) -> bool:
    return not isinstance(result, Refusal) and result != Dequeued([])


def _is_repeated(earlier: Result, again: Result) -> bool:
    """Whether the response to a retry with an idempotency key repeats the first response, or is "key_reused"."""
    if isinstance(again, Refusal) and again.code == "key_reused":
        return True
    if isinstance(earlier, Dequeued):
        # The jobs' options and history may have changed since.
        leases = {(job.id, job.lease_token, job.due_ms) for job in earlier.jobs}
        return isinstance(again, Dequeued) and all(
            (job.id, job.lease_token, job.due_ms) in leases for job in again.jobs
        )
    if isinstance(again, Refusal) and isinstance(earlier, ScheduleFound):
        return again.code == "schedule_not_found"  # the schedule was paused or resumed, and then deleted
    if isinstance(again, Enqueued) and isinstance(earlier, Enqueued):
        return replace(again, other_types={}) == replace(earlier, other_types={})
    return type(again) is type(earlier)


def _is_dequeue(operation: Operation) -> bool:
    return isinstance(log_entry.inner_of(operation), Dequeue)


def check(entries: dict[int, bytes], history: list[Request], replay: Replay | None = None) -> list[str]:
    """Check a history; returns the violations as sentences, empty if there are none.

    Args:
        entries: {index: entry} of everything that was committed.
        history: all requests since the last entry that `replay` has replayed.
        replay: a replay to continue. None starts a new replay, which expects the encoded result in `Request.body`.
    """
    times_sent = Counter(request.number for request in history)
    if isinstance(entries, ForkedLog):
        history = [request for request in history if not entries.may_be_missed(request)]
    answered = [request for request in history if request.outcome == ipc.RESULT and not _has_no_share(request)]
    replay = replay or Replay()
    replay.follow(
        entries, [request for request in answered if isinstance(request.what, Query) or _is_dequeue(request.what)]
    )
    violations = replay.violations
    for request in history:
        if not isinstance(request.what, Query):
            violations += _check_operation(request, replay, is_unique=times_sent[request.number] == 1)
    return violations + _check_real_time(answered)


def _has_no_share(request: Request) -> bool:
    """Whether a worker's dequeue has got no job. It may have left jobs to other workers, without a log entry."""
    return request.load is not None and isinstance(request.what, Dequeue) and request.body == encode(Dequeued([]))


def _check_operation(request: Request, replay: Replay, *, is_unique: bool) -> list[str]:
    place = replay.places.get(request.number)
    who = f"operation {request.number} at {place}"
    if request.outcome == ipc.UNAVAILABLE or _has_no_share(request):
        return [f"{who} was reported as not done"] if is_unique and request.number in replay.done else []
    if request.outcome != ipc.RESULT:
        return []
    if place is None:
        return [f"operation {request.number} was acknowledged, but is not in the log"]
    answers = replay.answers.get((request.number, request.index))
    if answers is None:
        return [f"{who} was answered with index {request.index}"]
    return [] if request.body in answers else [f"{who} was answered with a different result"]


def _check_real_time(answered: list[Request]) -> list[str]:
    """A request must not reflect an older index than any response received before it started."""
    violations = []
    by_answer = sorted(answered, key=lambda request: request.answered_s or 0.0)
    newest, seen = 0, 0
    for request in sorted(answered, key=lambda request: request.sent_s):
        while seen < len(by_answer) and (by_answer[seen].answered_s or 0.0) < request.sent_s:
            newest = max(newest, by_answer[seen].index)
            seen += 1
        if request.index < newest:
            who = f"operation {request.number}"
            violations.append(f"{who} reflects index {request.index}, older than {newest} in an earlier response")
    return violations


def search(
    history: list[Request], bounds: tuple[int, int] | None = None, levels: Iterable[int] = (LEVEL,)
) -> list[str]:
    """Search for a sequential order that explains a short history in which no lease expires, without using the log.

    Requests answered with "nothing was done" are left out. So are times and indexes in responses, which depend on the
    log. So do the jumps of lease tokens after outages, which `_without_jumps` removes.

    Args:
        history: all requests.
        bounds: the cluster's limits for jobs and bytes. None means the defaults.
        levels: the feature levels that the cluster had. They differ in when finished jobs are evicted.

    Raises:
        Undecided: the search takes too long, or the responses depend on where log entries begin.
    """
    calls = []
    for request in history:
        if request.outcome == ipc.RESULT and request.answered_s is not None:
            response = _timeless(show(decode(request.body)))
            calls.append(Call(_without_jumps(request.what), request.sent_s, request.answered_s, response))
        elif request.outcome != ipc.UNAVAILABLE and not isinstance(request.what, Query):
            calls.append(Call(_without_jumps(request.what), request.sent_s))
            if isinstance(request.what, Dequeue):
                calls.append(Call(_ReleaseLost(request.what.consumer), request.sent_s))
    for level in sorted(levels, reverse=True):
        start = Model()
        start.rules = level
        start.jobs_max, start.bytes_max = bounds or (start.jobs_max, start.bytes_max)
        if is_linearizable(calls, _HashableModel(start), _step):
            return []
    return [f"no order of the {len(calls)} calls explains the responses"]


class _HashableModel:
    """A hashable state of the model. States with the same future behaviour are equal, whatever their histories."""

    def __init__(self, model: Model) -> None:
        self.model = model
        # All jobs of the model have the same fields. Determining them only once saves three quarters of the search
        # time.
        names = _timeless(dict.fromkeys(show_job(model.jobs[0]))) if model.jobs else ()
        jobs = [[shown[name] for name in names] for shown in map(show_job, model.jobs)]
        self._bytes = encode((jobs, model.last_job_id, model.last_token, model.keys, model.clients))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _HashableModel) and self._bytes == other._bytes

    def __hash__(self) -> int:
        return hash(self._bytes)


@dataclass(frozen=True, slots=True)
class _ReleaseLost:
    """Releases the jobs of a dequeue whose client disconnected, as a replica does when it gets them."""

    consumer: str | None


def _step(queue: _HashableModel, what: Operation | Query | _ReleaseLost) -> tuple[_HashableModel, Any]:
    if isinstance(what, Query):
        return queue, _timeless(answer(queue.model, what))
    model = queue.model.copy()
    if isinstance(what, _ReleaseLost):
        leased = [job for job in model.jobs if job["status"] == IN_PROGRESS and job["consumer"] == what.consumer]
        if not leased:
            return queue, None
        what = Release([Held(job["id"], job["lease_token"], is_unbegun=True) for job in leased])
    response = model.perform(what)
    if model.last_token >= TOKENS_PER_MS or _awaits_eviction(model):
        raise Undecided
    return _HashableModel(model), _timeless(response)


def _awaits_eviction(model: Model) -> bool:
    """Whether results exceed the limit for bytes. The next log entry deletes jobs then, but no call shows its start."""
    is_limited = model.rules >= V0_6 and model.bytes_max < constants.BYTES_MAX_DEFAULT
    return is_limited and model.taken_bytes() > model.bytes_max


def _timeless(answer: Any) -> Any:
    if isinstance(answer, list):
        return [_timeless(one) for one in answer]
    if isinstance(answer, dict):
        kept = {name: _timeless(value) for name, value in answer.items() if not name.endswith(("_ms", "_index"))}
        return kept | {"lease_token": kept["lease_token"] % TOKENS_PER_MS} if kept.get("lease_token") else kept
    return answer


def _without_jumps(what: Any) -> Any:
    """An operation with the lease tokens of a cluster without outages. Each jump is a multiple of `TOKENS_PER_MS`."""
    if isinstance(what, Idempotent):
        return replace(what, operation=_without_jumps(what.operation))
    if isinstance(what, PerJob) and hasattr(what, "jobs"):
        return replace(what, jobs=[_without_jumps(each) for each in what.jobs])
    token = getattr(what, "lease_token", None)
    return replace(what, lease_token=token % TOKENS_PER_MS) if token else what


# -- the search for an order of calls --------------------------------------------------------------


STEPS_MAX: Final = 5_000
"""How many calls the linearizability search tries before it gives up, which takes a few seconds."""


class Undecided(Exception):
    """The linearizability search gave up: after trying `STEPS_MAX` calls, or because only the log could decide."""


@dataclass(frozen=True, slots=True)
class Call:
    """A client's call for the linearizability search. Times share one clock; `ended` is infinity without a response."""

    what: Any
    began: float
    ended: float = inf
    answer: Any = None


def is_linearizable[State: Hashable](
    calls: Iterable[Call], start: State, step: Callable[[State, Any], tuple[State, Any]]
) -> bool:
    """Whether some order of `calls` explains every response, by the search of Wing and Gong with Lowe's memoization.

    A history is linearizable if each call can be assigned a moment between its start and its end, such that a
    sequential queue gives the same responses in the order of these moments (Herlihy, Wing 1990). The search tries
    possible orders: the next call can be any that started before the first unexplained one ended. A call without a
    response may have happened at any time after its start, or never. Unlike the other checks, this one does not use the
    log, and it is much slower, so it is for short histories.

    It finds operations in the log that no client requested, such as the release of a job whose consumer still holds it,
    and operations that differ from the client's request. The replay of the log accepts both, because it compares
    responses only with what the log contains.

    Sources: Wing, Gong 1993, "Testing and Verifying Concurrent Objects"; Lowe 2017, "Testing for linearizability": a
    combination of completed calls and state is never searched twice.

    Args:
        calls: in any order.
        start: the initial state; hashable, and equal states must behave the same.
        step: the sequential object: (state, what) → (next state, response). Must not modify the state.

    Raises:
        Undecided: the search takes too long.
    """
    order = sorted(calls, key=lambda call: call.began)
    answered = sum(1 << number for number, call in enumerate(order) if call.ended < inf)
    if not answered:
        return True
    seen: set[tuple[int, State]] = {(0, start)}
    # The current path: (completed calls as bits, state, iterator over the possible next calls).
    path = [(0, start, _next(order, 0))]
    steps = 0
    while path:
        done, state, choices = path[-1]
        number = next(choices, None)
        if number is None:
            path.pop()
            continue
        if steps == STEPS_MAX:
            raise Undecided
        steps += 1
        call = order[number]
        after, answer = step(state, call.what)
        then_done = done | 1 << number
        if call.ended < inf:
            if answer != call.answer:
                continue
        elif after == state:
            # Without an effect, the call might as well never have happened.
            continue
        if (then_done, after) in seen:
            continue
        if then_done & answered == answered:
            return True
        seen.add((then_done, after))
        path.append((then_done, after, _next(order, then_done)))
    return False


def _next(order: list[Call], done: int) -> Iterator[int]:
    """The positions of the calls that may be linearized next: calls that began before any remaining call ended.

    `done` has a bit for each linearized call. The call that ended first comes first, because it is the most likely.
    """
    first = (~done & (done + 1)).bit_length() - 1
    still_open = [number for number in range(first, len(order)) if not done >> number & 1]
    first_end = min((order[number].ended for number in still_open), default=inf)
    begun = takewhile(lambda number: order[number].began <= first_end, still_open)
    return iter(sorted(begun, key=lambda number: order[number].ended))
