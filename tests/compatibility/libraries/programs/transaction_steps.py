"""The promises of `context().transaction`, for one library. Arguments: django or sqlalchemy, a URL, plain or async.

It prints the name of each promise that holds, and raises at the first that does not.
"""
# ruff: noqa: BLE001, FBT001, PLC0415, S608 - tasks as users write them, and SQL of constants

import asyncio
import base64
import sys
import threading
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from unittest import mock

from asgiref.sync import ThreadSensitiveContext
from banks import bank_for, finish

from cqueue import Codec, Dead, Retry, context
from cqueue.client.codecs import Codecs
from cqueue.tasks.contexts import TaskContext
from cqueue.tasks.current_task import current
from cqueue.tasks.transactions import records
from cqueue.tasks.transactions.step import Home, TransactionStep
from cqueue.worker.context import run_of
from cqueue.worker.link import NoWorker
from cqueue.worker.outcomes import StoppedAgain
from cqueue.worker.steps.callers import complete
from cqueue.worker.steps.steps import Steps

bank = bank_for(sys.argv[1], sys.argv[2], is_async=sys.argv[3] == "async")
bank.migrate()
promises = []
promise = promises.append
called = []


@dataclass
class Receipt:
    amount: Decimal


async def book(session, what) -> Receipt:
    called.append(what)
    await bank.book(session, what)
    return Receipt(Decimal("19.90"))


async def book_and_fail(session, what):
    await book(session, what)
    raise KeyError(what)


def run(app, handle):
    app.worker().run(until_empty=True)
    return handle.job()


@contextmanager
def dying_after_commit():
    """The first result of a step does not reach its job, as if the worker had died."""
    original, calls = Steps._store_result, []

    async def store(steps, *arguments):
        calls.append(None)
        if len(calls) == 1:
            steps.flow.end_with(Retry("the worker has died"))
            raise StoppedAgain
        return await original(steps, *arguments)

    with mock.patch.object(Steps, "_store_result", store):
        yield
    assert calls


@contextmanager
def failing_commits(*fates):
    """Each of the next commits raises: "after" it has taken effect, or "instead"."""
    left = list(fates)

    def around(commit):
        fate = left.pop(0) if left else None
        if fate != "instead":
            commit()
        if fate:
            raise ConnectionError("the connection is lost")

    undo = bank.around_commits(around)
    try:
        yield
    finally:
        undo()
    assert not left


def paying(app, **options):
    @bank.task(app, step_tries=1, **options)
    async def pay() -> str:
        try:
            receipt = await bank.transaction("book", book, "paid")
        except Exception:
            called.append("except")
            await bank.transaction("refund", book, "refunded")
            return "refunded"
        return str(receipt.amount + 1)

    return pay


@promise
def a_replay_gets_the_typed_result_without_a_call(app):
    with dying_after_commit():
        job = run(app, paying(app).enqueue())
    assert (job.result, job.attempt, called, bank.bookings()) == ("20.90", 2, ["paid"], ["paid"])


@promise
def an_error_rolls_back_and_is_an_error_of_the_step(app):
    @bank.task(app, step_tries=2)
    async def pay():
        try:
            await bank.transaction("card", book_and_fail, "card")
        except KeyError:
            await bank.transaction("invoice", book, "invoice")

    job = run(app, pay.enqueue())
    assert (job.status, called, bank.bookings()) == ("CONCLUDED", ["card", "card", "invoice"], ["invoice"])


@promise
def tasks_become_jobs_once_also_without_the_option_outbox(app):
    @app.task
    def mail(to: str): ...

    async def book_and_mail(session, to):
        handle = await bank.enqueue(mail, to)
        await (book if to == "ada" else book_and_fail)(session, to)
        return handle

    @bank.task(app, step_tries=1)
    async def pay():
        await bank.transaction("ada", book_and_mail, "ada")
        with suppress(KeyError):
            await bank.transaction("bob", book_and_mail, "bob")

    with dying_after_commit():
        assert run(app, pay.enqueue()).status == "CONCLUDED"
    mails = [(job.payload, job.status) for job in app.client.iter_jobs(queue=mail.options["queue"], type="mail")]
    assert (mails, bank.bookings()) == ([({"to": "ada"}, "CONCLUDED")], ["ada"])


@promise
def a_commit_whose_response_is_lost_is_no_error(app):
    handle = paying(app).enqueue()
    with failing_commits("after"):
        job = run(app, handle)
    assert (job.result, job.attempt, called, bank.bookings()) == ("20.90", 1, ["paid"], ["paid"])


@promise
def no_except_block_runs_while_the_outcome_is_unknown(app):
    handle = paying(app).enqueue()
    with failing_commits("after", "after"):
        job = run(app, handle)
    assert (job.result, called, bank.bookings()) == ("20.90", ["paid"], ["paid"])
    assert "does not tell whether the step book has committed" in job.errors[0].error


