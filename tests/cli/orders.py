"""Jobs that an operator has to repair, for the tests of the commands and of the page."""

from __future__ import annotations

import urllib3

from cqueue.testing import LocalQueue


def given_orders(q: LocalQueue) -> None:
    """Three orders have a dead child each. Order 1 is cancelled, 3 has concluded, and 5 has yet to see child 6."""
    for _ in range(3):
        q.enqueue(type="order", queue="orders", priority=500 - q.stats().total)
        q.release(q.dequeue(queue="orders"), enqueue=[{"type": "ship"}], children="parts")
        q.fail(q.dequeue(), retryable=False)
    q.cancel(1)
    q.update(3, priority=0)
    q.conclude(q.dequeue(queue="orders"))


def given_an_approved_quote(q: LocalQueue) -> None:
    q.enqueue()
    q.progress(job := q.dequeue(), steps={"quote": 100})
    q.release(job, wait_for="approval")
    q.answer(1, "approval", True)


def given_a_failed_step(q: LocalQueue) -> None:
    """Job 1 has died of its step `page 1`, because the step `page 2` has followed that error."""
    q.enqueue()
    job = q.dequeue()
    errors = [{"name": "page 1", "error": {"class": "TimeoutError", "message": ""}}]
    urllib3.request("POST", f"http://{q.address}/jobs/1/progress", json={"step_errors": errors})
    q.progress(job, steps={"page 2": "summary", "page 1#handled": None})
    q.fail(job, retryable=False)


def statuses(q: LocalQueue, *ids: int) -> list[str]:
    return [q.get(job_id).status for job_id in ids]
