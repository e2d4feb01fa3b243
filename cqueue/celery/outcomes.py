"""Follows a task through Celery's worker, to learn when it begins and how it ends.

A broker learns only of acknowledgements, which come before the task has run, or do not say how it has ended. So the
`Request` of each task gets a subclass whose methods also tell the task's `Delivery`.

    the task                                        its job
    succeeded, was ignored or revoked               CONCLUDED, with that state as its result
    is retried                                      fails the attempt; without an exception, it is released
    failed, or was rejected                         DEAD, with the traceback
    raised an error of its `throws`                 the same, or with `conclude_expected_errors`, CONCLUDED as FAILURE
    asked to be requeued                            released
    lost its process, and Celery requeues it        fails the attempt, so that a task cannot crash workers for ever
"""

import re
import traceback
from functools import cache
from typing import Any, Final

from billiard.einfo import ExceptionInfo
from celery import signals, states
from celery.exceptions import Ignore, Reject, Retry, TaskRevokedError, Terminated, TimeLimitExceeded, WorkerLostError
from celery.worker.state import task_ready
from kombu.asynchronous import get_event_loop

from cqueue import logs
from cqueue.celery.broker import LEASE
from cqueue.celery.deliveries import Delivery, started_tasks
from cqueue.celery.messages import HIDDEN, may_be_encrypted
from cqueue.patches import celery as patches
from cqueue.worker import outcomes
from cqueue.worker.outcomes import RELEASED, AttemptOutcome

log = logs.of(__package__)

BACKEND_DOWN_S: Final = 5
"""How long a lost task waits for the next try, if its failure could not be written to the result backend."""
_CHAINED: Final = re.compile(r"\n(?:During handling of the|The) above exception.*:\n\n")
_NEVER_EXPECTED: Final = (Reject, Terminated, TimeLimitExceeded, WorkerLostError)
_STATES: Final = {"task-succeeded": states.SUCCESS, "task-revoked": states.REVOKED}


def concluded(state: str) -> AttemptOutcome:
    """The outcome of a job whose task has this state in Celery."""
    return AttemptOutcome("conclude", {"result": {"state": state}})


def dead(error: str) -> AttemptOutcome:
    """The outcome of a job whose task is not tried again."""
    return outcomes.failed(error.rstrip(), retryable=False)


def _shown(request: Any, kind: type[BaseException], text: str) -> str:
    """The error to store for a task: its text, or only its class if the task may be encrypted."""
    return kind.__name__ if may_be_encrypted(request.content_type) else text


def _shown_in_event(request: Any, fields: dict[str, Any]) -> dict[str, Any]:
    """The fields of an event, without the values of a task that may be encrypted."""
    if not may_be_encrypted(request.content_type):
        return fields
    return fields | dict.fromkeys(fields.keys() & {"result", "exception", "traceback"}, HIDDEN)


@signals.worker_init.connect(weak=False)  # type: ignore[untyped-decorator]
def _share_before_fork(**_: Any) -> None:
    started_tasks()


@signals.task_prerun.connect(weak=False)  # type: ignore[untyped-decorator]
def _note_start(task: Any, **_: Any) -> None:
    if lease := (task.request.properties or {}).get(LEASE):
        started_tasks()[1].tokens[lease["slot"]] = lease["lease_token"]


@cache
def _watch_pool(pool: Any) -> None:
    """Check the leases of the tasks that wait inside the pool `prefork`, just before it writes tasks to its processes.

    Tasks wait there because billiard releases its semaphore once more for each process that exits.
    """

    def withdraw() -> None:
        for result in [*pool.outbound_buffer]:
            if hasattr(result, "request") and result.request._delivery.withdraw_if_uncertain():
                pool.outbound_buffer.remove(result)
                result.discard()
                task_ready(result.request)
                patches.release_slot(pool)

    if hasattr(pool, "outbound_buffer"):
        get_event_loop().on_tick.add(withdraw)