@promise
def a_failed_commit_is_an_error_of_the_step(app):
    async def break_commit(session):
        await book(session, "paid")
        await bank.execute(session, "INSERT INTO children VALUES (7)")

    @bank.task(app, step_tries=1)
    async def pay():
        with suppress(Exception):
            await bank.transaction("book", break_commit)
        await bank.transaction("refund", book, "refunded")

    if sys.argv[1] == "django" or "postgresql" in sys.argv[2]:  # SQLite has foreign keys only with Django.
        bank.query("CREATE TABLE children (id INT PRIMARY KEY, parent INT)")
        bank.query("ALTER TABLE children RENAME TO parents")
        bank.query("CREATE TABLE children (id INT REFERENCES parents (id) DEFERRABLE INITIALLY DEFERRED)")
    assert (run(app, pay.enqueue()).status, bank.bookings()) == ("CONCLUDED", ["refunded"])


@promise
def the_last_try_that_has_timed_out_still_finds_its_record(app):
    @bank.task(app)
    async def pay():
        await bank.transaction("book", book, "paid", steps=context().retrying(1))

    timed_out = mock.patch("cqueue.worker.steps.step_tries.StepTries.has_timed_out_for_good", side_effect=[False, True])
    with dying_after_commit(), timed_out:
        assert (run(app, pay.enqueue()).status, called) == ("CONCLUDED", ["paid"])


@promise
def a_commit_inside_the_function_is_refused_even_if_it_is_caught(app):
    async def commits(session, way):
        await book(session, "paid")
        with suppress(Exception):
            await (bank.commit(session) if way == "method" else bank.execute(session, way))

    @bank.task(app)
    async def pay(way: str):
        with suppress(Exception):
            await bank.transaction("book", commits, way)

    for way in ("method", "COMMIT", " rollback"):
        job = run(app, pay.enqueue(way))
        assert (job.status, bank.bookings()) == ("DEAD", [])
        assert "commits or ends a transaction" in job.errors[-1].error


@promise
def a_message_and_a_result_without_json_are_refused_before_the_commit(app):
    async def misbehaves(session, way):
        await book(session, "paid")
        handle = pay.handle(context().job.id)
        if way == "message":
            await handle.send_async("note", 1) if bank.has_async_steps else handle.send("note", 1)
        return object()

    @bank.task(app)
    async def pay(way: str):
        await bank.transaction("book", misbehaves, way)

    for way, why in (("message", "sends a message"), ("result", "cannot be stored")):
        job = run(app, pay.enqueue(way))
        assert (job.status, bank.bookings(), why in job.errors[-1].error) == ("DEAD", [], True)


@promise
def only_a_rewind_runs_the_step_again(app):
    @bank.task(app, max_attempts=1)
    async def pay():
        await bank.transaction("first", book, "first")
        await bank.transaction("second", book, "second")
        raise Dead("for the operator")

    handle = pay.enqueue()
    with dying_after_commit():
        assert not run(app, handle).steps
    app.client.redrive(handle.id)
    assert (run(app, handle).status, bank.bookings()) == ("DEAD", ["first", "second"])
    for seconds in (2, 3):
        app.client.redrive(handle.id, from_step="second")
        assert (run(app, handle).status, bank.bookings()) == ("DEAD", ["first", *["second"] * seconds])


def held_twice(app):
    """Two functions that each run a step in one job: under a lease that has ended, and under the next."""
    queue = paying(app).options["queue"]
    app.client.enqueue(queue=queue, type="by-hand")

    def holder():
        job = app.client.dequeue(queue=queue)

        def call(function, what):
            own = TaskContext(NoWorker(), 0, job)
            run_of(own).home = Home(app, Codecs())
            run_of(own).forbid_retries()
            current.set(own)
            step = bank.transaction("book", function, what)
            return asyncio.run(with_own_thread(step)) if bank.is_async else complete(step)

        app.client.release(job)
        return partial(Context().run, call)

    return holder(), holder()


async def with_own_thread(step):
    """As in a worker, each holder has its own thread for Django's queries."""
    async with ThreadSensitiveContext():
        return await step


@promise
def two_workers_that_hold_the_job_commit_once(app):
    old, new = held_twice(app)
    results, is_claiming = [], threading.Event()
    second = threading.Thread(target=lambda: results.append(new(book, "new")))

    async def book_beside_second(session, what) -> Receipt:
        original = records.claim
        stack.enter_context(mock.patch.object(records, "claim", lambda *all: is_claiming.set() or original(*all)))
        second.start()
        is_claiming.wait()
        return await book(session, what)

    with ExitStack() as stack:
        results.append(old(book_beside_second, "old"))
        second.join()
    assert (results, called, bank.bookings()) == ([Receipt(Decimal("19.90"))] * 2, ["old"], ["old"])


@promise
def an_older_lease_cannot_commit_after_a_newer_one_has_got_an_error(app):
    old, new = held_twice(app)
    with suppress(KeyError):
        new(book_and_fail, "new")
    with suppress(StoppedAgain):
        old(book, "old")
    assert (called, bank.bookings()) == (["new"], [])


