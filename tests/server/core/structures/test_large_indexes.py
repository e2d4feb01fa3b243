"""Compares the order of jobs with the model, in the indexes that only large queues use.

Simulated clusters have too few jobs, keys and types for these indexes, so these tests lower the thresholds instead.
"""

from __future__ import annotations

from random import Random

import pytest

from cqueue.server.core.structures import (
    id_sets,
    keyed_jobs,
    ranking,
    ready_queue,
    searches,
    selections,
    sorted_list,
)
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import Dequeue, SetLimit
from cqueue.server.core.types.settings import LimitSettings
from tests.simulation.compared import Compared
from tools.simulation.invariants import check

pytestmark = pytest.mark.slow

FAIR = [GroupKeys(name) for name in "ab"]
LIMITED = [GroupKeys(name, "smtp") for name in "abcdefgh"]
SHARED = [GroupKeys(name, shared="api") for name in "abcdefgh"]
MIXED = [None, None, GroupKeys("", "ftp"), *FAIR, *LIMITED[:4], *SHARED[:3]]


@pytest.fixture(autouse=True)
def _low_thresholds(monkeypatch, limit):
    limit(SWEEP_JOBS_MAX=2)
    for module, names in (
        (id_sets, ["FEW_MAX", "OWN_MAX"]),
        (sorted_list, ["_PART_MAX"]),
        (keyed_jobs, ["_COUNTED_MAX", "_FEW", "_NEAR_MAX", "_SERVED_MAX"]),
        (ranking, ["_MOVES_MIN"]),
        (ready_queue, ["_COMPARED_MAX"]),
        (searches, ["_FILL_JOBS"]),
        (selections, ["_FILL_JOBS"]),
    ):
        for name in names:
            monkeypatch.setattr(module, name, 2)


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(6, 12))])
@pytest.mark.parametrize("keys", [[None], FAIR, LIMITED, SHARED, MIXED])
def test_jobs_are_delivered_in_the_order_of_the_model(keys, seed):
    queue, rng = Compared(), Random(seed)  # noqa: S311 - not for secrets
    types = list("vwxyz") if seed % 2 else ["v"]
    tags = {} if seed % 3 else {"tags": {"to": "x"}}
    queue.set_queue(key_max_in_progress=1, ageing_ms=100)
    queue.perform(SetLimit("api", LimitSettings(2)))
    ids, held = queue.enqueue("v", group_keys=keys[0]), []
    actions = {"enqueue": 10, "dequeue": 5, "settle": 5, "cancel": 5, "update": 1, "look": 1, "set": 1, "restart": 0.3}
    for action in rng.choices(list(actions), list(actions.values()), k=200):
        queue.now_ms += rng.randrange(100)
        wanted = rng.choice(
            [{}, tags, {"types": tuple(types[:3])}, {"types": tuple(types[: rng.choice([1, 4])]), **tags}]
        )
        if action == "enqueue":
            options = {"priority": rng.randrange(5), "delay_ms": rng.choice([0, 0, 100, 500]), **tags}
            ids += queue.enqueue(rng.choice(types), group_keys=rng.choice(keys), **options)
        elif action == "dequeue":
            held += queue.dequeue_ids(rng.choice([0, 1, 2, 2]), **wanted)
        elif action == "settle" and held:
            rng.choice([queue.conclude, queue.release])(held.pop())
        elif action == "cancel":
            queue.cancel(rng.choice(ids[-6:]))
        elif action == "update":
            queue.update(rng.choice(ids), priority=rng.randrange(5))
        elif action == "look":  # only one node does this, so it must not change any later result
            queue.machine.available(Dequeue(1, **wanted), 9)
        elif action == "set":
            queue.set_queue(ageing_ms=rng.choice([0, 100, 5_000]), key_max_in_progress=rng.randrange(1, 4))
            held += queue.dequeue_ids(rng.choice([1, 20]))  # before the change has reached all jobs
        elif action == "restart":
            queue.restart()
    queue.set_queue(ageing_ms=0)
    while held := held + queue.dequeue_ids(99):
        queue.conclude(held.pop())
    queue.compare()
    assert check(queue.machine) == []
