"""Runs the guide to jobs of several steps as typed. The clock is advanced where a reader would wait."""

from __future__ import annotations

import socket
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from cqueue.worker import stored_steps
from cqueue.worker.outcomes import RETRY_S_MAX
from tests.docs.examples import DOCS, said, steps_of
from tests.docs.pages import unstated
from tests.harness.fixtures import StartCommand
from tests.harness.processes import Ports
from tests.support import eventually

PAGE = (DOCS / "reference/steps.md").read_text(encoding="utf-8")
DAY_S = 86_400


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue."""
    with testing.queue() as queue:
        yield queue


@pytest.mark.cluster
def test_the_programs_do_what_the_guide_describes(  # noqa: PLR0915 - one reader follows the page
    q: LocalQueue, start_command: StartCommand, ports: Ports, tmp_path: Path
) -> None:
    """An order, a payment, an import that fails, an agent, retries, children, a repair, types, and a test."""
    examples = iter(steps_of(PAGE))

    port = ports.reserve()

    def next_one() -> str:
        return said(q, next(examples).typed.replace("8080", str(port)), tmp_path)

    def start(program: str) -> Any:
        return start_command(["env", "-C", str(tmp_path), sys.executable, program], {"CQUEUE_NODE": q.address})

    next_one()
    start("orders.py")
    next_one()
    eventually(lambda: q.get(1).waiting_for == "cooling-off")
    q.advance(3 * DAY_S)
    eventually(lambda: q.get(1).result == "shipped, R-4444")

    next_one()
    next_one()
    payments = start("payments.py")
    start("webhook.py")
    next_one()
    eventually(lambda: q.get(2).waiting_for == "transfer")
    q.advance(3 * DAY_S)
    eventually(lambda: len(q.get(2).steps) == 3 and q.get(2).waiting_for == "transfer")
    eventually(lambda: socket.create_connection(("127.0.0.1", port)).close() is None, ignoring=OSError)
    next_one()
    eventually(lambda: q.get(2).result == "paid by transfer")
    assert [payments.log.count(text) for text in ("charging", "(insufficient funds)", "still waiting")] == [1, 1, 1]

    next_one()
    people = [f"{number}@example.org,Ada" for number in range(2_500)]
    (tmp_path / "people.csv").write_text("\n".join([*people[:1_500], "no name", *people[1_501:]]))
    start("imports.py")
    next_one()
    eventually(lambda: q.get(3).errors)
    with closing(sqlite3.connect(tmp_path / "people.sqlite")) as database, database:
        assert database.execute("DELETE FROM people").rowcount == 1_000
    (tmp_path / "corrected.csv").write_text("\n".join(people))
    (tmp_path / "corrected.csv").rename(tmp_path / "people.csv")  # a retry must not read half of the file
    eventually(lambda: q.get(3).result == 2_500)
    with closing(sqlite3.connect(tmp_path / "people.sqlite")) as database:
        assert database.execute("SELECT count(*) FROM people").fetchone() == (1_500,), "a step ran again"

    next_one()
    start("agent.py")
    next_one()
    eventually(lambda: q.get(4).waiting_for == "answer 0")
    assert "Which files may I delete?" in next_one()
    eventually(lambda: q.get(4).result == "deleted old logs")

    next_one()

    next_one()
    start("documents.py")
    assert q.result(q.enqueue("one two|three", queue="documents", type="document")) == 3
    assert q.dequeue(queue="mail").payload == "3 words"

    *_, last = q.enqueue_many([{"queue": "old"} for _ in range(9, 18)])
    job = next(job for job in q.dequeue_many(9, queue="old") if job.id == last.id == 17)
    q.progress(job, steps={"ship": 2})
    q.fail(job, retryable=False)
    next_one()
    assert [step.name for step in q.get(17).steps] == ["charge"]

    next_one()
    next_one()
    assert next(examples, None) is None


def test_the_limits_are_documented() -> None:
    """With their values."""
    assert not unstated(
        [
            ("reference/steps.md#rules", stored_steps.STEPS_MAX, stored_steps.NAME_CHARS_MAX),
            ("reference/steps.md#waits", RETRY_S_MAX / DAY_S, "days"),
        ]
    )
