"""A step is not stored while SQLAlchemy holds its writes. tests/compatibility/libraries has the cases of Django."""

from __future__ import annotations

import asyncio
import gc
import weakref
from contextlib import suppress

import pytest
from psycopg.sql import SQL, Identifier
from sqlalchemy import create_engine, event, func, insert, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from cqueue.worker.steps import open_writes, sqlalchemy_writes, watched_writes
from tests.worker.steps.running import run


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "rows"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    note: Mapped[str] = mapped_column(default="")


@pytest.fixture
def engine(tmp_path, cleanup):
    engine = create_engine(f"sqlite:///{tmp_path / 'shop'}", connect_args={"isolation_level": None})
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))  # for savepoints
    cleanup.callback(engine.dispose)
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(insert(Row).values(id=1, name="first"))
    return engine


def add(session):
    session.add(Row(name="new"))


def rename(session):
    session.get(Row, 1).name = "new"


def delete(session):
    session.delete(session.get(Row, 1))


def rename_without_a_session(session):
    row = session.get(Row, 1)
    session.expunge(row)
    row.name = "new"
    session.add(row)


def execute(session):
    session.execute(insert(Row).values(name="new"))


def in_a_savepoint(session):
    with session.begin_nested():
        add(session)


def in_a_failed_savepoint(session):
    with suppress(KeyError), session.begin_nested():
        in_a_savepoint(session)
        raise KeyError


def read(session):
    session.scalar(select(func.count(Row.id)))


def set_the_same_name(session):
    session.get(Row, 1).name = "first"


def change_a_note(session):
    session.get(Row, 1).note = "outside"


def job_of(q, engine, inside, before=()):
    """The job of a plain worker that calls some functions `before` a step and others `inside` it, and then commits."""

    def handler(_job, context):
        with Session(engine) as session:
            for function in before:
                function(session)
            with suppress(Exception):
                context.step("reserve", lambda: [function(session) for function in inside])
            session.commit()

    return run(q, handler)


@pytest.mark.parametrize("write", [add, rename, rename_without_a_session, delete, execute, in_a_savepoint])
@pytest.mark.parametrize("then", [(), (Session.flush,), (in_a_failed_savepoint,)], ids=["", "flush", "savepoint"])
@pytest.mark.parametrize("before", [(), (add, change_a_note)], ids=["", "after other changes"])
def test_a_job_dies_of_an_uncommitted_write_even_if_it_catches_the_error(q, engine, write, then, before):
    job = job_of(q, engine, [write, *then], before)
    assert (job.status, job.attempt, job.steps) == ("DEAD", 1, ())
    assert "the function of the step reserve has run" in job.errors[-1].error


@pytest.mark.parametrize("write", [add, rename, delete, execute])
@pytest.mark.parametrize("end", [Session.commit, Session.rollback, Session.close])
def test_a_step_that_ends_its_transaction_is_stored(q, engine, write, end):
    assert job_of(q, engine, [write, end, read]).status == "CONCLUDED"


@pytest.mark.parametrize("inside", [read, in_a_failed_savepoint, set_the_same_name])
def test_a_step_without_writes_may_flush_the_changes_of_the_handler(q, engine, inside):
    assert job_of(q, engine, [inside], [change_a_note, add]).status == "CONCLUDED"


def test_a_job_dies_of_an_uncommitted_statement_of_a_connection(q, engine):
    def handler(_job, context):
        with engine.begin() as connection:
            context.step("reserve", execute, connection)

    assert run(q, handler).status == "DEAD"


def test_a_branch_may_change_objects_while_the_step_of_another_branch_runs(q, engine):
    async def handler(_job, context):
        has_begun, has_changed = asyncio.Event(), asyncio.Event()

        async def call():
            has_begun.set()
            await has_changed.wait()

        async def change(row):
            await has_begun.wait()
            row.name = "new"
            has_changed.set()

        with Session(engine) as session:
            await asyncio.gather(change(session.get(Row, 1)), context.step_async("call", call))
            session.commit()

    assert run(q, handler).status == "CONCLUDED"


