"""Among many types with keys, a delivery does not compare the types, and still gets the same job."""

from __future__ import annotations

import pytest

from cqueue.server.core.structures import id_sets, keyed_jobs, selections
from cqueue.server.core.types.jobs import GroupKeys, Options
from cqueue.server.core.types.operations import Dequeue, Enqueue, NewJob
from tests.server.core.driver import Driver
from tests.simulation.compared import Compared
from tools.simulation.invariants import check

TYPES = tuple("vwxyz")


@pytest.fixture
def _low_thresholds(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name in ((id_sets, "OWN_MAX"), (id_sets, "FEW_MAX"), (keyed_jobs, "_COUNTED_MAX")):
        monkeypatch.setattr(module, name, 2)
    monkeypatch.setattr(selections, "_FILL_JOBS", 8)


def add_backlog(queue: Driver, types: tuple[str, ...], times: int, limit_key: str) -> None:
    """Add `times` jobs of each type, with three fairness keys that all types share."""
    keys = [GroupKeys(f"customer-{number % 3}", limit_key) for number in range(times)]
    queue.perform(Enqueue([NewJob(kind, b"1", options=Options(group_keys=each)) for each in keys for kind in types]))


def selected(queue: Driver) -> list[tuple[str, ...] | None]:
    """The types of the queue's selections."""
    return list(queue.machine.state.queues["default"].ready.selections.by_types)


@pytest.mark.parametrize("limit_key", ["", "smtp"], ids=["fairness keys", "a full limit key"])
@pytest.mark.parametrize("has_other_type", [False, True], ids=["all types", "some types"])
def test_the_work_of_a_delivery_does_not_grow_with_the_types(
    monkeypatch: pytest.MonkeyPatch, limit_key: str, *, has_other_type: bool
) -> None:
    """The work is measured by how often the rank of a row of jobs is computed."""
    ranked, counts, rank = [], [], keyed_jobs.KeyedJobs.rank
    monkeypatch.setattr(keyed_jobs.KeyedJobs, "rank", lambda row: ranked.append(None) or rank(row))
    monkeypatch.setattr(id_sets, "FEW_MAX", 2)
    for count in (20, 80):
        queue, types = Driver(), tuple(f"task-{number}" for number in range(count))
        queue.set_queue(key_max_in_progress=1)
        add_backlog(queue, types + ("other",) * has_other_type, 6, limit_key)
        ranked.clear()
        for _ in range(10):
            [job_id] = queue.dequeue_ids(2 if limit_key else 1, types=types)
            queue.conclude(job_id)
        counts.append(len(ranked))
    assert 0 < counts[1] <= counts[0]


@pytest.mark.usefixtures("_low_thresholds")
@pytest.mark.parametrize("limit_key", ["", "smtp"], ids=["fairness keys", "a limit key"])
def test_selections_deliver_in_the_order_of_the_model(limit_key: str) -> None:
    """While they are being filled, when they are complete, and until a single type is left."""
    queue = Compared()
    queue.set_queue(key_max_in_progress=2)
    add_backlog(queue, TYPES, 4, limit_key)
    for number in range(12):
        wanted = {"types": TYPES[:4]} if number % 2 else {}
        assert queue.machine.available(Dequeue(1, **wanted), 9) > 0
        first, second = queue.dequeue_ids(1, **wanted) + queue.dequeue_ids(1, **wanted)
        if limit_key and number == 11:  # A consumer that is turned away gets in line, and the next turn is its own.
            assert (queue.dequeue_ids(1, **wanted), queue.machine.available(Dequeue(1, **wanted), 9)) == ([], 0)
        queue.release(first)
        queue.conclude(second)
        queue.enqueue(TYPES[number % 5], group_keys=GroupKeys("eve", limit_key))
    assert selected(queue) == [None, TYPES[:4]]
    while held := queue.dequeue_ids(1):
        queue.conclude(*held)
    queue.compare()
    assert check(queue.machine) == []


@pytest.mark.usefixtures("_low_thresholds")
def test_an_unused_selection_makes_room_for_another(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """The limit key that has held back its jobs still opens."""
    monkeypatch.setattr(selections, "_SELECTIONS_MAX", 1)
    monkeypatch.setattr(selections, "_UNUSED_MAX", 2)
    queue.set_queue(key_max_in_progress=1)
    add_backlog(queue, TYPES, 1, "smtp")
    assert queue.dequeue_ids(2, types=TYPES[:4]) == [1]
    for expected in (TYPES[:4], TYPES[:4], TYPES[2:]):
        assert queue.dequeue_ids(types=TYPES[2:]) == []
        assert selected(queue) == [expected]
    queue.conclude(1)
    assert queue.dequeue_ids(2, types=TYPES[2:]) == [3]
    assert check(queue.machine) == []
