"""What a cluster says that it has, for the comparison with other clusters."""

import pytest

from cqueue.server.core.handlers import placement
from cqueue.server.core.types.jobs import Unique
from cqueue.server.core.types.operations import NewJob, Rule, ScheduleSettings, SetSchedule
from cqueue.server.core.types.queries import GetPlacement
from cqueue.server.core.types.results import Placement, QueuePlacement


def test_a_caller_gets_only_its_own_queues_and_schedules(queue):
    queue.enqueue("mail", "mail", queue="own")
    queue.enqueue("mail")
    queue.dequeue(queues=("own",))
    queue.set_queue("own", paused=True, rate_milli=5)
    queue.perform(SetSchedule("nightly", ScheduleSettings(Rule(every_ms=5), NewJob("mail", b"1"))))
    own = QueuePlacement(
        2, is_paused=True, limits=["rate_per_second"], has_keys=False, shared_limits=[], settings=["rate_per_second"]
    )
    assert queue.machine.query(GetPlacement(("own",))) == Placement({"own": own}, {})
    assert queue.machine.query(GetPlacement()).schedules == {"nightly": "default"}


@pytest.mark.parametrize("key", [{"order_key": "k"}, {"unique": Unique("k")}])
def test_beyond_the_examined_keys_only_those_of_the_oldest_jobs_are_found(queue, monkeypatch, key):
    def with_keys():
        return {name for name, each in queue.machine.query(GetPlacement()).queues.items() if each.has_keys}

    queue.enqueue("mail", queue="plain")
    queue.enqueue("mail", queue="delayed", delay_ms=5_000, **key)
    queue.enqueue("mail", queue="ready", **key)
    assert with_keys() == {"delayed", "ready"}
    monkeypatch.setattr(placement, "KEYS_MAX", 0)
    assert with_keys() == {"ready"}
