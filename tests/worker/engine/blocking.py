"""`python -m tests.worker.engine.blocking ADDRESS FOLDER CONCURRENCY`: a worker that forks, with handlers that block.

A handler creates the file `begun` when it is ready for its stop. The file `continued` shows work after the stop.
"""

import logging
import multiprocessing
import os
import subprocess
import sys
import threading
import time
from functools import partial
from pathlib import Path

from cqueue import Cancelled, Worker
from cqueue.worker.engine import interrupts
from tests.harness.patches import patch
from tests.worker.engine.installed import library

SCRIPT = """sh -c 'trap "" TERM; echo $$ > begun; until test -e go; do sleep 0.05; done'; touch continued"""
CONTINUED = Path("continued")
shell = partial(subprocess.run, SCRIPT, shell=True, check=True)  # noqa: S604 - the test's own script


def begin():
    Path("begun").write_text(str(os.getpid()))
    return 600


def short_calls():
    while begin():
        threading.Event().wait(0.05)


def leave_thread():
    threading.Thread(target=time.sleep, args=[600]).start()
    short_calls()


def join_process():
    process = multiprocessing.get_context("spawn").Process(target=shell)
    process.start()
    process.join()


def clean_up():
    try:
        library.send()
    finally:
        shell()


def return_late():
    patch(interrupts, PATIENCE_S=600)  # as if the call returned within the patience
    try:
        return time.sleep(begin())
    except Cancelled:  # noqa: TRY203 - this clause is what the worker looks for
        raise


ACTS = {
    "return_late": return_late,
    "short_calls": short_calls,
    "sleep": lambda: time.sleep(begin()),
    "library": lambda: library.request(begin, CONTINUED),
    "library_in_c": lambda: os.read(os.pipe()[0], begin()),
    "thread": leave_thread,
    "run": lambda: shell().returncode,
    "run_with_timeout": partial(shell, timeout=600),
    "captured": lambda: CONTINUED.write_bytes(shell(capture_output=True, check=False).stdout),
    "system": lambda: os.system(SCRIPT),  # noqa: S605 - as above
    "process": join_process,
    "converter": lambda: library.convert(SCRIPT, CONTINUED),
    "clean_up": clean_up,
    "session": partial(shell, start_new_session=True),
}


def handle(job, context):
    if job.type == "short_calls":
        patch(interrupts, PATIENCE_S=600)  # On a busy machine, no call is short.
    try:
        context.step("act", ACTS[job.type])
    except Cancelled:
        Path("cancelled").touch()
        raise


def neighbour(_job, _context):
    while not Path("go").exists():
        time.sleep(0.05)


def connection():
    yield
    if Path("cancelled").exists():
        raise ConnectionError


if __name__ == "__main__":
    logging.basicConfig(level="INFO")
    os.chdir(sys.argv[2])
    worker = Worker(sys.argv[1], fork=True, concurrency=int(sys.argv[3]), prefetch=1, interrupt="always", grace_s=600)
    worker.configure(cleanup_s=float(os.environ["CLEANUP_S"]))
    worker.lifespan(connection)
    worker.job(*ACTS)(handle)
    worker.job("neighbour")(neighbour)
    worker.job("pid")(lambda _job, _context: os.getpid())
    worker.run()
