"""A leased job takes the options that its consumer declares, unless the job or its queue has a value."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.feature_level import LEVEL, V0_8
from cqueue.server.core.types.jobs import Backoff, Cleanup, Options
from cqueue.server.core.types.operations import Dequeue, Idempotent, Progress, Report
from cqueue.server.core.types.settings import RETRY_DEFAULTS
from tests.server.core.driver import LEASE_MS, Driver

pytestmark = pytest.mark.usefixtures("soundness")

OF_TASK = Backoff("fixed", 7, 7)
OTHER = Backoff("fixed", 9, 9)
DEFAULTS = Options(max_attempts=1, backoff=OF_TASK, on_failure="refund", cleanup_max_attempts=3)


def take(queue: Driver, **of: object) -> tuple[int, Backoff | None, str]:
    """Lease a job and send it the defaults. Returns its own values."""
    [job] = queue.dequeue(**of)
    queue.settle(Progress([Report(job.id, job.lease_token, defaults=DEFAULTS)]))
    return queue.job(job.id).max_attempts, queue.details(job.id).backoff, queue.job(job.id).cleanup.type


def test_a_crash_after_the_defaults_starts_the_cleanup(queue: Driver) -> None:
    queue.enqueue("order")
    assert take(queue) == (1, OF_TASK, "refund")
    queue.restart()
    queue.pass_time(LEASE_MS)
    assert (queue.status(1), queue.job(2).type, queue.job(2).max_attempts) == ("DEAD", "refund", 3)


def test_the_values_of_the_job_win(queue: Driver) -> None:
    queue.enqueue("order", max_attempts=5, backoff=OTHER, on_failure="apologise")
    assert take(queue) == (5, OTHER, "apologise")


def test_the_settings_of_the_queue_win(queue: Driver) -> None:
    queue.set_queue(max_attempts=9, backoff=OTHER)
    queue.enqueue("order")
    assert take(queue) == (0, None, "refund")


def test_a_lease_that_was_lost_before_the_defaults_leaves_this_attempt(queue: Driver) -> None:
    queue.enqueue("order")
    queue.dequeue()
    queue.pass_time(LEASE_MS)
    assert take(queue) == (2, OF_TASK, "refund")


def test_a_cleanup_gets_no_cleanup_and_a_dead_letter_gets_nothing(queue: Driver) -> None:
    queue.set_queue(dead_letter_queue="failed")
    queue.enqueue("order", on_failure="refund")
    queue.dequeue()
    queue.fail(1, retryable=False)
    assert take(queue, queues=("failed",))[:2] == (0, None)
    take(queue)
    assert queue.job(2).cleanup == Cleanup(failed_id=1)


@pytest.mark.parametrize("leases", [0, 1, 30])
def test_a_job_that_has_run_before_level_9_stays_unchanged(leases: int) -> None:
    """Also if its history has forgotten that run. A job that has only waited takes the defaults."""
    queue = Driver(V0_8)
    queue.enqueue("order")
    for _ in range(leases):
        assert take(queue) == (0, None, "")
        queue.release(1)
        queue.level = LEVEL
    queue.level = LEVEL
    queue.pass_time(1)
    queue.restart()
    assert take(queue) == ((0, None, "") if leases else (1, OF_TASK, "refund"))


def test_a_queue_that_has_chosen_the_default_values_wins_until_they_are_unset(queue):
    queue.set_queue(**RETRY_DEFAULTS, set_to_default=("backoff", "max_attempts"))
    queue.set_queue(lease_ms=LEASE_MS)
    queue.restart()
    queue.enqueue("order", "order")
    assert take(queue) == (0, None, "refund")
    queue.set_queue(max_attempts=RETRY_DEFAULTS["max_attempts"])
    assert take(queue) == (1, None, "refund")


def test_a_dequeue_and_its_repetition_show_chosen_default_attempts_as_those_of_the_job(queue):
    """The stored job keeps following its queue."""
    queue.set_queue(max_attempts=5, set_to_default=("max_attempts",))
    queue.enqueue("order")
    queue.enqueue("order", max_attempts=2)
    for _ in range(2):
        [dequeued] = queue.perform(Idempotent("key", b"", Dequeue(2)))
        assert [job.max_attempts for job in dequeued.jobs] == [5, 2]
    assert queue.job(1).max_attempts == 0
