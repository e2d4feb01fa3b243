"""Finds the tasks whose jobs a node has cancelled or expired, which no worker gets, so that they become `REVOKED`.

Finding them takes a search. So workers record them in the backend, and store for each queue how far they have come. A
program searches only while the totals of a queue differ from that checkpoint. Workers search all jobs, and other
programs only the queues of their configuration.
"""

import json
import re
import time
from contextlib import suppress
from typing import Final

from celery import states
from celery.app.task import Context
from celery.exceptions import TaskRevokedError
from kombu.exceptions import ContentDisallowed, DecodeError, OperationalError

from cqueue import logs
from cqueue.celery import messages
from cqueue.celery.broker import Broker
from cqueue.celery.messages import TASK_ID
from cqueue.celery.polling import Meta, PollingBackend
from cqueue.celery.store import search
from cqueue.client.models import Job
from cqueue.client.requests import queries, queues
from cqueue.errors import Refused
from cqueue.worker.engine.lease_keeper import JOBS_MAX

log = logs.of(__package__)

CHECK_S: Final = 1.0
RECORD_S: Final = 5.0
"""The pauses between two checks of the totals: in a program that reads states, and in a worker."""
PAUSE_FACTOR: Final = 10
"""The pause after a check is at least this many times as long as the check."""
OVERLAP_S: Final = 30.0
"""How far a search goes back before the checkpoint, because jobs also end while the search before it runs."""
_ENDED: Final = ["CANCELLED", "EXPIRED"]
_WHY: Final = re.compile(r"job (\d+) is (?:CANCELLED|EXPIRED)")


class Cancellations:
    """The cancelled and expired jobs in the queues that an application knows."""

    def __init__(self, backend: PollingBackend, broker: Broker) -> None:
        self._backend, self._broker, self._next_s = backend, broker, 0.0
        self._found: dict[str, tuple[list[int], dict[str, Job]]] = {}
        """For each queue, its totals, and the jobs after its checkpoint by their tag `TASK_ID`."""

    def corrected(self, task_id: str, meta: Meta) -> Meta:
        """A stored state, corrected for a cancellation that no worker has recorded, or that a redrive has undone."""
        if meta["status"] not in states.READY_STATES:
            self._check()
            for _, found in [*self._found.values()]:
                if (job := found.get(messages.tag_of(task_id))) and not self._is_redriven(job.id):
                    return meta | {"status": states.REVOKED, "result": TaskRevokedError(_why(job)), "traceback": None}
        cause = _WHY.fullmatch(str(meta["result"])) if meta["status"] == states.REVOKED else None
        return {"status": states.PENDING, "result": None} if cause and self._is_redriven(int(cause[1])) else meta

    def _is_redriven(self, job_id: int) -> bool:
        with suppress(OperationalError):  # The job may be gone.
            return self._broker.call(queries.get(job_id)).status not in _ENDED
        return False

    def keep_recording(self) -> None:
        """Store the states of such tasks, and fail their chords. A thread of each worker runs this."""
        while True:
            try:
                self._check()
                for queue, (totals, found) in [*self._found.items()]:
                    for job in found.values():
                        self._record(job)
                    if found:
                        self._backend.set(self._key_of(queue), json.dumps([totals, max(map(_ended_s, found.values()))]))
                        self._found[queue] = totals, {}
            except Exception as error:  # noqa: BLE001 - the next round tries again
                log.warning("cancellations_not_recorded", why=repr(error))
            time.sleep(RECORD_S)

    def _check(self) -> None:
        if (start_s := time.monotonic()) < self._next_s:
            return
        for name in [*self._backend.app.amqp.queues]:
            try:
                self._check_queue(self._broker.prefix + name)
            except OperationalError as error:
                if not isinstance(error.__cause__, Refused):  # A queue need not exist, or be allowed.
                    raise
        self._next_s = start_s + min(max(CHECK_S, PAUSE_FACTOR * (time.monotonic() - start_s)), OVERLAP_S)

    def _check_queue(self, queue: str) -> None:
        counted = self._broker.call(queues.get_queue(queue)).totals
        totals = [counted.get(event, 0) for event in ("cancelled", "expired", "redriven")]
        if not any(totals[:2]) or (queue in self._found and totals == self._found[queue][0]):
            return
        recorded, until_s = json.loads(self._backend.get(self._key_of(queue)) or "[null, 0]")
        since_s = max(until_s - OVERLAP_S, time.time() - (self._backend.expires or time.time()))
        ended = (
            ()
            if recorded == totals
            else search(self._broker, queue=queue, status=_ENDED, payload=False, limit=JOBS_MAX)
        )
        self._found[queue] = (
            totals,
            {job.tags[TASK_ID]: job for job in ended if TASK_ID in job.tags and _ended_s(job) >= since_s},
        )

    def _key_of(self, queue: str) -> str:
        """The key of a queue's checkpoint."""
        return f"{self._broker.key_prefix}cancelled-{queue}"

    def _record(self, job: Job) -> None:
        with suppress(Refused, DecodeError, ContentDisallowed, *messages.MALFORMED):  # The job may be gone, or no task.
            job = self._broker.get(job)
            message = messages.message_of(job.payload_json)
            embedded = messages.body_of(message, self._backend.app.conf.accept_content)[2]
            request = Context({**message["headers"], **embedded})
            if job.status in _ENDED and self._backend.stored_meta(request.id)["status"] != states.SUCCESS:
                self._backend.mark_as_revoked(request.id, _why(job), request=request)


def _why(job: Job) -> str:
    return f"job {job.id} is {job.status}"


def _ended_s(job: Job) -> float:
    return (job.finished_at or job.created_at).timestamp()
