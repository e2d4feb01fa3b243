"""The model's dequeue: chooses ready jobs and leases them to a consumer."""

from __future__ import annotations

import math
from functools import partial

from cqueue.server.core.handlers.dequeue import shares
from cqueue.server.core.structures.waiting_lines import LimitId, Selector
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_6, V0_8, V1_4
from cqueue.server.core.types.operations import Dequeue, Reach
from tools.simulation.model import given_up, margin, output, own_values, rate_limits, retries, steps, turns
from tools.simulation.model import state as fairness
from tools.simulation.model.jobs import (
    Record,
    content_bytes,
    fairness_key,
    has_step_errors,
    has_tags,
    shared_limit,
)
from tools.simulation.model.state import State


def dequeue(state: State, operation: Dequeue, _reach: Reach | None = None) -> Record:
    """Take jobs from the queues in order, or by weight; what one queue lacks is taken from the others."""
    turns.advance(state)
    operation = margin.with_fewer_jobs(state, operation)
    answer = Answer(state, operation)
    weights = dict.fromkeys(operation.queues, 1) | dict(zip(operation.queues, operation.weights or (), strict=False))
    names = [name for name in weights if state.has_queue(name) and state.delivers(name)]
    batch_max = operation.count
    called = [(each["who"], each["limit"], each["weight"]) for each in state.waiters if each["ends_ms"]]
    if operation.count:
        answer.claim_second_turn()
    if standing := answer.standing_by():
        names = [name for name in names if standing["full_queue"] not in {"", name}]
    if operation.by_priority:
        answer.take_by_priority(names, weights)
    elif operation.weights is None:
        answer.take_in_order(names)
    elif state.rules >= V0_8 and operation.count:
        answer.use_second_turn()
        names = [name for name in names if answer.has_room() and answer.can_deliver(name)]
        if any(shared_limit(job) for name in names for job in state.jobs_of(name, "QUEUED", "IN_PROGRESS")):
            batch_max = 1
    while names and answer.has_room():
        left = min(operation.count - len(answer.jobs), batch_max)
        parts = shares([weights[name] for name in names], left, state.last_token + 1)
        names = [name for name, count in zip(names, parts, strict=True) if answer.take(name, count)]
    for turn in sorted(each for each in called if each[0] == answer.selector and answer.has_room()):
        if (waiter := turns.find(state, *turn)) and waiter["ends_ms"]:
            answer.give_up(waiter)
    return {"jobs": answer.jobs}


