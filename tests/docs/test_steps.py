"""Runs the recipes for workflows, and the fragments of the pages on steps, as typed.

The clock is advanced where a reader would wait.
"""

from __future__ import annotations

import asyncio
import socket
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from textwrap import indent
from typing import Any

import pytest

from cqueue import App, Suspended, context, testing
from cqueue.testing import LocalQueue
from cqueue.worker.outcomes import RETRY_S_MAX
from cqueue.worker.steps import stored_steps
from tests.docs.examples import said, steps_of
from tests.docs.sections import code_of, section_at, text_of
from tests.harness.fixtures import StartCommand
from tests.harness.processes import Ports
from tests.support import eventually
from tests.worker.steps.failing import failing
from tests.worker.steps.running import Effects
from tools.pages import unstated

RECIPES = text_of("workflows/recipes.md")
DAY_S = 86_400


@dataclass
class Customer:
    id: int


def block_with(page: str, language: str, words: str) -> str:
    [code] = [code for code in code_of(page, language) if words in code]
    return code


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue."""
    with testing.queue() as queue:
        yield queue


def test_the_programs_do_what_the_guide_describes(
    q: LocalQueue, start_command: StartCommand, ports: Ports, tmp_path: Path
) -> None:
    """A payment, an import that fails, children, and a repair."""
    children = section_at("workflows/child-jobs.md#children-in-a-workers-handler").text
    examples = iter(steps_of(RECIPES + children))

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

    next_one()
    people = [f'{number}@example.org,"Ada\nLovelace"' for number in range(2_500)]
    (tmp_path / "people.csv").write_text("\n".join([*people[:1_500], "no name", *people[1_501:]]))
    start("imports.py")
    next_one()
    eventually(lambda: q.get(2).errors)
    with closing(sqlite3.connect(tmp_path / "people.sqlite")) as database, database:
        assert database.execute("DELETE FROM people").rowcount == 1_000
    (tmp_path / "corrected.csv").write_text("\n\n".join(people), encoding="utf-8-sig")
    (tmp_path / "corrected.csv").rename(tmp_path / "people.csv")  # a retry must not read half of the file
    eventually(lambda: q.get(2).result == 2_500)
    with closing(sqlite3.connect(tmp_path / "people.sqlite")) as database:
        assert database.execute("SELECT name FROM people").fetchall() == [("Ada\nLovelace",)] * 1_500

    next_one()
    start("documents.py")
    assert q.result(q.enqueue("one two|three", queue="documents", type="document")) == 3
    assert q.dequeue(queue="mail").payload == "3 words"

    *_, last = q.enqueue_many([{"queue": "old"} for _ in range(7, 18)])
    job = next(job for job in q.dequeue_many(11, queue="old") if job.id == last.id == 17)
    q.progress(job, steps={"ship": 2})
    q.fail(job, retryable=False)
    for repair in ("cqueue answer 17 charge", "cqueue redrive 17 --from-step ship"):
        said(q, block_with("production/failed-jobs.md", "sh", repair), tmp_path)
    assert [step.name for step in q.get(17).steps] == ["charge"]

    assert next(examples, None) is None


def test_the_limits_are_documented() -> None:
    """With their values."""
    assert not unstated(
        [
            ("workflows/steps.md#details", stored_steps.STEPS_MAX, stored_steps.NAME_CHARS_MAX),
            ("workflows/steps.md#sleep-for-hours-or-days", RETRY_S_MAX / DAY_S, "days"),
        ]
    )


@pytest.mark.parametrize(("failures", "status", "last"), [(1, "CONCLUDED", "ship"), (5, "DEAD", "refund")])
def test_the_saga_of_the_guide_ships_or_refunds(q, failures, status, last):
    saga = block_with("workflows/failing-steps.md", "py", '"refund"')
    effects, app = Effects(), App()
    steps = {name: partial(effects.add, name) for name in ("charge", "refund")}
    steps["ship"] = partial(failing, effects, "ship", *[OSError()] * failures)

    @app.task
    def order():
        exec(saga, {"context": context, **steps})  # noqa: S102 - the manual's code

    handle = order.enqueue()
    q.run_due(app, retries=True)
    assert (handle.status(), effects[-1], effects.count("ship")) == (status, last, min(failures + 1, 5))


@pytest.mark.parametrize(("loop", "reminded"), [("# Wrong", [1, 3]), ("# Right", [1, 2, 3])])
def test_only_the_right_loop_reminds_every_customer(q, loop, reminded):
    """Each customer pays after the reminder, and the task is replayed after each step."""
    q.replay, effects, app = True, [], App()

    def unpaid_customers() -> list[Customer]:
        return [Customer(number) for number in (1, 2, 3) if number not in effects]

    names = {"context": context, "unpaid_customers": unpaid_customers, "remind": lambda each: effects.append(each.id)}

    @app.task
    def remind_all():
        exec(block_with("workflows/steps.md", "py", loop), names)  # noqa: S102 - the manual's code

    remind_all.enqueue()
    q.run_due(app)
    assert effects == reminded


@pytest.mark.parametrize(
    ("failures", "status", "cancelled"), [(1, "CONCLUDED", []), (5, "DEAD", ["hotel"])], ids=["outage", "for good"]
)
def test_parallel_steps_are_undone_only_if_one_fails_for_good(q, failures, status, cancelled):
    undone, app, errors = [], App(), [OSError()] * failures

    def book(what):
        if what == "car" and errors:
            raise errors.pop()

    names = {"asyncio": asyncio, "context": context, "Suspended": Suspended, "book": book, "cancel": undone.append}
    body = indent(block_with("workflows/parallel-steps.md", "py", "return_exceptions"), "    ")
    exec(f"async def trip():\n{body}", names)  # noqa: S102 - the manual's code
    handle = app.task(names["trip"]).enqueue()
    q.run_due(app, retries=True)
    assert (handle.status(), undone) == (status, cancelled)
