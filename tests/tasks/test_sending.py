"""Calls that wait for the end of a block or of a SQLAlchemy transaction, and the context that calls carry."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import nullcontext, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine, event, text
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from cqueue import App, AsyncClient, Client, Context, Job, NotSent, Refused, Unavailable, context, logs
from cqueue.tasks import unsent
from cqueue.testing import LocalQueue
from tests.client.traced import with_features
from tests.tasks.notes import numbers_in, task_of

__all__ = ["with_features"]


@pytest.fixture
def note(app: App) -> Any:
    """A task that returns its number."""
    return task_of(app)


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[tuple[type, int]]:
    """For each enqueue request, the class of its client and the number of its jobs."""
    found: list[tuple[type, int]] = []
    for kind in (Client, AsyncClient):

        def run(client: Any, request: Any, run: Any = kind.run) -> Any:
            if request.target == "/jobs/enqueue":
                found.append((type(client), request.body.count(b'"payload"')))
            return run(client, request)

        monkeypatch.setattr(kind, "run", run)
    return found


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    """A database with the table of the outbox, and with working savepoints."""
    made = create_engine(f"sqlite:///{tmp_path}/shop.db")
    with made.begin() as connection:
        connection.execute(text("CREATE TABLE cqueue_outbox (id INTEGER PRIMARY KEY, job TEXT NOT NULL)"))
    yield made
    made.dispose()


def test_a_block_sends_its_calls_in_one_request(app: App, note: Any, q: LocalQueue, sent: list, wording) -> None:
    """A handle has its id only afterwards. An inner block that raises drops only its own calls."""
    with app.collect():
        first = note.using(unique_key="a").enqueue(1)
        with app.collect():
            many = app.enqueue_many([note.call(2), note.using(unique_key="a").call(3)])
        with suppress(ZeroDivisionError), app.collect():
            dropped = note.enqueue(4)
            raise ZeroDivisionError
        with pytest.raises(NotSent) as raised:
            first.result()
        assert str(raised.value) == wording
        assert (first.is_sent, repr(first), sent) == (False, "Handle(not sent)", [])
    q.run_due(app)
    assert sent == [(Client, 3)]
    assert [first.result(), many[0].result(), many[1].duplicate, dropped.is_sent] == [1, 2, True, False]


def test_a_block_applies_to_its_asyncio_tasks_while_it_is_open(app: App, note: Any, q: LocalQueue, sent: list) -> None:
    """A task that outlives the block, and another thread, send their calls at once."""

    async def main() -> None:
        ended = asyncio.Event()

        async def later() -> int:
            await ended.wait()
            return (await note.enqueue_async(4)).id

        async with app.collect():
            late = asyncio.create_task(later())
            await asyncio.gather(note.enqueue_async(2), asyncio.to_thread(note.enqueue, 3))
            thread = threading.Thread(target=note.enqueue, args=(1,))
            thread.start()
            thread.join()
        ended.set()
        assert await late == 4

    asyncio.run(main())
    assert sent == [(Client, 1), (AsyncClient, 2), (AsyncClient, 1)]
    assert sorted(numbers_in(q)) == [1, 2, 3, 4]


def test_keys_and_dependencies_keep_their_meaning(q: LocalQueue, with_features: Any) -> None:
    """A call may depend on a handle that is not sent yet, and positions count within their own `enqueue_many`."""
    note = task_of(app := with_features(App)(q.address))
    earlier = note.using(key="once").enqueue(0)
    with app.collect():
        parent = note.enqueue(1)
        child = note.using(depends_on=[parent, earlier.id]).enqueue(2)
        pair = app.enqueue_many([note.call(3), note.using(depends_on=[{"position": 0}]).call(4)])
        keyed = [note.using(key="twice").enqueue(5) for _ in range(2)]
        again = note.using(key="once").enqueue(0)
    assert set(child.job().depends_on) == {parent.id, earlier.id}
    assert (pair[1].job().depends_on, keyed[0].id, again.id) == ((pair[0].id,), keyed[1].id, earlier.id)


def test_a_call_that_fails_does_not_take_the_others_with_it(q: LocalQueue, wording) -> None:
    """Neither a refused one, nor one for a full queue. Only a call that depends on it is lost, too."""
    app = App(request_timeout_s=2)
    note = task_of(app)
    q.configure_queue("full", max_depth=1)
    q.enqueue(queue="full")

    def enqueue() -> None:
        with app.collect():
            note.enqueue(1)
            wrong = note.using(attributes={"a": "a" * 2**20}).enqueue(2)
            note.using(depends_on=[wrong]).enqueue(3)
            for number in (4, 5):
                note.using(queue="full").enqueue(number)
            note.enqueue(6)

    with pytest.raises(Unavailable) as raised:
        enqueue()
    assert (raised.value.code, numbers_in(q)) == ("queue_full", [1, 6])
    *refused, later = raised.value.__notes__
    assert ([str(2**20) in line for line in refused], later) == ([True, True], wording)


def test_more_calls_than_one_request_holds(app: App, note: Any, q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    """They are sent in their order."""
    monkeypatch.setattr(unsent, "JOBS_MAX", 3)
    with app.collect():
        handles = [note.enqueue(number) for number in range(10)]
    assert (numbers_in(q), [handle.id for handle in handles]) == ([*range(10)], [*range(1, 11)])


def test_a_block_around_steps_and_children_loses_and_repeats_nothing(app: App, note: Any, q: LocalQueue) -> None:
    """The wait for a child drops the block's calls, and the task makes them again. A step's call is sent at once."""

    @app.task
    def parent() -> None:
        with app.collect():
            context().step("first", lambda: note.enqueue(1).id)
            note.enqueue(3)
            context().gather("children", [note.call(2)])

    parent.enqueue()
    q.run_due(app)
    assert numbers_in(q) == [1, 2, 3]


def test_a_session_sends_its_calls_after_the_commit(note: Any, engine: Engine, q: LocalQueue, sent: list) -> None:
    """In one request, and without those of a savepoint that was rolled back, even if an inner one had committed."""
    with Session(engine) as session:
        waiting = note.using(on_commit=session)
        waiting.enqueue(0)
        session.rollback()
        first = waiting.enqueue(1)
        with suppress(ZeroDivisionError), session.begin_nested():
            with session.begin_nested():
                waiting.enqueue(2)
            raise ZeroDivisionError
        with session.begin_nested():
            waiting.enqueue(3)
        session.begin_nested()
        waiting.enqueue(4)
        assert sent == []
        session.commit()
        session.commit()
    assert (sent, numbers_in(q), first.id) == ([(Client, 3)], [1, 3, 4], 1)


def test_a_session_stays_usable_after_a_failed_send(
    engine: Engine, q: LocalQueue, caplog: pytest.LogCaptureFixture, wording
) -> None:
    """An app may name a scoped session. A session that is closed without a commit warns of its calls."""
    sessions = scoped_session(sessionmaker(engine))
    note = task_of(App(on_commit=sessions))
    with pytest.raises(Refused), sessions.begin():
        note.using(priority=-1).enqueue(1)
    with sessions.begin():
        note.enqueue(2)
    sessions.execute(text("DELETE FROM cqueue_outbox"))
    note.enqueue(3)
    assert note.using(on_commit=False).enqueue(4).is_sent
    sessions.remove()
    assert (numbers_in(q), "calls_dropped types=note" in caplog.text) == ([2, 4], True)
    with pytest.raises(TypeError) as raised:
        note.using(on_commit=sessionmaker(engine)).enqueue(5)
    assert str(raised.value) == wording


@pytest.mark.parametrize("outbox", [False, True])
@pytest.mark.usefixtures("q")
def test_a_call_does_not_wait_for_a_commit_that_will_not_come(engine: Engine, *, outbox: bool) -> None:
    """With the session of an app: before any change, after a query, and in a listener after the commit."""
    sessions = scoped_session(sessionmaker(engine))
    note, late = task_of(App(on_commit=sessions, outbox=outbox)), []
    assert note.enqueue(1).is_sent
    with sessions.begin_nested():
        sessions.execute(text("SELECT 1"))
    for read in ("/* update */ SELECT 1", "WITH a AS (SELECT 1) SELECT * FROM a", "PRAGMA busy_timeout = 1"):
        sessions.execute(text(read))
    assert note.enqueue(2).is_sent
    event.listen(sessions(), "after_commit", lambda ended: late.append(note.using(on_commit=ended).enqueue(4)))
    sessions.commit()
    assert late[0].is_sent
    sessions.connection().exec_driver_sql("WITH a AS (SELECT 1) UPDATE cqueue_outbox SET job = job")
    assert not note.enqueue(3).is_sent
    sessions.rollback()
    sessions.begin()
    assert not note.enqueue(5).is_sent
    sessions.rollback()
    sessions.remove()


@pytest.mark.parametrize("case", ["mistake", "after a commit", "intended", "in a block", "only reads"])
@pytest.mark.usefixtures("q")
def test_a_call_that_is_sent_before_the_changes_of_its_transaction_warns_once(
    engine: Engine, caplog: pytest.LogCaptureFixture, case: str
) -> None:
    """Correct programs log nothing."""
    logs.warned.clear()
    sessions = scoped_session(sessionmaker(engine))
    app = App(on_commit=sessions)
    note = task_of(app).using(on_commit=False) if case == "intended" else task_of(app)
    for number in (1, 2):
        if case == "after a commit":
            sessions.commit()
        with app.collect() if case == "in a block" else nullcontext():
            sessions.execute(text("SELECT 1"))
            note.enqueue(number)
            sessions.execute(text("SELECT 2" if case == "only reads" else "DELETE FROM cqueue_outbox"))
            sessions.commit()
        sessions.remove()
    assert caplog.text.count("call_sent_before_changes type=note") == (case == "mistake")


def test_an_async_session_sends_without_blocking(note: Any, sent: list) -> None:
    """Also the calls of a plain `enqueue`."""

    async def main() -> None:
        async with AsyncSession() as session, session.begin():
            await note.using(on_commit=session).enqueue_async(1)
            note.using(on_commit=session).enqueue(2)

    asyncio.run(main())
    assert sent == [(AsyncClient, 2)]


def test_asyncio_tasks_use_the_scoped_session_of_the_task_that_starts_them(q: LocalQueue) -> None:
    """A call makes no session of its own, which nothing would remove."""
    sessions = async_scoped_session(async_sessionmaker(), asyncio.current_task)
    note = task_of(App(on_commit=sessions))

    async def main() -> None:
        await asyncio.gather(note.enqueue_async(1))
        for number, end in ((2, sessions.rollback), (3, sessions.commit)):
            async with sessions.begin():
                await asyncio.gather(note.enqueue_async(number))
                await end()
        background = asyncio.create_task(after(begun := asyncio.Event()))
        async with sessions.begin():  # a later transaction does not concern that task
            begun.set()
            await background
            await sessions.rollback()
        await sessions.remove()

    async def after(begun: asyncio.Event) -> None:
        await begun.wait()
        await note.enqueue_async(4)

    asyncio.run(main())
    note.enqueue(5)
    assert (numbers_in(q), sessions.registry.registry) == ([1, 3, 4, 5], {})


@pytest.mark.parametrize("parent_first", [False, True])
@pytest.mark.parametrize("own_end", ["commit", "rollback"])
@pytest.mark.parametrize("parent_end", ["commit", "rollback"])
def test_the_call_of_an_asyncio_task_goes_with_the_first_commit(q, parent_end, own_end, parent_first):
    """That may be the commit of its parent's session, or of its own."""
    sessions = async_scoped_session(async_sessionmaker(), asyncio.current_task)
    note = task_of(App(on_commit=sessions))

    async def child(parent):
        await note.enqueue_async(1)
        await sessions.begin()
        for end in [getattr(sessions, own_end), getattr(parent, parent_end)][:: -1 if parent_first else 1]:
            await end()

    async def main():
        await sessions.begin()
        await asyncio.create_task(child(sessions()))

    asyncio.run(main())
    assert numbers_in(q) == [1] * ("commit" in {parent_end, own_end})


