"""Closing a session does not silently drop the calls that were made after its last commit."""

import asyncio
import gc
import subprocess
import sys
from contextlib import suppress

import flask
import pytest
from sqlalchemy import MetaData, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from cqueue import App
from cqueue.sqlalchemy import add_tables
from tests.harness.processes import START_S, environment


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def engine(tmp_path, cleanup):
    engine = create_engine(f"sqlite:///{tmp_path / 'shop.db'}")
    cleanup.callback(engine.dispose)
    add_tables(metadata := MetaData())
    metadata.create_all(engine)
    Base.metadata.create_all(engine)
    return engine


def task_of(app):
    @app.task
    def welcome() -> None: ...

    return welcome


def commit_and_enqueue(session, welcome):
    session.add(user := User())
    session.commit()
    assert user.id  # a query, which begins the next transaction
    welcome.using(on_commit=session).enqueue()


@pytest.mark.parametrize("outbox", [False, True])
def test_the_close_raises_and_still_closes(q, engine, outbox):
    welcome = task_of(App(outbox=outbox))
    with pytest.raises(RuntimeError, match=r"dropped them: welcome\..*commit\(\).*rollback\(\)"):  # noqa: SIM117
        with Session(engine) as session:
            commit_and_enqueue(session, welcome)
    assert (session.in_transaction(), engine.pool.checkedout(), q.count_jobs()) == (False, 0, 0)
    session.close()


def fail(_session):
    raise KeyError


@pytest.mark.parametrize(
    "then",
    [
        Session.commit,
        Session.rollback,
        lambda session: session.add(User()),
        lambda session: session.execute(text("DELETE FROM users")),
        fail,
    ],
)
def test_no_error_follows_a_decision_other_work_or_an_exception(q, engine, then):
    welcome = task_of(App())
    with suppress(KeyError), Session(engine) as session:
        commit_and_enqueue(session, welcome)
        then(session)
    assert q.count_jobs() == int(then is Session.commit)


def test_a_session_that_has_committed_only_a_savepoint_drops_its_calls_without_an_error(q, engine):
    welcome = task_of(App())
    with Session(engine) as session:
        session.begin_nested().commit()
        welcome.using(on_commit=session).enqueue()
    assert q.count_jobs() == 0


@pytest.mark.parametrize(("error", "raised"), [(None, RuntimeError), (KeyError, KeyError)])
def test_an_async_session_sees_the_exception_of_its_block(q, error, raised):
    welcome = task_of(App())

    async def route():
        async with AsyncSession() as session:
            await session.commit()
            await welcome.using(on_commit=session).enqueue_async()
            if error:
                raise error

    with pytest.raises(raised):
        asyncio.run(route())


@pytest.mark.parametrize("is_scoped", [False, True])
def test_a_job_is_not_retried(q, engine, is_scoped):
    scoped = scoped_session(sessionmaker(engine))
    app = App(on_commit=scoped)
    welcome = task_of(app)

    @app.task
    def register():
        if is_scoped:
            return commit_and_enqueue(scoped, welcome)
        with Session(engine) as session:
            return commit_and_enqueue(session, welcome)

    handle = register.enqueue()
    q.run_due(app)
    job = handle.job()
    assert (job.status, job.attempt, "dropped them: welcome" in job.errors[0].error) == ("DEAD", 1, True)


def test_close_serves_as_a_callback_and_a_test_may_replace_it(q, engine, monkeypatch):
    welcome, session, closed = task_of(App()), Session(engine), []
    with monkeypatch.context() as patches:
        patches.setattr(session, "close", lambda: closed.append(None))
        with session:
            welcome.using(on_commit=session).enqueue()
            session.commit()
    close = session.close
    del session
    gc.collect()
    close()
    assert (closed, q.count_jobs()) == ([None], 1)


@pytest.mark.usefixtures("q")
def test_flask_keeps_the_error_of_its_view_and_removes_each_session(engine):
    scoped, web = scoped_session(sessionmaker(engine)), flask.Flask("shop")
    welcome = task_of(App())
    web.teardown_appcontext(lambda _error: scoped.remove())

    @web.post("/<int:status>")
    def register(status):
        commit_and_enqueue(scoped, welcome)
        if status == 500:
            raise KeyError
        return flask.abort(status) if status == 403 else ""

    assert [web.test_client().post(f"/{status}").status_code for status in (403, 500)] == [403, 500]
    with pytest.raises(RuntimeError, match="dropped them"):
        web.test_client().post("/200")
    assert not scoped.registry.has()


@pytest.mark.usefixtures("q")
def test_a_call_waits_for_a_transaction_that_has_made_a_temporary_table(engine):
    scoped = scoped_session(sessionmaker(engine))
    welcome = task_of(App(on_commit=scoped))
    scoped.execute(text("CREATE TEMP TABLE staged AS SELECT 1"))
    assert not welcome.enqueue().is_sent
    scoped.remove()


FIRST_APP_IN_A_LISTENER = """
from sqlalchemy import event
from sqlalchemy.orm import sessionmaker

from cqueue import App

factory = sessionmaker()

@event.listens_for(factory, "after_commit")
def send(session):
    App().task(name="welcome")(lambda: None).using(on_commit=session).enqueue()

factory().commit()
"""


@pytest.mark.processes
def test_a_listener_of_a_commit_may_import_the_tasks(q):
    command = [sys.executable, "-c", FIRST_APP_IN_A_LISTENER]
    subprocess.run(command, env=environment(CQUEUE_NODE=q.address), timeout=START_S, check=True)
    assert q.count_jobs() == 1
