"""Every row that a database accepts is moved, or gets an error and stops no other."""

from __future__ import annotations

import json
import re
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from cqueue import relay, testing
from tests.relay.databases import File, Outbox, Server

pytestmark = [pytest.mark.relay, pytest.mark.gate("nodes")]

ACCENT: Final = {"EUC_JP": "\u3042", "LATIN1": "\u00e9"}
"""A character that the encoding has."""
VALUES: Final = (
    "null",
    "true",
    "0",
    "-0",
    "1.50",
    "1E+2",
    "1e400",
    "1e-400",
    "1" * 400,
    "[]",
    "{}",
    "[[[[1]]]]",
    '""',
    r'"\u0000"',
    r'"\ud83d\ude00"',
    r'"\u20ac"',
    r'"\/\b\f\n\r\t\"\\"',
    '"' + "x" * 100_000 + '"',
    '{"a": 1, "a": 2}',
    '{"": " "}',
    r'{"\u0000": 1}',
    " [ 1 ,\n\t2 ] ",
)
"""Payloads."""
BAD: Final = (
    "null",
    "5",
    '"x"',
    "[]",
    '{"type": {}}',
    r'{"\u20ac": 1}',
    r'{"\ud800": 1}',
    r'{"payload": "\ud800"}',
    r'{"type": "\u0000"}',
    r'{"tags": {"a\u20ac\u0000": 1}}',
    r'{"queue": "/\u20ac"}',
    '{"max_attempts": 1e400}',
    '{"depends_on": [1e400]}',
)
"""Valid JSON, but no jobs."""


@pytest.mark.parametrize("encoding", ["UTF8", "SQL_ASCII", "LATIN1", "EUC_JP", "UTF-8", "UTF-16le"])
def test_every_json_value_is_moved(encoding: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """In each encoding of PostgreSQL and SQLite."""
    if encoding.startswith("UTF-"):
        outbox: Outbox = File(tmp_path, encoding)
    else:
        server: Server = request.getfixturevalue("server")
        outbox = server.create(encoding)
    payloads = [*VALUES, f'"{ACCENT.get(encoding, "é€😀")}"']
    outbox.add(*BAD, *(f'{{"payload":{payload}}}' for payload in payloads))
    assert moved(outbox) == [json.loads(payload) for payload in payloads]
    errors = [error for _, error in sorted(outbox.rows("id, error"))]
    assert len(errors) == len(BAD)
    assert all(errors)


def test_text_in_an_unknown_encoding_is_set_aside(server: Server, tmp_path: Path) -> None:
    """PostgreSQL with SQL_ASCII or WIN1252, and SQLite, take any bytes."""
    for outbox, latin1 in (
        (server.create("SQL_ASCII"), r"E'{\"payload\":\"\351\"}'"),
        (server.create("WIN1252"), r"E'{\"payload\":\"\351 \201\"}'"),
        (File(tmp_path), "CAST(x'e9' AS TEXT)"),
    ):
        with outbox.transaction() as connection:
            connection.execute(f"INSERT INTO cqueue_outbox (job) VALUES ({latin1})")  # noqa: S608 - of a test
        outbox.add({"payload": 1})
        assert moved(outbox) == [1]
        ((error,),) = outbox.rows("error")
        assert re.match("not UTF-8: .* can't decode byte 0xe9", error if isinstance(error, str) else error.decode())


def test_large_rows_are_read_once_to_send_them(tmp_path: Path) -> None:
    """Or twice, if a row did not fit into a request. With SQLite, each row is also compared before it is deleted."""
    outbox, read = File(tmp_path), []
    outbox.add(*({"payload": "x" * 600_000} for _ in range(20)))
    with closing(relay.SQLite(outbox.url)) as database, testing.queue() as queue:
        database._connection.text_factory = lambda text: read.append(len(text)) or text
        move = relay.Mover(database, queue).move
        while move():
            pass
        assert len(list(queue.iter_jobs(queue="default"))) == 20
    assert sum(length > 600_000 for length in read) <= 45 + 20


def moved(outbox: Outbox) -> list[object]:
    """Move all rows; returns the payloads."""
    with closing(relay.kind_of(outbox.url)(outbox.url)) as database, testing.queue() as queue:
        move = relay.Mover(database, queue).move
        while move():
            pass
        return [json.loads(job.payload_json) for job in queue.iter_jobs(queue="default", limit=1_000)]
