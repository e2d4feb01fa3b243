"""The messages that a program takes with `basic_get`. No lease holder extends their leases.

As with Redis, a message that is not acknowledged returns when its channel closes, when its program exits, or after the
`visibility_timeout`.
"""

import atexit
import math
import os
from contextlib import suppress
from typing import Final

from kombu.exceptions import OperationalError

from cqueue import logs
from cqueue.celery import messages
from cqueue.celery.broker import Broker
from cqueue.celery.messages import Message
from cqueue.client.models import Job
from cqueue.client.requests import jobs
from cqueue.client.requests.options import Settled

log = logs.of(__package__)

VISIBILITY_S: Final = 3_600
"""The default of `visibility_timeout`, as with Redis."""
LEASE_S_MAX: Final = 86_400


class Polled:
    """The jobs that one channel has leased, and has not reported on. All methods raise Celery's `OperationalError`."""

    def __init__(self, broker: Broker) -> None:
        self._broker, self._pid = broker, os.getpid()
        self._held: dict[int, Job] = {}

    def take(self, queue: str, *, no_ack: bool) -> tuple[Job, Message] | None:
        """Lease the next job of the queue that Celery calls `queue`. With `no_ack`, also conclude the job."""
        lease_s = math.ceil(min(self._broker.settings.visibility_timeout or VISIBILITY_S, LEASE_S_MAX))
        while job := self._broker.call(jobs.dequeue(queue=self._broker.prefix + queue, lease_seconds=lease_s)):
            try:
                message = messages.message_of(job.payload_json)
                message["properties"]["delivery_info"]["redelivered"] = job.attempt > 1
            except messages.MALFORMED:
                self._broker.call(jobs.fail(job, error="the payload is not a message of kombu", retryable=False))
                continue
            if not self._held:
                atexit.unregister(self.close)
                atexit.register(self.close)
            self._held[job.id] = job
            if no_ack:
                self.acknowledge(job)
            return job, message
        return None

    def acknowledge(self, job: Job) -> None:
        """Conclude a job. If its lease has ended, the job is delivered again."""
        if self._held.pop(job.id, None) and self._broker.call(jobs.conclude_many([job]))[0].code:
            log.warning("ack_too_late", job=job.id, queue=job.queue, advice="raise visibility_timeout")

    def reject(self, job: Job, *, requeue: bool) -> None:
        """Return a job to its queue, or make it DEAD."""
        if self._held.pop(job.id, None):
            rejected: Settled = {"id": job.id, "error": "rejected", "retryable": False}
            rejected["lease_token"] = job.lease_token or 0
            self._broker.call(jobs.release_many([job]) if requeue else jobs.fail_many([rejected]))

    def give_back_all(self) -> None:
        """Return all jobs to their queues."""
        for job in list(self._held.values()):
            self.reject(job, requeue=True)

    def close(self) -> None:
        """Return all jobs, if a node responds. Otherwise they return when their leases end."""
        atexit.unregister(self.close)
        if os.getpid() == self._pid:
            with suppress(OperationalError):
                self.give_back_all()
