"""Ties calls to the transactions of Django, for `App` and for the backend, and runs a worker beside the outbox."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from importlib import import_module
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.apps import apps
from django.db import connections, transaction

from cqueue.client.sync_client import Client
from cqueue.tasks.unsent import Unsent, send
from cqueue.worker.databases import open_transactions

_waiting: Final[WeakKeyDictionary[Any, WeakKeyDictionary[Callable[[], None], Unsent]]] = WeakKeyDictionary()
"""For each connection, its waiting calls in order, each under the function that Django calls for it after the commit.

Django holds the only strong reference to such a function, and drops it at a rollback, also to a savepoint. So the calls
that are left at the commit are those to send.
"""


def is_in_transaction(alias: str) -> bool:
    """Whether calls have to wait for a commit. The transaction around a test does not count, as it never commits."""
    return any(not block._from_testcase for block in connections[alias].atomic_blocks)


def send_after_commit(unsent: Unsent, alias: str) -> None:
    """Send calls when the open transaction of a database has committed, together with its other calls.

    All are sent in the place of the first among the functions of `on_commit`, since Django drops the later functions
    when one raises.
    """
    connection = connections[alias]

    def send_all() -> None:
        _send_waiting(connection)

    transaction.on_commit(send_all, using=alias)
    _waiting.setdefault(connection, WeakKeyDictionary())[send_all] = unsent


def _send_waiting(connection: Any) -> bool:
    calls = list(_waiting.pop(connection, {}).values())
    send(calls)
    return bool(calls)


def store(jobs: Iterable[bytes], alias: str) -> None:
    """Insert a row into the outbox for each job, in the open transaction if there is one."""
    _outbox().store(jobs, alias, None)


def _outbox() -> Any:
    """The module of the outbox, which can be imported only after Django has loaded the models."""
    if not apps.is_installed("cqueue.django"):
        raise RuntimeError("the outbox needs 'cqueue.django' in INSTALLED_APPS, and `manage.py migrate`")
    return import_module("cqueue.django.outbox")


def run_worker(run: Callable[[], None], client: Client, outbox: str | None, *, until_empty: bool) -> None:
    """Call `run`, the run of a worker, and see to it that the worker gets the tasks that Django still holds.

    outbox: the alias of the database that has an outbox, or None.
    until_empty: whether `run` returns when no job is left. It is then repeated until Django holds no task either.
    """

    def send_held() -> bool:
        tests = [connection for connection in open_transactions() if connection.atomic_blocks[0]._from_testcase]
        has_sent = any([_send_waiting(connection) for connection in tests])  # noqa: C419 - for all of them
        return (outbox is not None and _outbox().move_all(client, outbox)) or has_sent

    if until_empty:
        send_held()
    elif outbox is not None:
        _outbox().start_relay(client, outbox)
    run()
    while until_empty and send_held():
        run()
