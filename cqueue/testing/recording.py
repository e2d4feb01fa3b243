"""A job context with which a test calls a task or a handler directly, without a queue."""

from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextvars import Token
from datetime import UTC, datetime
from types import TracebackType
from typing import Any, Self

import msgspec

from cqueue.client.job_fields import Job, Step
from cqueue.client.values.values import encode
from cqueue.tasks.contexts import TaskContext
from cqueue.tasks.current_task import current
from cqueue.worker.link import NoWorker, done, made_up_job
from cqueue.worker.steps.child_pages import Child
from cqueue.worker.steps.children import Gathering
from cqueue.worker.steps.new_step import NewStep


def context(payload: Any = None, *, steps: Mapping[str, Any] | None = None, **fields: Any) -> RecordingContext:
    """Create a job context with which a test can call a handler or a task directly, without a queue.

    `payload` and `fields`, such as `attempt=3`, set the fields of the job. `steps` maps names to the step results and
    answers that the job has already stored.
    """
    stored = tuple(Step(name, _as_json(value), datetime.now(UTC)) for name, value in (steps or {}).items())
    return RecordingContext(made_up_job(**{"id": 1, "payload": _as_json(payload), "steps": stored, **fields}))


def _as_json(value: Any) -> Any:
    return msgspec.json.decode(encode(value))


class RecordingContext(TaskContext):
    """A job context for tests, which records what a handler reports. Inside `with`, `cqueue.context()` returns it.

    As in a worker, waiting for an answer that the job does not have raises `Suspended`.

    lines: the lines that the handler added to the job's log.
    chunks: what the handler has written to the job's output, as JSON values.
    reports: the progress reports, as pairs of percent and note.
    steps: the stored step results by name, as JSON values.
    """

    def __init__(self, job: Job) -> None:
        super().__init__(self, 0, job)
        self.lines: list[str] = []
        self.chunks: list[Any] = []
        self.reports: list[tuple[int | None, str | None]] = []
        self.steps: dict[str, Any] = {}
        self._tokens: list[Token[TaskContext]] = []

    def __enter__(self) -> Self:
        self._tokens.append(current.set(self))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        current.reset(self._tokens.pop())

    def _expect(self, name: str, function: Callable[..., Any]) -> Any:
        # A handler, which gets this context as its argument, has to see JSON as it does in a worker.
        return super()._expect(name, function) if self._tokens else Any

    def send_within(self, _seconds: float, _slot: int, _job: Job | None) -> None:
        """Record the pending log lines and progress reports at once, instead of sending them to a node."""
        for report in self._run.take_reports():
            if "log" in report:
                self.lines += report["log"]
            else:
                self.reports.append((report.get("percent"), report.get("note")))

    def send_output_in(self, _seconds: float, _slot: int, _job: Job | None) -> None:
        """Record the unsent output at once, instead of sending it to a node."""
        output = self._run.unsent_output
        if output is None:
            return
        for report in output.take():
            self.chunks += [_as_json(chunk) for part in report.get("output", ()) for chunk in part["chunks"]]

    def restart_time_limit(self, _slot: int, _job: Job | None) -> None:
        """Do nothing, because only a worker has time limits."""

    def store_step(self, _slot: int, _job: Job | None, step: NewStep) -> Future[bool]:
        """Record the result of a step in `steps`, instead of sending it to a node."""
        if step.result is not None:
            self.steps[step.name] = msgspec.json.decode(step.result)
        return done(result=True)

    def store_defaults(self, _slot: int, _job: Job | None, _defaults: Mapping[str, Any]) -> Future[None]:
        """Store nothing, because a test job has the options that the test has given it."""
        return done(None)

    def gather_children(self, slot: int, job: Job | None, wanted: Gathering) -> Future[list[Child] | None]:
        """Raise an error, because child jobs need a worker and a queue."""
        return NoWorker().gather_children(slot, job, wanted)

    def read_parents(self, _job: Job | None) -> Future[list[Job]]:
        """Return a completed future with an empty list, because a test job has no parents."""
        return done([])
