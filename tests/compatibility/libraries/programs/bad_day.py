"""An application with Django and no other option. As a program, it enqueues the calls of a bad day."""

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

import django
from django.conf import settings
from django.db import transaction

from cqueue import App

FOLDER = Path(os.environ["FOLDER"])
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": FOLDER / "database"}})
django.setup()
app = App(django=True)


@app.task
def mail(to: str) -> None:
    with (FOLDER / "service" / "sent").open("a") as file:
        print(to, file=file)


@app.task
def endless() -> None:
    (FOLDER / "looping").touch()
    while True:
        time.sleep(0.01)


@app.task
def crash() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    with transaction.atomic():
        mail.enqueue("committed")
        endless.enqueue()
    for _ in range(2):
        with suppress(LookupError), transaction.atomic():
            mail.enqueue("rolled-back")
            raise LookupError
