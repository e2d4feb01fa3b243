"""A stopping worker does not hand back a job whose only run has begun."""

import signal

import pytest

from cqueue import Cancelled, Context
from cqueue.worker.link import made_up_job
from tests.harness.processes import CQUEUE
from tests.worker.running import END_S, eventually

TASKS = """
import asyncio, pathlib, time
from cqueue import App, FailedJob, context

app, here = App(), pathlib.Path(__file__).parent

def block(name):
    (here / name).touch()
    time.sleep(600)

@app.task
def undo(failed: FailedJob): ...

@app.task(max_attempts=1, on_failure=undo)
def plain(): block("plain")

@app.task(max_attempts=1)
async def coroutine():
    (here / "coroutine").touch()
    await asyncio.sleep(600)

@app.task(max_attempts=1, batch=2, wait_s=0)
def batch(items: list[int]): block("batch")

@app.task(max_attempts=1)
def prepared():
    context().retrying(3)
    block("prepared")

@app.task(max_attempts=1)
def workflow(): context().step("first", block, "workflow")

@app.task(max_attempts=2)
def retried(): block("retried")

@app.task(final=Exception)
def final(): block("final")
"""
DYING, HANDED_BACK = ("plain", "coroutine", "batch", "prepared"), ("workflow", "retried", "final")


@pytest.mark.parametrize(
    ("flags", "is_killed"),
    [(["--no-fork", "--grace=0.1"], False), (["--fork", "--grace=0.1"], False), (["--no-fork", "--grace=600"], True)],
    ids=["one process", "forked", "killed while it stops"],
)
def test_only_a_begun_job_with_one_attempt_and_no_steps_dies(q, start_command, tmp_path, flags, is_killed):
    (tmp_path / "tasks.py").write_text(TASKS)
    jobs = {name: q.enqueue({"items": 1} if name == "batch" else {}, type=name) for name in DYING + HANDED_BACK}
    arguments = [*CQUEUE, "worker", "tasks:app", "--cleanup=0.1", "--concurrency=8", *flags]
    worker = start_command(arguments, {"CQUEUE_NODE": q.address, "PYTHONPATH": str(tmp_path)})
    eventually(lambda: all((tmp_path / name).exists() for name in jobs))
    worker.send_signal(signal.SIGTERM)
    if is_killed:
        eventually(lambda: "worker_waits_for_jobs" in worker.log)
        worker.send_signal(signal.SIGKILL)
    worker.wait(END_S)
    eventually(lambda: not q.count_jobs(status="IN_PROGRESS"))
    statuses = {name: q.get(job).status for name, job in jobs.items()}
    assert statuses == dict.fromkeys(DYING, "DEAD") | dict.fromkeys(HANDED_BACK, "QUEUED")
    assert all("during the job's only attempt" in q.get(jobs[name]).errors[-1].error for name in DYING)
    assert q.count_jobs(type="undo") == 1


def test_a_prefetched_job_with_one_attempt_is_handed_back(q, start_command, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    begun, waiting = (q.enqueue(type="plain", max_attempts=1) for _ in range(2))
    arguments = [*CQUEUE, "worker", "tasks:app", "--grace=0.1", "--cleanup=0.1", "--concurrency=1", "--prefetch=1"]
    worker = start_command(arguments, {"CQUEUE_NODE": q.address, "PYTHONPATH": str(tmp_path)})
    eventually(lambda: (tmp_path / "plain").exists() and q.get(waiting).status == "IN_PROGRESS")
    worker.send_signal(signal.SIGTERM)
    worker.wait(END_S)
    eventually(lambda: not q.count_jobs(status="IN_PROGRESS"))
    assert (q.get(begun).status, q.get(waiting).status) == ("DEAD", "QUEUED")


@pytest.mark.parametrize(("attempts", "is_last"), [(1, True), (2, False)])
def test_a_stopped_handler_learns_whether_its_job_runs_again(attempts, is_last):
    context = Context(job=made_up_job(max_attempts=attempts))
    context.stop("stopping")
    with pytest.raises(Cancelled):
        context.check()
    assert context.is_last_attempt == is_last
