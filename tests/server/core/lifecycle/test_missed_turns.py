"""A consumer that is busy, polls, or needs two limits gets its jobs as well, and leaves the limit in use."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import Driver
from tests.simulation.compared import Compared

API = GroupKeys("ada", shared="api")


@dataclass
class Slot:
    """A consumer of one job at a time. It waits for jobs as a node lets it, unless it has a `poll_ms`."""

    queues: str
    run_ms: int
    types: tuple[str, ...] | None = None
    poll_ms: int = 0
    weights: tuple[int, ...] | None = None
    job_id: int = 0
    due_ms: int = 0


def serve(queue, backlogs, slots, jobs):
    """Count by type the first `jobs` jobs that the slots get from endless backlogs."""
    served, rng = Counter(), Random(1)  # noqa: S311 - a repeatable choice
    for kind, options in backlogs.items():
        queue.enqueue(kind, kind, kind, **options)
    while served.total() < jobs:
        for slot in [slot for slot in slots if slot.job_id and slot.due_ms <= queue.now_ms]:
            queue.conclude(slot.job_id)
            slot.job_id = 0
        for slot in slots * 3:
            dequeue = ops.Dequeue(1, 3_600_000, queues=tuple(slot.queues), types=slot.types, weights=slot.weights)
            if slot.due_ms <= queue.now_ms and (slot.poll_ms or queue.machine.available(dequeue, 1)):
                slot.due_ms = queue.now_ms + slot.poll_ms
                for job in queue.perform(dequeue)[0].jobs:
                    slot.job_id, slot.due_ms = job.id, queue.now_ms + round(slot.run_ms * rng.uniform(0.8, 1.2))
                    served[job.type] += 1
                    queue.enqueue(job.type, **backlogs[job.type])
        times = [queue.machine.next_due_ms(), *[slot.due_ms for slot in slots]]
        queue.pass_time(min(time for time in times if time and time > queue.now_ms) - queue.now_ms)
        if rng.random() < 0.02:
            queue.restart()
    return served


@pytest.mark.parametrize(("own_ms", "rival_ms"), [(600, 400), (3_000, 300), (60_000, 9_000), (5_000, 20_000)])
@pytest.mark.parametrize(
    "obstacle", ["its only slot", "a slot with weights", "its queue's limit", "another consumer of its queue"]
)
def test_a_job_that_needs_two_things_at_once_gets_both(obstacle, own_ms, rival_ms):
    queue = Compared() if own_ms == 600 else Driver()
    queue.perform(ops.SetLimit("api", LimitSettings(1)), ops.SetQueue("a", max_in_progress=1))
    other_queue, slots = {
        "its only slot": ("b", [Slot("ab", own_ms)]),
        "a slot with weights": ("b", [Slot("ab", own_ms, weights=(1, 1))]),
        "its queue's limit": ("a", [Slot("a", own_ms), Slot("a", own_ms)]),
        "another consumer of its queue": ("a", [Slot("a", own_ms, (kind,)) for kind in ("other", "other", "both")]),
    }[obstacle]
    backlogs = {
        "rival": {"queue": "z", "group_keys": API},
        "other": {"queue": other_queue, "group_keys": GroupKeys("bob")},
        "both": {"queue": "a", "group_keys": API},
    }
    served = serve(queue, backlogs, [Slot("z", rival_ms), Slot("z", rival_ms), *slots], 100)
    assert served["both"] >= min(served["other"], served["rival"]) / 6 > 0, served


@pytest.mark.slow
@pytest.mark.parametrize("poll_ms", [500, 1_500, 2_000])
def test_consumers_that_poll_get_jobs_and_leave_most_of_a_small_limit_in_use(poll_ms):
    queue = Driver()
    queue.perform(ops.SetLimit("api", LimitSettings(rate_milli=10_000, rate_burst=1)))
    start_ms, backlogs = queue.now_ms, {name: {"queue": name, "group_keys": API} for name in "abc"}
    served = serve(queue, backlogs, [Slot("a", 5), *[Slot(name, 5, poll_ms=poll_ms) for name in "bc"]], 1_000)
    assert min(served[name] for name in "bc") > 1, served
    assert 100_000 / (queue.now_ms - start_ms) >= 0.8, served


def test_only_the_newest_missed_turns_are_recorded(monkeypatch):
    monkeypatch.setattr(constants, "MISSED_TURNS_MAX", 1)
    queue = Driver()
    queue.perform(ops.SetLimit("api", LimitSettings(1)))
    for name in "abc":
        queue.enqueue("call", queue=name, group_keys=API)
        queue.dequeue(queues=(name,))
    queue.conclude(1)
    for _ in "bc":
        queue.pass_time(constants.PERMIT_MS)
    assert [selector.queues for selector in queue.machine.state.waitlists.missed] == [("c",)]


def test_a_consumer_whose_missed_turn_is_forgotten_leaves_no_timer_that_a_restored_node_lacks(limit):
    limit(MISSED_TURNS_MAX=2)
    queue, tags, shared = Driver(), {"k": "1"}, GroupKeys(shared="api")
    own, both = {"queues": ("a",)}, {"queues": ("default", "a")}
    queue.set_queue("a", max_in_progress=4)
    for job_tags, keys in ((tags, None), (tags, None), (None, shared), (tags, None), (tags, shared)):
        queue.enqueue("mail", queue="a", tags=job_tags, group_keys=keys)
    script = [(0, [own]), (0, [both]), (1_404_500, []), (0, [both | {"tags": tags}, own | {"tags": tags}]), (0, [own])]
    script += [(250, []), (750, [both]), (0, [both | {"tags": tags}]), (0, [own]), (250, [])]
    for later_ms, wishes in script:
        queue.now_ms += later_ms
        queue.perform(*[ops.Dequeue(3, **wish) for wish in wishes])

    assert queue.machine.restore(queue.machine.snapshot()).next_due_ms() == queue.machine.next_due_ms()
