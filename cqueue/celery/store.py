"""The keys and values of the result backend. Each is a waiting job that holds its unique key until it expires.

A value is SCHEDULED beyond its expiry, so it is never ready. Only the members of a set, such as the finished tasks of a
chord, are QUEUED, with the set's name as their type, because a node counts the ready jobs of a type without a search.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Iterator, Sequence
from typing import Any, Final

from kombu.utils.encoding import ensure_bytes

from cqueue.celery.broker import Broker
from cqueue.celery.messages import COMPRESS_BYTES, tag_of
from cqueue.celery.transient import AT_ONCE_S
from cqueue.client import jobs, queries
from cqueue.client.job_fields import NewJob
from cqueue.client.models import Job
from cqueue.worker.lease_keeper import JOBS_MAX
from cqueue.worker.outcomes import RETRY_S_MAX

KEPT_S_MAX: Final = 365 * 86_400
"""A day less than the longest delay of a job."""

Value = str | bytes


class Store:
    """The values of one application. All methods raise Celery's `OperationalError`."""

    def __init__(self, broker: Broker) -> None:
        self._broker, self.queue = broker, f"{broker.prefix}celery-results.transient"

    def get(self, key: str) -> Value | None:
        """The value of a key, or None. Members of sets are not found."""
        found = next(search(self._broker, queue=self.queue, status="SCHEDULED", unique_key=tag_of(key), limit=1), None)
        return None if found is None else _value_of(found)

    def put(self, key: str, value: Value, kept_s: float | None, *, replace: bool = True, into: str = "") -> bool:
        """Store a value, with `into` as a member of that set. Returns whether the key was free."""
        job = self._job(key, min(kept_s or KEPT_S_MAX, KEPT_S_MAX))
        job["payload"], job["unique_replace"] = value, replace
        if isinstance(value, bytes) or len(value) > COMPRESS_BYTES:
            job["payload"] = {"zlib": base64.b64encode(zlib.compress(ensure_bytes(value))).decode()}
        if into:
            job["type"], job["delay_seconds"] = tag_of(into), 0
        return not self._broker.call(jobs.enqueue(**job)).duplicate

    def delete(self, keys: Sequence[str]) -> None:
        """Let values expire now, in this order. A purge would need the role `operator`."""
        for start in range(0, len(keys), JOBS_MAX):
            self._broker.call(jobs.enqueue_many(self._job(key, AT_ONCE_S) for key in keys[start : start + JOBS_MAX]))

    def count(self, name: str) -> int:
        """How many members a set has."""
        left = self._broker.call(jobs.count_left(queue=self.queue, type=tag_of(name)))
        return left.ready + left.paused

    def members(self, name: str, count: int) -> dict[str, Value | None]:
        """The newest `count` members of a set by their keys, oldest first. No older jobs are searched."""
        found: list[Job] = []
        wanted: dict[str, Any] = {"queue": self.queue, "status": "QUEUED", "type": tag_of(name), "order": "newest"}
        while len(found) < count:
            page = self._broker.call(
                queries.list_jobs(**wanted, limit=min(count - len(found), JOBS_MAX)), is_search=True
            )
            found += page.jobs
            if page.next is None:
                break
            wanted["cursor"] = page.next
        return {job.unique_key or "": _value_of(job) for job in reversed(found)}

    def _job(self, key: str, kept_s: float) -> NewJob:
        job: NewJob = {"queue": self.queue, "type": "result", "unique_key": tag_of(key), "unique_replace": True}
        return {**job, "unique_scope": "unfinished", "delay_seconds": RETRY_S_MAX, "expires_in_seconds": kept_s}


def search(broker: Broker, **wanted: Any) -> Iterator[Job]:
    """Yield the jobs that match a filter."""
    while True:
        page = broker.call(queries.list_jobs(**wanted), is_search=True)
        yield from page.jobs
        if page.next is None:
            return
        wanted["cursor"] = page.next


def _value_of(job: Job) -> Value | None:
    return zlib.decompress(base64.b64decode(job.payload["zlib"])) if isinstance(job.payload, dict) else job.payload
