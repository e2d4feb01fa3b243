"""A request that differs from the first one under its key only in its trace is a repeat."""

import pytest

from cqueue.server.core.types.feature_level import V1_3, V1_4, fingerprint
from cqueue.server.core.types.operations import Dequeue, Enqueue, NewJob, Options, Scoped, Spawn, Spawning
from cqueue.server.core.types.results import Enqueued
from cqueue.server.core.types.traces import untraced_fingerprint
from cqueue.server.web.schemas.parameters import once
from tests.server.core.driver import Driver
from tools.simulation.model.traces import without_trace


def job(**tags):
    return NewJob("mail", b"1", options=Options(tags=tags) if tags else None)


def send(queue, **tags):
    [answer] = queue.perform(once("key", Enqueue([job(**tags)]), "ann"))
    return answer.ids if isinstance(answer, Enqueued) else answer.code


@pytest.mark.parametrize(
    "wrap", [Enqueue, lambda jobs: Scoped(("*",), Enqueue(jobs)), lambda jobs: Spawn([Spawning(1, 1, jobs)])]
)
def test_the_untraced_fingerprint_is_that_of_a_client_without_tracing(wrap):
    traced = wrap([job(), job(traceparent="a", tracestate="b"), job(traceparent="a", to="bob")])
    plain = wrap([job(), job(), job(to="bob")])
    assert untraced_fingerprint(traced) == fingerprint(plain)
    assert without_trace(traced) == plain
    assert untraced_fingerprint(plain) == untraced_fingerprint(Dequeue(1)) == b""


@pytest.mark.parametrize("first", [{}, {"traceparent": "a"}])
def test_a_repeat_may_have_another_trace_or_none_but_no_other_tag(queue, first):
    assert send(queue, **first) == send(queue, traceparent="b") == send(queue) == [1]
    assert send(queue, traceparent="a", to="bob") == "key_reused"


@pytest.mark.parametrize("level", [V1_3, V1_4])
def test_a_key_from_level_12_is_recognised_only_with_its_trace(level):
    queue = Driver(level=V1_3)
    send(queue, traceparent="a")
    queue.level = level
    assert (send(queue, traceparent="a"), send(queue, traceparent="b")) == ([1], "key_reused")
