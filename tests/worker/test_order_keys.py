"""Jobs of one order key do not overlap after a time limit."""

from __future__ import annotations

import threading

import pytest

from cqueue import Context, Job, Worker
from cqueue.testing import LocalQueue
from tests.worker.running import END_S, eventually, running


class LateHandler:
    """A handler whose first call passes its time limit, and goes on until the test lets it end."""

    def __init__(self, worker: Worker) -> None:
        self.is_late, self.may_end, self.calls = threading.Event(), threading.Event(), []
        worker.job("late", timeout_s=0.05)(self._run)
        worker.job("other")(lambda job, _context: self.calls.append(f"other {job.id}"))

    def _run(self, job: Job, context: Context) -> None:
        self.calls.append(f"begins {job.id}")
        if not self.is_late.is_set():
            context.cancelled.wait(END_S)
            self.is_late.set()
            self.may_end.wait(END_S)
            self.calls.append(f"ends {job.id}")


@pytest.mark.parametrize("max_attempts", [1, 2], ids=["the next job", "the retry"])
def test_only_the_key_of_a_late_handler_waits_for_it(q: LocalQueue, max_attempts: int) -> None:
    """The thread of the handler is replaced, so that a job of another key runs meanwhile."""
    worker = Worker(q.address, concurrency=1, cleanup_s=END_S)
    handler = LateHandler(worker)
    q.enqueue(type="late", order_key="ann", max_attempts=max_attempts, backoff={"seconds": 0})
    q.enqueue(type="other", order_key="ann")
    with running(worker):
        assert handler.is_late.wait(END_S)
        q.enqueue(type="other", order_key="bob")
        eventually(lambda: q.get(3).status == "CONCLUDED")
        assert (q.get(1).status, q.get(1).attempt, q.get(2).attempt) == ("IN_PROGRESS", 1, 0)
        handler.may_end.set()
        eventually(lambda: q.get(2).status == "CONCLUDED")
    assert handler.calls == ["begins 1", "other 3", "ends 1", *["begins 1"] * (max_attempts - 1), "other 2"]
    assert q.get(1).errors[0].error == "timed out after 0.05 s"
