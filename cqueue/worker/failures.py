"""Reports failed attempts to the log, and those that a person should see to Sentry.

cqueue never imports Sentry. It uses the module only if the program has imported it and called `sentry_sdk.init`.
"""

import logging
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import cache
from importlib import import_module
from typing import Any, Final

from cqueue import logs
from cqueue.client.models import Job
from cqueue.worker.job_logs import running_job
from cqueue.worker.outcomes import Dead, Retry, summary_of, traceback_of
from cqueue.worker.step_errors import printing

LOGGER: Final = "cqueue.worker.executors"
"""The name of the logger that writes `job_failed`. The logging settings of users' programs may refer to it."""
log = logs.of(LOGGER)

_LOGGERS_OF_FAILURES: Final = (LOGGER, "django.tasks", "django_tasks")
"""The loggers that Sentry must ignore: Sentry 2 would turn their errors into a second event for the same failure."""
NO_SCOPE: Final = nullcontext()
_shown_s: Final[deque[float]] = deque(maxlen=10)
"""When a terminal got the last failures. It gets no more than these in a second; `job_lines` sums the others up."""


def _prepare_failure(record: logging.LogRecord) -> bool:
    """A logging filter: words a failure for people, and leaves only the program's frames in its traceback."""
    if getattr(record, "event", None) != "job_failed":
        return True
    if logs.is_terminal() and logs.configured() and len(logging.root.handlers) == 1:
        if len(_shown_s) == _shown_s.maxlen and time.monotonic() < _shown_s[0] + 1:
            return False
        _shown_s.append(time.monotonic())
    record.sentence = "{type} #{id} failed in attempt {attempt}: {error}".format_map(vars(record)["fields"])
    if record.exc_info and record.exc_info[1] is not None:
        with suppress(Exception):  # see `outcomes.raised`
            record.exc_text = logs.printable(traceback_of(record.exc_info[1]))
    return True


logging.getLogger(LOGGER).addFilter(_prepare_failure)


class AttemptFailed(Exception):
    """The exception that is sent to Sentry for a failure that had no exception, such as an exceeded time limit."""


def report_job(job: Job, text: str, error: BaseException | None = None, *, is_last: bool) -> None:
    """Log a job's failure with the error `text`: as a warning, or with `is_last`, as an error and to Sentry."""
    if is_last and (sentry := _sentry()):
        # A framework that has logged an exception itself raises another one, to tell the worker what to store.
        original = error.__context__ if error is not None and _is_logged(error) else error
        with printing(), NO_SCOPE if running_job.get(None) is job else _own_scope(sentry, job):
            if original is None:  # Without a stack, Sentry would group the failures of all tasks by their text.
                sentry.capture_exception(
                    AttemptFailed(text), tags=_tags_of(job), fingerprint=["{{ default }}", job.type]
                )
            else:
                sentry.capture_exception(original, tags=_tags_of(job))
    if _is_logged(error):
        return
    # An exception that a handler raises on purpose needs no traceback.
    is_meant = error is None or (isinstance(error, Retry | Dead) and error.__cause__ is None)
    log.log(
        logging.ERROR if is_last else logging.WARNING,
        "job_failed",
        id=job.id,
        type=job.type,
        attempt=job.attempt,
        error=text if error is None or is_meant else summary_of(error),
        exc_info=False if error is None or is_meant else error,
    )


def report_parked(job: Job, reason: str) -> None:
    """Log that a job is parked, unless it was parked for the same reason before."""
    if job.parked is None or job.parked.reason != reason:
        log.warning("job_parked", id=job.id, type=job.type, reason=reason)


def _is_logged(error: BaseException | None) -> bool:
    return isinstance(error, Retry | Dead) and error.is_logged


def scope_of(job: Job) -> AbstractContextManager[Any]:
    """Name the job in log records, and return a Sentry scope, which keeps a handler's data from other jobs."""
    running_job.set(job)
    sentry = _sentry() if "sentry_sdk" in sys.modules else None
    return NO_SCOPE if sentry is None else _own_scope(sentry, job)


@contextmanager
def _own_scope(sentry: Any, job: Job) -> Iterator[None]:
    with sentry.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_new_propagation_context()
        for name, value in _tags_of(job).items():
            scope.set_tag(name, value)
        yield


def _tags_of(job: Job) -> dict[str, str]:
    return {"job_id": str(job.id), "job_type": job.type, "job_queue": job.queue}


def flush() -> None:
    """Send the events that Sentry still has. A forked process does not run the exit function that would do this."""
    if sentry := _sentry():
        sentry.flush()


def _sentry() -> Any:
    """The module `sentry_sdk` if the program has set it up, in version 2 or later; otherwise None."""
    sentry = sys.modules.get("sentry_sdk")
    if not hasattr(sentry, "is_initialized") or not sentry.is_initialized():  # type: ignore[union-attr]
        return None
    _ignore_loggers()
    return sentry


@cache
def _ignore_loggers() -> None:
    module = import_module("sentry_sdk.integrations.logging")
    ignore = getattr(module, "ignore_logger_for_events", module.ignore_logger)  # the name in version 3
    for name in _LOGGERS_OF_FAILURES:
        ignore(name)
