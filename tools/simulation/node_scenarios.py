"""Scripted fault scenarios about disks, clocks and operator actions; each fails if one fix is switched off."""

from __future__ import annotations

from functools import partial
from shutil import rmtree

from cqueue.server.core.types.feature_level import V0_3
from cqueue.server.node import ipc
from cqueue.server.node.ipc import ADD, REMOVE, Order
from cqueue.server.raft.clock import AWAIT_CLOCKS_S
from cqueue.server.raft.configuration import MEMBERS, decode_members
from cqueue.server.raft.data_directory import JOURNAL
from cqueue.server.raft.log_replication import PIECE_BYTES
from cqueue.server.raft.messages import Message
from tools.simulation.cluster import SKEW_MS_MAX, Setup
from tools.simulation.scenario_steps import (
    LARGE,
    SLOWLY_S,
    SMALL,
    Stage,
    acknowledges_beyond,
    is_done,
    is_kind,
    scenario,
)


@scenario("journal-before-word", Setup(3))
def crash_before_commit(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A follower crashes after it prepared the acknowledgement of an entry and before it writes the entry to disk."""
    stage.isolate(n3)
    stage.cluster.nodes[n2].disk.crash_at_commit = "before"
    stage.write(n1)
    stage.reach(lambda: stage.cluster.nodes[n2].replica is None)
    stage.run(0.05)
    stage.cluster.start(n2)
    stage.continue_with(n3, n2)


@scenario("stored-before-answered", Setup(1))
def single_node_crashes_before_commit(stage: Stage, n1: str) -> None:
    """The only node of a cluster crashes after it appended an entry and before it writes the entry to disk."""
    stage.cluster.nodes[n1].disk.crash_at_commit = "before"
    written = stage.write(n1)
    stage.reach(lambda: stage.cluster.nodes[n1].replica is None)
    stage.cluster.start(n1)
    stage.expect("the job is not acknowledged", lambda: not is_done(written))


@scenario("synced-before-counted", Setup(3))
def leader_crashes_before_commit(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A leader sends an entry to a follower whose client waits, and crashes before its slow disk has the entry."""
    stage.isolate(n3)
    stage.cluster.nodes[n1].disk.commit_s = 0.005
    stage.cluster.nodes[n1].disk.crash_at_commit = "before"
    stage.write(n2)
    stage.reach(lambda: stage.cluster.nodes[n1].replica is None)
    stage.network.disconnect(n1, n3)
    stage.run(0.05)
    stage.cluster.start(n1)
    stage.continue_with(n3, n1)


@scenario("stalled-leader-leaves", Setup(3))
def stalled_disk_of_leader(stage: Stage, n1: str, *_: str) -> None:
    """The leader's disk stalls. No client waits for it, also while another node takes over."""
    until_s = stage.cluster.nodes[n1].disk.stalled_until_s = stage.world.now_s + 3.0
    while stage.world.now_s < until_s - 0.2:
        written = [stage.write(node_id) for node_id in stage.ids]
        stage.expect("all nodes respond", partial(is_done, *written), 0.06)
        stage.run(0.02)
    stage.expect("it does not lead", lambda: not stage.node(n1).is_leader)


@scenario("truncated-is-unwritten", Setup(3))
def truncation_during_write(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A deposed leader has stored entries that are replaced while its disk stalls; it must not count the new ones."""
    stage.isolate(n1)
    stage.ticks(n1, 20)
    stage.lead(n2)
    stage.agree(n2, n3)
    stage.withhold(
        n2, n1, since=lambda message: stage.node(n1).term == message["term"] and bool(message.get("entries"))
    )
    stage.network.disconnect(n1, n2)
    stage.rejoin(n1)
    stage.network.connect(n1, n2)
    stage.reach(lambda: (n2, n1) in stage.network.stalled)
    stage.cluster.nodes[n1].disk.stalled_until_s = stage.world.now_s + 0.4
    stage.release(n2, n1)
    stage.isolate(n3)
    stage.write(n1)
    stage.run(0.2)
    stage.cluster.cut_power(n1)
    stage.cluster.start(n1)
    stage.continue_with(n3, n1)


@scenario("kept-at-restart", Setup(3, compact_bytes=3_000, trailing_entries=20))
def restart_with_snapshot_and_log(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node restarts with a snapshot and later entries that only it and the leader have."""
    stage.quick_snapshots()
    stage.isolate(n3)
    written = stage.write_each(n1, LARGE, LARGE, SMALL, SMALL)
    stage.reach(lambda: is_done(*written) and stage.cluster.nodes[n2].disk.snapshot is not None)
    stage.run(0.2)
    stage.write_through(n1)
    stage.cluster.crash(n2, wipe=False)
    stage.cluster.start(n2)
    stage.continue_with(n2, n3)


@scenario("dropped-when-finished", Setup(3, compact_bytes=3_000, trailing_entries=0))
def crash_during_snapshot(stage: Stage, n1: str, *_: str) -> None:
    """All nodes crash while they are making snapshots."""
    for node in stage.cluster.nodes.values():
        node.disk.making_s = 1_000.0
    stage.write_each(n1, LARGE, LARGE, SMALL)
    stage.write_through(n1)
    stage.run(10 * SLOWLY_S)
    for node_id in stage.ids:
        stage.cluster.crash(node_id, wipe=False)
    stage.run(0.1)
    for node_id in stage.ids:
        stage.cluster.start(node_id)


@scenario("whole-is-kept", Setup(3, level_max=V0_3))
def crash_during_recovery(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node that lost its disk crashes again while it is being restored and has only part of the log."""
    stage.isolate(n3)
    stage.write_through(n1)
    stage.cluster.crash(n2, wipe=True)
    stage.isolate(n1)
    stage.cluster.start(n2)
    stage.run(0.1)
    stage.cluster.crash(n2, wipe=False)
    stage.cluster.start(n2)
    stage.continue_with(n3, n2)


@scenario("held-for-commit", Setup(3))
def full_disk(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node's disk is full when it acknowledges an entry; it stops, and restarts without the entry."""
    stage.isolate(n3)
    stage.cluster.nodes[n2].disk.commits_left = 0
    stage.write(n1)
    stage.reach(lambda: stage.cluster.nodes[n2].replica is None)
    stage.run(0.05)
    stage.cluster.nodes[n2].disk.commits_left = None
    stage.cluster.start(n2)
    stage.continue_with(n3, n2)


@scenario("vote-is-synced", Setup(3, fsync="interval"))
def power_loss_after_vote(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node loses power right after voting, and is asked to vote in the same term again."""
    stage.isolate(n1)
    stage.expire_leader()
    stage.lead(n2)
    stage.cluster.cut_power(n3)
    stage.isolate(n2)
    stage.reach(lambda: not stage.node(n1).is_leader)
    stage.cluster.start(n3)
    stage.continue_with(n1, n3)


@scenario("lost-entries-are-replaced", Setup(3, fsync="interval"))
def power_loss_takes_committed_entry(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """Two nodes commit an entry; one loses the entry in a power failure and then leads, so the other must drop it."""
    stage.isolate(n1)
    stage.expire_leader()
    stage.lead(n2)
    stage.write_through(n2)
    stage.cluster.cut_power(n3)
    stage.isolate(n2)
    stage.reach(lambda: not stage.node(n1).is_leader)
    stage.cluster.start(n3)
    stage.release(n1, n3)
    stage.release(n3, n1)
    stage.lead(n3)
    stage.write_through(n3)
    stage.rejoin(n2)

    def is_same() -> bool:
        replicas = [stage.cluster.nodes[node_id].replica for node_id in (n2, n3)]
        return len({replica and replica.machine.snapshot() for replica in replicas}) == 1

    stage.expect("it has the new state", is_same, 3.0)


@scenario("idle-is-synced", Setup(3, fsync="interval"))
def power_loss_of_idle_cluster(stage: Stage, *_: str) -> None:
    """All nodes lose power a second after the last job was acknowledged."""
    stage.write_through(stage.ids[0])
    stage.run(1.0)
    for node_id in stage.ids:
        stage.cluster.cut_power(node_id)
    for node_id in stage.ids:
        stage.cluster.start(node_id)
    stage.expect("no acknowledged job is lost", lambda: not stage.cluster.lost_entries)


@scenario("time-continues", Setup(3))
def wrong_wall_clocks(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node whose wall clock is an hour ahead becomes leader; leases neither end early nor last longer."""
    for node_id in (n2, n3):
        stage.cluster.nodes[node_id].clock.far_ms = 3_600_000
    stage.cluster.leave(n1)
    stage.reach(lambda: stage.node(n2).is_leader or stage.node(n3).is_leader)
    stage.write_through(n2)


@scenario("time-from-voters", Setup(3))
def leader_for_a_moment(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """After a full restart, a leader reaches one node and dies; the clocks jump, and the third node leads."""
    for node_id in stage.ids:
        stage.cluster.crash(node_id, wipe=False)
    for node_id in stage.ids:
        stage.cluster.start(node_id)
    stage.reach(lambda: stage.network.is_connected(n2, n3) and stage.network.is_connected(n3, n2))
    for other in (n2, n3):
        stage.withhold(n1, other, is_kind("append_entries"))
    stage.lead(n1)
    stage.reconnect(n1, n2)
    stage.withhold(n1, n2, is_kind("append_entries"))
    stage.reach(lambda: stage.node(n2).log_ms is not None)
    stage.write(n1)
    stage.run(0.02)
    stage.cluster.crash(n1, wipe=False)
    for node_id in (n2, n3):
        stage.cluster.nodes[node_id].clock.far_ms = 3_600_000
    stage.lead(n3)
    stage.write_through(n3)


@scenario("median-clock", Setup(3))
def full_restart_with_a_wrong_clock(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """After a full restart, a node whose clock is a year ahead is elected by one other node."""
    before_ms = stage.node(n1).now_ms()
    for node_id in stage.ids:
        stage.cluster.crash(node_id, wipe=False)
    stage.cluster.nodes[n3].clock.far_ms = 365 * 86_400_000
    for node_id in (n2, n3):
        stage.cluster.start(node_id)
    stage.run(AWAIT_CLOCKS_S)
    stage.lead(n3)
    stage.write_through(n3)
    jump_ms = abs(stage.node(n3).now_ms() - before_ms)
    stage.expect("the log's time is that of a right clock", lambda: jump_ms < 3 * SKEW_MS_MAX)


def _restart_with_a_late_clock(stage: Stage, late: str, right: str) -> None:
    """All nodes were down for eight hours. Two of them start, one with a clock that is two hours late."""
    for node_id, node in stage.cluster.nodes.items():
        stage.cluster.crash(node_id, wipe=False)
        node.clock.far_ms = (6 if node_id == late else 8) * 3_600_000
    stage.cluster.start(late)
    stage.cluster.start(right)


def _has_right_time(stage: Stage, right: str) -> bool:
    log_ms = stage.node(right).log_ms or 0
    return abs(log_ms - stage.cluster.nodes[right].clock.wall_ms()) < 3 * SKEW_MS_MAX


@scenario("third-clock-awaited", Setup(3))
def third_clock_comes_soon(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """After a full restart with one late clock, a client is there at once, and the third node after some seconds."""
    _restart_with_a_late_clock(stage, n1, n2)
    for _ in range(4):
        stage.write(n2)
        stage.run(1.0)
    stage.cluster.start(n3)
    stage.expect("the log's time is that of the right clocks", lambda: _has_right_time(stage, n2), 5.0)


@scenario("third-clock-counts", Setup(3))
def third_clock_comes_late(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """After a full restart with one late clock, the third node comes after the election, but before any client."""
    _restart_with_a_late_clock(stage, n1, n2)
    stage.reach(lambda: stage.node(n2).is_current, AWAIT_CLOCKS_S + 5)
    stage.cluster.start(n3)
    stage.expect("the log's time is that of the right clocks", lambda: _has_right_time(stage, n2), 5.0)
    stage.write_through(n3)


@scenario("used-time-stays", Setup(3))
def third_clock_comes_after_a_client(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """After a full restart with one late clock, the third node comes when an entry may have begun a lease."""
    _restart_with_a_late_clock(stage, n1, n2)
    stage.reach(lambda: stage.node(n2).is_current, AWAIT_CLOCKS_S + 5)
    stage.write_through(n2)
    stage.cluster.start(n3)
    stage.reach(lambda: stage.node(n3).is_current, 5.0)
    stage.write_through(n3)
    stage.expect("the log's time has not jumped", lambda: not _has_right_time(stage, n2))


@scenario("handed-over", Setup(3))
def leader_stops(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """The leader is asked to stop, as in a rolling restart, and hands over its leadership."""
    stage.cluster.leave(n1)
    stage.expect("another node leads", lambda: stage.node(n2).is_leader or stage.node(n3).is_leader, 0.3)
    stage.reach(lambda: stage.cluster.nodes[n1].replica is None)


@scenario("terms-of-its-own", Setup(3, compact_bytes=3_000, trailing_entries=0))
@scenario("committed-entries-stay", Setup(3))
def old_node_joins_forced_cluster(stage: Stage, n1: str, n2: str, n3: str, entries: int = 8) -> None:
    """One node is forced to be its own cluster; the old nodes keep writing, and one of them then joins that node.

    `entries` is the number of entries that the old nodes write meanwhile.
    """
    stage.make_whole_cluster(n1)
    stage.write_each(n1, *(5 * [10]))
    for other in (n2, n3):
        stage.cluster.start(other)
    stage.reach(lambda: stage.node(n2).is_leader or stage.node(n3).is_leader, 5.0)
    stage.write_each(n2, *(entries * [1_000]))
    stage.run(0.2)
    stage.cluster.crash(n3, wipe=True)
    stage.reach(lambda: stage.node(n2).leader_id is None)
    answers = stage.order(n1, Order(ADD, n2, 5_000))
    stage.expect("it is a member", lambda: answers == [ipc.RESULT], 5.0)
    stage.write(n1)
    stage.run(0.3)


@scenario("own-log-only", Setup(3, compact_bytes=3_000, trailing_entries=0))
def old_node_restarts_in_forced_cluster(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node with a newer snapshot of the old cluster joins a force-bootstrapped one, gets entries, and restarts."""
    stage.quick_snapshots()
    old_node_joins_forced_cluster(stage, n1, n2, n3, entries=18)
    stage.write_each(n1, *(40 * [10]))
    stage.run(0.5)
    stage.cluster.crash(n2, wipe=False)
    stage.cluster.start(n2)


@scenario("added-node-votes", Setup(2))
def added_node_restarts(stage: Stage, n1: str, n2: str) -> None:
    """A cluster of one adds a node, which restarts before it receives the entry that makes it a member."""
    removed = stage.order(n1, Order(REMOVE, n2, 5_000))
    stage.reach(lambda: removed == [ipc.RESULT], 5.0)
    stage.cluster.crash(n2, wipe=True)
    stage.run(3.0)
    stage.cluster.start(n2)
    number = stage.node(n1)._configuration.number

    def adds_it(message: Message) -> bool:
        """Whether a message contains the new configuration."""
        encoded = [command[1:] for command, _, _ in message.get("entries", ()) if command[:1] == MEMBERS]
        decoded = [decode_members(each) for each in (*encoded, message.get("configuration", b""))]
        return any(each is not None and each.number > number for each in decoded)

    stage.withhold(n1, n2, since=adds_it)
    stage.order(n1, Order(ADD, n2, 5_000))
    stage.reach(lambda: n2 in stage.node(n1).members, 5.0)
    stage.cluster.crash(n2, wipe=False)
    stage.reach(lambda: not stage.node(n1).is_leader, 5.0)
    stage.cluster.start(n2)


# -- disks that fail, lose power or lose files -----------------------------------------------------


@scenario("written-after-failed-sync", Setup(3))
def failed_sync_and_power_loss(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node's sync fails. It is started again, acknowledges what it had written, and loses power."""
    disk = stage.cluster.nodes[n2].disk
    stage.isolate(n3)
    disk.fails_sync = True
    written = stage.write(n1)
    stage.reach(lambda: stage.cluster.nodes[n2].replica is None)
    stage.cluster.start(n2)
    stage.reach(lambda: is_done(written))
    stage.cluster.cut_power(n2)
    stage.cluster.start(n2)
    stage.continue_with(n3, n2)


@scenario("synced-before-committed", Setup(3))
def failed_sync_while_a_node_is_added(stage: Stage, n1: str, n2: str, *_: str) -> None:
    """The only member of a cluster adds a second node; then a sync of the first node fails, and it loses power."""
    stage.make_whole_cluster(n1)
    stage.cluster.start(n2)
    stage.withhold(n2, n1, since=acknowledges_beyond(stage.node(n1).last_index))
    stage.order(n1, Order(ADD, n2, 5_000))
    stage.run(0.5)
    stage.cluster.nodes[n1].disk.fails_sync = True
    stage.write(n1)
    stage.reach(lambda: stage.cluster.nodes[n1].replica is None)
    stage.run(0.1)
    stage.cluster.cut_power(n1)
    stage.cluster.start(n1)
    stage.reach(lambda: stage.node(n1).is_leader)
    stage.release(n2, n1)
    stage.order(n1, Order(ADD, n2, 5_000))
    stage.write_through(n1)


@scenario("snapshots-are-synced", Setup(3, fsync="never", compact_bytes=3_000, trailing_entries=0))
def power_loss_after_snapshot(stage: Stage, n1: str, *_: str) -> None:
    """All nodes lose power after they have made a snapshot, of which only a part is on disk."""
    stage.quick_snapshots()
    stage.write_each(n1, *(10 * [LARGE]))
    stage.reach(lambda: all(node.disk.snapshot for node in stage.cluster.nodes.values()))
    stage.run(0.5)
    for node_id in stage.ids:
        stage.cluster.cut_power(node_id, 0.9)
    for node_id in stage.ids:
        stage.cluster.start(node_id)


@scenario("damage-is-noticed", Setup(3))
def damaged_record(stage: Stage, n1: str, n2: str, *_: str) -> None:
    """A byte is corrupted in a stopped node's journal, in a recent record that is not the last one."""
    stage.write_each(n1, 200, 200, 200)
    stage.run(0.05)
    disk = stage.cluster.nodes[n2].disk
    stage.cluster.crash(n2, wipe=False)
    path = max((disk.path / JOURNAL).iterdir())
    place = path.read_bytes().rindex(b"3".ljust(200))
    disk.replace(path, path.read_bytes()[:place] + b"?" + path.read_bytes()[place + 1 :])
    _start_or_refuse(stage, n2)


@scenario("lost-journal-is-noticed", Setup(3))
def lost_journal(stage: Stage, _n1: str, n2: str, *_: str) -> None:
    """A stopped node's journal is deleted, while the other files of its data directory remain."""
    stage.cluster.crash(n2, wipe=False)
    rmtree(stage.cluster.nodes[n2].disk.path / JOURNAL)
    _start_or_refuse(stage, n2)


def _start_or_refuse(stage: Stage, node_id: str) -> None:
    """Start a node with damaged data. If the node refuses to start, empty its data directory."""
    node = stage.cluster.nodes[node_id]
    node.disk.is_damaged = True
    stage.cluster.start(node_id)
    if node.replica is None:
        node.disk.wipe()


@scenario("deleted-files-return", Setup(3))
def deleted_journal(stage: Stage, n1: str, n2: str, *_: str) -> None:
    """The journal of a running node is deleted. Later the node crashes."""
    rmtree(stage.cluster.nodes[n2].disk.path / JOURNAL)
    stage.write_through(n1)
    stage.run(1.0)
    stage.write_through(n1)
    stage.cluster.crash(n2, wipe=False)
    stage.cluster.start(n2)


@scenario("whole-changes-only", Setup(3, compact_bytes=3_000, trailing_entries=0))
def snapshot_cannot_be_stored(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """An emptied node joins a force-bootstrapped cluster, and its sync fails while it stores the leader's snapshot."""
    stage.quick_snapshots()
    stage.make_whole_cluster(n1)
    stage.write_each(n1, PIECE_BYTES)
    stage.reach(lambda: stage.cluster.nodes[n1].disk.snapshot is not None)
    stage.run(0.5)
    stage.cluster.nodes[n2].disk.wipe()
    stage.cluster.start(n2)
    stage.order(n1, Order(ADD, n2, 5_000))
    stage.withhold(n1, n2, since=lambda message: bool(message.get("offset")))
    stage.run(1.0)
    stage.cluster.nodes[n2].disk.fails_sync = True
    stage.release(n1, n2)
    stage.reach(lambda: stage.cluster.nodes[n2].replica is None)
    stage.cluster.start(n2)
    stage.order(n1, Order(ADD, n2, 5_000))
    stage.cluster.start(n3)
    stage.order(n1, Order(ADD, n3, 5_000))
