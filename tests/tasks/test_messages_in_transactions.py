"""Messages wait for the commit of a SQLAlchemy session. The tests of the libraries do the same with Django."""

import asyncio
import json
import math
import threading
import uuid

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import scoped_session, sessionmaker

from cqueue import App, Refused, Unavailable
from cqueue.client.sync_client import Client
from cqueue.tasks import calls
from cqueue.tasks.outbox_jobs import OutboxJob
from cqueue.tasks.unsent import NotSent
from tests.support import eventually
from tests.tasks.notes import numbers_in, task_of


@pytest.fixture
def session(q, tmp_path, cleanup):
    engine = create_engine(f"sqlite:///{tmp_path / 'shop'}")
    cleanup.callback(engine.dispose)
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE cqueue_outbox (id INTEGER PRIMARY KEY, job TEXT NOT NULL)"))
    made = scoped_session(sessionmaker(engine))
    cleanup.callback(made.remove)
    return made


def note_of(session, **options):
    return task_of(App(on_commit=session, **options)).using(unique_key="ann")


def messages_in(q):
    return [step.value for job in q.iter_jobs() for step in job.steps]


def test_messages_leave_at_the_commit_in_their_order_among_the_calls(q, session):
    note, items = note_of(session), ["first"]
    with session.begin():
        note.enqueue(1).send("say", items)
        items.append("changed later")
        handle = note.call(2).send("say", "second", message_id="a")
        repeated = note.call(3).send("say", "second", message_id="a")
        note.using(unique_key="bob").enqueue(4)
        assert (q.count_jobs(), handle.is_sent) == (0, False)
        with pytest.raises(NotSent):
            handle.result()
    assert (numbers_in(q), messages_in(q)) == ([1, 4], [["first"], "second"])
    assert [(each.id, each.duplicate) for each in (handle, repeated)] == [(1, False), (1, True)]


def test_a_rollback_drops_a_message_and_the_start_of_its_workflow(q, session):
    note = note_of(session)
    session.begin()
    note.call(1).send("say", "rolled back")
    session.rollback()
    with session.begin():
        handle = note.call(2).send("say", "committed")
        savepoint = session.begin_nested()
        handle.send("say", "rolled back")
        savepoint.rollback()
    assert (numbers_in(q), messages_in(q)) == ([2], ["committed"])


def test_a_message_leaves_at_once_outside_of_a_transaction_or_if_asked_to(q, session):
    note = note_of(session)
    with note.app.collect():
        handle = note.call(1).send("say", 1)
        assert messages_in(q) == [1]
    note.using(on_commit=session).handle(handle.id).send("say", 2)
    with session.begin():
        handle.send("say", 3, on_commit=False)
        note.using(on_commit=False).handle(handle.id).send("say", 4)
        assert note.call(1).send("say", 5, on_commit=False).id == handle.id
        assert messages_in(q) == [1, 2, 3, 4, 5]


def test_a_message_can_name_an_async_session(q):
    note = task_of(App()).using(unique_key="ann")

    async def send():
        async with AsyncSession() as session, session.begin():
            handle = await note.call(1).send_async("say", 1, on_commit=session)
            await handle.send_async("say", 2, on_commit=session)
            assert q.count_jobs() == 0

    asyncio.run(send())
    assert messages_in(q) == [1, 2]


def test_a_refused_message_raises_at_the_commit_and_stops_no_later_call(q, session):
    note = note_of(session, request_timeout_s=0.01)
    ended, full = note.using(unique_key="bob").enqueue(1), note.enqueue(2)
    ended.cancel()
    for _ in range(100):
        full.send("say", 1)
    for receiver, error, number in ((ended, Refused, 3), (full, Unavailable, 4)):
        session.begin()
        receiver.send("say", 1)
        note.using(unique_key=str(number)).enqueue(number)
        with pytest.raises(error):
            session.commit()
    assert numbers_in(q) == [1, 2, 3, 4]


