"""How many jobs a worker takes ahead, and that none of them begins too late."""

from __future__ import annotations

import time

from cqueue import Context, Job, Worker
from cqueue.testing import LocalQueue
from cqueue.worker.engine.intake import AHEAD_JOBS_MAX, Prefetch
from cqueue.worker.options import tags_of
from cqueue.worker.settings import Connection
from tests.worker.running import eventually


def test_slow_jobs_are_not_prefetched() -> None:
    """None before the first one has ended, nor at four jobs per second."""
    pace = Prefetch(100.0)
    assert pace.ahead(100.0) == 0
    pace.ended(3)
    assert pace.ahead(101.0) == 0
    pace.ended(8)
    assert pace.ahead(102.0) == 2


def test_fast_jobs_are_prefetched_up_to_a_limit() -> None:
    """As many as finish in a quarter of a second."""
    pace = Prefetch(0.0)
    pace.ended(100)
    assert pace.ahead(0.04) == 0, "too short to tell"
    assert pace.ahead(0.1) == 250
    assert pace.ahead(0.1) == 250
    pace.ended(10**6)
    assert pace.ahead(0.2) == AHEAD_JOBS_MAX


def test_the_rate_before_a_pause_is_forgotten() -> None:
    """It is measured again after a long wait for jobs."""
    pace = Prefetch(0.0)
    pace.ended(1_000)
    assert pace.ahead(1.0) == 250
    assert pace.ahead(21.0) == 0


def test_a_coroutine_does_not_begin_after_its_deadline_if_another_blocks_the_event_loop(q: LocalQueue) -> None:
    """The worker has made the tasks of both jobs before the first one blocks."""
    worker, begun = Worker(q.address, concurrency=2), []

    @worker.job("mail")
    async def block(job: Job, _context: Context) -> None:
        begun.append(job.id)
        time.sleep(1.1)  # noqa: ASYNC251 - the fault of a handler that this test is about

    q.enqueue_many([{"type": "mail"}, {"type": "mail", "expires_in_seconds": 1}])
    worker.run(until_empty=True)
    eventually(lambda: q.get(2).status == "EXPIRED")
    assert begun == [1]


def test_the_value_of_a_tag_may_contain_colons() -> None:
    assert tags_of(["host:db:5432", "team:mail"]) == {"host": "db:5432", "team": "mail"}


def test_a_worker_with_fast_jobs_takes_more_than_it_can_run(q: LocalQueue, monkeypatch) -> None:
    """With these constants, the jobs count as fast on any machine."""
    monkeypatch.setattr("cqueue.worker.engine.intake.WINDOW_S", 1e-9)
    monkeypatch.setattr("cqueue.worker.engine.intake.AHEAD_S", 3_600)
    worker, left = Worker(q.address, concurrency=1), []
    worker.job()(lambda _job, _context: left.append(len(q.list_jobs(status="QUEUED").jobs)))
    q.enqueue_many([{}] * 20)
    worker.run(until_empty=True)
    assert left.count(0) > 1


def test_a_worker_takes_its_token_from_the_environment_unless_it_has_a_token_file(monkeypatch) -> None:
    monkeypatch.setenv("CQUEUE_TOKEN", "t")
    assert [Connection(token_file=file).completed().token for file in (None, "token")] == ["t", None]
