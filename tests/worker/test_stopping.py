"""Stopping a worker by one signal, by two signals, and by `stop`."""

from __future__ import annotations

import io
import signal
import socket
import sys
import threading
import time

import pytest

from cqueue import Context, Refused, Worker
from cqueue.client.models import Job
from cqueue.system.process_calls import status_of
from cqueue.testing import LocalQueue
from cqueue.worker import runner
from cqueue.worker.engine import lifespans, watched_client
from cqueue.worker.engine.keeper_process import KeeperProcess
from tests.harness.fixtures import StartCommand
from tests.harness.processes import Command
from tests.worker.running import END_S, eventually, running


def start(start_command: StartCommand, name: str, q: LocalQueue) -> Command:
    """Start one of `tests.worker.programs`."""
    return start_command([sys.executable, "-m", "tests.worker.programs", name, q.address])


def history_of(q: LocalQueue, job_id: int) -> list[str]:
    """The recorded events of a job."""
    return [change.event for change in q.history(job_id).changes]


@pytest.mark.parametrize("kind", ["sync", "async"])
def test_after_the_grace_period_handlers_are_asked_to_stop(
    q: LocalQueue, start_command: StartCommand, kind: str
) -> None:
    """Their jobs are released."""
    added = q.enqueue(type=kind)
    worker = start(start_command, "stubborn", q)
    eventually(lambda: "begun" in worker.log)
    worker.send_signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert "told stopping" in worker.log
    assert history_of(q, added.id)[-1] == ("release" if kind == "async" else "conclude")


def test_a_second_signal_ends_the_worker_at_once(q: LocalQueue, start_command: StartCommand) -> None:
    """The job is retried after its lease has expired."""
    added = q.enqueue(type="deaf")
    worker = start(start_command, "stubborn", q)
    eventually(lambda: "begun" in worker.log)
    worker.send_signal(signal.SIGTERM)
    worker.send_signal(signal.SIGINT)
    assert worker.wait() in {128 + signal.SIGINT, 128 + signal.SIGTERM}
    assert q.get(added.id).status == "IN_PROGRESS"


@pytest.mark.parametrize("program", ["exits", "exits-2"])
def test_exit_functions_run_once(q: LocalQueue, start_command: StartCommand, program: str) -> None:
    """Those of handlers in their process, and those of the program in the first one. A thread that stays is left."""
    added = q.enqueue()
    worker = start(start_command, program, q)
    eventually(lambda: q.get(added.id).status == "CONCLUDED")
    worker.send_signal(signal.SIGTERM)
    assert worker.wait() == 0
    lines = [line for line in worker.log.splitlines() if line.endswith(("exits", "sent"))]
    assert lines == ["handler exits", "data sent", "program exits"]


def test_a_stopped_worker_leaves_no_thread_behind(q: LocalQueue) -> None:
    """With handlers of both kinds."""
    before = set(threading.enumerate())
    worker = Worker(q.address)

    @worker.job("sync")
    def sync(_job: Job, _context: Context) -> None:
        pass

    @worker.job("async")
    async def awaited(_job: Job, _context: Context) -> None:
        pass

    q.enqueue_many([{"type": "sync"}, {"type": "async"}])
    with running(worker):
        eventually(lambda: q.stats().jobs["CONCLUDED"] == 2)
    eventually(lambda: {thread.name for thread in set(threading.enumerate()) - before} <= {"cqueue-asyncio_0"})


def test_a_permanent_refusal_ends_the_worker(q: LocalQueue) -> None:
    """With the error of the node."""
    worker = Worker(q.address, queues=["/"])
    worker.job()(lambda _job, _context: None)
    with pytest.raises(Refused, match="/queues"):
        worker.run()


