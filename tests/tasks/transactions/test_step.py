"""Transaction steps with SQLAlchemy. tests/compatibility/libraries has the promises that all libraries share."""

import asyncio
import threading
from contextlib import suppress
from types import SimpleNamespace

import pytest
from sqlalchemy import MetaData, NullPool, create_engine, event, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from cqueue import App, Dead, context, testing
from cqueue.sqlalchemy import add_tables
from cqueue.tasks.transactions import records
from cqueue.tasks.transactions.databases import ends_transaction
from cqueue.tasks.transactions.upkeep import Upkeep
from cqueue.worker.link import made_up_job
from cqueue.worker.steps.step_sender import StepSender
from tests.support import eventually

INSERT = text("INSERT INTO bookings VALUES (1)")


@pytest.fixture
def engine(tmp_path, cleanup):
    engine = create_engine(f"sqlite:///{tmp_path / 'shop.db'}")
    cleanup.callback(engine.dispose)
    add_tables(metadata := MetaData())
    metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE bookings (id)"))
    return engine


def count(engine, table="bookings"):
    with engine.connect() as connection:
        return connection.scalar(text(f"SELECT count(*) FROM {table}"))  # noqa: S608 - of a test


def task_with(app, function):
    @app.task
    def pay():
        return context().transaction("book", function)

    return pay


def book(session) -> int:
    return session.execute(INSERT).rowcount


def test_a_direct_call_and_a_recording_context_commit_without_a_record(engine):
    pay = task_with(App(engine=engine), book)
    assert pay() == 1
    with testing.context() as recording:
        pay()
    assert (recording.steps, count(engine), count(engine, records.TABLE)) == ({"book": 1}, 2, 0)


def test_another_job_with_the_same_id_has_another_record():
    job = made_up_job(id=1)
    later = made_up_job(id=1, created_at=job.created_at.replace(year=job.created_at.year + 4))
    ids = [records.id_of(job, "book"), records.id_of(later, "book"), records.id_of(job, "refund")]
    for _ in range(2):
        with testing.queue():
            ids.append(records.id_of(job, "book"))
    assert len(set(ids)) == len(ids)
    moved = made_up_job(id=1, created_at=job.created_at, queue="other", attempt=3, lease_token=9, payload=2)
    assert records.id_of(moved, "book") == ids[0]


@pytest.mark.parametrize("mode", ["immediate", "replay"])
def test_the_modes_of_the_test_queue_run_the_tasks_of_a_step_once(q, engine, mode):
    app, mails = App(engine=engine), []
    mail = app.task(name="mail")(lambda: mails.append(count(engine)))
    setattr(q, mode, True)
    handle = task_with(app, lambda session: book(session) and mail.enqueue()).enqueue()
    q.run_due(app)
    assert (handle.status(), mails, count(engine)) == ("CONCLUDED", [1], 1)


def test_a_running_worker_without_the_option_outbox_sends_the_tasks_of_a_step(q, engine):
    app = App(engine=engine)
    mail = app.task(name="mail")(lambda: None)
    task_with(app, lambda _session: mail.enqueue()).enqueue()
    worker = app.worker()
    (thread := threading.Thread(target=worker.run)).start()
    try:
        eventually(lambda: q.count_jobs(status="CONCLUDED") == 2)
    finally:
        worker.stop()
        thread.join()
    eventually(lambda: all(each.name != "cqueue-relay" for each in threading.enumerate()))


def test_the_scoped_session_of_the_app_is_the_session_of_the_step(q, engine):
    scoped = scoped_session(sessionmaker(engine))
    app = App(engine=engine, on_commit=scoped)
    handle = task_with(app, lambda session: book(scoped) and scoped() is session).enqueue()
    q.run_due(app)
    assert (handle.result(), count(engine)) == (True, 1)


def test_a_sessionmaker_chooses_the_class_of_the_session(engine):
    class Own(Session):
        pass

    assert task_with(App(engine=sessionmaker(engine, class_=Own)), lambda session: isinstance(session, Own))()


def in_another_session(session):
    with Session(session.bind) as other:
        other.connection()
        other.commit()


def in_a_thread(session):
    def commit():
        with suppress(Dead):
            session.commit()

    book(session)
    (thread := threading.Thread(target=commit)).start()
    thread.join()


def in_a_script(session):
    session.execute(text("-- from a file\nINSERT INTO bookings VALUES (';'); COMMIT;"))


def rolls_back(session):
    book(session)
    session.rollback()


