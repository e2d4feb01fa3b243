"""Scripted fault scenarios about elections and delays; each fails if one particular fix to Raft is switched off."""

from __future__ import annotations

from cqueue.server.core.types.feature_level import V0_3
from tools.simulation.cluster import Setup
from tools.simulation.scenario_steps import Stage, is_kind, scenario


@scenario("one-vote-each", Setup(5))
def duplicated_vote(stage: Stage, *ids: str) -> None:
    """A duplicated vote must not give a candidate the votes of two nodes in a cluster of five."""
    n1, n2, n3, n4, n5 = ids
    stage.isolate(n1)
    stage.expire_leader()
    stage.expire_leader()
    stage.withhold(n2, n4, since=is_kind("request_vote"))
    stage.withhold(n2, n5, since=is_kind("request_vote"))
    stage.withhold(n3, n4)
    stage.network.duplicated.add((n3, n2))
    stage.campaign(n2)
    stage.run(0.1)
    stage.continue_with(n4, n5, n1)


@scenario("leads-one-term", Setup(3))
def late_vote(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A vote arrives late, when its candidate asks for pre-votes again and another node already leads the next term."""
    stage.isolate(n1)
    stage.expire_leader()
    stage.expire_leader()
    stage.withhold(n2, n3, since=is_kind("response_vote"))
    stage.campaign(n3)
    stage.reach(lambda: stage.node(n2).term > stage.node(n1).term)
    stage.withhold(n3, n2)
    stage.campaign(n3)
    stage.release(n1, n2)
    stage.release(n2, n1)
    stage.reach(lambda: stage.node(n1).term == stage.node(n2).term)
    stage.withhold(n1, n2, since=is_kind("append_entries"))
    stage.lead(n1)
    stage.release(n3, n2)
    stage.run(0.02)
    stage.release(n2, n3)
    stage.run(0.1)


@scenario("memory-before-vote", Setup(3, durable=False, level_max=V0_3))
def restart_without_memory(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """Without disks, one of the two nodes that have a job restarts empty, and the third node stands for election."""
    stage.isolate(n3)
    stage.write_through(n1)
    stage.cluster.crash(n2, wipe=True)
    stage.isolate(n1)
    stage.cluster.start(n2)
    stage.continue_with(n3, n2)


@scenario("new-entry-before-vote", Setup(5, durable=False, level_max=V0_3))
def vote_before_restart(stage: Stage, *ids: str) -> None:
    """Without disks, a node votes and restarts, and its vote is still counted after another node leads that term."""
    n1, n2, n3, n4, n5 = ids
    stage.isolate(n1, n5)
    stage.expire_leader()
    for far in (n1, n5):
        stage.network.disconnect(n4, far)
    stage.withhold(n4, n2, since=is_kind("request_vote"))
    stage.campaign(n4)
    stage.reach(lambda: n3 in stage.node(n4)._voters)
    stage.cluster.crash(n3, wipe=True)
    stage.withhold(n4, n3)
    stage.withhold(n3, n4)
    for near in (n2, n3):
        for far in (n1, n5):
            stage.release(near, far)
            stage.release(far, near)
    stage.cluster.start(n3)
    for other in (n1, n2, n5):
        stage.network.connect(n3, other)
    stage.reach(lambda: not stage.node(n3).recovering)
    stage.withhold(n5, n2)
    stage.cluster.leave(n1)
    stage.reach(lambda: stage.node(n5).is_leader)
    stage.release(n4, n2)
    stage.run(0.1)
    for leader in (n4, n5):
        stage.write(leader)
    stage.run(0.3)


@scenario("pre-vote", Setup(3))
def isolated_node_returns(stage: Stage, n1: str, _n2: str, n3: str) -> None:
    """A node that was isolated for a while returns; the leader must keep its leadership."""
    term = stage.node(n1).term
    stage.isolate(n3)
    stage.run(2.5)
    stage.rejoin(n3)
    stage.expect("it follows the leader", lambda: stage.node(n3).leader_id == n1, 0.5)
    stage.run(1.0)
    stage.expect("the leader keeps its leadership", lambda: stage.node(n1).is_leader and stage.node(n1).term == term)


@scenario("newer-term-told", Setup(3))
def newer_term_of_isolated_node(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A node wins its pre-votes, starts a new term, and is isolated before any other node learns of it."""
    stage.withhold(n1, n2)
    stage.withhold(n1, n3)
    stage.withhold(n3, n1, since=is_kind("request_vote"))
    stage.withhold(n3, n2, since=is_kind("request_vote"))
    stage.expire_leader()
    stage.campaign(n3)
    stage.reach(lambda: stage.node(n3).term > stage.node(n1).term)
    stage.release(n1, n2)
    for other in (n1, n2):
        stage.reconnect(other, n3)
    stage.expect("it has a leader", lambda: stage.node(n3).leader_id not in {None, n3}, 3.0)


@scenario("prompt-step-down", Setup(3))
def isolated_leader(stage: Stage, n1: str, *_: str) -> None:
    """An isolated leader must step down soon, so that its clients try other nodes."""
    stage.isolate(n1)
    stage.expect("it steps down", lambda: not stage.node(n1).is_leader, 1.2)


@scenario("read-before-doubt", Setup(3))
def paused_follower(stage: Stage, _n1: str, _n2: str, n3: str) -> None:
    """A follower resumes after a pause and must read its leader's messages before it starts an election."""
    request = stage.node(n3)._pre_vote_round
    stage.cluster.nodes[n3].paused_until_s = stage.world.now_s + 2.0
    stage.run(2.5)
    stage.expect("it starts no election", lambda: stage.node(n3)._pre_vote_round == request)


# -- waiting too long ------------------------------------------------------------------------------
# These require a result within a time limit. Times are simulated: they depend on messages and timeouts, not on the
# speed of the machine.


MIB = 1024 * 1024


@scenario("asked-from-commit", Setup(3))
def conflicting_log_on_slow_link(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """A deposed leader with hundreds of conflicting entries must catch up quickly over a slow link."""
    stage.isolate(n1)
    stage.ticks(n1, 300)
    stage.lead(n2)
    stage.ticks(n2, 200)
    reached = stage.agree(n2, n3)
    stage.network.disconnect(n1, n2)
    stage.network.disconnect(n1, n3)
    stage.rejoin(n1)
    stage.network.slow[n1, n2] = stage.network.slow[n2, n1] = 0.04
    stage.reach(lambda: stage.network.is_connected(n1, n2))
    stage.expect("it has caught up", lambda: stage.node(n1).applied_index >= reached, 1.0)


@scenario("acknowledged-goes-forward", Setup(3))
def writes_over_slow_link(stage: Stage, n1: str, n2: str, *_: str) -> None:
    """A leader that keeps writing over a slow link must not send entries twice."""
    stage.network.slow[n2, n1] = 0.3
    before = stage.network.sent_bytes[n1, n2]
    stage.write_each(n1, *(60 * [10_000]))
    sent = stage.network.sent_bytes[n1, n2] - before
    stage.expect("almost nothing is sent twice", lambda: sent < 60 * 15_000)


@scenario("window", Setup(3))
def stalled_follower(stage: Stage, n1: str, _n2: str, n3: str) -> None:
    """A follower stops reading; the leader must limit what it sends to it."""
    stage.withhold(n1, n3)
    for _ in range(24):
        stage.write(n1, MIB)
        stage.run(0.02)
    stage.expect("few messages are in flight to it", lambda: stage.network.bytes_in_flight(n1, n3) < 11 * MIB)


@scenario("piece-by-piece", Setup(3, compact_bytes=200_000, trailing_entries=0))
def snapshot_on_slow_link(stage: Stage, n1: str, _n2: str, n3: str) -> None:
    """A follower receives a snapshot over a slow link while clients continue to write."""
    stage.quick_snapshots()
    stage.cluster.crash(n3, wipe=False)
    stage.write_each(n1, *(40 * [20_000]))
    before = stage.network.sent_bytes[n1, n3]
    stage.cluster.start(n3)
    stage.network.slow[n1, n3] = stage.network.slow[n3, n1] = 0.4
    stage.reach(lambda: stage.network.is_connected(n1, n3))
    stage.write_each(n1, *(60 * [1]))
    sent = stage.network.sent_bytes[n1, n3] - before
    stage.expect("it is sent about once", lambda: sent < 3 * MIB)


@scenario("append-at-once", Setup(3))
def sequential_writes_at_leader(stage: Stage, n1: str, *_: str) -> None:
    """A client writes twenty jobs at the leader, each after the response to the previous one."""
    took_s = _write_twenty(stage, n1)
    stage.expect("a write does not wait for a heartbeat", lambda: took_s < 20 * 0.03)


@scenario("committed-told-at-once", Setup(5))
def sequential_writes_at_one_of_five(stage: Stage, _n1: str, n2: str, *_: str) -> None:
    """A client writes twenty jobs at a follower of five nodes, each after the response to the previous one."""
    took_s = _write_twenty(stage, n2)
    stage.expect("a write does not wait for a heartbeat", lambda: took_s < 20 * 0.04)


@scenario("counted-by-followers", Setup(3))
def sequential_writes_at_one_of_three(stage: Stage, _n1: str, n2: str, *_: str) -> None:
    """A client writes twenty jobs at a follower of three nodes, each after the response to the previous one."""
    took_s = _write_twenty(stage, n2)
    stage.expect("a write takes one round trip to the leader", lambda: took_s < 20 * 0.0125)


@scenario("sent-while-synced", Setup(3))
def sequential_writes_on_slow_disks(stage: Stage, n1: str, *_: str) -> None:
    """A client writes twenty jobs at the leader, each after the response to the previous one. A sync takes 20 ms."""
    for node in stage.cluster.nodes.values():
        node.disk.commit_s = 0.02
    took_s = _write_twenty(stage, n1)
    stage.expect("the nodes sync at the same time", lambda: took_s < 20 * 0.035)


@scenario("synced-is-told", Setup(3))
def sequential_writes_at_a_follower_on_slow_disks(stage: Stage, _n1: str, n2: str, *_: str) -> None:
    """A client writes twenty jobs at a follower, each after the response to the previous one. A sync takes 20 ms."""
    for node in stage.cluster.nodes.values():
        node.disk.commit_s = 0.02
    took_s = _write_twenty(stage, n2)
    stage.expect("a write takes one sync and a round trip", lambda: took_s < 20 * 0.04)


def _write_twenty(stage: Stage, node_id: str) -> float:
    """The simulated seconds that twenty writes at a node take, each after the response to the previous one."""
    stage.write_through(node_id)
    began_s = stage.world.now_s
    for _ in range(20):
        stage.write_through(node_id)
    return stage.world.now_s - began_s


@scenario("ends-where-it-fails", Setup(3))
def entry_that_fails_to_apply(stage: Stage, n1: str, _n2: str, n3: str) -> None:
    """A node that fails to apply an entry must stop instead of retrying, because its state may be damaged."""
    stage.cluster.nodes[n3].fails_to_apply = True
    stage.write_through(n1)
    stage.expect("it stops", lambda: stage.cluster.nodes[n3].replica is None, 0.3)
