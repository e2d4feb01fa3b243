"""An app adds calls of its tasks as jobs, and its worker runs them."""

from __future__ import annotations

import asyncio
import pickle
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from types import ModuleType
from uuid import UUID, uuid4

import pytest

from cqueue import App, Context, Job, JobFailed, Refused, Retry, Suspended, Worker, context, testing
from cqueue.testing import LocalQueue
from cqueue.worker.settings import Connection
from tests.docs.examples import DOCS, FENCE
from tests.worker.running import eventually, running


@App().task
def at_top_level() -> None:
    """A task that can be found by its name."""


def test_a_call_is_a_job_with_the_options_of_its_task(app: App) -> None:
    """`using` overrides them for its own calls alone."""

    @app.task(name="mail.send", queue="mail", max_attempts=3, priority=7)
    def send(to: str) -> None: ...

    later = send.using(delay_seconds=60, priority=1, unique_key="ada")
    first, again, plain = later.enqueue("ada"), later.enqueue("ada"), send.enqueue("bob")
    assert (again.id, again.duplicate, first.duplicate) == (first.id, True, False)
    found = [(job.type, job.queue, job.max_attempts, job.priority, job.status) for job in (first.job(), plain.job())]
    assert found == [("mail.send", "mail", 3, 1, "SCHEDULED"), ("mail.send", "mail", 3, 7, "QUEUED")]
    assert send.using(key="once").enqueue("eve").id == send.using(key="once").enqueue("eve").id
    assert send.handle(first.id).cancel().status == first.status() == "CANCELLED"


def test_async_calls_do_the_same(app: App, q: LocalQueue) -> None:
    """In each event loop, and for both kinds of tasks."""

    @app.task
    async def double(price: Decimal) -> Decimal:
        return price * 2

    async def add() -> list:
        first = await double.enqueue_async(Decimal(1))
        return [first, *await app.enqueue_many_async(double.call(Decimal(number)) for number in (2, 3))]

    async def read() -> list:
        return [await handles[0].result_async(), await handles[1].result_async(), await handles[2].status_async()]

    handles = asyncio.run(add())
    asyncio.run(handles[2].cancel_async())
    q.run_due(app)
    assert asyncio.run(read()) == [Decimal(2), Decimal(4), "CANCELLED"]
    assert app.enqueue_many([]) == []


@pytest.mark.parametrize(
    "options",
    [
        {"max_attempt": 3},
        {"type": "a"},
        {"final": "ValueError"},
        {"batch": 0},
        {"wait_s": 1},
        {"time_zone": "UTC"},
        {"name": "taken"},
    ],
    ids=["max_attempt", "type", "final", "batch", "wait_s", "time_zone", "name"],
)
def test_wrong_options_are_refused_at_import(options: dict, wording) -> None:
    """The app keeps the tasks that it had."""
    app = App()

    @app.task
    def taken() -> None: ...

    def other() -> None: ...

    with pytest.raises((TypeError, ValueError)) as raised:
        app.task(**options)(other)
    assert str(raised.value) == wording
    assert list(app.tasks) == ["taken"]


@pytest.mark.usefixtures("still_clock")
def test_final_exceptions_are_not_retried(app: App, q: LocalQueue) -> None:
    """The error has the traceback of the task, and no frame of cqueue."""

    @app.task(final=(LookupError, ValueError))
    def fail(kind: str) -> None:
        errors = [{"key": KeyError, "other": OSError, "retry": Retry}[each]("oh") for each in kind.split()]
        raise errors[0] if len(errors) == 1 else ExceptionGroup("of tasks", errors)

    handles = [fail.enqueue(kind) for kind in ("key", "other", "retry", "key key", "key other")]
    q.run_due(app)
    assert [handle.status() for handle in handles] == ["DEAD", "SCHEDULED", "SCHEDULED", "DEAD", "SCHEDULED"]
    with pytest.raises(JobFailed, match="KeyError: 'oh'") as raised:
        handles[0].result()
    assert str(raised.value).count("  File ") == 1


