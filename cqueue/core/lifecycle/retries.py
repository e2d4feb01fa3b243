"""Decides when a failed job is retried, and lets new work bring a retry forward.

Only a long wait of the default backoff gives way, because no program has chosen it. An early attempt does not count.
If it fails, the job waits for the rest of its backoff, and so dies no sooner.
"""

from __future__ import annotations

from cqueue.core.lifecycle import transitions
from cqueue.core.memory.job_memory import is_backing_off
from cqueue.core.state.state import State
from cqueue.core.types import constants
from cqueue.core.types.jobs import BACKOFF_DEFAULT, CHOSEN, SCHEDULED, Backoff, Job, delay_ms


def backoff_of(state: State, job: Job) -> Backoff:
    """The job's own backoff, or else that of its queue."""
    return (job.details and job.details.backoff) or state.queues[job.queue].settings.backoff


def plan_retry(state: State, job: Job, chosen_ms: int | None) -> int:
    """Set the `retry_ms` of a leased job that has failed, and return its wait. chosen_ms: its consumer's wish."""
    details, backoff = job.with_details(), backoff_of(state, job)
    if chosen_ms is not None:
        details.retry_ms = CHOSEN if chosen_ms and state.rules.new_work_ends_backoff else 0
        return chosen_ms
    wait_ms = delay_ms(backoff, job.id, job.counted_attempts)
    if job.started_ms < details.retry_ms:
        wait_ms = min(wait_ms, max(details.retry_ms - state.now_ms, 0))
    may_give_way = backoff == BACKOFF_DEFAULT and job.counted_attempts > constants.FIRM_RETRIES
    details.retry_ms = state.now_ms + wait_ms if may_give_way and state.rules.new_work_ends_backoff else 0
    return wait_ms


def gives_way(job: Job) -> bool:
    """Whether a job waits for a retry that new work may bring forward."""
    return job.status == SCHEDULED and is_backing_off(job) and job.with_details().retry_ms > 0


def bring_forward(state: State, job: Job) -> None:
    """Give a job an early attempt if its retry `gives_way`, because new work was dropped in favour of this job."""
    if gives_way(job) and job.counted_attempts:
        job = state.writable(job)
        job.with_details().uncounted_attempts += 1
        transitions.requeue(state, job, "become_due")
