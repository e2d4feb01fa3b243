"""The workers of an app with an engine relay its outbox. tests/compatibility/libraries has further drivers."""

import asyncio
import threading

import psycopg
import pytest
from sqlalchemy import MetaData, create_engine, text
from sqlalchemy.exc import DataError, PendingRollbackError
from sqlalchemy.orm import Session

from cqueue import App, context
from cqueue.errors import Unusable
from cqueue.relay import Mover, PostgreSQL
from cqueue.sqlalchemy import add_tables
from tests.support import eventually


def shop(engine, **options):
    app = App(engine=engine, outbox=True, **options)

    @app.task
    def confirm(number: int) -> int:
        return number

    return app, confirm


def place(engine, confirm, number):
    with Session(engine) as session:
        handle = confirm.using(on_commit=session).enqueue(number)
        session.commit()
    return handle


@pytest.fixture
def engine(tmp_path, cleanup):
    engine = create_engine(f"sqlite:///{tmp_path / 'shop.db'}")
    cleanup.callback(engine.dispose)
    add_tables(metadata := MetaData(schema="elsewhere"))
    add_tables(metadata)
    metadata.create_all(engine)
    return engine


def engine_of(server, cleanup):
    engine = create_engine(server.url.replace("postgresql:", "postgresql+psycopg:"))
    cleanup.callback(engine.dispose)
    return engine


def test_a_worker_relays_the_tables_of_the_metadata_with_its_queue(q, engine):
    app, confirm = shop(engine, outbox_queue="shop-relay")
    handles = [place(engine, confirm, number) for number in (1, 2)]
    q.run_due(app)
    assert [handle.result() for handle in handles] == [1, 2]
    assert [queue.name for queue in q.iter_queues()] == ["default", "shop-relay"]


def test_a_worker_leaves_the_outbox_to_a_relay_with_another_queue(q, engine, caplog):
    first, confirm = shop(engine, outbox_queue="first-relay")
    place(engine, confirm, 1)
    q.run_due(first)
    place(engine, confirm, 2)
    q.run_due(shop(engine)[0])
    assert (q.count_jobs(type="confirm"), q.count_jobs(queue="cqueue-relay")) == (1, 0)
    assert "the queue first-relay" in str([vars(record) for record in caplog.records])
    q.run_due(first)
    assert q.count_jobs(type="confirm") == 2


@pytest.mark.parametrize("marker", [4711, 10**14 + 1])
def test_a_worker_takes_over_on_a_new_cluster(q, engine, marker):
    with engine.begin() as connection:
        connection.execute(text("INSERT INTO cqueue_outbox_position VALUES (:marker)"), {"marker": marker})
    app, confirm = shop(engine)
    handle = place(engine, confirm, 1)
    q.run_due(app)
    assert handle.result() == 1


def test_a_missing_outbox_says_how_to_create_it(q, engine):
    with engine.begin() as connection:
        connection.execute(text("DROP TABLE cqueue_outbox"))
    with pytest.raises(Unusable, match="add_tables"):
        q.run_due(shop(engine)[0])


@pytest.mark.parametrize("given", ["sqlite://", Session()])
def test_only_an_engine_or_a_sessionmaker_is_an_engine(given):
    with pytest.raises(TypeError, match=r"^engine: "):
        App(engine=given)


@pytest.mark.relay
@pytest.mark.gate("nodes")
def test_a_worker_in_a_thread_continues_the_chain_of_a_separate_relay(q, postgresql, cleanup):
    engine = engine_of(postgresql, cleanup)
    app, confirm = shop(engine)
    first = place(engine, confirm, 1)
    database = PostgreSQL(postgresql.url)
    cleanup.callback(database.close)
    mover = Mover(database, q)
    while mover.move():
        pass
    worker = app.worker()
    (thread := threading.Thread(target=worker.run)).start()
    try:
        second = place(engine, confirm, 2)
        eventually(lambda: q.count_jobs(status="CONCLUDED") == 2)
    finally:
        worker.stop()
        thread.join()
    eventually(lambda: all(each.name != "cqueue-relay" for each in threading.enumerate()))
    assert (first.result(), second.result(), postgresql.rows()) == (1, 2, [(0,)])


@pytest.mark.relay
@pytest.mark.gate("nodes")
def test_a_connection_of_psycopg_commits_its_tasks_with_its_rows(q, postgresql, cleanup):
    app, confirm = shop(engine_of(postgresql, cleanup))

    async def place_async():
        async with await psycopg.AsyncConnection.connect(postgresql.url) as connection:
            with pytest.raises(TypeError, match="enqueue_async"):
                confirm.using(on_commit=connection).enqueue(0)
            await confirm.using(on_commit=connection).enqueue_async(3)

    with psycopg.connect(postgresql.url, cursor_factory=psycopg.RawCursor) as connection:
        confirm.using(on_commit=connection).enqueue(1)
        connection.rollback()
        handle = confirm.using(on_commit=connection).enqueue(2)
        assert postgresql.rows() == [(0,)]
        with pytest.raises(TypeError, match="outbox=True"):
            App().task(name="other")(lambda: None).using(on_commit=connection).enqueue()
    asyncio.run(place_async())
    q.run_due(app)
    assert (handle.result(), [job.result for job in q.iter_jobs(type="confirm")]) == (2, [2, 3])


@pytest.mark.relay
@pytest.mark.gate("nodes")
def test_composed_sql_and_a_caught_error_in_a_database_that_is_only_read_do_no_harm(q, postgresql, engine, cleanup):
    reports, confirm = engine_of(postgresql, cleanup), App().task(name="confirm")(lambda: None)
    with Session(engine) as session:
        session.execute(text("DELETE FROM cqueue_outbox"))
        confirm.using(on_commit=session).enqueue()
        reading = session.connection(bind_arguments={"bind": reports})
        reading.exec_driver_sql(psycopg.sql.SQL("SELECT {}").format(1))
        with pytest.raises(DataError):
            reading.exec_driver_sql("SELECT 1/0")
        session.commit()
    assert q.count_jobs() == 1


@pytest.mark.relay
@pytest.mark.gate("nodes")
@pytest.mark.parametrize("is_default", [False, True])
def test_an_aborted_database_counts_if_it_is_the_default_or_a_write_has_failed(
    q, postgresql, engine, cleanup, is_default
):
    orders, confirm = engine_of(postgresql, cleanup), App().task(name="confirm")(lambda: None)
    failing = "SELECT 1/0" if is_default else "DELETE FROM cqueue_outbox WHERE 1/0 = 1"
    with Session(orders if is_default else engine) as session:
        session.execute(text("DELETE FROM cqueue_outbox"), bind_arguments={"bind": engine})
        confirm.using(on_commit=session).enqueue()
        with pytest.raises(DataError):
            session.execute(text(failing), bind_arguments={"bind": orders})
        with pytest.raises(PendingRollbackError):
            session.commit()
    assert q.count_jobs() == 0


def test_a_repeated_start_finds_the_job_in_which_its_workflow_has_continued(q, engine):
    app = App(engine=engine, outbox=True)
    second = app.task(name="second", delay_seconds=3_600, unique_key="order 7")(lambda: None)
    first = app.task(name="first", unique_key="order 7")(lambda: context().enqueue_next([second.call()]))
    started = first.enqueue()
    q.run_due(app)
    with Session(engine) as session:
        handle = first.using(on_commit=session).enqueue()
        session.commit()
    q.run_due(app)
    assert (handle.id, handle.duplicate) == (started.job().successor_id, True)
