"""`python tolerant.py ADDRESS FOLDER`: a worker whose handlers catch exceptions. tolerant.mjs is the same for Node.js.

Each handler appends the items that it has done to a file. In its first run, it waits before one item for the stop.
"""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from cqueue import Dead, Worker

ITEMS, SLOTS = 5, 25
CATCHES = ["body", "item", "parallel", "gives_up"]


def must_wait(job, item):
    mark = Path(sys.argv[2], f"{job.id}.waited")
    if item != job.payload["waits_at"] or mark.exists():
        return False
    mark.touch()
    return True


def record(job, item):
    with Path(sys.argv[2], str(job.id)).open("a") as file:
        file.write(f"{item}\n")


def send(job, context, item):
    if must_wait(job, item):
        context.cancelled.wait()
    if job.type != "untouched":
        context.progress(item)
    record(job, item)


async def send_async(job, item):
    if must_wait(job, item):
        await asyncio.Event().wait()
    record(job, item)


def send_all(job, context):
    catches = job.payload["catches"]
    if catches == "parallel":
        with ThreadPoolExecutor(2) as pool:
            for item in range(ITEMS):
                pool.submit(send, job, context, item)
        return
    for item in range(ITEMS):
        try:
            send(job, context, item)
        except Exception as error:
            if catches == "gives_up":
                raise Dead from error
            if catches == "body":
                return


async def send_all_async(job):
    catches = job.payload["catches"]
    if catches == "parallel":
        with suppress(BaseException):
            await asyncio.gather(*(send_async(job, item) for item in range(ITEMS)), return_exceptions=True)
        return
    for item in range(ITEMS):
        try:
            await send_async(job, item)
        except BaseException as error:
            if catches == "gives_up":
                raise Dead from error
            if catches == "body":
                return


def handle(job, context):
    if job.payload["in_step"]:
        context.step("send", send_all, job, context)
    else:
        send_all(job, context)


async def handle_async(job, context):
    if job.payload["in_step"]:
        await context.step_async("send", send_all_async, job)
    else:
        await send_all_async(job)


if __name__ == "__main__":
    worker = Worker(sys.argv[1], concurrency=SLOTS, prefetch=0, grace_s=0, cleanup_s=60)
    worker.job("plain", "untouched")(handle)
    worker.job("async")(handle_async)
    worker.run()
