"""A script that has run a worker ends after its stop, whatever the processes of its handlers are doing."""

import signal
import sys

import pytest

from tests.worker.running import END_S, eventually, has_ended

SCRIPT = """
import multiprocessing, os, pathlib, sys, time
from concurrent.futures import ProcessPoolExecutor
from cqueue import Worker

worker, here = Worker(grace_s=0.1, cleanup_s=0.1), pathlib.Path(__file__).parent

def render():
    (here / "pid").write_text(str(os.getpid()))
    time.sleep(600)

@worker.job("executor")
def in_executor(job, context):
    with ProcessPoolExecutor(1) as pool:
        pool.submit(render).result()

@worker.job("process")
def in_process(job, context):
    process = multiprocessing.Process(target=render)
    process.start()
    process.join()

def finish_late(has_stopped):
    has_stopped.wait()
    time.sleep(2)
    (here / "own").touch()

if __name__ == "__main__":
    has_stopped = multiprocessing.Event()
    multiprocessing.Process(target=finish_late, args=[has_stopped]).start()
    worker.run()
    has_stopped.set()
"""


@pytest.mark.parametrize("way", ["executor", "process"])
def test_a_script_waits_for_its_own_process_and_ends_that_of_a_handler(q, start_command, tmp_path, way):
    (tmp_path / "script.py").write_text(SCRIPT)
    added = q.enqueue(type=way)
    script = start_command([sys.executable, str(tmp_path / "script.py")], {"CQUEUE_NODE": q.address})
    pid = eventually(lambda: int((tmp_path / "pid").read_text()), ignoring=(FileNotFoundError, ValueError))
    script.send_signal(signal.SIGTERM)
    assert script.wait(END_S) == 0, script.log
    assert (tmp_path / "own").exists()
    assert q.get(added).status == "QUEUED"
    eventually(lambda: has_ended(pid))
