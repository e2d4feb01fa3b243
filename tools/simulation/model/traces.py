"""The model's rule for traces: they do not count when a request is compared with the first one under its key."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from cqueue.server.core.types.jobs import Options
from cqueue.server.core.types.operations import NewJob, Scoped


def without_trace(part: Any) -> Any:
    """An operation that adds jobs, or a part of such an operation, as a client without tracing would send it."""
    if isinstance(part, Scoped):
        return replace(part, operation=without_trace(part.operation))
    if not isinstance(part, NewJob):
        return replace(part, jobs=[without_trace(each) for each in part.jobs])
    options = part.options or Options()
    tags = dict(options.tags or {})
    tags.pop("traceparent", None)
    tags.pop("tracestate", None)
    options = replace(options, tags=tags or None)
    return replace(part, options=None if options == Options() else options)
