"""SQLAlchemy sessions that have replicas, schemas or shards, or that commit each statement."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from sqlalchemy import Column, Integer, create_engine, event, insert, select, table, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import Session, declarative_base, scoped_session, sessionmaker

from cqueue import App
from tests.tasks.notes import numbers_in, task_of

pytestmark = pytest.mark.usefixtures("q")


class Order(declarative_base()):
    __tablename__ = "orders"
    id = Column(Integer, primary_key=True)


@pytest.fixture
def database(tmp_path: Path, cleanup):
    """Makes a database with the tables of the orders and of the outbox."""

    def make(name="shop", **options):
        engine = create_engine(f"sqlite:///{tmp_path / name}", **options)
        cleanup.callback(engine.dispose)
        with engine.begin() as connection:
            Order.metadata.create_all(connection)
            connection.execute(text("CREATE TABLE cqueue_outbox (id INTEGER PRIMARY KEY, job TEXT NOT NULL)"))
        return engine

    return make


def stored_in(engine, schema="main"):
    """The numbers of the calls in an outbox."""
    with engine.connect() as connection:
        rows = connection.scalars(text(f"SELECT job FROM {schema}.cqueue_outbox"))  # noqa: S608 - of a test
        return [json.loads(row)["payload"]["number"] for row in rows]


def test_a_session_with_a_replica_writes_its_calls_to_the_primary(database) -> None:
    """The calls wait for the commit, although the replica is in the mode AUTOCOMMIT."""
    primary, replica = database(), database("replica", isolation_level="AUTOCOMMIT")

    class Routing(Session):
        def get_bind(self, *_arguments, **_options):
            return primary if self._flushing else replica

    with Routing() as session:
        note = task_of(App(outbox=True)).using(on_commit=session)
        session.execute(select(Order))
        note.enqueue(1)
        session.rollback()
        note.enqueue(2)
        session.commit()
        assert session.get_bind() is replica
    assert (stored_in(primary), stored_in(replica)) == ([2], [])


@pytest.mark.parametrize("schema", ["main", "north"])
def test_a_translated_schema_gets_the_calls_only_if_it_has_an_outbox(database, tmp_path: Path, schema: str) -> None:
    engine = database()
    with database("north").begin() as connection:
        if schema == "main":
            connection.execute(text("DROP TABLE cqueue_outbox"))
    event.listen(engine, "connect", lambda opened, _: opened.execute("ATTACH ? AS north", [str(tmp_path / "north")]))
    engine.dispose()
    with Session(engine.execution_options(schema_translate_map={None: "north"})) as session:
        task_of(App(outbox=True)).using(on_commit=session).enqueue(1)
        session.add(Order())
        session.commit()
        assert session.scalar(text("SELECT count(*) FROM north.orders")) == 1
    assert stored_in(engine, schema) == [1]


def test_a_sharded_session_has_to_bind_its_outbox(database, q, wording) -> None:
    """Without an outbox, its calls wait for the commit as usual."""
    shards = {name: database(name) for name in ("north", "south")}
    choosers = {f"{name}_chooser": lambda *_, **__: "south" for name in ("shard", "identity", "execute")}
    note = task_of(App(outbox=True))
    with ShardedSession(shards=shards, **choosers) as session:
        with pytest.raises(ValueError) as raised:
            note.using(on_commit=session).enqueue(1)
        assert str(raised.value) == wording
        task_of(App()).using(on_commit=session).enqueue(2)
        assert numbers_in(q) == []
        session.commit()
    with ShardedSession(shards=shards, binds={table("cqueue_outbox"): shards["south"]}, **choosers) as session:
        note.using(on_commit=session).enqueue(3)
        session.commit()
    assert (numbers_in(q), stored_in(shards["north"]), stored_in(shards["south"])) == ([2], [], [3])


@pytest.mark.parametrize("outbox", [False, True])
@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("mode_of", ["engine", "options", "connection"])
def test_with_autocommit_a_call_waits_only_for_the_flush(database, q, caplog, *, mode_of, is_named, outbox) -> None:
    mode = {"isolation_level": "AUTOCOMMIT"}
    engine = database(**mode) if mode_of == "engine" else database()
    session = scoped_session(sessionmaker(engine.execution_options(**mode) if mode_of == "options" else engine))
    note = task_of(App(on_commit=session, outbox=outbox))
    note = note.using(on_commit=session) if is_named else note

    def arrived():
        return stored_in(engine) if outbox else numbers_in(q)

    if mode_of == "connection":
        session.connection(execution_options=mode)
    session.execute(insert(Order))
    note.enqueue(1)
    assert arrived() == [1]
    session.add(Order())
    note.enqueue(2)
    assert arrived() == [1]
    session.flush()
    assert arrived() == [1, 2]
    session.add(Order())
    note.enqueue(3)
    session.rollback()
    session.add(Order())
    note.enqueue(4)
    session.commit()
    session.remove()
    assert sorted(stored_in(engine) + numbers_in(q)) == [1, 2, 4]
    assert caplog.records == []


def test_with_autocommit_a_call_in_a_block_waits_for_its_end(database, q) -> None:
    with Session(database(isolation_level="AUTOCOMMIT")) as session, session.begin():
        task_of(App()).using(on_commit=session).enqueue(1)
        assert numbers_in(q) == []
    assert numbers_in(q) == [1]


def test_a_write_to_another_database_with_autocommit_holds_no_call_back(database, q) -> None:
    audit = database("audit", isolation_level="AUTOCOMMIT")
    session = scoped_session(sessionmaker(database(), binds={Order: audit}))
    note = task_of(App(on_commit=session))
    session.execute(insert(Order))
    note.enqueue(1)
    assert numbers_in(q) == [1]
    session.remove()


@pytest.mark.parametrize("outbox", [False, True])
def test_an_async_session_with_autocommit_needs_no_commit(database, q, outbox) -> None:
    """A call that cannot write its row at once, and has no flush to wait for, is sent past the outbox."""
    engine = database(isolation_level="AUTOCOMMIT")

    async def main() -> None:
        async with AsyncSession() as session:
            session.sync_session.bind = engine
            note = task_of(App(outbox=outbox)).using(on_commit=session)
            await note.enqueue_async(1)
            session.add(Order())
            await note.enqueue_async(2)
            assert (numbers_in(q), stored_in(engine)) == ([1], [])
            await session.flush()

    asyncio.run(main())
    assert (numbers_in(q), stored_in(engine)) == (([1], [2]) if outbox else ([1, 2], []))


def test_a_task_that_debounces_itself_writes_no_row_to_the_outbox(database, q):
    """A relay would send that row after the job has ended, and so start the task again."""
    engine, app = database(), App(outbox=True)

    @app.task
    def index(number: int) -> None:
        with Session(engine) as session:
            session.add(Order())
            debounced.using(on_commit=session).enqueue(number)
            session.commit()

    debounced = index.using(unique_key="index 7", unique_replace=True)
    q.enqueue({"number": 1}, type=index.name, unique_key="index 7", unique_replace=True)
    q.run_due(app)
    assert (stored_in(engine), [job.status for job in q.iter_jobs()]) == ([], ["CONCLUDED"])
