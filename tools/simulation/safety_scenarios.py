"""Scenarios in which an acknowledged job would be lost, or done twice, without a particular fix.

Each is named after its fix: `--scenario NAME --without NAME` fails, and without `--without` it passes.
Most end the same way: the nodes that have the job are isolated, and the others continue.
"""

from __future__ import annotations

from functools import partial

from cqueue.server.node.ipc import ADD, Order
from cqueue.server.raft.configuration import LIVES_LEVEL
from tools.simulation import forks
from tools.simulation.cluster import Setup
from tools.simulation.disk import Disk
from tools.simulation.scenario_steps import (
    LARGE,
    SMALL,
    Stage,
    acknowledges_beyond,
    appends_behind,
    commits_beyond,
    is_done,
    is_kind,
    rejects_append,
    scenario,
)


@scenario("answers-in-their-term", Setup(5))
def delayed_acknowledgement(stage: Stage, *ids: str) -> None:
    """An acknowledgement from term 1 is delayed until its receiver leads again in term 3."""
    n1, n2, n3, n4, n5 = ids
    stage.withhold(n2, n1)
    for far in (n3, n4, n5):
        stage.withhold(n1, far)
    stage.ticks(n1, 20)
    stage.lead(n3)
    stage.release(n1, n3)
    stage.agree(n3, n1, n2)
    stage.isolate(n3)
    for far in (n4, n5):
        stage.release(n1, far)
    stage.lead(n1)
    stage.agree(n1, n4, n5)
    stage.withhold(n1, n2)
    stage.withhold(n1, n4)
    stage.write(n1)
    stage.agree(n1, n5)
    stage.release(n2, n1)
    stage.run(0.1)
    stage.continue_with(n4, n2, n3)


@scenario("known-entries-stay", Setup(5))
def repeated_append(stage: Stage, *ids: str) -> None:
    """A leader sends known entries again in pieces, and is isolated after the first piece."""
    n1, n2, n3, n4, n5 = ids
    known = stage.agree(*stage.ids)
    stage.isolate(n4, n5)
    stage.withhold(n2, n1)
    written = stage.write_each(n3, 600 * 1024) + stage.write_each(n1, 600 * 1024)
    stage.withhold(n1, n2, since=commits_beyond(known))
    stage.release(n2, n1)
    stage.reach(lambda: is_done(*written))
    stage.write_each(n1, SMALL)
    stage.reconnect(n1, n2)
    stage.withhold(n1, n2, since=appends_behind(known + 1))
    stage.reach(lambda: (n1, n2) in stage.network.stalled)
    stage.continue_with(n2, n4, n5)


@scenario("newer-state-stays", Setup(5, compact_bytes=3_000, trailing_entries=0))
def outdated_snapshot(stage: Stage, *ids: str) -> None:
    """A follower asks for compacted entries, and already has later entries when the leader's snapshot arrives."""
    n1, n2, n3, n4, n5 = ids
    stage.quick_snapshots()
    known = stage.agree(*stage.ids)
    stage.isolate(n4, n5)
    stage.withhold(n2, n1)
    stage.withhold(n3, n1)
    written = stage.write_each(n1, LARGE, LARGE, SMALL, SMALL)
    stage.withhold(n1, n2, since=commits_beyond(known))
    stage.release(n3, n1)
    stage.withhold(n3, n1, since=acknowledges_beyond(known + 2))
    stage.release(n2, n1)
    stage.reach(lambda: is_done(*written[:2]))
    stage.write_each(n1, SMALL)
    stage.reconnect(n1, n2)
    stage.withhold(n2, n1, since=rejects_append)
    stage.reach(lambda: (n2, n1) in stage.network.stalled)
    stage.withhold(n1, n2, since=is_kind("append_entries"))
    stage.release(n3, n1)
    stage.reach(lambda: is_done(*written))
    stage.reach(lambda: stage.node(n2)._journal[0].index > known + 2)
    stage.release(n2, n1)
    stage.run(0.05)
    stage.release(n1, n2)
    stage.withhold(n1, n2, since=appends_behind(known + 2))
    stage.run(0.15)
    stage.continue_with(n2, n4, n5)


@scenario("tail-behind-snapshot", Setup(5, compact_bytes=3_000, trailing_entries=0))
def snapshot_before_acknowledged_entries(stage: Stage, *ids: str) -> None:
    """A node that has acknowledged entries receives a snapshot of the entries before them."""
    n1, n2, _, n4, n5 = ids
    stage.quick_snapshots()
    known = stage.agree(*stage.ids)
    stage.isolate(n4, n5)
    stage.withhold(n2, n1)
    written = stage.write_each(n1, LARGE, LARGE, SMALL, SMALL)
    stage.withhold(n1, n2, since=commits_beyond(known))
    stage.release(n2, n1)
    stage.withhold(n2, n1, since=acknowledges_beyond(known + 2))
    stage.reach(lambda: stage.node(n1)._journal[0].index == known + 2)
    stage.release(n2, n1)
    stage.reach(lambda: is_done(*written))
    stage.write_each(n1, SMALL)
    stage.reconnect(n1, n2)
    stage.withhold(n1, n2, since=appends_behind(known + 2))
    stage.reach(lambda: stage.node(n2).applied_index >= known + 2)
    stage.continue_with(n2, n4, n5)


@scenario("whole-before-count", Setup(3, compact_bytes=200_000, trailing_entries=0))
def snapshot_for_deposed_leader(stage: Stage, n1: str, n2: str, *_: str) -> None:
    """A deposed leader has entries of its own when it receives the first piece of a snapshot."""
    stage.quick_snapshots()
    stage.isolate(n1)
    stage.write_each(n1, SMALL, SMALL, SMALL)
    stage.lead(n2)
    stage.write_each(n2, *(60 * [30_000]))
    stage.reconnect(n1, n2)
    stage.run(0.5)


