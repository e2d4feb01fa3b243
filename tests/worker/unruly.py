"""`python -m tests.worker.unruly ADDRESS FOLDER CONCURRENCY`: a worker that forks, with handlers that resist a stop.

Each handler does what its payload says, and appends the times of its activity to a file of its own in the folder.
"""

import asyncio
import logging
import os
import signal
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

from cqueue import Worker

LIMIT_S = 0.3
INTERRUPTS = {"asked": False, "interrupted": True, "always": "always"}
TYPES = [*INTERRUPTS, "unlimited", "in_thread"]
ACTS = ["sleep", "compute", "block", "swallow", "crash"]


def record(job):
    with Path(sys.argv[2], f"{job.id}-{job.attempt}-{job.lease_token}").open("a") as file:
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


def handle(job, _context):
    act, seconds = job.payload["act"], job.payload["seconds"]
    until_s = time.monotonic() + seconds
    swallowed = [Exception] if act == "swallow" else []
    try:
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
