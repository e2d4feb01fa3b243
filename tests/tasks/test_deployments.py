"""A deployment harms no waiting job: code that cannot continue a job parks it, and `patched` guards a change."""
# ruff: noqa: ARG005 - a task needs the parameters that its jobs name

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

import pytest

from cqueue import App, Dead, FailedJob, Parked, Refused, context
from cqueue.testing import LocalQueue
from tests.cli.running import at

# Each worker starts a process that keeps its leases, which adds up to too much time for `make test`.
pytestmark = pytest.mark.usefixtures("still_clock", "subprocesses")

HOUR_S = 3_600


@dataclass
class Receipt:
    id: str


@dataclass
class NewReceipt:
    id: str
    currency: str


class Declined(Exception):
    pass


class Shop:
    """Makes releases of one task `order`, which has a clean-up. `done` has the steps and clean-ups that have run."""

    def __init__(self, q: LocalQueue) -> None:
        self.q, self.done = q, []

    def step(self, name: str) -> None:
        context().step(name, self.done.append, name)

    def deploy(self, order) -> None:
        """Run all due jobs with this code, and the parked jobs, too."""
        app = App()

        @app.task
        def refund(failed: FailedJob) -> None:
            self.done.append("refund")

        app.task(name="order", on_failure=refund, backoff={"seconds": 0})(order)
        self.q.update_where({"parked": True}, delay_seconds=0)
        self.q.run_due(app)


@pytest.fixture
def shop(q: LocalQueue) -> Shop:
    """A shop with the order 1."""
    q.enqueue(type="order")
    return Shop(q)


def test_a_changed_type_parks_the_job_until_the_rollback(shop: Shop, q: LocalQueue, wording) -> None:
    """Operators see the job in the status, the explanation and the list."""

    def order_with(receipt):
        def order() -> None:
            context().step_as("charge", type(receipt), lambda: receipt)
            context().wait_for("delivered")
            shop.step("thank")

        return order

    shop.deploy(order_with(Receipt("R-1")))
    q.answer(1, "delivered", value=True)
    shop.deploy(order_with(NewReceipt("R-2", "EUR")))
    [job] = q.iter_jobs(parked=True)
    assert (job.status, job.attempt, job.errors, shop.done) == ("SCHEDULED", 0, (), [])
    [problem] = q.status().problems
    assert (problem.code, problem.job_id, problem.jobs["parked"]) == ("jobs_parked", 1, ["true"])
    assert job.parked.reason == wording
    for words in (["status"], ["explain", 1], ["show", 1]):
        assert "currency" in at(q, *words).stdout
    with pytest.raises(Refused):
        q.redrive_where(parked=True)
    assert at(q, *problem.command.split()[1:], "--yes").stdout == "1\n"
    shop.deploy(order_with(Receipt("R-3")))
    assert (q.get(1).status, shop.done) == ("CONCLUDED", ["thank"])


KINDS = {
    "step": lambda: context().step("it", int),
    "sleep": lambda: context().sleep("it", 0),
    "gather": lambda: context().gather("it", [{"type": "order", "expires_in_seconds": 1}], return_errors=True),
}


@pytest.mark.parametrize(("old", "new"), [(old, new) for old in KINDS for new in KINDS if old != new])
def test_a_name_that_now_is_of_another_kind_parks_the_job(shop: Shop, q: LocalQueue, old: str, new: str) -> None:
    """A wait must not take the result of a step for its answer."""
    shop.deploy(lambda: context().job.parent_id or [KINDS[old](), context().wait_for("go")])
    q.answer(1, "go", 1)
    shop.deploy(KINDS[new])
    assert q.get(1).parked


def test_a_step_that_has_failed_before_the_parking_does_not_run_at_each_try(shop: Shop, q: LocalQueue) -> None:
    def decline() -> None:
        shop.done.append("charge")
        raise Declined

    def order() -> None:
        with suppress(Declined):
            context().step("charge", decline)
        shop.step("note")
        raise Parked("needs the next release")

    shop.deploy(order)
    shop.deploy(order)
    assert (q.get(1).parked.reason, shop.done) == ("needs the next release", ["charge"] * 5 + ["note"])


def test_an_unknown_argument_parks_a_call_with_a_unique_key_for_ten_minutes(shop: Shop, q: LocalQueue) -> None:
    q.enqueue({"gift": True}, type="order", unique_key="ann")
    shop.deploy(lambda: None)
    q.advance(599)
    shop.deploy(lambda: None)
    assert q.get(2).run_at - q.get(2).parked.since <= timedelta(seconds=600)
    q.advance(1)
    shop.deploy(lambda: None)
    assert (q.get(2).status, shop.done) == ("DEAD", ["refund"])