class Answer:
    """The jobs of one dequeue. sizes: their sizes, and the first size that did not fit."""

    def __init__(self, state: State, operation: Dequeue) -> None:
        self.state, self.operation, self.selector = state, operation, Selector.of(operation)
        self.jobs: list[Record] = []
        self.sizes: list[int] = []
        self.had_turns: list[LimitId] = []
        self.passed_over: set[LimitId] = set()

    def has_room(self) -> bool:
        """Whether the dequeue could take another job."""
        return len(self.jobs) < self.operation.count and sum(self.sizes) <= constants.DEQUEUE_PAYLOAD_BYTES_MAX

    def queues_for(self, waiter: Record) -> list[str]:
        """The open queues with a job for which this dequeue needs the waiter's turn."""
        state, turn = self.state, (waiter["limit"], waiter["weight"])
        return [
            name
            for name in self.selector.queues
            if any(turn in turns.limits_of(job) for job in wanted_jobs(state, self.operation, name))
            and state.delivers(name)
            and (waiter["limit"][1] or is_limited(state.queue(name)))
        ]

    def full_queue(self, waiter: Record) -> str:
        """The first of `queues_for` a turn at a key or a shared limit, if the own limits of all are in the way."""
        state, names = self.state, self.queues_for(waiter) if waiter["limit"][1] else []
        for name in names:
            line = turns.line_of(state, (name, ""))
            has_turn = not line or any(each["who"] == self.selector and each["ends_ms"] for each in line)
            if has_turn and not rate_limits.queue_reasons(state, state.queue(name)):
                return ""
        return min(names, default="")

    def claim_second_turn(self) -> None:
        """Put the consumer back in the line where it has missed a turn, if it could use that turn now."""
        state, missed = self.state, self.state.missed.get(self.selector)
        if missed and self.queues_for(missed) and not self.full_queue(missed):
            del state.missed[self.selector]
            late_ms = state.now_ms - missed["missed_ms"] + constants.PERMIT_MS
            until_ms = state.now_ms + min(2 * late_ms, constants.STAND_BY_MS_MAX)
            waiter = turns.join(state, self.selector, missed["limit"], missed["weight"])
            waiter.update(back_ms=state.now_ms, stands_until_ms=until_ms, full_queue=missed["full_queue"])
            state.waiters.sort(key=lambda each: each is not waiter or each["ends_ms"] > 0)
            if (own := turns.find(state, self.selector, (missed["full_queue"], ""), 1)) and own["ends_ms"]:
                own.update(called_ms=state.now_ms, ends_ms=until_ms + constants.PERMIT_MS)
            turns.advance(state, missed["limit"])

    def use_second_turn(self) -> None:
        """Take the job for which the consumer has a second turn now, whatever the weights of its queues."""
        second = [each for each in self.state.waiters if each["who"] == self.selector and each["back_ms"]]
        for name in [name for each in second if each["ends_ms"] for name in self.queues_for(each)][:1]:
            self.take(name, 1)

    def standing_by(self) -> Record | None:
        """The place in line for which this consumer takes no other job."""
        own = [each for each in self.state.waiters if each["who"] == self.selector]
        return next((each for each in own if turns.stands_by(self.state, each) and self.queues_for(each)), None)

    def give_up(self, waiter: Record) -> None:
        """End an unused turn, unless it is kept for a job that waits for two limits."""
        standing, full_queue = self.standing_by(), self.full_queue(waiter)
        if (standing and waiter["limit"] == (standing["full_queue"], "")) or (waiter["back_ms"] and full_queue):
            return
        if full_queue:
            turns.miss(self.state, waiter, full_queue)
        turns.leave(self.state, waiter)

    def visible(self, name: str, closed: set[str] | None = None) -> list[Record]:
        """The jobs of a queue that the dequeue may take, or wait in line for."""
        state, wanted = self.state, wanted_jobs(self.state, self.operation, name, closed)
        if state.rules < V0_8:
            return [job for job in wanted if not rate_limits.reasons(state, job)]
        is_closed = wanted and rate_limits.queue_reasons(state, state.queue(name))
        return [job for job in wanted if not is_closed and not turns.is_hidden(state, job)]

    def can_deliver(self, name: str) -> bool:
        """Whether a queue has a job for which the dequeue does not wait in line. If not, the dequeue is turned away."""
        for job in self.visible(name):
            if not any(turns.waits(self.state, self.selector, *each) for each in turns.limits_of(job)):
                return True
        self.leave_queue(name, [], wants_more=True)
        return False

    def may_take(self, limit: LimitId, weight: int) -> bool:
        """Whether it is the turn of this dequeue at a limit."""
        return self.state.rules < V0_8 or turns.may_take(
            self.state, self.selector, limit, weight, had_turn=limit in self.had_turns, passed_over=self.passed_over
        )

    def take_in_order(self, names: list[str]) -> None:
        """Lease what each queue has, one queue after another. Empties `names`."""
        while names:
            self.take(names.pop(0), self.operation.count - len(self.jobs))

    def take_by_priority(self, names: list[str], weights: dict[str, int]) -> None:
        """Lease each job from a queue whose next job has the best priority. Removes exhausted queues from `names`."""
        while names and self.has_room():
            tied = [name for name in names if self.next_priority(name) == min(map(self.next_priority, names))]
            parts = shares([weights[name] for name in tied], 1, self.state.last_token + 1)
            name = tied[parts.index(1) if self.operation.weights else 0]
            if not self.take(name, 1):
                names.remove(name)

    def next_priority(self, name: str) -> float:
        """The priority of the job that a queue would deliver next; infinite without such a job."""
        ready = [job for job in wanted_jobs(self.state, self.operation, name) if not turns.is_hidden(self.state, job)]
        return min(ready, key=partial(fairness.rank, self.state.queue(name)))["priority"] if ready else math.inf

    def take(self, name: str, count: int) -> bool:
        """Lease the best jobs of a queue one by one: by fairness, priority, then id. Returns whether it had `count`."""
        if not count or not self.has_room():
            return not count
        state, before = self.state, len(self.jobs)
        skipped: list[tuple[LimitId, int]] = []
        is_interrupted = False
        closed = margin.closed_types(state, name)  # The gates are read once for each leased job.
        while len(self.jobs) < before + count and self.has_room() and not is_interrupted:
            ready = [job for job in self.visible(name, closed) if turns.limits_of(job)[-1] not in skipped]
            if not ready or not self.may_take((name, ""), 1):
                break
            job = min(ready, key=partial(fairness.rank, state.queue(name)))
            limit = turns.limits_of(job)[-1]
            was_in_line = turns.find(state, self.selector, *limit)
            if own_values.has_expired(state, job):
                state.finish(job, "expire", "EXPIRED")
            elif wait_ms := retries.suspect_wait_ms(state, self.operation, job):
                state.change_status(job, "delay", "SCHEDULED")
                job["due_ms"] = state.now_ms + wait_ms
            elif self.may_take(*limit):
                self.add(job)
                closed = margin.closed_types(state, name)
                continue
            else:
                skipped.append(limit)
                if was_in_line or not turns.find(state, self.selector, *limit):
                    continue
            state.set_aside += 1
            is_interrupted = state.set_aside >= state.due_max and state.rules >= V1_4
        has_all = len(self.jobs) == before + count
        if state.rules >= V0_8:
            self.leave_queue(
                name, self.jobs[before:], wants_more=not has_all and self.has_room() and not is_interrupted
            )
        return has_all

    def add(self, job: Record) -> None:
        """Lease a job if it fits into the response, and use up the turns at its limits."""
        state = self.state
        self.sizes.append(content_bytes(job))
        if self.jobs and not self.has_room():
            return
        expires_ms = own_values.expires_ms(state, job) if state.rules >= V0_6 else job["expires_ms"]
        lease(state, job, self.operation)
        self.jobs.append(given_up.show(state, job) | {"expires_ms": expires_ms})
        for limit, weight in turns.limits_of(job):
            if waiter := turns.find(state, self.selector, limit, weight):
                turns.leave(state, waiter)
                self.had_turns.append(limit)

    def leave_queue(self, name: str, taken: list[Record], *, wants_more: bool) -> None:
        """Put the consumers that a queue has turned away in line behind the `taken` jobs, and record this consumer."""
        state, queue = self.state, self.state.queue(name)
        others = [each for each in queue["turned_away"] if each != self.selector]
        wants_more = wants_more and not any(limit in self.passed_over for limit in self.had_turns)
        goes_on = wants_more and any(not queue_name for queue_name, _ in self.had_turns)
        for other in others + [self.selector] * goes_on if taken else ():
            wanted = wanted_jobs(state, other.as_dequeue(), name)
            if not wanted:
                turns.forget(queue, other)
            if is_limited(queue) and not all(turns.is_hidden(state, job) for job in wanted):
                turns.join(state, other, (name, ""), 1)
            for limit in [limit for job in taken for limit in turns.limits_of(job)[1:]]:
                if any(limit in turns.limits_of(job) for job in wanted):
                    turns.join(state, other, *limit)
        if not wants_more:
            turns.forget(queue, self.selector)
        elif wanted_jobs(state, self.operation, name) and self.selector not in queue["turned_away"]:
            queue["turned_away"] = [*queue["turned_away"], self.selector][: constants.TURNED_AWAY_MAX]