def test_steps_return_the_types_of_their_functions(app: App, q: LocalQueue, wording) -> None:
    """Also when the job goes on after a sleep."""
    calls = []

    def charge(amount: int) -> Decimal:
        calls.append(amount)
        return Decimal(amount)

    async def new_id() -> UUID:
        return UUID(int=1)

    @app.task
    def pay() -> str:
        found = [context().step("a", charge, 1), context().retrying(2).step("b", charge, 2)]
        found.append(context().step("c", lambda: [1]))
        context().sleep("night", 3600)
        return repr(found)

    @app.task
    async def pay_async() -> str:
        return repr([await context().step_async("a", charge, 3), await context().step_async("b", new_id)])

    @app.task
    def unannotated() -> None:
        context().step("ids", lambda: {uuid4()})

    handles = [pay.enqueue(), pay_async.enqueue(), unannotated.enqueue()]
    q.run_due(app)
    q.advance(3600)
    q.run_due(app)
    assert handles[0].result() == repr([Decimal(1), Decimal(2), [1]])
    assert handles[1].result() == repr([Decimal(3), UUID(int=1)])
    assert sorted(calls) == [1, 2, 3]
    with pytest.raises(JobFailed) as raised:
        handles[2].result()
    assert str(raised.value) == wording


def test_a_plain_call_runs_here(app: App, q: LocalQueue, wording) -> None:
    """Within a job it has the job's context. A thread has none, so that no step is run without being stored."""

    @app.task
    def inner() -> int:
        return context().job.id

    @app.task
    async def inner_async() -> int:
        return context().job.id

    @app.task
    def outer() -> list[object]:
        with ThreadPoolExecutor() as pool:
            return [inner(), type(pool.submit(context).exception()).__name__]

    assert (inner(), asyncio.run(inner_async())) == (0, 0)
    with pytest.raises(RuntimeError) as raised:
        context()
    assert str(raised.value) == wording
    handle = outer.enqueue()
    q.run_due(app)
    assert handle.result() == [handle.id, "RuntimeError"]
    assert pickle.loads(pickle.dumps(at_top_level)) is at_top_level  # noqa: S301


def test_a_worker_takes_all_queues_of_its_tasks_and_any_number_of_types(app: App, q: LocalQueue) -> None:
    """Jobs of other types stay untouched. A task can add the next one."""
    tasks = [app.task(name=f"task {at}", queue=f"queue {at % 3}")(lambda at=at: at) for at in range(300)]

    @app.task
    def first() -> int:
        return tasks[0].enqueue().id

    other = q.enqueue(type="other")
    handles = app.enqueue_many(task.call() for task in tasks)
    following = first.enqueue()
    q.run_due(app)
    assert [job.result for job in q.iter_jobs()][1:301] == list(range(len(handles)))
    assert tasks[0].handle(following.result()).result() == 0
    assert (q.get(other).status, q.get(other).attempt) == ("QUEUED", 0)


def test_a_dequeue_with_many_types_gets_fewer_jobs_at_a_time(q: LocalQueue) -> None:
    """So it costs the replica no more than one with 64 types."""
    q.enqueue_many([{"type": "0"}] * 100)
    assert len(q.dequeue_many(1_000, types=[str(at) for at in range(10_000)])) == 6
    with pytest.raises(Refused):
        q.dequeue(types=[str(at) for at in range(10_001)])


# -- schedules -------------------------------------------------------------------------------------


def app_with(name: str = "shop", **rules: dict) -> App:
    """An app with a scheduled task for each rule."""
    app = App(name=name, queue="reports")
    for task, rule in rules.items():
        app.task(name=task, **rule)(lambda: context().job.slot_at is not None)
    return app


def test_each_slot_runs_once_however_many_workers_set_the_schedule(q: LocalQueue) -> None:
    """Its job has the options of the task."""
    app = app_with(report={"every_seconds": 31_000_000, "max_attempts": 2, "delay_seconds": 5})
    with ThreadPoolExecutor() as pool:
        list(pool.map(q.run_due, [app] * 4))
    q.advance((q.get_schedule("shop.report").next[0] - q.now).total_seconds() + 1)
    q.run_due(app)
    assert [(job.type, job.max_attempts, job.result) for job in q.iter_jobs()] == [("report", 2, True)]


