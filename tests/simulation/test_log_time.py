"""The checker of the log's time, with timestamps that are made up."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from tools.simulation.cluster import LogTime


def _violations(
    *entries: tuple[float, int, int, float], later_term: int = 0, forked: tuple[float, int] = (99, 0)
) -> list[str]:
    """Those of entries: when appended, index, term and timestamp, in seconds. At the first, no node knows the time.

    forked: when an operator made a node the cluster, and its term since then.
    """
    node = SimpleNamespace(id="n1", lives=1, is_stray=False, consensus=SimpleNamespace(log_ms=None, raftCurrentTerm=1))
    cluster: Any = SimpleNamespace(
        world=SimpleNamespace(now_s=0.0), nodes={"n1": node}, members=lambda: ["n1"], violations=[]
    )
    log_time = LogTime(cluster)
    for cluster.world.now_s, index, term, stamp_s in entries:
        if cluster.world.now_s > forked[0]:
            log_time.fork(forked[1])
        log_time.check(index, term, log_entry.stamp(log_entry.TICK, int(stamp_s * 1000), LEVEL))
        node.consensus.log_ms = 0
        node.consensus.term = max(term, later_term)
    return cluster.violations


def test_a_jump_is_a_violation(wording) -> None:
    """Forwards as well as backwards, once it is longer than a message can be late."""
    assert _violations((1, 1, 1, 1), (2, 2, 1, 2), (3, 3, 1, 9)) == wording
    assert _violations((1, 1, 1, 1), (2, 2, 1, 2), (9, 3, 1, 2)) == wording


def test_the_time_of_an_entry_that_another_leader_replaced_does_not_count() -> None:
    """The first leader's clock was twenty seconds ahead; the log continues with the second one's."""
    assert _violations((1, 1, 1, 21), (1.1, 1, 2, 1.1), (1.2, 2, 2, 1.2), (12, 3, 2, 12)) == []


def test_a_node_that_leads_a_later_term_need_not_know_the_time(wording) -> None:
    """An operator has made it the cluster while another leader still appended."""
    entries = (1, 1, 1, 1), (2, 2, 1, 2), (3, 3, 2, 40)
    assert _violations(*entries) == wording
    assert _violations(*entries, later_term=2) == []


def test_the_side_that_a_forced_bootstrap_left_behind_may_jump(wording) -> None:
    """Its members are not those of the cluster any more."""
    entries = (1, 1, 1, 1), (2, 2, 1, 2), (3, 3, 2, 40)
    assert _violations(*entries, forked=(2.5, 100)) == []
    assert _violations(*entries, (4, 3, 100, 50), forked=(2.5, 100)) == wording


def test_a_node_that_missed_a_jump_need_not_know_the_time() -> None:
    """A majority was restarted, and its new leader had another wall clock. Then an operator kept a third node."""
    assert _violations((1, 1, 1, 1), (2, 2, 2, 40), (3, 2, 100, 3), forked=(2.5, 100)) == []
