"""However a run ends, its variables are freed without the garbage collector, and its tracebacks stay whole."""

import asyncio
import gc
import logging
import sys
import traceback
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from cqueue import App, Dead, Parked, Retry, Throttled, context, testing
from cqueue.worker.context import run_of
from cqueue.worker.ended_frames import clear_frames
from tests.worker.running import END_S, eventually, running

pytestmark = pytest.mark.usefixtures("still_clock", "subprocesses")


class Document:
    def read(self, kind=ValueError):
        raise kind("unreadable")


@pytest.fixture
def alive(monkeypatch):
    """A set of objects that only reference counts can remove. pytest would keep the log's records and exceptions."""
    monkeypatch.setattr(logging.Logger, "callHandlers", lambda _logger, _record: None)
    gc.disable()
    yield weakref.WeakSet()
    gc.enable()


def catch_a_step(own, document):
    try:
        own.step("read", lambda: (own, document.read()))
    except ValueError:
        own.step("undo", int)


def in_threads(*calls):
    with ThreadPoolExecutor() as pool:
        futures = [pool.submit(call) for call in calls]
    return [future.result() for future in futures]


def inspect_and_raise(_own, document):
    assert "document" in sys._getframe().f_locals  # as Sentry does
    in_threads(document.read)


async def in_group(*coroutines):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each) for each in coroutines]
    return [task.result() for task in tasks]


async def time_out_a_step(own, _document):
    with suppress(TimeoutError):
        async with asyncio.timeout(0.01):
            await own.step_async("slow", asyncio.Event().wait)


async def late_branch(own, _document):
    while not run_of(own).steps.flow._is_detached:  # noqa: ASYNC110 - the end of a run has no event
        await asyncio.sleep(0.01)
    await own.step_async("late", int)


PLAIN = {
    "returns": lambda _own, _document: 1,
    "returns no JSON": lambda _own, document: document,
    "stores a step": lambda own, _document: own.step("count", int),
    "raises": lambda _own, document: document.read(),
    "raises Retry": lambda _own, document: document.read(Retry),
    "raises Dead": lambda _own, document: document.read(Dead),
    "raises Parked": lambda _own, document: document.read(Parked),
    "is inspected": inspect_and_raise,
    "sleeps": lambda own, _document: own.sleep("nap", 60),
    "waits": lambda own, _document: own.wait_for("approval"),
    "gathers": lambda own, _document: own.gather("pages", [{"queue": "pages"}]),
    "fails in a step": lambda own, document: own.step("read", lambda: (own, document.read())),
    "is throttled in a step": lambda own, document: own.step("read", document.read, Throttled),
    "retries a step": lambda own, document: own.retrying(3).step("read", document.read),
    "catches a step": catch_a_step,
    "sleeps in threads": lambda own, _document: in_threads(lambda: own.sleep("a", 60), lambda: own.sleep("b", 60)),
    "returns a coroutine": lambda own, document: own.step_async("read", document.read),
}
ASYNC = {
    "returns": lambda _own, _document: asyncio.sleep(0),
    "raises": lambda _own, document: asyncio.to_thread(document.read),
    "sleeps": lambda own, _document: own.sleep_async("nap", 60),
    "waits": lambda own, _document: own.wait_for_async("approval"),
    "gathers": lambda own, _document: own.gather_async("pages", [{"queue": "pages"}]),
    "fails in a step": lambda own, document: own.step_async("read", document.read),
    "retries a step": lambda own, document: own.retrying(3).step_async("read", document.read),
    "times out a step": time_out_a_step,
    "sleeps in tasks": lambda own, _document: asyncio.gather(own.sleep_async("a", 60), own.sleep_async("b", 60)),
    "fails in a group": lambda own, document: in_group(own.step_async("a", document.read), own.sleep_async("b", 60)),
    "leaves a branch": lambda own, document: asyncio.gather(
        own.step_async("a", document.read), late_branch(own, document)
    ),
}


def return_errors(_own, document):
    results = [1]
    try:
        document.read()
    except ValueError as error:
        results.append(error)
    return results


BATCH = {
    "returns": lambda _own, _document: [1, 2],
    "returns errors": return_errors,
    "returns too few": lambda _own, document: [document],
    "raises": PLAIN["raises"],
}


