"""Gives a leased job the options that its consumer's code declares for its type, such as those of a task.

A producer in another language does not know these options. The job's own value wins, then a value that is set for its
queue, and then the consumer's value, which becomes the job's own.
"""

from msgspec.structs import replace

from cqueue.server.core.lifecycle import eviction
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import Cleanup, Job, Options


def take_defaults(state: State, job: Job, defaults: Options) -> None:
    """Store the attempts, the backoff and the clean-up in `defaults`, as far as the job and its queue have none.

    The clean-up's memory is reserved even if none is free, because the job is about to run.
    """
    if not state.rules.jobs_take_defaults or job.is_dead_letter or _has_run_earlier(state, job):
        return
    details, settings = job.with_details(), state.queues[job.queue].settings
    if defaults.max_attempts and not job.max_attempts and not settings.is_set("max_attempts"):
        job.max_attempts = max(defaults.max_attempts, job.counted_attempts)  # earlier leases may have been lost
    if not settings.is_set("backoff"):
        details.backoff = details.backoff or defaults.backoff
    if defaults.on_failure and details.cleanup is None:
        state.book(job, -1)
        kind = state.type_name(defaults.on_failure)
        details.cleanup = Cleanup(kind, max_attempts=defaults.cleanup_max_attempts, backoff=defaults.cleanup_backoff)
        state.book(job)
        eviction.evict_to_fit(state, 0)


def with_chosen_attempts(state: State, job: Job) -> Job:
    """A newly leased job as sent to its consumer. If its queue has chosen the default attempts, they show as its own.

    The consumer could not tell that number from an unset one, and would miss that an attempt is the last.
    """
    settings = state.queues[job.queue].settings
    if job.max_attempts or "max_attempts" not in settings.set_to_default:
        return job
    return replace(job, max_attempts=settings.max_attempts)


def _has_run_earlier(state: State, job: Job) -> bool:
    """Whether a job was leased before jobs took defaults. It keeps the options with which it has begun."""
    details, since = job.with_details(), state.defaults_index
    leased_at = [job.started_index, *(change.index for change in details.changes if change.event == "hand_out")]
    return min(leased_at) < since or (job.created_index < since and details.changes_forgotten > 0)
