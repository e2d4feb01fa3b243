"""Turns a message of kombu into the payload and options of a job, and back.

The payload is the message, as kombu's transports for Redis and SQS store it. Two differences make it readable: a body
of text stays text, and the payload begins with Celery's short descriptions of the task's arguments. An operator
may correct those, which a worker notices because the headers have the original descriptions.
"""

import ast
import base64
from contextvars import ContextVar
from datetime import datetime
from hashlib import sha256
from typing import Any, Final

from celery import current_app
from celery.utils.time import maybe_make_aware
from kombu import compression, serialization
from kombu.utils.json import dumps, loads

from cqueue.client.job_fields import JobOptions
from cqueue.worker.outcomes import text_of

Message = dict[str, Any]

TASK_ID: Final = "task_id"
"""The tag with Celery's id of the task."""
TAGS: Final = "cqueue_tags"
"""The header with further tags of a task. Its result, and the tasks that it sends, get these tags, too."""
CHORD: Final = "celery_chord"
"""The header, and the attribute of the job, with the id of the chord that needs a task; see `erased_chords`."""
HIDDEN: Final = "(hidden)"
KEY_PREFIX: Final = "global_keyprefix"
"""The field of a message with this option of its sender. The messages of version 0.8 lack the field."""
NAME_CHARS_MAX: Final = 128
"""The longest type and tag. Source: docs/reference/api/jobs.md#put-jobsenqueue."""
PRIORITY: Final = 500
"""The priority of a job whose task has the priority 0. It is also the default of queues."""
ATTEMPTS_MAX: Final = 100
"""Far more than `holder.LOST_MAX`: a worker has to give a task up, because a node cannot reach the result backend."""
COMPRESS_BYTES: Final = 2**19
"""Larger tasks and results are compressed. It is half of the default `--body-bytes-max`, as JSON adds escapes."""
MALFORMED: Final = (ValueError, LookupError, TypeError, AttributeError)
"""What decoding raises for a payload that is no message."""
_SHOWN: Final = {"argsrepr": "args", "kwargsrepr": "kwargs"}
_KNOWN_TYPES: Final = frozenset(f"application/{it}" for it in ("json", "x-python-serialize", "x-yaml", "x-msgpack"))
_hidden_task: ContextVar[object] = ContextVar("hidden_task", default=None)
"""The id of the caller's last task, if its arguments were hidden."""


def may_be_encrypted(content_type: object) -> bool:
    """Whether a message comes from a serializer that cqueue does not know. Then nothing may quote the task's values."""
    return content_type not in _KNOWN_TYPES


def hide_arguments(task: Message) -> None:
    """Replace Celery's descriptions of the arguments, if the task may be encrypted."""
    headers, is_hidden = task["headers"], may_be_encrypted(task["content-type"])
    _hidden_task.set(headers.get("id") if is_hidden else None)
    if is_hidden:
        headers.update(dict.fromkeys(_SHOWN.keys() & headers.keys(), HIDDEN))


def hide_in_event(message: Message) -> None:
    """Do the same in the event `task-sent`, which Celery sends right after its task."""
    if _hidden_task.get() and message["content-type"] == "application/json" and isinstance(message["body"], str):
        event = loads(message["body"])
        if isinstance(event, dict) and (event.get("type"), event.get("uuid")) == ("task-sent", _hidden_task.get()):
            message["body"] = dumps(event | {"args": HIDDEN, "kwargs": HIDDEN})


def payload_of(message: Message) -> str:
    """Encode a message as JSON."""
    headers, body, encoding = message["headers"], message["body"], "utf-8"
    shown = {name: text_of(str(headers[header])) for header, name in _SHOWN.items() if header in headers}
    if isinstance(body, bytes) and message["content-type"] == "application/json" and not headers.get("compression"):
        body = body.decode()  # from `celery migrate`
    if not isinstance(body, str):
        body, encoding = base64.b64encode(body).decode(), "base64"
    properties = {**message["properties"], "body_encoding": encoding}
    return str(dumps({**shown, **message, "body": body, "properties": properties}))


