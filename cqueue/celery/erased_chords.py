"""Lets a chord fail if one of its tasks is erased. Otherwise the chord would wait for that task for ever.

Each job that a chord needs has the chord's id in the attribute `celery_chord`, and the store has a delayed *record*
with the chord's body. An erasure of such a job makes the record ready (`web/routes/erasure.py`). A worker leases it,
and fails the body.
"""

import base64
import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from celery import signals
from kombu import serialization
from kombu.utils.encoding import ensure_bytes

from cqueue.celery import messages
from cqueue.celery.store import Value


def signatures_in(signature: Any) -> Iterator[Any]:
    """Yield a signature, all its parts and the rest of its chain, except for the headers of chords."""
    yield signature
    kind = signature.get("subtask_type")
    inner = [signature["kwargs"]["body"]] if kind == "chord" else signature["kwargs"].get("tasks", ()) if kind else ()
    for each in filter(None, [*inner, *(signature["options"].get("chain") or ())]):
        yield from signatures_in(each)


def chord_of(signatures: Iterable[Any]) -> str | None:
    """The id of the chord that waits for one of these signatures, if there is one."""
    for signature in signatures:
        for each in signatures_in(signature):
            if each["options"].get("chord") and each["options"].get("group_id"):
                return str(each["options"]["group_id"])
    return None


def record_of(body: Any, serializer: str) -> str:
    """Encode the body of a chord with the serializer of tasks, which may encrypt."""
    content_type, encoding, data = serialization.dumps(_without_arguments(body), serializer)
    stored = {"content-type": content_type, "content-encoding": encoding, "properties": {"body_encoding": "base64"}}
    return json.dumps({**stored, "headers": {}, "body": base64.b64encode(ensure_bytes(data)).decode()})


def body_in(record: Value, accept: list[str]) -> Any:
    """Decode what `record_of` has returned."""
    return messages.body_of(json.loads(record), accept)


def _without_arguments(part: Any) -> Any:
    """Copy a signature, or a list of them, for a workflow that only fails. Only its errbacks need their arguments."""
    if part is None or isinstance(part, str):
        return part
    if not isinstance(part, dict):
        return [_without_arguments(each) for each in part]
    inner = part["kwargs"] if part.get("subtask_type") in {"chain", "group", "chord"} else {}
    kwargs = {name: _without_arguments(inner[name]) for name in inner.keys() & {"tasks", "header", "body"}}
    options = part.get("options") or {}
    later = {name: _without_arguments(options[name]) for name in options.keys() & {"chain", "chord", "link"}}
    kind = part["subtask_type"] if inner else None
    return {**part, "args": (), "kwargs": kwargs, "options": options | later, "subtask_type": kind}


@signals.before_task_publish.connect(weak=False)  # type: ignore[untyped-decorator]
def _name_chord(body: Any, headers: dict[str, Any], **_: Any) -> None:
    """Put the chord that needs a task into a header, while the task's workflow is not serialized yet."""
    if not isinstance(body, tuple):  # version 1 of Celery's protocol
        return
    workflow = body[2]
    with suppress(*messages.MALFORMED):  # A signature that a program has written as a dict may lack fields.
        chord = headers.get("group") if workflow.get("chord") else chord_of(workflow.get("chain") or ())
        headers.pop(messages.CHORD, None)
        if chord:
            headers[messages.CHORD] = chord
