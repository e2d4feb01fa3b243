"""Runs the Django task of a job: the handler of `manage.py cqueue_worker`.

By default, a task that raises has failed for good, because Django has no retries. The task is retried only if it raises
`cqueue.Retry`, or if its job was enqueued with the option `max_attempts`.
"""

import threading
import time
from collections.abc import Sequence
from copy import copy
from datetime import UTC, datetime
from typing import Any, Final

from django.db import connections
from django.utils import timezone

from cqueue import logs
from cqueue.client.models import Change, Job
from cqueue.django import contexts, tasks
from cqueue.django.backend import Backend
from cqueue.django.tasks import base, signals
from cqueue.worker.context import Context, run_of
from cqueue.worker.engine.own_code import add_package_of
from cqueue.worker.outcomes import Cancelled, Dead, GivenBack, Parked, Retry, Suspended, as_fault, summary_of
from cqueue.worker.plan import Entry

log = logs.of(__name__)

UNKNOWN_S_MAX: Final = 3_600
"""How long workers give back a task that is missing in their code, before its job becomes DEAD."""
GIVEN_BACK_S_MIN: Final = 1.0
GIVEN_BACK_S_MAX: Final = 300.0
"""The longest delay of an unknown task that is given back. Its delay is 1/60 of the time since the first give-back."""
GIVEN_BACK_PER_S_MAX: Final = 20
"""Unknown tasks are delayed so that at most this many per second and process come back, and do not hold up others."""
_UNKNOWN: Final = "there is no such task in the code of this worker"
"""The log line of a job whose task a worker does not know. Its time shows since when workers give the job back."""