def message_of(payload: Message | bytes) -> Message:
    """Decode a message. Raises one of `MALFORMED` for any other payload."""
    message: Message = loads(payload) if isinstance(payload, bytes) else payload
    shown = {header: message[name] for header, name in _SHOWN.items() if name in message}
    message["headers"] = shown | message["headers"]  # Version 0.7 has stored the descriptions only once.
    message["properties"]["delivery_tag"] = None
    if message["properties"].get("body_encoding") == "utf-8":  # kombu before 5.4 does not know this name.
        del message["properties"]["body_encoding"]
    return message


def compressed(message: Message) -> Message:
    """The message with the compression that the setting `task_compression` would give it, unless it has one."""
    if message["headers"].get("compression"):
        return message
    body, method = compression.compress(message["body"], "zlib")
    return {**message, "body": body, "headers": {**message["headers"], "compression": method}}


def body_of(message: Message, accept: list[str]) -> Any:
    """Decode the body of a stored message, if it has one of the accepted formats."""
    body = base64.b64decode(message["body"]) if message["properties"].get("body_encoding") else message["body"]
    if method := message["headers"].get("compression"):
        body = compression.decompress(body, method)
    accepted = serialization.prepare_accept_content(accept)
    return serialization.loads(body, message["content-type"], message["content-encoding"], accept=accepted)


def apply_corrections(message: Message) -> None:
    """Copy the arguments that an operator has changed at the beginning of the payload into the message's body.

    Raises:
        ValueError: the description is no literal, or Celery has shortened or hidden a part of the arguments in it.
    """
    headers = message["headers"]
    for position, (header, name) in enumerate(_SHOWN.items()):
        if name not in message or message[name] == text_of(str(headers[header])):
            continue
        try:
            body, wanted = loads(message["body"]), _value_of(message[name])
            is_whole = body[position] == wanted or body[position] == _value_of(headers[header])
        except (SyntaxError, *MALFORMED):
            is_whole = False
        if not is_whole or type(wanted) is not type(body[position]):
            raise ValueError(
                f"cannot apply the edited `{name}`: the new value is invalid, or the original arguments are truncated,"
                f" hidden or not JSON. Remove `{name}` from the payload, and edit the arguments in `body` instead"
            )
        body[position] = wanted
        message["body"], headers[header] = dumps(body), str(message[name])


def _value_of(description: object) -> Any:
    return loads(dumps(ast.literal_eval(description) if isinstance(description, str) else description))


def options_of(message: Message, *, is_high_first: bool) -> JobOptions:
    """The options of the job for a task. Its `expires` is left to the worker, which records the task as revoked."""
    headers, priority = message["headers"], min(int(message["properties"].get("priority") or 0), PRIORITY)
    options: JobOptions = {"priority": PRIORITY + (-priority if is_high_first else priority)}
    if isinstance(headers.get("task"), str):
        options["type"] = headers["task"][-NAME_CHARS_MAX:]
        options["tags"] = {**tags_of(headers), TASK_ID: tag_of(headers.get("id"))}
    if headers.get(CHORD):
        options["attributes"] = {CHORD: str(headers[CHORD])}
    if headers.get("eta"):
        options["run_at"] = time_of(headers["eta"])
    return {**options, "max_attempts": ATTEMPTS_MAX}


def tags_of(headers: Any) -> dict[str, str]:
    """The tags in the header `TAGS`, from the headers of a message, or from Celery's context of a task."""
    given = (headers and headers.get(TAGS)) or {}
    if not isinstance(given, dict):
        raise TypeError(f"the header {TAGS} must be a dict of tags, such as {{'customer': '4711'}}")
    return {name: tag_of(value) for name, value in given.items()}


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
