"""The model's dequeue: chooses ready jobs and leases them to a consumer."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from cqueue.core.handlers.dequeue import shares
from cqueue.core.types import constants
from cqueue.core.types.feature_level import V0_6
from cqueue.core.types.operations import Dequeue, Reach
from cqueue.simulation.model import output, own_values, rate_limits
from cqueue.simulation.model import state as fairness
from cqueue.simulation.model.jobs import (
    Record,
    content_bytes,
    fairness_key,
    has_step_errors,
    has_tags,
    show_job,
)
from cqueue.simulation.model.state import State


def dequeue(state: State, operation: Dequeue, _reach: Reach | None = None) -> Record:
    """Take jobs from the queues in order, or by weight; what one queue lacks is taken from the others."""
    jobs: list[Record] = []
    sizes: list[int] = []
    if operation.weights is None:
        hand_out(state, operation, operation.count, jobs, sizes)
        return {"jobs": jobs}
    weights = dict.fromkeys(operation.queues, 1) | dict(zip(operation.queues, operation.weights, strict=False))
    names = [name for name in weights if state.has_queue(name) and not state.settings(name)["paused"]]
    while names and len(jobs) < operation.count and sum(sizes) <= constants.DEQUEUE_PAYLOAD_BYTES_MAX:
        parts = shares([weights[name] for name in names], operation.count - len(jobs), state.last_token + 1)
        for name, count in zip(tuple(names), parts, strict=True):
            before = len(jobs)
            hand_out(state, replace(operation, queues=(name,)), before + count, jobs, sizes)
            if len(jobs) < before + count:
                names.remove(name)
    return {"jobs": jobs}


def hand_out(state: State, operation: Dequeue, count: int, jobs: list[Record], sizes: list[int]) -> None:
    """Lease the best jobs one by one, until there are `count` or the response is full.

    The leased jobs are appended to `jobs`, and their sizes to `sizes`, which also gets the first size that did not fit.
    """
    while len(jobs) < count and sum(sizes) <= constants.DEQUEUE_PAYLOAD_BYTES_MAX:
        job = best_job(state, operation)
        if job is None:
            break
        if own_values.has_expired(state, job):
            state.finish(job, "expire", "EXPIRED")
            continue
        sizes.append(content_bytes(job))
        if jobs and sum(sizes) > constants.DEQUEUE_PAYLOAD_BYTES_MAX:
            break
        expires_ms = own_values.expires_ms(state, job) if state.rules >= V0_6 else job["expires_ms"]
        lease(state, job, operation)
        jobs.append(show_job(job) | {"expires_ms": expires_ms})


def lease(state: State, job: Record, operation: Dequeue) -> None:
    """Lease a ready job to the consumer."""
    state.last_token += 1
    job["attempt"] += 1
    job.update(lease_token=state.last_token, consumer=operation.consumer, percent=None, note=None, progress_ms=0)
    job.update(due_ms=state.now_ms + (operation.lease_ms or own_values.value(state, job, "lease_ms")))
    job.update(started_ms=state.now_ms, started_index=state.index, was_taken=job["is_taken"], is_taken=True, newer_id=0)
    job.update(grace_ms=job["due_ms"] - state.now_ms, prolonged_ms=0)
    queue = state.queue(job["queue"])
    job["usual_attempts"] = queue["max_attempts"]
    fairness.serve(queue, fairness_key(job))
    state.change_status(job, "hand_out", "IN_PROGRESS")
    output.begin_lease(job)
    rate_limits.pay(state, job, 1, job["cost"])
    state.release_key(job)


def best_job(state: State, operation: Dequeue) -> Record | None:
    """The next job to lease, from the first queue that can hand out a job: by fairness, priority, then id."""
    for name in operation.queues:
        ready = [job for job in wanted_jobs(state, operation, name) if not rate_limits.reasons(state, job)]
        if ready and not state.settings(name)["paused"]:
            return min(ready, key=partial(fairness.rank, state.queue(name)))
    return None


def wanted_jobs(state: State, operation: Dequeue, queue: str) -> list[Record]:
    """The ready jobs of a queue that a dequeue asks for."""
    return [
        job
        for job in state.jobs_of(queue, "QUEUED")
        if (operation.types is None or job["type"] in operation.types)
        and has_tags(job, operation.tags)
        and (operation.knows_step_errors or not has_step_errors(job))
    ]
