"""The task of `benchmarks.production.transactions`, which a worker imports. BENCHMARK_DATABASE has the engine's URL."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from sqlalchemy import create_engine, text

from cqueue import App, context

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

JOBS: Final = 32
_INSERT: Final = text("INSERT INTO bookings VALUES (:number)")

engine = create_engine(os.environ["BENCHMARK_DATABASE"], pool_size=JOBS)
app = App(engine=engine)


def book(session: Session, number: int, result: str) -> str:
    """Insert one row, and return the result."""
    session.execute(_INSERT, {"number": number})
    return result


def result_of(size: int) -> str:
    """A text of this many bytes, which a database cannot compress much."""
    return os.urandom(size // 2).hex()


@app.task
def with_transactions(steps: int, size: int) -> None:
    """Run so many transaction steps, whose results have this many bytes."""
    result = result_of(size)
    for number in range(steps):
        context().transaction(f"book {number}", book, number, result)
