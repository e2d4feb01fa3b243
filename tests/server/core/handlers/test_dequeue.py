"""Which jobs a dequeue leases."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from cqueue.server.core.handlers.dequeue import shares
from cqueue.server.core.state.queues import COUNTED
from cqueue.server.core.types.jobs import STATUSES, Details, GroupKeys, Job
from cqueue.server.core.types.operations import (
    Cancel,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    Extend,
    Extension,
    Fail,
    FailedAttempt,
    Held,
    NewJob,
    Progress,
    Release,
    Report,
)
from cqueue.server.core.types.queries import GetStats
from cqueue.server.core.types.results import Dequeued, Enqueued, Stats
from tests.server.core.driver import LEASE_MS, START_MS, Driver
from tools.simulation import invariants

# Enqueue and dequeue: which ids jobs get, and which job is handed out next.


def test_ids_count_up_from_1_in_log_order(queue: Driver) -> None:
    """Across requests with one job and with several."""
    assert queue.enqueue("mail") == [1]
    assert queue.enqueue("mail", "scan", "mail") == [2, 3, 4]
    assert queue.enqueue("mail") == [5]


def test_a_new_job_has_its_payload_its_time_and_the_defaults(queue: Driver) -> None:
    """The payload is the JSON text of the request, byte for byte."""
    queue.enqueue("mail", payload=b'{"to": "ann", "n": 123456789012345678901234567890}')
    assert queue.job(1) == Job(
        id=1,
        type="mail",
        status="QUEUED",
        queue="default",
        priority=500,
        payload=b'{"to": "ann", "n": 123456789012345678901234567890}',
        created_ms=START_MS,
        created_index=1,
        max_attempts=0,
        lease_ms=0,
        attempts_allowed=5,
    )


def test_jobs_of_one_priority_are_handed_out_first_in_first_out(queue: Driver) -> None:
    """Their types make no difference."""
    queue.enqueue("NOT_TIME_CRITICAL", "mail")
    queue.enqueue("scan")
    assert [queue.dequeue_ids() for _ in range(4)] == [[1], [2], [3], []]


def test_time_critical_jobs_are_handed_out_first(queue: Driver) -> None:
    """However many others are waiting. Among themselves they are handed out first in, first out."""
    queue.enqueue("mail", "mail", "TIME_CRITICAL", "NOT_TIME_CRITICAL", "TIME_CRITICAL")
    assert queue.dequeue_ids(2) == [3, 5]
    queue.enqueue("TIME_CRITICAL")
    assert queue.dequeue_ids(9) == [6, 1, 2, 4]


def test_a_job_is_handed_out_to_one_consumer_only(queue: Driver) -> None:
    """The second consumer finds nothing."""
    queue.enqueue("mail")
    [job] = queue.dequeue(consumer="ann")
    assert (job.id, job.status, job.consumer, job.attempt) == (1, "IN_PROGRESS", "ann", 1)
    assert job.due_ms == START_MS + LEASE_MS
    assert queue.dequeue(consumer="bob") == []


def test_a_dequeue_hands_out_at_most_the_requested_number_of_jobs(queue: Driver) -> None:
    """Fewer are not an error."""
    queue.enqueue(*["mail"] * 5)
    assert queue.dequeue_ids(3) == [1, 2, 3]
    assert queue.dequeue_ids(3) == [4, 5]
    assert queue.dequeue_ids(3) == []


def test_each_hand_out_gets_the_next_lease_token(queue: Driver) -> None:
    """Across jobs and across the attempts of one job, without gaps."""
    queue.enqueue("mail", "mail")
    tokens = [job.lease_token for job in queue.dequeue(2)]
    queue.pass_time(LEASE_MS)
    tokens += [job.lease_token for job in queue.dequeue(2)]
    assert tokens == [1, 2, 3, 4]


def test_a_returned_job_is_ordered_by_priority_and_id(queue: Driver) -> None:
    """Before newer jobs of its priority, behind jobs with a better one."""
    queue.enqueue("mail", "mail", "mail", "TIME_CRITICAL")
    queue.conclude(queue.dequeue()[0].id)
    queue.dequeue(2)
    queue.enqueue("mail", "TIME_CRITICAL")
    queue.pass_time(LEASE_MS)
    assert queue.dequeue_ids(9) == [6, 1, 2, 3, 5]


def test_jobs_that_return_out_of_order_are_handed_out_in_order(queue: Driver) -> None:
    """The order in which their leases ended makes no difference."""
    queue.enqueue("mail", "mail", "mail")
    for lease_ms in (3_000, 1_000, 2_000):
        queue.dequeue(lease_ms=lease_ms)
    for _ in range(3):
        queue.pass_time(1_000)
    assert queue.dequeue_ids(3) == [1, 2, 3]


def test_the_payloads_of_one_answer_are_limited(queue: Driver, limit: Callable[..., None]) -> None:
    """The job that does not fit stays first in line, and gets no lease token and no attempt."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=10)
    queue.enqueue(*["mail"] * 5, payload=b"12345")
    assert queue.dequeue_ids(5) == [1, 2]
    job = queue.job(3)
    assert (job.status, job.attempt, job.lease_token) == ("QUEUED", 0, 0)
    [third, fourth] = queue.dequeue(5)
    assert [third.id, third.lease_token, fourth.id, fourth.lease_token] == [3, 3, 4, 4]