@pytest.mark.parametrize("first", ["advance", "run_due", "enqueue"])
def test_advancing_the_clock_before_a_schedule_exists_warns(
    q: LocalQueue, caplog: pytest.LogCaptureFixture, first: str
) -> None:
    """A test with a delayed job has another reason to advance the clock."""
    app = app_with(report={"cron": "0 6 * * *"})
    if first == "run_due":
        q.run_due(app)
    elif first == "enqueue":
        q.enqueue(delay_seconds=60)
    q.advance(86_400)
    q.run_due(app)
    assert ("advanced_before_schedules" in caplog.text) == (first == "advance")


def test_a_paused_schedule_stays_paused_when_its_code_changes(q: LocalQueue) -> None:
    """It gets the new rule."""
    q.run_due(app_with(report={"cron": "0 6 * * *"}))
    q.pause_schedule("shop.report")
    q.run_due(app_with(report={"cron": "0 7 * * *", "time_zone": "Europe/Berlin"}))
    schedule = q.get_schedule("shop.report")
    assert (schedule.paused, schedule.cron, schedule.time_zone) == (True, "0 7 * * *", "Europe/Berlin")


def test_a_schedule_that_the_code_no_longer_has_is_reported(q: LocalQueue, caplog: pytest.LogCaptureFixture) -> None:
    """Those of other apps and of operators are not."""
    daily = {"cron": "0 6 * * *"}
    q.set_schedule("by hand", **daily, job={})
    q.run_due(app_with("blog", old=daily))
    q.run_due(app_with(old=daily))
    q.run_due(app_with(plain={}))
    command = "cqueue schedule delete shop.old"
    assert [line for line in caplog.messages if line.startswith("schedule")] == [
        f"schedule_not_in_code schedule=shop.old remove_with='{command}'"
    ]
    assert len(list(q.iter_schedules())) == 3


def test_an_invalid_schedule_keeps_the_worker_from_starting(q: LocalQueue, wording) -> None:
    """The error names the schedule."""
    with pytest.raises(Refused) as raised:
        q.run_due(app_with(report={"cron": "0 25 * * *"}))
    assert str(raised.value) == wording


def test_a_worker_empties_a_full_quota_and_then_sets_its_schedule(q: LocalQueue) -> None:
    """Without the worker, the jobs that fill the quota would stay."""
    app = app_with(report={"cron": "0 6 * * *"})
    q.enqueue_many([{"queue": "reports", "type": "report", "payload": {}}] * 100)
    q.set_quota("*", max_bytes=10_000)
    with running(app.worker()):
        eventually(lambda: list(q.iter_schedules()))
        eventually(lambda: not q.stats().jobs["QUEUED"])


# -- lifespans -------------------------------------------------------------------------------------


def test_a_plain_lifespan_surrounds_all_jobs(app: App, q: LocalQueue) -> None:
    """Middleware surrounds each."""
    seen = []

    @app.lifespan
    def lifespan() -> Iterator[None]:
        seen.append("open")
        yield
        seen.append("close")

    @app.middleware
    def around(job: Job, _context: Context) -> Iterator[None]:
        seen.append(job.type)
        yield

    app.task(name="job")(lambda: seen.append("run")).enqueue()
    q.run_due(app)
    assert seen == ["open", "job", "run", "close"]


