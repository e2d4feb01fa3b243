"""Where an interrupt arrives in a thread. Each handler stops itself, within a call of a library."""

import asyncio
import sys
import threading
from contextlib import contextmanager, suppress
from functools import partial

import pytest

import cqueue
from cqueue import Cancelled, Context
from cqueue.worker.engine import interrupts, own_code
from cqueue.worker.plan import Entry
from cqueue.worker.processes.this_process import start
from tests.worker.engine.installed import installed, library
from tests.worker.running import END_S

waiting = installed("waiting", "def for_thread(thread):\n    thread.start()\n    thread.join()")


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(interrupts, "PATIENCE_S", 600)
    monkeypatch.setattr(library, "hooks", [])


def notes_of(handler):
    """Run `handler(stop, note)` until it raises `Cancelled`. `stop` is a library call in which the limit ends."""
    context, notes = Context(), []
    stopping = partial(waiting.for_thread, threading.Thread(target=context.stop, args=["timed_out"]))
    bound = partial(handler, partial(library.call, stopping, notes), notes.append)
    entry = interrupts.interruptible(Entry(lambda *_: bound(), False, 1, interrupt=True))

    def run():
        trace = sys.gettrace()
        with pytest.raises(Cancelled):
            entry.handler(None, context)
        assert sys.gettrace() is trace

    start(run).result(END_S)
    assert notes.pop(0) == "library"
    return notes


def in_finally(stop, note):
    try:
        library.send()
    finally:
        stop()
        with suppress(KeyError):
            note("whole")
    note("too far")


def before_finally(stop, note):
    try:
        stop()
    finally:
        [note(each) for each in ["whole"]]
    note("too far")


def in_except(stop, note):
    try:
        int("")
    except ValueError:
        stop()
        try:
            note("whole")
        except KeyError:
            return
    note("too far")


def after_except(stop, note):
    try:
        return int("")
    except ValueError:
        pass
    try:
        stop()
        note("too far")
    except Cancelled:
        note("whole")
        raise


def before_try(stop, note):
    stop()
    try:
        note("too far")
    finally:
        note("whole")


@contextmanager
def exiting_with(*calls):
    yield
    for call in calls:
        call()


def before_exit(stop, note):
    for _ in range(2):
        with exiting_with(partial(note, "whole")):
            stop()
            continue


def in_exit(stop, note):
    with exiting_with(stop, partial(note, "whole")):
        library.send()
    note("too far")


def in_hook(stop, note, run=library.send):
    def hook():
        stop()
        note("whole")

    library.hooks.append(hook)
    run()
    note("too far")


def in_new_function(stop, note):
    def record(_response):
        note("whole")

    record(stop())
    note("too far")


def in_empty_loop(stop, note):
    try:
        stop()
        while True:
            pass
    finally:
        note("whole")


def under_retries(stop, note):
    @library.retrying
    def fetch():
        try:
            stop()
            note("too far")
        finally:
            note("whole")

    fetch()


def in_event_loop(stop, note):
    async def main():
        asyncio.get_running_loop().call_soon(stop)
        try:
            await asyncio.sleep(0)
            note("too far")
        finally:
            note("whole")

    asyncio.run(main())


HANDLERS = [in_finally, before_finally, in_except, after_except, before_try, before_exit, in_exit, in_hook]
HANDLERS += [in_new_function, in_empty_loop, under_retries, in_event_loop]


@pytest.mark.parametrize("handler", HANDLERS)
def test_an_interrupt_cuts_neither_a_library_nor_a_clean_up(handler):
    assert notes_of(handler) == ["whole"]


@pytest.mark.parametrize(
    ("handler", "notes"),
    [(in_hook, []), (in_new_function, []), (partial(in_hook, run=library.commit), ["whole"]), (in_exit, ["whole"])],
)
def test_a_slow_function_is_interrupted_unless_it_is_a_clean_up(monkeypatch, handler, notes):
    monkeypatch.setattr(interrupts, "PATIENCE_S", 0)
    assert notes_of(handler) == notes


def test_a_loop_within_one_line_is_interrupted():
    assert notes_of(lambda stop, note: [call() for call in (stop, partial(note, "too far"))]) == []


def test_the_installed_package_of_a_handler_is_own_code(monkeypatch):
    monkeypatch.setattr(own_code, "_packages", set())
    shop = installed("shop.tasks", "def handle(stop, note):\n    stop()\n    note('too far')")
    interrupts.interruptible(Entry(shop.handle, False, 1, interrupt=True))
    assert notes_of(shop.handle) == []


def test_a_lock_that_is_taken_shortly_before_a_try_is_freed():
    def handler(stop, note):
        stop()
        note("prepared")
        try:
            note("too far")
        except KeyError:
            return
        finally:
            note("freed")

    assert notes_of(handler) == ["prepared", "freed"]


def test_a_loop_that_swallows_the_interrupt_does_not_repeat_its_block():
    def handler(stop, note):
        for first in (stop, partial(note, "again")):
            with suppress(Exception):
                first()
                note("too far")

    assert notes_of(handler) == []


def test_a_transaction_rolls_back_if_the_stop_comes_in_its_last_statement():
    @contextmanager
    def transaction(note):
        yield
        note("committed")

    def handler(stop, note):
        with transaction(note):
            stop()

    assert notes_of(handler) == []


def test_a_clean_up_learns_of_a_lock_that_a_function_has_just_taken():
    def take(stop):
        stop()
        return stop

    def handler(stop, note):
        is_locked = False
        try:
            take(stop)
            is_locked = True
            note("too far")
        finally:
            note(is_locked)

    assert notes_of(handler) == [True]


def test_a_loop_with_a_broad_except_begins_no_further_item():
    def handler(stop, note):
        for send in (stop, partial(note, "again")):
            try:
                send()
                note("too far")
            except Exception as error:  # noqa: BLE001 - as programs do
                note(type(error))

    assert notes_of(handler) == [Cancelled]


def test_cancelled_stays_cancelled_when_it_leaves_the_with_block_of_a_helper():
    def helper(stop, note):
        with suppress(KeyError):
            stop()
            note("too far")

    def handler(stop, note):
        try:
            helper(stop, note)
        except Cancelled:
            note("whole")
            raise

    assert notes_of(handler) == ["whole"]


TimeIsUp = Cancelled


def with_later_clause(stop, note):
    try:
        stop()
    except KeyError:
        return
    except cqueue.Cancelled:
        note("freed")
        raise
    note("too far")


def with_alias(stop, note):
    try:
        note.__self__[:0] = stop() or []
    except KeyError, TimeIsUp:
        note("freed")
        raise
    else:
        note("too far")


def with_inner_try(stop, note):
    try:
        try:
            _ = stop()
        except KeyError:
            return
    except Cancelled:
        note("freed")
        raise
    note("too far")


def with_condition(stop, note):
    try:
        if stop():
            note("too far")
    except Cancelled:
        note("freed")
        raise
    note("too far")


@pytest.mark.parametrize("handler", [with_later_clause, with_alias, with_inner_try, with_condition])
def test_except_cancelled_runs_if_the_stop_comes_in_the_last_statement_of_its_try(handler):
    assert notes_of(handler) == ["freed"]


def test_a_broad_except_does_not_swallow_a_stop_that_comes_in_the_last_statement_of_its_try():
    def handler(stop, note):
        try:
            stop()
        except Exception:  # noqa: BLE001 - as programs do
            note("swallowed")
        except Cancelled:
            note("too far")
        note("too far")

    assert notes_of(handler) == []
