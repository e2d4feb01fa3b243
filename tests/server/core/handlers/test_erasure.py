"""An erasure deletes jobs with all that derives from them, and leaves nothing that hangs or starts because of it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL, V0_8, V0_9, V1_0, V1_3, level_of
from cqueue.server.core.types.jobs import Attribute, DependsOn, GroupKeys, Options, Unique
from cqueue.server.core.types.queries import GetChildren, ListFailures, TraceJobs
from cqueue.server.core.types.results import Traced
from cqueue.server.core.types.settings import LimitSettings
from cqueue.server.core.types.tag_hashes import hashes_of
from tests.compatibility.replicated_texts import REMOVED
from tests.server.core.driver import Driver
from tests.server.core.families import DAY_MS, gather, kill, take

ADDRESS = "ada@example.org"
BUYER, SELLER = {"customer": "buyer"}, {"customer": "seller"}


def erase(queue: Driver, *ids: int, **tags: str) -> None:
    """Erase jobs, and apply ticks until the erasure has ended."""
    queue.perform(ops.Erase(list(ids), hashes_of(tags)))
    while queue.machine.state.is_behind:
        queue.pass_time(0)


def add_next(queue: Driver, creator: str, kind: str, **options: Any) -> None:
    """Conclude the next job of the type `creator` with a next job."""
    lease, new = take(queue, creator), ops.NewJob(kind, b"null", options=Options(**options))
    queue.settle(ops.Spawn([ops.Spawning(*lease, [new], conclusion=ops.Conclusion(*lease))]))


def stored(queue: Driver) -> list[int]:
    return [job.id for job in queue.machine.state.jobs]


def has_secret(queue: Driver) -> bool:
    return ADDRESS.encode() in queue.machine.snapshot()


def errors_shown(queue: Driver) -> tuple[list[str], list[str]]:
    """The errors in the groups of failures, and in the change feed."""
    feed = queue.machine.state.feed
    changes, _ = feed.look(ChangeFilter(), feed.since)
    groups = queue.machine.query(ListFailures()).failures
    return sorted(group.error for group in groups), [change.error for change in changes if change.error]


def test_an_erasure_needs_feature_level_9() -> None:
    assert level_of(ops.Erase([1])) == V0_9


def test_descendants_next_jobs_and_clean_ups_are_erased_and_other_jobs_stay(shop: Driver) -> None:
    shop.enqueue("order", "other")
    gather(shop, "order", "ship", "pay", on_failure="undo", attributes={"to": Attribute("String", ADDRESS)})
    gather(shop, "ship", "pack")
    add_next(shop, "pack", "mail")
    kill(shop, "pay")
    shop.redrive(4)  # the first clean-up stays, as a cancelled job
    kill(shop, "pay")
    assert sorted(shop.machine.query(TraceJobs([1])).ids) == [1, 3, 4, 5, 6, 7, 8]
    erase(shop, 1)
    assert (stored(shop), has_secret(shop)) == ([2], False)


def test_the_id_of_a_purged_job_leads_to_what_it_has_left(shop: Driver) -> None:
    shop.enqueue("order")
    add_next(shop, "order", "mail")
    shop.purge(1)
    shop.restart()
    assert shop.machine.query(TraceJobs([1, 1])).ids == [2]
    erase(shop, 1)
    assert stored(shop) == []


def test_a_next_job_of_level_8_is_not_found() -> None:
    queue = Driver(V0_8)
    queue.enqueue("order")
    add_next(queue, "order", "mail")
    queue.level = V0_9
    erase(queue, 1)
    assert stored(queue) == [2]


@pytest.mark.parametrize("debounce_ms", [None, 0])
@pytest.mark.parametrize("is_producer", [False, True])
def test_a_next_job_that_others_ask_for_stays(shop: Driver, debounce_ms: int | None, *, is_producer: bool) -> None:
    shop.enqueue("first", "second")
    options = {"unique": Unique("k", "queued"), "debounce_ms": debounce_ms}
    add_next(shop, "first", "index", **options)
    shop.enqueue("index", **options) if is_producer else add_next(shop, "second", "index", **options)
    erase(shop, 1, 2)
    assert stored(shop) == [3]


def test_a_family_that_grows_during_its_erasure_starts_no_clean_up_and_does_not_escape(
    shop: Driver, limit: Callable[..., None]
) -> None:
    limit(DUE_JOBS_MAX=1)
    shop.enqueue("order")
    lease, undone = take(shop, "order"), Options(on_failure="undo", depends_on=DependsOn((0,)))
    news = [
        ops.NewJob("ship", b"0"),
        ops.NewJob("pay", b"0"),
        ops.NewJob("pay", b"0"),
        ops.NewJob("x", b"0", options=undone),
    ]
    shop.settle(ops.Spawn([ops.Spawning(*lease, news, "parts", held=ops.Held(*lease, DAY_MS, "parts"))]))
    _, running = shop.dequeue(2, types=("pay",))
    shop.perform(ops.Erase([1]))
    shop.restart()
    late = ops.Spawning(running.id, running.lease_token, [ops.NewJob("mail", b"0")] * 2)
    assert shop.settle(ops.Spawn([late])) == "IN_PROGRESS"
    erase(shop)
    assert (stored(shop), shop.machine.state.next_id) == ([], 8)


def test_jobs_that_waited_for_an_erased_job_go_on(shop: Driver) -> None:
    shop.enqueue("order")
    gather(shop, "order", "ship")
    shop.enqueue("a", "b", order_key="k")
    shop.enqueue("dependent", depends_on=DependsOn((3,)))
    take(shop, "a")
    traced = Traced([3, 2], running=[3], parents=[1], dependents=[5], gathers=[(1, "parts")])
    assert shop.machine.query(TraceJobs([2, 3])) == traced
    erase(shop, 2, 3)
    assert shop.statuses(1, 4, 5) == ["QUEUED", "QUEUED", "CANCELLED"]


def test_a_dead_letter_leaves_no_key_in_the_queue_in_which_it_failed(shop: Driver) -> None:
    shop.set_queue(dead_letter_queue="dead", key_rate_milli=1)
    shop.enqueue(
        "a", unique=Unique(ADDRESS, "window", DAY_MS), group_keys=GroupKeys(ADDRESS, ADDRESS), order_key=ADDRESS
    )
    kill(shop, "a")
    erase(shop, 1)
    assert not has_secret(shop)


@pytest.mark.parametrize("waited_ms", [0, 1_000, 60_000])
def test_a_limit_key_is_forgotten_with_its_last_job_also_by_waiting_consumers(shop: Driver, waited_ms: int) -> None:
    shop.set_queue(key_rate_milli=1_000, key_rate_burst=1)
    shop.enqueue("a", "a", "a", "a", group_keys=GroupKeys(limit=ADDRESS))
    take(shop, "a")
    erase(shop, 1)
    assert shop.dequeue() == shop.dequeue(types=("a",)) == []
    shop.pass_time(1_000)
    assert len(shop.dequeue()) == 1  # now the other consumer waits in the line of the key
    shop.pass_time(waited_ms)
    erase(shop, 2, 3, 4)
    assert not has_secret(shop)


def test_a_late_report_on_an_interrupted_job_is_refused_and_erased(shop: Driver, limit: Callable[..., None]) -> None:
    limit(ERASED_IDS_MAX=1)
    shop.enqueue("a", "b")
    forgotten, lease = take(shop, "a"), take(shop, "b")
    erase(shop, 1, 2)
    shop.restart()
    state = shop.machine.state
    before = state.erased_index
    assert (shop.extend(*lease), shop.conclude(*forgotten), state.erased_index) == ("gone", "gone", before)
    assert shop.settle(ops.Spawn([ops.Spawning(*lease, [ops.NewJob("mail", b"0")])])) == "gone"
    assert (stored(shop), state.erased_index) == ([], state.index)


def test_a_late_answer_for_a_job_that_was_not_leased_is_erased(shop: Driver) -> None:
    shop.enqueue("a")
    erase(shop, 1)
    assert shop.settle(ops.AnswerStep([1], "paid", b"1")) == "gone"
    assert shop.machine.state.erased_index == shop.machine.state.index


@pytest.mark.parametrize(("level", "is_removed"), [(V0_8, False), (V0_9, True)])
def test_a_purge_removes_the_errors_of_its_job(level: int, *, is_removed: bool) -> None:
    queue = Driver(level)
    queue.machine.keep_feed(100)
    for kind, error in (("a", ADDRESS), ("b", "full")):
        queue.enqueue(kind)
        queue.fail(*take(queue, kind), error, retryable=False)
    queue.purge(1)
    assert errors_shown(queue) == (([REMOVED, "full"], ["full"]) if is_removed else ([ADDRESS, "full"],) * 2)


def test_an_erasure_removes_the_errors_of_jobs_that_retention_has_deleted(queue: Driver) -> None:
    queue.machine.keep_feed(100)
    queue.set_queue(retention_jobs=0)
    queue.enqueue("a")
    queue.fail(*take(queue, "a"), ADDRESS, retryable=False)
    erase(queue)
    assert errors_shown(queue) == ([REMOVED], [])


def test_an_erasure_works_before_the_first_statistics(queue: Driver) -> None:
    """They begin with the first entry of a new minute."""
    queue.now_ms = 0
    queue.enqueue("a")
    erase(queue, 1)
    assert (stored(queue), queue.machine.state.statistics) == ([], None)


@pytest.mark.parametrize("level", [V0_8, V0_9])
def test_a_group_loses_the_error_of_an_erased_job_although_later_errors_were_only_counted(level: int) -> None:
    queue = Driver(level)
    queue.enqueue(*["a"] * 110)
    jobs = queue.dequeue(110)
    errors = [ADDRESS if job.id == 100 else "full" for job in jobs]
    queue.perform(ops.Fail([ops.FailedAttempt(job.id, None, error) for job, error in zip(jobs, errors, strict=True)]))
    queue.restart()
    queue.level = V0_9
    erase(queue, 100)
    assert not has_secret(queue)


def test_the_feed_drops_the_errors_of_its_oldest_changes(queue: Driver) -> None:
    queue.machine.keep_feed(3)
    queue.enqueue("a", max_attempts=9)
    for error in ("one", "two", "three"):
        queue.fail(*take(queue, "a"), error, retry_in_ms=0)
    assert errors_shown(queue)[1] == ["two", "three"]
    queue.enqueue("b", "b", "b")
    assert queue.machine.state.feed.errors == {}


def test_the_results_of_celery_tasks_are_found_by_the_tags_of_their_jobs(queue: Driver) -> None:
    queue.enqueue("task", tags={"task_id": "t1"})
    for name, key in (("r.transient", "app_celery-task-meta-t1"), ("r.transient", "celery-task-meta-t2")):
        queue.enqueue("result", queue=name, unique=Unique(key))
    queue.enqueue("other", unique=Unique("celery-task-meta-t1"))
    task_ids = frozenset(queue.machine.query(TraceJobs([1])).task_ids)
    assert [job.id for job in queue.page(results_of=task_ids).jobs] == [2]


def test_only_a_search_for_a_key_reads_results(queue: Driver) -> None:
    queue.enqueue("a", "b")
    queue.settle(ops.Conclude([ops.Conclusion(*take(queue, "a"), b'"$cqueue:encrypted:old:AAAA"')]))
    assert [job.id for job in queue.page(text="$cqueue:encrypted:old:").jobs] == [1]
    assert not queue.page(text="encrypted:old:").jobs


def test_a_search_for_a_key_heeds_its_case(queue: Driver) -> None:
    queue.perform(ops.Enqueue([ops.NewJob("a", b'"$cqueue:encrypted:%s:AAAA"' % key) for key in (b"acme", b"Acme")]))
    assert [job.id for job in queue.page(text="$cqueue:encrypted:Acme:").jobs] == [2]


def test_an_erasure_stops_at_another_customer_whose_job_was_added_meanwhile(
    shop: Driver, limit: Callable[..., None]
) -> None:
    limit(DUE_JOBS_MAX=1)
    shop.enqueue("a", "b", "c", "order", tags=BUYER)
    shop.perform(ops.Erase([1, 2, 3, 4, 4], hashes_of(BUYER)))
    shop.restart()
    add_next(shop, "order", "payout", tags=SELLER)
    erase(shop)
    assert stored(shop) == [5]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_spared_child_runs_on_unless_its_parent_had_given_it_up(shop: Driver, *, is_cancelled: bool) -> None:
    shop.enqueue("order", tags=BUYER, on_failure="undo")
    gather(shop, "order", "payout", tags=SELLER)
    gather(shop, "payout", "transfer")
    if is_cancelled:
        shop.cancel(1)
    assert shop.machine.query(TraceJobs([1], hashes_of(BUYER))).spared == [2]
    erase(shop, 1, **BUYER)
    assert shop.statuses(*stored(shop)) == (["CANCELLED"] * 2 if is_cancelled else ["SCHEDULED", "QUEUED"])
    assert shop.machine.state.jobs[2].origin.given_up_by == is_cancelled


@pytest.mark.parametrize(("asker", "left"), [(SELLER, [1]), (BUYER, []), ({"request": "2"}, [])])
def test_a_job_that_works_for_two_customers_stays_until_it_has_ended(
    shop: Driver, asker: dict[str, str], left: list[int]
) -> None:
    unique = Unique("k", "window", DAY_MS)
    for tags in (BUYER | {"request": "1"}, asker, BUYER):
        shop.enqueue("index", unique=unique, tags=tags)
    shop.restart()
    erase(shop, 1, **BUYER)
    assert stored(shop) == left
    if left:
        shop.conclude(*take(shop, "index"))
        shop.enqueue("index", unique=unique, tags=asker)
        erase(shop, 1, **BUYER)
    assert (stored(shop), shop.machine.state.erasure_notes.shared_tags) == ([], {})


@pytest.mark.parametrize(("level", "erased"), [(V0_9, []), (V1_0, [2])])
def test_a_parent_tells_an_erased_child_from_a_purged_one(level: int, erased: list[int]) -> None:
    queue = Driver(level)
    queue.enqueue("bill")
    gather(queue, "bill", "a", "b")
    erase(queue, 2)
    queue.purge(3)
    queue.restart()
    page = queue.machine.query(GetChildren(1))
    assert (page.gone, page.erased) == ([2, 3], erased)
    erase(queue, 1)
    assert not queue.machine.state.erasure_notes.erased_children


def test_only_an_unfinished_task_names_its_chord(shop: Driver) -> None:
    for name in "ab":
        shop.enqueue(name, attributes={"celery_chord": Attribute("String", name)})
    shop.conclude(*take(shop, "a"))
    assert shop.machine.query(TraceJobs([1, 2])).chords == ["b"]


@pytest.mark.parametrize(("tags", "left"), [(BUYER, [3]), (None, [])])
def test_the_children_and_next_jobs_of_shared_work_stay(shop: Driver, tags: Any, left: list[int]) -> None:
    shop.enqueue("index", unique=Unique("k"), tags=BUYER)
    gather(shop, "index", "part", tags=BUYER)
    shop.enqueue("index", unique=Unique("k"), tags=SELLER)
    shop.conclude(*take(shop, "part"))
    erase(shop, 1, 2, **BUYER)
    assert stored(shop) == [1, 2]
    add_next(shop, "index", "publish", tags=tags)
    erase(shop, 1, 2, **BUYER)
    assert stored(shop) == left


@pytest.mark.parametrize("level", [V1_3, LEVEL])
def test_an_erasure_leaves_the_shared_limit_with_the_name_of_a_limit_key_open(level):
    """An old entry still blocks the limit, but the upgrade opens it again."""
    queue = Driver(level)
    queue.perform(ops.SetLimit("api", LimitSettings(max_in_progress=1)))
    queue.enqueue("mail", queue="other", group_keys=GroupKeys(limit="api"))
    queue.enqueue("call", "call", group_keys=GroupKeys(shared="api"))
    assert queue.dequeue_ids() + queue.dequeue_ids() == [2]
    erase(queue, 1)
    queue.conclude(2)
    if level == V1_3:
        assert queue.dequeue_ids() == []
        queue.level = LEVEL
    assert queue.dequeue_ids() == [3]
