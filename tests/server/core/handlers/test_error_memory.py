"""Near a limit on memory, the diagnosis says how much of it is the errors of unfinished jobs."""

from __future__ import annotations

from cqueue.server.core.memory.accounts import CHANGE_BYTES
from cqueue.server.core.types.operations import SetBounds
from cqueue.server.core.types.queries import Diagnose
from tests.server.core.driver import Driver


def test_the_errors_of_unfinished_jobs_are_estimated_only_near_a_limit():
    queue = Driver()
    queue.enqueue("hook", "hook", "hook")
    for job_id in queue.dequeue_ids(2):
        queue.fail(job_id, error="x" * 1_000, retryable=job_id == 1)
    assert queue.machine.query(Diagnose()).error_bytes == {}
    queue.perform(SetBounds(100, queue.machine.state.taken_bytes))
    assert queue.machine.query(Diagnose()).error_bytes == {"default": 1_000 + 2 * CHANGE_BYTES}
    assert queue.machine.query(Diagnose(reach=("other",))).error_bytes == {}
