"""The relay: moves the rows of an outbox table to the queue as jobs.

    mover       sends the rows, and decides which rows have arrived
    database    what the mover needs from a database; `postgresql`, `sqlite`, `sqlalchemy` and Django's app provide it
    in_worker   runs the relay inside a worker
    metrics     counts the rows for Prometheus

docs/frameworks/transactions.md is the guide.
"""

from typing import Final

from cqueue.errors import Unusable
from cqueue.relay.mover import QUEUE_DEFAULT, Mover
from cqueue.relay.postgresql import PostgreSQL
from cqueue.relay.sqlite import SQLite

__all__ = ["QUEUE_DEFAULT", "Mover", "PostgreSQL", "SQLite", "kind_of"]

SCHEMES: Final = ("postgresql://", "postgres://", "sqlite://")


def kind_of(url: str) -> type[SQLite | PostgreSQL]:
    """Return the database class for a URL. Raises `Unusable` if the URL's scheme is not supported."""
    if not url.startswith(SCHEMES):
        raise Unusable(f"the database URL must start with {', '.join(SCHEMES)}", exit_code=2)
    return SQLite if url.startswith("sqlite:") else PostgreSQL
