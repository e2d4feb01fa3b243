"""The children of a job as a worker reads them, and the pages that a replay reads for several gathers at once."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from cqueue.client.job_fields import Step
from cqueue.client.models import Job, Page

REPORT_JOBS_MAX: Final = 1_000
"""The maximum number of new jobs in one report on a job. Source: docs/reference/api/jobs.md#new-jobs-with-a-report."""


class Child(NamedTuple):
    """A child job as it was read from the queue. `job` is None if the queue no longer keeps the job."""

    id: int
    job: Job | None
    is_erased: bool = False

    @property
    def has_result(self) -> bool:
        """Whether the child has succeeded. A child in a dead-letter queue has not, whatever its status."""
        return self.job is not None and self.job.status == "CONCLUDED" and self.job.dead_letter_source is None


def children_in(page: Page) -> list[Child]:
    """The children on a page of a list of children, in their order, with those that are no longer kept."""
    erased = set(page.erased)
    found = [*(Child(job.id, job) for job in page.jobs), *(Child(each, None, each in erased) for each in page.gone)]
    return sorted(found, key=lambda child: child.id)


class ChildPages:
    """Holds the children that a replay has read ahead. Otherwise each gather of a loop would cost a request each time.

    Both the pages and the gathers of a handler without branches are in the order of the children's ids. So at most one
    page is held beyond the current gather.
    """

    def __init__(self, gathers: Iterable[Step]) -> None:
        self._unread: int = sum(last - first + 1 for step in gathers for first, last in step.value)
        self._read: dict[int, Child] = {}
        self._last_id = 0
        self.cursor: str | None = None

    @property
    def limit(self) -> int:
        """The size of the next page."""
        return min(self._unread, REPORT_JOBS_MAX)

    def lacks(self, gather: Step) -> bool:
        """Whether the next page is needed for the children of this gather."""
        return self._unread > 0 and any(last > self._last_id for _, last in gather.value)

    def add(self, page: Page) -> None:
        """Take the next page."""
        children = children_in(page)
        self._read.update({child.id: child for child in children})
        self._last_id = max([child.id for child in children], default=self._last_id)
        self._unread = self._unread - len(children) if page.next else 0
        self.cursor = page.next

    def take(self, gather: Step) -> list[Child] | None:
        """Remove and return the children of a gather. None means that the pages do not have all of them."""
        ids = [each for first, last in gather.value for each in range(first, last + 1)]
        children = [self._read.pop(each) for each in ids if each in self._read]
        return children if len(children) == len(ids) else None
