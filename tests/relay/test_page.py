"""Runs the SQL example of docs/frameworks/transactions.md with PostgreSQL."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from cqueue import testing
from cqueue.relay import Mover, PostgreSQL
from tests.docs.examples import FENCE
from tests.relay.databases import Server

PAGE = Path(__file__).parents[2] / "docs" / "frameworks/transactions.md"

pytestmark = pytest.mark.relay


def test_the_example_stores_an_order_with_its_job(postgresql: Server) -> None:
    """Not without it: an order that exists is refused with its job."""
    parts = FENCE.split(PAGE.read_text(encoding="utf-8").partition("\n## Write to the outbox with SQL\n")[2])
    (code,) = [code for kind, code in zip(parts[1::3], parts[2::3], strict=True) if kind == "python"]
    with postgresql.transaction() as connection:
        connection.execute("CREATE TABLE orders (number BIGINT PRIMARY KEY)")
    names: dict[str, Any] = {"__name__": "example"}
    exec(compile(code, PAGE, "exec", dont_inherit=True), names)  # noqa: S102 - the page is our own
    with postgresql.connect() as connection:
        names["place_order"](connection, 0)
        with pytest.raises(psycopg.Error, match="duplicate key"):
            names["place_order"](connection, 0)
    with testing.queue() as queue, closing(PostgreSQL(postgresql.url)) as database:
        mover = Mover(database, queue)
        while mover.move():
            pass
        found = [(job.type, job.payload) for job in queue.iter_jobs(queue="default")]
    assert found == [("confirm", {"number": 0})]
