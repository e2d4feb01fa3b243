"""Converts between cqueue's jobs and Django's tasks, results and errors, and has the decorator `job_options`.

The type of a job is the path of its task, such as `shop.tasks.charge`. Its payload has `args`, `kwargs` and `retry`.
All three are optional, so schedules and programs in other languages can enqueue tasks, too.
"""

import re
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import datetime
from typing import Any, Final, Unpack, cast

import msgspec
from django.conf import settings
from django.utils import timezone
from django.utils.module_loading import import_string

from cqueue.client.extras import check_version
from cqueue.client.job_fields import RunOptions
from cqueue.client.models import Change, History, Job
from cqueue.client.requests.request import without_none
from cqueue.worker.outcomes import with_cause

try:
    from django.tasks import base, checks, exceptions, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.backends.dummy import DummyBackend
except ModuleNotFoundError:  # before Django 6.0
    check_version("django-tasks", "the backend for Django's tasks")
    try:
        from django_tasks import base, checks, exceptions, signals, task_backends
        from django_tasks.backends.base import BaseTaskBackend
        from django_tasks.backends.dummy import DummyBackend
    except ModuleNotFoundError as missing:
        raise ModuleNotFoundError(
            "cqueue.django needs Django 6.0 or newer, or else the package django-tasks"
        ) from missing

__all__ = ["BaseTaskBackend", "DummyBackend", "base", "checks", "exceptions", "signals", "task_backends"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Task(base.Task):  # type: ignore[misc] # Django has no types of its own
    """A Django task that also carries cqueue's options for its jobs, such as `max_attempts`."""

    job_options: RunOptions = field(default_factory=RunOptions, compare=False)


def job_options[T](**options: Unpack[RunOptions]) -> Callable[[T], T]:
    """Add options to a task, as a decorator above `@task`, or for a single enqueue.

        @job_options(max_attempts=5)
        @task
        def charge(order_id: int) -> None: ...

        job_options(unique_key=f"report-{user.id}")(report).enqueue(user.id)

    With `max_attempts`, a task that raises is run again. Other backends, such as those for tests, ignore the options.

    Raises:
        TypeError: an option is unknown, or this is not a task.
    """
    unknown = options.keys() - RunOptions.__optional_keys__
    if unknown:
        raise TypeError(f"there is no option {min(unknown)}")

    given = cast("RunOptions", without_none(options))

    def add(task: T) -> T:
        if not isinstance(task, base.Task):
            raise TypeError("@job_options was applied to something that is not a task: write it above @task")
        if type(task) is base.Task:
            # It was defined for another backend, and may still be enqueued on this one.
            task = Task(**{each.name: getattr(task, each.name) for each in fields(task)})
        return replace(task, job_options={**task.job_options, **given}) if isinstance(task, Task) else task

    return add


# -- results ---------------------------------------------------------------------------------------

RESULT_TAG: Final = "result"
"""The job tag that holds the id of a `TaskResult` which was returned before its job existed."""
RETRY: Final = "retry"
"""Field of a payload: whether the task is run again after an exception."""
ENQUEUED_AT: Final = "enqueued_at"
"""The field of a payload that has the `enqueued_at` which `enqueue` returned, by the clock of the enqueuing program."""
PRIORITY_DEFAULT: Final = 500
PRIORITY_STEP: Final = 5
"""One step of Django's priority in cqueue's: Django's -100 to 100 become 1000 to 0, and 0 becomes the default, 500."""

_STATUSES: Final = {
    "SCHEDULED": base.TaskResultStatus.READY,
    "BLOCKED": base.TaskResultStatus.READY,
    "QUEUED": base.TaskResultStatus.READY,
    "IN_PROGRESS": base.TaskResultStatus.RUNNING,
    "CONCLUDED": base.TaskResultStatus.SUCCESSFUL,
    "DEAD": base.TaskResultStatus.FAILED,
    "CANCELLED": base.TaskResultStatus.FAILED,
    "EXPIRED": base.TaskResultStatus.FAILED,
}
_CLASS_PATH: Final = re.compile(r"\n\[([^\]\s]+)\]\Z")
"""The last line of an error, which has the exception's class. A traceback alone does not name its module reliably."""
_CLASS_PATH_DEFAULT: Final = "builtins.Exception"
"""The exception class shown for an attempt that failed without an exception, for example by a lost lease."""
FAILED: Final = base.TaskResultStatus.FAILED


class NoTask(LookupError):
    """Raised if a job does not describe a Django task, or if no job belongs to the id of a result."""


class UnknownTask(NoTask):
    """Raised if a job's type is not the import path of a task in this code. Another release may have the task."""


def new_result(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], backend: str) -> Any:
    """Create the `TaskResult`, with the status READY and no id, for a task that has no job yet.

    Raises:
        TypeError: an argument is not JSON.
    """
    return base.TaskResult(
        task=task,
        id="",
        status=base.TaskResultStatus.READY,
        enqueued_at=None,
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=args,
        kwargs=kwargs,
        backend=backend,
        errors=[],
        worker_ids=[],
    )