@scenario("loaded-before-acknowledged", Setup(3, compact_bytes=3_000, trailing_entries=0))
def damaged_snapshot(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node with a conflicting log needs the leader's snapshot, and its disk damages what it receives."""
    stage.quick_snapshots()
    stage.isolate(n1)
    stage.ticks(n1, 100)
    stage.lead(n2)
    stage.write_through(n2)
    stage.write_each(n2, LARGE, LARGE)
    stage.reach(lambda: stage.cluster.nodes[n2].disk.snapshot is not None)
    stage.run(0.2)
    store = stage.node(n1)._snapshots
    receive = store.receive
    vars(store)["receive"] = lambda piece: receive(piece[:-1] + b"?")
    stage.withhold(n2, n3)
    stage.reconnect(n1, n2)
    stage.run(0.2)
    stage.write(n2)
    stage.run(0.3)
    del vars(store)["receive"]
    stage.continue_with(n3, n1)


@scenario("exactly-once", Setup(3))
def repeated_proposal(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A follower does not see that its proposal was committed, and sends it to the next leader, too."""
    stage.withhold(n1, n2)
    request = stage.write(n2)
    before = stage.node(n3).applied_index
    stage.reach(lambda: stage.node(n3).applied_index > before)
    stage.isolate(n1)
    stage.withhold(n3, n2, appends_behind(before))
    stage.lead(n3)
    stage.run(0.1)
    stage.release(n3, n2)
    stage.reach(lambda: is_done(request))
    stage.run(0.3)


# -- nodes that return with outdated data, and the loss of a majority ------------------------------


@scenario("newest-memory-counts", Setup(3, level_max=LIVES_LEVEL))
def other_directory_and_back(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node runs with another data directory for a while, acknowledges a job there, and returns to the first one."""
    node = stage.cluster.nodes[n3]
    first = node.disk
    stage.cluster.crash(n3, wipe=False)
    node.disk = Disk(stage.world)
    stage.cluster.start(n3)
    stage.reach(lambda: not stage.node(n3).recovering)
    stage.agree(*stage.ids)
    stage.isolate(n2)
    stage.write_through(n1)
    stage.cluster.crash(n3, wipe=False)
    stage.isolate(n1)
    node.disk = first
    stage.cluster.start(n3)
    stage.continue_with(n2, n3)


@scenario("longest-log-is-kept", Setup(5))
def two_survivors(stage: Stage, *ids: str) -> None:
    """Two of five nodes are left. Only one has an acknowledged entry, which it does not know to be committed."""
    n1, n2, n3, _, _ = ids
    known = stage.agree(*ids)
    stage.withhold(n1, n2)
    stage.withhold(n1, n3, since=commits_beyond(known))
    stage.write_through(n1)
    forks.isolate(stage.cluster, n2, n3)
    stage.reach(lambda: stage.node(n2).leader_id is None and stage.node(n3).leader_id is None)
    chosen = forks.furthest(stage.cluster, (n2, n3))
    stage.expect("it can be forced", lambda: forks.force(stage.cluster, chosen, (n2, n3)))


@scenario("leads-with-majority", Setup(3))
def majority_returns_empty(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """Two of three nodes restart with empty disks, and an operator forces the former leader to continue alone."""
    forks.isolate(stage.cluster, n1)
    for other in (n2, n3):
        stage.cluster.nodes[other].disk.wipe()
        stage.cluster.start(other)
    stage.expect("the leader steps down", lambda: not stage.node(n1).is_leader, 2.0)
    stage.expect("it can be forced", lambda: forks.force(stage.cluster, n1))
    for other in (n2, n3):
        stage.reach(lambda: stage.node(n1).is_leader and stage.node(n1).changes.under_way is None)
        stage.reach(lambda: not stage.node(n1).has_uncommitted())
        stage.order(n1, Order(ADD, other, 5_000))
        stage.expect("the others are members again", partial(_has_member, stage, n1, other), 5.0)


@scenario("replaced-node-recovers", Setup(3, fsync="interval", compact_bytes=3_000, trailing_entries=0))
def snapshot_from_before_the_others(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A power cut undoes a commit; the old leader gets a snapshot listing it as sole member and must not lead alone."""
    stage.quick_snapshots()
    stage.make_whole_cluster(n1)
    stage.write_each(n1, *(10 * [LARGE]))
    stage.run(0.5)
    for other in (n2, n3):
        stage.cluster.nodes[other].disk.wipe()
        stage.cluster.start(other)
        stage.order(n1, Order(ADD, other, 5_000))
        stage.reach(partial(_has_member, stage, n1, other), 5.0)
    stage.run(0.5)
    stage.isolate(n3)
    stage.write_through(n1)
    stage.cluster.cut_power(n2)
    stage.isolate(n1)
    stage.cluster.start(n2)
    stage.release(n2, n3)
    stage.release(n3, n2)
    stage.lead(n3)
    stage.write_through(n3)
    begin = stage.node(n3)._journal[0].index
    for a, b in ((n1, n3), (n3, n1)):
        stage.release(a, b)
    stage.withhold(n3, n1, lambda message: message["type"] == "append_entries" and stage.node(n1).last_index == begin)
    stage.run(2.0)
    stage.expect("it does not lead alone", lambda: not stage.node(n1).is_leader)


def _has_member(stage: Stage, leader: str, member: str) -> bool:
    return member in stage.node(leader).members and stage.node(leader).changes.under_way is None
