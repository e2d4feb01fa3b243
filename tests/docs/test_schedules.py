"""Runs the examples of the page on periodic tasks. The clock is advanced where a reader would wait."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from tests.docs.examples import said
from tests.docs.sections import section_at

PAGE = "tasks/periodic-tasks.md"
COMMANDS = section_at(f"{PAGE}#manage-schedules-from-the-command-line").text
DAY_S = 86_400


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue."""
    with testing.queue() as queue:
        yield queue


@pytest.mark.usefixtures("subprocesses")
def test_the_commands_do_what_the_tutorial_describes(q: LocalQueue, tmp_path: Path) -> None:
    """They run a nightly job, a poll that skips a slot, and an hourly job with missed slots."""
    blocks = iter(re.findall(r"^```sh\n(.*?)^```", COMMANDS, re.MULTILINE | re.DOTALL))

    def next_one() -> str:
        return said(q, next(blocks), tmp_path)

    assert next_one().count("\nnext\t") == 10
    assert "when\t0 4 * * * Europe/Berlin" in next_one()
    assert json.loads(next_one())["every_seconds"] == 30
    q.advance(DAY_S)
    taken = json.loads(next_one())
    assert (taken["payload"], taken["tags"]) == ({"of": "yesterday"}, {"schedule": "nightly"})
    assert taken["slot_at"][13:] == ":00:00.000Z"
    assert next_one().startswith(f"{taken['id']}\t")
    assert "skipped (overlap)\t" in next_one()
    assert "missed\tall, up to 24\n" in next_one()
    by_hand, *listed = next_one().partition("hourly\t0 * * * * UTC")
    assert "paused\tyes" in by_hand
    assert all(listed)
    next_one()
    assert {schedule.name for schedule in q.iter_schedules()} == {"nightly", "poll"}
    assert next(blocks, None) is None


def test_the_python_example_of_the_tutorial_runs(q: LocalQueue) -> None:
    """With the address of a test queue."""
    section = section_at(f"{PAGE}#create-schedules-at-run-time").text
    (example,) = re.findall(r"^```python\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    exec(compile(example.replace("localhost:3000", q.address), PAGE, "exec"), {})  # noqa: S102 - our own page
    assert q.get_schedule("weekly").last is not None
