"""An edit during a run adds a job, unless the running job itself makes the edit."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest

from cqueue import App

DEBOUNCE = {"unique_key": "index 7", "unique_replace": True}


@pytest.fixture
def app(q):
    return App(q.address)


def in_thread(call):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(call).result()


@pytest.mark.parametrize("how", ["task", "thread", "client", "collect"])
def test_the_own_save_of_a_task_neither_adds_a_job_nor_replaces_a_newer_edit(app, q, how):
    runs = []

    def save():
        if how == "client":
            q.enqueue({"version": 0}, type=index.name, **DEBOUNCE)
        elif how == "collect":
            with app.collect():
                debounced.enqueue(0)
        else:
            debounced.enqueue(0)

    @app.task
    def index(version: int) -> None:
        runs.append(version)
        if version == 1:
            contextvars.Context().run(debounced.enqueue, 2)
        if how == "thread":
            in_thread(save)
        else:
            save()

    debounced = index.using(**DEBOUNCE)
    debounced.enqueue(1)
    q.run_due(app)
    assert runs == [1, 2]


def test_an_async_task_does_not_debounce_itself(app, q):
    @app.task
    async def index() -> None:
        await asyncio.create_task(index.using(**DEBOUNCE).enqueue_async())

    index.using(**DEBOUNCE).enqueue()
    q.run_due(app)
    assert [job.status for job in q.iter_jobs()] == ["CONCLUDED"]


def test_a_batch_debounces_none_of_its_own_jobs(app, q):
    def edit(number):
        index.using(unique_key=f"index {number}", unique_replace=True).enqueue(number)

    @app.task(batch=3)
    def index(numbers: list[int]) -> None:
        for number in numbers:
            edit(number)

    for number in range(3):
        edit(number)
    q.run_due(app)
    assert [job.status for job in q.iter_jobs()] == ["CONCLUDED"] * 3


def test_code_that_outlives_its_job_makes_ordinary_edits(app, q):
    outliving = []

    @app.task
    def index(version: int) -> None:
        outliving.append(contextvars.copy_context())

    debounced = index.using(**DEBOUNCE)
    debounced.enqueue(1)
    q.run_due(app)
    handles = [outliving[0].run(debounced.enqueue, version) for version in (2, 3)]
    assert q.get(handles[0].id).payload == {"version": 3}
