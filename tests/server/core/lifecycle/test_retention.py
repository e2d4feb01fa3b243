"""How many jobs are kept: room for new ones, and the deletion of finished ones."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.lifecycle import retention
from cqueue.server.core.lifecycle.retention import first_deletion_of_dead
from cqueue.server.core.memory import job_memory
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_6
from cqueue.server.core.types.jobs import Unique
from cqueue.server.core.types.operations import (
    Cancel,
    Conclude,
    Conclusion,
    DropQueue,
    Enqueue,
    NewJob,
    Options,
    SetBounds,
    SetQueue,
)
from cqueue.server.core.types.queries import Diagnose, GetHistory, GetJob, ScopedQuery
from cqueue.server.core.types.results import Accepted, Refusal
from tests.server.core.driver import LEASE_MS, START_MS, Driver, given_a_dead_job, given_a_job
from tools.simulation import invariants

# Finished jobs: how long they stay readable, and how many of them.


def test_a_purged_job_does_not_count_among_the_kept_jobs(queue: Driver) -> None:
    """The purged job was in the middle of the retention list."""
    queue.set_queue(retention_jobs=3)
    ids = [given_a_job(queue, "CONCLUDED") for _ in range(3)]
    queue.purge(ids[1])
    ids += [given_a_job(queue, "CONCLUDED") for _ in range(2)]
    assert queue.statuses(*ids) == ["gone", "gone", "CONCLUDED", "CONCLUDED", "CONCLUDED"]


def test_only_the_newest_finished_jobs_are_kept(queue: Driver) -> None:
    """In the order in which they finished. The others are `gone`, which differs from `not_found`."""
    queue.set_queue(retention_jobs=2)
    queue.enqueue(*["mail"] * 4, max_attempts=1)
    queue.dequeue(4)
    queue.conclude(3)
    queue.conclude(1)
    assert queue.status(3) == "CONCLUDED"
    queue.conclude(2)
    assert queue.statuses(1, 2, 3, 4, 5) == ["CONCLUDED", "CONCLUDED", "gone", "IN_PROGRESS", "not_found"]
    assert queue.conclude(3) == "gone"
    queue.pass_time(LEASE_MS)
    assert queue.statuses(1, 2, 4) == ["gone", "CONCLUDED", "DEAD"]


def test_a_job_that_is_deleted_as_it_finishes_can_be_read_until_the_next_entry(queue: Driver) -> None:
    """So clients that wait for its end get its result, but only if they may access its queue."""
    queue.set_queue(retention_jobs=1)
    queue.enqueue("mail", "mail")
    queue.dequeue(2)
    queue.perform(Conclude([Conclusion(1, None, b"1"), Conclusion(2)]))
    assert (queue.status(1), queue.job(1).result) == ("CONCLUDED", b"1")
    assert queue.machine.query(GetHistory(1)).code == "gone"
    assert queue.machine.query(ScopedQuery(("a",), GetJob(1))).code == "not_found"
    queue.pass_time(0)
    assert queue.status(1) == "gone"


def test_retention_applies_to_each_queue_separately(queue: Driver) -> None:
    """Jobs that finish in other queues make no difference."""
    queue.set_queue("a", retention_jobs=1)
    for name in ("a", "b", "a", "b"):
        queue.cancel(queue.enqueue("mail", queue=name)[0])
    assert queue.statuses(1, 2, 3, 4) == ["gone", "CANCELLED", "CANCELLED", "CANCELLED"]


def test_a_finished_job_is_deleted_after_the_retention_time(queue: Driver) -> None:
    """Exact to the millisecond."""
    queue.set_queue(retention_ms=10_000)
    queue.cancel(queue.enqueue("mail")[0])
    queue.pass_time(4_000)
    queue.cancel(queue.enqueue("mail")[0])
    assert queue.machine.next_due_ms() == START_MS + 10_000
    queue.pass_time(5_999)
    assert queue.statuses(1, 2) == ["CANCELLED", "CANCELLED"]
    queue.pass_time(1)
    assert queue.statuses(1, 2) == ["gone", "CANCELLED"]
    assert queue.machine.next_due_ms() == START_MS + 14_000
    queue.pass_time(4_000)
    assert queue.statuses(1, 2) == ["gone", "gone"]
    assert queue.machine.next_due_ms() is None


@pytest.mark.parametrize("restarts", [True, False])
def test_a_lower_retention_applies_to_jobs_that_have_finished_already(
    queue: Driver, limit: Callable[..., None], *, restarts: bool
) -> None:
    """Each of the next entries deletes a limited number of them."""
    limit(SWEEP_JOBS_MAX=2)
    for _ in range(6):
        given_a_job(queue, "CANCELLED")
    queue.set_queue(retention_jobs=1)
    for kept in (4, 2, 1):
        assert queue.machine.next_due_ms() == START_MS
        if restarts:
            queue.restart()
        queue.pass_time(0)
        assert queue.stats() == {"CANCELLED": kept}
    assert queue.status(6) == "CANCELLED"


def test_one_entry_applies_the_retention_of_one_queue(queue: Driver) -> None:
    """The next entries process the others."""
    for name in ("b", "a"):
        queue.set_queue(name, retention_ms=1_000)
        queue.cancel(queue.enqueue("mail", queue=name)[0])
    queue.pass_time(1_000)
    assert queue.statuses(1, 2) == ["CANCELLED", "gone"]
    queue.pass_time(0)
    assert queue.statuses(1, 2) == ["gone", "gone"]


@pytest.mark.parametrize("leaves_by", ["purge", "redrive"])
def test_retention_works_after_the_oldest_job_was_purged_or_redriven(queue: Driver, leaves_by: str) -> None:
    """The timer for that job stays, and then checks which jobs are left."""
    queue.set_queue(retention_ms=1_000)
    first = given_a_dead_job(queue)
    queue.now_ms += 400
    second = given_a_job(queue, "CANCELLED") if leaves_by == "purge" else 0
    getattr(queue, leaves_by)(first)
    queue.pass_time(600)
    if second:
        assert queue.status(second) == "CANCELLED"
        assert queue.machine.next_due_ms() == START_MS + 1_400
    else:
        assert queue.machine.next_due_ms() is None


def test_a_redriven_job_is_not_deleted_by_retention(queue: Driver) -> None:
    """When it finishes again, its retention time starts again."""
    queue.set_queue(retention_ms=10_000)
    dead = given_a_dead_job(queue)
    queue.pass_time(9_000)
    queue.redrive(dead)
    queue.pass_time(9_000)
    assert queue.status(dead) == "QUEUED"
    queue.cancel(dead)
    queue.pass_time(9_000)
    assert queue.status(dead) == "CANCELLED"


def test_retention_keeps_the_order_of_finishing_after_a_restore(queue: Driver) -> None:
    """It is not the order of the ids."""
    queue.set_queue(retention_jobs=2)
    queue.enqueue("mail", "mail", "mail")
    queue.cancel(2)
    queue.cancel(1)
    queue.restart()
    queue.cancel(3)
    assert queue.statuses(1, 2, 3) == ["CANCELLED", "gone", "CANCELLED"]


def test_the_id_of_a_deleted_job_is_not_assigned_again(queue: Driver) -> None:
    """The next job gets the next id."""
    queue.set_queue(retention_jobs=1)
    for expected in (1, 2, 3):
        assert queue.enqueue("mail") == [expected]
        assert queue.conclude(queue.dequeue()[0].id) == "CONCLUDED"
    assert queue.statuses(1, 2, 3) == ["gone", "gone", "CONCLUDED"]


def test_a_queue_is_deleted_with_its_last_job(queue: Driver) -> None:
    """If it has the default settings."""
    queue.cancel(queue.enqueue("mail", queue="a")[0])
    queue.pass_time(constants.RETENTION_MS_DEFAULT)
    assert not queue.has_queue("a")
    assert queue.machine.next_due_ms() is None


# Limits of the cluster: at a limit enqueue is refused, and all other operations work.


JOB = NewJob("mail", b"null")


def refusal(queue: Driver, *jobs: NewJob) -> str:
    """The code with which a request with these jobs is refused."""
    before = queue.stats(), queue.machine.state.next_id
    [result] = queue.perform(Enqueue(list(jobs)))
    assert isinstance(result, Refusal)
    assert (queue.stats(), queue.machine.state.next_id) == before
    return result.code


def set_bounds(
    queue: Driver, jobs: int = constants.JOBS_MAX_DEFAULT, bytes_: int = constants.BYTES_MAX_DEFAULT
) -> None:
    """Set the limits of the cluster, as the leader does."""
    assert queue.perform(SetBounds(jobs, bytes_)) == [Accepted()]
    assert (queue.machine.state.max_jobs, queue.machine.state.max_bytes) == (jobs, bytes_)


def test_a_full_cluster_refuses_whole_requests_and_uses_no_ids(queue: Driver) -> None:
    """Leased and scheduled jobs count for the limit, finished ones do not."""
    set_bounds(queue, jobs=4)
    queue.enqueue("mail", "mail")
    queue.enqueue("mail", delay_ms=1_000)
    queue.dequeue()
    assert refusal(queue, JOB, JOB) == "queue_full"
    assert queue.enqueue("mail") == [4]
    assert refusal(queue, JOB) == "queue_full"
    queue.conclude(1)
    assert queue.enqueue("mail") == [5]


def test_all_other_operations_work_at_the_limit(queue: Driver) -> None:
    """Jobs are handed out, fail, are redriven and released, and are concluded with a result."""
    queue.enqueue("mail", "mail")
    dead = given_a_dead_job(queue)
    set_bounds(queue, jobs=1, bytes_=1)
    assert queue.redrive(dead) == "QUEUED"
    queue.dequeue(3)
    assert queue.fail(1, error="x" * 100, retry_in_ms=0) == "QUEUED"
    assert queue.conclude(2, result=b'"' + b"x" * 1_000 + b'"') == "CONCLUDED"
    assert queue.release(dead) == "QUEUED"
    assert refusal(queue, JOB) == "queue_full"


def test_a_duplicate_is_accepted_at_the_limit(queue: Driver) -> None:
    """No job is added for it."""
    unique = NewJob("mail", b"null", options=Options(unique=Unique("k")))
    queue.perform(Enqueue([unique]))
    set_bounds(queue, jobs=1, bytes_=1)
    [result] = queue.perform(Enqueue([unique, unique]))
    assert (result.ids, result.duplicates) == ([1, 1], [0, 1])


def test_max_depth_limits_the_waiting_jobs_of_one_queue(queue: Driver) -> None:
    """Scheduled jobs count, leased and finished ones do not. Other queues are not affected."""
    queue.set_queue(max_depth=2)
    queue.enqueue("mail")
    queue.enqueue("mail", delay_ms=1_000)
    assert refusal(queue, JOB) == "queue_full"
    assert refusal(queue, NewJob("mail", b"null", "a"), JOB) == "queue_full"
    assert queue.enqueue("mail", queue="a") == [3]
    queue.dequeue()
    assert queue.enqueue("mail") == [4]
    queue.set_queue(max_depth=0)
    assert queue.enqueue("mail", "mail") == [5, 6]


def test_a_job_returns_to_its_queue_even_if_that_is_full(queue: Driver) -> None:
    """`max_depth` limits only new jobs."""
    queue.set_queue(max_depth=1)
    queue.enqueue("mail")
    queue.dequeue()
    queue.enqueue("mail")
    queue.pass_time(LEASE_MS)
    assert queue.stats() == {"QUEUED": 2}


def test_payloads_count_for_the_limit_on_bytes(queue: Driver) -> None:
    """So does a fixed number of bytes for each job."""
    set_bounds(queue, bytes_=2 * job_memory.BASE_BYTES + 100)
    assert refusal(queue, NewJob("mail", b"1" * 101), JOB) == "queue_full"
    assert queue.enqueue("mail", payload=b"1" * 60) == [1]
    assert refusal(queue, NewJob("mail", b"1" * 41)) == "queue_full"
    assert queue.enqueue("mail", payload=b"1" * 40) == [2]


def test_all_data_of_a_job_counts_as_bytes_until_the_job_is_deleted(queue: Driver) -> None:
    """Payload, tags, result and errors."""
    queue.enqueue("mail", "mail", tags={"to": "ann"}, payload=b"12345")
    assert queue.machine.state.bytes == 2 * (constants.JOB_BYTES + 5 + 5)
    queue.dequeue(2)
    queue.conclude(1, result=b"1234567")
    queue.fail(2, error="no such user")
    queue.purge(1)
    assert queue.machine.state.bytes == constants.JOB_BYTES + 10 + len("no such user")
    queue.purge(2)
    assert queue.machine.state.bytes == 0


def test_the_note_of_a_progress_report_counts_as_bytes_until_it_is_replaced(queue: Driver) -> None:
    """By the next note, or by the next attempt."""
    queue.enqueue("mail")
    queue.dequeue()
    for note in ("fetched", "sent"):
        queue.progress(1, note=note)
        assert queue.machine.state.bytes == constants.JOB_BYTES + 4 + len(note)
    queue.release(1)
    queue.dequeue()
    assert queue.machine.state.bytes == constants.JOB_BYTES + 4
    assert invariants.check(queue.machine) == []


def test_finished_jobs_are_deleted_to_free_memory_for_new_ones(queue: Driver) -> None:
    """The oldest of the queue that keeps most of them, and no more than needed."""
    for name in ("a", "b", "b", "a", "b"):
        queue.cancel(queue.enqueue("mail", queue=name, payload=b"")[0])
    set_bounds(queue, bytes_=queue.machine.state.taken_bytes)
    assert queue.enqueue("mail", payload=b"") == [6]
    assert queue.statuses(1, 2, 3, 4, 5) == ["CANCELLED", "gone", "CANCELLED", "CANCELLED", "CANCELLED"]


def test_one_enqueue_deletes_a_limited_number_of_finished_jobs(limit: Callable[..., None]) -> None:
    """Up to feature level 6 it is refused if that frees too little, and the next enqueue deletes more."""
    queue = Driver(V0_6)
    limit(ROOM_JOBS_MAX=2, SWEEP_JOBS_MAX=1)
    for _ in range(5):
        queue.cancel(queue.enqueue("mail", payload=b"")[0])
    set_bounds(queue, bytes_=queue.machine.state.taken_bytes)
    large = NewJob("mail", b"1" * (queue.machine.state.taken_bytes * 7 // 10 - job_memory.BASE_BYTES))
    [first, second] = queue.perform(Enqueue([large]), Enqueue([large]))
    assert isinstance(first, Refusal)
    assert first.code == "queue_full"
    assert second.ids == [6]
    assert queue.statuses(1, 2, 3, 4, 5) == ["gone", "gone", "gone", "gone", "CANCELLED"]


def test_a_cluster_without_queues_can_be_full(queue: Driver) -> None:
    """It has no finished jobs to delete."""
    set_bounds(queue, bytes_=1)
    assert refusal(queue, JOB) == "queue_full"


def test_the_number_of_unique_keys_is_limited(queue: Driver, limit: Callable[..., None]) -> None:
    """A key with a window can outlive its job, so limits on jobs do not limit keys."""
    limit(UNIQUE_KEYS_MAX=1)
    queue.enqueue("mail", unique=Unique("k", "window", 1_000))
    queue.cancel(1)
    assert refusal(queue, NewJob("mail", b"1", options=Options(unique=Unique("l")))) == "queue_full"
    assert queue.enqueue("mail") == [2]
    queue.pass_time(1_000)
    assert queue.enqueue("mail", unique=Unique("l")) == [3]


def test_a_snapshot_contains_the_limits_of_the_cluster(queue: Driver) -> None:
    """They are set in the log, so that all replicas agree."""
    set_bounds(queue, jobs=1)
    queue.enqueue("mail")
    queue.restart()
    assert (queue.machine.state.max_jobs, queue.machine.state.max_bytes) == (1, constants.BYTES_MAX_DEFAULT)
    assert refusal(queue, JOB) == "queue_full"


def test_the_first_dead_job_is_deleted_when_its_retention_ends(queue: Driver) -> None:
    queue.set_queue(retention_ms=5_000)
    state = queue.machine.state
    assert first_deletion_of_dead(state, state.queues["default"]) == 0
    dead = queue.job(given_a_dead_job(queue))
    state = queue.machine.state
    assert first_deletion_of_dead(state, state.queues["default"]) == dead.finished_ms + 5_000


@pytest.mark.parametrize(
    ("failed", "kept"),
    [
        ({"CANCELLED": 20}, {"CONCLUDED": 2, "CANCELLED": 18}),
        ({"DEAD": 20}, {"CONCLUDED": 2, "DEAD": 20}),
        ({"DEAD": 19, "EXPIRED": 1}, {"CONCLUDED": 2, "DEAD": 19}),
        ({"DEAD": 17}, {"CONCLUDED": 3, "DEAD": 17}),
    ],
)
def test_the_newest_successes_keep_a_tenth_that_displaces_no_dead_job(shop, failed, kept):
    shop.set_queue(retention_jobs=20)
    ids = [given_a_job(shop, status) for status, jobs in {**failed, "CONCLUDED": 5}.items() for _ in range(jobs)]
    assert shop.stats() == kept
    assert shop.statuses(*ids[-2:]) == ["CONCLUDED"] * 2
    assert early_deletions(shop) == {}


def early_deletions(queue, reach=None):
    findings = queue.machine.query(Diagnose(reach)).findings
    return {each.subject: each.detail for each in findings if each.code == "dead_deleted"}


@pytest.mark.parametrize(
    "change", [SetQueue("default", retention_jobs=1), SetBounds(100, 1_500)], ids=["count", "memory"]
)
def test_the_status_says_for_an_hour_that_a_limit_has_deleted_dead_jobs(queue, change, wording):
    for _ in range(2):
        given_a_job(queue, "DEAD")
    queue.perform(change)
    given_a_job(queue, "DEAD")
    queue.restart()
    assert early_deletions(queue) == wording
    assert early_deletions(queue, ("others",)) == {}
    queue.pass_time(3_600_000)
    assert early_deletions(queue) == {}


def test_early_deletions_are_remembered_for_a_limited_number_of_queues(queue, limit):
    limit(QUEUES_MAX=1)
    for name in "ab":
        queue.set_queue(name, retention_jobs=1)
        given_a_dead_job(queue, queue=name)
        given_a_dead_job(queue, queue=name)
        queue.perform(Cancel(queue.enqueue("mail", queue=name)), DropQueue(name))
    assert list(early_deletions(queue)) == ["b"]


def test_the_deletion_of_old_levels_ends_with_the_last_finished_job(queue):
    queue.enqueue("mail", "mail")
    queue.cancel(1)
    state = queue.machine.state
    retention._delete_at_once(state, state.queues["default"], 2)
    assert [job.id for job in state.jobs] == [2]
