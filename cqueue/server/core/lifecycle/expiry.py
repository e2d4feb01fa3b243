"""When waiting jobs expire: at their own deadline, or because they have waited too long for their first consumer.

`State.expiries` has the deadlines. The queue decides how long the wait may be: it begins when the job is QUEUED, and
stands still while the queue is paused.
"""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from msgspec.structs import replace

from cqueue.server.core.lifecycle.given_up import with_given_up_by
from cqueue.server.core.memory.job_memory import TIME_BYTES
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.grouping import grouped
from cqueue.server.core.structures.timers import TimerWheel
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import FINISHED, IN_PROGRESS, QUEUED, SCHEDULED, WAITING, Details, Job


def set_deadline(state: State, job: Job, expires_in_ms: int, expires_ms: int) -> None:
    """Set a job's own expiry duration and deadline (see `jobs.Details`), and update its timer and memory count."""
    details, waits = job.with_details(), job.status in WAITING
    if waits and details.expires_ms:
        state.expiries.discard(details.expires_ms, job.id)
    state.book(job, -1)
    with left(state, job) if bool(details.expires_in_ms) != bool(expires_in_ms) else nullcontext():
        details.expires_in_ms, details.expires_ms = expires_in_ms, expires_ms
    state.book(job)
    if waits and expires_ms:
        state.expiries.add(expires_ms, [job.id])


def expire_in(state: State, job: Job, expires_in_ms: int) -> None:
    """Let a job expire `expires_in_ms` from now, if that is positive. A dead letter gets no deadline for now."""
    counts = expires_in_ms > 0 and not job.is_dead_letter
    set_deadline(state, job, expires_in_ms, state.now_ms + expires_in_ms if counts else 0)


def ends_ms(queue: Queue, ready_ms: int) -> int:
    """When a job that is ready since `ready_ms` expires; 0 if the queue has no expiry, or a pause stops the clock."""
    if not queue.settings.expires_in_ms:
        return 0
    at_ms = ready_ms + queue.settings.expires_in_ms
    for begin_ms, end_ms in queue.pauses:
        if begin_ms < at_ms and not end_ms:
            return 0
        if begin_ms < at_ms:
            at_ms += max(end_ms - max(begin_ms, ready_ms), 0)
    return at_ms


def expires_ms(state: State, job: Job) -> int:
    """When a waiting job expires, by its own deadline or its queue's expiry; 0 if never, or not known yet."""
    if job.details is not None and job.details.expires_ms:
        return job.details.expires_ms
    if not state.rules.jobs_follow_queue_settings or job.status not in {QUEUED, SCHEDULED}:
        return 0
    queue = state.queues[job.queue]
    return ends_ms(queue, job.due_ms or job.ready_ms) if queue.expiry_applies_to(job) else 0


def has_expired(state: State, queue: Queue, job: Job) -> bool:
    """Whether a ready job is past its expiry. It can still be QUEUED, as each log entry handles only so many timers."""
    if job.details is not None and job.details.has_expired(state.now_ms):
        return True
    may_have = queue.has_overdue(state.now_ms) and queue.expiry_applies_to(job)
    return may_have and ends_ms(queue, job.ready_ms) <= state.now_ms


def as_answer(state: State, job: Job) -> Job:
    """The job as shown to clients: if unfinished, a copy with the expiry time and `max_attempts` of its queue."""
    if job.details is not None and job.details.origin is not None:
        job = with_given_up_by(state, job)
    if job.status in FINISHED:
        return job
    details, expires_at_ms = job.details, expires_ms(state, job)
    if expires_at_ms != (details.expires_ms if details else 0):
        details = replace(details or Details(), expires_ms=expires_at_ms)
    return replace(job, attempts_allowed=state.queues[job.queue].settings.max_attempts, details=details)


def with_expiry_of_queue(queue: Queue, job: Job) -> Job:
    """The newly leased job as sent to its consumer: with its queue's expiry time, after which it must not be begun."""
    expires_at_ms = ends_ms(queue, job.ready_ms) if queue.expiry_applies_to(job) else 0
    return replace(job, details=replace(job.details or Details(), expires_ms=expires_at_ms)) if expires_at_ms else job


