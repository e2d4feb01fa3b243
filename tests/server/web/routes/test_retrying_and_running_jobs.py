"""The routes say which jobs are retried, since when a job runs, and how busy a worker is."""

import threading

from cqueue import Worker
from tests.support import eventually


def test_only_jobs_that_wait_for_a_retry_are_retrying(q):
    failed, *_ = q.enqueue_many([{"backoff": {"seconds": 600}}] * 4)
    q.fail(q.dequeue())
    q.release(q.dequeue(), delay_seconds=600)
    q.release(q.dequeue(), wait_for="approval")
    q.release(q.dequeue(), parked="old code")
    q.enqueue(delay_seconds=600)
    assert [job.id for job in q.iter_jobs(retrying=True)] == [failed.id]


def test_a_busy_worker_shows_its_slots_and_the_start_of_its_jobs(q):
    may_end = threading.Event()
    worker = Worker(q.address, concurrency=3, consumer="mailer")
    worker.job("mail")(lambda _job, _context: may_end.wait())
    q.enqueue_many([{}, {"type": "mail"}, {"type": "mail"}])
    q.advance(60)
    q.dequeue(consumer="curl")
    thread = threading.Thread(target=worker.run, kwargs={"until_empty": True})
    thread.start()
    try:
        expected = {("mailer", 2, 3), ("curl", None, None)}
        eventually(lambda: {(each.name, each.busy, each.slots) for each in q.consumers().consumers} == expected)
        waited_s = [(job.started_at - job.created_at).total_seconds() for job in q.iter_jobs(payload=False)]
        assert min(waited_s) >= 60
    finally:
        may_end.set()
        thread.join()
