"""Links, lookups and copies of files leave nothing behind, whether they succeed or fail."""

from __future__ import annotations

import os
import socket
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest

from cqueue.errors import Unusable
from cqueue.server.raft import data_directory, transport
from cqueue.server.raft.data_directory import DirectoryLock
from cqueue.server.raft.pysyncobj_base import READ
from cqueue.system import files
from tests.server.raft.descriptors import open_descriptors
from tests.server.raft.linked import LinkClock, given_connection, given_nodes, turn_until


@pytest.fixture(autouse=True)
def _no_descriptor_stays_open():
    before = open_descriptors()
    yield
    assert len(open_descriptors()) <= len(before)


def test_links_carry_large_messages_without_blocking_and_end_with_their_nodes():
    with given_nodes(LinkClock()) as nodes:
        one, other = nodes
        turn_until(nodes, lambda: one.peers and other.peers)
        links = [link for node in nodes for link in node.transport._links.values()]
        assert not [*one.transport._unauthenticated, *other.transport._attempts]
        for link in links:
            assert not link._socket.getblocking()
            assert link._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
            link._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65_536)
        one.tell(other.node_id, {"type": "large", "data": bytes(900_000)})
        given_connection(one)
        turn_until(nodes, lambda: other.received and one.transport._unauthenticated)
        assert [link._polled for link in links] == [READ, READ]
    for node in nodes:
        assert not [*node.peers, *node.transport._unauthenticated, *node.transport.poller._callbacks]
    for link in links:
        link.put({"type": "late"})
        assert not link._unwritten


def test_a_name_has_one_lookup_at_a_time_and_an_outage_warns_once_and_keeps_the_address(monkeypatch, caplog):
    found, threads, clock = [(0, 0, 0, "", ("127.0.0.9", 0))], Mock(), Mock()
    monkeypatch.setattr(transport, "socket", Mock(getaddrinfo=Mock(side_effect=[OSError, OSError, found, OSError])))
    monkeypatch.setattr(transport, "Thread", threads)
    monkeypatch.setattr(transport, "time", clock)
    resolver = transport.Resolver()
    for number, address in enumerate([(), (), ("127.0.0.9",), ("127.0.0.9",)], 1):
        clock.monotonic.return_value = number * 2 * transport.FRESH_S
        threads().is_alive.return_value = False
        known = resolver.resolve("peer")
        threads().is_alive.return_value = True
        assert resolver.resolve("peer") == known
        resolver._look_up("peer")
        assert (resolver.resolve("peer"), threads().start.call_count) == (address, number)
    assert caplog.text.count("peer_name_not_resolved") == 2


@pytest.mark.parametrize("fails", [False, True])
def test_a_copy_replaces_a_file_only_once_it_is_on_disk(tmp_path, monkeypatch, fails):
    path, disk = tmp_path / "file", Mock()
    path.write_bytes(b"data")
    disk.file.side_effect = OSError if fails else None
    monkeypatch.setattr(files, "sync", disk.file)
    monkeypatch.setattr(data_directory, "sync_directory", disk.directory)
    descriptor = os.open(path, os.O_RDONLY)
    with suppress(OSError):
        descriptor = data_directory.replace_by_copy(path, descriptor)
    os.close(descriptor)
    assert [name for name, *_ in disk.mock_calls] == (["file"] if fails else ["file", "directory"])
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"data"]


def test_a_write_that_fails_leaves_no_file(tmp_path):
    with pytest.raises(PermissionError):
        data_directory.write_file(tmp_path / "file", Mock(side_effect=PermissionError))
    assert not list(tmp_path.iterdir())


def test_a_lock_that_fails_holds_nothing(tmp_path):
    (tmp_path / "odd" / data_directory.LOCK_NAME).mkdir(parents=True)
    with closing(DirectoryLock(tmp_path)):
        for directory in (tmp_path, tmp_path / "odd"):
            with pytest.raises(Unusable):
                DirectoryLock(directory)
