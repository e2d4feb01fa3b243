"""`gather` and `enqueue_next` of tasks and handlers. tests/client/both_languages has what both workers do alike."""

from __future__ import annotations

from collections import Counter
from decimal import Decimal
from typing import Any

import pytest

from cqueue import App, ChildFailed, ChildrenFailed, Dead, Refused, context, testing
from cqueue.testing import LocalQueue


class Shop:
    """An app with a child task. broken: the numbers for which that fails. calls: how often it has run for each."""

    def __init__(self, app: App) -> None:
        self.broken: set[int] = set()
        self.calls: Counter[int] = Counter()

        @app.task
        def price(number: int, padding: str = "") -> Decimal:
            self.calls[number] += 1
            if number in self.broken:
                raise Dead(f"no price for {number}")
            return Decimal(number)

        self.price = price

    def prices(self, count: int, padding: str = "") -> list[Any]:
        """So many calls."""
        return [self.price.call(number, padding) for number in range(count)]


@pytest.fixture
def shop(app: App) -> Shop:
    """The child task."""
    return Shop(app)


@pytest.mark.parametrize(("count", "padding"), [(0, 0), (3, 0), (2_100, 0), (30, 100_000)])
@pytest.mark.slow
def test_the_results_are_typed_and_in_order(app: App, q: LocalQueue, shop: Shop, count: int, padding: int) -> None:
    """Many or large children take several reports."""

    @app.task
    def total() -> list[Decimal]:
        return [each * 2 for each in context().gather("prices", shop.prices(count, "x" * padding))]

    handle = total.enqueue()
    q.run_due(app)
    assert handle.result() == [number * 2 for number in range(count)]
    assert (shop.calls, handle.job().attempt) == (Counter(range(count)), 1)


def test_a_redrive_runs_the_failed_children_again(app: App, q: LocalQueue, shop: Shop, wording) -> None:
    """The error of the parent names them."""

    @app.task
    def total() -> Decimal:
        return sum(context().gather("prices", shop.prices(4)), Decimal())

    shop.broken = {1, 3}
    handle = total.enqueue()
    q.run_due(app)
    assert handle.job().errors[-1].error == wording
    assert str(q.explain(handle.id).children) == wording
    shop.broken = set()
    q.redrive(handle.id)
    q.run_due(app)
    assert (handle.result(), shop.calls) == (6, {0: 1, 1: 2, 2: 1, 3: 2})


@pytest.mark.parametrize("return_errors", [False, True])
def test_a_task_that_has_gone_on_sees_the_same_failures_again(
    app: App, q: LocalQueue, shop: Shop, *, return_errors: bool
) -> None:
    """Even though an operator has redriven the child meanwhile."""

    @app.task
    def total() -> list[str]:
        try:
            results = context().gather("prices", shop.prices(2), return_errors=return_errors)
        except ChildrenFailed as error:
            results = error.results
        context().wait_for("approval")
        return [f"failed at {each.position}" if isinstance(each, ChildFailed) else repr(each) for each in results]

    shop.broken = {1}
    handle = total.enqueue()
    q.run_due(app)
    shop.broken = set()
    q.redrive(3)
    q.run_due(app)
    q.answer(handle.id, "approval", value=True)
    q.run_due(app)
    assert handle.result() == ["Decimal('0')", "failed at 1"]


@pytest.mark.usefixtures("still_clock")
def test_a_list_that_was_empty_before_parks_the_job(app: App, q: LocalQueue, shop: Shop, wording) -> None:
    @app.task
    def total() -> None:
        context().gather("prices", shop.prices(1) if context().job.steps else [])
        context().sleep("short", 0)

    handle = total.enqueue()
    q.run_due(app)
    assert handle.job().parked.reason == wording


