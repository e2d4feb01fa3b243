"""The tracer provider of the tests, and the features under which repeated calls must stay recognised."""

from functools import cache, partial

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_ON, Decision, Sampler, SamplingResult

from cqueue import otel
from tests.client.encrypted import encryption


class _Choice(Sampler):
    """Samples all spans, or none."""

    takes = True

    def should_sample(self, *arguments: object, **named: object) -> SamplingResult:
        return ALWAYS_ON.should_sample(*arguments, **named) if self.takes else SamplingResult(Decision.DROP)

    def get_description(self) -> str:
        return "all or none"


class Spans:
    """The spans that have ended since the test began."""

    def __init__(self, exporter: InMemorySpanExporter, sampler: _Choice) -> None:
        self.exporter, self.sampler = exporter, sampler

    def all(self) -> list[ReadableSpan]:
        """All spans, in the order in which they ended."""
        return list(self.exporter.get_finished_spans())

    def one(self, name: str) -> ReadableSpan:
        """The only span with this name."""
        [span] = [span for span in self.all() if span.name == name]
        return span


@cache
def _program() -> Spans:
    """Keep spans in memory; a process has only one tracer provider."""
    exporter, sampler = InMemorySpanExporter(), _Choice()
    provider = TracerProvider(sampler=sampler)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    return Spans(exporter, sampler)


@pytest.fixture
def spans() -> Spans:
    """The recorded spans, initially none."""
    program = _program()
    program.exporter.clear()
    program.sampler.takes = True
    return program


@pytest.fixture(params=["plain", "traced", "encrypted"])
def with_features(request):
    """Turns `App`, `Client` or `AsyncClient` into its plain, traced or encrypted kind. The last is traced, too."""
    _program().sampler.takes = True
    if request.param == "plain":
        return lambda kind: kind
    codec = encryption() if request.param == "encrypted" else None
    return lambda kind: partial(getattr(otel, kind.__name__), codec=codec)