def test_an_async_lifespan_has_the_event_loop_of_the_tasks(app: App, q: LocalQueue) -> None:
    """One task opens and closes it."""
    loops, tasks = [], []

    @app.lifespan
    async def lifespan() -> AsyncIterator[None]:
        await asyncio.sleep(0.05)
        loops.append(asyncio.get_running_loop())
        tasks.append(asyncio.current_task())
        yield
        await asyncio.sleep(0.05)
        tasks.append(asyncio.current_task())

    @app.task
    async def in_same_loop() -> bool:
        return loops == [asyncio.get_running_loop()]

    handle = in_same_loop.enqueue()
    q.run_due(app)
    assert handle.result()
    assert tasks == [tasks[0]] * 2


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("when", ["open", "close"])
def test_a_lifespan_that_raises_ends_the_worker(app: App, q: LocalQueue, when: str, *, is_async: bool) -> None:
    """No job is taken before it has opened."""

    def plain() -> Iterator[None]:
        if when == "close":
            yield
        raise ConnectionError(when)

    async def awaited() -> AsyncIterator[None]:
        if when == "close":
            yield
        raise ConnectionError(when)

    app.lifespan(awaited if is_async else plain)
    handle = app.task(name="job")(lambda: None).enqueue()
    with pytest.raises(ConnectionError, match=when):
        q.run_due(app)
    assert handle.job().attempt == (when == "close")


def test_a_worker_can_be_stopped_while_its_lifespan_opens(app: App) -> None:
    """The lifespan is cancelled."""
    opening, cancelled = threading.Event(), threading.Event()

    @app.lifespan
    async def lifespan() -> AsyncIterator[None]:
        opening.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()
        yield

    app.task(name="job")(lambda: None)
    with running(app.worker()):
        eventually(opening.is_set)
    eventually(cancelled.is_set)


# -- tests of programs -----------------------------------------------------------------------------


def approve(job: Job, context: Context) -> object:
    """A handler with a step and a wait."""
    context.progress(10, "begun")
    context.log(f"attempt {job.attempt}")
    return context.step("price", Decimal, job.payload["price"]), context.wait_for("approval")


def test_a_handler_can_be_called_with_a_context_of_a_test() -> None:
    """It sees JSON, and its waits end it, as in a worker."""
    first = testing.context({"price": Decimal(5)}, attempt=2)
    with pytest.raises(Suspended):
        approve(first.job, first)
    assert (first.reports, first.lines, first.steps) == ([(10, "begun")], ["attempt 2"], {"price": "5"})
    second = testing.context({"price": 6}, steps={**first.steps, "approval": True})
    assert approve(second.job, second) == ("5", True)

    task = App().task(name="pay")(lambda: context().step("price", Decimal, "7"))
    with testing.context(steps=first.steps):
        assert task() == Decimal(5)


def test_the_due_jobs_of_a_worker_can_be_run(q: LocalQueue) -> None:
    """In this process, whatever its own address and its processes are."""
    worker, seen = Worker("127.0.0.1:1", processes=4, max_jobs=1), []
    worker.job(lambda job, _context: seen.append(job.id))
    q.enqueue_many([{}, {}])
    q.run_due(worker)
    assert sorted(seen) == [1, 2]


def test_the_examples_of_the_guide_run(q: LocalQueue, monkeypatch: pytest.MonkeyPatch, tmp_path) -> None:
    """One after the other, beside a worker for the first; then the task with a lifespan."""
    parts = FENCE.split((DOCS / "tasks/define-and-enqueue.md").read_text(encoding="utf-8"))
    first, *others = [code for language, code in zip(parts[1::3], parts[2::3], strict=True) if language == "python"]
    monkeypatch.chdir(tmp_path)
    hello_tasks = ModuleType("hello_tasks")
    monkeypatch.setitem(sys.modules, "hello_tasks", hello_tasks)
    exec(first, vars(hello_tasks))  # noqa: S102 - our own document
    programs: list[dict] = [{} for _ in others]
    with running(hello_tasks.app.worker()):
        for example, names in zip(others, programs, strict=True):
            exec(example, names)  # noqa: S102
    added = programs[-1]["add"].enqueue(1, 2)
    q.run_due(programs[-1]["app"])
    assert added.result() == 3
    assert {job.status for job in q.iter_jobs()} == {"CONCLUDED", "CANCELLED"}


def test_an_app_enqueues_at_the_nodes_that_its_worker_was_given() -> None:
    """`cqueue worker --node` configures the worker in this way, and the worker's tasks may enqueue further calls."""
    app = App("127.0.0.1:1")
    app.task(name="noop")(lambda: None)
    connection = Connection(("127.0.0.1:2",))
    app.worker().configure(connection)
    assert app._node_connection == connection
