"""A worker gives a job its own 25 attempts only if the job's queue has set no number."""

import pytest

from cqueue import Worker


@pytest.mark.parametrize(("settings", "attempts"), [([4], 4), ([5], 5), ([5, None], 25), ([], 25)])
def test_a_job_gets_the_attempts_of_its_queue_and_knows_the_last_one(q, settings, attempts):
    q.configure_queue("default", backoff={"kind": "fixed", "seconds": 0})
    for setting in settings:
        q.configure_queue("default", max_attempts=setting)
    worker, are_last = Worker(q.address), []

    @worker.job()
    def call(_job, context):
        are_last.append(context.is_last_attempt)
        raise ConnectionError

    job = q.enqueue()
    q.run_due(worker, retries=True)
    assert (q.get(job).status, are_last) == ("DEAD", [False] * (attempts - 1) + [True])
