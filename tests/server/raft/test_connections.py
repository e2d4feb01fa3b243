"""Connections between members that fail, break or move: each ends once, with its reason, and is opened again."""

from __future__ import annotations

import errno
import os
import select
import socket
import struct
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest

from cqueue.errors import Unusable
from cqueue.server.raft import transport
from cqueue.server.raft.pysyncobj_base import ERROR
from cqueue.server.raft.transport import Resolver
from tests.harness.wording import without_numbers
from tests.server.raft.descriptors import open_descriptors
from tests.server.raft.linked import Caller, LinkClock, Linked, free_ports, given_nodes, third_of, turn_until


@pytest.fixture
def clock():
    return LinkClock()


@pytest.fixture
def nodes(clock, caplog):
    """Two nodes with a link between them, which the second one has opened."""
    caplog.set_level("INFO")
    with given_nodes(clock) as pair:
        turn_until(pair, lambda: pair[0].peers and pair[1].peers)
        yield pair


@pytest.fixture
def names(monkeypatch):
    """{host name: addresses, with spaces between}, in place of the system's resolver. Each lookup ends at once."""
    known = {"127.0.0.1": "127.0.0.1"}

    def look_up(host, *_, **__):
        if host not in known:
            raise socket.gaierror
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, 0)) for address in known[host].split()]

    def thread(target, args, **_):
        return SimpleNamespace(start=partial(target, *args), is_alive=lambda: False)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(transport, "Thread", thread)
    monkeypatch.setattr(transport, "FRESH_S", -1.0)
    return known


def lines(caplog, event):
    return [line for line in caplog.messages if line.startswith(event)]


# -- addresses ---------------------------------------------------------------------------------


def test_an_address_needs_no_lookup(names):
    assert Resolver().resolve("127.0.0.2") == ("127.0.0.2",)


@pytest.mark.parametrize("peer", ["0.test:1", "z.test:1"], ids=["this node connects", "the peer connects"])
def test_a_peer_whose_name_is_unknown_is_logged_at_the_start(clock, names, peer, caplog):
    with closing(Linked("127.0.0.1:0", (peer,), clock)) as node:
        assert len(lines(caplog, "peer_name_not_resolved")) == 1
        node.turn()
        assert not node.transport._attempts


@pytest.mark.parametrize(("peer", "warnings"), [("192.0.2.1", 1), ("127.0.0.2", 0)])
def test_a_node_warns_once_if_only_its_own_name_leads_to_loopback(clock, names, caplog, peer, warnings):
    """The peer has the higher name, so this node opens no connection."""
    names.update({"debian.test": "127.0.1.1", "z.test": peer})
    with closing(Linked("debian.test:0", ("z.test:1",), clock)) as node:
        for _ in range(3):
            clock.now_s += 1
            node.turn()
        assert ("127.0.1.1" in node.transport.why_unreachable) == bool(warnings)
    assert len(lines(caplog, "listening_for_peers_on_loopback")) == warnings


def test_a_node_tries_its_new_address_at_intervals_and_then_leaves_the_old_one(clock, names):
    names["a.test"] = "127.0.0.5"
    with socket.create_server(("127.0.0.4", 0)) as blocker:
        port = blocker.getsockname()[1]
        with closing(Linked(f"a.test:{port}", ("z.test:1",), clock)) as node:
            names["a.test"] = "127.0.0.4"
            for _ in range(2):
                clock.now_s += 1
                node.turn()
            blocker.close()
            node.turn()
            assert list(node.transport._listeners) == ["127.0.0.5"]
            clock.now_s += 1
            node.turn()
            assert list(node.transport._listeners) == ["127.0.0.4"]
    assert not node.transport.poller._callbacks


def test_a_node_listens_on_all_its_addresses_and_tries_all_of_its_peer(clock, names, caplog):
    """The peer reaches neither the address that the node has first, nor the one that the peer has first."""
    caplog.set_level("INFO")
    port = free_ports("127.0.0.1")[0].rpartition(":")[2]
    names.update({"a.test": "127.0.0.4 127.0.0.5", "b.test": "127.0.0.6"})
    with closing(Linked(f"a.test:{port}", (f"b.test:{port}",), clock)) as a:
        names["a.test"] = "127.0.0.7 127.0.0.5"
        with closing(Linked(f"b.test:{port}", (a.node_id,), clock)) as b:
            turn_until((b,), lambda: lines(caplog, "peer_not_reached"))
            clock.now_s += 1
            turn_until((a, b), lambda: a.peers and b.peers)
    (line,) = lines(caplog, "peer_not_reached")
    assert "127.0.0.7" in line


