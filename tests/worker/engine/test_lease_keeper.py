"""The lease keeper without its process: shared memory is the input, and time is an argument."""

from __future__ import annotations

import itertools
import os
import threading
import time
from collections.abc import Iterator

import pytest

from cqueue import logs
from cqueue.client.models import Job
from cqueue.server.core.types import constants
from cqueue.testing import LocalQueue
from cqueue.worker import failures
from cqueue.worker.engine import lease_keeper
from cqueue.worker.engine.lease_keeper import LeaseKeeper
from cqueue.worker.processes import held_jobs
from cqueue.worker.processes.held_jobs import BEGUN, STOPPING, TAKEN, HeldJobs, KeeperNotice

LEASE_S = 60


@pytest.fixture
def held() -> Iterator[HeldJobs]:
    """Shared memory for eight jobs."""
    descriptor = held_jobs.create(8)
    yield HeldJobs(descriptor)
    os.close(descriptor)


def keeper_of(held: HeldJobs, q: LocalQueue, consumer: str | None = None) -> LeaseKeeper:
    """A lease keeper whose worker must not be killed."""
    client = {"nodes": [q.address]}
    return LeaseKeeper(
        held, os.getppid(), lease_seconds=LEASE_S, consumer=consumer, is_replaceable=False, client=client
    )


def hold(held: HeldJobs, q: LocalQueue, *states: int) -> list[Job]:
    """Dequeue jobs with one attempt each, and put them into these states."""
    q.enqueue_many([{"max_attempts": 1} for _ in states])
    jobs = q.dequeue_many(len(states), lease_seconds=LEASE_S, consumer="dead")
    for row, (job, state) in enumerate(zip(jobs, states, strict=True)):
        held.ids[row], held.tokens[row], held.states[row] = job.id, job.lease_token or 0, state
        held.taken_s[row] = time.monotonic()
    return jobs


def statuses(q: LocalQueue, jobs: list[Job]) -> list[str]:
    """The current statuses of the jobs."""
    return [q.get(job.id).status for job in jobs]


def test_jobs_of_a_dead_worker_are_settled_by_their_progress(q: LocalQueue, held: HeldJobs, wording) -> None:
    """Not started: released; returned without a result: concluded; running: failed."""
    jobs = hold(held, q, TAKEN, BEGUN, BEGUN)
    held.done[1] = held.tokens[1]
    keeper_of(held, q).settle()
    assert statuses(q, jobs) == ["QUEUED", "CONCLUDED", "DEAD"]
    assert q.get(jobs[0].id).attempt == 0
    assert q.get(jobs[2].id).errors[0].error == wording


def test_jobs_of_a_worker_that_was_stopping_are_released(q: LocalQueue, held: HeldJobs) -> None:
    """None of them crashed it."""
    jobs = hold(held, q, TAKEN, BEGUN)
    held.flags[0] = STOPPING
    keeper_of(held, q).settle()
    assert statuses(q, jobs) == ["QUEUED", "QUEUED"]


def test_jobs_in_a_response_that_a_dead_worker_never_read_are_released(q: LocalQueue, held: HeldJobs) -> None:
    """Jobs of other consumers stay leased."""
    jobs = hold(held, q, TAKEN, BEGUN)
    held.states[0] = held.states[1] = held_jobs.FREE
    q.enqueue()
    other = q.dequeue(consumer="alive")
    keeper_of(held, q, consumer="dead").settle()
    assert statuses(q, jobs) == ["QUEUED", "QUEUED"]
    assert other is not None
    assert q.get(other.id).status == "IN_PROGRESS"