def app_with(act, alive, *, is_async=False, **options):
    """An app whose task has a document in a variable, and then calls `act`.

    Also returns a list that gets a weak reference to the context of each call.
    """
    app, calls = App(), []

    def open_document():
        document = Document()
        alive.add(document)
        calls.append(weakref.ref(context()))
        return document

    def plain(_work):
        document = open_document()
        return act(context(), document)

    async def awaiting(_work):
        document = open_document()
        returned = act(context(), document)
        return await returned if hasattr(returned, "__await__") else returned

    task = app.task(name="ingest", **options)(awaiting if is_async else plain)
    app.enqueue_many([task.call(1)] * options.get("batch", 1))
    return app, calls


@pytest.mark.parametrize(("is_async", "way"), [*[(False, way) for way in PLAIN], *[(True, way) for way in ASYNC]])
def test_a_run_frees_its_variables_and_its_job(q, alive, is_async, way):
    app, calls = app_with((ASYNC if is_async else PLAIN)[way], alive, is_async=is_async)
    with running(app.worker(concurrency=1)):
        eventually(lambda: calls and q.get(1).status != "IN_PROGRESS")
        eventually(lambda: not alive)
        # The timer of each connection may refer to one job, but a cycle would keep all jobs.
        app.enqueue_many([app.tasks["ingest"].call(2)] * 10)
        eventually(lambda: any(own() is None for own in calls))
    assert all("unreadable" in each.error or "refused" in each.error for each in q.get(1).errors)


@pytest.mark.parametrize("way", BATCH)
@pytest.mark.parametrize(("is_async", "concurrency"), [(False, 1), (False, 2), (True, 1)])
def test_a_batch_frees_its_variables(q, alive, way, is_async, concurrency):
    app, calls = app_with(BATCH[way], alive, is_async=is_async, batch=2, wait_s=3_600)
    with running(app.worker(concurrency=concurrency)):
        eventually(lambda: calls and not alive)


@pytest.mark.parametrize("reason", ["timed_out", "cancelled", "lease_lost", "stopping"])
@pytest.mark.parametrize("kind", ["plain", "async", "batch"])
def test_a_stopped_run_frees_its_variables(q, alive, ready_for_limit, reason, kind):
    def wait(own, _document):
        ready_for_limit.set()
        own.cancelled.wait(END_S)
        own.check()

    def act(own, document):
        if kind == "batch":
            return wait(own, document)
        return (own.step_async if kind == "async" else own.step)("wait", wait, own, document)

    options = {"timeout_s": 0.01 if reason == "timed_out" else None, **({"batch": 1} if kind == "batch" else {})}
    app, _ = app_with(act, alive, is_async=kind == "async", **options)
    worker = app.worker(grace_s=0, cleanup_s=END_S)
    stops = {"cancelled": lambda: q.cancel(1), "lease_lost": lambda: q.purge(1, force=True), "stopping": worker.stop}
    with running(worker):
        eventually(ready_for_limit.is_set)
        stops.get(reason, int)()
        eventually(lambda: not alive)


@pytest.mark.parametrize("options", [{}, {"batch": 2, "wait_s": 3_600}])
def test_middleware_sees_the_variables_and_keeps_a_whole_traceback(q, alive, options):
    app, _ = app_with(PLAIN["raises" if options else "fails in a step"], alive, **options)
    errors, variables = [], []

    @app.middleware
    def keep(_job, _context):
        try:
            yield
        except ValueError as error:
            errors.append(error)
            variables.append([list(frame.f_locals) for frame, _ in traceback.walk_tb(error.__traceback__)][-1])
            raise

    q.run_due(app)
    assert variables == [["self", "kind"]] * options.get("batch", 1)
    for error in errors:
        assert {"plain", "read"} <= {frame.name for frame in traceback.extract_tb(error.__traceback__)}


def test_a_suspended_generator_that_has_passed_an_exception_on_continues():
    def reader():
        try:
            Document().read()
        except ValueError as error:
            yield error
        yield "continues"

    shared = reader()
    clear_frames([next(shared)])
    assert next(shared) == "continues"


def test_an_exception_that_is_raised_again_in_a_test_keeps_its_variables(alive):
    with testing.queue(immediate=True), pytest.raises(ValueError, match="unreadable") as raised:
        app_with(PLAIN["fails in a step"], alive)
    assert raised.traceback[-1].locals["self"] in alive
