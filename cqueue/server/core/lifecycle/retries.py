"""Decides when a failed job is retried, and lets new work bring a retry forward.

Only a long wait of the default backoff gives way, because no program has chosen it. An early attempt does not count.
If it fails, the job waits for the rest of its backoff, and so dies no sooner.

After a job's first `FIRM_RETRIES` retries, new work has these effects:

- An occurrence that is skipped because of `overlap` gives an early attempt to the schedule's job, and to its newest
  `EARLY_CHILDREN_MAX` children. Other children, and dependencies, keep their backoff.
- A duplicate of a unique key without a window, and a message with a new `message_id`, give the job an early attempt.
- A debounce gives the job the delay of the new call, and all its attempts.
- If such a job, or a new job with a unique key, waits for its order key, the first job of that key gets the attempt.
"""

from itertools import chain, islice

from cqueue.server.core.lifecycle import transitions
from cqueue.server.core.memory.job_memory import is_backing_off
from cqueue.server.core.state.children import groups_of
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import BACKOFF_DEFAULT, BLOCKED, CHOSEN, SCHEDULED, Backoff, Job, delay_ms


def backoff_of(state: State, job: Job) -> Backoff:
    """The job's own backoff, or else that of its queue."""
    return (job.details and job.details.backoff) or state.queues[job.queue].settings.backoff


def plan_retry(state: State, job: Job, chosen_ms: int | None, failures: int) -> int:
    """Set the `retry_ms` of a leased job that has failed, and return its wait.

    chosen_ms: its consumer's wish. failures: see `FailedAttempt`.
    """
    details, backoff = job.with_details(), backoff_of(state, job)
    if chosen_ms is not None:
        details.retry_ms = CHOSEN if chosen_ms and state.rules.new_work_ends_backoff else 0
        return chosen_ms
    number = max(job.counted_attempts, failures)
    wait_ms = delay_ms(backoff, job.id, number)
    if job.started_ms < details.retry_ms:
        wait_ms = min(wait_ms, max(details.retry_ms - state.now_ms, 0))
    may_give_way = backoff == BACKOFF_DEFAULT and number > constants.FIRM_RETRIES
    details.retry_ms = state.now_ms + wait_ms if may_give_way and state.rules.new_work_ends_backoff else 0
    return wait_ms


def gives_way(job: Job) -> bool:
    """Whether a job waits for a retry that new work may bring forward."""
    return job.status == SCHEDULED and is_backing_off(job) and job.with_details().retry_ms > 0


def bring_forward(state: State, job: Job) -> None:
    """Give an early attempt to a job that stands for new work, or to the job that has its order key."""
    is_on_waitlist = bool(job.order_key) and job.status == BLOCKED
    first = state.jobs.get(state.order_keys.first(job)) if is_on_waitlist else job
    if first is None or first.queue != job.queue:
        return
    if not gives_way(first) or not first.counted_attempts:
        return
    due_ms = max(first.started_ms + constants.EARLY_GAP_MS, state.now_ms)
    if due_ms >= first.due_ms:
        return
    first = state.writable(first)
    first.with_details().uncounted_attempts += 1
    if due_ms == state.now_ms:
        transitions.requeue(state, first, "become_due")
    else:
        transitions.drop_timer(state, first)
        transitions.add_delay(state, first, due_ms)


def bring_forward_with_children(state: State, job: Job) -> None:
    """As `bring_forward`, and the same for the children of the job."""
    ranges = sorted(chain(*groups_of(job).values()), reverse=True)
    newest = chain.from_iterable(range(last, first - 1, -1) for first, last in ranges)
    ids = [job.id, *islice(newest, constants.EARLY_CHILDREN_MAX)]
    for found in filter(None, map(state.jobs.get, ids)):
        bring_forward(state, found)