def test_the_errors_of_a_job_count_for_the_limit_of_an_answer(queue: Driver, limit: Callable[..., None]) -> None:
    """They are part of the answer, like tags and notes."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=10)
    queue.enqueue("mail", "mail", "mail", payload=b"123")
    queue.dequeue()
    queue.fail(1, error="12345", retry_in_ms=0)
    assert [queue.dequeue_ids(5) for _ in range(2)] == [[1], [2, 3]]


def test_a_job_larger_than_the_limit_of_an_answer_is_handed_out_alone(
    queue: Driver, limit: Callable[..., None]
) -> None:
    """Otherwise neither it nor any job behind it would ever be handed out."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=10)
    queue.enqueue("mail", payload=b"123")
    queue.enqueue("mail", payload=b"12345678901")
    queue.enqueue("mail", payload=b"123")
    assert [queue.dequeue_ids(3) for _ in range(4)] == [[1], [2], [3], []]


def test_a_dequeue_of_one_job_returns_it_however_large_it_is(queue: Driver, limit: Callable[..., None]) -> None:
    """The limit of an answer applies only to further jobs."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=10)
    queue.enqueue("mail", payload=b"1" * 20)
    assert queue.dequeue_ids(1) == [1]


def test_a_payload_that_does_not_fit_ends_the_answer_for_all_queues(queue: Driver, limit: Callable[..., None]) -> None:
    """A smaller job behind it is not handed out instead."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=20)
    for name, payload in (("a", b"12345"), ("a", b"123456"), ("b", b"1")):
        queue.enqueue("mail", queue=name, payload=payload, tags={"to": "ann"})
    assert queue.dequeue_ids(5, queues=("a", "b")) == [1]
    assert queue.dequeue_ids(5, queues=("a", "b"), tags={"to": "ann"}) == [2, 3]


def test_stats_count_jobs_by_status(queue: Driver) -> None:
    """For each queue. An empty cluster has an empty default queue."""
    zeros = dict.fromkeys(STATUSES, 0)
    assert queue.machine.query(GetStats()) == Stats(zeros, {"default": zeros}, dict.fromkeys(COUNTED, 0), 0, 0)
    queue.enqueue(*["mail"] * 6)
    queue.enqueue("mail", queue="a", delay_ms=1_000)
    queue.dequeue(3)
    queue.conclude(2)
    assert queue.stats() == {"QUEUED": 3, "IN_PROGRESS": 2, "CONCLUDED": 1}
    assert queue.stats("a") == {"SCHEDULED": 1}