@pytest.mark.parametrize("kind", ["older", "has committed"])
def test_an_independent_asyncio_task_does_not_lose_its_call_to_a_rollback(q: LocalQueue, kind: str, wording) -> None:
    """Even if helper tasks begin and commit the transactions."""
    sessions = async_scoped_session(async_sessionmaker(), asyncio.current_task)
    note, begun = task_of(App(on_commit=sessions)), asyncio.Event()

    async def child():
        await begun.wait()
        if kind == "has committed":
            await asyncio.gather(sessions().commit())
            await sessions.remove()
            sessions()
        await note.enqueue_async(1)

    async def main():
        parent = sessions()
        running = asyncio.create_task(child()) if kind == "older" else child()
        await asyncio.gather(parent.begin())
        begun.set()
        _, dropped = await asyncio.gather(running, note.enqueue_async(2))
        await parent.rollback()
        with pytest.raises(NotSent) as raised:
            await dropped.job_async()
        assert str(raised.value) == wording

    asyncio.run(main())
    assert numbers_in(q) == [1]


def test_a_call_during_the_commit_is_not_lost_with_an_outbox(engine: Engine, q: LocalQueue) -> None:
    """Another asyncio task can make such a call. It is too late for a row, so it is sent after the commit."""
    with Session(engine) as session:
        note = task_of(App(outbox=True)).using(on_commit=session)
        event.listen(session.connection(), "commit", lambda _: note.enqueue(1))
        session.commit()
    assert numbers_in(q) == [1]