@pytest.mark.parametrize("mistake", ["mistyped", "in a step", "twice", "unique", "many", "handle"])
def test_a_mistake_makes_the_job_dead(app: App, q: LocalQueue, shop: Shop, mistake: str, wording) -> None:
    """At its first attempt, as another one would not change anything."""

    @app.task
    def total() -> None:
        calls = {
            "mistyped": [{"max_atempts": 1}],
            "unique": [shop.price.using(unique_key="k").call(1)],
            "many": [{}] * 10_001,
            "handle": [shop.price.handle(1)],
        }.get(mistake, shop.prices(1))
        if mistake == "in a step":
            context().step("next", context().enqueue_next, calls)
        for _ in range(2):
            context().gather("prices", calls)

    handle = total.enqueue()
    q.run_due(app)
    assert (handle.status(), handle.job().attempt) == ("DEAD", 1)
    assert handle.job().errors[-1].error.splitlines()[-1] == wording


@pytest.mark.usefixtures("still_clock")
def test_the_next_jobs_are_added_only_by_the_attempt_that_succeeds(
    app: App, q: LocalQueue, shop: Shop, wording
) -> None:
    """While their queue is full, the job runs again at no cost of an attempt."""

    @app.task(backoff={"seconds": 0})
    def first() -> str:
        context().enqueue_next([shop.price.using(queue="next").call(7)])
        if context().job.attempt == 1:
            raise ConnectionError
        return "done"

    q.configure_queue("next", max_depth=1)
    blocker, handle = q.enqueue(queue="next"), first.enqueue()
    q.run_due(app)
    assert (handle.status(), handle.job().attempt) == ("SCHEDULED", 1)
    assert handle.job().progress.note == wording
    q.purge(blocker.id)
    q.advance(6)
    q.run_due(app)
    assert (handle.result(), [job.payload for job in q.iter_jobs(queue="next")]) == ("done", [{"number": 7}])


def test_without_a_worker_there_are_no_children(app: App, shop: Shop) -> None:
    """The error says how to test such a task."""
    total = app.task(name="total")(lambda: context().gather("prices", shop.prices(1)))
    with pytest.raises(Dead, match="run_due"):
        total()
    with pytest.raises(Dead, match="run_due"), testing.context():
        total()


def test_a_consumer_does_the_same_with_a_client(q: LocalQueue) -> None:
    """A child may depend on an earlier one."""
    q.enqueue()
    parent = q.dequeue()
    linked = [{"payload": 1}, {"payload": 2, "depends_on": [{"position": 0}]}]
    assert q.release(parent, enqueue=linked, children="parts").enqueued == (2, 3)
    for _ in linked:
        child = q.dequeue()
        q.conclude(child, result=child.parent_id)
    parent = q.dequeue()
    assert [job.result for job in q.children(parent, "parts").jobs] == [1, 1]
    assert q.conclude(parent, enqueue=[{"queue": "mail"}]).enqueued == (4,)


@pytest.mark.parametrize(
    ("verb", "fields", "pointer"),
    [
        ("release", {"children": "parts"}, "/children"),
        ("release", {"enqueue": [{}], "offset": 1}, "/offset"),
        ("release", {"enqueue": [{}], "begun": False}, "/begun"),
        ("release", {"enqueue": [{}], "children": "parts", "delay_seconds": 5}, "/children"),
        ("release", {"enqueue": [{}, {"priority": -1}]}, "/enqueue/1/priority"),
        ("release", {"enqueue": [{"unique_scope": "queued"}]}, "/enqueue/0/unique_scope"),
        ("conclude", {"enqueue": [{}] * 1_001}, "/enqueue"),
        ("progress", {"enqueue": [{}]}, "/enqueue"),
        ("progress", {"enqueue": [{}], "children": "parts", "percent": 5}, "/enqueue"),
        ("conclude_by_id", {"enqueue": [{}]}, "/enqueue"),
    ],
)
def test_a_wrong_report_names_its_field(q: LocalQueue, verb: str, fields: dict[str, Any], pointer: str) -> None:
    """And nothing happens."""
    q.enqueue()
    job = q.dequeue()
    with pytest.raises(Refused) as refused:
        q.conclude(job.id, **fields) if verb == "conclude_by_id" else getattr(q, verb)(job, **fields)
    assert (refused.value.pointer, [each.status for each in q.iter_jobs()]) == (pointer, ["IN_PROGRESS"])
