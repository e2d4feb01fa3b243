"""`Context.log`: the lines of several jobs are divided into requests that a node accepts."""

from __future__ import annotations

from cqueue import Context, Worker
from cqueue.client.models import Job
from cqueue.server.core.types import constants as limits
from cqueue.testing import LocalQueue
from cqueue.worker import unsent_reports as constants
from cqueue.worker.engine.courier import REPORT_BYTES_MAX


def lines_of(q: LocalQueue, job_id: int) -> list[str]:
    """The texts in the log of a job."""
    return [line.text for line in q.log(job_id).lines]


def test_long_logs_are_cut_as_the_queue_does(q: LocalQueue) -> None:
    """The newest lines and the start of each, in requests that a node accepts."""
    worker = Worker(q.address, concurrency=4)

    @worker.job()
    def handler(_job: Job, context: Context) -> None:
        context.log("\n".join(["x" * (limits.LOG_LINE_CHARS_MAX + 1)] * (limits.LOG_LINES_MAX + 50)) + "\nlast")

    q.enqueue_many([{}] * 4)
    worker.run(until_empty=True)
    for job in q.iter_jobs():
        *lines, last = lines_of(q, job.id)
        assert lines == ["x" * limits.LOG_LINE_CHARS_MAX] * (limits.LOG_LINES_MAX - 1)
        assert last == "last"
    assert 4 * limits.LOG_LINES_MAX * limits.LOG_LINE_CHARS_MAX > REPORT_BYTES_MAX


def test_the_limits_are_those_of_the_queue() -> None:
    """The worker imports no part of the server."""
    assert constants.LOG_REPORT_LINES_MAX == limits.LOG_REPORT_LINES_MAX
    assert constants.LOG_LINE_CHARS_MAX == limits.LOG_LINE_CHARS_MAX
    assert constants.LOG_LINES_MAX == limits.LOG_LINES_MAX
