"""Runs the examples of jobs with steps, and those among their rules, as typed.

The clock is advanced where a reader would wait.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from cqueue.worker.outcomes import RETRY_S_MAX
from cqueue.worker.steps import stored_steps
from tests.docs.examples import DOCS, said, steps_of
from tests.harness.fixtures import StartCommand
from tests.harness.processes import Ports
from tests.support import eventually
from tools.pages import unstated

EXAMPLES = (DOCS / "reference/step-examples.md").read_text(encoding="utf-8").partition("\n## A durable ")[0]
RULES = (DOCS / "reference/steps.md").read_text(encoding="utf-8").partition("\n## In Node.js\n")[0]
DAY_S = 86_400


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue."""
    with testing.queue() as queue:
        yield queue


def test_the_programs_do_what_the_guide_describes(
    q: LocalQueue, start_command: StartCommand, ports: Ports, tmp_path: Path
) -> None:
    """A payment and a repair."""
    examples = iter(steps_of(EXAMPLES + RULES))

    port = ports.reserve()

    def next_one() -> str:
        return said(q, next(examples).typed.replace("8080", str(port)), tmp_path)

    def start(program: str) -> Any:
        return start_command(["env", "-C", str(tmp_path), sys.executable, program], {"CQUEUE_NODE": q.address})

    next_one()
    next_one()
    payments = start("payments.py")
    start("webhook.py")
    next_one()
    eventually(lambda: q.get(1).waiting_for == "transfer")
    q.advance(3 * DAY_S)
    eventually(lambda: len(q.get(1).steps) == 3 and q.get(1).waiting_for == "transfer")
    eventually(lambda: socket.create_connection(("127.0.0.1", port)).close() is None, ignoring=OSError)
    next_one()
    eventually(lambda: q.get(1).result == "paid by transfer")
    assert [payments.log.count(text) for text in ("charging", "(insufficient funds)", "still waiting")] == [1, 1, 1]

    *_, last = q.enqueue_many([{"queue": "old"} for _ in range(2, 18)])
    job = next(job for job in q.dequeue_many(16, queue="old") if job.id == last.id == 17)
    q.progress(job, steps={"ship": 2})
    q.fail(job, retryable=False)
    next_one()
    assert [step.name for step in q.get(17).steps] == ["charge"]

    assert next(examples, None) is None


def test_the_limits_are_documented() -> None:
    """With their values."""
    assert not unstated(
        [
            ("reference/steps.md", stored_steps.STEPS_MAX, stored_steps.NAME_CHARS_MAX),
            ("reference/steps.md#waits", RETRY_S_MAX / DAY_S, "days"),
        ]
    )
