"""The request that sends a message to a workflow. docs/workflows/signals.md is the guide."""

import os
from typing import Any, Final

from cqueue.client.job_fields import NewJob
from cqueue.client.models import Sent
from cqueue.client.requests.inherited_tags import check_outgoing
from cqueue.client.requests.jobs import enqueue
from cqueue.client.requests.minimal import MINIMAL
from cqueue.client.requests.options import WhichJob, id_of
from cqueue.client.requests.request import Request, RetryMode, encode_fields, path, reader, without_none

NO_RECEIVER: Final = "no_receiver"
STARTS_MAX: Final = 5
"""How often one call starts a workflow that then ends before the message arrives."""


def send(
    name: str,
    value: Any,
    *,
    job: WhichJob | None = None,
    unique_key: str | None = None,
    queue: str | None = None,
    start: NewJob | None = None,
    message_id: str | None = None,
) -> Request[Sent]:
    """Send a message, which queues behind the earlier ones. Each `wait_for(name)` of the workflow takes the next.

    Name the receiver in one of three ways: as a `job`; by the `unique_key` that it holds in `queue`; or with `start`,
    a new job with a `unique_key`, which is enqueued unless an unfinished job holds that key.

    A `message_id` counts once, so pass the id of the event if your program may repeat the call. The default is random.
    """
    if [job, unique_key, start].count(None) != 2:  # noqa: PLR2004
        raise TypeError("expected exactly one of the arguments job, unique_key and start")
    if queue is not None and unique_key is None:
        raise TypeError("queue: this argument requires unique_key")
    check_value(value)
    check_outgoing(value)
    fields = {"name": name, "value": value, "message_id": id_or_random(message_id)}
    if job is not None:
        target = path("jobs", id_of(job), "answer")
        return Request("POST", target, reader(Sent), encode_fields(fields), RetryMode.WITH_KEY, prefer=MINIMAL)
    if start is not None:
        unique_key = key_of(start)
        queue = start.get("queue")
    body = encode_fields(fields | without_none({"queue": queue, "unique_key": unique_key}))
    starting = None if start is None else enqueue(**_sharing_its_key(start))
    return Request("POST", "/jobs/answer", reader(Sent), body, RetryMode.WITH_KEY, start=starting)


def _sharing_its_key(start: NewJob) -> NewJob:
    """Let the start be a duplicate of any job that has just taken its key: the message is for that job then."""
    return start if start.get("unique_replace") else {**start, "unique_scope": "unfinished"}


def check_value(value: Any) -> None:
    """Raise `ValueError` for None. With a codec, the node could not see that value."""
    if value is None:
        raise ValueError("a message cannot be None, which wait_for returns after its timeout: send True instead")


def id_or_random(message_id: str | None) -> str:
    """The id of a message."""
    return os.urandom(16).hex() if message_id is None else message_id


def key_of(start: NewJob) -> str:
    """The unique key by which messages find a new job. Other scopes do not hold the key for just the job's life."""
    if not start.get("unique_key"):
        raise ValueError("a job that starts with a message needs a unique_key, by which later messages find the job")
    if start.get("unique_scope") not in {None, "unfinished"} or start.get("unique_seconds"):
        raise ValueError("a job that starts with a message needs the unique_scope 'unfinished', which is the default")
    return start["unique_key"]
