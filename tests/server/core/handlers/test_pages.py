"""The size of pages: one answer must not delay other requests, whatever the items of a list contain."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any

import msgspec
import pytest

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types.operations import NewJob, Rule, ScheduleSettings, SetLimit, SetSchedule
from cqueue.server.core.types.queries import ListFailures, ListJobs, ListLimits, ListQueues, ListSchedules, Query
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import Driver

PAGE_BYTES = 4_000
NAMES = [f"{number:02}{'x' * 100}" for number in range(40)]
TEXT = "x" * 1_000


def given_long_items(queue: Driver) -> None:
    """40 queues with long settings, 40 schedules with long payloads, 40 limits, and 40 jobs with long errors."""
    queue.machine.keep_feed(1_000)
    weights = {f"{number:02}{'k' * 100}": 2 for number in range(5)}
    for name in NAMES:
        queue.set_queue(name, fairness_weights=weights, labels={"of": TEXT[:500]})
        job = NewJob("report", msgspec.json.encode(TEXT))
        queue.perform(SetSchedule(name, ScheduleSettings(Rule(every_ms=60_000), job)))
        queue.perform(SetLimit(name, LimitSettings(1)))
        [job_id] = queue.enqueue(name, max_attempts=1)
        queue.dequeue()
        queue.fail(job_id, error=TEXT)


def pages(queue: Driver, query: Query, items: str) -> Iterator[list[Any]]:
    """The items on each page."""
    while query is not None:
        page: Any = queue.machine.query(query)
        yield getattr(page, items)
        query = page.next and msgspec.structs.replace(query, after=page.next)


@pytest.mark.parametrize(
    ("query", "items"),
    [
        (ListQueues(), "queues"),
        (ListSchedules(), "schedules"),
        (ListLimits(), "limits"),
        (ListFailures(), "failures"),
        (ListJobs(), "jobs"),
        (ListJobs(show="summary"), "jobs"),
    ],
)
def test_a_page_ends_before_it_is_too_long(queue: Driver, limit: Callable[..., None], query: Query, items: str) -> None:
    """The next one continues there, and together they have everything once."""
    given_long_items(queue)
    [everything] = pages(queue, query, items)
    assert len(everything) >= len(NAMES)
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=PAGE_BYTES)
    found = list(pages(queue, query, items))
    assert list(chain(*found)) == everything
    assert all(len(msgspec.msgpack.encode(page)) < 1.3 * PAGE_BYTES for page in found)
    assert 1 < len(found[0]) < len(everything)


def test_an_item_that_is_too_long_has_a_page_of_its_own(queue: Driver, limit: Callable[..., None]) -> None:
    """Otherwise the list would never end."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=1)
    given_long_items(queue)
    assert {len(page) for page in pages(queue, ListQueues(), "queues")} == {1}


def test_changes_with_long_errors_are_read_in_several_parts(queue: Driver, limit: Callable[..., None]) -> None:
    """Without a gap, and each change once."""
    given_long_items(queue)
    feed = queue.machine.state.feed
    assert feed is not None
    wanted = ChangeFilter(statuses=("DEAD",))
    everything, _ = feed.look(wanted, feed.since)
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=PAGE_BYTES)
    after, parts = feed.since, []
    while after != feed.last:
        part, after = feed.look(wanted, after)
        parts.append(part)
    assert list(chain(*parts)) == everything
    assert [len(part) for part in parts] == [4] * (len(NAMES) // 4)
