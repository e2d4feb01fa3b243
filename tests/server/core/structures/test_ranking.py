"""A ranking finds its best item, although the ranks of its items get worse without its knowledge."""

from __future__ import annotations

from dataclasses import dataclass

from cqueue.server.core.structures import ranking
from cqueue.server.core.structures.ranking import Rank, Ranking


@dataclass(eq=False)
class Item:
    current: Rank | None
    listed: Rank | None = None

    def rank(self) -> Rank | None:
        return self.current


def test_a_ranking_that_sorts_all_items_anew_drops_those_without_a_rank() -> None:
    """All ranks get worse at once, as after a change of ageing, and the last item has no job left."""
    count = 2 * ranking._MOVES_MIN
    items, ranked = [Item((number,)) for number in range(count)], Ranking()
    for item in items:
        ranked.enter(item, item.current)
    for number, item in enumerate(items):
        item.current = (2 * count - number,)
    items[-1].current = None
    assert ranked.first() == items[-2].current
    assert ranked.front() == (items[-2], items[-3].current)
    assert items[-1].listed is None
