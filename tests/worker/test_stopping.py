"""Stopping a worker by one signal, by two signals, and by `stop`."""

from __future__ import annotations

import signal
import sys
import threading

import pytest

from cqueue import Context, Refused, Worker
from cqueue.client.models import Job
from cqueue.testing import LocalQueue
from tests.harness.fixtures import StartCommand
from tests.harness.processes import Command
from tests.worker.running import eventually, running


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
    eventually(lambda: {thread.name for thread in set(threading.enumerate()) - before} <= {"asyncio_0"})


def test_a_permanent_refusal_ends_the_worker(q: LocalQueue) -> None:
    """With the error of the node."""
    worker = Worker(q.address, queues=["/"])
    worker.job()(lambda _job, _context: None)
    with pytest.raises(Refused, match="/queues"):
        worker.run()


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
