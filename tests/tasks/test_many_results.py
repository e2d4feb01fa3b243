"""`App.results` has the outcome of `result()` for each handle in turn, and needs only a few requests."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from cqueue import App, AsyncClient, Client, Dead, Encryption, JobFailed, JobNotFinished, Refused, context
from cqueue.client.job_reader import CodecError, DecodeError
from cqueue.server.core.types import constants
from cqueue.tasks import many_results
from cqueue.tasks.unsent import NotSent
from cqueue.testing import LocalQueue
from tests.support import eventually


@dataclass
class Point:
    x: int


@pytest.fixture(params=["blocking", "async"])
def read(request):
    """Calls `results` or `results_async`."""
    if request.param == "blocking":
        return lambda app, *arguments: app.results(*arguments)
    return lambda app, *arguments: asyncio.run(app.results_async(*arguments))


@pytest.fixture
def paths(monkeypatch):
    """The paths of the requests for results, as they are sent."""
    sent = []

    def spy(run):
        def note(client, call):
            is_for_results = call.target == "/jobs/results" or "until=finished" in call.target
            if is_for_results and not isinstance(client, LocalQueue):
                sent.append(call.target.partition("?")[0])
            return run(client, call)

        return note

    for kind in (Client, AsyncClient):
        monkeypatch.setattr(kind, "run", spy(kind.run))
    return sent


def point_of(app):
    @app.task
    def point(x: int) -> Point:
        if x < 0:
            raise Dead("negative")
        return Point(x)

    return point


@pytest.fixture
def point(app):
    return point_of(app)


def test_results_have_the_order_and_the_types_of_their_handles(app, q, point, read, paths):
    nothing = app.task(name="nothing")(lambda: None).enqueue()
    handles = app.enqueue_many(map(point.call, range(1_200)))
    q.run_due(app)
    results = read(app, iter([*reversed(handles), nothing, point.handle(str(handles[0].id))]))
    assert results == [*map(Point, reversed(range(1_200))), None, Point(0)]
    assert paths == ["/jobs/results"] * 2


def test_no_handles_need_no_request(app, read, paths):
    assert (read(app, []), paths) == ([], [])


def test_only_handles_are_accepted(app, point, read):
    with pytest.raises(TypeError, match="Call"):
        read(app, [point.call(1)])


def test_the_first_handle_without_a_result_decides_the_error(app, q, point, read):
    good, dead, later_dead, purged = app.enqueue_many(map(point.call, (1, -1, -2, 2)))
    q.run_due(app)
    q.purge(purged.id)
    waiting = point.enqueue(3)
    with pytest.raises(JobFailed, match="negative") as failed:
        read(app, [good, later_dead, dead, waiting])
    assert failed.value.job.id == later_dead.id
    with pytest.raises(JobNotFinished) as unfinished:
        read(app, [good, waiting, dead], 0)
    assert unfinished.value.job.id == waiting.id
    with pytest.raises(Refused) as gone:
        read(app, [good, purged, dead])
    assert gone.value.code == "gone"


def test_an_expired_job_has_failed(app, q, point, read):
    handles = [point.using(expires_in_seconds=5).enqueue(x) for x in (1, 2)]
    q.advance(6)
    with pytest.raises(JobFailed, match="EXPIRED"):
        read(app, handles)


def test_a_job_with_a_cleanup_has_failed_although_its_dead_letter_was_concluded(app, q, point, read):
    q.configure_queue("default", dead_letter_queue="failed")
    handle = point.handle(q.enqueue(type=point.name, on_failure="undo").id)
    q.fail(q.dequeue(), retryable=False)
    q.conclude(q.dequeue(queue="failed", type=point.name), result={"x": 1})
    with pytest.raises(JobFailed, match="CONCLUDED"):
        read(app, [handle])


def test_a_result_that_does_not_fit_its_annotation_is_an_error(app, q, point, read):
    handle = point.enqueue(1)
    q.conclude(q.dequeue(), result="no point")
    with pytest.raises(DecodeError):
        read(app, [handle])


def test_a_test_queue_says_that_nothing_runs_the_jobs(app, point, read):
    with pytest.raises(JobNotFinished, match="run_due"):
        read(app, app.enqueue_many(map(point.call, (1, 2))))


def test_the_handle_of_a_message_leads_to_the_result_of_the_successor(app, q, read):
    @app.task(unique_key="ann")
    def chat() -> str:
        said = context().wait_for("say")
        context().enqueue_next([chat.call()])
        return said.upper()

    handles = [chat.call().send("say", said) for said in "abc"]
    q.run_due(app)
    assert read(app, [*handles, chat.handle(1)]) == ["A", "B", "C", "A"]


def test_each_handle_is_read_with_the_codec_of_its_own_app(app, q, point, read, paths):
    secret_app = App(codec=Encryption({"k": bytes(32)}, default="k"), queue="secret")
    handles = [point.enqueue(1)]
    q.run_due(app)
    handles.append(point_of(secret_app).enqueue(2))
    q.run_due(secret_app)
    assert (read(app, handles), paths) == ([Point(1), Point(2)], ["/jobs/results"] * 2)
    with pytest.raises(CodecError):
        read(app, [point.handle(handles[1].id)])


def test_handles_of_a_block_can_be_read_after_its_end(app, q, point, read):
    with app.collect():
        handles = [point.enqueue(x) for x in (1, 2)]
        with pytest.raises(NotSent):
            read(app, handles)
    q.run_due(app)
    assert read(app, handles) == [Point(1), Point(2)]


def test_handles_of_the_outbox_find_their_jobs(q, read):
    app = App(outbox=True)
    engine = create_engine("sqlite://")
    with Session(engine) as session:
        session.execute(text("CREATE TABLE cqueue_outbox (id INTEGER PRIMARY KEY, job TEXT)"))
        point = point_of(app).using(on_commit=session)
        handles = [point.enqueue(x) for x in (1, 2)]
        session.commit()
        q.enqueue_many(map(json.loads, session.scalars(text("SELECT job FROM cqueue_outbox"))))
    engine.dispose()
    q.run_due(app)
    assert read(app, handles) == [Point(1), Point(2)]


def test_a_short_page_is_continued(app, q, read, paths, monkeypatch):
    handles = app.enqueue_many(map(point_of(app).call, range(3)))
    q.run_due(app)
    monkeypatch.setattr(constants, "DEQUEUE_PAYLOAD_BYTES_MAX", 1)
    assert (read(app, handles), paths) == ([*map(Point, range(3))], ["/jobs/results"] * 3)


def test_a_node_without_the_route_is_asked_for_each_result(app, q, read, paths, monkeypatch):
    handles = app.enqueue_many(map(point_of(app).call, (1, 2)))
    q.run_due(app)
    build = many_results.read_results
    monkeypatch.setattr(many_results, "read_results", lambda *given: build(*given)._replace(target="/jobs/unknown"))
    assert (read(app, handles), paths) == ([Point(1), Point(2)], ["/jobs/1", "/jobs/2"])


@pytest.fixture
def served(start_node):
    """An app with a real node, in which nothing knows that this is a test."""
    return App(start_node().url)


def test_running_jobs_need_one_wait_for_the_newest(served, read, paths, monkeypatch):
    monkeypatch.setattr(many_results, "WAIT_S", 60)
    handles = served.enqueue_many(map(point_of(served).call, range(50)))
    with ThreadPoolExecutor() as pool:
        results = pool.submit(read, served, handles, None)
        eventually(lambda: len(paths) == 2)
        for x, job in enumerate(served.client.dequeue_many(50)):
            served.client.conclude(job, result={"x": x})
    assert (results.result(), paths) == ([*map(Point, range(50))], ["/jobs/results", "/jobs/50", "/jobs/results"])


def test_a_failure_is_raised_although_later_jobs_never_end(served, read, paths):
    handles = served.enqueue_many(map(point_of(served).call, range(3)))
    with ThreadPoolExecutor() as pool:
        results = pool.submit(read, served, handles)
        eventually(lambda: len(paths) >= 2)
        handles[0].cancel()
    with pytest.raises(JobFailed, match="job 1 is CANCELLED"):
        results.result()


def test_jobs_that_make_no_progress_are_not_polled(served, read, paths, monkeypatch):
    monkeypatch.setattr(many_results, "WAIT_S", 0.01)
    handles = served.enqueue_many(map(point_of(served).call, range(3)))
    with ThreadPoolExecutor() as pool:
        results = pool.submit(read, served, handles)
        eventually(lambda: len(paths) == 4)
        assert paths == ["/jobs/results", "/jobs/3", "/jobs/results", "/jobs/1"]
        handles[0].cancel()
    assert isinstance(results.exception(), JobFailed)
    with pytest.raises(JobNotFinished, match="job 2 is not finished"):
        read(served, handles[1:], 0.1)
