"""Commits a transaction of Django with a message to a cancelled job. Prints what has happened, in its order.

The arguments are the database, and `raises` if the last function of `on_commit` is to raise.
"""

import sys

import django
from django.conf import settings
from django.db import transaction

from cqueue import App, Refused

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()
app = App(django=True)


@app.task
def order() -> None:
    pass


def last_hook():
    print("last")
    if sys.argv[2] == "raises":
        raise KeyError


ended = order.enqueue()
ended.cancel()
try:
    with transaction.atomic():
        ended.send("paid", 1)
        transaction.on_commit(lambda: print("first"))
        order.enqueue()
        transaction.on_commit(last_hook)
except Refused as refusal:
    print(refusal.code, type(refusal.__context__).__name__)
with transaction.atomic():
    order.enqueue()
print("committed")
