"""Tools for your own tests: a queue with a clock that tests can advance, and a context that needs no queue.

    with cqueue.testing.queue() as q:
        q.enqueue("later", delay_seconds=3600)
        q.advance(3600)
        job = q.dequeue()

The pytest fixture `cqueue_queue` provides such a queue. Only the queue needs cqueue-server.
"""

from cqueue.testing.local_queue import LocalQueue, queue
from cqueue.testing.recording import RecordingContext, context
from cqueue.testing.saved_jobs import check

__all__ = ["LocalQueue", "RecordingContext", "check", "context", "queue"]
