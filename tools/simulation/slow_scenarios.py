"""Scripted scenarios in which links or all disks are slow; each fails if one fix is switched off.

A slow cluster has to keep committing, without needless elections, and must not send or store anything twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import permutations
from typing import Final

from cqueue.server.core.types.operations import Dequeue, Extend, Extension, Operation
from cqueue.server.node.ipc import RESULT, UNAVAILABLE
from tools.simulation.cluster import REQUEST_TIMEOUT_S, Setup
from tools.simulation.scenario_steps import Stage, is_done, scenario
from tools.simulation.workload import Request, numbered, submit

JOB_BYTES: Final = 100_000
SLOW_BYTES_PER_S: Final = 80_000
"""At this bandwidth, a job of `JOB_BYTES` takes longer than an election timeout."""
FILLED_BYTES_PER_S: Final = 27_000
OVERHEAD: Final = 1.3
"""A link or a log may carry so many times the size of the jobs."""


def _narrow(stage: Stage, bytes_per_s: float) -> None:
    stage.network.bytes_per_s = dict.fromkeys(permutations(stage.ids, 2), bytes_per_s)


def _slow_disks(stage: Stage, commit_s: float) -> None:
    for node in stage.cluster.nodes.values():
        node.disk.commit_s = commit_s


@contextmanager
def _calm(stage: Stage, payload_bytes: int) -> Iterator[None]:
    """Require that no election begins within the block, and that each link and the log carry the payload once."""
    leader = stage.node(stage.ids[0])
    term, index, sent_bytes = leader.term, leader.last_index, stage.network.sent_bytes.copy()
    yield
    stage.expect("no election begins", lambda: leader.is_leader and all(stage.node(n).term == term for n in stage.ids))
    carried_bytes = max((stage.network.sent_bytes - sent_bytes).values())
    stage.expect("no link carries the payload twice", lambda: carried_bytes < OVERHEAD * payload_bytes)
    logged_bytes = leader._journal.bytes_between(index, leader.last_index)
    stage.expect("the log has the payload once", lambda: logged_bytes < OVERHEAD * payload_bytes)


def _write_in_turn(stage: Stage, *ids: str) -> None:
    for node_id in ids:
        stage.write_slowly(node_id, JOB_BYTES)


@scenario("bytes-show-life", Setup(3))
@scenario("held-is-not-repeated", Setup(3))
def large_jobs_on_slow_links(stage: Stage, n1: str, n2: str, _n3: str) -> None:
    """Each job takes longer than an election timeout on every link, from the leader and to the leader."""
    _narrow(stage, SLOW_BYTES_PER_S)
    with _calm(stage, 2 * JOB_BYTES):
        _write_in_turn(stage, n1, n2)


@scenario("burst-waits-outside", Setup(3))
def burst_on_slow_links(stage: Stage, n1: str, n2: str, _n3: str) -> None:
    """Large jobs arrive at once, and would need the links for three times as long as a request may wait."""
    _narrow(stage, 2.5 * SLOW_BYTES_PER_S)
    burst = [stage.write(n1, 3 * JOB_BYTES) for _ in range(10)]
    stage.run(0.1)
    small = stage.write(n1), stage.write(n2)
    stage.expect("small jobs pass the burst", lambda: is_done(*small), 3.5)
    stage.reach(lambda: all(each.outcome is not None for each in burst), REQUEST_TIMEOUT_S)
    outcomes = [each.outcome for each in burst]
    stage.expect("three are stored, the others refused", lambda: outcomes == 3 * [RESULT] + 7 * [UNAVAILABLE])


@scenario("full-link-pauses", Setup(3))
def pause_on_full_links(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """The leader's full links carry nothing for longer than an election timeout, and later stall for good."""
    _narrow(stage, SLOW_BYTES_PER_S)
    with _calm(stage, JOB_BYTES):
        job = stage.write(n1, JOB_BYTES)
        stage.run(0.8)
        stage.isolate(n1)
        stage.run(1.8)
        stage.rejoin(n1)
        stage.expect("the job is stored", lambda: is_done(job), 2.0)
    stage.isolate(n1)
    stage.expect("another node leads", lambda: stage.node(n2).is_leader or stage.node(n3).is_leader, 6.0)


