"""`BackupJobs`: reads the jobs in a backup for `cqueue check --backup`, in the form in which a node would send them."""

from collections.abc import Callable
from typing import Any

from cqueue.cli import output
from cqueue.cli.nodes.backup import read_backup
from cqueue.client.job_fields import Status
from cqueue.client.job_reader import read_page
from cqueue.client.models import Job, Page, Schedule
from cqueue.client.requests.queue_settings import QueueSettings
from cqueue.server.core.types import queries
from cqueue.server.core.types.id_ranges import TIMED_TOKENS
from cqueue.server.web.schemas.job import page_json
from cqueue.server.web.schemas.queues import settings_answer
from cqueue.server.web.schemas.schedules import schedule_answer


class BackupJobs:
    """Answers the queries of a check from the state in a backup file."""

    def __init__(self, file: str, statuses: tuple[Status, ...], page_jobs: int) -> None:
        self._machine, self._statuses = read_backup(file)[2], statuses
        self._page_jobs = page_jobs
        if self._machine.state.next_token >= TIMED_TOKENS:
            output.words("note: this backup has only one of several clusters; check a backup of each")

    def counts(self) -> dict[str, int]:
        """The number of jobs to check in each queue that has any."""
        queues = self._machine.state.queues.values()
        counts = {queue.name: sum([queue.counts[each] for each in self._statuses]) for queue in queues}
        return {name: count for name, count in counts.items() if count}

    def settings(self) -> dict[str, QueueSettings]:
        """The settings of each queue."""
        return {name: settings_answer(queue.settings) for name, queue in self._machine.state.queues.items()}

    def schedules(self) -> list[Schedule]:
        """All schedules, in the order of their names."""
        stored = sorted(self._machine.state.schedules, key=lambda each: each.name)
        return [schedule_answer(each, 1) for each in stored]

    def jobs(self, queue: str, types: tuple[str, ...]) -> list[Callable[[str | None], Page]]:
        """Read the jobs to check in a queue; with `types`, only the jobs of these types."""
        return [
            self._pager(
                lambda after: queries.ListJobs(
                    after=after, until=0, count=self._page_jobs, queue=queue, statuses=self._statuses, types=types
                )
            )
        ]

    def children(self, job: Job, name: str) -> Callable[[str | None], Page]:
        """Read the children of a job under one step."""
        return self._pager(lambda after: queries.GetChildren(job.id, name, after))

    def parents(self, job: Job) -> Callable[[str | None], Page]:
        """Read the jobs that a job depends on."""
        return self._pager(lambda after: queries.GetParents(job.id, after))

    def _pager(self, query: Callable[[int], Any]) -> Callable[[str | None], Page]:
        def read(cursor: str | None) -> Page:
            page: Any = self._machine.query(query(int(cursor or 0)))
            return read_page(page_json(page.jobs, page.next and str(page.next), gone=page.gone, erased=page.erased))

        return read
