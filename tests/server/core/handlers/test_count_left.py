"""What a consumer leaves when it ends."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types.jobs import DependsOn, GroupKeys
from cqueue.server.core.types.results import Left
from tests.server.core.driver import Driver
from tests.server.core.requests import left


def test_each_unfinished_job_is_counted_once(queue: Driver) -> None:
    """A queue may be named twice, or not exist."""
    queue.enqueue("mail", "mail")
    queue.dequeue()
    queue.enqueue("mail", delay_ms=1)
    queue.enqueue("mail", depends_on=DependsOn((1,)))
    queue.enqueue("mail", queue="paused")
    queue.set_queue("paused", paused=True)
    assert left(queue, queues=("default", "paused", "default", "missing")) == Left(1, 1, 1, 1, 1)


@pytest.mark.parametrize("keys", [None, GroupKeys(limit="ann")])
def test_only_the_types_and_tags_of_the_dequeue_are_ready(queue: Driver, keys: GroupKeys | None) -> None:
    """A worker must not wait for jobs that it would never get. It waits for those that a limit holds back."""
    queue.set_queue(max_in_progress=1, key_max_in_progress=1)
    queue.enqueue("mail", "mail", "scan", tags={"gpu": "yes"}, group_keys=keys)
    queue.enqueue("mail", group_keys=keys)
    queue.dequeue()
    searches = [{}, {"types": ("mail",)}, {"tags": {"gpu": "yes"}}, {"tags": {"gpu": "yes"}, "types": ("mail",)}]
    assert [left(queue, **search).ready for search in searches] == [3, 2, 2, 1]
    assert left(queue, types=("other",)).ready == left(queue, tags={"gpu": "no"}).ready == 0


def test_children_that_are_about_to_be_notified_count_as_ready(queue: Driver, limit: Callable[..., None]) -> None:
    """One entry notifies a limited number of children, and a worker must not end before the others are ready."""
    limit(SWEEP_JOBS_MAX=1)
    queue.enqueue("scan")
    queue.enqueue("mail", "mail", queue="a", depends_on=DependsOn((1,)))
    queue.enqueue("mail", queue="b", depends_on=DependsOn((1,)))
    queue.dequeue()
    assert left(queue, queues=("b",)) == Left(0, 0, 0, 1, 0)
    queue.conclude(1)
    assert left(queue, queues=("b",)) == Left(1, 0, 0, 1, 0)
