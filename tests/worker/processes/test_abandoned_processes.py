"""The exit of a script whose worker has stopped while processes of its jobs still run."""

import signal
import sys

import pytest

from tests.worker.running import END_S, eventually, has_ended

SCRIPT = """
import atexit, contextlib, multiprocessing, os, pathlib, sys, time
from concurrent.futures import ProcessPoolExecutor
from cqueue import Worker

worker, here = Worker(grace_s=0.1, cleanup_s=0.1), pathlib.Path(__file__).parent

def render(image):
    (here / "pid").write_text(str(os.getpid()))
    time.sleep(600)

def upload():
    while not (here / "exiting").exists():
        time.sleep(0.05)
    time.sleep(1)
    (here / "uploaded").touch()

pool = ProcessPoolExecutor(1)

@worker.lifespan
def open_pool():
    with pool if sys.argv[1] == "lifespan" else contextlib.nullcontext():
        try:
            yield
        finally:
            atexit.register((here / "exiting").touch)

@worker.job("render")
def wait_for_executor(job, context):
    list(pool.map(render, [bytes(1_000_000)] * 2))  # The second call waits in a full pipe.

@worker.job("upload")
def leave_process(job, context):
    multiprocessing.Process(target=upload).start()

if __name__ == "__main__":
    worker.run()
"""


@pytest.mark.parametrize("owner", ["module", "lifespan"])
def test_a_script_ends_a_busy_executor_and_waits_for_the_process_of_a_concluded_job(q, start_command, tmp_path, owner):
    (tmp_path / "script.py").write_text(SCRIPT)
    upload, render = q.enqueue(type="upload"), q.enqueue(type="render")
    script = start_command([sys.executable, str(tmp_path / "script.py"), owner], {"CQUEUE_NODE": q.address})
    pid = eventually(lambda: int((tmp_path / "pid").read_text()), ignoring=(FileNotFoundError, ValueError))
    assert q.wait(upload, END_S).status == "CONCLUDED"
    script.send_signal(signal.SIGTERM)
    assert script.wait(END_S) == 0, script.log
    assert (tmp_path / "uploaded").exists()
    assert q.get(render).status == "QUEUED"
    eventually(lambda: has_ended(pid))
