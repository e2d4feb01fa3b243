"""OpenTelemetry spans for what the Python client does with jobs. docs/production/logging.md is the guide.

`Client` and `AsyncClient` behave like those of `cqueue`, and create spans when they send, receive and settle jobs.
`process` creates a span for the work on one job. A job enqueued within a trace carries the trace context in its tags,
so that its handler continues the same trace.

The module only creates spans; the program configures their export. It is separate from `cqueue.client`, which does not
need OpenTelemetry. Sources: OpenTelemetry's semantic conventions for messaging; W3C Trace Context.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, Unpack
from urllib.parse import urlsplit

import msgspec
from msgspec import Raw

try:
    from opentelemetry import trace
    from opentelemetry.context import Context
    from opentelemetry.trace import Link, Span, SpanKind, Status, StatusCode
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("cqueue.otel needs OpenTelemetry: pip install 'cqueue-client[otel]'") from missing

from cqueue import __version__
from cqueue.client import async_client, sync_client
from cqueue.client.job_fields import TYPE_DEFAULT
from cqueue.client.models import Enqueued, Job
from cqueue.client.requests.jobs import read_next
from cqueue.client.requests.request import Request
from cqueue.client.requests.trace_tags import traced
from cqueue.client.transport.retry import Attempts, RetryPolicy
from cqueue.errors import CqueueError
from cqueue.tasks import app
from cqueue.worker.context import Context as JobContext
from cqueue.worker.context import run_of
from cqueue.worker.outcomes import Parked, Suspended
from cqueue.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from cqueue.tasks.app_worker import AppWorker

__all__ = ["App", "AsyncClient", "Client", "process"]


TAG_CHARS_MAX: Final = 128
"""The limit for the value of a tag. Source: docs/reference/api/jobs.md#put-jobsenqueue."""
GENERATIONS_MAX: Final = 32
"""After so many jobs have each added the next one, a new trace begins, so that no trace grows for ever."""

OPERATIONS: Final = {
    "enqueue": "send",
    "dequeue": "receive",
    "conclude": "settle",
    "fail": "settle",
    "release": "settle",
}
"""The operations that have spans, for one job or several, and their types in the semantic conventions."""

_DEQUEUE: Final = "dequeue"
_PROCESS: Final = "process"
_QUEUE_DEFAULT: Final = "default"
_PROPAGATOR: Final = TraceContextTextMapPropagator()
_GENERATION: Final = "cqueue"
"""The entry of `tracestate` that counts these jobs. Each span passes it on to its children."""

_read_jobs: Final = msgspec.json.Decoder(dict[str, Raw] | list[dict[str, Raw]]).decode
_read: Final = msgspec.json.Decoder().decode
_tracer: Final = trace.get_tracer("cqueue", __version__)


class TracedPolicy(RetryPolicy):
    """A `RetryPolicy` that creates a span for each request."""

    def attempts[T](self, call: Request[T]) -> Attempts[T]:
        """Run a request like `RetryPolicy`, in a span if it enqueues, dequeues, concludes, fails or releases jobs."""
        place, _, verb = call.target.rpartition("/")
        if verb not in OPERATIONS or not place.startswith("/jobs"):
            return (yield from super().attempts(call))
        if verb == _DEQUEUE:
            return (yield from self._receive(call))
        attributes: dict[str, Any] = {}
        if verb == "enqueue":
            jobs = _jobs_of(call)
            attributes = _about([_field_of(job, "queue", _QUEUE_DEFAULT) for job in jobs])
            attributes |= _about_types([_field_of(job, "type", TYPE_DEFAULT) for job in jobs])
        elif place != "/jobs":
            attributes = {"messaging.message.id": place.rpartition("/")[2]}
        begun_ns = time.time_ns()
        span = _begun(verb, attributes, begun_ns)
        try:
            if verb == "enqueue" and not call.is_encoded:
                call = traced(call, _tags_of(span))
            result = yield from super().attempts(call)
        except CqueueError as error:
            _failed(span, error.code)
            raise
        else:
            if call.read is read_next:
                self._received(call, result, begun_ns)
            elif isinstance(result, Enqueued | list):
                span.set_attributes(_about_result(result))
            return result
        finally:
            self._end(span)

    def _receive[T](self, call: Request[T]) -> Attempts[T]:
        """Create a span after a dequeue has returned, if it returned jobs or failed."""
        begun_ns = time.time_ns()
        try:
            result = yield from super().attempts(call)
        except CqueueError as error:
            span = _begun(_DEQUEUE, self._consumer_of(call), begun_ns)
            _failed(span, error.code)
            self._end(span)
            raise
        self._received(call, result, begun_ns)
        return result

    def _consumer_of(self, call: Request[Any]) -> dict[str, Any]:
        consumer = call.consumer or self.consumer
        return {} if consumer is None else {"messaging.client.id": consumer}

    def _received[T](self, call: Request[T], result: T, begun_ns: int) -> None:
        """Create the span for the jobs that were received, if there are any."""
        attributes = self._consumer_of(call)
        jobs = [job for job in (result if isinstance(result, list) else [result]) if isinstance(job, Job)]
        if jobs:
            attributes |= _about([job.queue for job in jobs]) | _about_types([job.type for job in jobs])
            if isinstance(result, list):
                attributes["messaging.batch.message_count"] = len(jobs)
            else:
                attributes["messaging.message.id"] = str(jobs[0].id)
            links = [Link(creator.get_span_context()) for creator in map(_creator_of, jobs) if creator is not None]
            self._end(_begun(_DEQUEUE, attributes, begun_ns, links))

    def _end(self, span: Span) -> None:
        node = urlsplit(self.preferred)
        if node.hostname is not None:
            span.set_attribute("server.address", node.hostname)
        if node.port is not None:
            span.set_attribute("server.port", node.port)
        span.end()


