"""Jobs inherit their customer's tag, and a parent survives a child that is erased or has no key."""

from __future__ import annotations

import threading
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool

import pytest

from cqueue import App, Dead, FailedJob, Worker, context
from tests.client.encrypted import ACME, BOLT, encryption, key_of


def tags_in(q, queue="later"):
    return [job.tags for job in q.iter_jobs(queue=queue)]


def test_every_job_that_a_task_adds_gets_the_tag_and_its_key(q, cleanup):
    app, pool = App(inherit_tags=["tenant"], codec=encryption()), cleanup.enter_context(ThreadPoolExecutor(1))
    mail = app.task(name="mail", queue="later", delay_seconds=60)(lambda: None)

    @app.task
    def sign_up() -> None:
        mail.enqueue()
        app.client.enqueue(queue="later")
        app.client.enqueue_many([{"queue": "later"}])
        pool.submit(mail.enqueue).result()
        context().enqueue_next([mail.call(), {"queue": "later"}, mail.using(tags=BOLT).call()])

    sign_up.using(tags=ACME | {"request": "1"}).enqueue()
    q.run_due(app)
    pool.submit(mail.enqueue).result()
    assert tags_in(q) == [*[ACME] * 6, BOLT, {}]
    assert [key_of(job.payload) for job in q.iter_jobs(queue="later")] == [*["acme"] * 6, "bolt", "old"]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_clean_up_passes_on_the_tags_of_the_failed_job(q, is_async):
    app = App(inherit_tags=["tenant"])

    def undo(_failed: FailedJob) -> None:
        app.client.enqueue(queue="later")

    async def undo_async(_failed: FailedJob) -> None:
        await app.async_client.enqueue(queue="later")

    @app.task(on_failure=app.task(undo_async if is_async else undo), tags=ACME)
    def order() -> None:
        raise Dead("no stock")

    order.enqueue()
    q.run_due(app)
    assert tags_in(q) == [ACME]


@pytest.mark.parametrize(("second", "inherited"), [(ACME, ACME), (BOLT, {})])
def test_a_batch_passes_on_what_all_its_jobs_have(q, second, inherited):
    app = App(inherit_tags=["tenant"])

    @app.task(batch=2, wait_s=60)
    def index(_items: list[int]) -> None:
        app.client.enqueue(queue="later")

    app.enqueue_many([index.using(tags=tags).call(1) for tags in (ACME, second)])
    q.run_due(app)
    assert tags_in(q) == [inherited]


def test_a_thread_that_outlives_its_handler_passes_on_nothing(q):
    worker, has_ended = Worker(q.address, inherit_tags=["tenant"]), threading.Event()
    thread = threading.Thread(target=lambda: has_ended.wait() and q.enqueue(queue="later"))
    worker.job(lambda _job, context: thread.start() or context.gather("parts", [{"queue": "later"}]))
    q.enqueue(tags=ACME)
    q.run_due(worker)
    has_ended.set()
    thread.join()
    assert tags_in(q) == [ACME, {}]


def test_a_pool_that_one_job_has_created_passes_on_the_tags_of_each_caller(q):
    worker, pools, both = Worker(q.address, inherit_tags=["tenant"]), [], threading.Barrier(2)

    @worker.job
    def handle(job, _context):
        if job.tags == ACME:
            pools.append(ThreadPool(1))
        both.wait()
        pools[0].apply(q.enqueue, [job.tags], {"queue": "later"})
        both.wait()

    q.enqueue_many([{"tags": ACME}, {"tags": BOLT}])
    q.run_due(worker)
    pools[0].close()
    pools[0].join()
    assert [job.tags == job.payload for job in q.iter_jobs(queue="later")] == [True, True]


def test_inherited_tags_do_not_break_a_pool_of_interpreters(q):
    worker = Worker(q.address, inherit_tags=["tenant"])

    @worker.job
    def handle(_job, _context):
        with futures.InterpreterPoolExecutor(1) as pool:
            return pool.submit(pow, 2, 3).result()

    job = q.enqueue(tags=ACME, max_attempts=1)
    q.run_due(worker)
    assert q.result(job) == 8


@pytest.mark.parametrize("names", ["tenant", [["tenant"]]])
def test_only_a_list_of_names_is_taken(names):
    with pytest.raises(ValueError, match="inherit_tags"):
        App(inherit_tags=names)


def billing(codec=None):
    app = App(codec=codec)

    @app.task(delay_seconds=60)
    def invoice() -> int:
        return 5

    @app.task
    def bill() -> list[int]:
        return context().gather("invoices", [invoice.using(tags=tags).call() for tags in (ACME, BOLT)])

    return app, bill


def test_a_parent_is_parked_until_a_fitting_value_replaces_its_erased_child(q, wording):
    app, bill = billing()
    run = bill.enqueue()
    q.run_due(app)
    [parent] = q.erase_where(tags=ACME).parked
    q.advance(60)
    for value in (None, 0):
        q.run_due(app)
        assert q.get(run.id).parked.reason == wording
        q.answer(parent.id, parent.answer, value, replace=value is not None)
    q.run_due(app)
    assert (q.get(run.id).result, q.log(run.id).lines) == ([0, 5], ())


def test_a_parent_is_parked_until_its_worker_has_the_key_of_a_child(q, wording):
    app, bill = billing(encryption(without="bolt"))
    run = bill.enqueue()
    q.run_due(app)
    assert q.get(run.id).parked.reason == wording
    for _ in range(2):
        q.advance(3_600)
        q.run_due(billing(encryption())[0])
    assert app.client.get(run.id).result == [5, 5]
