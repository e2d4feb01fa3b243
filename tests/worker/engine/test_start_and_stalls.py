"""What a worker does at moments that ordinary runs hardly meet: during its start, after a stall, and after a job."""

from __future__ import annotations

import asyncio
import sys
import threading
from contextlib import suppress

import pytest

from cqueue import Worker, testing
from cqueue.client.transport.sends import Response, Send
from cqueue.testing import LocalQueue
from cqueue.worker.context import run_of
from cqueue.worker.engine import lifespans, watched_client
from cqueue.worker.engine.attempts import Attempts
from cqueue.worker.engine.watched_client import WatchedClient
from cqueue.worker.processes.held_jobs import KeeperNotice
from cqueue.worker.steps.error_records import ErrorRecord
from cqueue.worker.steps.waits import WaitNumbers
from tests.worker.running import END_S, eventually, running


def test_a_stop_cancels_a_lifespan_that_is_still_opening(q: LocalQueue, caplog) -> None:
    worker, opening = Worker(q.address), threading.Event()
    worker.job("mail")(lambda _job, _context: None)

    @worker.lifespan
    async def connect():
        opening.set()
        await asyncio.Event().wait()
        yield

    with running(worker):
        assert opening.wait(END_S)
    assert "lifespan_not_closed" not in caplog.text


def test_a_check_fails_if_the_lifespan_cannot_open(tmp_path) -> None:
    worker = Worker()
    worker.job("mail")(lambda _job, _context: None)
    (tmp_path / "jobs").touch()

    @worker.lifespan
    async def connect():
        raise ConnectionRefusedError
        yield

    with pytest.raises(ConnectionRefusedError):
        testing.check(worker, tmp_path / "jobs")


def test_a_prefetched_job_that_the_keeper_has_claimed_goes_back_while_the_handler_is_busy(
    q: LocalQueue, monkeypatch
) -> None:
    """The keeper claims the waiting jobs of a worker that has stalled."""
    worker, may_end, taken, add = Worker(q.address, concurrency=1, prefetch=1), threading.Event(), [], Attempts.add
    worker.job("mail")(lambda _job, _context: may_end.wait(2 * END_S))

    def note_and_add(held, *arguments):
        attempt = add(held, *arguments)
        taken.append((held.table, attempt))
        return attempt

    monkeypatch.setattr(Attempts, "add", note_and_add)
    q.enqueue(type="mail")
    with running(worker):
        try:
            eventually(lambda: taken and taken[-1][1].phase == "running")
            job_id = q.enqueue(type="mail").id
            eventually(lambda: taken[-1][1].job.id == job_id)
            table, waiting = taken[-1]
            q.configure_queue("default", paused=True)
            table.answer(waiting.row, waiting.job.lease_token, KeeperNotice.CLAIMED)
            eventually(lambda: q.get(job_id).status == "QUEUED")
        finally:
            may_end.set()
    assert q.get(job_id).attempt == 0


def test_a_thread_that_writes_after_the_end_of_its_job_leaves_no_output_to_send(q: LocalQueue) -> None:
    worker, contexts = Worker(q.address), []

    @worker.job("mail")
    def write(_job, context):
        context.write("early")
        contexts.append(context)

    q.enqueue(type="mail")
    q.run_due(worker)
    [context] = contexts
    context.write("late")
    assert not run_of(context).unsent_output.is_pending


@pytest.mark.parametrize(("status", "warns"), [(409, False), (502, True)])
def test_the_error_page_of_a_proxy_is_no_response_of_a_node(status, warns, monkeypatch, caplog) -> None:
    monkeypatch.setattr(watched_client, "WARN_AFTER_S", 0)

    async def respond(_request):
        return Response(status, {}, b"")

    async def ask() -> None:
        async with WatchedClient("127.0.0.1:1") as client:
            monkeypatch.setattr(client._http, "send", respond)
            await client._send(Send("node", "GET", "/", {}, None, 0))
            await asyncio.sleep(0.001)  # a loop runs its timers in the order of their times

    asyncio.run(ask())
    assert ("no_node_reached" in caplog.text) == warns