def test_stats_count_all_queues_together(queue: Driver) -> None:
    """Jobs by status, events, and the time of the oldest ready job. Numbers for each queue are optional."""
    queue.enqueue("mail", queue="a", delay_ms=1_000)
    queue.now_ms += 500
    queue.enqueue("mail", queue="b")
    queue.now_ms += 100
    queue.enqueue("mail")
    stats = queue.machine.query(GetStats(by_queue=False))
    assert isinstance(stats, Stats)
    assert (stats.counts["SCHEDULED"], stats.counts["QUEUED"], stats.totals["enqueue"]) == (1, 2, 3)
    assert stats.oldest_ms == START_MS + 500
    assert stats.queues == {}


# -- selection by queue, type and tag --------------------------------------------------------------


def test_priorities_are_served_lowest_first(queue: Driver) -> None:
    """The priority of a job overrides that of its type."""
    queue.enqueue("mail", priority=1_000)
    queue.enqueue("TIME_CRITICAL", priority=600)
    queue.enqueue("mail", "TIME_CRITICAL")
    queue.enqueue("mail", priority=0)
    assert queue.dequeue_ids(9) == [4, 5, 3, 2, 1]


def test_queues_are_served_in_the_order_given(queue: Driver) -> None:
    """The next one only when those before it are empty, whatever the priorities. Others are not served."""
    for name in ("a", "b", "default", "b", "a"):
        queue.enqueue("mail", queue=name, priority=0 if name == "a" else 5)
    assert queue.dequeue_ids(3, queues=("b", "a")) == [2, 4, 1]
    assert queue.dequeue_ids(9, queues=("b", "b", "x", "a")) == [5]
    assert queue.dequeue_ids(9) == [3]


def test_only_jobs_of_the_requested_types_are_handed_out(queue: Driver) -> None:
    """In their usual order."""
    queue.enqueue("mail", "scan", "TIME_CRITICAL", "mail", "scan", "fax")
    assert queue.dequeue_ids(9, types=("scan", "TIME_CRITICAL", "scan")) == [3, 2, 5]
    assert queue.dequeue_ids(9, types=("none",)) == []
    assert queue.dequeue_ids(9) == [1, 4, 6]


def test_an_empty_list_of_types_matches_no_job(queue: Driver) -> None:
    """Without a list, jobs of all types match."""
    queue.enqueue("mail")
    assert queue.dequeue_ids(types=()) == []


def test_only_jobs_with_all_requested_tags_are_handed_out(queue: Driver) -> None:
    """They may have other tags, too."""
    queue.enqueue("mail", tags={"to": "ann", "tier": "1"})
    queue.enqueue("mail", tags={"to": "ann", "tier": "2"})
    queue.enqueue("scan", tags={"to": "ann", "tier": "1", "from": "bob"})
    queue.enqueue("mail")
    assert queue.dequeue_ids(9, tags={"to": "eve"}) == []
    assert queue.dequeue_ids(9, tags={"to": "ann", "tier": "1"}, types=("scan",)) == [3]
    assert queue.dequeue_ids(9, tags={"to": "ann", "tier": "1"}) == [1]
    assert queue.dequeue_ids(9, tags={"to": "ann"}) == [2]
    assert queue.dequeue_ids(9) == [4]


def test_returned_jobs_are_found_by_tag_in_their_old_order(queue: Driver) -> None:
    """After a release, a delay or a redrive."""
    queue.enqueue("mail", "mail", tags={"to": "ann"})
    queue.enqueue("mail", tags={"to": "ann"}, delay_ms=1_000)
    queue.dequeue(2, tags={"to": "ann"})
    queue.fail(1, retryable=False)
    queue.redrive(1)
    queue.release(2)
    queue.pass_time(1_000)
    assert queue.dequeue_ids(9, tags={"to": "ann"}) == [1, 2, 3]