def is_limited(queue: Record) -> bool:
    """Whether the queue as a whole has a limit."""
    return bool(queue["max_in_progress"] or queue["rate_milli"] or queue["cost_milli"])


def lease(state: State, job: Record, operation: Dequeue) -> None:
    """Lease a ready job to the consumer."""
    state.last_token += 1
    job["attempt"] += 1
    job.update(lease_token=state.last_token, consumer=operation.consumer, percent=None, note=None, progress_ms=0)
    job.update(due_ms=state.now_ms + (operation.lease_ms or own_values.value(state, job, "lease_ms")))
    job.update(started_ms=state.now_ms, started_index=state.index, was_taken=job["is_taken"], is_taken=True, newer_id=0)
    job.update(grace_ms=job["due_ms"] - state.now_ms, prolonged_ms=0, overrun=0)
    queue = state.queue(job["queue"])
    job["usual_attempts"] = queue["max_attempts"]
    ready_keys = [fairness_key(each) for each in state.jobs_of(job["queue"], "QUEUED") if each is not job]
    fairness.serve(queue, fairness_key(job), has_more=fairness_key(job) in ready_keys)
    state.change_status(job, "hand_out", "IN_PROGRESS")
    output.begin_lease(job)
    steps.begin_lease(job)
    rate_limits.pay(state, job, 1, job["cost"])
    state.release_key(job)


def wanted_jobs(state: State, operation: Dequeue, queue: str, closed: set[str] | None = None) -> list[Record]:
    """The ready jobs of a queue that a dequeue asks for, unless a full cluster holds them back."""
    closed = margin.closed_types(state, queue) if closed is None else closed
    return [
        job
        for job in state.jobs_of(queue, "QUEUED")
        if (operation.types is None or job["type"] in operation.types)
        and job["type"] not in closed
        and has_tags(job, operation.tags)
        and (operation.knows_step_errors or not has_step_errors(job))
    ]
