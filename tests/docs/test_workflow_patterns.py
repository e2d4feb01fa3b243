"""Runs the patterns of docs/migrate/temporal.md as they are written."""

import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from types import ModuleType

import pytest

from cqueue import testing
from tests.docs.examples import FENCE
from tests.docs.sections import section_at
from tests.support import eventually


@pytest.fixture
def q():
    with testing.queue(replay=True) as queue:
        yield queue


@pytest.fixture
def page(monkeypatch):
    """The page's program. `printed` has the lines that it prints."""
    program = ModuleType("patterns")
    program.printed = []
    program.print = program.printed.append
    monkeypatch.setitem(sys.modules, "patterns", program)
    blocks = FENCE.findall(section_at("migrate/temporal.md#the-patterns").text)
    exec("\n".join(code for _, code in blocks), vars(program))  # noqa: S102 - the project's own page
    return program


def send_price(q, page, shop):
    [child] = q.children(1, shop).jobs
    q.send("price", 5, job=child)
    q.run_due(page.app)


def test_a_query_shows_the_stage(q, page):
    handle = page.order.enqueue()
    assert page.stage_of(1) == "new"
    q.run_due(page.app)
    assert page.stage_of(1) == "packed"
    handle.send("collected", True)
    q.run_due(page.app)
    assert page.stage_of(1) == "shipped"


@pytest.mark.slow
def test_an_update_returns_its_reply_and_counts_once_across_a_renewal(q, page):
    q.replay = False
    for number in range(99):
        page.cart.using(unique_key="ann").call("ann", 0).send("add", {"id": number, "cents": 1})
    with ThreadPoolExecutor(1) as pool:
        replies = [pool.submit(page.add_to_cart, "ann", request, 5) for request in "aba"]
        eventually(lambda: q.run_due(page.app) or replies[-1].done())
    assert [reply.result() for reply in replies] == [104, 109, 104]


def test_a_timer_ends_at_the_time_of_its_last_message(q, page):
    now = datetime.now(UTC)
    handle = page.reminder.enqueue(now + timedelta(days=1))
    q.run_due(page.app)
    for days in (9, 3):
        handle.send("move", (now + timedelta(days=days)).isoformat())
    q.run_due(page.app)
    for expected in ([], ["it is time"]):
        q.advance(timedelta(days=2))
        q.run_due(page.app)
        assert page.printed == expected


@pytest.mark.slow
def test_the_first_child_wins_and_the_others_are_cancelled(q, page):
    handle = page.fastest.enqueue(["a", "b", "c"])
    q.run_due(page.app)
    send_price(q, page, "b")
    assert handle.result() == "b: 5"
    assert sorted(child.status for child in q.children(1).jobs) == ["CANCELLED", "CANCELLED", "CONCLUDED"]


@pytest.mark.slow
def test_each_child_is_published_as_it_ends(q, page):
    handle = page.compare.enqueue(["a", "b", "c"])
    q.run_due(page.app)
    for shop in "cab":
        send_price(q, page, shop)
        assert page.printed.pop() == f"{shop}: 5"
    assert (handle.status(), page.printed) == ("CONCLUDED", [])


def test_a_mutex_is_held_during_a_sleep(q, page):
    page.migrate.enqueue(1)
    page.migrate.enqueue(2)
    for _ in range(3):
        q.run_due(page.app)
        q.advance(60)
    assert page.printed == ["begin 1", "end 1", "begin 2", "end 2"]


def test_a_pool_admits_three_sleeping_jobs(q, page):
    for build in range(7):
        page.enqueue_flash(build)
    for flashed in (3, 6, 7):
        q.run_due(page.app)
        assert len(page.printed) == flashed
        q.advance(600)


def test_long_work_resumes_after_its_last_part(q, page):
    page.copy_table.enqueue(25_000)
    q.run_due(page.app)
    assert page.printed == [
        "copying 10000 rows from 0",
        "copying 10000 rows from 10000",
        "copying 5000 rows from 20000",
    ]
