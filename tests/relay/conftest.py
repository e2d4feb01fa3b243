"""The databases, and fixtures that start real processes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.relay.databases import File, Outbox, Server


@pytest.fixture(scope="session")
def server() -> Iterator[Server]:
    """One server for all tests of a process."""
    with closing(Server()) as started:
        yield started


@pytest.fixture
def postgresql(server: Server) -> Server:
    """The server with an empty outbox, and without the tables of other tests."""
    with server.transaction() as connection:
        connection.execute(
            "DROP TABLE IF EXISTS orders; TRUNCATE cqueue_outbox; UPDATE cqueue_outbox_position SET marker = 0"
        )
    return server


@pytest.fixture(params=["sqlite", "postgresql"])
def outbox(request: pytest.FixtureRequest, tmp_path: Path) -> Outbox:
    """Each of the databases."""
    if request.param == "sqlite":
        return File(tmp_path)
    found: Outbox = request.getfixturevalue("postgresql")
    return found
