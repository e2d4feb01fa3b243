"""A worker that forks ends stopped handlers, runs the jobs of a crash alone, and gives heartbeats."""

import os
import signal
import sys

import pytest
from msgspec import Raw

from cqueue import Worker
from cqueue.errors import Unusable
from cqueue.text.error_lines import last_line
from cqueue.worker.processes import heartbeat, held_jobs
from cqueue.worker.processes.handover import Handover
from tests.compatibility.matched_texts import BLOCKED, CRASHED
from tests.worker.running import END_S, eventually, has_ended, running


@pytest.fixture
def start(q, start_command, tmp_path):
    """Start the worker `forked`, whose files are in `tmp_path`."""
    arguments = [sys.executable, "-m", "tests.worker.programs", "forked", q.address]
    return lambda **variables: start_command(arguments, {"FOLDER": str(tmp_path), **variables})


def pid_of(job, folder, attempt=1):
    """The process of an attempt, once that attempt has begun."""
    return int(eventually((folder / f"{job.id}-{attempt}").read_text, ignoring=FileNotFoundError))


def test_a_cancel_ends_the_process_of_a_blocked_handler_after_its_neighbours(q, start, tmp_path):
    worker = start()
    blocked, neighbour = q.enqueue_many([{"type": "starts"}, {"type": "waits"}])
    old = pid_of(blocked, tmp_path)
    eventually((tmp_path / "program").exists)
    q.cancel(blocked)
    eventually(lambda: "handler_hangs" in worker.log)
    eventually(lambda: q.result(q.enqueue(type="quick")) != old)
    assert q.get(blocked).status == "IN_PROGRESS"
    (tmp_path / "go").touch()
    eventually(lambda: q.get(blocked).status == "CANCELLED")
    assert has_ended(old)
    assert (q.result(neighbour), q.get(neighbour).attempt) == (old, 1)


@pytest.mark.parametrize(("way", "status"), [("cancel", "CANCELLED"), ("stop", "DEAD"), ("crash", "DEAD")])
def test_the_program_of_a_handler_ends_before_its_attempt(q, start, tmp_path, way, status):
    worker = start(GRACE_S="0")
    job = q.enqueue(type="forks" if way == "crash" else "starts", max_attempts=1)
    program = int(eventually((tmp_path / "program").read_text, ignoring=FileNotFoundError))
    ways = {
        "cancel": lambda: q.cancel(job),
        "stop": lambda: worker.send_signal(signal.SIGTERM),
        "crash": lambda: os.kill(pid_of(job, tmp_path), signal.SIGKILL),
    }
    ways[way]()
    eventually(lambda: q.get(job).status == status)
    assert has_ended(program)


def test_the_program_of_a_neighbour_does_not_hold_a_cancelled_job(q, start, tmp_path):
    start()
    job = q.enqueue(type="waits")
    pid_of(job, tmp_path)
    neighbour = q.enqueue(type="starts")
    eventually((tmp_path / "program").exists)
    for each in (job, neighbour):
        q.cancel(each)
        eventually(lambda each=each: q.get(each).status == "CANCELLED")


def test_a_coroutine_that_blocks_for_a_while_restarts_no_neighbour_and_then_runs_alone(q, start, tmp_path):
    worker = start()
    neighbour = q.enqueue(type="awaits")
    old = pid_of(neighbour, tmp_path)
    culprit = q.enqueue(type="blocks_loop", backoff={"seconds": 0})
    eventually(lambda: "handler_hangs" in worker.log)
    new = q.result(q.enqueue(type="quick"))
    (tmp_path / "go").touch()
    assert q.result(neighbour) == old
    assert q.result(culprit) not in {old, new}
    assert last_line(q.get(culprit).errors[0].error).endswith(BLOCKED)


def test_the_jobs_of_a_crash_run_alone_while_other_jobs_continue(q, start, tmp_path):
    start()
    neighbour = q.enqueue(type="waits", max_attempts=2)
    pid_of(neighbour, tmp_path)
    culprit = q.enqueue(type="crashes", max_attempts=3, backoff={"seconds": 0.01})
    solo = pid_of(neighbour, tmp_path, attempt=2)
    usual = q.result(q.enqueue(type="quick"))
    (tmp_path / "go").touch()
    eventually(lambda: q.get(culprit).status == "DEAD")
    assert q.result(neighbour) == solo != usual
    assert q.get(culprit).errors[-1].error == f"{CRASHED}SIGKILL"
    assert q.result(q.enqueue(type="quick")) == usual


def test_the_jobs_of_a_crash_run_although_the_lifespan_allows_only_one_process(q, start, tmp_path):
    worker = start(EXCLUSIVE="1")
    job = q.enqueue(type="waits", backoff={"seconds": 0.01})
    os.kill(pid_of(job, tmp_path), signal.SIGKILL)
    (tmp_path / "go").touch()
    eventually(lambda: q.get(job).status == "CONCLUDED")
    assert "solo_process_not_started" in worker.log