def test_typed_calls_go_into_the_outbox(engine: Engine, q: LocalQueue, wording) -> None:
    """As rows of the session's transaction. What a relay could not keep is refused at once."""
    with Session(engine) as session:
        note = task_of(App(outbox=True)).using(on_commit=session)
        note.enqueue(1)
        session.rollback()
        handle = note.using(attributes={"tenant": "north"}).enqueue(2)
        with pytest.raises(NotSent) as raised:
            note.using(depends_on=[handle]).enqueue(3)
        assert str(raised.value) == wording
        session.commit()
        (row,) = session.scalars(text("SELECT job FROM cqueue_outbox"))
        with pytest.raises(ValueError) as raised:
            note.using(key="once").enqueue(3)
        assert str(raised.value) == wording
    (added,) = q.enqueue_many([json.loads(row)])
    assert (numbers_in(q), q.get(added).attributes["tenant"].value) == ([2], "north")


def test_the_context_of_a_call_reaches_its_task_and_the_children(app: App, q: LocalQueue) -> None:
    """Through an `async def` middleware, also around a plain function. The middleware sees results and errors."""
    tenant: ContextVar[str | None] = ContextVar("tenant", default=None)
    seen = []
    app.on_enqueue(lambda: {"tenant": tenant.get()})

    @app.middleware
    async def restore(job: Job, context: Context) -> AsyncIterator[None]:
        tenant.set(job.attributes["tenant"].value if job.attributes else None)
        try:
            yield
        except LookupError:
            seen.append("error")
        else:
            seen.append(context.result)

    @app.task
    async def child() -> str | None:
        return tenant.get()

    @app.task
    def parent() -> str:
        return f"{tenant.get()} {context().gather('child', [child.call()])}"

    @app.task
    def fails() -> None:
        raise LookupError

    handles = [fails.enqueue()]
    with app.collect():
        token = tenant.set("north")
        handles += [parent.enqueue(), parent.using(attributes={"tenant": "own"}).enqueue()]
        tenant.reset(token)
    q.run_due(app)
    assert [handle.result() for handle in handles] == [None, "north ['north']", "own ['own']"]
    assert sorted(seen) == ["error", "north", "north ['north']", "own", "own ['own']"]


@pytest.mark.parametrize(
    ("scope", "in_block", "runs"), [("unfinished", False, 1), ("unfinished", True, 1), ("queued", False, 2)]
)
def test_a_task_that_is_its_own_duplicate_gets_a_warning(app, q, caplog, *, scope, in_block, runs):
    logs.warned.clear()

    @app.task
    def check(is_last: bool) -> None:  # noqa: FBT001 - an argument of a task
        with app.collect() if in_block else nullcontext():
            if not is_last:
                keyed.enqueue(True)

    keyed = check.using(unique_key="account 7", unique_scope=scope)
    keyed.enqueue(False)
    assert keyed.enqueue(False).duplicate
    q.run_due(app)
    assert (len(list(q.iter_jobs())), caplog.text.count("duplicate_of_running_job")) == (runs, 2 - runs)
