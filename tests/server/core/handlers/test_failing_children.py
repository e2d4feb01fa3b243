"""The explanation of a job names the descendant whose failures hold the job up."""

from cqueue.server.core.handlers import failing_children
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.queries import Explain, ScopedQuery
from cqueue.server.core.types.results import FailingChild
from tests.server.core.families import gather, kill, take

HOUR_MS = 3_600_000


def failing(queue):
    return queue.explain(1).failing_child


def order(queue, *parts):
    queue.enqueue("order")
    gather(queue, "order", *parts, max_attempts=9)


def test_a_retried_grandchild_comes_before_a_dead_child(queue):
    order(queue, "invoice", "ship", "mail")
    assert failing(queue) is None
    kill(queue, "invoice")
    assert failing(queue) == FailingChild(2, "invoice", "DEAD", 1, "")
    gather(queue, "ship", "pack", "label", max_attempts=9)
    queue.fail(*take(queue, "label"), error="no ink")
    for _ in range(2):
        queue.fail(*take(queue, "pack"), error="no bin")
        queue.pass_time(HOUR_MS)
    assert failing(queue) == FailingChild(5, "pack", "QUEUED", 2, "no bin")


def test_a_child_that_has_recovered_is_not_named(queue):
    order(queue, "concludes", "sleeps", "stores", "waits")
    for kind in ("concludes", "sleeps", "stores"):
        queue.fail(*take(queue, kind), error="once")
    queue.pass_time(HOUR_MS)
    queue.conclude(*take(queue, "concludes"))
    queue.release(*take(queue, "sleeps"), delay_ms=HOUR_MS, wait_for="nap")
    queue.settle(ops.Progress([ops.Report(*take(queue, "stores"), steps=[("charge", b"1")])]))
    assert failing(queue) is None


def test_a_parked_child_is_named_with_its_reason(queue):
    order(queue, "ship")
    queue.settle(ops.Release([ops.Held(*take(queue, "ship"), parked="the key is missing")]))
    assert failing(queue).error == "the key is missing"


def test_a_child_in_a_queue_beyond_the_callers_reach_is_not_named(queue):
    order(queue, "ship", "invoice")
    queue.update(2, queue="other")
    queue.fail(*take(queue, "ship", "other"), error="secret")
    assert failing(queue).error == "secret"
    assert queue.machine.query(ScopedQuery(("default",), Explain(1))).failing_child is None


def test_the_search_ends_at_its_limit(queue, monkeypatch):
    order(queue, "ship")
    gather(queue, "ship", "pack", max_attempts=9)
    queue.fail(*take(queue, "pack"), error="no bin")
    assert failing(queue).id == 3
    monkeypatch.setattr(failing_children, "PARENTS_MAX", 1)
    assert failing(queue) is None
