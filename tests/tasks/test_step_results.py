"""Steps that return what is no plain JSON."""

from __future__ import annotations

import datetime as dt
import uuid
from contextlib import ExitStack
from decimal import Decimal
from functools import partial, wraps
from zoneinfo import ZoneInfo

import freezegun
import numpy as np
import pydantic
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from cqueue import App, FailedJob, Handle, context
from tests.worker.steps.running import run


def mail_of(app, sent):
    @app.task(name="mail")
    def mail(number: int) -> None:
        sent.append(number)

    return mail


def run_twice(q, app, task):
    """Run a task that sleeps for a minute, and return its job."""
    handle = task.using(on_commit=False).enqueue()
    q.run_due(app)
    q.advance(60)
    q.run_due(app)
    return handle.job()


def in_a_block(app, mail):
    with app.collect():
        return [mail.enqueue(7)]


def if_wanted(mail) -> Handle[None] | None:
    return mail.enqueue(7)


ENQUEUES = {
    "method": lambda _, mail: (mail.enqueue, 7),
    "lambda": lambda _, mail: (lambda: mail.enqueue(7),),
    "wrapped": lambda _, mail: (wraps(mail.enqueue)(lambda number: mail.enqueue(number)), 7),  # noqa: PLW0108
    "using": lambda _, mail: (mail.using(priority=1).enqueue, 7),
    "many": lambda app, mail: (app.enqueue_many, [mail.call(7)]),
    "send": lambda _, mail: (mail.using(unique_key="ann").call(7).send, "paid", 1),
    "block": lambda app, mail: (in_a_block, app, mail),
    "optional": lambda _, mail: (if_wanted, mail),
}
AWAITED = {
    "async": lambda _, mail: (mail.enqueue_async, 7),
    "async lambda": lambda _, mail: (lambda: mail.enqueue_async(7),),
    "async many": lambda app, mail: (app.enqueue_many_async, [mail.call(7)]),
    "async send": lambda _, mail: (mail.using(unique_key="ann").call(7).send_async, "paid", 1),
}


@pytest.mark.parametrize("form", [*ENQUEUES, *AWAITED])
def test_a_step_enqueues_a_task_once_and_returns_its_id(app, q, form):
    sent, results = [], []
    call = (ENQUEUES | AWAITED)[form](app, mail_of(app, sent))

    @app.task
    def order():
        results.append(context().step("mail", *call))
        context().sleep("pause", 60)

    @app.task
    async def order_async():
        results.append(await context().step_async("mail", *call))
        await context().sleep_async("pause", 60)

    job = run_twice(q, app, order_async if form in AWAITED else order)
    expected = [2] if "many" in form or form == "block" else 2
    assert (job.status, sent, results) == ("CONCLUDED", [7], [expected] * 2)


def test_a_step_that_enqueues_no_calls_returns_an_empty_list(app, q):
    @app.task
    def order():
        return [context().step("mail", app.enqueue_many, []), context().step("rows", lambda: [])]  # noqa: PIE807

    assert run_twice(q, app, order).result == [[], []]


def test_a_job_depends_on_the_ids_that_a_step_has_returned(app, q):
    mail = mail_of(app, [])

    @app.task
    def order():
        parts = context().step("parts", app.enqueue_many, [mail.call(1), mail.call(2)])
        return context().step("total", mail.using(depends_on=parts).enqueue, 3)

    assert q.get(run_twice(q, app, order).result).depends_on == (2, 3)


def test_a_step_that_version_1_7_has_stored_still_returns_none(app, q):
    mail = mail_of(app, [])

    @app.task
    def order():
        return [context().step("mail", mail.enqueue, 7)]

    handle = order.enqueue()
    job = q.dequeue()
    stored = {"steps": [{"name": "mail", "value": None}], "step_errors": []}
    q.progress_many([{"id": job.id, "lease_token": job.lease_token, **stored}])
    q.release(job)
    q.run_due(app)
    assert handle.result() == [None]


