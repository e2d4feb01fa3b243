"""An application keeps its tests: tasks that run at once, async tests, frozen clocks, and its own libraries."""

import asyncio
import os
import subprocess
import sys
import threading
from pathlib import Path
from unittest import mock

import pytest

from cqueue import App, JobFailed, JobNotFinished, Retry, context
from cqueue.tasks import nodes_for_tests


@pytest.fixture
def app():
    return App()


def test_an_immediate_task_runs_when_its_call_is_sent_and_due(q, app):
    q.immediate, seen = True, []
    note = app.task(name="note")(lambda value: seen.append(value))  # noqa: PLW0108 - a task needs a named parameter
    note.enqueue((1, 2))
    note.using(delay_seconds=3600).enqueue("late")
    with app.collect():
        note.enqueue("collected")
        assert seen == [[1, 2]]
    app.enqueue_many([note.using(queue="other").call("many")])
    assert seen == [[1, 2], "collected", "many"]
    q.advance(3600)
    assert seen[3:] == ["late"]


def test_an_immediate_task_may_enqueue_for_another_app_from_its_own_thread(q, app):
    q.immediate, seen = True, []
    inner = App(queue="inner").task(name="inner")(lambda: seen.append("inner"))

    @app.task
    def outer() -> None:
        thread = threading.Thread(target=inner.enqueue)
        thread.start()
        thread.join()
        context().sleep("night", 3600)

    outer.enqueue()
    assert seen == ["inner"]


def test_the_exception_of_an_immediate_task_is_raised_at_its_call(q, app):
    q.immediate = True

    @app.task(backoff=3600)
    def poll() -> None:
        raise Retry

    with pytest.raises(ZeroDivisionError):
        app.task(name="bug", backoff=3600)(lambda: 1 / 0).enqueue()
    with pytest.raises(JobFailed):
        app.task(name="no_json")(lambda: sys).enqueue()
    assert poll.enqueue().status() == "SCHEDULED"


def test_a_result_without_a_worker_names_the_remedy(q, app, monkeypatch):
    monkeypatch.setattr(nodes_for_tests, "_NO_WORKER_S", 0)
    with pytest.raises(JobNotFinished, match="run_due"):
        app.task(name="idle")(lambda: None).enqueue().result(None)


@pytest.mark.parametrize("immediate", [False, True])
def test_an_async_test_runs_tasks_in_its_own_loop(q, app, immediate):
    q.immediate, loops = immediate, []

    @app.task
    async def query() -> None:
        loops.append(await context().step_async("loop", lambda: id(asyncio.get_running_loop())))

    async def test():
        await query.enqueue_async()
        if not immediate:
            await q.run_due_async(app)
        assert loops == [id(asyncio.get_running_loop())]
        await app.async_client.close()

    asyncio.run(test())


FROZEN = """
from __future__ import annotations
import asyncio, sys
from datetime import UTC, datetime, timedelta
import freezegun, time_machine
import cqueue

library, order, server = sys.argv[1:]
freeze = freezegun.freeze_time if library == "freezegun" else lambda at: time_machine.travel(at, tick=False)
if server == "outside":
    sys.modules["gunicorn"] = None

async def age(born: datetime) -> int:
    await asyncio.sleep(0.01)
    return (datetime.now(UTC) - born).days

def check(q, move):
    app, now = cqueue.App(), datetime.now(UTC)
    handle = app.task(age).using(run_at=now + timedelta(days=1)).enqueue(now)
    q.run_due(app)
    assert handle.status() == "SCHEDULED" and abs(handle.job().created_at - now) < timedelta(hours=1)
    try:
        handle.result(0.01)
    except cqueue.JobNotFinished:
        move(now + timedelta(days=1))
    q.run_due(app)
    q.status()
    return handle.result()

past = datetime(2024, 5, 1, tzinfo=UTC)
if order == "frozen first":
    with freeze(past) as frozen, cqueue.testing.queue() as q:
        assert check(q, frozen.move_to) == 1
else:
    with cqueue.testing.queue() as q, freeze(past) as frozen:
        assert check(q, frozen.move_to) == 1
with cqueue.testing.queue() as q:
    assert check(q, lambda _: q.advance(86_401)) == 0
"""


@pytest.mark.release
@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    "case",
    [
        ("freezegun", "frozen first", "inside"),
        ("freezegun", "queue first", "inside"),
        ("freezegun", "queue first", "outside"),
        ("time-machine", "queue first", "inside"),
        ("time-machine", "frozen first", "outside"),
    ],
    ids="-".join,
)
def test_the_queue_follows_a_frozen_time_and_the_next_test_is_unharmed(case):
    variables = os.environ | {"PATH": str(Path(sys.executable).parent)}
    subprocess.run([sys.executable, "-c", FROZEN, *case], env=variables, check=True, timeout=120)


def test_a_test_may_mock_the_sleeps_of_its_tasks(q, app):
    @app.task
    async def nap() -> None:
        await asyncio.sleep(600)

    q.immediate = True
    with mock.patch("asyncio.sleep") as sleep:
        nap.enqueue()
    assert sleep.mock_calls == [mock.call(600)]


def test_the_retry_of_a_failed_task_does_not_fail_a_later_call(q, app):
    q.immediate = True
    with pytest.raises(ZeroDivisionError):
        app.task(name="bug", backoff=3600)(lambda: 1 / 0).enqueue()
    q.update(1, delay_seconds=0)
    assert app.task(name="fine")(lambda: 5).enqueue().result() == 5
    assert q.get(1).attempt == 2


def test_an_immediate_task_that_waits_for_another_task_fails_at_once(q, app):
    q.immediate, inner = True, app.task(name="inner")(lambda: 1)
    with pytest.raises(JobNotFinished, match="gather"):
        app.task(name="outer", backoff=3600)(lambda: inner.enqueue().result(None)).enqueue()


LEAVES_A_CLIENT = """
import gc
from cqueue import App, AsyncClient, testing

app, clients = App(), []

@app.task
async def call() -> None:
    clients.append(AsyncClient(q.address))
    await clients[0].enqueue(1, queue="other")

with testing.queue() as q:
    handle = call.enqueue()
    q.run_due(app)
    handle.result()
clients.clear()
gc.collect()
"""


@pytest.mark.usefixtures("subprocesses")
def test_tests_end_without_a_warning_if_a_task_has_left_an_async_client_open():
    ended = subprocess.run([sys.executable, "-c", LEAVES_A_CLIENT], capture_output=True, text=True, check=False)

    assert (ended.returncode, ended.stderr) == (0, "")
