"""A backlog is purged in large log entries, and its objects are allocated and freed in large steps."""

from __future__ import annotations

import pytest

from cqueue.server.core.handlers import settle
from cqueue.server.core.lifecycle import transitions
from cqueue.server.core.memory import arenas
from cqueue.server.core.structures import id_sets, sorted_list
from cqueue.server.core.types.histograms import MINUTE_MS
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import Cancel, Idempotent, Purge, Scoped
from tests.server.core.driver import Driver
from tools.simulation.invariants import check
from tools.simulation.mutations import replaced


@pytest.mark.parametrize("ids", [[1, 2, 3, 4, 5], [14, 9, 1, 3, 12, 5, 8], list(range(1, 14))])
def test_a_batch_leaves_the_same_jobs_as_single_purges(monkeypatch: pytest.MonkeyPatch, ids: list[int]) -> None:
    """With several priorities and parts of lists, and with a type that has no list of its own."""
    monkeypatch.setattr(sorted_list, "_PART_MAX", 3)
    monkeypatch.setattr(id_sets, "OWN_MAX", 2)
    found = []
    for patches in ({"settle_one": None}, {"_purge_ready": lambda *_: []}):  # a call of None fails the test
        queue = Driver()
        queue.enqueue(*["mail"] * 8)
        queue.enqueue("mail", "mail", "report", priority=1)
        queue.enqueue("report", "rare", "rare")
        with replaced(settle, **patches):
            queue.perform(Purge(ids))
        assert check(queue.machine) == []
        found.append((queue.machine.snapshot(), queue.dequeue_ids(14)))
    assert found[0] == found[1]


def test_only_a_filtered_page_of_plain_ready_jobs_is_a_quick_purge(queue: Driver) -> None:
    """A request with an idempotency key must always be split in the same way."""
    queue.enqueue("mail", "mail")
    queue.enqueue("mail", tags={"to": "ann"})
    state, page = queue.machine.state, Purge([1, 2], by_filter=True)
    assert settle.is_quick_purge(state, page)
    assert settle.is_quick_purge(state, Scoped(("default",), page))
    for slow in (Purge([1, 2]), Purge([2, 3], by_filter=True), Idempotent("key", b"", page), Cancel([1, 2])):
        assert not settle.is_quick_purge(state, slow)
    queue.enqueue("mail", group_keys=GroupKeys("ann"))
    assert not settle.is_quick_purge(state, page)


def test_purged_jobs_are_freed_in_steps(queue: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after a page that is not full, in the next minute, and when the queue has no more ready jobs."""
    monkeypatch.setattr(transitions, "PURGE_JOBS_MAX", 2)
    queue.enqueue(*["mail"] * 13)
    state = queue.machine.state
    monkeypatch.setattr(arenas, "_STEP_BYTES", state.taken_bytes // 13 * 5)

    def kept_after(*ids: int) -> int:
        queue.perform(Purge(list(ids)))
        return len(state.purged.jobs)

    assert [kept_after(1, 2), kept_after(3, 4), kept_after(5, 6)] == [2, 4, 0]
    assert [kept_after(7, 8), kept_after(9), kept_after(10, 11)] == [2, 0, 2]
    state.begin(state.index, state.now_ms + MINUTE_MS)
    assert state.purged.jobs == []
    assert kept_after(12, 13) == 0


def test_the_stock_gives_any_consecutive_ids() -> None:
    """A refused enqueue asks for the same ids again, and the ids jump when a cluster is restored."""
    stock = arenas.IdStock()
    for first, count in ((1, 0), (1, 2), (1, 3), (4, 1), (5, 40), (1_000, 1), (7, 2)):
        assert stock.ids_from(first, count, jobs=5) == list(range(first, first + count))