def test_a_block_around_a_step_does_not_hold_its_call(app, q):
    sent = []
    mail = mail_of(app, sent)

    @app.task(max_attempts=1)
    def order():
        with app.collect():
            context().step("mail", mail.enqueue, 7)
            raise ConnectionError

    run_twice(q, app, order)
    assert sent == [7]


@pytest.fixture
def session(tmp_path, cleanup):
    engine = create_engine(f"sqlite:///{tmp_path / 'shop'}")
    cleanup.callback(engine.dispose)
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE cqueue_outbox (id INTEGER PRIMARY KEY, job TEXT NOT NULL)"))
    return cleanup.enter_context(Session(engine))


@pytest.mark.parametrize("outbox", [False, True])
def test_a_step_is_not_stored_while_a_transaction_holds_its_call(q, session, outbox, wording):
    app, sent = App(outbox=outbox, on_commit=session), []
    mail = mail_of(app, sent)

    @app.task
    def order():
        with session.begin():
            context().step("mail", mail.enqueue, 7)

    job = run_twice(q, app, order)
    assert (job.status, job.steps, sent) == ("DEAD", (), [])
    assert job.errors[-1].error == wording


@pytest.mark.parametrize("outbox", [False, True])
@pytest.mark.parametrize("is_message", [False, True])
def test_a_step_that_discards_the_handle_of_a_held_call_is_not_stored(q, session, outbox, is_message):
    app = App(outbox=outbox, on_commit=session)
    mail = mail_of(app, [])
    receiver = mail.using(on_commit=False, delay_seconds=3600).enqueue(1)

    def notify() -> None:
        _ = receiver.send("paid", 1, on_commit=session) if is_message else mail.enqueue(7)

    @app.task
    def order():
        with session.begin():
            context().step("mail", notify)
        context().sleep("pause", 60)

    job = run_twice(q, app, order)
    assert (job.status, job.steps) == ("DEAD", ())
    assert "commit the transaction inside the step" in job.errors[-1].error


def test_a_step_is_not_stored_while_a_block_holds_its_call(app, q):
    mail, block = mail_of(app, []), ExitStack()

    def enqueue():
        block.enter_context(app.collect())
        return mail.enqueue(7)

    @app.task
    def order():
        with block:
            context().step("mail", enqueue)

    job = run_twice(q, app, order)
    assert (job.status, job.steps, q.count_jobs(type="mail")) == ("DEAD", (), 0)


def test_dependencies_may_be_an_array_of_numpy(app, q):
    mail = mail_of(app, [])
    ids = [mail.enqueue(number).id for number in (1, 2)]
    assert q.get(mail.using(depends_on=np.array(ids)).enqueue(3).id).status == "BLOCKED"


@pytest.mark.parametrize("as_dependency", [lambda value: value, lambda value: [value]], ids=["alone", "in a list"])
def test_the_unknown_id_of_a_call_in_an_outbox_fails_as_a_dependency(q, session, as_dependency):
    app = App(outbox=True, on_commit=session)
    mail = mail_of(app, [])

    def confirm():
        with session.begin():
            return mail.enqueue(7)

    @app.task(max_attempts=1)
    def order():
        first = context().step("mail", confirm)
        context().step("next", lambda: mail.using(depends_on=as_dependency(first)).enqueue(8))

    job = run_twice(q, app, order)
    assert job.status == "DEAD"
    assert "through the outbox, so its id is unknown" in job.errors[-1].error