class Client(sync_client.Client):
    """`cqueue.Client` with spans."""

    _policy_type = TracedPolicy


class AsyncClient(async_client.AsyncClient):
    """`cqueue.AsyncClient` with spans."""

    _policy_type = TracedPolicy


class App(app.App):
    """`cqueue.App` whose calls and tasks have spans."""

    _client_types = (Client, AsyncClient)

    def _trace_tags(self) -> dict[str, str]:
        return _tags_of(trace.get_current_span())

    def worker(self, **settings: Unpack[WorkerSettings]) -> "AppWorker":  # noqa: UP037 - for `inspect.signature`
        """Create a worker as `cqueue.App` does, with a middleware that runs each job in a span."""
        if process not in self._middleware:
            self._middleware.insert(0, process)
        return super().worker(**settings)


@contextmanager
def process(job: Job, _context: object = None) -> Iterator[Span]:
    """Create a span for the work on a job, in the trace that enqueued it. Also usable as worker middleware.

    Spans created within it belong to that trace. A job without trace context joins the current trace.
    """
    parent, links = _place_of(job)
    attributes = {**_about([job.queue]), **_about_types([job.type]), "messaging.message.id": str(job.id)}
    with _tracer.start_as_current_span(
        f"{_PROCESS} {job.queue}",
        context=None if parent is None else trace.set_span_in_context(parent),
        kind=SpanKind.CONSUMER,
        attributes={**_named(_PROCESS, _PROCESS), **attributes},
        links=links,
    ) as span:
        if isinstance(_context, JobContext):
            run_of(_context).trace_tags = _tags_of(span)
        try:
            yield span
        except Parked, Suspended:  # the job goes on later, in a span of its own
            raise
        except BaseException as error:
            span.set_attribute("error.type", type(error).__qualname__)
            raise


def _place_of(job: Job) -> tuple[Span | None, list[Link]]:
    """The parent and the links of the span for a job's work. With None, the parent is the current span."""
    creator = _creator_of(job)
    if creator is None:
        return None, []
    current = trace.get_current_span().get_span_context()
    links = [Link(current)] if current.is_valid else []
    made = creator.get_span_context()
    counted = made.trace_state.get(_GENERATION, "")
    generation = int(counted) if counted.isdecimal() else 0
    if generation >= GENERATIONS_MAX:
        return trace.INVALID_SPAN, [Link(made), *links]
    others = [entry for entry in made.trace_state.items() if entry[0] != _GENERATION]
    state = trace.TraceState([(_GENERATION, str(generation + 1)), *others])
    parent = trace.SpanContext(made.trace_id, made.span_id, made.is_remote, made.trace_flags, state)
    return trace.NonRecordingSpan(parent), links


def _begun(verb: str, attributes: dict[str, Any], begun_ns: int, links: list[Link] | None = None) -> Span:
    queue = attributes.get("messaging.destination.name")
    return _tracer.start_span(
        verb if queue is None else f"{verb} {queue}",
        kind=SpanKind.PRODUCER if verb == "enqueue" else SpanKind.CLIENT,
        attributes={**_named(verb, OPERATIONS[verb]), **attributes},
        links=links,
        start_time=begun_ns,
    )


def _named(verb: str, kind: str) -> dict[str, Any]:
    return {"messaging.system.name": "cqueue", "messaging.operation.name": verb, "messaging.operation.type": kind}


def _about(queues: list[str]) -> dict[str, Any]:
    """Return the span attribute that names the queue, or no attribute if the jobs are in different queues."""
    return {"messaging.destination.name": queues[0]} if len(set(queues)) == 1 else {}


def _about_types(types: list[str]) -> dict[str, Any]:
    """Return the span attribute that names the task, or no attribute if the jobs have different types."""
    return {"messaging.cqueue.job.type": types[0]} if len(set(types)) == 1 else {}


def _about_result(result: Enqueued | list[Any]) -> dict[str, Any]:
    if isinstance(result, list):
        return {"messaging.batch.message_count": len(result)}
    return {"messaging.message.id": str(result.id)}


def _failed(span: Span, code: str) -> None:
    span.set_attribute("error.type", code)
    span.set_status(Status(StatusCode.ERROR))


def _jobs_of(call: Request[Any]) -> list[dict[str, Raw]]:
    read = _read_jobs(call.body or b"{}")
    return read if isinstance(read, list) else [read]


def _field_of(job: dict[str, Raw], name: str, default: str) -> str:
    return str(_read(job[name])) if name in job else default


def _tags_of(span: Span) -> dict[str, str]:
    """The tags with which a new job continues the trace of a span; none if the span is not sampled."""
    tags: dict[str, str] = {}
    if span.get_span_context().trace_flags.sampled:
        _PROPAGATOR.inject(tags, trace.set_span_in_context(span))
    if len(tags.get("tracestate", "")) > TAG_CHARS_MAX:
        del tags["tracestate"]
        generation = span.get_span_context().trace_state.get(_GENERATION, "")
        if 0 < len(generation) <= len(str(GENERATIONS_MAX)):
            tags["tracestate"] = f"{_GENERATION}={generation}"
    return tags


def _creator_of(job: Job) -> Span | None:
    """The span in which a job was enqueued; None: the job carries no trace context."""
    # With an empty context: otherwise invalid tags would yield the current span.
    found = trace.get_current_span(_PROPAGATOR.extract(job.tags, Context()))
    return found if found.get_span_context().is_valid else None