def _resume_chord(request: Any) -> None:
    if hasattr(request.task.backend, "resume_chord"):
        request.task.backend.resume_chord(patches.context_of(request))


@signals.task_received.connect(weak=False)  # type: ignore[untyped-decorator]
def _follow(request: Any, **_: Any) -> None:
    delivery = request.message.delivery_tag
    if not isinstance(delivery, Delivery):  # from another broker
        return
    patches.subclass_request(request, _followed)
    request._delivery, delivery.is_task = delivery, True
    if request.message.headers.get("eta"):
        patches.drop_eta(request)  # The job has waited on the node, whose clock counts, and where it can be changed.
    if hasattr(request.task, "flush_every"):  # celery-batches runs its calls itself, so a stop must not give them back.
        delivery.begin(may_repeat=True)
    if delivery.refusal is not None:
        try:
            delivery.end(_record_loss(request, delivery.refusal))
        except Exception:
            log.exception("lost_task_not_recorded", task_id=request.id, again_in_seconds=BACKEND_DOWN_S)
            delivery.end(AttemptOutcome("release", {"delay_seconds": BACKEND_DOWN_S}))


def _record_loss(request: Any, error: Exception) -> AttemptOutcome:
    """Do for a task that must not run what Celery does if only a process of its pool dies."""
    task = request.task
    if patches.stores_states(task.backend) and task.backend.get_state(request.id) == states.SUCCESS:
        _resume_chord(request)
        return concluded(states.SUCCESS)  # The worker has died between the task's end and its report.
    log.error("task_lost", task=request.name, task_id=request.id, why=str(error))
    try:
        raise error
    except type(error):
        info = ExceptionInfo()
        task.backend.mark_as_failure(
            request.id, error, request=patches.context_of(request), store_result=request.store_errors
        )
        arguments = {"args": request.args, "kwargs": request.kwargs, "traceback": info.tb, "einfo": info}
        signals.task_failure.send(sender=task, task_id=request.id, exception=error, **arguments)
        request.send_event("task-failed", exception=repr(error), traceback=info.traceback)
    return dead(f"{type(error).__name__}: {error}")


def _after_failure(request: Any, kind: type[BaseException], text: str) -> AttemptOutcome:
    """The outcome of a job whose task has raised an exception of this class."""
    if issubclass(kind, Ignore):
        return concluded(states.IGNORED)
    # Celery raises the others in place of the task, even if `throws` names a base class such as `Exception`.
    may_conclude = request._delivery.concludes_expected_errors and not issubclass(kind, _NEVER_EXPECTED)
    throws = request.task.throws
    if may_conclude and issubclass(kind, throws if isinstance(throws, type) else tuple(throws)):
        return concluded(states.FAILURE)
    return dead(text)


