"""`cqueue.otel`: spans follow the messaging conventions, and one trace leads from the enqueue to the handler."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Iterator

import pytest
from opentelemetry import trace
from opentelemetry.trace import SpanKind, StatusCode
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

import cqueue
from cqueue import App, Refused, otel, testing
from cqueue.client.requests.trace_tags import TAGS_MAX
from cqueue.otel import TAG_CHARS_MAX
from cqueue.relay import SQLite
from cqueue.tasks.kept_calls import UNSORTED
from cqueue.worker.outcomes import Suspended
from tests.client.encrypted import encryption
from tests.client.traced import Spans, spans, with_features

__all__ = ["spans", "with_features"]


@pytest.fixture
def queue() -> Iterator[testing.LocalQueue]:
    """A test node."""
    with testing.queue() as made:
        yield made


@pytest.fixture
def client(queue: testing.LocalQueue) -> Iterator[otel.Client]:
    """A client with spans and a consumer name."""
    with otel.Client(queue.address, consumer="mailer-1") as made:
        yield made


def test_producer_and_worker_are_in_one_trace(client: otel.Client, spans: Spans) -> None:
    """The worker's span is a child of the enqueue, and links to its own earlier span."""
    tracer = trace.get_tracer("test")
    with tracer.start_as_current_span("request"):
        client.enqueue({"to": "ada"}, queue="mail")
    with tracer.start_as_current_span("loop"):
        job = client.dequeue(queue="mail")
        with otel.process(job), tracer.start_as_current_span("smtp"):
            pass
        client.conclude(job)
    request, sent, loop, work, smtp = (
        spans.one(name) for name in ("request", "enqueue mail", "loop", "process mail", "smtp")
    )
    assert sent.parent == request.context
    assert work.parent is not None
    assert (work.parent.trace_id, work.parent.span_id) == (request.context.trace_id, sent.context.span_id)
    assert [link.context for link in work.links] == [loop.context]
    assert smtp.parent == work.context
    received, settled = spans.one("dequeue mail"), spans.one("conclude")
    assert received.parent == settled.parent == loop.context
    assert [link.context.span_id for link in received.links] == [sent.context.span_id]


def test_spans_have_the_attributes_of_the_conventions(
    client: otel.Client, queue: testing.LocalQueue, spans: Spans
) -> None:
    """System, operation, queue, message and node."""
    client.enqueue(queue="mail")
    job = client.dequeue(queue="mail")
    with otel.process(job):
        client.fail(job, retry_in_seconds=0)
    client.release(client.dequeue(queue="mail"))
    port = int(queue.address.rpartition(":")[2])
    node = {"server.address": "127.0.0.1", "server.port": port}
    of_mail = {"messaging.destination.name": "mail", "messaging.message.id": "1", "messaging.cqueue.job.type": job.type}
    told = {span.name: (span.kind, dict(span.attributes or {})) for span in spans.all()}
    kinds = {"enqueue mail": SpanKind.PRODUCER, "process mail": SpanKind.CONSUMER}
    expected = {
        "enqueue mail": {"messaging.operation.type": "send", **of_mail, **node},
        "dequeue mail": {"messaging.operation.type": "receive", "messaging.client.id": "mailer-1", **of_mail, **node},
        "process mail": {"messaging.operation.type": "process", **of_mail},
        "fail": {"messaging.operation.type": "settle", "messaging.message.id": "1", **node},
        "release": {"messaging.operation.type": "settle", "messaging.message.id": "1", **node},
    }
    for name, attributes in expected.items():
        named = {"messaging.system.name": "cqueue", "messaging.operation.name": name.partition(" ")[0]}
        assert told.pop(name) == (kinds.get(name, SpanKind.CLIENT), named | attributes), name
    assert not told


def test_a_batch_has_one_span_and_each_job_carries_its_context(client: otel.Client, spans: Spans) -> None:
    """With the number of jobs, a common queue, and a link to each creator."""
    client.enqueue_many([{"payload": 1, "queue": "a"}, {"payload": 2, "queue": "b"}])
    jobs = client.dequeue_many(10, queues=["a"]) + client.dequeue_many(10, queues=["b"])
    assert [job.payload for job in jobs] == [1, 2]
    assert len({job.tags["traceparent"] for job in jobs}) == 1
    client.conclude_many(jobs)
    sent = spans.one("enqueue")
    assert (sent.attributes or {})["messaging.batch.message_count"] == 2
    for name, count in (("dequeue a", 1), ("dequeue b", 1), ("conclude", 2)):
        assert (spans.one(name).attributes or {})["messaging.batch.message_count"] == count
    assert [link.context.span_id for link in spans.one("dequeue a").links] == [sent.context.span_id]


