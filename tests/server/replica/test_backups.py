"""Backups of a simulated cluster."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from cqueue.cli.nodes.backup import read_backup
from cqueue.server.core import state_machine
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.operations import Cancel
from cqueue.server.node import ipc
from cqueue.server.replica import backups
from tests.server.replica.simulated import (
    ENQUEUE,
    Asked,
    answered,
    consensus_of,
    do,
    leader_and_others,
    let_pass,
    replica_of,
    until,
)
from tools.simulation.cluster import Cluster


def test_a_failed_backup_reports_the_reason(cluster: Cluster) -> None:
    """503 with the system's message; the next one can start."""
    for _ in range(2):
        asked = Asked(cluster, cluster.ids[0], ipc.BACKUP, b"/nowhere/at/all", 5_000)
        answered(cluster, asked)
        assert asked.failure == "backup_failed"
        assert "No such file" in ipc.decode_failure(asked.answer[2]).detail


def test_a_second_backup_is_refused_while_the_first_goes_on(cluster: Cluster, tmp_path) -> None:
    (tmp_path / "first").touch()
    first, second = (
        Asked(cluster, cluster.ids[0], ipc.BACKUP, bytes(tmp_path / name), 5_000) for name in ("first", "second")
    )
    answered(cluster, first, second)
    assert (first.answer[0], second.failure) == (ipc.RESULT, "busy")


def jobs_in_backup(cluster: Cluster, node_id: str, path: Path) -> tuple[int, list[int]]:
    """Let a node write a backup. Returns its log index, and the ids of its jobs."""
    path.touch()
    asked = Asked(cluster, node_id, ipc.BACKUP, bytes(path), 5_000)
    answered(cluster, asked)
    image, _, machine = read_backup(str(path))
    assert asked.answer[:2] == (ipc.RESULT, image.index)
    return image.index, [job.id for job in machine.state.jobs]


@pytest.fixture
def deserted(calm: Cluster, monkeypatch: pytest.MonkeyPatch) -> str:
    """A former leader that has applied job 1. The rest of its log adds job 2, cancels job 1, and adds job 3."""
    monkeypatch.setattr(backups, "_write", partial(in_a_copy, backups._write))
    leader, *followers = leader_and_others(calm)
    do(calm, leader, ENQUEUE)
    for node_id in followers:
        calm.crash(node_id, wipe=False)
    for operation in (ENQUEUE, Cancel([1]), ENQUEUE):
        consensus_of(calm, leader).propose(log_entry.encode(0, 0, 0, [ipc.encode(operation)]))
    until(calm, lambda: consensus_of(calm, leader).leader_id is None)
    return leader


def in_a_copy(write, *arguments, **options):
    """Give the child process a state of its own, as a fork does."""
    copied = [StateMachine.restore(each.snapshot()) if isinstance(each, StateMachine) else each for each in arguments]
    return write(*copied, **options)


@pytest.fixture
def cancel_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(state_machine._HANDLERS, Cancel, lambda *_: 1 / 0)


@pytest.mark.slow
def test_without_a_leader_a_backup_includes_the_entries_that_may_be_committed(calm, deserted, tmp_path) -> None:
    applied = replica_of(calm, deserted).index
    assert jobs_in_backup(calm, deserted, tmp_path / "backup") == (applied + 3, [1, 2, 3])


@pytest.mark.slow
def test_a_backup_ends_before_an_entry_that_fails(calm, deserted, cancel_raises, tmp_path) -> None:
    applied = replica_of(calm, deserted).index
    assert jobs_in_backup(calm, deserted, tmp_path / "backup") == (applied + 1, [1, 2])


@pytest.mark.slow
def test_a_cancelled_backup_does_not_begin_again(calm, deserted, cancel_raises, tmp_path) -> None:
    (path := tmp_path / "backup").touch()
    replica_of(calm, deserted).cancel(Asked(calm, deserted, ipc.BACKUP, bytes(path), 5_000).request)
    let_pass(calm, 0.5)
    assert path.read_bytes() == b""
