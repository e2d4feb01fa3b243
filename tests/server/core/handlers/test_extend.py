"""Extend and progress: what a consumer reports while it works."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types.operations import Extend, Extension, Progress, Report
from cqueue.server.core.types.results import Done
from tests.server.core.driver import LEASE_MS, START_MS, Driver, given_a_job


def test_an_extended_lease_is_measured_from_the_time_of_the_request(queue: Driver) -> None:
    """Not from its old end, so repeated extensions do not add up."""
    queue.enqueue("mail")
    [job] = queue.dequeue(lease_ms=10_000)
    queue.now_ms += 9_000
    assert queue.extend(1, job.lease_token, 10_000) == "IN_PROGRESS"
    assert queue.job(1).due_ms == START_MS + 19_000
    queue.pass_time(9_999)
    assert queue.status(1) == "IN_PROGRESS"
    queue.pass_time(1)
    assert queue.status(1) == "QUEUED"


def test_a_lease_can_be_made_shorter(queue: Driver) -> None:
    """By an extension that ends earlier."""
    queue.enqueue("mail")
    queue.dequeue(lease_ms=10_000)
    queue.extend(1, lease_ms=1_000)
    queue.pass_time(1_000)
    assert queue.status(1) == "QUEUED"


def test_an_extend_without_a_time_uses_the_lease_time_of_the_job(queue: Driver) -> None:
    """Not that of the dequeue."""
    queue.enqueue("mail", lease_ms=7_000)
    queue.dequeue(lease_ms=1_000)
    queue.extend(1, lease_ms=0)
    assert queue.machine.next_due_ms() == START_MS + 7_000


@pytest.mark.parametrize("slice_jobs", [0, 1_000])
def test_a_lease_that_has_just_ended_cannot_be_extended(
    queue: Driver, limit: Callable[..., None], slice_jobs: int
) -> None:
    """Whether or not the sweep has processed it."""
    queue.enqueue("mail")
    [job] = queue.dequeue()
    limit(SWEEP_JOBS_MAX=slice_jobs)
    queue.now_ms += LEASE_MS
    assert queue.extend(1, job.lease_token) == "lease_lost"
    assert queue.status(1) == "QUEUED"


def test_only_the_consumer_that_holds_a_job_can_extend_its_lease(queue: Driver) -> None:
    """A job that is not leased cannot be extended at all."""
    queue.enqueue("mail")
    [job] = queue.dequeue()
    assert queue.extend(1, job.lease_token + 1) == "lease_lost"
    assert queue.extend(given_a_job(queue, "CONCLUDED")) == "not_in_progress"
    assert queue.job(1).due_ms == START_MS + LEASE_MS


def test_a_progress_report_does_not_change_the_lease(queue: Driver) -> None:
    """Values that a later report omits stay."""
    queue.enqueue("mail")
    [job] = queue.dequeue()
    queue.now_ms += 10
    assert queue.progress(1, job.lease_token, 30, "fetched") == "IN_PROGRESS"
    queue.now_ms += 10
    queue.progress(1, percent=60)
    said = queue.details(1)
    assert (said.percent, said.note, said.progress_ms) == (60, "fetched", START_MS + 20)
    queue.progress(1, note="")
    assert (queue.details(1).percent, queue.details(1).note) == (60, "")
    assert queue.job(1).due_ms == START_MS + LEASE_MS
    assert queue.events(1) == ["enqueue", "hand_out"]


def test_the_next_attempt_begins_without_progress(queue: Driver) -> None:
    """The last report is shown until then. On a finished job it stays."""
    queue.enqueue("mail", "mail")
    queue.dequeue(2)
    queue.progress(1, percent=30, note="fetched")
    queue.progress(2, percent=90)
    queue.fail(1, retry_in_ms=0)
    queue.conclude(2)
    assert (queue.details(1).percent, queue.details(2).percent) == (30, 90)
    queue.dequeue()
    assert (queue.details(1).percent, queue.details(1).note, queue.details(1).progress_ms) == (None, None, 0)


def test_progress_of_a_job_that_is_not_leased_is_refused(queue: Driver) -> None:
    """So is progress with an outdated lease token."""
    queue.enqueue("mail")
    assert queue.progress(1, percent=1) == "not_in_progress"
    [job] = queue.dequeue()
    assert queue.progress(1, job.lease_token + 1, 1) == "lease_lost"
    assert queue.job(1).details is None


def test_extend_and_progress_report_a_cancel_request(queue: Driver) -> None:
    """Both still take effect."""
    queue.enqueue("mail", "mail")
    queue.dequeue(2)
    queue.cancel(2)
    extended, told = queue.perform(
        Extend([Extension(1), Extension(2)]), Progress([Report(1, None, 5), Report(2, None, 5)])
    )
    for settled in (extended, told):
        assert settled.outcomes == [Done("IN_PROGRESS"), Done("IN_PROGRESS", cancel_requested=True)]
    assert queue.details(2).percent == 5