@promise
def a_missing_table_parks_the_job_before_the_function_runs(app):
    bank.query("ALTER TABLE cqueue_transactions RENAME TO elsewhere")
    pay = paying(app)
    job = run(app, pay.enqueue())
    assert (called, app._database().how_to_create_tables in job.parked.reason) == ([], True)
    assert (finish(pay()), bank.bookings()) == ("20.90", ["paid"]), "a direct call needs no table"
    bank.query("ALTER TABLE elsewhere RENAME TO cqueue_transactions")


@promise
def a_driver_that_commits_each_statement_is_refused(app):
    if "aiosqlite" in sys.argv[2]:
        from sqlalchemy.ext.asyncio import create_async_engine

        app.engine = create_async_engine(sys.argv[2], connect_args={"autocommit": True})
        assert ("AUTOCOMMIT" in run(app, paying(app).enqueue()).errors[0].error, bank.bookings()) == (True, [])


@promise
def the_migrated_outbox_takes_a_row_of_plain_sql(_app):
    if sys.argv[1] == "django":
        from django.core.management import call_command

        call_command("makemigrations", "--check", "--dry-run", verbosity=0)
    bank.query("INSERT INTO cqueue_outbox (job) VALUES ('{}')")
    assert bank.query("DELETE FROM cqueue_outbox RETURNING created_at IS NOT NULL") == [(True,)]


class Base64(Codec):
    name = "base"

    def encode(self, data, _owner):
        return "key", base64.b64encode(data)

    def decode(self, _key, data):
        return base64.b64decode(data)


@promise
def the_record_passes_the_codec(_app):
    app = bank.app(queue="coded", codec=Base64())
    with dying_after_commit():
        job = run(app, paying(app).enqueue())
    ((stored,),) = bank.query("SELECT result FROM cqueue_transactions")
    assert (job.result, called, stored.startswith('"$cqueue:base'), "19.90" in stored) == (
        "20.90",
        ["paid"],
        True,
        False,
    )


@promise
def old_records_stay_only_for_jobs_that_may_run_again(app):
    @bank.task(app, max_attempts=1)
    async def pay(fails: bool):
        await bank.transaction("book", book, "paid")
        assert not fails

    young, concluded, dead, purged = handles = [pay.enqueue(fails) for fails in (False, False, True, True)]
    run(app, young)
    assert len(bank.query("SELECT id FROM cqueue_transactions")) == len(handles)
    app.client.purge(purged.id)
    now_ms = records._ms_of(young.job().created_at)
    others = [f"{concluded.id}/{now_ms + 60_000}/reused", f"{10**9}/{now_ms}/unknown", f"{10**9}/0/forgotten"]
    for each in others:
        bank.query(f"INSERT INTO cqueue_transactions (id, lease_token, check_at) VALUES ('{each}', 1, 0)")
    bank.query(f"UPDATE cqueue_transactions SET check_at = 0 WHERE substr(id, 1, {len(str(young.id))}) <> '{young.id}'")
    run(app, young)
    left = {each for (each,) in bank.query("SELECT id FROM cqueue_transactions")}
    assert left == {records.id_of(young.job(), "book"), records.id_of(dead.job(), "book"), *others[:2]}


@promise
def a_cancellation_rolls_back_or_comes_too_late(app):
    if not bank.is_async:
        return
    branch = {}

    def cancel():
        branch["loop"].call_soon_threadsafe(branch["task"].cancel)

    async def cancelled_inside(session):
        await book(session, "early")
        cancel()
        while not branch["step"]._is_called_off:  # An async driver's step gets the cancellation in this sleep.
            await asyncio.sleep(0.01) if bank.has_async_steps else threading.Event().wait(0.01)

    @bank.task(app)
    async def pay(when: str):
        branch.update(loop=asyncio.get_running_loop(), task=asyncio.current_task())
        try:
            await (
                bank.transaction("book", cancelled_inside) if when == "early" else bank.transaction("book", book, when)
            )
        except asyncio.CancelledError:
            asyncio.current_task().uncancel()
            return "cancelled"
        return "booked"

    def cancel_at_commit(commit):
        commit()
        if not branch.get("is_cancelled"):
            branch["is_cancelled"] = True
            cancel()
            pause_until_called_off()

    def pause_until_called_off():
        if sys.argv[1] == "sqlalchemy" and bank.has_async_steps:
            from sqlalchemy.util import await_only

            await_only(asyncio.Event().wait())
        while not branch["step"]._is_called_off:
            threading.Event().wait(0.01)

    original = TransactionStep._check
    with mock.patch.object(TransactionStep, "_check", lambda step, it: branch.update(step=step) or original(step, it)):
        assert (run(app, pay.enqueue("early")).result, bank.bookings()) == ("cancelled", [])
        handle, undo = pay.enqueue("late"), bank.around_commits(cancel_at_commit)
        result = run(app, handle).result
        undo()
    assert (result, bank.bookings()) == ("booked", ["late"])


for number, each in enumerate(promises):
    called.clear()
    bank.query("DELETE FROM bookings")
    bank.query("DELETE FROM cqueue_transactions")
    each(bank.app(queue=f"bank-{number}"))
    print(each.__name__, flush=True)