def test_a_part_of_a_message_is_reported_before_the_message(nodes):
    a, b = nodes
    parts, caller = [], Caller(a, third_of(a, b))
    a.transport.on_part = lambda node: parts.append(node.id)
    caller.open()
    turn_until(nodes, lambda: third_of(a, b) in a.peers)  # A part that is read with the handshake is not reported.
    frame = caller.link.seal({"type": "long"})
    caller.say(frame[:-1])
    turn_until(nodes, lambda: parts)
    caller.say(frame[-1:])
    turn_until(nodes, lambda: a.received)
    assert (set(parts), a.transport.slow_links.arriving) == ({third_of(a, b)}, {})


def test_a_port_is_refused_while_its_node_runs_and_is_free_right_after_it(nodes, clock):
    a, b = nodes
    before = open_descriptors()
    with pytest.raises(Unusable) as raised:
        Linked(a.node_id, (), clock)
    assert raised.value.exit_code == transport.EXIT_PORT_TAKEN
    assert len(open_descriptors()) <= len(before)
    a.close()
    with closing(Linked(a.node_id, (b.node_id,), clock)) as again:
        clock.now_s += 1
        turn_until((again, b), lambda: again.peers)


# -- connecting --------------------------------------------------------------------------------


def test_a_peer_that_is_down_is_not_logged_and_has_one_attempt_at_a_time(clock, caplog):
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        peer = f"127.0.0.1:{port.getsockname()[1]}"
        with closing(Linked("127.0.0.2:0", (peer,), clock)) as node:
            node.turn()
            turn_until((node,), lambda: not node.transport._attempts)
            assert caplog.messages == []

            port.listen()
            clock.now_s += 1
            node.turn()
            attempt = node.transport._attempts[peer]
            clock.now_s += 0.9 * transport.CONNECT_S_MAX
            node.turn()
            assert node.transport._attempts[peer] is attempt


def test_an_attempt_without_a_route_ends_at_once(clock, monkeypatch):
    sockets = []

    def fail(connecting, _address):
        sockets.append(connecting)
        return errno.ENETUNREACH

    monkeypatch.setattr(socket.socket, "connect_ex", fail)
    with closing(Linked("127.0.0.2:0", free_ports("127.0.0.1"), clock)) as node:
        node.turn()
        assert [each.fileno() for each in sockets] == [-1]


def test_a_message_that_arrives_with_the_handshake_follows_the_news_of_its_link(nodes):
    a, b = nodes
    third, known = third_of(a, b), []
    a.transport.setOnMessageReceivedCallback(lambda node, _message: known.append(node.id in a.peers))
    caller = Caller(a, third)
    turn_until(nodes, lambda: select.select([caller.connection], [], [], 0)[0])
    assert list(caller.link.receive(caller.connection.recv(65536))) == []
    caller.say(caller.link.take_unsent() + caller.link.seal({"type": "first"}))
    turn_until(nodes, lambda: known)
    assert known == [True]


# -- breaking ----------------------------------------------------------------------------------


@pytest.mark.parametrize("noticed_by", ["read", "write", "error"])
def test_a_link_that_was_reset_is_closed_once_with_that_reason(nodes, caplog, noticed_by):
    a, b = nodes
    link, other_end = a.transport._links[b.node_id], b.transport._links[a.node_id]
    other_end._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    other_end.close("reset")
    assert select.select([link._socket], [], [], 60)[0]
    caplog.clear()
    if noticed_by == "read":
        a.turn()
    elif noticed_by == "write":
        a.tell(b.node_id, {"type": "late"})
        a.transport.flush()
    else:
        link._on_event(link._descriptor, ERROR)
    assert a.peers == set()
    link.close("again")
    (line,) = caplog.messages
    assert any(os.strerror(number) in line for number in (errno.ECONNRESET, errno.EPIPE))


def test_an_open_link_that_its_peer_closes_is_no_failed_handshake(nodes, caplog, wording):
    a, b = nodes
    a.close()
    caplog.clear()
    turn_until((b,), lambda: not b.peers)
    assert [without_numbers(line) for line in lines(caplog, "link_closed")] == wording


def test_a_message_that_was_held_for_a_closed_link_is_not_sent_on_the_next_one(nodes, clock):
    a, b = nodes
    a.transport._journal.setCurrentTerm(2, b.node_id)
    a.tell(b.node_id, {"type": "old"})
    a.transport._links[b.node_id].close("broken")
    clock.now_s += 1
    turn_until(nodes, lambda: a.peers)
    a.tell(b.node_id, {"type": "new"})
    a.transport._journal.commit()
    turn_until(nodes, lambda: b.received)
    assert b.received == [(a.node_id, {"type": "new"})]
