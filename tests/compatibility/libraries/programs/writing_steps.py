"""Runs steps that write within transactions of Django, on a plain worker. Prints the status of each job.

The arguments are the database, and `test` or `production`. A test has a transaction of its own around the worker.
"""

import asyncio
import sys
from contextlib import nullcontext, suppress

import django
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import connection, transaction

from cqueue import Client, Worker
from cqueue.worker.steps import open_writes

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()
worker = Worker(fork=False, concurrency=1)
client = Client()
names = []


def handler(function):
    worker.job(function.__name__)(function)
    names.append(function.__name__)


def execute(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


def write():
    execute("INSERT INTO rows VALUES (1)")


@handler
def lost_row(_job, context):
    with transaction.atomic(), suppress(Exception):
        context.step("reserve", transaction.atomic(write))


@handler
def lost_callback(_job, context):
    with transaction.atomic():
        context.step("mail", transaction.on_commit, print)


@handler
def lost_row_of_async_code(_job, context):
    with transaction.atomic():
        async_to_sync(context.step_async)("reserve", sync_to_async(write))


@handler
def lost_row_before_a_rollback(_job, context):
    def reserve():
        write()
        for _ in range(3):
            with suppress(KeyError), transaction.atomic():
                write()
                raise KeyError
        assert len(open_writes.of_step.get().checks) == 1  # The work must not grow with the savepoints.

    with transaction.atomic():
        context.step("reserve", reserve)


@handler
def without_a_transaction(_job, context):
    context.step("reserve", write)


@handler
def inside_the_step(_job, context):
    context.step("reserve", transaction.atomic(write))


@handler
def only_reads(_job, context):
    with transaction.atomic():
        write()
        context.step("read", execute, "SELECT * FROM rows")


@handler
def rolls_back(_job, context):
    def try_out():
        with suppress(KeyError), transaction.atomic():
            write()
            raise KeyError

    with transaction.atomic():
        context.step("try", try_out)


@handler
async def in_parallel(_job, context):
    reserve = sync_to_async(transaction.atomic(write))
    await asyncio.gather(*[context.step_async(f"reserve {number}", reserve) for number in range(5)])


execute("CREATE TABLE rows (id INTEGER)")
with transaction.atomic() if sys.argv[2] == "test" else nullcontext():
    for name in names:  # One at a time, because the jobs of a test share its connection.
        added = client.enqueue(type=name)
        worker.run(until_empty=True)
        print(name, client.get(added.id).status)
