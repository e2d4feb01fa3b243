"""Runs the worker of an app in a test queue, in all the queues that have calls of that app."""

import asyncio
from collections.abc import Callable, Container

from cqueue.client.models import Queue
from cqueue.client.sync_client import Client
from cqueue.tasks.app import App
from cqueue.worker.settings import QUEUES_MAX
from cqueue.worker.worker import Worker

Loop = asyncio.AbstractEventLoop | None


class AppRuns:
    """Callers pass a list of the queues from one method to the next, because requests make up most of a run's cost.

    follow_clock: moves the queue's clock to the test's time. run_worker: runs a worker until no job is due.
    """

    def __init__(
        self, client: Client, follow_clock: Callable[[], None], run_worker: Callable[[Worker, Loop], None]
    ) -> None:
        self._client, self._follow_clock, self._run_worker = client, follow_clock, run_worker

    def read_queues(self) -> list[Queue]:
        """All queues, with their numbers of jobs at the test's present time."""
        self._follow_clock()
        return list(self._client.iter_queues())

    def may_have_ready_calls(self, app: App, queues: list[Queue]) -> bool:
        """False if a worker of this app would find nothing to do."""
        app._find_tasks()
        own = {task.options["queue"] for task in app.tasks.values()}
        if any(queue.jobs["QUEUED"] for queue in queues if queue.name in own):
            return True
        return bool(self._other_queues(app, own, queues))

    def run(self, worker: Worker, app: App, loop: Loop, queues: list[Queue]) -> list[Queue]:
        """Run an app's worker until no job is due, and return the queues as the tasks have left them."""
        own = list(worker.settings["queues"])
        others = self._other_queues(app, own, queues)
        while True:
            served = dict.fromkeys([*others, *own][:QUEUES_MAX], 1)
            worker.configure(queues=served)
            self._run_worker(worker, loop)
            queues = list(self._client.iter_queues())
            if not (others := self._other_queues(app, served, queues)):
                return queues

    def _other_queues(self, app: App, served: Container[str], queues: list[Queue]) -> list[str]:
        """The queues beside `served` in which calls of the app's tasks are ready. Dead letters are not run again."""
        client = self._client
        names = [queue.name for queue in queues if queue.jobs["QUEUED"] and queue.name not in served]
        return [
            name
            for name in names
            if client.count_left(queue=name, types=list(app.tasks)).ready
            and any(job.dead_letter_source is None for job in client.iter_jobs(queue=name, status="QUEUED"))
        ]