@pytest.mark.parametrize("mode", ["rollback_only", "create_savepoint"])
@pytest.mark.parametrize(("end", "status"), [(Session.commit, "CONCLUDED"), (Session.flush, "DEAD")])
def test_the_transaction_around_a_test_does_not_count(q, engine, mode, end, status):
    with engine.connect() as connection, connection.begin(), Session(connection, join_transaction_mode=mode) as session:
        read(session)
        job = run(q, lambda _job, context: context.step("reserve", lambda: [add(session), end(session)]))
    assert job.status == status


def test_a_statement_that_the_driver_has_committed_does_not_count(q, engine, cleanup):
    committing = create_engine(engine.url, connect_args={"isolation_level": None})
    cleanup.callback(committing.dispose)

    def handler(_job, context):
        with committing.connect() as connection:
            context.step("reserve", execute, connection)

    assert run(q, handler).status == "CONCLUDED"


def test_a_step_does_not_hold_on_to_its_ended_transactions(engine):
    with watched_writes.watched() as writes:
        with engine.begin() as connection:
            execute(connection)
            transaction = weakref.ref(connection.get_transaction())
        del connection
        gc.collect()
        assert (transaction(), writes.has_any()) == (None, False)


def test_a_flush_does_not_examine_the_objects_that_the_step_has_yet_to_add(engine):
    with watched_writes.watched() as writes, Session(engine) as session:
        rows = [Row(name="new") for _ in range(3)]
        session.add(rows[0])
        changed = writes.checks[sqlalchemy_writes.__name__].changed
        assert [len(each) for each in changed.values()] == [1]


@pytest.mark.parametrize(
    "statement",
    [
        "-- the rows to insert into the report\nSELECT 1",
        "SELECT /* delete from /* nested */ insert into */ 1",
        "SELECT 1 WHERE name = 'Delete from cart' OR name = 'it''s: update a set'",
        r"SELECT E'it\'s: delete from', $$delete from$$, $a$ $$ insert into $a$",
        'SELECT 1 AS "delete from", 2 AS `insert into`',
        "EXPLAIN UPDATE rows SET name = 'analyze'",
        "/* why */ explain (format json, analyze false) delete from rows",
        "EXPLAIN QUERY PLAN INSERT INTO rows VALUES (1)",
        "SELECT * FROM rows FOR UPDATE",
        "-- for the report\nCREATE TEMP TABLE sums AS SELECT 1",
    ],
)
def test_comments_strings_and_plans_are_no_writes(statement):
    assert not open_writes.is_write(statement)


@pytest.mark.parametrize(
    "statement",
    [
        "-- it's a comment\nCREATE TABLE others (id)",
        "WITH a AS (SELECT '--', '/*') DELETE /* all */ FROM rows",
        r"""WITH a AS (SELECT '\', 1 AS "it's") UPDATE "my rows" SET name = 'a'""",
        "WITH a AS (SELECT $1, $2) INSERT INTO rows SELECT $1, $2",
        "EXPLAIN ANALYZE UPDATE rows SET name = 'a'",
        "EXPLAIN (VERBOSE, ANALYZE) DELETE FROM rows",
        "EXPLAIN SELECT 1; DELETE FROM rows",
        "SELECT 1; Delete/* all */From rows",
        "SELECT 1; UPDATE rows SET name = 'a'",
        "SELECT 1; INSERT INTO rows VALUES (1)",
        "DO $$ BEGIN DELETE FROM rows; END $$",
        "SET LOCAL lock_timeout = 1; DO $$ BEGIN DELETE FROM rows; END $$",
        SQL("DELETE FROM {}").format(Identifier("rows")),
    ],
)
def test_a_write_counts_beside_comments_and_strings(statement):
    assert open_writes.is_write(statement)
