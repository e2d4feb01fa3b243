"""Removes from a result the steps that its client does not need, before it is encoded. The state stays as it is."""

from msgspec.structs import replace

from cqueue.server.core.types.jobs import CONCLUDED, FINISHED, Job
from cqueue.server.core.types.queries import GetJob, WantedSteps
from cqueue.server.core.types.results import Found, Result, Settled
from cqueue.server.replica.requests import Request


def trimmed(result: Result, request: Request) -> Result:
    """The part of a result that the client of this request needs."""
    if request.omits_job and type(result) is Settled:
        return replace(result, job=None)
    if type(result) is not Found:
        return result
    query = getattr(request.body, "query", request.body)
    if type(query) is GetJob and query.steps is not None:
        return Found(_with_wanted_steps(result.job, query.steps))
    return result


def _with_wanted_steps(job: Job, wanted: WantedSteps) -> Job:
    """A copy of the job with the wanted message, and with the errors of its steps, from which its `tries` follow."""
    if job.details is None or not job.details.steps or _needs_all_steps(job, wanted):
        return job
    message_id = wanted.message_id or None
    steps = {}
    for name, step in job.details.steps.items():
        is_wanted = step.is_error or step.message_id == message_id
        if is_wanted:
            steps[name] = step
    return replace(job, details=replace(job.details, steps=steps))


def _needs_all_steps(job: Job, wanted: WantedSteps) -> bool:
    cleanup = job.details and job.details.cleanup
    has_cleanup = bool(cleanup and cleanup.job_id)
    if job.status == CONCLUDED and not has_cleanup:
        return False
    has_failed = job.status in FINISHED or job.is_dead_letter
    return wanted.all_if == "no-result" or (wanted.all_if == "failed" and has_failed)
