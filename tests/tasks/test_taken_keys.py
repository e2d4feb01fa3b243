"""What becomes of a call whose unique key another task, or a parked job, holds."""

from __future__ import annotations

import pytest

from cqueue import App, Refused, context


@pytest.fixture
def ship(app, q):
    """A task that is called with the key "7". No worker runs job 1, which holds that key."""
    q.enqueue(type="invoice", unique_key="7")
    return app.task(name="ship")(lambda: "shipped").using(unique_key="7")


def run_for_minutes(app, q, count):
    for _ in range(count):
        q.run_due(app)
        q.advance(60)
    q.run_due(app)


def test_the_other_calls_of_a_block_are_sent(app, q, ship):
    def enqueue_three():
        with app.collect():
            for key in ("6", "7", "8"):
                ship.using(unique_key=key).enqueue()

    with pytest.raises(Refused) as raised:
        enqueue_three()
    assert raised.value.code == "unique_key_taken"
    assert [job.unique_key for job in q.iter_jobs(type="ship")] == ["6", "8"]


def test_a_lock_is_shared_without_a_warning(ship, caplog):
    handle = ship.using(unique_scope="unfinished").enqueue()
    assert (handle.id, handle.duplicate, caplog.records) == (1, True, [])


@pytest.mark.parametrize("way", ["step", "body", "next"])
def test_a_workflow_waits_until_the_key_is_free(app, q, ship, way):
    effects = []

    @app.task(max_attempts=1)
    def order() -> None:
        context().step("pay", lambda: effects.append("pay"))
        if way == "step":
            context().step("ship", ship.enqueue)
        elif way == "body":
            ship.enqueue()
        else:
            context().enqueue_next([ship.call()])

    handle = order.enqueue()
    run_for_minutes(app, q, 6)
    why = q.explain(handle.id)
    assert (why.status, "a job of another type holds" in (why.parked or why.refusal)) == ("SCHEDULED", True)
    q.cancel(1)
    run_for_minutes(app, q, 10)
    assert (q.get(handle.id).status, effects) == ("CONCLUDED", ["pay"])
    assert [job.status for job in q.iter_jobs(type="ship")] == ["CONCLUDED"]


@pytest.mark.parametrize("key", ["8", "8" * 255], ids=["short", "long"])
def test_next_jobs_of_two_tasks_with_one_key_both_run_once(app, q, key):
    bill, pack = (app.task(name=name, unique_key=key)(lambda: None) for name in ("bill", "pack"))
    app.task(name="order")(lambda: context().enqueue_next([bill.call(), pack.call(), pack.call()])).enqueue()
    q.run_due(app)
    assert [job.type for job in q.iter_jobs(status="CONCLUDED")] == ["order", "bill", "pack"]


@pytest.mark.parametrize("way", ["step", "next"])
def test_a_repeated_start_does_not_run_a_workflow_again_that_has_continued_in_another_task(app, q, way, caplog):
    finish = app.task(name="finish", unique_key="7", delay_seconds=100)(lambda: None)
    start = app.task(name="start", unique_key="7")(lambda: context().enqueue_next([finish.call()]))

    @app.task
    def on_event() -> None:
        if way == "step":
            context().step("start", start.enqueue)
        else:
            context().enqueue_next([start.call()])

    start.enqueue()
    q.run_due(app)
    on_event.enqueue()
    run_for_minutes(app, q, 3)
    assert sorted(job.type for job in q.iter_jobs(status="CONCLUDED")) == ["finish", "on_event", "start"]
    assert "unique_key_shared" not in caplog.text


def test_a_message_reaches_a_successor_of_another_task(q, ship):
    assert ship.call().send("note", 1).id == 1


def test_a_task_may_debounce_another_task_with_its_own_key(app, q):
    render = app.task(name="render", unique_key="doc", unique_replace=True)(lambda: None)
    index = app.task(name="index", unique_key="doc", unique_replace=True)(lambda: render.enqueue().duplicate)
    handle = index.enqueue()
    q.run_due(app)
    assert handle.result(0) is True


def test_a_schedule_waits_for_the_key_unless_that_is_a_lock(q, ship):
    for name, scope in (("waits", {}), ("locks", {"unique_scope": "unfinished"})):
        q.set_schedule(name, every_seconds=3_600, job={"type": name, "unique_key": "7", **scope})
    assert [q.get_schedule(name).job.get("unique_scope") for name in ("waits", "locks")] == [None, "unfinished"]
    q.advance(3_600)
    q.cancel(1)
    q.advance(60)
    assert [job.type for job in q.iter_jobs(status="QUEUED")] == ["waits"]


def test_a_correct_call_repairs_a_job_that_is_parked_for_its_arguments(q):
    app = App()

    @app.task(name="index", unique_key="7")
    def index(document: int = 0) -> int:
        return document

    q.enqueue({"doc": 7}, type="index", unique_key="7")
    q.run_due(app)
    assert q.get(1).parked is not None
    handle = index.enqueue(7)
    q.run_due(app)
    assert (handle.id, handle.result(0)) == (1, 7)


def test_a_worker_parks_a_job_for_its_arguments_below_level_18(monkeypatch, app, q):
    """Older nodes refuse the field that says so. Without it, the job keeps its arguments."""
    monkeypatch.setattr("cqueue.worker.engine.reporter.UNFIT_PAYLOAD_LEVEL", 99)
    index = app.task(name="index", unique_key="7")(lambda document=0: document)
    q.enqueue({"doc": 7}, type="index", unique_key="7")
    q.run_due(app)
    assert (index.enqueue(7).id, q.get(1).payload, q.get(1).parked is None) == (1, {"doc": 7}, False)
