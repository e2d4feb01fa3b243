"""The guide's chat, whose worker is killed once after each step, and once after it has written a turn."""

import json
import os
from pathlib import Path
from unittest.mock import patch
from urllib.request import urlopen

import shop

from cqueue import context
from cqueue.tasks.contexts import TaskContext

app = shop.app
step_as_async, step_async, sql = TaskContext.step_as_async, TaskContext.step_async, shop.sql


def crash_once(place):
    crashes = Path(f"crashes of {context().job.id}")
    crashes.touch()
    if place not in crashes.read_text().splitlines():
        crashes.write_text(f"{crashes.read_text()}{place}\n")
        urlopen(f"{os.environ['PROVIDER']}/kill", json.dumps({}).encode())  # noqa: S310


def crashing(step):
    async def run_and_crash(self, name, *arguments):
        result = await step(self, name, *arguments)
        crash_once(name)
        return result

    return run_and_crash


def write_and_crash(query, *values):
    rows = sql(query, *values)
    if query.startswith("INSERT"):
        crash_once("the write")
    return rows


def note_refund(_self, text):
    """A kill can lose the last lines of a job's log."""
    with Path("refunds").open("a") as refunds:
        print(text, file=refunds)


patch.object(TaskContext, "log", note_refund).start()
patch.multiple(TaskContext, step_as_async=crashing(step_as_async), step_async=crashing(step_async)).start()
patch.object(shop, "sql", write_and_crash).start()
