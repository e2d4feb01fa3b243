"""Sends messages in transactions of Django, of which one is rolled back. The argument is the database."""

import asyncio
import sys
from contextlib import suppress

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.db import transaction

from cqueue import App

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()
app = App(django=True)


@app.task(unique_key="order")
def order() -> None:
    pass


with transaction.atomic():
    handle = order.call().send("say", "committed")
    async_to_sync(handle.send_async)("say", "awaited")
    with suppress(ZeroDivisionError), transaction.atomic():
        handle.send("say", "rolled back")
        raise ZeroDivisionError
asyncio.run(handle.send_async("say", "outside"))
