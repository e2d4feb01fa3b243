"""`python -m tests.worker.engine.unruly ADDRESS FOLDER CONCURRENCY`: a forking worker whose handlers resist a stop.

Each handler does what its payload says, and appends the times of its activity to a file of its own in the folder.
"""

import asyncio
import logging
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

from cqueue import Worker

LIMIT_S = 0.3
INTERRUPTS = {"asked": False, "interrupted": True, "always": "always"}
TYPES = [*INTERRUPTS, "unlimited", "in_thread"]
ACTS = ["sleep", "compute", "block", "swallow", "join", "run", "leave_program"]
RECORDER = """
import time
while time.monotonic() < {until_s}:
    with open({path!r}, "a") as file:
        print(time.monotonic(), file=file)
    time.sleep(0.02)
"""


def path_of(job):
    return Path(sys.argv[2], f"{job.id}-{job.attempt}-{job.lease_token}")


def record(job):
    with path_of(job).open("a") as file:
        file.write(f"{time.monotonic()}\n")


def act_once(act, seconds):
    if act == "compute":
        sum(number * number for number in range(20_000))
    if act == "block":
        ours, theirs = socket.socketpair()
        with ours, theirs, suppress(TimeoutError):
            ours.settimeout(seconds)
            ours.recv(1)
    time.sleep(0.02)


def delegate(job, act, until_s):
    """Have a thread or a program do the work. Unless it is stopped, the handler waits for that work."""
    code = RECORDER.format(until_s=until_s, path=str(path_of(job)))
    if act in {"join", "leave_thread"}:
        thread = threading.Thread(target=exec, args=(code, {}))
        if act == "join":
            return thread.start(), thread.join()  # in one line, so that no stop comes in between
        thread.start()
        wait = thread.join
    else:
        wait = subprocess.Popen(["sh", "-c", '"$0" -ISc "$1"; true', sys.executable, code]).wait
    while act.startswith("leave") and time.monotonic() < until_s:
        time.sleep(0.02)
    return wait()


def handle(job, _context):
    act, seconds = job.payload["act"], job.payload["seconds"]
    until_s = time.monotonic() + seconds
    swallowed = [Exception] if act == "swallow" else []
    try:
        if act in {"join", "leave_thread", "run", "leave_program"}:
            delegate(job, act, until_s)
        while time.monotonic() < until_s:
            with suppress(*swallowed):
                record(job)
                act_once(act, seconds)
            if act == "crash":
                os.kill(os.getpid(), signal.SIGKILL)
    finally:
        record(job)


async def handle_in_thread(job, context):
    await asyncio.to_thread(handle, job, context)


if __name__ == "__main__":
    logging.basicConfig(level="INFO")
    worker = Worker(sys.argv[1], processes=2, concurrency=int(sys.argv[3]), grace_s=2, cleanup_s=0.5)
    for name, interrupt in INTERRUPTS.items():
        worker.job(name, timeout_s=LIMIT_S, interrupt=interrupt)(handle)
    worker.job("unlimited", interrupt="always")(handle)
    worker.job("in_thread", timeout_s=LIMIT_S, interrupt="always")(handle_in_thread)
    worker.job("undo")(lambda job, _context: record(job))
    worker.run()
