"""Dead jobs with failed steps, on which the command and the dashboard have to agree."""

from typing import Final

from cqueue import Dead
from cqueue.testing import LocalQueue
from tests.worker.steps.running import worker_of

CASES: Final = [
    (["failing card", "transfer"], True),
    (["failing card", "transfer", "failing mail", "alert", "failing mail#handled"], True),
    (["failing card", "alert", "failing card#handled", "transfer"], True),
    (["failing card", "transfer#gathered"], True),
    (["failing card", "awaited transfer"], True),
    (["failing card", "alert", "failing card#handled"], False),
    (["failing card", "fraud check#patched", "report#unsent"], False),
    (["reserve", "failing card", "failing mail", "failing mail#handled"], False),
]
"""The steps of a job, and whether a redrive of its failed steps asks about `failing card`. It asks about no other."""


def die(_job, _context):
    raise Dead("no mail")


def given_a_dead_job(q: LocalQueue, *names: str) -> None:
    """Add a dead job with these steps, in this order.

    Those whose names begin with "failing" have an error. The last may begin with "awaited", for an answered wait.
    """
    q.enqueue()
    job = q.dequeue()
    for name in names:
        if name.startswith("awaited"):
            q.release(job, wait_for=name, delay_seconds=60)
            q.answer(job, name, 1)
            q.run_due(worker_of(q, die))  # Only a worker gets a job that has errors of steps.
            return
        is_error = name.startswith("failing") and not name.endswith("#handled")
        step = {"step_errors": [{"name": name, "error": {}}]} if is_error else {"steps": [{"name": name, "value": 1}]}
        q.progress_many([{"id": job.id, "lease_token": job.lease_token, **step}])
        q.advance(1)
    q.fail(job, retryable=False)
