"""The members keep their log for an archiver, and report an archiver that has stopped or is behind."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.operations import NoteArchiver
from cqueue.server.node import ipc
from cqueue.server.replica import log_readers
from cqueue.server.replica.log_readers import SEND_S
from tests.server.replica.disks import Disks
from tests.server.replica.simulated import (
    ENQUEUE,
    Asked,
    Tap,
    consensus_of,
    do,
    leader_and_others,
    let_pass,
    lose_leader,
    replica_of,
    until,
)
from tools.simulation.cluster import Setup

pytestmark = pytest.mark.slow

LIMIT_S = 2


@pytest.fixture(autouse=True)
def short_limits(monkeypatch):
    for name in ("LATE_MS", "RETURN_MS"):
        monkeypatch.setattr(log_readers, name, LIMIT_S * 1000)


def read(cluster, node_id, after=None):
    """Read as an archiver that has the log up to `after`, by default all of it."""
    after = after or replica_of(cluster, node_id).index
    return Asked(cluster, node_id, ipc.LOG, ipc.encode(ipc.LogWanted(after, keeps=True)))


def problems(cluster, node_id):
    return [each.code for each in replica_of(cluster, node_id).status().findings if each.code.startswith("archiver")]


def kept_from(cluster):
    return [consensus_of(cluster, node_id).compaction.archived_index for node_id in cluster.ids]


def test_all_members_keep_the_log_for_the_archiver_while_their_disks_allow(calm, tmp_path):
    disks, (first, second, _) = Disks(calm, tmp_path), calm.ids
    index = read(calm, first).answer[1]
    until(calm, lambda: kept_from(calm) == [index] * 3, 0.5)
    progress = Tap(calm, second, "archiver_progress")
    disks.fill(second)
    let_pass(calm, 1.5 * SEND_S)
    assert kept_from(calm) == [index, None, index]
    assert [sender for sender, _ in progress.seen].count(first) == 1


def test_a_node_without_a_leader_sends_the_archiver_away(calm):
    assert read(calm, lose_leader(calm)).failure == "not_ready"


def test_an_archiver_that_reads_but_does_not_advance_is_behind(calm):
    node_id = calm.ids[0]
    stuck = read(calm, node_id).answer[1]
    for _ in range(2 * LIMIT_S + 2):
        do(calm, node_id, ENQUEUE)
        read(calm, node_id, stuck)
        let_pass(calm, 0.5)
    assert problems(calm, node_id) == ["archiver_behind"]
    for _ in range(2):
        read(calm, node_id)
    assert problems(calm, node_id) == []


def test_a_retired_archiver_is_no_problem_at_once_and_does_not_count_against_its_successor(calm):
    leader, _, _ = leader_and_others(calm)
    progress = Tap(calm, leader, "archiver_progress")
    read(calm, leader)
    let_pass(calm, LIMIT_S + 0.5)
    assert problems(calm, leader) == ["archiver_stopped"]
    at_the_reply, retire = [], ipc.encode(NoteArchiver(is_expected=False))
    replica_of(calm, leader).submit(ipc.OPERATE, retire, 0, lambda *_: at_the_reply.append(problems(calm, leader)))
    let_pass(calm, 0.5)
    assert (at_the_reply, kept_from(calm)) == ([[]], [None] * 3)

    progress.deliver(*progress.seen[0])
    read(calm, leader)
    assert problems(calm, leader) == []


@pytest.mark.parametrize("calm", [Setup(3, compact_bytes=1)], indirect=True)
def test_an_expected_archiver_is_missed_only_after_the_node_has_been_ready_for_it_for_a_while(calm):
    leader, follower, other = leader_and_others(calm)
    let_pass(calm, LIMIT_S + 0.5)
    do(calm, follower, NoteArchiver(is_expected=True))
    let_pass(calm, LIMIT_S - 0.5)
    assert problems(calm, follower) == []
    until(calm, lambda: problems(calm, follower) == ["archiver_stopped"], 1)

    do(calm, follower, NoteArchiver(is_expected=True))  # This write stores that the first one is committed.
    for node_id in (leader, follower, other):
        calm.crash(node_id, wipe=False)
    calm.start(follower)
    let_pass(calm, LIMIT_S + 0.5)
    assert (replica_of(calm, follower).machine.state.has_archiver, problems(calm, follower)) == (True, [])