@pytest.mark.parametrize("function", [in_another_session, in_a_thread, rolls_back, in_a_script])
def test_each_way_to_end_the_transaction_is_refused(q, engine, function):
    app = App(engine=engine)
    handle = task_with(app, function).enqueue()
    q.run_due(app)
    assert ("commits or ends a transaction" in handle.job().errors[0].error, count(engine)) == (True, 0)


def test_a_savepoint_may_be_rolled_back_with_its_tasks(q, engine):
    app = App(engine=engine)
    mail = app.task(name="mail")(lambda: None)

    def function(session):
        with suppress(KeyError), session.begin_nested():
            book(session)
            mail.enqueue()
            raise KeyError
        with session.begin_nested():
            book(session)

    handle = task_with(app, function).enqueue()
    q.run_due(app)
    assert (handle.status(), count(engine), q.count_jobs(type="mail")) == ("CONCLUDED", 1, 0)


def test_open_writes_in_another_database_keep_the_step_from_committing(engine, cleanup):
    other = cleanup.enter_context(Session(create_engine("sqlite://")))
    cleanup.callback(other.bind.dispose)
    other.execute(text("CREATE TABLE bookings (id)"))
    with pytest.raises(Dead, match="another session"):
        task_with(App(engine=engine), lambda session: book(session) + book(other))()
    other.close()
    assert count(engine) == 0


def without_pool(engine, **connect_args):
    return create_engine(engine.url, connect_args=connect_args, poolclass=NullPool)


async def awaits(_session): ...


@pytest.mark.parametrize(
    ("engine_of", "function", "why"),
    [
        (lambda _engine: None, book, "has no database"),
        (lambda engine: engine.execution_options(isolation_level="AUTOCOMMIT"), book, "AUTOCOMMIT"),
        (lambda engine: without_pool(engine, isolation_level=None), book, "AUTOCOMMIT"),
        (lambda engine: without_pool(engine, autocommit=True), book, "AUTOCOMMIT"),
        (lambda engine: engine, awaits, "needs an AsyncEngine"),
    ],
)
def test_an_unfit_database_is_refused_before_the_function_runs(engine, engine_of, function, why):
    with pytest.raises(Dead, match=why):
        task_with(App(engine=engine_of(engine)), function)()
    assert count(engine) == 0


def test_a_timeout_between_the_commit_and_the_saving_of_the_result_runs_no_except_block(q, engine, monkeypatch):
    app, timeouts, add_result = App(engine=engine), [], StepSender.add_result

    def expire_and_add(*arguments):
        timeouts.pop().reschedule(0)
        return add_result(*arguments)

    @app.task
    async def pay() -> list | str:
        try:
            async with asyncio.timeout(None) as timeout:
                timeouts.append(timeout)
                return [await context().transaction_async("book", book), timeout.expired()]
        except TimeoutError:
            return "refunded"

    monkeypatch.setattr(StepSender, "add_result", expire_and_add)
    handle = pay.enqueue()
    q.run_due(app)
    assert (handle.result(), count(engine)) == ([1, True], 1)


def test_a_flush_into_a_second_database_of_the_session_is_refused(engine, tmp_path):
    class Base(DeclarativeBase):
        pass

    class Payment(Base):
        __tablename__ = "payments"
        id: Mapped[int] = mapped_column(primary_key=True)

    other = create_engine(f"sqlite:///{tmp_path / 'other.db'}", poolclass=NullPool)
    Base.metadata.create_all(other)
    app = App(engine=sessionmaker(engine, binds={Payment: other}))
    with pytest.raises(Dead, match="another session or database"):
        task_with(app, lambda session: session.add(Payment()))()
    assert count(other, "payments") == 0


@pytest.mark.parametrize(
    "statement",
    [
        "ROLLBACK TO SAVEPOINT a; SELECT '; commit'",
        "CREATE TRIGGER a AFTER INSERT ON b BEGIN SELECT 1; END",
        "DO $$ BEGIN PERFORM 1; END $$",
        b"SELECT 1",
    ],
)
def test_a_savepoint_a_string_or_a_body_ends_no_transaction(statement):
    assert not ends_transaction(statement)


def test_a_result_that_its_type_does_not_take_rolls_back(q, engine):
    def function(session) -> int:
        book(session)
        return "seven"

    app = App(engine=engine)
    handle = task_with(app, function).enqueue()
    q.run_due(app)
    assert (handle.status(), count(engine)) == ("DEAD", 0)


def test_a_result_that_the_nodes_reject_runs_no_except_block_and_can_be_replaced(q, engine):
    app, caught = App(engine=engine), []

    @app.task
    def pay():
        try:
            return context().transaction("book", lambda session: book(session) * 2_000_000 * "x")
        except Exception as error:
            caught.append(error)
            raise

    handle = pay.enqueue()
    q.run_due(app)
    assert (handle.status(), caught, "has committed its rows" in handle.job().errors[0].error) == ("DEAD", [], True)
    q.answer(handle.id, "book", "small")
    q.redrive(handle.id)
    q.run_due(app)
    assert (handle.result(), count(engine)) == ("small", 1)