def test_settling_a_job_and_receiving_the_next_one_are_two_spans(client: otel.Client, spans: Spans) -> None:
    """Of one request. Without a next job there is only the first."""
    client.enqueue_many([{"queue": "mail"}, {"queue": "mail"}])
    first = client.dequeue(queue="mail")
    assert first is not None
    spans.exporter.clear()
    second = client.conclude_and_next(first, queue="mail")
    assert second is not None
    assert spans.one("conclude").attributes["messaging.message.id"] == "1"  # type: ignore[index]
    received = spans.one("dequeue mail")
    assert received.attributes["messaging.message.id"] == "2"  # type: ignore[index]
    assert received.attributes["messaging.client.id"] == "mailer-1"  # type: ignore[index]
    assert len(received.links) == 1
    spans.exporter.clear()
    assert client.conclude_and_next(second, queue="mail") is None
    assert [span.name for span in spans.all()] == ["conclude"]


def test_a_dequeue_that_finds_nothing_has_no_span(client: otel.Client, spans: Spans) -> None:
    """Nor do reads."""
    assert client.dequeue() is None
    assert client.dequeue_many(3) == []
    client.stats()
    assert spans.all() == []


def test_failures_have_an_error_type(client: otel.Client, spans: Spans) -> None:
    """The code of an error, or the type of a handler's exception."""
    with pytest.raises(Refused):
        client.conclude(99)
    with pytest.raises(Refused):
        client.enqueue(queue="")
    with pytest.raises(Refused):
        client.dequeue(lease_seconds=-1)
    client.enqueue()
    job = client.dequeue()
    with pytest.raises(LookupError), otel.process(job):
        raise KeyError("gone")
    failed = {
        span.name: (span.attributes or {})["error.type"]
        for span in spans.all()
        if span.status.status_code is StatusCode.ERROR
    }
    assert failed == {
        "conclude": "not_found",
        "enqueue ": "invalid_field",
        "dequeue": "invalid_field",
        "process default": "KeyError",
    }


def test_a_handler_that_lets_its_job_wait_has_not_failed(client: otel.Client, spans: Spans) -> None:
    """Its span has no error."""
    client.enqueue()
    job = client.dequeue()
    with pytest.raises(Suspended), otel.process(job):
        raise Suspended("approval", 60)
    span = spans.one("process default")
    assert (span.status.status_code, "error.type" in (span.attributes or {})) == (StatusCode.UNSET, False)


def test_jobs_keep_their_own_tags_and_payloads(client: otel.Client, spans: Spans) -> None:
    """The context is added; large numbers and an existing context stay unchanged."""
    own = "00-11111111111111111111111111111111-2222222222222222-01"
    client.enqueue(2**70, tags={"tenant": "a"})
    client.enqueue(tags={"traceparent": own})
    first, second = client.dequeue_many(2)
    assert (first.payload, first.tags["tenant"], len(first.tags)) == (2**70, "a", 2)
    assert second.tags == {"traceparent": own}
    with otel.process(second):
        pass
    assert f"{spans.one('process default').context.trace_id:x}" == "1" * 32


def test_a_job_with_the_maximum_of_tags_carries_no_context(client: otel.Client, spans: Spans) -> None:
    """It is enqueued, and its handler starts a new trace."""
    client.enqueue(tags={f"t{number}": "x" * TAG_CHARS_MAX for number in range(TAGS_MAX)})
    job = client.dequeue()
    assert len(job.tags) == TAGS_MAX
    with otel.process(job):
        pass
    work = spans.one("process default")
    assert work.parent is None
    assert not work.links


def test_an_unsampled_context_is_not_added(client: otel.Client, spans: Spans, monkeypatch) -> None:
    """The job gets no tags."""
    monkeypatch.setattr(spans.sampler, "takes", False)
    client.enqueue(queue="mail")
    assert client.dequeue(queue="mail").tags == {}
    assert spans.all() == []


def test_async_client_and_streams_create_the_same_spans(queue: testing.LocalQueue, spans: Spans) -> None:
    """They share the retry policy that creates them."""

    async def run() -> None:
        async with otel.AsyncClient(queue.address) as client:
            await client.enqueue(queue="mail")
            async with client.stream(queues=["mail"]) as stream:
                async for job in stream:
                    with otel.process(job):
                        await stream.conclude_many([job])
                    break

    asyncio.run(run())
    assert [span.name for span in spans.all()] == ["enqueue mail", "conclude", "process mail"]
    sent, settled, work = spans.all()
    assert settled.parent == work.context
    assert work.context.trace_id == sent.context.trace_id


def test_calls_that_share_a_request_have_their_own_spans(queue: testing.LocalQueue, spans: Spans) -> None:
    """Each in the trace of its caller; the job carries the context of its own span."""
    tracer = trace.get_tracer("test")

    async def run() -> None:
        async def add(client: otel.AsyncClient, number: int) -> None:
            with tracer.start_as_current_span(f"request {number}"):
                await client.enqueue(number, queue="mail" if number % 2 else "")

        async with otel.AsyncClient(queue.address) as client:
            await asyncio.gather(*(add(client, number) for number in range(12)), return_exceptions=True)

    asyncio.run(run())
    traces = {span.context.trace_id: span.name for span in spans.all() if span.name.startswith("request")}
    sent = {traces[span.context.trace_id]: span for span in spans.all() if span.name.startswith("enqueue")}
    assert len(sent) == 12
    refused = {name for name, span in sent.items() if span.status.status_code is StatusCode.ERROR}
    assert refused == {f"request {number}" for number in range(0, 12, 2)}
    for job in queue.iter_jobs():
        span = sent[f"request {job.payload}"]
        assert (span.attributes or {})["messaging.message.id"] == str(job.id)
        assert int(job.tags["traceparent"].split("-")[2], 16) == span.context.span_id


