"""Calls of `cqueue.system` that have no substitute in a stand-in. These tests use the system on which they run."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest

from cqueue import AsyncClient, Client, Unavailable, system
from cqueue.system import files, process_calls, signals, sockets
from tests.system.running import eventually

needs_unix = pytest.mark.skipif(not system.IS_UNIX, reason="only a node and the lease keeper make this call")


def test_a_locked_file_can_be_read_but_not_locked_again(tmp_path: Path) -> None:
    """The lock leaves the offset where it was."""
    path = tmp_path / "jobs"
    path.write_bytes(b"job")
    with path.open("rb") as first, path.open("rb") as second:
        files.lock(first.fileno())
        with pytest.raises(OSError):
            files.lock(second.fileno())
        assert first.read() == second.read() == b"job"


def test_a_wait_for_a_socket_ends_with_its_time_limit() -> None:
    """Or as soon as the socket is ready."""
    reader, writer = socket.socketpair()
    with reader, writer:
        assert not signals.wait_for_socket(reader.fileno(), 0.12, "read")
        assert signals.wait_for_socket(writer.fileno(), 120, "write")
        writer.send(b".")
        assert signals.wait_for_socket(reader.fileno(), 120, "read")
        assert sockets.is_readable(reader.fileno())


def test_both_clients_say_that_a_connection_was_refused() -> None:
    """In the words of the system, which has other numbers for this error on Windows."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        node = f"127.0.0.1:{unused.getsockname()[1]}"
        if not sockets.CAN_RESERVE_PORTS:
            unused.close()  # macOS would let the attempt time out
        with pytest.raises(Unavailable, match="refused"):
            Client(node, timeout_s=0.01).get(1)
        with pytest.raises(Unavailable, match="refused"):
            asyncio.run(AsyncClient(node, timeout_s=0.01).get(1))


@needs_unix
def test_the_cpu_time_and_the_memory_of_a_process_are_known() -> None:
    """Without the CPU time, the leases of a stopped worker would never expire."""
    before = process_calls.processor_time(os.getpid())
    assert before is not None
    eventually(lambda: sum(range(500_000)) and process_calls.processor_time(os.getpid()) > before)
    assert 2**20 < process_calls.resident_bytes() < 2**36


@needs_unix
def test_the_path_of_an_open_file_shows_that_it_was_deleted(tmp_path: Path) -> None:
    """The simulator tells the files of its disks apart by these paths."""
    path = tmp_path.resolve() / "journal"
    with path.open("wb") as file:
        assert file.fileno() in files.open_descriptors()
        assert files.path_of(file.fileno()) == str(path)
        path.unlink()
        assert files.path_of(file.fileno()) == f"{path} (deleted)"


@needs_unix
@pytest.mark.parametrize("closing", [0, 1], ids=["this end", "the other end"])
def test_a_half_closed_connection_is_not_established_on_macos(closing: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node would send a release to another cluster over such a connection, and the job would stay leased."""
    monkeypatch.setattr(sockets, "sys", SimpleNamespace(platform="darwin"))
    ends = socket.socketpair()
    with ends[0], ends[1]:
        ends[0].setblocking(False)
        assert sockets.is_established(ends[0])
        ends[closing].shutdown(socket.SHUT_WR)
        assert not sockets.is_established(ends[0])


@needs_unix
def test_a_failed_full_sync_of_macos_is_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a file system without `F_FULLFSYNC` gets `fsync`, which could hide that data was lost."""
    errors, synced = [errno.EIO, errno.ENOTSUP], []

    def fail(*_arguments: int) -> None:
        raise OSError(errors.pop(0), "failed")

    monkeypatch.setattr(files, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(files, "fcntl", SimpleNamespace(fcntl=fail))
    monkeypatch.setattr(files, "os", SimpleNamespace(fsync=synced.append))
    with pytest.raises(OSError, match="failed"):
        files.sync_data(7)
    assert not synced
    files.sync_data(7)
    assert synced == [7]


def test_no_other_module_asks_for_the_system() -> None:
    """`cqueue.system` owns what differs."""
    package = Path(system.__file__).parents[1]
    others = [path for path in package.rglob("*.py") if path.parent.name != "system"]
    assert [path for path in others if re.search(rb"sys\.platform|os\.name\b", path.read_bytes())] == []
