"""`UnreadAnswers`: the jobs that have lately finished with an answer that they never read, for the status.

No result of a log entry depends on these records, and snapshots do not contain them. A node that loads a snapshot finds
only those jobs again that are still stored.
"""

from typing import Final

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import FINISHED, Job, Step

JOBS_MAX: Final = 100
"""How many jobs of a queue are remembered. A further job replaces the one that was noted first."""
CELERY_TAG, CELERY_REVOKE = "task_id", "revoked"
"""`cqueue.celery` gives this tag to each task, and stores a revoke as this answer, for which no handler waits."""


def unread_answers(job: Job) -> list[str]:
    """The names of the answers that a finished job has got in time, but never read."""
    if job.status not in FINISHED or job.details is None or not job.details.steps:
        return []
    answers = {name: step for name, step in job.details.steps.items() if step.kind == "answer"}
    if CELERY_TAG in job.tags:
        answers.pop(CELERY_REVOKE, None)
    return [name for name, step in answers.items() if _is_unread(job, step)]


def _is_unread(job: Job, answer: Step) -> bool:
    if answer.message_id:  # A message stays unread until a consumer reports that it has read it.
        return not answer.is_read
    if answer.is_read or answer.at_ms > job.finished_ms:  # The sender of a late answer was told that it is late.
        return False
    has_ended_a_wait = bool(answer.wait)
    # Such an answer reaches the handler with the job's next delivery. `started_ms` is the time of the last delivery.
    return not has_ended_a_wait or answer.at_ms > job.started_ms


class UnreadAnswers:
    """by_queue: {queue: {id of a job: when it has finished}}. A job stays here even if retention deletes it."""

    def __init__(self) -> None:
        self.by_queue: dict[str, dict[int, int]] = {}

    def note(self, job: Job, now_ms: int) -> None:
        """Remember a job if it has finished within the last hour with an unread answer, and else forget it."""
        if job.finished_ms > now_ms - constants.LATELY_MS and unread_answers(job):
            jobs = self.by_queue.setdefault(job.queue, {})
            jobs[job.id] = job.finished_ms
            if len(jobs) > JOBS_MAX:
                del jobs[next(iter(jobs))]
        elif job.queue in self.by_queue:
            self.by_queue[job.queue].pop(job.id, None)

    def forget_old(self, now_ms: int) -> None:
        """Forget the queues whose jobs have all finished more than an hour ago."""
        since_ms = now_ms - constants.LATELY_MS
        self.by_queue = {name: jobs for name, jobs in self.by_queue.items() if max(jobs.values(), default=0) > since_ms}
