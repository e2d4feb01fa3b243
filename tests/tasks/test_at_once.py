"""`gather` with `at_once`, as a task sees it. tests/server/core/handlers/test_at_once.py has the rules of the queue."""

from __future__ import annotations

from typing import Any

import pytest

from cqueue import App, ChildFailed, Dead, Refused, context
from cqueue.testing import LocalQueue


class Pipeline:
    """An app with a child workflow that sleeps between two steps, and that counts the documents between these."""

    def __init__(self, app: App) -> None:
        self.open: set[int] = set()
        self.open_max = 0
        self.is_down = False
        self.broken: set[int] = set()

        @app.task
        def document(number: int) -> int:
            context().step("parse", self._parse, number)
            context().sleep("embed", 5)
            context().step("store", self.open.discard, number)
            return number

        self.document = document

    def _parse(self, number: int) -> None:
        if self.is_down:
            raise ConnectionError
        if number in self.broken:
            raise Dead("unreadable")
        self.open.add(number)
        self.open_max = max(self.open_max, len(self.open))

    def calls(self, count: int) -> list[Any]:
        return [self.document.call(number) for number in range(count)]


@pytest.fixture
def pipeline(app: App) -> Pipeline:
    return Pipeline(app)


def run(q: LocalQueue, app: App, rounds: int, seconds: int = 5) -> None:
    for _ in range(rounds):
        q.run_due(app)
        q.advance(seconds)


def test_sleeping_children_count_and_the_parent_runs_only_twice(app: App, q: LocalQueue, pipeline: Pipeline) -> None:
    runs = []

    @app.task
    async def upload() -> list[int]:
        runs.append(1)
        return await context().gather_async("documents", pipeline.calls(7), at_once=3)

    handle = upload.enqueue()
    run(q, app, 2)
    progress = app.client.explain(handle.id).children
    assert (progress.total, progress.concluded, progress.unfinished) == (7, 3, 4)
    last = app.client.explain(handle.id + 7)
    assert (last.status, last.reasons, len(last.held_by)) == ("BLOCKED", ("at_once",), 3)
    run(q, app, 2)
    assert (handle.result(), pipeline.open_max, len(runs)) == ([*range(7)], 3, 2)


def test_a_bounded_gather_outlasts_an_outage(app: App, q: LocalQueue, pipeline: Pipeline) -> None:
    @app.task
    def upload() -> list[int]:
        return context().gather("documents", pipeline.calls(4), at_once=2)

    handle = upload.enqueue()
    pipeline.is_down = True
    run(q, app, 8, seconds=600)
    assert [job.attempt for job in app.client.children(handle.id).jobs] == [8, 8, 0, 0]
    pipeline.is_down = False
    run(q, app, 3)
    assert (handle.result(), pipeline.open_max) == ([*range(4)], 2)


def test_a_redrive_of_the_parent_keeps_the_bound(app: App, q: LocalQueue, pipeline: Pipeline) -> None:
    @app.task
    def upload() -> list[int]:
        return context().gather("documents", pipeline.calls(4), at_once=1)

    handle = upload.enqueue()
    pipeline.broken = {0, 1, 2}
    run(q, app, 2)
    assert handle.status() == "DEAD"
    pipeline.broken = set()
    app.client.redrive(handle.id)
    run(q, app, 4)
    assert (handle.result(), pipeline.open_max) == ([*range(4)], 1)


def test_the_timeout_also_ends_the_children_that_never_started(app: App, q: LocalQueue, pipeline: Pipeline) -> None:
    @app.task
    def upload() -> list[bool]:
        results = context().gather("documents", pipeline.calls(3), at_once=1, timeout=7, return_errors=True)
        return [isinstance(each, ChildFailed) and each.timed_out for each in results]

    handle = upload.enqueue()
    run(q, app, 2)
    run(q, app, 1)
    assert handle.result() == [False, True, True]


@pytest.mark.parametrize("later", [None, 1, 20_000])
def test_a_waiting_parent_keeps_its_first_number(app: App, q: LocalQueue, pipeline: Pipeline, later: Any) -> None:
    numbers = [2, later]

    @app.task
    def upload() -> list[int]:
        return context().gather("documents", pipeline.calls(4), at_once=numbers.pop(0))

    handle = upload.enqueue()
    run(q, app, 3)
    assert (handle.result(), pipeline.open_max) == ([*range(4)], 2)


@pytest.mark.slow
def test_the_bound_holds_for_children_that_take_several_requests(app: App, q: LocalQueue) -> None:
    @app.task
    def upload() -> None:
        context().gather("pages", [{"queue": "pages"}] * 10_000, at_once=50)

    upload.enqueue()
    q.run_due(app)
    assert len(app.client.dequeue_many(1_000, queue="pages")) == 50


def test_a_bound_beside_dependencies_ends_the_job(app: App, q: LocalQueue, pipeline: Pipeline) -> None:
    @app.task
    def upload() -> None:
        second = pipeline.document.using(depends_on=[{"position": 0}]).call(1)
        context().gather("documents", [pipeline.document.call(0), second], at_once=1)

    handle = upload.enqueue()
    q.run_due(app)
    assert handle.status() == "DEAD"
    assert "depends_on" in handle.job().errors[-1].error
    assert not app.client.children(handle.id).jobs


@pytest.mark.parametrize("at_once", [0, -1, 2.5, True, "5"])
def test_only_a_positive_integer_is_a_bound(app: App, q: LocalQueue, pipeline: Pipeline, at_once: Any) -> None:
    @app.task
    def upload() -> None:
        with pytest.raises(ValueError, match="at_once"):
            context().gather("documents", pipeline.calls(1), at_once=at_once)

    handle = upload.enqueue()
    q.run_due(app)
    assert handle.status() == "CONCLUDED"


def test_a_client_sets_the_bound_with_a_release_that_has_children(app: App, q: LocalQueue) -> None:
    q.enqueue(1)
    job, pages = app.client.dequeue(), [{"queue": "pages"}] * 3
    for wrong in ({"at_once": 2}, {"at_once": 0, "children": "pages"}):
        with pytest.raises(Refused, match="/at_once"):
            app.client.release(job, enqueue=pages, **wrong)
    app.client.release(job, enqueue=pages, children="pages", at_once=2)
    assert [child.status for child in app.client.children(job).jobs] == ["QUEUED", "QUEUED", "BLOCKED"]