def test_a_stopping_worker_names_its_jobs_and_hands_them_back_after_their_process(q, start, tmp_path):
    worker = start(GRACE_S="0")
    job = q.enqueue(type="blocked")
    pid = pid_of(job, tmp_path)
    worker.send_signal(signal.SIGTERM)
    eventually(lambda: q.get(job).status == "QUEUED")
    assert has_ended(pid)
    assert (worker.wait(), q.get(job).attempt) == (0, 0)
    for event in ("worker_waits_for_jobs", "jobs_handed_back"):
        assert f"{event} jobs='blocked #{job.id}'" in worker.log


def test_a_job_reaches_the_solo_process_unchanged(q):
    handover = Handover()
    for payload in ({"large": 2**70, "text": "é" * 100}, Raw(b"1e400")):
        q.enqueue(
            payload, tags={"shop": "north"}, backoff={"seconds": 0}, attributes={"a": "b"}, expires_in_seconds=600
        )
        job = q.dequeue()
        q.progress(job, percent=5, steps={"charge": [1.5]})
        q.fail(job, error="crashed")
        job = q.dequeue()
        handover.send(job)
        assert handover.receive() == job


def expect_heartbeats(path):
    for _ in range(2):
        eventually(path.exists)
        path.unlink()


def test_the_parent_gives_heartbeats(start, tmp_path):
    start()
    expect_heartbeats(tmp_path / "alive")


def test_a_worker_gives_heartbeats_while_no_node_responds(tmp_path):
    worker = Worker("127.0.0.1:1", heartbeat_file=tmp_path / "alive")
    worker.job(print)
    with running(worker):
        expect_heartbeats(tmp_path / "alive")


def test_a_process_whose_loop_is_silent_is_not_alive():
    descriptor = held_jobs.create(1)
    held = held_jobs.HeldJobs(descriptor)
    os.close(descriptor)
    heartbeat.beat("", held, has_parent=True)
    assert heartbeat.is_alive(held)
    held.alive_s[0] -= heartbeat.SILENT_S_MAX
    assert not heartbeat.is_alive(held)


def test_a_heartbeat_file_that_cannot_be_written_stops_the_start(wording):
    worker = Worker(heartbeat_file="/missing/alive")
    worker.job(print)
    with pytest.raises(Unusable) as raised:
        worker.run()
    assert raised.value.detail == wording


INHERITING = """
import atexit, os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from cqueue import Worker
from cqueue.system.process_calls import all_pids, status_of
from cqueue.worker import runner
from cqueue.worker.engine import engine
from cqueue.worker import preloading
from cqueue.worker.processes import pool
from tests.harness.patches import patch

connections, threads = ["inherited"], ThreadPoolExecutor(1)
threads.submit(int).result()
patch(preloading, prepare_databases=lambda: connections.clear)
patch(engine, EXIT_S_MAX=600)
patch(pool, KILL_AFTER_S=600)
patch(runner, EXIT_S=0 if "hangs" in sys.argv else 600)
cleanup_s = 0 if "hangs" in sys.argv else 600
worker = Worker(sys.argv[1], fork=True, concurrency=int(sys.argv[2]), grace_s=0, cleanup_s=cleanup_s)

@worker.lifespan
def outlast_the_engine():
    yield
    for thread in threading.enumerate():
        if thread.name == "cqueue-worker":
            thread.join()

@worker.job("looks")
def looks(job, context):
    own = Path("/proc/self")
    children = [pid for pid in all_pids() if (status := status_of(pid)) and status.parent == os.getpid()]
    commands = [Path(f"/proc/{pid}/cmdline").read_bytes() for pid in children]
    return {
        "connections": connections,
        "executor": threads.submit(abs, -1).result(),
        "forked keeper": commands == [(own / "cmdline").read_bytes()],
        "marked forks": f"_CQUEUE_WORKER={os.getpid()}" in (own / "maps").read_text(),
        "main thread": threading.current_thread() is threading.main_thread(),
    }

@worker.job("hangs")
def hangs(job, context):
    atexit.register(print, "farewell")
    print("begun")
    time.sleep(600)

worker.run()
"""


@pytest.mark.parametrize("concurrency", [1, 2])
def test_a_forked_process_has_its_own_connections_threads_and_keeper(q, start_command, concurrency):
    worker = start_command([sys.executable, "-c", INHERITING, q.address, str(concurrency)])
    found = q.result(q.enqueue(type="looks"), timeout_s=END_S)
    assert found.pop("main thread") == (concurrency == 1)
    assert found == {"connections": [], "executor": 1, "forked keeper": True, "marked forks": True}
    assert worker.stop() == 0


def test_a_process_whose_main_thread_hangs_runs_its_exit_functions_and_ends(q, start_command):
    added = q.enqueue(type="hangs")
    worker = start_command([sys.executable, "-c", INHERITING, q.address, "1", "hangs"])
    eventually(lambda: "begun" in worker.log)
    assert (worker.stop(), "farewell" in worker.log) == (0, True)
    eventually(lambda: q.get(added).status == "QUEUED")