@pytest.mark.parametrize(
    ("changed", "fault"),
    [(lambda gift, cents: None, "lacks the argument 'cents'"), (lambda: None, "unknown argument 'gift'")],
)
def test_a_changed_call_is_parked_for_a_day(shop: Shop, q: LocalQueue, changed, fault) -> None:
    q.update(1, payload={"gift": True})
    shop.deploy(changed)
    q.advance(24 * HOUR_S - 1)
    shop.deploy(changed)
    assert fault in q.get(1).parked.reason
    q.advance(1)
    shop.deploy(changed)
    assert (q.get(1).status, shop.done) == ("DEAD", ["refund"])


def test_a_changed_call_does_not_keep_a_correct_call_with_its_unique_key_out(shop: Shop, q: LocalQueue) -> None:
    q.enqueue({}, type="order", unique_key="ann")
    shop.deploy(lambda cents: None)
    assert not q.enqueue({"cents": 1}, type="order", unique_key="ann").duplicate


def test_a_changed_run_by_hand_does_not_make_its_schedule_skip_slots(q: LocalQueue) -> None:
    q.set_schedule("report", cron="0 6 1 1 *", overlap="skip", job={"type": "report", "payload": {}})
    q.run_schedule("report")
    app = App()
    app.task(name="report", cron="0 6 1 1 *", arguments={"to": "ann"})(lambda to: None)
    q.run_due(app)
    assert q.get(1).status == "DEAD"


def test_a_rollback_saves_a_call_that_lacks_an_argument(shop: Shop, q: LocalQueue) -> None:
    shop.deploy(lambda cents: None)
    shop.deploy(lambda: None)
    assert (q.get(1).status, shop.done) == ("CONCLUDED", [])


def test_a_changed_signature_parks_a_job_that_has_stored_work(shop: Shop, q: LocalQueue) -> None:
    shop.deploy(lambda: context().sleep("cool", 1))
    for _ in range(2):
        q.advance(HOUR_S)
        shop.deploy(lambda cents: None)
    assert q.get(1).parked
    q.update(1, payload={"cents": 1})
    shop.deploy(lambda cents: None)
    assert q.get(1).status == "CONCLUDED"


# -- patched ---------------------------------------------------------------------------------------


def order_of(shop: Shop, review: str):
    """An order whose review is `absent`, `patched`, `deprecated` or `plain`."""

    def order() -> None:
        shop.step("charge")
        context().wait_for("paid")
        is_new = review != "absent" and (
            review == "plain" or context().patched("review", deprecated=review != "patched")
        )
        if is_new and not context().wait_for("review"):
            return
        context().wait_for("packed")
        shop.step("ship")

    return order


def test_older_code_cannot_ship_what_the_review_has_rejected(shop: Shop, q: LocalQueue, wording) -> None:
    """An answer that came early is no sign that the job has passed the place."""
    for name in ("paid", "packed"):
        q.answer(1, name, value=True)
    shop.deploy(order_of(shop, "patched"))
    q.answer(1, "review", value=False)
    shop.deploy(order_of(shop, "absent"))
    assert q.get(1).parked.reason == wording
    shop.deploy(order_of(shop, "patched"))
    assert (q.get(1).status, shop.done) == ("CONCLUDED", ["charge"])


@pytest.mark.parametrize("state", ["answered", "timeout"])
def test_a_job_that_had_passed_the_place_keeps_the_old_path(shop: Shop, q: LocalQueue, state: str) -> None:
    q.answer(1, "paid", value=True)
    shop.deploy(order_of(shop, "absent"))
    q.update(1, delay_seconds=0) if state == "timeout" else q.answer(1, "packed", value=True)
    shop.deploy(order_of(shop, "patched"))
    assert (q.get(1).status, shop.done) == ("CONCLUDED", ["charge", "ship"])


@pytest.mark.parametrize("ending", [lambda: None, lambda: 1 / 0, lambda: context().sleep("other", 1)])
def test_code_without_the_marker_cannot_end_the_job(shop: Shop, q: LocalQueue, ending) -> None:
    """Also if it has no steps at all."""
    shop.deploy(lambda: context().patched("review") and context().sleep("review", 1))
    q.advance(1)
    shop.deploy(ending)
    assert (bool(q.get(1).parked), q.get(1).errors) == (True, ())


def test_a_marker_is_removed_in_two_releases(shop: Shop, q: LocalQueue) -> None:
    """The releases before and after the one with `deprecated` can both continue its jobs."""
    q.answer(1, "paid", value=True)
    shop.deploy(order_of(shop, "deprecated"))
    q.answer(1, "review", value=True)
    shop.deploy(order_of(shop, "patched"))
    q.answer(1, "packed", value=True)
    shop.deploy(order_of(shop, "plain"))
    assert (q.get(1).status, shop.done) == ("CONCLUDED", ["charge", "ship"])


