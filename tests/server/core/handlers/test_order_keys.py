"""Order keys: jobs of a queue with the same key are handed out one at a time, in the order they were enqueued."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.structures import id_sets
from cqueue.server.core.types.jobs import DependsOn, GroupKeys, Unique
from cqueue.server.core.types.operations import (
    Cancel,
    Changes,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    NewJob,
    Options,
    Purge,
    Redrive,
    Update,
)
from tests.server.core.driver import LEASE_MS, START_MS, Driver, word
from tests.server.core.schedules import MINUTE_MS, given_slots
from tools.simulation import invariants

ORDERED = Options(order_key="o")


def given_a_line(queue: Driver, count: int = 3, **options: Any) -> list[int]:
    """Jobs with the same order key, from one request."""
    return queue.enqueue(*["mail"] * count, order_key="o", **options)


def is_sound(queue: Driver) -> bool:
    """Checks the invariants; returns whether a state machine that is restored from a snapshot equals this one."""
    assert invariants.check(queue.machine) == []
    before = queue.machine.snapshot()
    queue.restart()
    assert invariants.check(queue.machine) == []
    return queue.machine.snapshot() == before


def run_all(queue: Driver) -> list[int]:
    """Hand out and conclude jobs one by one until none is left; their ids in this order."""
    ran = []
    while jobs := queue.dequeue():
        ran.append(jobs[0].id)
        queue.conclude(jobs[0].id)
    return ran


# -- handing out -----------------------------------------------------------------------------------


def test_jobs_with_the_same_order_key_are_handed_out_one_at_a_time(queue: Driver) -> None:
    """Each as soon as the one before it is concluded, even if a consumer asks for several."""
    first, second, third = given_a_line(queue)
    assert queue.stats() == {"QUEUED": 1, "BLOCKED": 2}
    assert queue.dequeue_ids(5) == [first]
    assert queue.dequeue_ids(5) == []
    queue.conclude(first)
    assert queue.dequeue_ids(5) == [second]
    queue.conclude(second)
    assert queue.dequeue_ids(5) == [third]
    assert queue.events(second) == ["enqueue", "unblock", "hand_out", "conclude"]
    assert queue.changes(second)[0].status == "BLOCKED"
    assert queue.changes(first)[0].status == "QUEUED"
    assert is_sound(queue)


def test_order_keys_and_queues_are_independent(queue: Driver) -> None:
    """So are jobs without a key, and fairness, limit and unique keys with the same name."""
    given_a_line(queue, 1)
    queue.enqueue("mail", order_key="p")
    queue.enqueue("mail", order_key="o", queue="a")
    queue.enqueue("mail", group_keys=GroupKeys("o", "o"), unique=Unique("o"))
    queue.enqueue("mail", "mail")
    assert sorted(queue.dequeue_ids(9, queues=("default", "a"))) == [1, 2, 3, 4, 5, 6]


def test_the_order_is_that_of_the_enqueues_whatever_the_priorities(queue: Driver) -> None:
    """A priority decides only between the first jobs of different keys."""
    low = queue.enqueue("mail", order_key="o", priority=900)
    high = queue.enqueue("mail", order_key="o", priority=0)
    other = queue.enqueue("mail", "mail", order_key="p", priority=100)
    assert run_all(queue) == [other[0], other[1], *low, *high]


def test_one_operation_can_end_several_jobs_of_a_line(queue: Driver) -> None:
    """In any order; the next one that is left goes on."""
    given_a_line(queue, 6)
    queue.perform(Cancel([2, 1]))
    assert queue.statuses(3, 4) == ["QUEUED", "BLOCKED"]
    queue.perform(Purge([3, 5, 3]))
    assert queue.statuses(4, 6) == ["QUEUED", "BLOCKED"]
    assert is_sound(queue)
    queue.perform(Cancel([4, 6]))
    assert given_a_line(queue, 1) == [7]
    assert queue.status(7) == "QUEUED"
    assert is_sound(queue)


def test_the_next_job_can_be_handed_out_by_the_entry_that_concludes_the_one_before(queue: Driver) -> None:
    """And each of several conclusions in an entry lets the next job go on."""
    given_a_line(queue)
    queue.dequeue()
    _, taken = queue.perform(Conclude([Conclusion(1)]), Dequeue(3))
    assert [job.id for job in taken.jobs] == [2]
    ended = queue.perform(Conclude([Conclusion(2)]), Cancel([3]), Enqueue([NewJob("mail", b"1", options=ORDERED)]))
    assert ended[-1].ids == [4]
    assert queue.status(4) == "QUEUED"
    assert is_sound(queue)


def test_an_answer_shows_a_job_as_it_was_before_a_later_operation_let_it_go_on(queue: Driver) -> None:
    """Both operations are in one entry."""
    given_a_line(queue)
    updated, _, again = queue.perform(Update([2], Changes(priority=1)), Cancel([1]), Update([2], Changes(priority=2)))
    assert (updated.job.status, updated.job.priority) == ("BLOCKED", 1)
    assert (again.job.status, again.job.priority) == ("QUEUED", 2)
    assert queue.events(2) == ["enqueue", "update", "unblock", "update"]


def test_a_job_whose_turn_begins_wakes_waiting_dequeues(queue: Driver) -> None:
    """As a new job does; those held back do not."""
    given_a_line(queue, 2)
    queue.dequeue()
    given_a_line(queue, 1)
    assert queue.machine.state.ready_now == set()
    queue.conclude(1)
    assert queue.machine.state.ready_now == {("default", "mail")}


def test_long_lines_stay_in_order(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """They use another structure than short ones. Jobs leave from any place."""
    monkeypatch.setattr(id_sets, "FEW_MAX", 2)
    given_a_line(queue, 8)
    assert is_sound(queue)
    queue.cancel(6)
    queue.purge(2)
    assert run_all(queue) == [1, 3, 4, 5, 7, 8]
    assert is_sound(queue)


# -- retries and the end of a lease ----------------------------------------------------------------


def test_a_failed_job_holds_back_the_others_until_it_has_finished(queue: Driver) -> None:
    """While it waits for its retry, and when that begins."""
    first, second, _ = given_a_line(queue, max_attempts=2)
    queue.dequeue()
    queue.fail(first, retry_in_ms=1_000)
    assert queue.dequeue_ids(5) == []
    assert is_sound(queue)
    queue.pass_time(1_000)
    assert queue.dequeue_ids(5) == [first]
    queue.fail(first, retry_in_ms=1_000)
    assert queue.status(first) == "DEAD"
    assert queue.dequeue_ids(5) == [second]


@pytest.mark.parametrize("end", ["expire", "release", "end_lease", "retry_now"])
def test_a_job_that_returns_to_the_queue_is_still_the_first(queue: Driver, end: str) -> None:
    """Its lease expired, or its consumer returned it."""
    given_a_line(queue)
    queue.dequeue()
    match end:
        case "expire":
            queue.pass_time(LEASE_MS)
        case "release":
            queue.release(1)
        case "end_lease":
            queue.end_lease(1)
        case _:
            queue.fail(1, retry_in_ms=0)
    assert queue.stats() == {"QUEUED": 1, "BLOCKED": 2}
    assert is_sound(queue)
    assert queue.dequeue_ids(5) == [1]


def test_a_job_whose_last_lease_expired_lets_the_next_one_go_on(queue: Driver) -> None:
    """In the entry that ends the lease."""
    given_a_line(queue, max_attempts=1)
    queue.dequeue()
    queue.now_ms += LEASE_MS
    assert queue.dequeue_ids(5) == [2]


# -- jobs that are cancelled, purged, redriven, expire ---------------------------------------------


def test_a_job_that_is_due_waits_for_an_older_one_that_returns_at_the_same_time(queue: Driver) -> None:
    """The older one had its last attempt in another queue, and is moved to this one."""
    queue.set_queue("mail", dead_letter_queue="dead")
    queue.enqueue("A", queue="mail", order_key="o", max_attempts=1)
    queue.enqueue("A", queue="dead", order_key="o", delay_ms=LEASE_MS)
    queue.dequeue(queues=("mail",))
    queue.pass_time(LEASE_MS)
    assert queue.statuses(1, 2) == ["QUEUED", "BLOCKED"]
    queue.purge(1)
    assert queue.status(2) == "QUEUED"
    assert is_sound(queue)


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize("end", ["cancel", "purge", "expire"])
def test_a_job_that_ends_while_it_waits_leaves_the_line(queue: Driver, end: str, *, is_first: bool) -> None:
    """In front, where the next job goes on, or behind, where nothing else changes."""
    options: dict[str, Any] = {"expires_in_ms": 1_000} if end == "expire" else {}
    ids = [given_a_line(queue, 1, **(options if at == (0 if is_first else 1) else {}))[0] for at in range(3)]
    ended = ids.pop(0 if is_first else 1)
    if end == "expire":
        queue.pass_time(1_000)
    else:
        getattr(queue, end)(ended)
    assert queue.status(ended) in {"CANCELLED", "gone", "EXPIRED"}
    assert queue.statuses(*ids) == ["QUEUED", "BLOCKED"]
    assert is_sound(queue)
    assert run_all(queue) == ids


def test_all_jobs_of_a_line_can_expire_at_once(queue: Driver, limit: Callable[..., None]) -> None:
    """In slices, too."""
    limit(SWEEP_JOBS_MAX=2)
    given_a_line(queue, 5, expires_in_ms=1_000)
    for left in (3, 1, 0):
        queue.pass_time(1_000)
        assert queue.stats().get("QUEUED", 0) + queue.stats().get("BLOCKED", 0) == left
        assert is_sound(queue)


def test_a_cancel_request_does_not_let_the_next_job_go_on(queue: Driver) -> None:
    """The consumer may still work; the end of its lease does."""
    given_a_line(queue)
    queue.dequeue()
    queue.cancel(1)
    assert queue.dequeue_ids(5) == []
    queue.conclude(1)
    assert (queue.status(1), queue.dequeue_ids(5)) == ("CANCELLED", [2])


def test_a_redriven_job_returns_to_its_line_by_its_id(queue: Driver) -> None:
    """Behind the job whose turn it is, and before newer ones."""
    given_a_line(queue, 4, max_attempts=1)
    for job_id in (1, 2):
        queue.dequeue()
        queue.fail(job_id)
    assert queue.dequeue_ids() == [3]
    redriven = queue.perform(Redrive([2, 1]))[0]
    assert list(map(word, redriven.outcomes)) == ["BLOCKED", "BLOCKED"]
    assert queue.events(1) == ["enqueue", "hand_out", "give_up", "redrive", "hold_back"]
    assert is_sound(queue)
    queue.conclude(3)
    assert run_all(queue) == [1, 2, 4]


def test_a_redriven_job_is_ready_at_once_if_its_line_is_empty(queue: Driver) -> None:
    """And holds back jobs that are added later."""
    given_a_line(queue, 1, max_attempts=1)
    queue.dequeue()
    queue.fail(1)
    assert queue.redrive(1) == "QUEUED"
    [second] = given_a_line(queue, 1)
    assert queue.statuses(1, second) == ["QUEUED", "BLOCKED"]
    assert is_sound(queue)


def test_a_redriven_job_can_be_purged_or_cancelled_while_it_is_held_back(queue: Driver) -> None:
    """Without an effect on the first job."""
    given_a_line(queue, 3, max_attempts=1)
    for job_id in (1, 2):
        queue.dequeue()
        queue.fail(job_id)
    queue.perform(Redrive([1, 2]), Purge([1]), Cancel([2]))
    assert queue.statuses(1, 2, 3) == ["gone", "CANCELLED", "QUEUED"]
    assert is_sound(queue)


# -- delays and dependencies -----------------------------------------------------------------------


def test_a_delayed_job_holds_back_those_behind_it(queue: Driver) -> None:
    """The order is that of the enqueues, not of the delays."""
    given_a_line(queue, 1, delay_ms=5_000)
    given_a_line(queue, 1)
    assert queue.statuses(1, 2) == ["SCHEDULED", "BLOCKED"]
    queue.pass_time(4_999)
    assert queue.dequeue_ids() == []
    queue.pass_time(1)
    assert run_all(queue) == [1, 2]


def test_a_job_waits_for_its_turn_and_for_its_delay(queue: Driver) -> None:
    """Whichever ends first."""
    given_a_line(queue, 1)
    given_a_line(queue, 1, delay_ms=5_000)
    queue.enqueue("mail", order_key="p")
    queue.enqueue("mail", order_key="p", delay_ms=1_000)
    queue.pass_time(2_000)
    assert queue.statuses(2, 4) == ["BLOCKED", "BLOCKED"]
    assert is_sound(queue)
    queue.perform(Cancel([1, 3]))
    assert queue.statuses(2, 4) == ["SCHEDULED", "QUEUED"]
    assert [queue.events(job_id)[-1] for job_id in (2, 4)] == ["delay", "unblock"]
    assert queue.job(2).due_ms == START_MS + 5_000
    assert is_sound(queue)


@pytest.mark.parametrize("parent_ends_first", [True, False])
def test_a_job_waits_for_its_turn_and_for_its_parents(queue: Driver, *, parent_ends_first: bool) -> None:
    """Whichever ends first. As the first of its line, it holds back the others meanwhile."""
    [parent] = queue.enqueue("scan", queue="a")
    [first] = given_a_line(queue, 1)
    [both] = given_a_line(queue, 1, depends_on=DependsOn((parent,)))
    [last] = given_a_line(queue, 1)
    ends = [lambda: queue.cancel(first), lambda: (queue.dequeue(queues=("a",)), queue.conclude(parent))]
    for end in reversed(ends) if parent_ends_first else ends:
        assert queue.statuses(both, last) == ["BLOCKED", "BLOCKED"]
        assert is_sound(queue)
        end()
    assert queue.statuses(both, last) == ["QUEUED", "BLOCKED"]
    assert queue.events(both) == ["enqueue", "unblock"]


@pytest.mark.parametrize("on_failure", ["cancel", "run", "block"])
def test_a_job_can_depend_on_one_with_the_same_order_key(queue: Driver, on_failure: Any) -> None:
    """Whatever happens to it when that one fails, the line goes on or waits as it should."""
    news = [NewJob("mail", b"1", options=ORDERED) for _ in range(3)]
    news[1] = NewJob("mail", b"1", options=Options(order_key="o", depends_on=DependsOn((0,), on_failure)))
    queue.perform(Enqueue(news))
    queue.dequeue()
    queue.fail(1, retryable=False)
    expected = {"cancel": ["CANCELLED", "QUEUED"], "run": ["QUEUED", "BLOCKED"], "block": ["BLOCKED", "BLOCKED"]}
    assert queue.statuses(2, 3) == expected[on_failure]
    assert is_sound(queue)


def test_a_redriven_parent_goes_before_a_job_with_its_order_key_that_depends_on_it(queue: Driver) -> None:
    """Otherwise each would wait for the other."""
    given_a_line(queue, 1, max_attempts=1)
    given_a_line(queue, 1, depends_on=DependsOn((1,), "block"))
    given_a_line(queue, 1)
    queue.dequeue()
    queue.fail(1)
    assert queue.explain(2).reasons == ["blocked", "parent_failed"]
    assert queue.redrive(1) == "QUEUED"
    assert queue.statuses(2, 3) == ["BLOCKED", "BLOCKED"]
    assert is_sound(queue)
    assert run_all(queue) == [1, 2, 3]


def test_a_redriven_parent_and_its_children_run_in_order(queue: Driver) -> None:
    """The children were cancelled because of its failure, and return to the line with it."""
    given_a_line(queue, 1, max_attempts=1)
    given_a_line(queue, 2, depends_on=DependsOn((1,)))
    given_a_line(queue, 1)
    queue.dequeue()
    queue.fail(1)
    assert queue.statuses(2, 3, 4) == ["CANCELLED", "CANCELLED", "QUEUED"]
    queue.redrive(1)
    assert queue.statuses(1, 2, 3, 4) == ["QUEUED", "BLOCKED", "BLOCKED", "BLOCKED"]
    assert is_sound(queue)
    assert run_all(queue) == [1, 2, 3, 4]


def test_a_restored_child_goes_before_a_newer_job_that_depends_on_it(queue: Driver) -> None:
    """Here the child has no order key in common with its parent."""
    [parent] = queue.enqueue("scan", queue="a", max_attempts=1)
    [child] = given_a_line(queue, 1, depends_on=DependsOn((parent,)))
    [last] = given_a_line(queue, 1, depends_on=DependsOn((child,), "block"))
    queue.dequeue(queues=("a",))
    queue.fail(parent)
    assert queue.statuses(child, last) == ["CANCELLED", "BLOCKED"]
    queue.redrive(parent)
    assert is_sound(queue)
    queue.dequeue(queues=("a",))
    queue.conclude(parent)
    assert run_all(queue) == [child, last]


@pytest.mark.parametrize(
    ("overlap", "statuses"), [("start", ["QUEUED", "BLOCKED"]), ("replace", ["CANCELLED", "QUEUED"])]
)
def test_the_jobs_of_a_schedule_can_have_an_order_key(queue: Driver, overlap: Any, statuses: list[str]) -> None:
    """The job of a slot waits for that of the one before, unless it replaces it."""
    given_slots(queue, 2, job=NewJob("report", b"1", "reports", ORDERED), overlap=overlap)
    for _ in range(2):
        queue.pass_time(MINUTE_MS)
    assert queue.statuses(1, 2) == statuses
    assert is_sound(queue)


# -- explain ---------------------------------------------------------------------------------------


def test_explain_names_the_job_whose_turn_it_is(queue: Driver) -> None:
    """With the reason `order`, and the others that apply."""
    [parent] = queue.enqueue("scan", queue="a")
    given_a_line(queue, 2)
    given_a_line(queue, 1, delay_ms=5_000, depends_on=DependsOn((parent,)))
    told = [queue.explain(job_id) for job_id in (2, 3, 4)]
    assert [each.reasons for each in told] == [["next"], ["order"], ["blocked", "order", "delayed"]]
    assert [each.waits_for for each in told] == [(), (2,), (parent, 2)]
    assert [each.until_ms for each in told] == [0, 0, START_MS + 5_000]
    queue.set_queue(paused=True)
    assert queue.explain(3).reasons == ["order", "queue_paused"]
