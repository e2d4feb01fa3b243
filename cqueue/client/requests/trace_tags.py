"""Adds the tags of a trace to new jobs, where these tags fit. `cqueue.otel` makes the tags."""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec import Raw

from cqueue.client.requests.request import Request
from cqueue.client.values.values import encode

TAGS_MAX: Final = 16
BODY_BYTES_MAX: Final = 1_048_576
"""The limit for a job's tags, and the default for a request. Source: docs/reference/api/jobs.md#put-jobsenqueue."""

_fields: Final = msgspec.json.Decoder(dict[str, Raw]).decode
_items: Final = msgspec.json.Decoder(list[Raw]).decode


def traced_job(job: bytes, trace_tags: Mapping[str, str]) -> bytes:
    """The JSON of a job with these tags, unless the job has a trace of its own or too many tags."""
    fields = _fields(job)
    tags = msgspec.json.decode(fields.get("tags", b"{}"))
    # Tags that are not an object are left for the node to refuse.
    if not isinstance(tags, dict):
        return job
    if "traceparent" in tags or len(tags) + len(trace_tags) > TAGS_MAX:
        return job
    return encode({**fields, "tags": {**tags, **trace_tags}})


def traced[T](call: Request[T], trace_tags: Mapping[str, str] | None) -> Request[T]:
    """An enqueue, or a report with new jobs, with these tags in each job, unless they make the request too large."""
    if not trace_tags or not call.body:
        return call
    if call.target.endswith("/enqueue"):
        body = _traced_jobs(call.body, trace_tags)
    else:
        report = _fields(call.body)
        body = encode(report | {"enqueue": Raw(_traced_jobs(bytes(report["enqueue"]), trace_tags))})
    return _with_body(call, body)


def traced_each[T](call: Request[T], traces: Sequence[Mapping[str, str]]) -> Request[T]:
    """Like `traced`, for an enqueue of a list of jobs. `traces` has the tags for each job, which may be empty."""
    if not any(traces):
        return call
    jobs = zip(_items(call.body or b""), traces, strict=True)
    return _with_body(call, encode([Raw(traced_job(bytes(job), tags)) if tags else job for job, tags in jobs]))


def _with_body[T](call: Request[T], body: bytes) -> Request[T]:
    if len(call.body or b"") <= BODY_BYTES_MAX < len(body):
        return call
    return call._replace(body=body, untraced_body=call.untraced_body or call.body)


def _traced_jobs(jobs: bytes, trace_tags: Mapping[str, str]) -> bytes:
    if not jobs.startswith(b"["):
        return traced_job(jobs, trace_tags)
    return encode([Raw(traced_job(bytes(job), trace_tags)) for job in _items(jobs)])