@pytest.mark.parametrize("then", [None, ConnectionError, Dead])
def test_a_marker_in_an_except_block_lapses_when_the_step_runs_again(shop: Shop, q: LocalQueue, then) -> None:
    errors = [Declined, then, None]

    def charge() -> None:
        if error := errors.pop(0):
            raise error

    def order() -> None:
        try:
            context().step("charge", charge)
        except Declined:
            if context().patched("tell"):
                shop.step("mail")
            raise

    shop.deploy(order)
    assert q.get(1).status == ("DEAD" if then is Dead else "CONCLUDED")


@pytest.mark.parametrize("is_async", [False, True])
def test_a_branch_waits_for_the_marker_of_another_branch(shop: Shop, q: LocalQueue, *, is_async: bool) -> None:
    """Both branches may ask for the same change."""

    async def pack() -> None:
        await context().wait_for_async("stock")
        await context().step_async("pack", shop.done.append, "pack")
        assert await context().patched_async("review")

    async def review() -> None:
        await asyncio.sleep(0.03)
        assert await context().patched_async("review")

    async def order_async() -> None:
        await asyncio.gather(pack(), context().step_async("slow", asyncio.sleep, 0.05), review())

    def order() -> None:
        own = context()
        with ThreadPoolExecutor() as pool:
            reviewed = pool.submit(own.patched, "review")
            assert own.patched("review") == reviewed.result()
        own.wait_for("stock")
        shop.step("pack")

    shop.deploy(order_async if is_async else order)
    q.answer(1, "stock", 1)
    shop.deploy(order_async if is_async else order)
    assert (q.get(1).status, shop.done) == ("CONCLUDED", ["pack"])


# -- the options of a task -------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["plain", "async", "batch"])
def test_the_options_of_a_task_hold_for_a_job_of_another_language(app: App, q: LocalQueue, kind: str) -> None:
    seen = []

    @app.task
    def refund(failed: FailedJob) -> None:
        seen.append(failed.id)

    def plain(item: int) -> None:
        seen.append((q.get(1).on_failure, context().is_last_attempt))
        raise LookupError

    async def coroutine(item: int) -> None:
        plain(item)

    def batch(item: list[int]) -> None:
        seen.append((q.get(1).on_failure, True))
        raise LookupError

    options = {"name": "order", "max_attempts": 1, "backoff": {"seconds": timedelta(0)}, "on_failure": refund}
    app.task(**options, **({"batch": 1} if kind == "batch" else {}))(
        {"async": coroutine, "batch": batch}.get(kind, plain)
    )
    q.enqueue({"item": 1}, type="order")
    q.run_due(app)
    assert (q.get(1).status, seen) == ("DEAD", [("refund", True), 1])


def test_a_call_that_has_its_options_costs_no_request(app: App, q: LocalQueue) -> None:
    """A report would show as the job's progress."""

    @app.task(max_attempts=2, backoff={"seconds": 1}, on_failure="refund")
    def order() -> None: ...

    handles = [order.enqueue(), order.using(max_attempts=9).enqueue(), order.handle(q.enqueue(type="order").id)]
    q.run_due(app)
    assert [each.job().progress is not None for each in handles] == [False, False, True]


def test_a_worker_warns_of_options_that_only_a_producer_can_set(app: App, q: LocalQueue, caplog) -> None:
    app.task(name="order", order_key="all")(lambda: None)
    q.enqueue(type="order")
    q.run_due(app)
    assert (q.get(1).status, "task_options_missing" in caplog.text) == ("CONCLUDED", True)


@pytest.mark.parametrize("removed", ["step", "marker"])
def test_work_that_was_removed_before_a_wait_hides_no_later_review(shop: Shop, q: LocalQueue, removed: str) -> None:
    def older() -> None:
        shop.step("count") if removed == "step" else context().patched("count", deprecated=True)
        context().wait_for("packed")

    shop.deploy(older)
    q.answer(1, "packed", value=True)

    def newer() -> list[object]:
        context().optional("count")
        return [context().wait_for("packed"), context().patched("review")]

    shop.deploy(newer)
    assert q.get(1).result == [True, True]


def test_the_failure_of_another_thread_does_not_lift_a_marker(shop: Shop, q: LocalQueue) -> None:
    """That error ends the attempt, and is removed."""

    def give_up() -> None:
        raise Dead("no address")

    def order() -> None:
        with ThreadPoolExecutor(1) as pool:
            failing = pool.submit(context().step, "mail", give_up)
        context().patched("review")
        failing.result()

    shop.deploy(order)
    q.redrive(1, force=True)
    shop.deploy(lambda: shop.step("ship"))
    assert ("ship" in shop.done, bool(q.get(1).parked)) == (False, True)