@pytest.mark.parametrize("group_keys", [None, GroupKeys("ann")])
def test_a_dequeue_finds_its_job_behind_any_number_of_others(
    queue: Driver, limit: Callable[..., None], group_keys: GroupKeys | None
) -> None:
    """By tag and type, also after other searches were made since."""
    limit(SEARCHES_MAX=1)
    wanted = {"tags": {"to": "ann"}, "types": ("scan",)}
    assert queue.dequeue_ids(9, **wanted) == []
    queue.enqueue(*["mail"] * 1_500, tags={"to": "ann"}, group_keys=group_keys)
    for _ in range(2):
        [job_id] = queue.enqueue("scan", tags={"to": "ann", "by": "bob"}, group_keys=group_keys)
        assert invariants.check(queue.machine) == []
        assert queue.dequeue_ids(9, **wanted) == [job_id]
        queue.release(job_id)
        assert queue.dequeue_ids(9, tags={"to": "ann", "by": "bob"}) == [job_id]
        for kind in ("mail", "scan"):
            assert queue.dequeue_ids(9, **wanted) == []
            ids = queue.enqueue(kind, kind, tags={"to": "ann"}, group_keys=group_keys)
            assert queue.dequeue_ids(9, **wanted) == (ids if kind == "scan" else [])
        assert invariants.check(queue.machine) == []


def test_a_hundred_types_share_one_queue_in_order(queue: Driver) -> None:
    """Although each type has a separate list."""
    queue.enqueue(*(f"type {n * 37 % 100}" for n in range(300)))
    assert queue.dequeue_ids(300) == list(range(1, 301))


# -- operations of one entry -----------------------------------------------------------------------


def test_a_dequeue_returns_the_job_as_it_was_handed_out(queue: Driver) -> None:
    """Even if it is concluded in the same entry: the consumer needs the lease token."""
    queue.enqueue("mail")
    handed_out, settled = queue.perform(Dequeue(1, LEASE_MS, "ann"), Conclude([Conclusion(1, None, b"7")]))
    [job] = handed_out.jobs
    assert (job.status, job.lease_token, job.result) == ("IN_PROGRESS", 1, None)
    assert (settled.job.status, settled.job.result) == ("CONCLUDED", b"7")
    assert queue.status(1) == "CONCLUDED"


def test_each_result_of_an_entry_shows_the_job_right_after_its_operation(queue: Driver) -> None:
    """However often the job changes in one entry."""
    queue.enqueue("mail")
    results = queue.perform(
        Dequeue(1, LEASE_MS, "ann"),
        Progress([Report(1, 1, 50, "half")]),
        Release([Held(1, 1)]),
        Dequeue(1, LEASE_MS, "bob"),
        Extend([Extension(1, 2, 5_000)]),
        Cancel([1]),
        Fail([FailedAttempt(1, 2, "no")]),
    )
    jobs = [result.jobs[0] if isinstance(result, Dequeued) else result.job for result in results]
    assert [(job.status, job.attempt, job.lease_token, job.consumer) for job in jobs] == [
        ("IN_PROGRESS", 1, 1, "ann"),
        ("IN_PROGRESS", 1, 1, "ann"),
        ("QUEUED", 0, 1, "ann"),
        ("IN_PROGRESS", 1, 2, "bob"),
        ("IN_PROGRESS", 1, 2, "bob"),
        ("IN_PROGRESS", 1, 2, "bob"),
        ("CANCELLED", 1, 2, "bob"),
    ]
    assert [job.due_ms - START_MS if job.due_ms else 0 for job in jobs] == [60_000, 60_000, 0, 60_000, 5_000, 5_000, 0]
    assert [(job.details or Details()).percent for job in jobs] == [None, 50, 50, None, None, None, None]
    assert [job.cancel_requested for job in jobs] == [False] * 5 + [True] * 2


