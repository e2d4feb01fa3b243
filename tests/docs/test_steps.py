"""Runs the guide to jobs of several steps as typed. The clock is advanced where a reader would wait."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from cqueue.worker import steps
from cqueue.worker.outcomes import RETRY_S_MAX
from tests.cluster.fixtures import StartCommand
from tests.docs.examples import DOCS, said, steps_of
from tests.support import eventually

PAGE = (DOCS / "steps.md").read_text(encoding="utf-8")
DAY_S = 86_400


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue."""
    with testing.queue() as queue:
        yield queue


@pytest.mark.cluster
def test_the_programs_do_what_the_guide_describes(q: LocalQueue, start_command: StartCommand, tmp_path: Path) -> None:
    """An order, an import that fails in the middle, an agent, types, a redrive from a step, and a test."""
    examples = iter(steps_of(PAGE))

    def next_one() -> str:
        return said(q, next(examples).typed, tmp_path)

    def start(program: str) -> None:
        start_command(["env", "-C", str(tmp_path), sys.executable, program], {"CQUEUE_NODE": q.address})

    next_one()
    start("orders.py")
    next_one()
    eventually(lambda: q.get(1).waiting_for == "cooling-off")
    q.advance(3 * DAY_S)
    eventually(lambda: q.get(1).result == "shipped, R-4444")

    next_one()
    people = [f"{number}@example.org,Ada" for number in range(2_500)]
    (tmp_path / "people.csv").write_text("\n".join([*people[:1_500], "no name", *people[1_501:]]))
    start("imports.py")
    next_one()
    eventually(lambda: q.get(2).errors)
    with closing(sqlite3.connect(tmp_path / "people.sqlite")) as database, database:
        assert database.execute("DELETE FROM people").rowcount == 1_000
    (tmp_path / "corrected.csv").write_text("\n".join(people))
    (tmp_path / "corrected.csv").rename(tmp_path / "people.csv")  # a retry must not read half of the file
    eventually(lambda: q.get(2).result == 2_500)
    with closing(sqlite3.connect(tmp_path / "people.sqlite")) as database:
        assert database.execute("SELECT count(*) FROM people").fetchone() == (1_500,), "a step ran again"

    next_one()
    start("agent.py")
    next_one()
    eventually(lambda: q.get(3).waiting_for == "answer 0")
    assert "Which files may I delete?" in next_one()
    eventually(lambda: q.get(3).result == "deleted old logs")

    next_one()

    *_, last = q.enqueue_many([{"queue": "old"} for _ in range(4, 18)])
    job = next(job for job in q.dequeue_many(14, queue="old") if job.id == last.id == 17)
    q.progress(job, steps={"charge": 1, "ship": 2})
    q.fail(job, retryable=False)
    next_one()
    assert [step.name for step in q.get(17).steps] == ["charge"]

    next_one()
    assert next(examples, None) is None


def test_the_limits_are_documented() -> None:
    """With their values."""
    text = " ".join(PAGE.split())
    assert f"up to {steps.STEPS_MAX:,} steps, with names of up to {steps.NAME_CHARS_MAX} characters" in text
    assert f"up to {RETRY_S_MAX // DAY_S} days" in text