def enter(state: State, queue: Queue, ready_ms: int, jobs: list[Job]) -> None:
    """Start the queue's expiry timer for jobs that became ready. Call this only if `queue.first_waits` is not None."""
    ids = [job.id for job in jobs if queue.expiry_applies_to(job)]
    if queue.first_waits is not None and ids:
        queue.first_waits.add(ready_ms, ids)
        _count(queue, len(ids))
        expires_at_ms = ends_ms(queue, ready_ms)
        if expires_at_ms and not 0 < queue.expiry_due_ms <= expires_at_ms:
            plan(state, queue)


def leave(state: State, queue: Queue, jobs: list[Job]) -> None:
    """Stop the queue's expiry timer for jobs that are no longer ready. Call this only if `queue.first_waits` is set."""
    waited = [job for job in jobs if queue.expiry_applies_to(job)]
    if queue.first_waits is not None and waited:
        for job in waited:
            queue.first_waits.discard(job.ready_ms, job.id)
        _count(queue, -len(waited))
        if queue.expiry_due_ms:
            plan(state, queue)


def _count(queue: Queue, jobs: int) -> None:
    queue.first_waiting += jobs
    queue.account.grow(jobs * TIME_BYTES)


@contextmanager
def left(state: State, job: Job) -> Iterator[None]:
    """Take a ready job off its queue's expiry timer during a change that may decide whether that expiry applies."""
    queue = state.queues[job.queue]
    is_ready = job.status == QUEUED and queue.first_waits is not None
    if is_ready:
        leave(state, queue, [job])
    yield
    if is_ready:
        enter(state, queue, job.ready_ms, [job])


def plan(state: State, queue: Queue) -> None:
    """Schedule when the next job of a queue expires."""
    first_ms = None if queue.first_waits is None else queue.first_waits.next_ms()
    due_ms = 0 if first_ms is None else ends_ms(queue, first_ms)
    if due_ms != queue.expiry_due_ms:
        queue.expiry_due_ms = state.queue_expiries.move(queue.name, queue.expiry_due_ms, due_ms)


def follow_pauses(state: State, queue: Queue) -> None:
    """Record the start or end of a pause, if `paused` has changed, and drop pauses that affect no waiting job."""
    pauses = queue.pauses
    was_paused = bool(pauses) and not pauses[-1][1]
    if queue.settings.paused and not was_paused:
        pauses = [*pauses, (state.now_ms, 0)]
    elif was_paused and not queue.settings.paused:
        pauses = [*pauses[:-1], (pauses[-1][0], state.now_ms)]
    # A leased job may come back with the wait that it had before.
    may_return = queue.counts[IN_PROGRESS] and state.rules.unbegun_jobs_use_nothing
    oldest_ms = 0 if may_return else queue.ready_times.first or state.now_ms
    queue.pauses = pauses = [pause for pause in pauses if not 0 < pause[1] <= oldest_ms]
    if len(pauses) > constants.PAUSES_MAX:
        pauses[:2] = [(pauses[0][0], pauses[1][1])]


def start_over(queue: Queue) -> None:
    """Empty the queue's index of jobs that wait for their first consumer, or remove it if the queue has no expiry."""
    _count(queue, -queue.first_waiting)
    queue.first_waits = TimerWheel() if queue.settings.expires_in_ms else None


def enter_all(state: State, queue: Queue, jobs: list[Job]) -> None:
    """Start the queue's expiry timer for ready jobs, each from the time at which it became ready."""
    for ready_ms, alike in grouped([job.ready_ms for job in jobs], jobs):
        enter(state, queue, ready_ms, alike)


def build(state: State, queue: Queue) -> None:
    """Rebuild the index of the jobs that wait for their first consumer, if the queue has an expiry."""
    if queue.settings.expires_in_ms:
        start_over(queue)
        enter_all(state, queue, state.jobs.some(list(queue.ready.ids())))
