"""Removes the trace from the new jobs of an operation. Each try of a request has another trace, but is a repeat."""

from typing import Final

from msgspec.structs import replace

from cqueue.server.core.types.feature_level import fingerprint
from cqueue.server.core.types.jobs import Options
from cqueue.server.core.types.operations import ClientOperation, Enqueue, NewJob, Scoped, Spawn

TRACE_TAGS: Final = frozenset(("traceparent", "tracestate"))
"""Source: W3C Trace Context."""

_NO_OPTIONS: Final = Options()


def untraced_fingerprint(operation: ClientOperation) -> bytes:
    """The fingerprint that the operation would have without tracing; empty if none of its new jobs has a trace."""
    inner = operation.operation if type(operation) is Scoped else operation
    if type(inner) is not Enqueue and type(inner) is not Spawn:
        return b""
    for new in inner.new_jobs:
        if new.options is None or not new.options.tags:
            continue
        if not TRACE_TAGS.isdisjoint(new.options.tags):
            untraced = _without_traces(inner)
            return fingerprint(Scoped(operation.reach, untraced) if type(operation) is Scoped else untraced)
    return b""


def _without_traces(operation: Enqueue | Spawn) -> Enqueue | Spawn:
    if isinstance(operation, Enqueue):
        return Enqueue(list(map(_without_trace, operation.jobs)))
    return Spawn([replace(item, jobs=list(map(_without_trace, item.jobs))) for item in operation.jobs])


def _without_trace(new: NewJob) -> NewJob:
    if new.options is None or not new.options.tags:
        return new
    tags = {name: value for name, value in new.options.tags.items() if name not in TRACE_TAGS}
    options = replace(new.options, tags=tags or None)
    return replace(new, options=None if options == _NO_OPTIONS else options)
