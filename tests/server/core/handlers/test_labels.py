"""Labels: text that clients attach to a queue."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types.feature_level import level_of
from cqueue.server.core.types.operations import DropQueue, SetBounds, SetQueue
from tests.server.core.driver import Driver
from tools.simulation import invariants


def test_labels_are_merged(queue: Driver) -> None:
    """A label without a value is removed; a request without labels changes none."""
    assert queue.set_queue("a", labels={"team": "mail", "tier": "1"}).settings.labels == {"team": "mail", "tier": "1"}
    assert queue.set_queue("a", labels={"tier": None, "é": "", "no": None}).settings.labels == {"team": "mail", "é": ""}
    assert queue.set_queue("a", paused=True).settings.labels == {"team": "mail", "é": ""}
    queue.restart()
    assert queue.queue_state("a").settings.labels == {"team": "mail", "é": ""}
    assert queue.set_queue("a", labels={}).settings.labels == {"team": "mail", "é": ""}
    assert queue.set_queue("b").settings.labels == {}


@pytest.mark.parametrize("labels", [{"c": "d"}, {"a": "12345678"}])
def test_a_queue_has_a_limited_number_and_size_of_labels(
    queue: Driver, limit: Callable[..., None], labels: dict[str, str]
) -> None:
    """Of all requests together. A refused request changes nothing."""
    limit(LABELS_MAX=2, LABELS_CHARS_MAX=9)
    queue.set_queue("a", labels={"a": "b", "b": "c"})
    before = queue.machine.snapshot()
    refusals = queue.perform(SetQueue("a", paused=True, labels=labels), SetQueue("new", labels={"a": "x" * 9}))
    assert [refusal.code for refusal in refusals] == ["invalid_field", "invalid_field"]
    assert not queue.has_queue("new")
    assert not queue.queue_state("a").settings.paused
    assert len(queue.machine.snapshot()) == len(before)
    assert queue.set_queue("a", labels={"b": None, **labels}).settings.labels == {"a": "b", **labels}


def test_labels_take_memory(queue: Driver) -> None:
    """Finished jobs make room for them; a refused request changes nothing."""
    [done] = queue.enqueue("mail", payload=b"1" * 500)
    queue.dequeue()
    queue.conclude(done)
    queue.perform(SetBounds(10, 2_000))
    assert queue.set_queue("a", labels={"team": "é" * 1_200}).settings.labels
    assert queue.status(done) == "gone"
    [refused] = queue.perform(SetQueue("b", labels={"team": "\U0001f600" * 200}))
    assert refused.code == "queue_full"
    assert not queue.has_queue("b")
    assert queue.set_queue("a", labels={"team": "mail"}).settings.labels == {"team": "mail"}
    assert queue.set_queue("b", labels={"team": "\U0001f600" * 200}).settings.labels
    queue.restart()
    queue.perform(DropQueue("a"), DropQueue("b"))
    assert queue.machine.state.usage.later_bytes == 0


def test_labels_require_the_third_feature_level() -> None:
    """Older versions would drop them."""
    assert level_of(SetQueue("a", labels={})) == 3


def test_too_large_labels_violate_an_invariant(queue: Driver, limit: Callable[..., None], wording) -> None:
    """Otherwise a queue could take any amount of memory."""
    queue.set_queue("a", labels={"team": "mail"})
    limit(LABELS_CHARS_MAX=7)
    assert invariants.check(queue.machine) == wording