def test_a_debounced_call_does_not_find_the_record_of_the_call_that_it_replaces(q, engine, monkeypatch):
    app = App(engine=engine)
    pay = task_with(app, book).using(unique_key="index", unique_replace=True)
    handle = pay.enqueue()
    with monkeypatch.context() as patches:
        patches.setattr(StepSender, "add_result", lambda *_: 1 / 0)  # The result never reaches the job.
        q.run_due(app)
    assert (pay.enqueue().id, count(engine)) == (handle.id, 1)
    q.run_due(app, retries=True)
    assert (handle.status(), count(engine)) == ("CONCLUDED", 2)


def test_only_the_records_of_its_own_jobs_let_a_worker_relay_the_outbox(q, engine):
    source, job = App(engine=engine)._database().source, q.get(q.enqueue().id)
    for identity, relayed in ((f"{job.id}/0/other", 0), (records.id_of(job, "book"), 1)):
        with engine.begin() as connection:
            connection.execute(text("DELETE FROM cqueue_outbox"))
            connection.execute(text("""INSERT INTO cqueue_outbox (job) VALUES ('{"type": "mail"}')"""))
            connection.execute(text("INSERT INTO cqueue_transactions VALUES (:id, 1, 1 << 40, '1')"), {"id": identity})
        upkeep = Upkeep(source, q, "cqueue-relay", has_outbox=False, is_relayed=False)
        upkeep.check()
        upkeep.run_until_empty(lambda: None)
        assert q.count_jobs(type="mail") == relayed


def test_a_worker_asks_an_unreachable_database_less_and_less_often(q, tmp_path, monkeypatch, caplog):
    source = App(engine=create_engine(f"sqlite:///{tmp_path}/missing/shop.db"))._database().source
    upkeep = Upkeep(source, q, "cqueue-relay", has_outbox=False, is_relayed=False)
    for minute in range(60):
        monkeypatch.setattr("cqueue.tasks.transactions.upkeep.clock", SimpleNamespace(monotonic=lambda: 60 * minute))  # noqa: B023
        upkeep.check()
    assert caplog.text.count("records_not_checked") == 6


@pytest.mark.parametrize("has_relayed", [False, True])
def test_a_worker_relays_the_tasks_of_a_step_whose_job_is_deleted(q, engine, has_relayed):
    app = App(engine=engine)
    mail = app.task(name="mail")(lambda: None)
    handle = task_with(app, lambda _session: has_relayed and mail.enqueue()).enqueue()
    q.run_due(app)
    q.purge(handle.id)
    with engine.begin() as connection:
        connection.execute(text("""INSERT INTO cqueue_outbox (job) VALUES ('{"type": "left"}')"""))
    upkeep = Upkeep(app._database().source, q, "cqueue-relay", has_outbox=False, is_relayed=False)
    upkeep.check()
    upkeep.run_until_empty(lambda: None)
    assert q.count_jobs(type="left") == 1


def test_the_listeners_of_the_commit_neither_repeat_a_task_nor_fail_the_step(q, engine, caplog):
    factory, commits = sessionmaker(engine), []
    app = App(engine=factory)
    mail = app.task(name="mail")(lambda: None)

    def before_commit(_session):
        mail.enqueue()
        commits.append(None)
        assert len(commits) > 1, "the first commit fails"

    def function(session):
        event.listen(session, "before_commit", before_commit)
        event.listen(session, "after_commit", lambda _session: {}["the mail server"])
        return book(session)

    handle = task_with(app, function).enqueue()
    q.run_due(app, retries=True)
    assert (handle.result(), count(engine), q.count_jobs(type="mail")) == (1, 1, 1)
    assert "error_after_commit" in caplog.text
    assert "the mail server" in q.log(handle.id).lines[-1].text


class Orders(DeclarativeBase):
    pass


class Order(Orders):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str] = mapped_column(default="unpaid")


@pytest.mark.parametrize("before", ["read", "changed", "flushed"])
def test_the_session_around_a_step_sees_its_rows_and_must_have_no_writes(q, engine, before):
    Orders.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(text("INSERT INTO orders VALUES (1, 'unpaid')"))
    scoped = scoped_session(sessionmaker(engine))
    app = App(engine=engine, on_commit=scoped)

    @app.task
    def pay():
        order = scoped.get(Order, 1)
        if before != "read":
            order.state = "seen"
        if before == "flushed":
            scoped.flush()
        context().transaction("book", lambda session: setattr(session.get(Order, 1), "state", "paid"))
        return scoped.query(Order).one().state

    handle = pay.enqueue()
    q.run_due(app)
    if before == "read":
        assert handle.result() == "paid"
    else:
        assert (handle.status(), "scoped session has uncommitted" in handle.job().errors[0].error) == ("DEAD", True)


