"""A program that stores orders with their jobs until it is killed: `python -m tests.relay.program URL NUMBER`."""

from __future__ import annotations

import json
import sqlite3
import sys
import time
from contextlib import closing

import psycopg

from cqueue.relay import kind_of

PAUSE_S = 0.01
"""SQLite has no queue for its lock: programs that write without a pause keep others out."""


def store(url: str, program: int) -> None:
    """Store orders, each in a transaction with its job. All have the same order key."""
    with closing(kind_of(url)(url)) as database:
        query = "SELECT COALESCE(MAX(number), 0) FROM orders WHERE program = %s"
        number = database.execute(query, (program,)).fetchone()[0]
        while True:
            number += 1
            options = {"order_key": str(program), "unique_key": f"{program}-{number}"}
            job = json.dumps({"payload": [program, number], **options})
            with database.turn(), database.write():
                database.execute("INSERT INTO orders VALUES (%s, %s)", (program, number))
                database.execute("INSERT INTO cqueue_outbox (job) VALUES (%s)", (job,))
            time.sleep(PAUSE_S)


if __name__ == "__main__":
    while True:
        try:
            store(sys.argv[1], int(sys.argv[2]))
        except sqlite3.OperationalError, psycopg.OperationalError:  # it restarts
            time.sleep(0.1)
