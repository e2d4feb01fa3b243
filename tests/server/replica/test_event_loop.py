"""A node that cannot write its journal sends no answer that depends on it."""

from __future__ import annotations

import errno
import os
import select
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.operations import Dequeue, Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.node.config import Settings
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.configuration import MEMBERS, Configuration, encode_members
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.raft_log import Journal, NotWritten
from cqueue.server.raft.snapshots import FileSnapshots
from cqueue.server.replica import backups, event_loop
from cqueue.server.replica.host_checks import BALLAST_NAME, DiskReserve
from cqueue.server.replica.ipc_server import IpcServer
from cqueue.server.replica.replica import Replica
from cqueue.system import cgroups
from tests.server.replica.simulated import ENQUEUE
from tests.support import eventually


def enqueue(request_id: int, payload: bytes) -> bytes:
    """A web worker's request to enqueue a job."""
    return ipc.request(request_id, ipc.OPERATE, ipc.encode(Enqueue([NewJob("A", payload)])))


def test_a_client_gets_no_answer_if_the_commit_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A single node applies a job only when its journal has it."""
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as worker:
        listener.bind(str(tmp_path / "socket"))
        listener.listen()
        consensus, replica, inbox = event_loop.prepare(
            Settings(data_dir=str(tmp_path / "data")), listener, SystemClock()
        )
        worker.connect(str(tmp_path / "socket"))
        worker.setblocking(False)
        answers = ipc.FrameReader(ipc.REPLY)

        def answer() -> tuple[int, int] | None:
            event_loop.run_iteration(consensus, replica, inbox)
            try:
                frames = list(answers.feed(worker.recv(65536)))
            except BlockingIOError:
                return None
            return frames[0][:2]

        worker.send(enqueue(1, b"1"))
        assert eventually(answer) == (1, ipc.RESULT)

        def fail(_descriptor: int, _data: bytes, _place: int) -> int:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        monkeypatch.setattr(os, "pwrite", fail)
        worker.send(enqueue(2, b"1" * 50_000))
        with pytest.raises(NotWritten, match="No space left"):
            eventually(lambda: answer() == (2, ipc.RESULT))
        assert replica.machine.state.bytes < 50_000
        inbox.close()
        consensus.destroy()

        worker.setblocking(True)
        assert worker.recv(65536) == b""


@contextmanager
def prepared(directory: Path, **settings: object) -> Iterator[tuple[Consensus, Replica, IpcServer]]:
    """The parts of a node's replica, before its first iteration."""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(directory / "socket"))
        listener.listen()
        consensus, replica, inbox = event_loop.prepare(Settings(**settings), listener, SystemClock())
        try:
            yield consensus, replica, inbox
        finally:
            inbox.close()
            consensus.destroy()


@pytest.mark.slow
def test_a_node_starts_with_the_state_of_its_snapshot_and_frees_its_ballast_on_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, logged
) -> None:
    machine, data = StateMachine(), tmp_path / "data"
    machine.apply(5, log_entry.encode(0, 0, 0, [ipc.encode(ENQUEUE)]))
    data.mkdir()
    backups.write_directory(5, 2, [machine.snapshot()], data)
    (data / BALLAST_NAME).write_bytes(b"ballast")
    monkeypatch.setattr(event_loop, "DiskReserve", partial(DiskReserve, usage=lambda _: (1 << 30, 1 << 30, 0)))
    with prepared(tmp_path, data_dir=str(data)) as (_, replica, _):
        assert (replica.index, [job.id for job in replica.machine.state.jobs]) == (5, [1])
    assert (logged["disk_ballast_released"], (data / BALLAST_NAME).exists()) == ([{"bytes": 7}], False)


@pytest.mark.slow
def test_the_end_of_a_write_wakes_the_loop(tmp_path: Path) -> None:
    """Otherwise each commit would wait for a timer."""
    with prepared(tmp_path, data_dir=str(tmp_path / "data"), fsync="never") as (consensus, replica, inbox):
        event_loop.step(consensus, replica, inbox.flush)
        writer = consensus._journal.writer
        writer.on_idle()
        assert select.select([writer.descriptor], [], [], 60)[0]
        consensus.poll(0)
        assert not select.select([writer.descriptor], [], [], 0)[0], "the loop has not read the notification"


def test_a_node_warns_at_its_start_of_memory_that_it_cannot_measure(
    tmp_path: Path, monkeypatch, logged, wording
) -> None:
    monkeypatch.setattr("cqueue.server.node.memory.machine_memory", dict)
    monkeypatch.setattr(cgroups, "unknown_memory", lambda: "<the reason of the cgroup>")
    with prepared(tmp_path):
        assert [line["why"] for line in logged["memory_unknown"]] == wording


@pytest.mark.slow
def test_a_member_without_a_directory_keeps_snapshots_and_a_log_for_the_other_members(tmp_path: Path, ports) -> None:
    own, peer = (f"127.0.0.1:{ports.reserve()}" for _ in range(2))
    with prepared(tmp_path, raft_addr=own, peers=(peer,)) as (consensus, _, _):
        assert isinstance(consensus._snapshots, FileSnapshots)


@pytest.mark.slow
def test_a_member_takes_requests_before_its_first_iteration(tmp_path: Path, ports) -> None:
    """The loop reads messages first, so nothing has been measured or reported yet."""
    own, peer = (f"127.0.0.1:{ports.reserve()}" for _ in range(2))
    with prepared(tmp_path, raft_addr=own, peers=(peer,)) as (_, replica, _):
        status = replica.status()
        assert ("memory" in status.capacity, {each.code for each in status.findings}) == (
            False,
            {"no_leader", "member_down"},
        )
        assert not replica.submit(ipc.OPERATE, ipc.encode(Dequeue(1)), 0, lambda *_: None).done


@pytest.mark.slow
def test_the_last_member_of_a_cluster_starts_without_peers_and_reads_no_certificate(tmp_path: Path) -> None:
    journal = Journal(FileStore(tmp_path / "data", "n1:1", "never", SystemClock()))
    journal.add(MEMBERS + encode_members(Configuration.of(3, ["n1:1"])), 1, 1)
    journal.commit()
    journal._destroy()
    missing = dict.fromkeys(("raft_tls_cert", "raft_tls_key", "raft_tls_ca"), str(tmp_path / "missing.pem"))
    with prepared(tmp_path, data_dir=str(tmp_path / "data"), raft_addr="n1:1", **missing) as (consensus, _, _):
        assert (consensus.members, consensus.is_single) == (["n1:1"], False)
