"""`python -m tests.worker.engine.locking ADDRESS FOLDER CONCURRENCY`: a worker whose jobs hold a lock.

Each job has three steps, and appends its events with their times to a file of its own in the folder.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

from cqueue import Worker

GRACE_S, CLEANUP_S = 0.2, 1.0
STEPS = ("first", "second", "third")


def note(job, event):
    with Path(str(job.id)).open("a") as file:
        file.write(f"{event} {time.monotonic()}\n")


def work(job, context, name):
    """The second step waits for the stop. It then finishes within `cleanup_s`, or only in the next worker."""
    note(job, name)
    act = job.payload["act"]
    if name == "second" and not Path(f"{job.id}.stopped").exists():
        Path(f"{job.id}.stopped").touch()
        if act == "finish":
            context.cancelled.wait()
            time.sleep(job.payload["seconds"])
        elif act == "program":
            subprocess.run(["sleep", "600"], check=True)
        while act == "loop":
            try:
                time.sleep(0.05)
            except Exception:  # noqa: BLE001 - as programs do
                note(job, "swallowed")


def handle(job, context):
    lock = Path(f"{job.id}.lock")
    lock.mkdir()
    try:
        for name in STEPS:
            context.step(name, work, job, context, name)
    finally:
        if not isinstance(sys.exception(), Exception | None):
            note(job, "interrupted")
        lock.rmdir()


if __name__ == "__main__":
    os.chdir(sys.argv[2])
    settings = {"concurrency": int(sys.argv[3]), "prefetch": 0, "grace_s": GRACE_S, "cleanup_s": CLEANUP_S}
    worker = Worker(sys.argv[1], fork=True, **settings)
    worker.job("interruptible")(handle)
    worker.job("protected", interrupt=False)(handle)
    worker.run()