@pytest.mark.parametrize("other", ["autocommit", "another database"])
def test_writes_that_cannot_block_a_step_are_allowed_in_the_session_around_it(q, engine, other, tmp_path, cleanup):
    if other == "autocommit":
        outer_engine = engine.execution_options(isolation_level="AUTOCOMMIT")
    else:
        outer_engine = create_engine(f"sqlite:///{tmp_path / 'other.db'}")
        cleanup.callback(outer_engine.dispose)
    Orders.metadata.create_all(outer_engine)
    scoped = scoped_session(sessionmaker(outer_engine))
    app = App(engine=sessionmaker(engine), on_commit=scoped)

    @app.task
    def pay():
        scoped.add(Order(id=1))
        scoped.flush()
        context().transaction("book", lambda session: session.execute(text("INSERT INTO bookings VALUES (1)")).rowcount)
        scoped.commit()

    handle = pay.enqueue()
    q.run_due(app)
    assert (handle.status(), count(engine), count(outer_engine, "orders")) == ("CONCLUDED", 1, 1)


def pay_order(session):
    session.get(Order, 1).state = "paid"


@pytest.fixture
def order(engine):
    Orders.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Order(id=1))


@pytest.mark.usefixtures("order")
@pytest.mark.parametrize("is_changed", [False, True])
def test_a_step_in_a_thread_expires_the_unchanged_objects_of_the_event_loop(q, engine, is_changed):
    scoped = scoped_session(sessionmaker(engine))
    app = App(engine=engine, on_commit=scoped)

    @app.task
    async def pay():
        loaded = scoped.get(Order, 1)
        if is_changed:
            loaded.state = "seen"
        await context().transaction_async("book", pay_order)
        return loaded.state

    handle = pay.enqueue()
    q.run_due(app)
    assert handle.result() == ("seen" if is_changed else "paid")


class Note(Orders):
    __tablename__ = "notes"
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str] = mapped_column(default="")


@pytest.mark.usefixtures("order")
@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_session_with_writes_to_another_database_keeps_them_and_sees_the_step(q, engine, cleanup, is_flushed):
    other = create_engine(f"{engine.url}.other")
    cleanup.callback(other.dispose)
    Orders.metadata.create_all(other)
    scoped = scoped_session(sessionmaker(engine, binds={Note: other}))
    app = App(engine=engine, on_commit=scoped)

    @app.task
    def pay():
        scoped.add(note := Note())
        scoped.commit()
        loaded = scoped.get(Order, 1)
        note.text = "changed"
        if is_flushed:
            scoped.flush()
        context().transaction("book", pay_order)
        return [loaded.state, note.text]

    handle = pay.enqueue()
    q.run_due(app)
    assert handle.result() == ["paid", "changed"]


@pytest.mark.usefixtures("order")
def test_a_session_that_reads_from_a_replica_is_asked_where_it_writes(q, engine):
    class Routing(Session):
        def get_bind(self, mapper=None, clause=None):  # noqa: ARG002 - as in SQLAlchemy's recipe
            assert mapper.class_ is Order
            return engine if self._flushing else create_engine("sqlite://")

    scoped = scoped_session(sessionmaker(class_=Routing))
    app = App(engine=sessionmaker(engine), on_commit=scoped)

    @app.task
    def pay():
        scoped.add(Order(id=2))
        context().transaction("book", pay_order)

    handle = pay.enqueue()
    q.run_due(app)
    assert (handle.status(), "scoped session has uncommitted" in handle.job().errors[0].error) == ("DEAD", True)


@pytest.mark.parametrize(("then", "status"), [("SELECT 1", "CONCLUDED"), ("DELETE FROM bookings", "DEAD")])
def test_the_session_around_a_step_may_create_a_temporary_table(q, engine, then, status):
    scoped = scoped_session(sessionmaker(engine))
    app = App(engine=engine, on_commit=scoped)

    @app.task
    def pay():
        for statement in ("CREATE TEMP TABLE first AS SELECT 1", then, "CREATE TEMP TABLE second AS SELECT 1"):
            scoped.execute(text(statement))
        context().transaction("book", book)

    handle = pay.enqueue()
    q.run_due(app)
    assert handle.status() == status
