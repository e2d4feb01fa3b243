"""Catches the error of a query, commits, and prints what follows. Arguments: django or sqlalchemy, and a URL."""
# ruff: noqa: BLE001, PLC0415 - each library has its own errors, and only one is imported

import asyncio
import sys
from contextlib import asynccontextmanager, suppress

from banks import bank_for

from cqueue.worker.steps.callers import complete

bank = bank_for(sys.argv[1], sys.argv[2], is_async=False)
bank.migrate()
confirm = bank.app().task(name="confirm")(lambda: None)


@asynccontextmanager
async def begin(outer=None):
    """A transaction, or a savepoint in the transaction `outer`."""
    if sys.argv[1] == "django":
        from django.db import transaction

        with transaction.atomic():
            yield True
    elif bank.has_async_steps:
        from sqlalchemy.ext.asyncio import async_sessionmaker

        async with outer.begin_nested() if outer else async_sessionmaker(bank.engine).begin() as session:
            yield session
    else:
        from sqlalchemy.orm import sessionmaker

        with outer.begin_nested() if outer else sessionmaker(bank.engine).begin() as session:
            yield session


def abort_another_transaction():
    from django.db import transaction

    with transaction.atomic(), suppress(Exception):
        bank.query("SELECT 1/0")


async def main():
    for way in ("aborted", "savepoint", "no-task"):
        try:
            async with begin() as session:
                await bank.book(session, way)
                if way == "savepoint" and sys.argv[1] == "django":
                    from django.db import transaction

                    transaction.on_commit(abort_another_transaction)
                if way != "no-task":
                    confirm.using(on_commit=session).enqueue()
                with suppress(Exception):
                    if way == "savepoint":
                        async with begin(session):
                            await bank.execute(session, "SELECT 1/0")
                    else:
                        await bank.execute(session, "SELECT 1/0")
        except Exception as error:
            print(way, "raised", error)


asyncio.run(main()) if bank.has_async_steps else complete(main())
print(bank.bookings())
