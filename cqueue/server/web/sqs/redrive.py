"""SQS actions on dead-letter queues: list their source queues, and run tasks that move their messages back.

The process that starts a task runs it. Its progress is a label of the dead-letter queue, so that every node can show
it. If the process ends, the task stops, and is shown as failed after a minute without progress.
"""

import secrets
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, Literal

import gevent
import msgspec
from msgspec import UNSET, Struct, UnsetType, field
from msgspec.structs import replace

from cqueue.errors import CqueueError, Refused
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import WAITING, Job
from cqueue.server.core.types.operations import Changes, Update
from cqueue.server.core.types.queries import ListJobs
from cqueue.server.core.types.results import Done, QueueState, Settled
from cqueue.server.core.types.results import Page as Jobs
from cqueue.server.web.auth.principal import PRINCIPAL, principal_of
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.schemas import job as job_queries
from cqueue.server.web.schemas import outcomes, parameters
from cqueue.server.web.schemas.fields import now_ms
from cqueue.server.web.schemas.queues import SQS_LABEL
from cqueue.server.web.sqs import errors
from cqueue.server.web.sqs.call import Call, Parameters, Result
from cqueue.server.web.sqs.errors import SqsError
from cqueue.server.web.sqs.queue_attributes import arn_of, name_in_arn, redrive_of
from cqueue.server.web.sqs.queues import Page, every_queue, page_of, start_of

RATE_MAX: Final = 500
"""Highest number of messages per second that a client can ask for."""
SILENT_S_MAX: Final = 60
"""A task without progress for longer than this has failed."""
TASKS_MAX: Final = 10
"""The highest `MaxResults` of ListMessageMoveTasks. The result has only the latest task anyway."""
RETRY_S: Final = 1.0
"""Pause after an error."""

_UNAVAILABLE: Final = 503
_TASK: Final = SQS_LABEL + "MoveTask"
_CANCELLED: Final = SQS_LABEL + "MoveTaskCancelled"
"""The queue label with the id of a task to cancel. It is separate, as only the task writes its progress label."""
_WAITING: Final = tuple(sorted(WAITING))


class _ListSources(Page):
    queue_url: str = ""


class _Sources(Result):
    queue_urls: list[str] = field(default_factory=list, name="queueUrls")
    next_token: str | UnsetType = UNSET


class StartTask(Parameters):
    """The parameters of StartMessageMoveTask. Without `destination_arn`, each message returns to its original queue."""

    source_arn: str = ""
    destination_arn: str = ""
    max_number_of_messages_per_second: int | None = None


class _ListTasks(Parameters):
    source_arn: str = ""
    max_results: int | None = None


class _CancelTask(Parameters):
    task_handle: str = ""


class _StartedTask(Result):
    task_handle: str


class _CancelledTask(Result):
    approximate_number_of_messages_moved: int


class ShownTask(Result):
    """A move task in a response. `task_handle` is set only while it runs. `started_timestamp` is in milliseconds."""

    status: str
    source_arn: str
    approximate_number_of_messages_moved: int
    started_timestamp: int
    approximate_number_of_messages_to_move: int
    destination_arn: str | UnsetType = UNSET
    max_number_of_messages_per_second: int | UnsetType = UNSET
    task_handle: str | UnsetType = UNSET
    failure_reason: str | UnsetType = UNSET


class Tasks(Result):
    """The last task of a queue, if there was one."""

    results: list[ShownTask] = field(default_factory=list)


class _Task(Struct, frozen=True):
    """The state of a move task, stored as JSON in a label of the dead-letter queue.

    An empty `destination` returns each message to its original queue. `rate` is in messages per second; 0 is no limit.
    """

    id: str
    destination: str
    rate: int
    to_move: int
    started_ms: int
    progress_ms: int
    moved: int = 0
    status: Literal["RUNNING", "COMPLETED", "CANCELLED", "FAILED"] = "RUNNING"
    reason: str = ""


_decode_task: Final = msgspec.json.Decoder(_Task).decode


