"""The exit of a script whose worker has stopped while calls of its jobs still run in process pools."""

import signal
import sys

import pytest

from tests.worker.running import END_S, eventually, has_ended

SCRIPT = """
import asyncio, contextlib, multiprocessing, os, pathlib, sys, threading, time
from concurrent.futures import ProcessPoolExecutor
from cqueue import Worker

worker, here, case = Worker(grace_s=0.1, cleanup_s=0.1), pathlib.Path(__file__).parent, sys.argv[1]
pool = ProcessPoolExecutor(2)
pool_of_uploads = ProcessPoolExecutor(1) if case == "two pools" else pool

def render(image):
    (here / "pid").write_text(str(os.getpid()))
    time.sleep(600)

def upload():
    while not (here / "requeued").exists():
        time.sleep(0.05)
    time.sleep(3)  # longer than the exit waits for threads
    (here / "uploaded").touch()

@worker.lifespan
def open_pool():
    with pool if case == "lifespan" else contextlib.nullcontext():
        yield

@worker.job("upload")
def leave_call(job, context):
    multiprocessing.Process(target=upload).start() if case == "process" else pool_of_uploads.submit(upload)

def wait_for_calls(job, context):
    try:
        list(pool.map(render, [bytes(1_000_000)] * 3))  # The last call waits in a full pipe.
    except Exception:
        (here / "woken").touch()

async def await_call(job, context):
    await asyncio.get_running_loop().run_in_executor(pool, render, b"")

worker.job("render")(await_call if case == "async" else wait_for_calls)

if __name__ == "__main__":
    if case == "used before":
        pool.submit(abs, 1).result()
    worker.run()
"""


@pytest.mark.parametrize("case", ["one pool", "two pools", "process", "lifespan", "async", "used before"])
def test_a_script_ends_the_calls_of_requeued_jobs_after_those_of_concluded_jobs(q, start_command, tmp_path, case):
    (tmp_path / "script.py").write_text(SCRIPT)
    script = start_command([sys.executable, str(tmp_path / "script.py"), case], {"CQUEUE_NODE": q.address})
    assert q.wait(q.enqueue(type="upload"), END_S).status == "CONCLUDED"
    render = q.enqueue(type="render")
    pid = eventually(lambda: int((tmp_path / "pid").read_text()), ignoring=(FileNotFoundError, ValueError))
    script.send_signal(signal.SIGTERM)
    eventually(lambda: q.get(render).status == "QUEUED")
    (tmp_path / "requeued").touch()
    assert script.wait(END_S) == 0, script.log
    assert (tmp_path / "uploaded").exists()
    eventually(lambda: has_ended(pid))
    assert not (tmp_path / "woken").exists()
