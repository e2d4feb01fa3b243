"""Decides which jobs run alone, so that one bad item does not use up the attempts of all other jobs of its batch.

Any worker may get the retry of a job. So the job's stored error has to say that its whole batch has failed.

A job's last retry runs alone if its batch has raised, timed out or lost its lease. A first attempt never runs alone,
and neither `Retry`, `Throttled` nor a returned exception splits a batch.
"""

from typing import Final

from cqueue.text.error_lines import shortened
from cqueue.worker import outcomes
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.engine.lease_keeper import TIMED_OUT
from cqueue.worker.outcomes import ERROR_CHARS_MAX, AttemptOutcome

WHOLE_BATCH: Final = "Raised for the whole batch\n"
"""Begins the error of a job whose batch function has raised. Workers recognize it, so it must never be reworded."""


def of_whole_batch(failure: AttemptOutcome) -> AttemptOutcome:
    """Mark a job's failure as one that the job shares with its batch."""
    fields = dict(failure.fields)
    error = shortened(fields.pop("error", ""), ERROR_CHARS_MAX - len(WHOLE_BATCH))
    return outcomes.failed(WHOLE_BATCH + error, **fields)


def is_last_retry(attempt: Attempt) -> bool:
    """Whether a job has failed before, and has no attempt after this one. Only such a job may run alone."""
    return _failed_attempts(attempt) >= 1 and not attempt.run.has_attempts_left


def runs_alone(attempt: Attempt) -> bool:
    """Whether this is the last retry of a job whose batch has raised, timed out, or lost its worker."""
    if not is_last_retry(attempt):
        return False
    since_redrive = attempt.job.errors[-_failed_attempts(attempt) :]
    return any(_is_of_whole_batch(each.error) for each in since_redrive)


def _failed_attempts(attempt: Attempt) -> int:
    return attempt.job.attempt - attempt.job.uncounted_attempts - 1


def _is_of_whole_batch(error: str | None) -> bool:
    """An expired lease has no error text. The killed worker has hidden whether the batch would have raised."""
    return error is None or error.startswith((WHOLE_BATCH, TIMED_OUT))