class TaskRunner:
    """Runs the tasks of a backend, as a handler of `Worker`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._given_back_s = 0.0
        self._running: dict[int, tuple[Any, Context]] = {}
        """The `TaskResult` and the context of each running job, by the id of the job."""
        contexts.pass_to_threads()

    def entry(self, max_attempts: int | None = None) -> Entry:
        """The handler, for `Worker._register`.

        max_attempts: the value of `--max-attempts`. Without it, jobs keep their queue's number instead of getting 25.
        """
        return Entry(
            self,
            is_async=False,
            timeout_s=None,
            max_attempts=max_attempts or 0,
            may_retry=self.may_retry,
            on_timeout=self.timed_out,
        )

    def may_retry(self, job: Job) -> bool:
        """Whether the task was enqueued with `max_attempts`, and so is retried after an exception or a timeout."""
        return isinstance(job.payload, dict) and bool(job.payload.get(tasks.RETRY))

    def timed_out(self, job: Job, error: str) -> None:
        """Send `task_finished` for a task whose last attempt has exceeded its time limit, though it may still run.

        The signal is sent in a new thread, because its receivers may block.
        """
        result, context = self._running.pop(job.id, (None, None))
        if context is not None and run_of(context).gets_no_retry:
            threading.Thread(target=self._send_failed, args=(copy(result), error), name="cqueue-timed-out").start()

    def _send_failed(self, result: Any, error: str) -> None:
        errors = [*result.errors, tasks.task_error(error)]
        tasks.update(result, errors=errors, finished_at=timezone.now(), status=base.TaskResultStatus.FAILED)
        try:
            raise TimeoutError(error)  # noqa: TRY301 - see below
        except TimeoutError:  # Django logs the exception that is being handled
            signals.task_finished.send_robust(type(self._backend), task_result=result)
        finally:
            connections.close_all()

    def __call__(self, job: Job, context: Context) -> Any:
        """Run the task of a job, and return its result."""
        contexts.current.set(context)
        run = run_of(context)
        try:
            result = tasks.result_of(job, self._attempts(job), self._backend)
        except tasks.UnknownTask as error:
            raise self._not_here(job, context, str(error)) from None
        except tasks.NoTask as error:
            raise Dead(str(error)) from None
        add_package_of(result.task.func)
        args = [base.TaskContext(task_result=result), *result.args] if result.task.takes_context else result.args
        signals.task_started.send_robust(type(self._backend), task_result=result)
        self._running[job.id] = result, context
        if not self.may_retry(job):
            run.forbid_retries()
        try:
            try:
                value = base.normalize_json(result.task.call(*args, **result.kwargs))
            finally:
                run.end_steps()
        except BaseException as error:
            is_stopped = run.is_cut_short or (isinstance(error, Cancelled) and context.reason is not None)
            if is_stopped or isinstance(error, Suspended | GivenBack):
                raise
            for_bug = run.parked_for_bug(error)
            if isinstance(for_bug, Parked):
                raise for_bug from None
            failure = _Dead(tasks.error_text(error)) if for_bug else self._failure_of(error, job)
            if isinstance(failure, Retry) and run.has_attempts_left:
                fields = {"id": job.id, "type": job.type, "attempt": job.attempt}
                log.warning("job_failed", **fields, error=summary_of(error), exc_info=error)
            else:
                result.errors.append(tasks.task_error(str(failure)))
                self._finish(job, result, context, status=base.TaskResultStatus.FAILED)
            raise failure from None
        else:
            self._finish(job, result, context, status=base.TaskResultStatus.SUCCESSFUL, _return_value=value)
            return value
        finally:
            if run.firm_reason != "timed_out":
                self._running.pop(job.id, None)

    def _finish(self, job: Job, result: Any, context: Context, **fields: Any) -> None:
        """Set these fields of the result and send `task_finished`, unless the job was cancelled, lost or timed out."""
        run = run_of(context)
        may_be_half_done = run.has_seen_doubt or run.is_cut_short
        is_reported = run.firm_reason in {None, "stopping"} and not may_be_half_done
        if is_reported and self._running.pop(job.id, None) is not None:
            tasks.update(result, finished_at=timezone.now(), **fields)
            signals.task_finished.send_robust(type(self._backend), task_result=result)

    def _attempts(self, job: Job) -> Sequence[Change]:
        if job.attempt > 1 or job.errors:
            return tasks.attempts_of(self._backend.client.history(job))
        return [Change("hand_out", "IN_PROGRESS", datetime.now(UTC), 0, consumer=job.consumer)]

    def _not_here(self, job: Job, context: Context, why: str) -> GivenBack | Dead:
        """Return the exception for a task that this worker's code lacks: `GivenBack`, or after an hour `Dead`.

        During a deployment, a worker with newer code may follow within minutes.
        """
        began = job.errors[-1].at if job.errors else job.created_at
        lines = self._backend.client.log(job).lines
        since = next((line.at for line in lines if line.text == _UNKNOWN and line.at >= began), None)
        waited_s = 0.0
        if since is None:
            context.log(_UNKNOWN)
            log.warning("task_unknown", id=job.id, type=job.type, error=why)
        else:
            waited_s = (datetime.now(UTC) - since).total_seconds()
            if waited_s >= UNKNOWN_S_MAX:
                return Dead(f"{why} (gave up after waiting {UNKNOWN_S_MAX / 3600:g} h for a worker that has this task)")
        now_s = time.monotonic()
        self._given_back_s = max(self._given_back_s + 1 / GIVEN_BACK_PER_S_MAX, now_s)
        in_seconds = max(waited_s / 60, GIVEN_BACK_S_MIN, self._given_back_s - now_s)
        return GivenBack(min(in_seconds, GIVEN_BACK_S_MAX))

    def _failure_of(self, error: BaseException, job: Job) -> Retry | Dead:
        """Turn a task's exception into the `Retry` or `Dead` to raise, whose text becomes the job's stored error."""
        text = tasks.error_text(error)
        if isinstance(error, Retry):
            return _Retry(text, in_seconds=error.in_seconds)
        if isinstance(error, Dead):
            return _Dead(text)
        return as_fault(_Retry(text) if self.may_retry(job) else _Dead(text))


class _Retry(Retry):
    is_logged = True


class _Dead(Dead):
    is_logged = True