def _write_for(stage: Stage, node_id: str, seconds: int) -> list[Request]:
    """Enqueue a large job every two seconds, which fills a link of `FILLED_BYTES_PER_S`."""
    jobs = []
    for _ in range(seconds // 2):
        jobs.append(stage.write(node_id, JOB_BYTES // 2))
        stage.run(2.0)
    return jobs


@scenario("leader-keeps-up", Setup(3))
def slow_links_have_time_to_spare(stage: Stage, n1: str, *_: str) -> None:
    """Large jobs occupy the links for two thirds of the time, and small jobs leave the log no rest."""
    term = stage.node(n1).term
    _narrow(stage, 2 * SLOW_BYTES_PER_S)
    for _large in range(14):
        stage.write(n1, JOB_BYTES)
        for _small in range(5):
            stage.run(0.2)
            stage.write(n1)
    stage.expect("the leader stays", lambda: stage.node(n1).is_leader and stage.node(n1).term == term)


@scenario("slow-leader-gives-way", Setup(3))
def only_the_leader_sends_slowly(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """The leader's uplink is slow, and all other links are fast."""
    term = stage.node(n1).term
    stage.network.bytes_per_s = {(n1, n2): FILLED_BYTES_PER_S, (n1, n3): FILLED_BYTES_PER_S}
    jobs = _write_for(stage, n2, 26)
    stage.expect("one other node leads", lambda: not stage.node(n1).is_leader and stage.node(n2).term == term + 1)
    stage.expect("all jobs are stored", lambda: is_done(*jobs))


@scenario("pauses-are-no-headroom", Setup(3))
def a_producer_pauses_on_a_slow_leader(stage: Stage, n1: str, n2: str, n3: str) -> None:
    """The leader's uplink is slow, and its only producer pauses after each job, for a quarter of the time."""
    stage.network.bytes_per_s = {(n1, n2): SLOW_BYTES_PER_S, (n1, n3): SLOW_BYTES_PER_S}
    for _ in range(10):
        stage.write(n2, JOB_BYTES)
        stage.run(1.7)
    stage.expect("another node leads", lambda: stage.node(n2).is_leader or stage.node(n3).is_leader)


@scenario("one-turn-each", Setup(3))
def all_links_stay_slow(stage: Stage, n1: str, n2: str, _n3: str) -> None:
    """All links are slow for longer than each member needs for its turn as the leader."""
    term = stage.node(n1).term
    _narrow(stage, FILLED_BYTES_PER_S)
    jobs = _write_for(stage, n2, 60)
    stage.expect("the third leader stays", lambda: stage.node(n2).term == term + 2)
    stage.expect("the last jobs are stored", lambda: is_done(*jobs[-3:]), REQUEST_TIMEOUT_S)


@scenario("writers-show-life", Setup(3))
def all_disks_are_slow(stage: Stage, n1: str, n2: str, _n3: str) -> None:
    """Each write takes longer than an election timeout on every disk."""
    _slow_disks(stage, 1.2)
    with _calm(stage, 2 * JOB_BYTES):
        _write_in_turn(stage, n1, n2)
    _slow_disks(stage, 0.0)


@scenario("elections-await-disks", Setup(5))
def leader_dies_while_disks_are_slow(stage: Stage, n1: str, n2: str, *others: str) -> None:
    """The leader crashes while all disks are slow, so that a vote takes longer than an election timeout."""
    _slow_disks(stage, 0.6)
    stage.write_slowly(n1)
    term = stage.node(n1).term
    stage.cluster.crash(n1, wipe=False)
    stage.expect("another node leads", lambda: any(stage.node(each).is_leader for each in (n2, *others)), 8.0)
    stage.write_slowly(n2)
    stage.expect("that takes two elections at most", lambda: stage.node(n2).term <= term + 2)
    _slow_disks(stage, 0.0)


@scenario("waits-out-silence", Setup(3))
def proposal_during_a_silence(stage: Stage, n1: str, n2: str, _n3: str) -> None:
    """A follower's job reaches the leader while the leader has waited for over a second for its own slow links."""
    _narrow(stage, SLOW_BYTES_PER_S / 2)
    stage.network.widen(n2, n1)
    before = stage.network.sent_bytes[n2, n1]
    first = stage.write(n1, JOB_BYTES)
    stage.run(1.3)
    second = stage.write(n2, JOB_BYTES // 2)
    stage.expect("both jobs are stored", lambda: is_done(first, second), 4.0)
    stage.expect("it is sent once", lambda: stage.network.sent_bytes[n2, n1] - before < OVERHEAD * JOB_BYTES / 2)


@scenario("signs-are-no-service", Setup(3))
def lease_during_a_long_transfer(stage: Stage, n1: str, *_: str) -> None:
    """A lease runs out while one job occupies all links. Its holder extends it a moment after the links are free."""
    _ask(stage, n1, Dequeue(1, 2_000))
    _narrow(stage, SLOW_BYTES_PER_S / 3)
    stage.write_slowly(n1, JOB_BYTES)
    stage.run(0.3)
    _ask(stage, n1, Extend([Extension(1, 1, 2_000)]))
    replica = stage.cluster.nodes[n1].replica
    stage.expect("the lease is kept", lambda: replica is not None and replica.machine.state.jobs[1].status != "QUEUED")


def _ask(stage: Stage, node_id: str, operation: Operation) -> None:
    number = len(stage.history) + 1
    request = Request(number, node_id, numbered(operation, number), stage.world.now_s)
    stage.history.append(request)
    submit(stage.cluster, request, 0, lambda _request: None)
    stage.reach(lambda: is_done(request))


@scenario("rewound-once", Setup(3))
def gap_on_a_slow_link(stage: Stage, n1: str, _n2: str, n3: str) -> None:
    """A follower has missed a large entry, and refuses each of the messages that are under way on its slow link."""
    stage.withhold(n1, n3)
    stage.write_slowly(n1, 5 * JOB_BYTES)
    stage.reconnect(n1, n3)
    stage.network.bytes_per_s[n1, n3] = 4 * SLOW_BYTES_PER_S
    with _calm(stage, 6 * JOB_BYTES):
        stage.write_each(n1, *5 * [JOB_BYTES // 5])
        index = stage.node(n1).last_index
        stage.expect("it has caught up", lambda: stage.node(n3).last_index >= index, 3.0)


def _miss_a_snapshot(stage: Stage, leader: str, follower: str, bytes_per_s: float) -> None:
    """Let a follower return on a slow link, after the leader has replaced six jobs in its log by a snapshot."""
    stage.quick_snapshots()
    stage.cluster.crash(follower, wipe=False)
    stage.write_each(leader, *6 * [JOB_BYTES])
    stage.run(0.2)
    stage.node(leader).compaction.is_wanted = True
    stage.write_through(leader)
    stage.run(0.5)
    stage.network.bytes_per_s[leader, follower] = bytes_per_s
    stage.cluster.start(follower)


@scenario("piece-under-way", Setup(3, trailing_entries=0))
def snapshot_on_a_narrow_link(stage: Stage, n1: str, _n2: str, n3: str) -> None:
    """A follower receives a snapshot, of which one piece takes two seconds."""
    _miss_a_snapshot(stage, n1, n3, 250_000)
    with _calm(stage, 6 * JOB_BYTES):
        stage.expect("it has the snapshot", lambda: stage.node(n3).applied_index == stage.node(n1).applied_index, 4.0)


@scenario("snapshot-in-use-stays", Setup(3, compact_bytes=JOB_BYTES, trailing_entries=0))
def log_grows_during_a_transfer(stage: Stage, n1: str, _n2: str, n3: str) -> None:
    """While a follower receives a snapshot, the log grows so much that a newer snapshot would be due."""
    _miss_a_snapshot(stage, n1, n3, 500_000)
    with _calm(stage, 13 * JOB_BYTES):
        stage.reach(lambda: stage.network.bytes_in_flight(n1, n3) > JOB_BYTES)
        stage.write_each(n1, *7 * [JOB_BYTES])
        stage.expect("it has caught up", lambda: stage.node(n3).applied_index == stage.node(n1).applied_index, 3.5)