def list_sources(call: Call, given: _ListSources) -> _Sources:
    """List the queues whose dead letters go to a queue."""
    name = call.queue(given.queue_url).name
    names, token = page_of(given, _sources_of(call, name, start_of(given)))
    return _Sources([call.service.urls.of(call.environ, source) for source in names], token)


def _sources_of(call: Call, name: str, after: str = "") -> Iterator[str]:
    states = every_queue(call, after)
    return (state.queue for state in states if redrive_of(state.queue, state.settings)[0] == name)


def start_task(call: Call, given: StartTask) -> _StartedTask:
    """Begin to move the messages of a dead-letter queue."""
    source = _state(call, given.source_arn, "SourceArn")
    rate = given.max_number_of_messages_per_second
    errors.check_range("MaxNumberOfMessagesPerSecond", rate, 1, RATE_MAX)
    destination = _state(call, given.destination_arn, "DestinationArn").queue if given.destination_arn else ""
    if next(_sources_of(call, source.queue), None) is None:
        raise errors.invalid_request("Source queue must be configured as a Dead Letter Queue.")
    last = _task_of(source)
    if last is not None and _status_of(last) == "RUNNING":
        raise errors.invalid_request(
            "There is already a task running. Only one active task is allowed for a source queue arn at a given time."
        )
    to_move, started_ms = sum(source.counts.get(status, 0) for status in WAITING), now_ms()
    task = _Task(
        id=secrets.token_hex(8),
        destination=destination,
        rate=rate or 0,
        to_move=to_move,
        started_ms=started_ms,
        progress_ms=started_ms,
    )
    # Not the environment of the request, which ends with the response.
    mover = _Mover(Call(call.service, {PRINCIPAL: principal_of(call.environ)}, call.answer), source.queue, task)
    mover.save()
    gevent.spawn(mover.run)
    return _StartedTask(_handle_of(source.queue, task))


def list_tasks(call: Call, given: _ListTasks) -> Tasks:
    """Show the last task of a dead-letter queue."""
    errors.check_range("MaxResults", given.max_results, 1, TASKS_MAX)
    source = _state(call, given.source_arn, "SourceArn")
    task = _task_of(source)
    if task is None:
        return Tasks()
    status = _status_of(task)
    is_running = status == "RUNNING"
    if is_running and source.settings.labels.get(_CANCELLED) == task.id:
        status = "CANCELLING"
    destination = arn_of(call.environ, task.destination) if task.destination else UNSET
    handle = _handle_of(source.queue, task) if is_running else UNSET
    shown = ShownTask(
        status=status,
        source_arn=arn_of(call.environ, source.queue),
        approximate_number_of_messages_moved=task.moved,
        started_timestamp=task.started_ms,
        approximate_number_of_messages_to_move=task.to_move,
        destination_arn=destination,
        max_number_of_messages_per_second=task.rate or UNSET,
        task_handle=handle,
        failure_reason=task.reason or UNSET,
    )
    return Tasks([shown])


def cancel_task(call: Call, given: _CancelTask) -> _CancelledTask:
    """Ask a task to stop. Messages that it has moved stay where they are."""
    if not given.task_handle:
        raise errors.missing("TaskHandle")
    try:
        task_id, _, name = (parameters.cursor(given.task_handle) or "").partition(" ")
    except Refused:
        name = ""
    if not name:
        raise errors.invalid_request("Value for parameter TaskHandle is invalid.")
    source = _state(call, arn_of(call.environ, name), "SourceArn")
    task = _task_of(source)
    if task is None or task.id != task_id or _status_of(task) != "RUNNING":
        raise SqsError("ResourceNotFoundException", "Task does not exist.")
    call.change_queue(name, labels={_CANCELLED: task.id})
    return _CancelledTask(task.moved)


