"""Turns a message of kombu into the payload and options of a job, and back.

The payload is the message, as kombu's transports for Redis and SQS store it. Two differences make it readable: a body
of text stays text, and the payload begins with Celery's short descriptions of the task's arguments.
"""

from __future__ import annotations

import base64
from datetime import datetime
from hashlib import sha256
from typing import Any, Final

from celery import current_app
from celery.utils.time import maybe_make_aware
from kombu.utils.json import dumps, loads

from cqueue.client.job_fields import JobOptions
from cqueue.worker.outcomes import text_of

Message = dict[str, Any]

TASK_ID: Final = "task_id"
"""The tag with Celery's id of the task."""
NAME_CHARS_MAX: Final = 128
"""The longest type and tag. Source: docs/reference/api/jobs.md#put-jobsenqueue."""
PRIORITY: Final = 500
"""The priority of a job whose task has the priority 0. It is also the default of queues."""
ATTEMPTS_MAX: Final = 100
"""Far more than `holder.LOST_MAX`: a worker has to give a task up, because a node cannot reach the result backend."""
MALFORMED: Final = (ValueError, LookupError, TypeError, AttributeError)
"""What decoding raises for a payload that is no message."""
_SHOWN: Final = {"argsrepr": "args", "kwargsrepr": "kwargs"}


def payload_of(message: Message) -> str:
    """Encode a message as JSON."""
    headers, body, encoding = dict(message["headers"]), message["body"], "utf-8"
    shown = {name: text_of(str(headers.pop(header))) for header, name in _SHOWN.items() if header in headers}
    if not isinstance(body, str):
        body, encoding = base64.b64encode(body).decode(), "base64"
    properties = {**message["properties"], "body_encoding": encoding}
    return str(dumps({**shown, **message, "body": body, "headers": headers, "properties": properties}))


def message_of(payload: Message | bytes) -> Message:
    """Decode a message. Raises one of `MALFORMED` for any other payload."""
    message: Message = loads(payload) if isinstance(payload, bytes) else payload
    message["headers"].update({header: message.pop(name) for header, name in _SHOWN.items() if name in message})
    message["properties"]["delivery_tag"] = None
    return message


def options_of(message: Message, *, is_high_first: bool) -> JobOptions:
    """The options of the job for a task. Its `expires` is left to the worker, which records the task as revoked."""
    headers, priority = message["headers"], min(int(message["properties"].get("priority") or 0), PRIORITY)
    options: JobOptions = {"priority": PRIORITY + (-priority if is_high_first else priority)}
    if "task" in headers:
        options["type"] = headers["task"][-NAME_CHARS_MAX:]
        options["tags"] = {TASK_ID: tag_of(headers.get("id"))}
    if headers.get("eta"):
        options["run_at"] = time_of(headers["eta"])
    return {**options, "max_attempts": ATTEMPTS_MAX}


def time_of(header: str) -> datetime:
    """The time in a header. Without a time zone, it has that of the application."""
    time: datetime = maybe_make_aware(datetime.fromisoformat(header), current_app.timezone)
    return time


def tag_of(task_id: object) -> str:
    """The value of the tag `TASK_ID`. An id that cannot be a tag is replaced by its hash."""
    text = str(task_id)
    if len(text) <= NAME_CHARS_MAX and text.isprintable():
        return text
    return sha256(text.encode(errors="replace")).hexdigest()
