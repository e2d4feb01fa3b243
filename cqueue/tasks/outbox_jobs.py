"""Finds the job that a relay has made of a call in the outbox. The job carries a random tag for that purpose."""

from datetime import UTC, datetime, timedelta
from secrets import token_urlsafe
from typing import Final

from cqueue.client.clusters import ClusterReader, clusters_of
from cqueue.client.job_checks import check_declared
from cqueue.client.job_fields import Job, NewJob
from cqueue.client.models import Enqueued
from cqueue.client.requests.own_keys import shares_key
from cqueue.client.requests.request import cursor_after, seconds_of
from cqueue.client.sync_client import Client
from cqueue.errors import Refused

CALL_TAG: Final = "cqueue-call"
TAGS_MAX: Final = 16
"""Source: docs/reference/api/jobs.md#put-jobsenqueue. A call with this many tags of its own cannot be found."""
RELAY_QUEUE: Final = "cqueue-relay"
"""The queue in which a relay records its progress by default. Its cluster gets all jobs of the outbox."""
CLOCK_SKEW_MAX: Final = timedelta(minutes=5)
"""The search skips jobs that are this much older than the call."""


def checked_relay_queue(name: str | None) -> str:
    """The value of the option `outbox_queue`, or its default. Raises `ValueError` if the option is invalid."""
    if name is None:
        return RELAY_QUEUE
    try:
        check_declared({"queue": name})
    except (TypeError, ValueError) as error:
        raise ValueError(f"outbox_queue: {name!r} cannot be the name of a queue ({error})") from None
    return name


class OutboxJob:
    """The job of one row of the outbox. `fields` are those of the call, with the tag."""

    def __init__(self, job: NewJob) -> None:
        self._tag, self._called_at = {CALL_TAG: token_urlsafe(12)}, datetime.now(UTC)
        tags = {**job.get("tags", {}), **self._tag}
        self.fields: NewJob = {**job, "tags": tags} if len(tags) <= TAGS_MAX else job
        self.added: Enqueued | None = None
        self.unread: list[str] = []
        """The clusters that were down at the last search."""

    def search(self, client: Client) -> None:
        """Set `added` if the job exists, or if another job had the call's unique key when the call was made."""
        clusters = clusters_of(client)
        self.unread = [each.name for each in clusters if each.problem]
        readable = [each for each in clusters if not each.problem]
        duplicates: dict[ClusterReader, Enqueued] = {}
        for cluster in readable:
            if (found := self._find_in(cluster)) is None:
                continue
            if not found.duplicate or len(clusters) == 1:
                self.added = found
                return
            duplicates[cluster] = found
        if duplicates:  # A key in one cluster does not keep the relay from adding the job in another.
            relayed = list(filter(_has_relay, readable))
            if not relayed and not self.unread:  # The relay has another queue, or the token may not read it.
                relayed = clusters
            self.added = next((duplicates[each] for each in relayed if each in duplicates), None)

    def _find_in(self, client: Client) -> Enqueued | None:
        queue = self.fields["queue"]
        if key := self.fields.get("unique_key"):
            found = None
            for job in client.iter_jobs(queue=queue, unique_key=key, order="newest", payload=False, limit=1):
                if (is_own := self._tag.items() <= job.tags.items()) or self._was_duplicate_of(job, client):
                    found = Enqueued(job.id, not is_own)
                if is_own or job.created_at < self._called_at:
                    break
            return found
        since = self._called_at - CLOCK_SKEW_MAX
        older = client.list_jobs(queue=queue, created_before=since, order="newest", payload=False, limit=1).jobs
        cursor = cursor_after(older[0].id) if older else None
        while True:
            page = client.list_jobs(queue=queue, tags=self._tag, payload=False, limit=1, cursor=cursor)
            if page.jobs:
                return Enqueued(page.jobs[0].id)
            if (cursor := page.next) is None:
                return None

    def _was_duplicate_of(self, job: Job, client: Client) -> bool:
        """Whether a job with the call's unique key still had that key at the time of the call."""
        is_of_other_task = job.type != self.fields.get("type") and not shares_key(self.fields)
        if is_of_other_task and _first_type(job, client) != self.fields.get("type"):
            return False
        if window := self.fields.get("unique_seconds"):
            return (self._called_at - job.created_at).total_seconds() < seconds_of(window)
        freed_at = job.finished_at
        if self.fields.get("unique_scope") == "queued" or self.fields.get("unique_replace"):
            leased_at = [change.at for change in client.history(job).changes if change.event == "hand_out"]
            has_left_queue = job.finished_at is not None or job.status == "IN_PROGRESS"
            if leased_at and has_left_queue:  # With these options, a job frees its key when it is leased.
                freed_at = leased_at[-1]
        return freed_at is None or freed_at >= self._called_at


def _first_type(job: Job, client: Client) -> str:
    """The type of the job that has begun to pass a unique key on to this job, as far as these jobs are still kept."""
    first = job
    for older in client.iter_jobs(queue=job.queue, unique_key=job.unique_key or "", order="newest", payload=False):
        if older.successor_id == first.id:
            first = older
        elif older.id < first.id:
            break
    return first.type


def _has_relay(cluster: Client) -> bool:
    try:
        cluster.get_queue(RELAY_QUEUE)
    except Refused:
        return False
    return True
