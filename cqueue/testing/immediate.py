"""Runs the tasks of a test queue with `immediate`, one at a time, and raises their exceptions in the test.

`advance` and `result()` also run the due jobs, except that in async code `advance` leaves that to `run_due_async`. If
several tasks fail, the first exception is raised.
"""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from cqueue.client.job_reader import JobFailed
from cqueue.client.models import Job, Queue
from cqueue.client.sync_client import Client
from cqueue.tasks.app import App
from cqueue.tasks.clients import HurriedClients
from cqueue.tasks.current_task import is_in_job
from cqueue.testing.app_runs import AppRuns, Loop
from cqueue.worker import outcomes
from cqueue.worker.context import Context, run_of
from cqueue.worker.ended_frames import keeps_variables

_is_running: Final = ContextVar("cqueue_immediate", default=False)
"""Set for all code that a run calls, such as a lifespan that enqueues."""


class ImmediateRuns:
    """The apps that have sent calls to a queue."""

    def __init__(self, client: Client, app_runs: AppRuns) -> None:
        self._client, self._app_runs = client, app_runs
        self._apps: dict[App, None] = {}
        self._running = threading.Lock()
        self._handlers = 0
        self._begun: list[int] = []
        self._errors: list[BaseException] = []
        self._trying: list[int] = []
        """The jobs whose steps have tries left. A task may catch such an error, so these tries run at once, too."""
        self.failed: set[int] = set()
        """The jobs that have failed since the last `advance`. Their retries do not fail an unrelated later call."""

    def note(self, sender: object) -> bool:
        """Remember the app of a call. Returns False if a running task, or a thread of it, may have made the call."""
        app = sender._app if isinstance(sender, HurriedClients) else sender  # noqa: SLF001 - cqueue's own
        if isinstance(app, App):
            self._apps[app] = None
        return not (is_in_job() or self._handlers or _is_running.get())

    def run(self, with_schedules: App | None, loop: Loop) -> None:
        """Run the due jobs of all apps, and then raise the first exception of a task.

        with_schedules: an app whose schedules are set, too.
        """
        self.note(with_schedules)
        with self._running:
            self._begun, self._errors = [], []
            known = set(self.failed)
            token = _is_running.set(True)
            try:
                queues = self._run_apps(loop, with_schedules)
            finally:
                _is_running.reset(token)
            if self._errors:
                raise self._errors[0]
            if not any(queue.jobs["DEAD"] for queue in queues):
                return
            for job in map(self._client.get, self._begun):
                if job.status == "DEAD" and job.id not in known:  # for example, because JSON cannot describe its result
                    raise JobFailed(job)

    def _run_apps(self, loop: Loop, with_schedules: App | None) -> list[Queue]:
        """Returns the queues as the tasks have left them. An app without ready calls does not open its lifespan."""
        idle: set[App] = set()
        queues = self._app_runs.read_queues()
        while waiting := [app for app in self._apps if app not in idle]:
            app, before = waiting[0], len(self._begun)
            if app is with_schedules or self._app_runs.may_have_ready_calls(app, queues):
                worker = app.worker(concurrency=1)
                worker.sets_schedules = app is with_schedules
                worker._middleware.insert(0, self._watched)  # noqa: SLF001 - cqueue's own
                queues = self._app_runs.run(worker, app, loop, queues)
            if self._trying:
                self._client.update_many(self._trying, run_now=True)
                self._trying = []
                queues = self._app_runs.read_queues()
                continue
            if len(self._begun) > before:  # These jobs may have added jobs for the other apps.
                idle.clear()
            idle.add(app)
        return queues

    @contextmanager
    def _watched(self, job: Job, context: Context) -> Iterator[None]:
        self._begun.append(job.id)
        self._handlers += 1
        try:
            yield
        except BaseException as error:
            steps = run_of(context).steps
            if steps is not None and steps.is_retrying_step:
                self._trying.append(job.id)
                raise
            ending = outcomes.raised(error)
            is_stuck = ending.verb == "fail" or "parked" in ending.fields
            if (
                is_stuck
                and job.id not in self.failed
                and not isinstance(error, outcomes.Retry | asyncio.CancelledError)
            ):
                self.failed.add(job.id)
                self._errors.append(error)
                keeps_variables.set(True)
            raise
        finally:
            self._handlers -= 1
