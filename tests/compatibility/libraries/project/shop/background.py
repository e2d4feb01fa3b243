"""Typed tasks in the project."""

import os

from django.db import connection, transaction

from cqueue import App, Cancelled, context

app = App(os.environ["CQUEUE_NODES"], queue="typed", django="shop.settings", on_commit=True, use_in_tests=True)
with_outbox = App(os.environ["CQUEUE_NODES"], queue="typed-outbox", django=True, outbox=True, use_in_tests=True)


def orders():
    """The manager of the orders, whose model can be imported only after Django was set up."""
    from shop.models import Order  # noqa: PLC0415

    return Order.objects


@app.task(final=Exception)
def count() -> int:
    """Count the orders."""
    return orders().count()


@app.task(final=Exception)
async def count_async() -> int:
    """Count the orders in a coroutine."""
    return await orders().acount()


@app.task(batch=5, final=Exception)
def count_for_all(items: list[int]) -> list[int]:
    """Count the orders in a batch."""
    return [orders().count()] * len(items)


@app.task(final=Exception)
def order_and_count(number: int) -> None:
    """Enqueue a task in a transaction."""
    with transaction.atomic():
        orders().create(number=number)
        count.using(tags={"after": str(number)}).enqueue()


@app.task(final=Exception)
def sleep_in_transaction() -> None:
    """Do what a task must not do."""
    with transaction.atomic():
        context().sleep("pause", 1)


@app.task(final=Exception)
def backend_pid() -> int:
    """Tell which connection to PostgreSQL this task uses."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


@app.task(final=Exception, timeout_s=3, interrupt=True)
def slow_query() -> None:
    """Exceed the time limit in a query of PostgreSQL, and then use the database again."""
    try:
        connection.cursor().execute("SELECT pg_sleep(600)")
    except Cancelled:
        connection.cursor().execute("CREATE TABLE cleaned_up ()")


@app.task(final=Exception)
def order_twice(number: int) -> None:
    """Fail in a query, as the number of an order is unique."""
    for _ in range(2):
        orders().create(number=number)


@with_outbox.task
def take(number: int) -> None:
    """Store an order."""
    orders().create(number=number)
