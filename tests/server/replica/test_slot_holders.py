"""Which keys an explanation names as the holders of the slots."""

import pytest

from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.replica.slot_holders import with_busy_keys
from tests.server.core.driver import Driver


@pytest.mark.parametrize(("name", "held", "named"), [("default", 2, True), ("default", 1, False), ("other", 2, False)])
def test_only_keys_of_the_same_queue_with_most_slots_are_named(name, held, named):
    queue = Driver()
    queue.enqueue(*["hook"] * held, queue=name, group_keys=GroupKeys("ada", "smtp"))
    queue.enqueue("hook", queue=name)
    running = queue.dequeue(9, queues=(name,))
    [job_id] = queue.enqueue("hook")
    found = with_busy_keys(queue.explain(job_id), queue.job(job_id), running)
    assert (found.busy_fairness_key, found.busy_limit_key) == (("ada", "smtp") if named else ("", ""))
