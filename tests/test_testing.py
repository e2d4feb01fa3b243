"""`cqueue.testing.queue`: a complete node in this process, with an adjustable clock."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from cqueue import AsyncClient, Client, testing
from cqueue.errors import Refused, Unavailable
from cqueue.server.raft.clock import SystemClock
from cqueue.testing import LocalQueue
from tests.support import eventually

WEEK_S = 7 * 86_400


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue."""
    with testing.queue() as local:
        yield local


def test_a_long_path_for_temporary_files_is_no_obstacle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in the sandboxes of build tools. A unix socket cannot have such a path."""
    directory = tmp_path / ("long" * 25)
    directory.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    with testing.queue() as q:
        q.enqueue()


@pytest.mark.usefixtures("still_clock")
def test_a_delayed_job_is_ready_after_advancing_the_clock(q: LocalQueue) -> None:
    """Without sleeping."""
    q.enqueue("later", delay_seconds=3600)
    q.advance(3599)
    assert q.dequeue() is None
    q.advance(1)
    job = q.dequeue()
    assert job is not None
    assert job.payload == "later"


@pytest.mark.usefixtures("still_clock")
def test_a_still_clock_does_not_move_by_a_millisecond(q: LocalQueue) -> None:
    """Other tests rely on that when they advance the clock exactly to the time at which a job is due."""
    for _ in range(5):
        assert {q.get(q.enqueue()).created_at for _ in range(20)} == {q.now}
        q.advance(0.7)


def test_a_machine_clock_that_is_set_back_takes_nothing_from_an_advance(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Virtual machines correct their time of day now and then."""
    q.enqueue(delay_seconds=3600)
    wall_ms = SystemClock.wall_ms
    monkeypatch.setattr(SystemClock, "wall_ms", lambda clock: wall_ms(clock) - 60_000)
    q.advance(3600)
    assert q.dequeue()


def test_everything_due_has_happened_after_advancing_the_clock(q: LocalQueue) -> None:
    """Leases and jobs have expired, and finished jobs are deleted."""
    q.enqueue_many([{"max_attempts": 1}, {"expires_in_seconds": 60}, {"max_attempts": 2}])
    first, second, third = q.dequeue_many(3)
    q.release(second)
    q.advance(300)
    assert [q.get(job, consistency="stale").status for job in (first, second, third)] == ["DEAD", "EXPIRED", "QUEUED"]
    q.advance(WEEK_S)
    with pytest.raises(Refused) as caught:
        q.get(first)
    assert caught.value.code == "gone"


def test_the_clock_advances_exactly_and_never_backwards(q: LocalQueue) -> None:
    """`now` is the queue's time."""
    before = q.now
    q.advance(WEEK_S)
    assert timedelta(seconds=WEEK_S) <= q.now - before < timedelta(seconds=WEEK_S + 600)
    assert abs(q.get(q.enqueue().id).created_at - q.now) < timedelta(seconds=600)
    with pytest.raises(ValueError, match="seconds"):
        q.advance(-1)


def test_the_age_of_a_waiting_job_follows_the_clock(q: LocalQueue) -> None:
    """Without any other operation, and after one."""
    q.enqueue()
    for hours in (1, 2):
        q.advance(3_600)
        assert 3_600 * hours <= (q.get_queue("default").oldest_age_seconds or 0) < 3_600 * hours + 600
        q.enqueue(queue="other")


def test_a_waiting_consumer_gets_a_job_that_becomes_due(q: LocalQueue) -> None:
    """It is woken by advancing the clock."""
    q.enqueue("later", delay_seconds=30)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(q.dequeue, wait=60)
        eventually(lambda: q.cluster().consumers_waiting)
        q.advance(30)
        job = waiting.result(timeout=30)
    assert job is not None


def test_any_client_can_use_the_address(q: LocalQueue) -> None:
    """Like that of a served node."""

    async def awaited() -> None:
        async with AsyncClient(q.address) as client:
            await client.enqueue("awaited")

    asyncio.run(awaited())
    with Client(q.address) as client, client.stream(credit=5) as stream, closing(client.events(after="0.0")) as events:
        jobs = [next(stream)]  # first, so that the order of the events is certain
        stream.enqueue("pushed")
        jobs.append(next(stream))
        assert [job.payload for job in jobs] == ["awaited", "pushed"]
        assert [one.status for one in stream.conclude_many(jobs)] == ["CONCLUDED"] * 2
        assert [next(events).event for _ in range(2)] == ["enqueue", "hand_out"]


def test_queues_are_independent(q: LocalQueue) -> None:
    """They share neither jobs nor time."""
    with testing.queue() as other:
        q.enqueue("mine", delay_seconds=60)
        other.advance(WEEK_S)
        assert other.stats().total == 0
        assert q.dequeue() is None
    q.advance(60)
    assert q.dequeue() is not None


def test_a_closed_queue_leaves_no_thread_and_no_socket() -> None:
    """Its address cannot be reached any more."""
    before = set(threading.enumerate())
    with testing.queue() as q:
        q.enqueue()
        address = q.address
    assert set(threading.enumerate()) - before == set()
    with Client(address, timeout_s=0.01) as client, pytest.raises(Unavailable):
        client.enqueue()


@pytest.mark.usefixtures("subprocesses")
def test_the_fixture_gives_each_test_an_empty_queue(tmp_path: Path) -> None:
    """In a separate pytest run that only has the plugin."""
    (tmp_path / "test_mine.py").write_text(
        "def test_one(cqueue_queue):\n"
        "    assert cqueue_queue.enqueue().id == 1\n"
        "def test_two(cqueue_queue):\n"
        "    assert cqueue_queue.enqueue().id == 1\n"
    )
    ran = subprocess.run(
        [
            sys.executable,
            "-W",
            "error",
            "-m",
            "pytest",
            "-q",
            "-p",
            "no:schemathesis",  # it takes two seconds to load
            "-p",
            "cqueue.pytest_plugin",
            "-p",
            "no:cacheprovider",
            str(tmp_path),
        ],
        capture_output=True,
        check=False,
        text=True,
        cwd=tmp_path,
    )
    assert "2 passed" in ran.stdout, ran.stdout + ran.stderr


@pytest.mark.usefixtures("subprocesses")
def test_the_plugin_loads_the_server_only_when_used() -> None:
    """Every run of pytest loads the plugin where cqueue is installed."""
    asked = subprocess.run(
        [sys.executable, "-c", "import cqueue.pytest_plugin, sys; print(*sys.modules)"],
        capture_output=True,
        check=True,
        text=True,
    )
    assert {name for name in asked.stdout.split() if name in {"flask", "gevent", "gunicorn", "pysyncobj"}} == set()