@pytest.mark.parametrize("form", ["enqueue", "lambda", "many", "send", "send in a lambda"])
def test_a_step_returns_the_response_of_the_client(app, q, form):
    receiver, results = q.enqueue(queue="other").id, []
    calls = {
        "enqueue": partial(app.client.enqueue, queue="other"),
        "lambda": lambda: app.client.enqueue(queue="other"),
        "many": lambda: app.client.enqueue_many([{"queue": "other"}])[0],
        "send": partial(app.client.send, "paid", 1, job=receiver),
        "send in a lambda": lambda: app.client.send("paid", 1, job=receiver),
    }

    @app.task
    def order():
        results.append(context().step("add", calls[form]).id)
        context().sleep("pause", 60)

    assert run_twice(q, app, order).status == "CONCLUDED"
    assert results == [q.get(results[0]).id] * 2
    assert q.count_jobs(queue="other") == (1 if "send" in form else 2)


@pytest.mark.parametrize("outbox", [False, True])
def test_a_step_may_enqueue_in_a_transaction_of_its_own(q, session, outbox):
    app = App(outbox=outbox, on_commit=session)
    mail = mail_of(app, [])

    def confirm():
        with session.begin():
            return mail.enqueue(7)

    @app.task
    def order():
        context().step("mail", confirm)

    job = run_twice(q, app, order)
    assert job.status == "CONCLUDED"
    assert not q.log(job.id).lines
    rows = session.execute(text("SELECT count(*) FROM cqueue_outbox")).scalar()
    assert rows + q.count_jobs(type="mail") == 1


class Receipt(pydantic.BaseModel):
    cents: int


def results_of(q, app, function):
    """The job of a task with one step, and what that step has returned in each run."""
    results = []

    @app.task
    def order():
        results.append(context().step("read", function))
        context().sleep("pause", 60)

    return run_twice(q, app, order), results


@pytest.mark.parametrize(
    "value",
    [
        uuid.UUID(int=7),
        dt.datetime(2030, 1, 2, 3, 4, 5, 6),  # noqa: DTZ001
        dt.datetime(2030, 7, 2, tzinfo=ZoneInfo("Europe/Berlin")),
        dt.date(2030, 1, 2),
        dt.time(3, 4),
        dt.timedelta(days=-1, microseconds=5),
        Decimal("19.90"),
        {"at": [dt.date(2030, 1, 2)], "text": "2030-01-02", "receipt": Receipt(cents=1)},
    ],
    ids=str,
)
def test_a_step_without_an_annotation_returns_an_equal_value_of_the_same_type(app, q, value):
    job, results = results_of(q, app, lambda: value)
    assert (job.status, results) == ("CONCLUDED", [value, value])
    assert list(map(type, results)) == [type(value)] * 2


@pytest.mark.parametrize(("function", "kind"), [(uuid.uuid4, uuid.UUID), (dt.datetime.now, dt.datetime)])
def test_a_replay_gets_the_same_id_and_time(app, q, function, kind):
    _, [first, again] = results_of(q, app, function)
    assert (again, type(again)) == (first, kind)


def test_a_step_returns_a_frozen_time(app, q):
    with freezegun.freeze_time("2030-01-02"):
        _, results = results_of(q, app, lambda: dt.datetime.now(dt.UTC))
    assert results == [dt.datetime(2030, 1, 2, tzinfo=dt.UTC)] * 2


@pytest.mark.parametrize("value", [type("Cents", (Decimal,), {})(1), {dt.date(2030, 1, 2): 1}], ids=["subclass", "key"])
def test_a_value_that_would_come_back_as_another_type_is_still_refused(app, q, value):
    job, results = results_of(q, app, lambda: value)
    assert (job.status, results) == ("DEAD", [])


def test_a_clean_up_and_the_steps_of_a_plain_worker_get_strings(app, q):
    seen = []

    @app.task
    def undo(failed: FailedJob) -> None:
        seen.append(failed.steps["price"])

    @app.task(on_failure=undo, max_attempts=1)
    def order():
        context().step("price", lambda: Decimal("1.50"))
        raise ConnectionError

    run_twice(q, app, order)
    job = run(q, lambda _job, context: context.step("price", lambda: Decimal("1.50")))
    assert (seen, job.result, job.steps[0].value) == (["1.50"], "1.50", "1.50")
