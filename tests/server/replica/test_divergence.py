"""Members compare a few numbers of their states each second, and the leader follows up on a difference."""

from __future__ import annotations

import pytest

from cqueue.server.replica import divergence
from cqueue.server.replica.divergence import CHECKPOINT_MS, COMPARE_AGAIN_S, SEND_S, summary_of
from tests.server.replica.simulated import (
    ENQUEUE,
    Tap,
    consensus_of,
    do,
    leader_and_others,
    let_pass,
    replica_of,
    replicas,
    until,
    upgrade,
)

pytestmark = pytest.mark.slow

WRONG = {"next_id": 999}


def alter(cluster, node_id):
    """Change the state of one member, and let all members apply another entry."""
    replica_of(cluster, node_id).machine.state.next_token += 1
    do(cluster, leader_and_others(cluster)[0], ENQUEUE)


def miscount(cluster, node_id):
    """Change a number that is no part of the encoded state, and let all members apply another entry."""
    replica_of(cluster, node_id).machine.state.usage.size += 1
    do(cluster, leader_and_others(cluster)[0], ENQUEUE)


def excluded(cluster):
    return [each.status().node for each in replicas(cluster) if each.status().is_excluded]


class Followers:
    """One follower observes the other, whose summaries the test writes. The leader notices none of this."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.leader, self.observer, self.other = leader_and_others(cluster)
        self._tap = Tap(cluster, self.observer, "state_summaries", holds=True)
        self.index = self.next_entry()

    def next_entry(self):
        """Apply an entry, and wait until the observer has noted its own summary. Returns the entry's index."""
        do(self.cluster, self.observer, ENQUEUE)
        let_pass(self.cluster, SEND_S + 0.2)
        return replica_of(self.cluster, self.observer).index

    def report(self, index, summary):
        term = consensus_of(self.cluster, self.observer).term
        self._tap.deliver(self.other, {"summaries": [(term, index, summary)], "equal": []})

    def cut(self):
        self.cluster.network.stall(self.other, self.observer)
        self.cluster.network.disconnect(self.other, self.observer)

    @property
    def is_suspected(self):
        return replica_of(self.cluster, self.observer).status().differing == [self.other]


@pytest.fixture
def followers(calm):
    return Followers(calm)


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_the_leader_excludes_a_member_whose_state_differs(calm, role):
    wrong = leader_and_others(calm)[role]
    alter(calm, wrong)
    until(calm, lambda: excluded(calm) == [wrong], 3)


def test_a_miscount_is_compared_once_a_minute_and_a_new_suspect_at_once(calm, logged, monkeypatch):
    monkeypatch.setattr(divergence, "COMPARE_AGAIN_S", COMPARE_AGAIN_S / 10)
    leader, miscounting, wrong = leader_and_others(calm)
    miscount(calm, miscounting)
    until(calm, lambda: logged["counters_differ"], 3)
    let_pass(calm, 0.9 * divergence.COMPARE_AGAIN_S)
    assert logged["counters_differ"] == [{"peers": [miscounting]}]
    assert replica_of(calm, leader).status().differing == []
    until(calm, lambda: len(logged["counters_differ"]) == 2, 0.2 * divergence.COMPARE_AGAIN_S)
    alter(calm, wrong)
    until(calm, lambda: excluded(calm) == [wrong], 3)


def test_the_leader_clears_a_suspect_without_waiting_for_a_member_that_is_down(calm, logged):
    _, miscounting, down = leader_and_others(calm)
    miscount(calm, miscounting)
    calm.crash(down, wipe=False)
    until(calm, lambda: logged["counters_differ"], 3)


def test_during_an_upgrade_the_numbers_decide_which_member_is_excluded(calm):
    _, upgraded, wrong = leader_and_others(calm)
    upgrade(calm, upgraded)
    alter(calm, wrong)
    let_pass(calm, 3)
    assert excluded(calm) == [wrong]


def test_busy_members_have_the_first_entry_of_a_period_in_common(calm):
    leader, follower, _ = leader_and_others(calm)
    replica = replica_of(calm, leader)
    let_pass(calm, (CHECKPOINT_MS - consensus_of(calm, leader).now_ms() % CHECKPOINT_MS) / 1000 + 0.01)
    noted = []
    for _ in range(3):
        do(calm, leader, ENQUEUE)
        noted.append([replica.index, summary_of(replica.machine.state)])
    tap = Tap(calm, follower, "state_summaries")
    let_pass(calm, SEND_S + 0.2)
    assert [each[1:] for each in dict(tap.seen)[leader]["summaries"]] == [noted[0], noted[-1]]


def test_only_an_agreement_at_a_later_entry_clears_a_suspect(followers):
    later = followers.next_entry()
    followers.report(later, WRONG)
    followers.report(followers.index, {})
    assert followers.is_suspected
    followers.report(followers.next_entry(), {})
    assert not followers.is_suspected


def test_a_suspect_is_cleared_when_it_disconnects(calm, followers):
    followers.report(followers.index, WRONG)
    assert followers.is_suspected
    followers.cut()
    until(calm, lambda: not followers.is_suspected, 0.5)


@pytest.mark.parametrize("meanwhile", ["nothing", "restart", "flood"])
def test_the_summary_of_a_member_that_is_ahead_is_compared_later(calm, followers, meanwhile):
    """Unless the member may have other data by then, or the summary is one of too many."""
    followers.report(followers.index, {})
    followers.report(followers.index + 1, WRONG)
    if meanwhile == "restart":
        followers.cut()
        let_pass(calm, SEND_S + 0.2)
        calm.network.heal_all()
        until(calm, lambda: calm.network.is_connected(followers.observer, followers.other))
    elif meanwhile == "flood":
        for ahead in range(divergence.KEPT_MAX):
            followers.report(followers.index + 2 + ahead, {})
    assert followers.next_entry() == followers.index + 1
    assert followers.is_suspected == (meanwhile == "nothing")
