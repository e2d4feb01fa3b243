"""Enqueues a task from a step, within and without transactions of Django. Prints the status of each job.

The arguments are the database, and `outbox` or `memory`.
"""

import sys

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

from cqueue import App, context

DATABASE = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}
settings.configure(DATABASES={"default": DATABASE}, INSTALLED_APPS=["cqueue.django"])
django.setup()
call_command("migrate", verbosity=0)
app = App(django=True, outbox=sys.argv[2] == "outbox")


@app.task
def mail() -> None:
    pass


@app.task
def without() -> None:
    context().step("mail", mail.enqueue)


@app.task
def inside() -> None:
    context().step("mail", transaction.atomic(lambda: mail.enqueue()))  # noqa: PLW0108 - `atomic` needs a function


@app.task
def around() -> None:
    with transaction.atomic():
        context().step("mail", mail.enqueue)


handles = [task.enqueue() for task in (without, inside, around)]
app.worker(fork=False, concurrency=1).run(until_empty=True)
print(*(handle.status() for handle in handles))