def _state(call: Call, arn: str, parameter: str) -> QueueState:
    if not arn:
        raise errors.missing(parameter)
    name = name_in_arn(arn)
    if name is None:
        raise errors.invalid(parameter, arn, "Must be the ARN of a queue.")
    try:
        return call.state(call.name(name))
    except Problem as error:
        if error.code != "queue_not_found":
            raise
        what = f"The resource that you specified for the {parameter} parameter doesn't exist."
        raise SqsError("ResourceNotFoundException", what) from None


def _task_of(source: QueueState) -> _Task | None:
    label = source.settings.labels.get(_TASK)
    return None if label is None else _decode_task(label)


def _status_of(task: _Task) -> str:
    is_silent = task.status == "RUNNING" and now_ms() - task.progress_ms > SILENT_S_MAX * 1000
    return "FAILED" if is_silent else task.status


def _handle_of(queue: str, task: _Task) -> str:
    return parameters.cursor_of(f"{task.id} {queue}") or ""


class _Mover:
    """Runs a task that moves messages out of the dead-letter queue `source`, with the permissions of `call`."""

    def __init__(self, call: Call, source: str, task: _Task) -> None:
        self._call = call
        self._source = source
        self._task = task

    def save(self, **changes: Any) -> None:
        task = replace(self._task, **changes, progress_ms=now_ms())
        self._call.change_queue(self._source, labels={_TASK: msgspec.json.encode(task).decode()})
        self._task = task

    def run(self) -> None:
        """Move the messages that are in the queue at the start, page by page. Errors that may pass are retried."""
        after, newest = 0, 0
        while self._task.status == "RUNNING":
            begun_s = time.monotonic()
            try:
                self._call.service.access.check_unchanged(principal_of(self._call.environ))
                if self._has_ended():
                    return
                query = ListJobs(after, newest, self._task.rate or constants.PAGE_JOBS_MAX, self._source, _WAITING)
                page: Jobs = self._call.query(job_queries.decode_page, query)
                moved = self._task.moved + sum(self._move(name, ids) for name, ids in self._by_target(page.jobs))
                if self._has_ended():
                    return
                self.save(moved=moved, status="RUNNING" if page.next else "COMPLETED")
                after, newest = page.next or 0, newest or page.newest
            except (Problem, CqueueError) as error:
                if errors.of(error).status != _UNAVAILABLE or _status_of(self._task) == "FAILED":
                    self._fail(errors.of(error).code)
                    return
                gevent.sleep(RETRY_S)
            if self._task.rate:
                gevent.sleep(max(0.0, begun_s + 1 - time.monotonic()))

    def _has_ended(self) -> bool:
        """Whether the task must stop: it was cancelled, another task has replaced it, or its queue was deleted."""
        try:
            source = self._call.state(self._source)
        except Problem as error:
            if error.code == "queue_not_found":
                return True
            raise
        if source.settings.labels.get(_CANCELLED) == self._task.id:
            self.save(status="CANCELLED")
            return True
        task = _task_of(source)
        return task is None or task.id != self._task.id

    def _by_target(self, jobs: list[Job]) -> Iterable[tuple[str, list[int]]]:
        """Group job ids by the queue to move them to. Jobs without a destination or an original queue are left out."""
        ids: dict[str, list[int]] = {}
        for job in jobs:
            target = self._task.destination or (job.details.dead_letter_source if job.details is not None else "")
            if target:
                ids.setdefault(target, []).append(job.id)
        return ids.items()

    def _move(self, target: str, ids: list[int]) -> int:
        """Move jobs to a queue, which must exist. Returns how many were moved."""
        move = Update(ids, Changes(queue=target), must_exist=True, by_filter=True, skip_handled=True)
        settled: Settled = self._call.operate(outcomes.decode, move)
        if any(not isinstance(outcome, Done) and outcome.code == "queue_not_found" for outcome in settled.outcomes):
            raise Problem("queue_not_found", f"there is no queue {target}")
        return sum(isinstance(outcome, Done) for outcome in settled.outcomes)

    def _fail(self, reason: str) -> None:
        with suppress(Problem, CqueueError):
            self.save(status="FAILED", reason=reason)