def test_the_result_of_a_release_shows_the_job_before_it_expires(queue: Driver) -> None:
    """It expires during the next operation of the same entry."""
    queue.enqueue("mail", expires_in_ms=1_000)
    queue.dequeue()
    queue.now_ms += 2_000
    released, dequeued = queue.perform(Release([Held(1)]), Dequeue(1, LEASE_MS))
    assert (released.job.status, dequeued.jobs) == ("QUEUED", [])
    assert queue.status(1) == "EXPIRED"


def test_operations_of_one_entry_see_the_changes_of_earlier_ones(queue: Driver) -> None:
    """They are applied in order."""
    enqueued, dequeued, nothing, more = queue.perform(
        Enqueue([NewJob("mail", b"null")]),
        Dequeue(5, LEASE_MS),
        Dequeue(5, LEASE_MS),
        Enqueue([NewJob("mail", b"null")]),
    )
    assert enqueued == Enqueued([1])
    assert [job.id for job in dequeued.jobs] == [1]
    assert nothing.jobs == []
    assert more == Enqueued([2])


# Weights: how the jobs of a dequeue are divided between queues.


@pytest.mark.parametrize("weights", [(5, 1), (1, 1, 1), (3, 2, 1), (100, 1)])
@pytest.mark.parametrize("step", [1, 2, 7])
def test_single_jobs_are_divided_in_proportion_to_the_weights(weights: tuple[int, ...], step: int) -> None:
    """Also for one of several consumers, which receives only every second or seventh lease token."""
    count = sum(weights) * 100
    came = Counter(shares(weights, 1, token).index(1) for token in range(1, count * step, step))
    for at, weight in enumerate(weights):
        assert abs(came[at] - weight * 100) <= 5


def test_the_jobs_of_a_large_dequeue_are_divided_at_once() -> None:
    """The remainder is divided like single jobs."""
    assert shares((5, 1), 12, 1) == [10, 2]
    assert sum(shares((3, 2, 1), 1_000, 77)) == 1_000


def given_two_queues(queue: Driver, urgent: int, mail: int) -> None:
    """The queues urgent and mail, with these numbers of jobs."""
    queue.enqueue(*["x"] * urgent, queue="urgent")
    queue.enqueue(*["x"] * mail, queue="mail")


def test_a_dequeue_takes_jobs_from_each_queue_by_weight(queue: Driver) -> None:
    """In one large dequeue, and over many small ones."""
    given_two_queues(queue, 60, 60)
    of = {"queues": ("urgent", "mail"), "weights": (5, 1)}
    assert Counter(job.queue for job in queue.dequeue(12, **of)) == {"urgent": 10, "mail": 2}
    assert Counter(queue.dequeue(**of)[0].queue for _ in range(30)) == {"urgent": 25, "mail": 5}


def test_other_queues_make_up_for_one_with_too_few_jobs(queue: Driver) -> None:
    """A dequeue returns as many jobs as there are. Paused and unknown queues have no share."""
    given_two_queues(queue, 1, 20)
    queue.enqueue("x", queue="paused")
    queue.set_queue("paused", paused=True)
    of = {"queues": ("paused", "urgent", "none", "mail"), "weights": (1_000, 5, 1_000, 1)}
    assert Counter(job.queue for job in queue.dequeue(10, **of)) == {"urgent": 1, "mail": 9}
    assert len(queue.dequeue(20, **of)) == 11


def test_a_dequeue_by_weight_ends_when_its_answer_is_full(queue: Driver, limit: Callable[..., None]) -> None:
    """Even if a queue has not had its share."""
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=9)
    queue.enqueue("x", "x", queue="urgent", payload=b'"12345"')
    queue.enqueue("x", "x", queue="mail", payload=b"1")
    assert len(queue.dequeue(4, queues=("urgent", "mail"), weights=(1, 1))) == 1
