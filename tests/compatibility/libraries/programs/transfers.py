"""A bank. As a script, it is a web process that accepts the transfers FIRST, FIRST + 2, … up to LAST.

BANK_LIBRARY is django or sqlalchemy. With BANK_STEPS=plain, each step begins and commits a transaction by itself. The
process that commits the debit of the transfer BANK_FATAL dies just after that commit, once.
"""
# ruff: noqa: BLE001, S608 - tasks as users write them, and SQL of numbers

import os
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from banks import bank_for

from cqueue import Dead, context

ACCOUNTS = 50
IS_DJANGO = os.environ["BANK_LIBRARY"] == "django"
bank = bank_for(os.environ["BANK_LIBRARY"], "postgresql+psycopg:///bank", is_async=False)
app = bank.app(outbox=True)
task = app.task(max_attempts=100, backoff={"kind": "fixed", "seconds": 0.2})

if IS_DJANGO:
    from django.db import Error, connection, transaction

    @contextmanager
    def begin():
        connection.close_if_unusable_or_obsolete()
        with transaction.atomic():
            yield True

    def execute(_session, sql):
        return bank.query(sql)

    def after_commit(_session, function):
        transaction.on_commit(function)

else:
    from sqlalchemy import event, text
    from sqlalchemy.exc import DBAPIError as Error
    from sqlalchemy.orm import sessionmaker

    begin = sessionmaker(bank.engine).begin

    def execute(session, sql):
        result = session.execute(text(sql))
        return result.all() if result.returns_rows else None

    def after_commit(session, function):
        event.listen(session, "after_commit", lambda _session: function())


def step(name, *arguments):
    def plain():
        with begin() as session:
            return book(session, name, *arguments)

    if os.environ["BANK_STEPS"] == "plain":
        return context().step(name, plain)
    return context().transaction(name, bank.adapted(book), name, *arguments)


def die_once():
    with suppress(FileExistsError):
        Path(os.environ["BANK_FOLDER"], "died").touch(exist_ok=False)
        os._exit(9)


def book(session, kind: str, number: int, account: int, amount: int) -> int:
    execute(session, f"INSERT INTO entries VALUES ({number}, '{kind}')")
    execute(session, f"UPDATE accounts SET balance = balance + {amount} WHERE id = {account}")
    if kind == "credit" and number % 10 == 0:
        notify.using(on_commit=session).enqueue(number)
    if kind == "credit" and number % 50 == 0:
        raise Dead("the account is closed")
    if (kind, str(number)) == ("debit", os.environ.get("BANK_FATAL")):
        after_commit(session, die_once)
    return amount


@task
def transfer(number: int) -> None:
    source, target = number % ACCOUNTS, number * 7 % ACCOUNTS
    taken = step("debit", number, source, -number)
    try:
        step("credit", number, target, -taken)
    except Exception:
        step("refund", number, source, -taken)


@task
def notify(number: int) -> None:
    step("notice", number, 0, 0)


def accept(first, last, pause_s):
    """Commit each transfer with its task. Before some of them, one with a negative number is rolled back."""
    with begin() as session:
        ((newest,),) = execute(session, f"SELECT max(id) FROM transfers WHERE mod(id, 2) = mod({first}, 2)")
    for number in range(first if newest is None else newest + 2, last + 1, 2):
        for each in (-number, number) if number % 7 == 0 else (number,):
            with suppress(KeyError), begin() as session:
                execute(session, f"INSERT INTO transfers VALUES ({each})")
                transfer.using(on_commit=session).enqueue(each)
                if each < 0:
                    raise KeyError
        time.sleep(pause_s)


if __name__ == "__main__" and sys.argv[1] == "migrate":
    bank.migrate()
    bank.query("CREATE TABLE transfers (id INT PRIMARY KEY)")
    bank.query("CREATE TABLE entries (transfer INT, kind TEXT)")
    bank.query(f"CREATE TABLE accounts AS SELECT id, 0 AS balance FROM generate_series(0, {ACCOUNTS - 1}) AS id")
elif __name__ == "__main__":
    while True:
        with suppress(Error):
            accept(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]))
            break