def test_jobs_that_may_have_crashed_a_worker_without_a_parent_are_retried_apart(q: LocalQueue, held: HeldJobs) -> None:
    """Each at another time."""
    q.configure_queue("default", max_attempts=2)
    jobs = q.enqueue_many([{}, {}, {}])
    for row, job in enumerate(q.dequeue_many(3, lease_seconds=LEASE_S)):
        held.ids[row], held.tokens[row], held.states[row] = job.id, job.lease_token or 0, BEGUN
    keeper_of(held, q).settle()
    times = [q.get(job.id).run_at for job in jobs]
    assert None not in times
    gaps = [(later - earlier).total_seconds() for earlier, later in itertools.pairwise(times)]  # type: ignore[operator]
    assert gaps == [lease_keeper.APART_S] * 2


def test_a_silent_worker_keeps_running_jobs_and_loses_waiting_ones(q: LocalQueue, held: HeldJobs, wording) -> None:
    """Jobs over their time limit fail; the worker is notified of both."""
    jobs = hold(held, q, TAKEN, BEGUN, BEGUN)
    now_s = time.monotonic()
    held.due_s[2], held.limit_s[2] = now_s - 5, 5.0
    keeper = keeper_of(held, q)
    for _ in range(lease_keeper.SILENT_TICKS + 3):
        keeper.tick(now_s)
    assert statuses(q, jobs) == ["QUEUED", "IN_PROGRESS", "DEAD"]
    assert q.get(jobs[2].id).errors[0].error == wording
    answers = [held.answer_to(row, held.tokens[row]) for row in range(3)]
    assert answers == [KeeperNotice.CLAIMED, None, KeeperNotice.TIMED_OUT]


def test_a_job_that_starts_while_it_is_claimed_stays_with_its_worker(q: LocalQueue, held: HeldJobs) -> None:
    """The keeper withdraws its claim."""
    (job,) = hold(held, q, TAKEN)
    keeper = keeper_of(held, q)
    now_s = time.monotonic()
    while held.answers[0] != KeeperNotice.CLAIMED:
        keeper.tick(now_s)
    held.states[0] = BEGUN
    keeper.tick(now_s)
    assert held.answers[0] == 0
    assert statuses(q, [job]) == ["IN_PROGRESS"]


def test_leases_are_extended_and_cancellations_are_passed_on(q: LocalQueue, held: HeldJobs) -> None:
    """Every sixth of a lease, in one request."""
    jobs = hold(held, q, BEGUN, BEGUN)
    keeper = keeper_of(held, q)
    q.cancel(jobs[1].id)
    before = q.index
    now_s = time.monotonic() + LEASE_S / 6
    held.clock[0] = now_s
    keeper.tick(now_s)
    assert q.get(jobs[0].id).attempt == 1
    assert q.index == before + 1
    assert held.taken_s[0] == now_s
    assert held.answer_to(1, held.tokens[1]) is KeeperNotice.CANCEL_REQUESTED


@pytest.mark.parametrize("computes", [False, True])
def test_the_keeper_gives_heartbeats_for_a_silent_worker_only_while_a_handler_computes(
    q, held, tmp_path, monkeypatch, computes
):
    hold(held, q, BEGUN)
    times, path = itertools.count(step=int(computes)), tmp_path / "alive"
    monkeypatch.setattr(lease_keeper, "processor_time", lambda _pid: next(times))
    keeper = LeaseKeeper(
        held, 0, lease_seconds=LEASE_S, consumer=None, is_replaceable=False, client={}, heartbeat_file=str(path)
    )
    for _ in range(lease_keeper.SILENT_TICKS + 2):
        path.unlink(missing_ok=True)
        keeper.tick(0.0)
    assert path.exists() == computes


def test_the_worker_learns_of_a_lease_that_the_keeper_could_not_extend(q: LocalQueue, held: HeldJobs) -> None:
    lost, _ = hold(held, q, BEGUN, BEGUN)
    q.release(lost)
    now_s = held.clock[0] = time.monotonic() + LEASE_S / 6
    keeper_of(held, q).tick(now_s)
    assert [held.answer_to(row, held.tokens[row]) for row in range(2)] == [KeeperNotice.LOST, None]


