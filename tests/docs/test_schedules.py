"""Runs the examples in the rules of schedules. The clock is advanced where a reader would wait."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from tests.docs.examples import said
from tools.pages import DOCS

PAGE = (DOCS / "reference/schedules.md").read_text(encoding="utf-8")
DAY_S = 86_400


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue."""
    with testing.queue() as queue:
        yield queue


@pytest.mark.usefixtures("subprocesses")
def test_the_commands_do_what_the_tutorial_describes(q: LocalQueue, tmp_path: Path) -> None:
    """They run a nightly job, and an hourly job with missed slots."""
    blocks = iter(re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))

    def next_one() -> str:
        return said(q, next(blocks), tmp_path)

    assert next_one().count("\nnext\t") == 10
    q.advance(DAY_S)
    taken = q.dequeue(queue="reports")
    assert (taken.payload, taken.tags) == ({"of": "yesterday"}, {"schedule": "nightly"})
    assert next_one().startswith(f"{taken.id}\t")
    assert "missed\tall, up to 24\n" in next_one()
    by_hand, *listed = next_one().partition("hourly\t0 * * * * UTC")
    assert "paused\tyes" in by_hand
    assert all(listed)
    assert {schedule.name for schedule in q.iter_schedules()} == {"nightly"}
    assert next(blocks, None) is None
