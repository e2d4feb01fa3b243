"""A job that no handler has begun has used up nothing."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.feature_level import level_of, without_ignorable
from cqueue.server.core.types.jobs import GroupKeys, Job, Unique
from cqueue.server.core.types.operations import Held, Release, SetLimit
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import LEASE_MS, START_MS, Driver

SECOND_MS = 1_000
SLOW = 1
"""A rate of one job in 1,000 seconds, which refills nothing during a test."""

pytestmark = pytest.mark.usefixtures("soundness")


def give_back(queue: Driver, jobs: list[Job]) -> None:
    """Release jobs that were taken ahead."""
    queue.perform(Release.of_unbegun(jobs))


def given_a_burst_of_two(queue: Driver, rate: str) -> None:
    """Five jobs, of which one rate limit allows two."""
    keys = None
    if rate == "queue":
        queue.set_queue(rate_milli=SLOW, rate_burst=2)
    elif rate == "limit_key":
        queue.set_queue(key_rate_milli=SLOW, key_rate_burst=2)
        keys = GroupKeys(limit="ann")
    else:
        queue.perform(SetLimit("api", LimitSettings(rate_milli=SLOW, rate_burst=6)))
        keys = GroupKeys(shared="api", weight=3)
    queue.enqueue(*["mail"] * 5, group_keys=keys)


@pytest.mark.parametrize("rate", ["queue", "limit_key", "shared_limit"])
def test_each_kind_of_rate_is_refunded_however_often_jobs_come_back(queue: Driver, rate: str) -> None:
    """Also after a restart between the hand-out and the release. No attempt is counted."""
    given_a_burst_of_two(queue, rate)
    for _ in range(3):
        jobs = queue.dequeue(5)
        assert [(job.id, job.attempt) for job in jobs] == [(1, 1), (2, 1)]
        queue.restart()
        give_back(queue, jobs)


@pytest.mark.parametrize("rate", ["queue", "limit_key", "shared_limit"])
def test_other_releases_and_lost_leases_refund_nothing(queue: Driver, rate: str) -> None:
    """A handler may have called the limited service."""
    given_a_burst_of_two(queue, rate)
    queue.dequeue(5)
    queue.release(1)
    queue.pass_time(2 * LEASE_MS)
    assert queue.dequeue(5) == []


@pytest.mark.parametrize("keys", [GroupKeys(limit="ann"), GroupKeys(shared="api")])
def test_a_limit_without_a_rate_only_gets_its_place_back(queue: Driver, keys: GroupKeys) -> None:
    """One job may be in progress, before and after."""
    queue.set_queue(key_max_in_progress=1)
    queue.perform(SetLimit("api", LimitSettings(max_in_progress=1)))
    queue.enqueue("mail", "mail", group_keys=keys)
    give_back(queue, queue.dequeue(2))
    assert queue.dequeue_ids(2) == [1]


def test_a_refund_stops_at_the_burst(queue: Driver) -> None:
    """The bucket has filled up while the jobs were held."""
    queue.set_queue(rate_milli=1_000, rate_burst=2)
    queue.enqueue(*["mail"] * 5)
    jobs = queue.dequeue(5)
    queue.pass_time(10 * SECOND_MS)
    give_back(queue, jobs)
    assert queue.dequeue_ids(5) == [1, 2]


def test_a_job_that_was_cancelled_meanwhile_ends_and_refunds(queue: Driver) -> None:
    """The next job gets its share of the rate."""
    given_a_burst_of_two(queue, "queue")
    jobs = queue.dequeue(5)
    queue.cancel(1)
    give_back(queue, jobs[:1])
    assert (queue.status(1), queue.dequeue_ids(5)) == ("CANCELLED", [3])


def test_a_job_that_was_superseded_meanwhile_refunds_for_its_successor(queue: Driver) -> None:
    """Otherwise a debounced job would wait for a rate that no job has used."""
    queue.set_queue(rate_milli=SLOW, rate_burst=1)
    debounced = {"unique": Unique("k", "queued"), "debounce_ms": 0}
    queue.enqueue("mail", **debounced)
    jobs = queue.dequeue()
    queue.enqueue("mail", **debounced)
    give_back(queue, jobs)
    assert (queue.status(1), queue.dequeue_ids()) == ("CANCELLED", [2])


def test_the_expiry_of_the_queue_goes_on_from_its_start(queue: Driver) -> None:
    """Each answer shows the same deadline to the worker."""
    queue.set_queue(expires_in_ms=10 * SECOND_MS)
    queue.enqueue("mail")
    for _ in range(3):
        [job] = queue.dequeue()
        assert job.details.expires_ms == START_MS + 10 * SECOND_MS
        queue.pass_time(3 * SECOND_MS)
        give_back(queue, [job])
    queue.pass_time(SECOND_MS - 1)
    assert queue.status(1) == "QUEUED"
    queue.pass_time(1)
    assert queue.status(1) == "EXPIRED"


def test_a_pause_while_a_worker_held_the_job_is_not_counted(queue: Driver) -> None:
    """The queue remembers the pause although it had no ready job then."""
    queue.set_queue(expires_in_ms=10 * SECOND_MS)
    queue.enqueue("mail")
    jobs = queue.dequeue()
    queue.set_queue(paused=True)
    queue.pass_time(30 * SECOND_MS)
    queue.set_queue(paused=False)
    give_back(queue, jobs)
    queue.pass_time(10 * SECOND_MS - 1)
    assert queue.status(1) == "QUEUED"
    queue.pass_time(1)
    assert queue.status(1) == "EXPIRED"


def test_a_job_that_has_run_before_does_not_begin_to_expire(queue: Driver) -> None:
    """Its retry was taken ahead. The expiry of a queue is for jobs that never had a consumer."""
    queue.set_queue(expires_in_ms=SECOND_MS)
    queue.enqueue("mail")
    queue.dequeue()
    queue.fail(1, retry_in_ms=0)
    give_back(queue, queue.dequeue())
    queue.pass_time(LEASE_MS)
    assert (queue.status(1), queue.job(1).attempt) == ("QUEUED", 1)


def test_a_job_keeps_its_turn_before_the_next_of_its_order_key(queue: Driver) -> None:
    """The second job is never handed out first."""
    queue.enqueue("mail", "mail", order_key="k")
    give_back(queue, queue.dequeue(2))
    assert queue.dequeue_ids(2) == [1]


def test_a_job_that_was_leased_before_an_upgrade_counts_as_had(queue: Driver) -> None:
    """Level 4 did not store whether an earlier consumer had begun the job, so the job must not expire."""
    queue.level = 4
    queue.enqueue("mail")
    jobs = queue.dequeue()
    queue.level = 6
    queue.set_queue(expires_in_ms=SECOND_MS)
    give_back(queue, jobs)
    queue.pass_time(LEASE_MS)
    assert queue.status(1) == "QUEUED"


def test_older_levels_get_an_ordinary_release() -> None:
    """A worker of this version can give jobs back during an upgrade."""
    release = Release([Held(1, 7, is_unbegun=True)])
    assert level_of(release) == 6
    assert without_ignorable(release, 5) == Release([Held(1, 7)])
    assert without_ignorable(release, 6) is release