@cache
def _followed(base: Any) -> Any:
    class Request(base):  # type: ignore[misc]
        _delivery: Delivery
        _error: type[BaseException] = Reject
        _error_text = "the worker rejected this task"

        def execute_using_pool(self, pool: Any, **options: Any) -> Any:
            self._delivery.is_followed = True
            # A process of the pool begins without asking. The other pools call `on_accepted` before they begin.
            if not pool.uses_semaphore or self.revoked():
                return self._execute_here(pool, options)
            self._begin()
            result = super().execute_using_pool(pool, **options)
            if result is not None:
                result.request = self
                _watch_pool(patches.billiard_pool_of(pool))
            # A stopping pool may run a task that it has written to a process, without ever calling `on_accepted`.
            self._delivery.has_reached_pool = lambda: patches.is_written_to_process(result)
            return result

        def _execute_here(self, pool: Any, options: dict[str, Any]) -> Any:
            """The pools of this process call no method if an error escapes, such as one of the result backend."""
            try:
                result = super().execute_using_pool(pool, **options)
            except TaskRevokedError:
                raise
            except Exception as error:  # noqa: BLE001 - the pool `solo` has run the task
                self._end_with(error)
                return None
            if hasattr(result, "link_exception"):  # a greenlet
                result.link_exception(lambda greenlet: self._end_with(greenlet.exception))
            elif hasattr(result, "f"):  # the future of a thread
                result.f.add_done_callback(
                    lambda future: self._end_with(None if future.cancelled() else future.exception())
                )
            return result

        def _end_with(self, error: BaseException | None) -> None:
            if error is not None and not isinstance(error, TaskRevokedError):
                task_ready(self)
                self._delivery.end(dead(_shown(self, type(error), "".join(traceback.format_exception(error)))))

        def on_accepted(self, *arguments: Any) -> None:
            self._begin()
            self._delivery.has_reached_pool = lambda: True
            job = self._delivery.job  # A process that was not forked does not share the memory.
            started_tasks()[1].tokens[job.slot] = job.lease_token
            super().on_accepted(*arguments)

        def acknowledge(self) -> None:
            if not self._delivery.is_followed:  # At once, because a stopping worker drops its acknowledgements.
                self._delivery.end(outcomes.CONCLUDED)
            super().acknowledge()

        def _begin(self) -> None:
            if not self._delivery.begin(may_repeat=bool(self.task.acks_late)):
                task_ready(self)
                raise TaskRevokedError(self.id)  # with which Celery drops a task quietly

        def send_event(self, type: str, **fields: Any) -> None:  # noqa: A002 - Celery's name
            if type in _STATES:
                self._delivery.end(concluded(_STATES[type]))
            elif type == "task-cancelled":
                self._delivery.end(outcomes.failed("the worker cancelled this task", retry_in_seconds=0))
            super().send_event(type, **_shown_in_event(self, fields))

        def reject(self, requeue: bool = False) -> None:  # noqa: FBT001, FBT002 - Celery's signature
            if requeue and not self.acknowledged:
                is_asked = issubclass(self._error, Reject)
                ending = RELEASED if is_asked else outcomes.failed(self._error_text, retry_in_seconds=0)
                self._delivery.end(ending, is_requeued=is_asked)
            elif not self.acknowledged:
                self._delivery.end(dead(self._error_text))
            super().reject(requeue)

        def on_success(self, result: Any, **options: Any) -> Any:
            try:
                super().on_success(result, **options)
            except BaseException as error:
                text = getattr(result, "traceback", None) or traceback.format_exc()
                self._delivery.end(dead(_shown(self, getattr(result, "type", type(error)), text)))
                raise
            self._delivery.end(concluded(states.SUCCESS))

        def on_retry(self, info: Any) -> None:
            retry = info.exception if isinstance(info.exception, Retry) else info.exception.exc
            # The traceback ends with `Retry`, but failures are grouped by their last exception.
            error = _CHAINED.split(info.traceback)[:-1]
            if retry.exc is not None and not (error and type(retry.exc).__name__ in error[-1]):
                error = traceback.format_exception_only(retry.exc)
            text = _shown(self, Retry if retry.exc is None else type(retry.exc), "\n".join(error))
            self._delivery.retry(dead(text).fields["error"] if error else None)
            super().on_retry(info)

        def on_failure(self, info: Any, *arguments: Any, **options: Any) -> None:
            self._error, self._error_text = info.type, _shown(self, info.type, info.traceback)
            try:
                if issubclass(info.type, WorkerLostError):
                    _resume_chord(self)
                super().on_failure(info, *arguments, **options)
            finally:
                self._delivery.end(_after_failure(self, info.type, self._error_text))

        def on_timeout(self, soft: bool, timeout: float) -> None:  # noqa: FBT001 - Celery's signature
            if not soft:
                self._error, self._error_text = TimeoutError, f"TimeLimitExceeded: {timeout} seconds"
            try:
                super().on_timeout(soft, timeout)
            finally:
                if not soft:
                    self._delivery.end(dead(self._error_text))

    return Request
