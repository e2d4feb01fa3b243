"""Options to dequeue, select and settle jobs. Those to enqueue them are in `job_fields`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, TypedDict

from cqueue.client.job_fields import Job, Status
from cqueue.client.models import Enqueued
from cqueue.client.request import Seconds, WholeSeconds

WhichJob = Job | Enqueued | int
"""A dequeued `Job`, whose lease token is sent along, or an `Enqueued`, or a bare id."""


def id_of(job: WhichJob) -> int:
    """The id of a job.

    Raises:
        TypeError: it is a text, as the ids of Django's tasks are.
    """
    if isinstance(job, int):
        return job
    if isinstance(job, str):
        raise TypeError(f"job: expected a number or a job, not the text {job!r}; convert it with int()")
    return job.id


class _ConsumerOptions(TypedDict, total=False):
    queue: str
    """Take jobs from this queue; default: `default`."""
    queues: Sequence[str] | Mapping[str, int]
    """Or from these: in order of preference, or with weights."""
    type: str
    """Only jobs of this type."""
    types: Sequence[str]
    """Only jobs of one of these."""
    tags: Mapping[str, str]
    """Only jobs with all of these tags."""
    lease_seconds: WholeSeconds
    """How long the jobs are leased; default: as each job says."""


class DequeueOptions(_ConsumerOptions, total=False):
    """Which jobs to dequeue, and for how long."""

    wait: Seconds
    """How many seconds to wait for a job, up to 60; default 0, whatever the queue's `wait_seconds`."""


class StreamOptions(_ConsumerOptions, total=False):
    """Which jobs are pushed, and for how long."""

    grace_seconds: WholeSeconds
    """How long the jobs stay leased after a lost connection."""
    consumer: str
    """The name under which they are leased."""


class Criteria(TypedDict, total=False):
    """Selects jobs; all given criteria must match."""

    queue: str
    """Only jobs in this queue."""
    tags: Mapping[str, str]
    """Only jobs with all of these tags."""
    created_from: datetime | str
    """Only jobs that were created then or later."""
    created_before: datetime | str
    """Only jobs that were created before this time."""
    text: str
    """Only jobs with this text in the payload or an error, in upper or lower case."""
    consumer: str
    """Only jobs that this consumer held last."""
    tag_value: str
    """Only jobs with this value in any tag."""
    failure: str
    """Only jobs of this group of failures."""
    dead_letter_source: str
    """Only dead letters of this queue."""
    waiting_for: str
    """Only unfinished jobs that sleep or wait under this name."""
    unique_key: str
    """Only jobs with this unique key."""
    died_from: datetime | str
    """Only DEAD jobs and waiting dead letters that died then or later. `queue` is then the one in which they died."""
    asleep: bool
    """True: only jobs that sleep, or wait for an answer."""
    parent_failed: bool
    """True: only BLOCKED jobs that wait for a job which has ended without success, or was purged."""


class Filter(Criteria, total=False):
    """Selects jobs to change."""

    status: Status
    """Only jobs with this status."""
    statuses: Sequence[Status]
    """Only jobs with one of these."""
    type: str
    """Only jobs of this type."""
    types: Sequence[str]
    """Only jobs of one of these."""


class StepOptions(TypedDict):
    """A value that a job keeps."""

    name: str
    """Its name."""
    value: Any
    """Any JSON value."""


class Settled(TypedDict, total=False):
    """One job of a batch, with the fields of the operation that apply to this job only."""

    id: int
    """The job."""
    lease_token: int
    """Its `lease_token`."""
    result: Any
    """For `conclude`: any JSON value."""
    error: str
    """For `fail`: what went wrong."""
    retryable: bool
    """For `fail`: False makes it DEAD at once."""
    retry_in_seconds: Seconds
    """For `fail`: when to retry, instead of after the backoff."""
    lease_seconds: WholeSeconds
    """For `extend`: the new lease, from now."""
    percent: int
    """For `progress`: 0 to 100."""
    note: str
    """For `progress`: a description."""
    log: Sequence[str]
    """For `progress`: lines for the log of the job."""
    steps: Sequence[StepOptions]
    """For `progress`: values that the job keeps."""
    wait_for: str
    """For `release`: the step for which it waits."""
    delay_seconds: Seconds
    """For `release`: when it can be handed out again, at the latest."""
    begun: bool
    """For `release`: False says that no work on the job has begun."""
    in_seconds: Seconds
    """For `end_lease`: when it ends, from now."""
