"""One customer at its limit is no problem, and does not hide that other customers wait."""

import pytest

from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.queries import Diagnose

HOUR_MS = 3_600_000


def reasons(queue):
    return queue.machine.query(Diagnose()).queues[0].reasons


@pytest.mark.parametrize("asked_for", [2, 3], ids=["filled", "turned away"])
def test_a_queue_is_late_only_if_a_key_below_its_limit_waits_too_long(shop, asked_for):
    shop.set_queue(key_max_in_progress=2)
    shop.enqueue(*["hook"] * 3, group_keys=GroupKeys("ada", "ada"))
    assert shop.dequeue_ids(asked_for, lease_ms=HOUR_MS) == [1, 2]
    shop.pass_time(HOUR_MS // 4)
    assert reasons(shop) == ["late", "limited"]

    shop.enqueue("hook", group_keys=GroupKeys("bob", "bob"))
    assert reasons(shop) == ["late", "limited"]

    shop.pass_time(HOUR_MS // 4)
    assert reasons(shop) == ["late"]
