"""The one definition of a failing job, and of a job's run time. `lifecycle.tries` writes what these functions read.

An unfinished job is *failing* if its last try has failed, and the job has made no progress since. A *try* is an
attempt, or a call of a step that will be retried. *Progress* is a newly completed step, a new wait, or going on without
the failed step. A job that waits for the retry of a step is failing, whatever its other branches have done. A redriven
job starts afresh.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from cqueue.server.core.memory.job_memory import errors_of, is_error
from cqueue.server.core.types.jobs import (
    CONCLUDED,
    DEAD,
    FINISHED,
    IN_PROGRESS,
    WAITING,
    Change,
    Details,
    Job,
    OpenStep,
    Step,
    Tries,
)
from cqueue.server.core.types.step_errors import read_step_error
from cqueue.text.error_lines import id_of_line, last_line

_NO_TRIES: Final = Tries()


class FailedTry(NamedTuple):
    """A failed try of a job.

    error: the text of its error; "" if the lease was lost, or the consumer sent no text.
    step: the name of its step; "" for an attempt.
    is_poll: whether the consumer has chosen the delay of the retry.
    by_status: how its group is found; see `error_lines.id_of_line`.
    """

    error: str
    at_ms: int
    step: str
    is_poll: bool
    by_status: bool

    def group(self, kind: str) -> tuple[str, str]:
        """The id of its group of failures for a job of the type `kind`, and the line that names its error."""
        line = self.error if self.step else last_line(self.error)
        return id_of_line(kind, line, by_status=self.by_status), line


def has_died(job: Job) -> bool:
    """Whether a job is DEAD, or waits as a dead letter."""
    if job.status == DEAD:
        return True
    return job.is_dead_letter and job.status in WAITING


def is_failing(job: Job) -> bool:
    """Whether a job is failing. A job that has died is not."""
    if job.details is None or job.status in FINISHED or has_died(job):
        return False
    tries = tries_of(job)
    if not tries.is_failing:
        return False
    if tries.step:
        return tries.step in (job.details.steps or ())  # a rewind forgets the error
    last = _last_error(job.details)
    return last is not None and last.status not in FINISHED  # a dead letter that runs has not failed in its new queue


def failure_of(job: Job) -> FailedTry | None:
    """The try with whose error a job is failing, or has died. None for all other jobs."""
    if has_died(job):
        return last_failed_attempt(job)
    if not is_failing(job):
        return None
    name = tries_of(job).step
    return failed_step(job, name) if name else last_failed_attempt(job)


def failed_step(job: Job, name: str) -> FailedTry:
    """The last try of a step whose error the job has stored."""
    step = (job.with_details().steps or {})[name]
    error = read_step_error(step.value)
    return FailedTry(error.line, step.at_ms, name, error.is_poll, by_status=True)


def last_failed_attempt(job: Job) -> FailedTry | None:
    """The newest error in a job's history, even if the job has recovered since."""
    details = job.details
    last = None if details is None else _last_error(details)
    if details is None or last is None:
        return None
    by_status = details.tries is not None and details.tries.by_status
    return FailedTry(last.error or "", last.at_ms, "", job.is_polling, by_status)


def running_steps(job: Job) -> list[OpenStep]:
    """The steps that the consumer of a leased job has reported as running."""
    if job.status != IN_PROGRESS:
        return []
    of_lease = [step for step in tries_of(job).open_steps if step.lease_token == job.lease_token]
    return [step for step in of_lease if step.run_ms is None]


def failed_steps(job: Job) -> list[OpenStep]:
    """The steps whose errors have ended the last attempt of a failing or dead job, or else those that it was in."""
    steps = tries_of(job).open_steps
    if not steps:
        return []
    if not has_died(job) and not is_failing(job):
        return []
    last = _last_error(job.with_details())
    if last is None:
        return []
    of_attempt = [step for step in steps if step.lease_token == last.lease_token]
    failed = [step for step in of_attempt if step.run_ms is not None]
    return failed or of_attempt


def total_run_ms(job: Job) -> int:
    """The sum of the runs of a job that have ended."""
    tries = tries_of(job)
    lacks_last_run = job.status == CONCLUDED and tries.lease_token != job.lease_token
    return tries.run_ms + (job.finished_ms - job.started_ms if lacks_last_run else 0)


def tries_of(job: Job) -> Tries:
    """The record of a job's tries. For a job that last ran before feature level 13, its history gives an estimate."""
    details = job.details
    if details is None:
        return _NO_TRIES
    tries = details.tries
    if tries is None:
        return _with_failures(_runs_in_history(details), job, details) if details.changes else _NO_TRIES
    step = (details.steps or {}).get(tries.step)
    # The handler has caught the last error of the failing step, or an operator has sent the step's result.
    is_settled = step is not None and step.kind != "retry"
    return recovered(tries) if is_settled else tries


def recovered(tries: Tries) -> Tries:
    """The record of a job that is no longer failing. `since_ms` stays, because another branch may still retry."""
    return replace(tries, is_failing=False, failures=0, step="")


def _last_error(details: Details) -> Change | None:
    return next(filter(is_error, reversed(details.changes)), None)


# -- jobs without a record -------------------------------------------------------------------------


def _runs_in_history(details: Details) -> Tries:
    run_ms = lease_token = 0
    start = None
    for change in details.changes:
        if change.event == "hand_out":
            start = change
        elif start is not None and change.status != IN_PROGRESS:
            run_ms += change.at_ms - start.at_ms
            lease_token = start.lease_token
            start = None
    return Tries(run_ms, lease_token, is_partial=details.changes_forgotten > 0 and details.changes[-1].lease_token > 0)


def _with_failures(tries: Tries, job: Job, details: Details) -> Tries:
    errors = errors_of(details)
    steps = details.steps or {}
    progress_ms = max([step.at_ms for step in steps.values() if _is_progress(step)], default=0)
    retried_ms, name = max(
        [(step.at_ms, name) for name, step in steps.items() if step.kind == "retry"], default=(0, "")
    )
    failed_ms = errors[-1].at_ms if errors else 0
    if name and retried_ms >= max(progress_ms, failed_ms):
        failures = max(read_step_error(steps[name].value).tries, 1)
        return replace(tries, has_failed=True, is_failing=True, failures=failures, since_ms=retried_ms, step=name)
    if not errors:
        return tries
    last = errors[-1]
    failures = max(last.attempt - details.uncounted_attempts, 0)
    has_progress = details.waits_for or progress_ms > last.at_ms
    has_recovered = not failures or has_progress or last.status in FINISHED
    if has_recovered and not has_died(job):
        return replace(tries, has_failed=True)
    if job.attempt < last.attempt and not has_died(job):  # a move or a debounce has renewed the attempts
        failures = 0
    first = next((each for each in reversed(errors) if each.attempt <= details.uncounted_attempts + 1), errors[0])
    return replace(tries, has_failed=True, is_failing=True, failures=failures, since_ms=first.at_ms)


def _is_progress(step: Step) -> bool:
    """An answer that came before its wait is no progress."""
    is_early_answer = step.is_answer and not step.was_awaited
    return not step.is_error and not is_early_answer