@pytest.mark.usefixtures("subprocesses")
def test_opentelemetry_is_not_loaded_without_cqueue_otel() -> None:
    """Neither by `import cqueue` nor by a client."""
    code = "import cqueue, sys; cqueue.Client(); sys.exit('opentelemetry' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.usefixtures("subprocesses")
def test_without_the_extra_the_error_names_it(wording) -> None:
    """In one sentence."""
    code = "import sys; sys.modules['opentelemetry'] = None; import cqueue.otel"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.stderr.splitlines()[-1] == wording


def test_clients_with_spans_are_clients() -> None:
    """They are subclasses, so they can be passed wherever a client is expected."""
    assert issubclass(otel.Client, cqueue.Client)
    assert issubclass(otel.AsyncClient, cqueue.AsyncClient)


def test_a_call_is_recognised_under_its_key_also_in_a_block(q, with_features):
    app = with_features(App)()
    mail = app.task(name="mail")(lambda to: to).using(key="once")
    first = mail.enqueue("eve")
    with app.collect():
        collected = mail.enqueue("eve")
    assert first.id == collected.id == asyncio.run(mail.enqueue_async("eve")).id == 1
    with pytest.raises(Refused) as raised:
        mail.enqueue("bob")
    assert (raised.value.code, len(q.list_jobs().jobs)) == ("key_reused", 1)


def test_children_and_next_jobs_continue_the_trace_where_its_tags_fit(q, spans):
    app = otel.App()
    leaf, full = (app.task(name=name)(lambda: None) for name in ("leaf", "full"))

    @app.task(name="parent")
    def parent():
        calls = [leaf.call(), full.using(tags={str(number): "" for number in range(TAGS_MAX)}).call()]
        cqueue.context().gather("parts", calls)
        cqueue.context().enqueue_next(calls)

    parent.enqueue()
    q.run_due(app)
    trace_id = spans.one("enqueue default").context.trace_id
    runs = [span for span in spans.all() if span.kind is SpanKind.CONSUMER]
    found = [(span.attributes["messaging.cqueue.job.type"], span.context.trace_id == trace_id) for span in runs]
    assert sorted(found) == 2 * [("full", False)] + 2 * [("leaf", True)] + 2 * [("parent", True)]


def test_a_long_chain_continues_in_a_new_trace_with_a_link(q, spans, monkeypatch):
    monkeypatch.setattr(otel, "GENERATIONS_MAX", 3)
    app = otel.App()

    @app.task
    def chain(left: int):
        if left % 2:
            chain.enqueue(left - 1)
        elif left:
            cqueue.context().enqueue_next([chain.call(left - 1)])

    chain.enqueue(4)
    q.run_due(app)
    runs = sorted((span for span in spans.all() if span.kind is SpanKind.CONSUMER), key=lambda span: span.start_time)
    first, *_, last = ids = [span.context.trace_id for span in runs]
    assert (ids.count(first), ids.count(last), runs[3].links[0].context.trace_id) == (3, 2, first)


@pytest.mark.usefixtures("spans")
@pytest.mark.parametrize(("codec", "chars"), [(None, 1_000), (encryption(), 700)], ids=["plain", "encrypted"])
def test_a_request_that_its_trace_would_make_too_large_has_no_trace(q, codec, chars):
    with otel.Client(q.address, codec=codec) as client:
        added = client.enqueue_many([{"payload": "x" * chars}] * 1_000)
        assert (client.get(added[0]).tags, client.get(added[0]).payload) == ({}, "x" * chars)


@pytest.mark.usefixtures("q", "spans")
def test_a_row_of_the_outbox_has_the_trace_of_its_call():
    engine = create_engine("sqlite://")
    with Session(engine) as session, trace.get_tracer("shop").start_as_current_span("POST") as span:
        session.connection().connection.executescript(SQLite.schema)
        otel.App(outbox=True).task(name="mail")(lambda: None).using(on_commit=session).enqueue()
        session.commit()
        assert f"{span.context.trace_id:032x}" in session.scalar(text("SELECT job FROM cqueue_outbox"))
    engine.dispose()


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.usefixtures("spans")
def test_calls_that_are_sent_later_keep_their_own_traces(q, is_kept):
    app = otel.App(keep_unsent_s=600)
    mail, kept, traces = app.task(name="mail")(lambda: None), app._kept.get(), []
    if is_kept:
        kept._waitlists[UNSORTED] = {}
    with app.collect():
        for _ in range(2):
            with trace.get_tracer("shop").start_as_current_span("POST") as span:
                traces.append(f"{span.context.trace_id:032x}")
                mail.enqueue()
    if is_kept:
        kept._run(UNSORTED)
    assert [job.tags["traceparent"].split("-")[1] for job in q.iter_jobs()] == traces