def test_only_a_missing_queue_with_a_similar_name_counts_as_mistyped(q: LocalQueue, caplog) -> None:
    q.enqueue(queue="mail")

    async def warn() -> None:
        async with WatchedClient(q.address) as client:
            await client.warn_of_mistyped(["video", "mail", "mails"])

    asyncio.run(warn())
    assert [line for line in caplog.messages if "queue_without_jobs" in line] == [
        "queue_without_jobs queue=mails similar=mail"
    ]


def test_the_search_for_a_similar_name_reads_a_limited_number_of_queues(q: LocalQueue, monkeypatch, caplog) -> None:
    monkeypatch.setattr(watched_client, "QUEUES_MAX", 1)
    q.enqueue_many([{"queue": "archive"}, {"queue": "mail"}])

    async def warn() -> None:
        async with WatchedClient(q.address) as client:
            await client.warn_of_mistyped(["mails"])

    asyncio.run(warn())
    assert "queue_without_jobs" not in caplog.text


def test_a_closed_client_warns_no_more(q: LocalQueue, monkeypatch, caplog) -> None:
    monkeypatch.setattr(watched_client, "WARN_AFTER_S", 0)

    async def close() -> None:
        async with WatchedClient(q.address) as client:
            client.expect()
        await asyncio.sleep(0.001)

    asyncio.run(close())
    assert "no_node_reached" not in caplog.text


@pytest.mark.parametrize("hangs", [False, True])
def test_a_worker_gives_up_on_a_plain_lifespan_only_if_it_does_not_close(monkeypatch, hangs) -> None:
    monkeypatch.setattr(lifespans, "CLOSE_S_MIN", 0)
    given_up, before = threading.Event(), set(threading.enumerate())

    def lifespan():
        yield
        given_up.wait(END_S * hangs)

    with lifespans.opened_if_plain(lifespan, 0 if hangs else 2 * END_S, given_up.set):
        pass
    eventually(lambda: set(threading.enumerate()) <= before)
    assert given_up.is_set() == hangs


def test_a_wait_after_a_cancelled_wait_gets_the_same_answer() -> None:
    """Otherwise the job would skip the first answer, and wait for a second one."""
    numbers = WaitNumbers()
    with suppress(asyncio.CancelledError), numbers.waiting(["paid"], 0, may_take_over=True):
        raise asyncio.CancelledError
    with numbers.waiting(["paid"], 0, may_take_over=True) as call:
        assert call.numbers == {"paid": 1}


def test_the_retries_of_a_later_call_keep_the_error_of_an_earlier_call() -> None:
    """A replay has to raise the error that the handler had caught."""
    caught = ErrorRecord("builtins:OSError", calls=1)
    retried = ErrorRecord("builtins:OSError", calls=2, tries=1)
    last = ErrorRecord("builtins:KeyError", calls=2)
    retried.follow(caught)
    last.follow(retried)
    assert [last.of_call(call).kind for call in (1, 2)] == [caught.kind, last.kind]


PROGRAM = """
import os, sys, cqueue

worker = cqueue.Worker(sys.argv[1], concurrency=1)

@worker.job("plain")
def forks(job, context):
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if job.payload is not None:
        sys.exit(job.payload)
    return "child"

@worker.job("async")
async def forks_in_the_loop(job, context):
    return forks(job, context)

worker.run()
"""


def test_a_fork_that_leaves_its_handler_exits_as_python_would(q: LocalQueue, start_command) -> None:
    worker = start_command([sys.executable, "-c", PROGRAM, q.address])
    for kind in ("plain", "async"):
        codes = [q.result(q.enqueue(payload, type=kind), timeout_s=END_S) for payload in (None, 3, f"{kind}-farewell")]
        assert (codes, f"{kind}-farewell" in worker.log) == ([0, 3, 1], True)
    assert worker.stop() == 0
