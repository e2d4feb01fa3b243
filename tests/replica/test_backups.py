"""Backups of a simulated cluster."""

from __future__ import annotations

from cqueue.node import ipc
from cqueue.simulation.cluster import Cluster
from tests.replica.simulated import (
    Asked,
    answered,
)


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