@pytest.fixture
def exits(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Gets each deadline that a worker sets for the exit of the program, and "now" if the worker ends the program."""
    found: list[object] = []
    monkeypatch.setattr(runner, "limit_exit", lambda _threads, until_s, *_: found.append(until_s))
    monkeypatch.setattr(runner, "leave", lambda *_: found.append("now"))
    return found


@pytest.mark.parametrize("is_signal", [False, True])
def test_only_a_signal_gives_the_program_a_deadline_for_its_exit(q: LocalQueue, exits, is_signal) -> None:
    worker, begun_s = Worker(q.address, grace_s=600), time.monotonic()
    worker.job(lambda _job, _context: signal.raise_signal(signal.SIGTERM) if is_signal else worker.stop())
    q.enqueue()
    worker.run()
    assert [until_s > begun_s + 600 for until_s in exits] == [True] * is_signal


def test_a_worker_in_a_thread_leaves_the_exit_to_its_program(q: LocalQueue, exits, monkeypatch, caplog) -> None:
    """Even if a handler and the lifespan hang."""
    monkeypatch.setattr(lifespans, "CLOSE_S_MIN", 0)
    worker, begun, may_end = Worker(q.address, grace_s=0, cleanup_s=0), threading.Event(), threading.Event()
    worker.job(lambda _job, _context: begun.set() or may_end.wait(2 * END_S))

    @worker.lifespan
    def close_late():
        yield
        eventually(lambda: "lifespan_not_closed" in caplog.text)
        eventually(lambda: not any(isinstance(thread, threading.Timer) for thread in threading.enumerate()))

    q.enqueue()
    with running(worker):
        assert begun.wait(END_S)
    may_end.set()
    assert not exits


def test_a_run_prints_by_the_line_and_leaves_no_keeper_behind(q: LocalQueue, monkeypatch) -> None:
    keepers, stdout = [], io.TextIOWrapper(io.BytesIO())
    for name in ("stdout", "__stdout__"):
        monkeypatch.setattr(sys, name, stdout)
    monkeypatch.setattr(runner, "KeeperProcess", lambda *given: keepers.append(KeeperProcess(*given)) or keepers[0])
    worker = Worker(q.address)
    worker.job(lambda _job, _context: stdout.line_buffering)
    added = q.enqueue()
    worker.run(until_empty=True)
    assert (q.get(added).result, status_of(keepers[0]._pid)) == (True, None)


def test_a_worker_warns_of_a_silent_node_before_its_first_request_fails(monkeypatch, caplog) -> None:
    monkeypatch.setattr(watched_client, "WARN_AFTER_S", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        worker = Worker(f"127.0.0.1:{silent.getsockname()[1]}")
        worker.job(print)
        worker.stop()
        worker.run()
    assert "no_node_reached" in caplog.text


# -- several processes -----------------------------------------------------------------------------


def test_processes_share_jobs_and_are_replaced(q: LocalQueue, start_command: StartCommand) -> None:
    """One is killed while it runs a job, which is retried after its lease has expired."""
    worker = start(start_command, "several", q)
    crashed = q.enqueue(type="crash")
    eventually(lambda: q.get(crashed.id).result == "survived")
    pids = set()

    def both() -> bool:
        added = q.enqueue(type="who")
        pids.add(q.wait(added.id, 30).result)
        return len(pids) == 2

    eventually(both)
    assert pids == set(worker.children(worker.pid))
    worker.send_signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert not worker.processes()


@pytest.mark.usefixtures("still_clock")
def test_a_handler_with_a_process_of_its_own_can_set_signal_handlers(
    q: LocalQueue, start_command: StartCommand
) -> None:
    """Python allows that in the main thread only."""
    added = q.enqueue(type="alarm", max_attempts=1)
    worker = start(start_command, "several", q)
    eventually(lambda: q.get(added.id).is_finished)
    assert q.get(added.id).result == "interrupted"
    assert worker.stop() == 0


@pytest.mark.realtime
def test_a_process_whose_event_loop_is_blocked_is_replaced(q: LocalQueue, start_command: StartCommand) -> None:
    """The other coroutines begin anew in another process, which costs no attempt."""
    beside, blocks = q.enqueue_many([{"type": "beside"}, {"type": "blocks", "backoff": {"seconds": 0}}])
    worker = start(start_command, "blocked", q)
    eventually(lambda: [q.get(job.id).result for job in (beside, blocks)] == ["done", "done"])
    assert [q.get(job.id).attempt for job in (beside, blocks)] == [1, 2]
    worker.send_signal(signal.SIGTERM)
    assert worker.wait() == 0


def test_processes_end_with_their_parent(q: LocalQueue, start_command: StartCommand) -> None:
    """Even if it is killed."""
    worker = start(start_command, "several", q)
    eventually(lambda: len(worker.children(worker.pid)) == 2)
    worker.kill()


@pytest.mark.usefixtures("still_clock")
def test_a_second_signal_ends_all_processes_at_once(q: LocalQueue, start_command: StartCommand) -> None:
    """Even those whose handlers do not stop; Ctrl-C, which reaches all of them, counts once."""
    q.enqueue_many([{"type": "deaf"}, {"type": "deaf"}])
    worker = start(start_command, "several", q)
    eventually(lambda: worker.log.count("begun") == 2)
    worker.send_signal_to_group(signal.SIGINT)
    eventually(lambda: "worker_processes_stopping" in worker.log)
    assert len(worker.children(worker.pid)) == 2
    worker.send_signal(signal.SIGTERM)
    assert worker.wait() == 128 + signal.SIGTERM
    worker.wait_gone()


def test_a_process_that_fails_ends_all(q: LocalQueue, start_command: StartCommand) -> None:
    """A new one would fail, too."""
    worker = start(start_command, "refused", q)
    assert worker.wait() == 1
    assert "/queues" in worker.log
    assert not worker.processes()