def now() -> datetime:
    """The current time, rounded down to whole milliseconds like the times of jobs."""
    at: datetime = timezone.now()
    return at.replace(microsecond=at.microsecond // 1_000 * 1_000)


def update(result: Any, **fields: Any) -> None:
    """Set fields of a `TaskResult`, although it is a frozen dataclass."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def result_of(job: Job, attempts: Sequence[Change], backend: Any) -> Any:
    """Build Django's `TaskResult` from a job.

    attempts: the events in which workers got the job, as `attempts_of` returns them.
    backend: the `cqueue.django.Backend` that the result belongs to.

    Raises:
        NoTask: the job does not describe a task of this project.
    """
    payload = {} if job.payload is None else job.payload
    if not isinstance(payload, dict):
        raise NoTask(f"the payload of job {job.id} is not a JSON object with args and kwargs")
    result = new_result(_task_of(job, backend), payload.get("args", []), payload.get("kwargs", {}), backend.alias)
    update(
        result,
        id=job.tags.get(RESULT_TAG, str(job.id)),
        status=_STATUSES[job.status],
        enqueued_at=_enqueued_at(job, payload, attempts),
        started_at=_local(attempts[0].at) if attempts else None,
        last_attempted_at=_local(attempts[-1].at) if attempts else None,
        finished_at=None if job.finished_at is None else _local(job.finished_at),
        errors=[task_error(failed.error or f"{failed.event}\n") for failed in job.errors],
        worker_ids=[attempt.consumer or "" for attempt in attempts],
        _return_value=job.result,
    )
    return result


def _enqueued_at(job: Job, payload: Mapping[str, Any], attempts: Sequence[Change]) -> datetime:
    """When a task was enqueued, but no later than its start: the enqueuing program's clock may be ahead of the node."""
    text = payload.get(ENQUEUED_AT)
    if text is None:
        return _local(job.created_at)
    at = msgspec.convert(text, datetime)
    if timezone.is_naive(at):
        at = timezone.make_aware(at)
    next_at = attempts[0].at if attempts else job.finished_at
    return _local(at if next_at is None else min(at, next_at))


def attempts_of(history: History) -> list[Change]:
    """The events of a job's history in which a worker got the job, except where the worker then released the job."""
    attempts: list[Change] = []
    for change in history.changes:
        if change.event == "hand_out":
            attempts.append(change)
        elif change.event in {"release", "release_later"} and attempts:
            attempts.pop()
    return attempts


def _task_of(job: Job, backend: Any) -> Any:
    try:
        task = import_string(job.type)
    except ImportError as error:
        raise UnknownTask(f"there is no task {job.type}: {error}") from error
    if not isinstance(task, base.Task):
        raise UnknownTask(f"{job.type} is not a task")
    queue = job.queue.removeprefix(backend.job_queue(""))
    return task.using(
        backend=backend.alias,
        # An operator can give a job any priority, and move it to a queue that Django does not know.
        priority=(PRIORITY_DEFAULT - job.priority) // PRIORITY_STEP,
        queue_name=queue if not backend.queues or queue in backend.queues else None,
        run_after=None if job.run_at is None else _local(job.run_at),
    )


def error_text(error: BaseException) -> str:
    """The error text to store for an exception: its traceback from the task's frame on, and a line with its class."""
    at = error.__traceback__
    while at is not None and at.tb_next is not None and at.tb_frame.f_code.co_filename in _CALLERS:
        at = at.tb_next
    kind = type(error)
    text = with_cause("".join(traceback.format_exception(kind, error, at)), error)
    return f"{text}[{kind.__module__}.{kind.__qualname__}]"


def task_error(text: str) -> Any:
    """Build Django's `TaskError`, with the exception's class and traceback, from the error text that a job stores."""
    path = _CLASS_PATH.search(text)
    return base.TaskError(
        exception_class_path=_CLASS_PATH_DEFAULT if path is None else path[1],
        traceback=text if path is None else text[: path.start() + 1],
    )


def _local(at: datetime) -> datetime:
    """A time as Django has it: without a time zone where `USE_TZ` is off."""
    return at if settings.USE_TZ else timezone.make_naive(at)


_CALLERS: Final = frozenset((__file__.replace("tasks.py", "runner.py"), base.__file__))
"""The modules that call the functions of tasks."""