def test_a_message_does_not_enter_the_outbox(q, session):
    note = note_of(session, outbox=True)
    with session.begin():
        note.call(1).send("say", "from memory")
        assert q.count_jobs() == session.scalar(text("SELECT count(*) FROM cqueue_outbox")) == 0
    assert messages_in(q) == ["from memory"]


def test_a_message_to_a_row_of_the_outbox_waits_for_the_relay(q, session, monkeypatch):
    note, search = note_of(session, outbox=True), OutboxJob.search

    def search_after_relay(job, client):
        with session.get_bind().begin() as connection:
            q.enqueue_many(map(json.loads, connection.scalars(text("SELECT job FROM cqueue_outbox"))))
        search(job, client)

    with monkeypatch.context() as patch:
        patch.setattr(OutboxJob, "search", search_after_relay)
        with session.begin():
            note.enqueue(1).send("say", "relayed")
    assert messages_in(q) == ["relayed"]
    monkeypatch.setattr(calls, "RELAY_S", 0)
    with pytest.raises(Refused) as refusal, session.begin():
        note.using(unique_key="bob").enqueue(2).send("say", "without a relay")
    assert refusal.value.code == "no_receiver"


def test_a_committed_message_is_kept_behind_its_call_until_a_node_is_back(q, session, monkeypatch):
    note, is_back, run = note_of(session, keep_unsent_s=600), threading.Event(), Client.run

    def run_if_back(client, call):
        if not is_back.is_set():
            raise Unavailable("no node can be reached")
        return run(client, call)

    monkeypatch.setattr(Client, "run", run_if_back)
    with session.begin():
        note.enqueue(1).send("say", "kept")
    is_back.set()
    eventually(lambda: not note.app._kept.get().is_sending)
    assert messages_in(q) == ["kept"]


@pytest.mark.parametrize("end", ["commit", "rollback"])
@pytest.mark.parametrize("name", ["after_commit", "after_transaction_end"])
@pytest.mark.parametrize("owner", ["session", "factory"])
def test_a_listener_may_send_at_the_end_of_a_savepoint(q, session, *, owner, name, end):
    note = note_of(session)

    def send(*_):
        note.call(1).send("say", "hello")
        note.using(unique_key="bob").enqueue(2)

    session.execute(text("DELETE FROM cqueue_outbox"))
    event.listen(session() if owner == "session" else session.session_factory, name, send, once=True)
    session.begin_nested().commit()
    getattr(session, end)()
    assert messages_in(q) == ["hello"] * (end == "commit")
    assert (2 in numbers_in(q)) == (end == "commit")


@pytest.mark.parametrize("owner", ["session", "factory"])
def test_a_listener_that_raises_after_the_commit_loses_no_call(q, session, owner):
    def clear_cache(_session):
        raise ConnectionError

    event.listen(session() if owner == "session" else session.session_factory, "after_commit", clear_cache)
    session.execute(text("DELETE FROM cqueue_outbox"))
    note_of(session).enqueue(1).send("say", "hello")
    with pytest.raises(ConnectionError):
        session.commit()
    session.close()
    assert (numbers_in(q), messages_in(q)) == ([1], ["hello"])


def test_a_listener_that_clears_the_info_of_its_session_loses_no_call(q, session):
    event.listen(session(), "before_commit", lambda ending: ending.info.clear())
    with session.begin():
        note_of(session).enqueue(1)
    assert numbers_in(q) == [1]


def test_a_value_that_json_changes_gets_its_warning(q, session, caplog):
    note_of(session).call(1).send("price", {"cents": math.nan})
    assert "value_changed" in caplog.text


def test_a_uuid_can_be_the_id_of_a_message(q, session):
    note = note_of(session)
    handle = note.call(1).send("say", "yes", message_id=uuid.uuid4())
    q.run_due(note.app)
    assert handle.result() == note.handle(handle.id).result()