def test_a_job_that_a_dead_worker_has_handed_to_its_solo_process_stays_leased(q: LocalQueue, held: HeldJobs) -> None:
    jobs = hold(held, q, held_jobs.FREE, held_jobs.FREE)
    held.handed_over[0] = held.tokens[0]
    keeper_of(held, q, consumer="dead").settle()
    assert statuses(q, jobs) == ["IN_PROGRESS", "QUEUED"]


@pytest.mark.parametrize("is_fork", [False, True])
@pytest.mark.parametrize("is_dead", [False, True])
def test_the_keeper_reports_a_dead_job_as_its_worker_would(q, held, monkeypatch, is_fork, is_dead) -> None:
    """With the worker's settings for the log, which a fork has already. Sentry gets its events before the exit."""
    calls, settings = [], ("info", "json")
    monkeypatch.setattr(logs, "configured", lambda: settings if is_fork or calls else None)
    monkeypatch.setattr(logs, "configure", lambda *given: calls.append(given))
    monkeypatch.setattr(failures, "report_job", lambda job, _text, is_last: calls.append((job.id, is_last)))
    monkeypatch.setattr(failures, "flush", lambda: calls.append("flush"))
    hold(held, q, BEGUN)
    held.due_s[0], client = 1, {"nodes": [q.address]}
    keeper = LeaseKeeper(held, 0, lease_seconds=5, consumer=None, is_replaceable=False, client=client, logs=settings)
    if is_dead:
        keeper.settle()
    else:
        for _ in range(lease_keeper.SILENT_TICKS):
            keeper.tick(5)
    assert calls == [settings] * (not is_fork) + [(1, True), "flush"]


@pytest.mark.parametrize(("lease_s", "is_loaded"), [(1, True), (LEASE_S, False)])
def test_only_a_keeper_of_short_leases_loads_its_client_at_once(q, held, monkeypatch, lease_s, is_loaded) -> None:
    monkeypatch.setattr(lease_keeper, "spare_this_process", lambda: None)
    keeper = LeaseKeeper(
        held, -1, lease_seconds=lease_s, consumer=None, is_replaceable=False, client={"nodes": [q.address]}
    )
    keeper.run()
    assert (keeper._client is not None) == is_loaded


def test_only_a_job_that_will_repeat_its_work_gets_a_line_in_its_log(q, held, monkeypatch, wording) -> None:
    monkeypatch.setattr(lease_keeper, "HANDED_BACK_S", 600)
    jobs = hold(held, q, BEGUN, TAKEN, BEGUN)
    held.answer(2, held.tokens[2], KeeperNotice.CANCEL_REQUESTED)
    held.flags[0] = STOPPING
    keeper_of(held, q).settle()
    assert [len(q.log(job).lines) for job in jobs] == [1, 0, 0]
    assert q.log(jobs[0]).lines[0].text == wording


def test_a_job_is_handed_back_although_its_log_line_gets_no_response(q, held, monkeypatch) -> None:
    jobs, keeper, is_over = hold(held, q, BEGUN), keeper_of(held, q), threading.Event()
    monkeypatch.setattr(keeper._connect(), "progress_many", lambda *_, **__: [is_over.wait()])
    held.flags[0] = STOPPING
    keeper.settle()
    is_over.set()
    assert statuses(q, jobs) == ["QUEUED"]


def test_a_long_lease_is_extended_within_the_grace_after_a_suspend(q: LocalQueue, held: HeldJobs) -> None:
    """The worker's clock does not count a suspend, so the lease seems young."""
    (job,) = hold(held, q, TAKEN)
    client = {"nodes": [q.address]}
    keeper = LeaseKeeper(held, os.getppid(), lease_seconds=3_600, consumer=None, is_replaceable=False, client=client)
    keeper.tick(time.monotonic())
    held.clock[0] = time.monotonic()  # The worker runs.
    keeper.tick(time.monotonic() + constants.GRACE_MS_MAX / 3_000)
    assert q.get(job.id).lease_expires_at > job.lease_expires_at
