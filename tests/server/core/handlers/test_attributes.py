"""Attributes: values that a producer attaches to a job."""

from __future__ import annotations

from cqueue.server.core.types.feature_level import level_of
from cqueue.server.core.types.jobs import Attribute
from cqueue.server.core.types.operations import Enqueue, NewJob, Options, SetBounds
from cqueue.server.core.types.results import Refusal
from tests.server.core.driver import Driver
from tools.simulation import invariants

ATTRIBUTES = {"shop": Attribute("String", "north"), "logo": Attribute("Binary.png", "AAE=")}


def test_a_consumer_gets_the_attributes_of_its_job(queue: Driver) -> None:
    """Also after a retry, and from a restored node."""
    queue.enqueue("mail", attributes=ATTRIBUTES)
    queue.restart()
    [job] = queue.dequeue()
    assert job.details is not None
    assert job.details.attributes == ATTRIBUTES
    queue.fail(job.id, retry_in_ms=0)
    [job] = queue.dequeue()
    assert job.details is not None
    assert job.details.attributes == ATTRIBUTES
    assert invariants.check(queue.machine) == []


def test_a_job_without_attributes_needs_no_memory_for_them(queue: Driver) -> None:
    """Also if the request has an empty object."""
    queue.enqueue("mail", attributes={})
    assert queue.job(1).details is None


def test_attributes_need_free_memory(queue: Driver) -> None:
    """They are counted before the job is accepted, and freed with it."""
    before_bytes = queue.machine.state.taken_bytes
    queue.enqueue("mail", attributes=ATTRIBUTES)
    taken_bytes = queue.machine.state.taken_bytes
    queue.purge(1)
    assert queue.machine.state.taken_bytes == before_bytes
    request = Enqueue([NewJob("mail", b"null", options=Options(attributes=ATTRIBUTES))])
    queue.perform(SetBounds(9, taken_bytes - 1))
    [refused] = queue.perform(request)
    assert isinstance(refused, Refusal)
    assert refused.code == "queue_full"
    queue.perform(SetBounds(9, taken_bytes))
    assert queue.perform(request)[0].ids == [2]


def test_attributes_require_the_third_feature_level() -> None:
    """Older versions would drop them."""
    assert level_of(Enqueue([NewJob("mail", b"1", options=Options(attributes=ATTRIBUTES))])) == 3
    assert level_of(Enqueue([NewJob("mail", b"1", options=Options(attributes=None))])) == 1
