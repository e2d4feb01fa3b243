"""Limits of a queue: how many of its jobs are leased at once, and how fast they are handed out."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.core.structures.limiters import TokenBucket
from cqueue.server.core.types.operations import Conclude, Conclusion, Dequeue, Held, Release
from cqueue.server.core.types.queries import Explain
from cqueue.server.core.types.results import Explanation
from tests.server.core.driver import LEASE_MS, Driver
from tools.simulation.invariants import check

SECOND_MS = 1_000


def explained(queue: Driver, job_id: int) -> Explanation:
    """Explains why a job is not running."""
    answer = queue.machine.query(Explain(job_id))
    assert isinstance(answer, Explanation)
    return answer


def test_max_in_progress_limits_how_many_jobs_are_leased(queue: Driver) -> None:
    """In one dequeue or in several. The others wait until a lease ends."""
    queue.set_queue(max_in_progress=2)
    queue.enqueue("mail", "mail", "mail", "mail")
    assert queue.dequeue_ids(1) == [1]
    assert queue.dequeue_ids(5) == [2]
    assert queue.dequeue_ids(5) == []
    queue.conclude(1)
    assert queue.dequeue_ids(5) == [3]


@pytest.mark.parametrize("end", ["conclude", "fail", "release", "lease over"])
def test_the_end_of_a_lease_makes_waiting_jobs_available(queue: Driver, end: str) -> None:
    """The queue is in `ready_now`, so that waiting consumers wake up."""
    queue.set_queue(max_in_progress=1)
    queue.enqueue("mail")
    queue.dequeue(lease_ms=LEASE_MS)
    queue.enqueue("scan", tags={"to": "ann"})
    assert queue.dequeue() == []
    assert queue.machine.available(Dequeue(1), 10) == 0
    match end:
        case "conclude":
            queue.conclude(1)
        case "fail":
            queue.fail(1, retry_in_ms=SECOND_MS)
        case "release":
            queue.release(1)
        case _:
            queue.pass_time(LEASE_MS)
    assert ("default", None) in queue.machine.state.ready_now
    assert queue.machine.available(Dequeue(1), 10) == 1


def test_concluding_several_jobs_makes_as_many_available(queue: Driver) -> None:
    """`ready_now` contains the queue."""
    queue.set_queue(max_in_progress=2)
    queue.enqueue("mail", "mail", "mail", "mail")
    assert queue.dequeue_ids(4) == [1, 2]
    queue.perform(Conclude([Conclusion(1, 1), Conclusion(2, 2)]))
    assert queue.machine.state.ready_now == {("default", None)}
    assert queue.dequeue_ids(4) == [3, 4]


def test_releasing_several_jobs_makes_as_many_available(queue: Driver) -> None:
    """`ready_now` contains the queue, and the type of the released jobs."""
    queue.set_queue(max_in_progress=2)
    queue.enqueue("mail", "mail", "scan")
    assert queue.dequeue_ids(3) == [1, 2]
    queue.perform(Release([Held(1), Held(2)]))
    assert queue.machine.state.ready_now == {("default", "mail"), ("default", None)}
    assert queue.dequeue_ids(3) == [1, 2]


def test_a_limit_below_the_number_of_leased_jobs_ends_no_lease(queue: Driver) -> None:
    """No job is handed out until enough leases have ended."""
    queue.enqueue("mail", "mail", "mail")
    queue.dequeue(2)
    queue.set_queue(max_in_progress=1)
    queue.conclude(1)
    assert queue.dequeue_ids(1) == []
    queue.conclude(2)
    assert queue.dequeue_ids(1) == [3]


def test_jobs_are_handed_out_no_faster_than_the_rate(queue: Driver) -> None:
    """Two per second: two at once after a pause, then one every half second."""
    queue.set_queue(rate_milli=2_000)
    queue.enqueue(*["mail"] * 6)
    assert queue.dequeue_ids(6) == [1, 2]
    queue.pass_time(499)
    assert queue.dequeue_ids(6) == []
    queue.pass_time(1)
    assert queue.dequeue_ids(6) == [3]
    queue.pass_time(10 * SECOND_MS)
    assert queue.dequeue_ids(6) == [4, 5]


def test_a_rate_can_be_less_than_one_job_per_second(queue: Driver) -> None:
    """Here one in ten seconds."""
    queue.set_queue(rate_milli=100)
    queue.enqueue("mail", "mail")
    assert queue.dequeue_ids(2) == [1]
    queue.pass_time(9_999)
    assert queue.dequeue_ids(2) == []
    queue.pass_time(1)
    assert queue.dequeue_ids(2) == [2]


def test_the_burst_can_be_set_separately_from_the_rate(queue: Driver) -> None:
    """It is the number of jobs that can be handed out at once after a pause."""
    queue.set_queue(rate_milli=1_000, rate_burst=3)
    queue.enqueue(*["mail"] * 5)
    assert queue.dequeue_ids(5) == [1, 2, 3]
    assert queue.dequeue_ids(5) == []


def test_jobs_become_available_when_the_rate_allows_the_next_one(queue: Driver) -> None:
    """`next_due_ms` is that time, whether or not a consumer waits, and `ready_now` contains the queue then."""
    queue.set_queue(rate_milli=1_000)
    queue.enqueue("mail", "scan")
    queue.dequeue(lease_ms=86_400_000)
    start_ms = queue.machine.now_ms
    assert queue.machine.next_due_ms() == start_ms + SECOND_MS
    queue.pass_time(SECOND_MS)
    assert queue.machine.state.ready_now == {("default", None)}
    assert queue.machine.available(Dequeue(1), 10) == 1


def test_a_changed_rate_applies_at_once_and_allows_no_extra_jobs(queue: Driver) -> None:
    """Unused tokens are kept, as far as the new burst allows. A rate of 0 removes the limit."""
    queue.set_queue(rate_milli=1_000)
    queue.enqueue(*["mail"] * 9)
    assert queue.dequeue_ids(9) == [1]
    queue.set_queue(rate_milli=10_000, rate_burst=2)
    assert queue.dequeue_ids(9) == []
    queue.pass_time(100)
    assert queue.dequeue_ids(9) == [2]
    queue.set_queue(rate_milli=0)
    assert queue.dequeue_ids(9) == [3, 4, 5, 6, 7, 8, 9]


def test_a_queue_at_its_limit_does_not_block_other_queues(queue: Driver) -> None:
    """A consumer of several queues is served from the others."""
    queue.set_queue("a", max_in_progress=1)
    queue.enqueue("mail", "mail", queue="a")
    queue.enqueue("mail", queue="b")
    assert queue.dequeue_ids(5, queues=("a", "b")) == [1, 3]
    assert queue.machine.available(Dequeue(1, queues=("a", "b")), 10) == 0


def test_the_limit_applies_to_a_dequeue_by_tag(queue: Driver) -> None:
    """Also to the number of jobs that are available to it."""
    queue.set_queue(max_in_progress=1)
    queue.enqueue("mail", "mail", tags={"to": "ann"})
    assert queue.machine.available(Dequeue(1, tags={"to": "ann"}), 10) == 1
    assert queue.dequeue_ids(2, tags={"to": "ann"}) == [1]


def test_explain_names_the_limits_of_the_queue_that_hold_up_a_job(queue: Driver) -> None:
    """And until when the rate does. A leased job is not held up."""
    queue.set_queue(max_in_progress=1, rate_milli=1_000)
    queue.enqueue("mail", "mail")
    queue.dequeue()
    held = explained(queue, 2)
    assert held.reasons == ["next", "in_progress_limit", "rate_limit"]
    assert held.until_ms == queue.machine.now_ms + SECOND_MS
    assert explained(queue, 1).reasons == ["held"]
    queue.pass_time(SECOND_MS)
    assert explained(queue, 2).reasons == ["next", "in_progress_limit"]


def test_a_snapshot_contains_the_state_of_the_rate_limit(queue: Driver) -> None:
    """Jobs handed out before it count after it."""
    queue.set_queue(rate_milli=1_000)
    queue.enqueue("mail", "mail")
    queue.dequeue()
    queue.restart()
    assert queue.dequeue_ids() == []
    assert queue.machine.next_due_ms() == queue.machine.now_ms + SECOND_MS
    queue.pass_time(SECOND_MS)
    queue.restart()
    assert queue.dequeue_ids() == [2]


def test_the_highest_limits_fit_into_a_snapshot(queue: Driver) -> None:
    """Both the highest rate and the largest burst."""
    queue.set_queue("a", rate_milli=2**53)
    queue.set_queue("b", rate_milli=1, rate_burst=2**32)
    queue.restart()
    assert check(queue.machine) == []


def test_a_token_bucket_that_disagrees_with_its_timer_is_reported(queue: Driver, wording) -> None:
    """Or with the settings of its queue."""
    queue.set_queue(rate_milli=1_000)
    queue.enqueue("mail")
    queue.dequeue()
    state = queue.machine.state
    [found] = state.queues.values()
    assert found.bucket is not None
    found.bucket.parts = -1
    state.refills.add(7, ["nobody"])
    assert check(queue.machine) == wording
    found.bucket = None
    assert check(queue.machine) == wording


@given(
    rate_milli=st.integers(1, 3_000_000),
    burst=st.integers(0, 5),
    pauses_ms=st.lists(st.integers(0, 5_000), max_size=40),
)
def test_no_period_has_more_jobs_than_its_rate_plus_one_burst(
    rate_milli: int, burst: int, pauses_ms: list[int]
) -> None:
    """A consumer that takes all it can get receives at most rate x time + burst in each period."""
    pace, now_ms = TokenBucket.full(rate_milli, burst, 0), 0
    taken: list[tuple[int, int]] = []
    for pause_ms in pauses_ms:
        now_ms += pause_ms
        available = pace.available(now_ms)
        taken.append((now_ms, available))
        pace.spend(available, now_ms)
        assert (
            pace.next_ms() == 0
            or (pace.available(pace.next_ms()), pace.available(pace.next_ms() - 1)) == (1, 0)
            or (rate_milli > 1_000_000)
        )
    capacity = burst or max(1, rate_milli // 1_000)
    for start, (start_ms, _) in enumerate(taken):
        in_all = 0
        for end_ms, count in taken[start:]:
            in_all += count
            assert in_all * 1_000_000 <= (end_ms - start_ms) * rate_milli + capacity * 1_000_000
