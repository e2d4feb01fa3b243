"""Attacks on the port for other nodes: each one closes its own connection, logs one line, and has no other effect.

The sockets are real. The test moves the timers, so that it does not have to wait for them.
"""

from __future__ import annotations

import hashlib
import os
import resource
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

import pytest

from cqueue import logs
from cqueue.server.raft import transport
from cqueue.server.raft import transport as dns
from cqueue.server.raft.messages import Message
from tests.harness.wording import without_numbers
from tests.server.raft.linked import (
    ATTACKER,
    BUFFER_BYTES_MAX,
    Caller,
    LinkClock,
    Linked,
    free_ports,
    given_connection,
    given_link,
    given_nodes,
    is_hung_up,
    third_of,
    turn_until,
)

Pair = tuple[Linked, Linked]
Logs = pytest.LogCaptureFixture


@pytest.fixture
def clock() -> LinkClock:
    """The nodes' timers."""
    return LinkClock()


@pytest.fixture
def nodes(clock: LinkClock) -> Iterator[Pair]:
    """Two nodes with a link between them."""
    with given_nodes(clock) as pair:
        turn_until(pair, lambda: pair[0].peers and pair[1].peers)
        yield pair


def refused(logs: Logs, host: str = ATTACKER) -> list[str]:
    """The log lines about refused links of `host`."""
    return [line for line in logs.messages if line.startswith(f"link_refused host={host} ")]


def assert_they_talk(nodes: Pair) -> None:
    """A message and its answer pass between the honest nodes."""
    a, b = nodes
    before = len(a.received), len(b.received)
    a.tell(b.node_id, {"type": "question"})
    b.tell(a.node_id, {"type": "answer"})
    turn_until(nodes, lambda: (len(a.received), len(b.received)) == (before[0] + 1, before[1] + 1))
    assert (a.received[-1], b.received[-1]) == ((b.node_id, {"type": "answer"}), (a.node_id, {"type": "question"}))


def test_messages_arrive_in_order(nodes: Pair) -> None:
    """Many and large ones, in both directions."""
    a, b = nodes
    messages: list[Message] = [{"type": "n", "n": number, "data": b"x" * (number * 997)} for number in range(40)]
    for message in messages:
        a.tell(b.node_id, message)
        b.tell(a.node_id, message)
    turn_until(nodes, lambda: len(a.received) == len(b.received) == len(messages))
    assert a.received == [(b.node_id, message) for message in messages]
    assert b.received == [(a.node_id, message) for message in messages]


def test_messages_wait_for_the_flush(nodes: Pair) -> None:
    """The state that a message depends on must be on disk first."""
    a, b = nodes
    a.tell(b.node_id, {"type": "vote"})
    for _ in range(20):
        b.turn(0.001)
    assert b.received == []
    turn_until(nodes, lambda: b.received)


def test_a_vote_waits_for_its_write_and_a_proposal_does_not(nodes: Pair) -> None:
    """A vote that is still held when the node stops is never sent."""
    a, b = nodes
    a.transport._journal.setCurrentTerm(2, b.node_id)
    a.tell(b.node_id, {"type": "response_vote"})
    a.tell(b.node_id, {"type": "apply_command"})
    turn_until(nodes, lambda: b.received)
    a.transport.destroy()
    turn_until((b,), lambda: not b.peers)

    assert b.received == [(a.node_id, {"type": "apply_command"})]


def test_only_acknowledgements_wait_for_entries_and_one_covers_a_whole_write(nodes: Pair) -> None:
    a, b = nodes
    for index in (1, 2):
        a.transport._journal.add(b"entry", index, 1)
        a.tell(b.node_id, {"type": "next_node_idx", "next_node_idx": index + 1})
    a.tell(b.node_id, {"type": "append_entries"})
    turn_until(nodes, lambda: b.received)
    assert b.received == [(a.node_id, {"type": "append_entries"})]

    a.transport._journal.commit()
    turn_until(nodes, lambda: len(b.received) > 1)
    assert b.received[1:] == [(a.node_id, {"type": "next_node_idx", "next_node_idx": 3})]


# -- strangers and attackers -------------------------------------------------------------------


def scan(node: Linked) -> socket.socket:
    """A port scanner: connects and disconnects."""
    connection = given_connection(node)
    connection.shutdown(socket.SHUT_RDWR)
    return connection


def scan_and_reset(node: Linked) -> socket.socket:
    """A port scanner that resets its connection, possibly before the node has accepted it."""
    connection = given_connection(node)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()
    return connection


def say_random_bytes(node: Linked) -> socket.socket:
    """A client that sends random bytes."""
    connection = given_connection(node)
    connection.send(b"".join(hashlib.sha256(bytes([n])).digest() for n in range(200)))
    return connection


def speak_http(node: Linked) -> socket.socket:
    """An HTTP client at the wrong port."""
    connection = given_connection(node)
    connection.send(b"GET /jobs/stats HTTP/1.1\r\nHost: node\r\n\r\n")
    return connection


def announce_a_gigabyte(node: Linked) -> socket.socket:
    """A client that announces a frame which would fill the memory."""
    connection = given_connection(node)
    connection.send(struct.pack(">I", 1 << 30) + b"x" * 1000)
    return connection


def claim_to_be_a_stranger(node: Linked) -> socket.socket:
    """A node that knows the secret, but is not a member."""
    return Caller(node, "127.0.0.9:4000").connection


def pose_without_the_secret(node: Linked) -> socket.socket:
    """A client that uses the id of a member, and guesses the proof."""
    member = max(str(peer.id) for peer in node._others)
    caller = Caller(node, member, secret="w" * 32)
    caller.say(struct.pack(">I", 32) + b"p" * 32)
    return caller.connection


ATTACKS = [
    scan,
    scan_and_reset,
    say_random_bytes,
    speak_http,
    announce_a_gigabyte,
    claim_to_be_a_stranger,
    pose_without_the_secret,
]


@pytest.mark.parametrize("attack", ATTACKS, ids=lambda attack: attack.__name__)
def test_an_attack_only_closes_its_own_connection(
    nodes: Pair, caplog: Logs, attack: Callable[[Linked], socket.socket]
) -> None:
    """It is logged in one line; the link between the nodes is not affected."""
    connection = attack(nodes[0])
    turn_until(nodes, lambda: refused(caplog))
    if connection.fileno() != -1:
        turn_until(nodes, lambda: is_hung_up(connection))
    assert_they_talk(nodes)
    assert len(refused(caplog)) == 1
    assert nodes[0].transport._unauthenticated == {}
    assert nodes[0].peers == {nodes[1].node_id}


def test_an_authenticated_node_cannot_send_an_oversized_frame(nodes: Pair, caplog: Logs) -> None:
    """The limit holds for members too."""
    a, b = nodes
    caplog.set_level("INFO")
    caller = Caller(a, third_of(a, b))
    caller.open()
    turn_until(nodes, lambda: caller.link.is_open and third_of(a, b) in a.peers)
    caller.say(struct.pack(">I", 1 << 30))
    turn_until(nodes, lambda: is_hung_up(caller.connection))
    assert [line for line in caplog.messages if str(1 << 30) in line]
    assert_they_talk(nodes)


def test_a_recorded_session_cannot_be_replayed(nodes: Pair, caplog: Logs, wording) -> None:
    """Its message is not received a second time."""
    a, b = nodes
    caller = Caller(a, third_of(a, b))
    caller.open()
    caller.say(caller.link.seal({"type": "append_entries", "entries": [b"once"]}))
    turn_until(nodes, lambda: len(a.received) == 1)
    caller.connection.close()
    turn_until(nodes, lambda: a.peers == {b.node_id})

    replay = given_connection(a)
    replay.send(caller.sent)
    turn_until(nodes, lambda: is_hung_up(replay))

    assert len(a.received) == 1
    assert refused(caplog) == wording
    assert_they_talk(nodes)


def test_a_proof_for_one_node_is_useless_at_another(nodes: Pair, caplog: Logs, wording) -> None:
    """It covers both node ids and both keys."""
    a, b = nodes
    third = third_of(a, b)
    caller = Caller(a, third)
    caller.open()
    other = given_connection(b)
    other.send(given_link(third, b).take_unsent() + caller.sent[-36:])
    turn_until(nodes, lambda: is_hung_up(other))
    assert refused(caplog)[0] == wording


# -- slow and silent connections ---------------------------------------------------------------


@pytest.mark.parametrize("said", ["nothing", "half a length", "half a greeting", "a greeting"])
def test_an_incomplete_handshake_is_closed_in_time(
    nodes: Pair, clock: LinkClock, caplog: Logs, said: str, wording
) -> None:
    """The time limit covers the whole handshake, however slowly its bytes arrive."""
    a, b = nodes
    greeting = given_link(third_of(a, b), a).take_unsent()
    data = {"nothing": b"", "half a length": b"\0\0", "half a greeting": greeting[:20], "a greeting": greeting}[said]
    connection = given_connection(a)
    turn_until(nodes, lambda: a.transport._unauthenticated)
    for place in range(len(data)):
        connection.send(data[place : place + 1])
        clock.now_s += (transport.HANDSHAKE_S_MAX - 0.1) / len(data)
        a.turn(0.001)
    assert refused(caplog) == []
    clock.now_s += transport.HANDSHAKE_S_MAX
    turn_until(nodes, lambda: is_hung_up(connection))
    assert refused(caplog) == wording
    assert_they_talk(nodes)


def test_a_node_that_does_not_respond_is_tried_again(clock: LinkClock, caplog: Logs, wording) -> None:
    """Its address accepts connections, but sends nothing."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        there = f"127.0.0.1:{silent.getsockname()[1]}"
        caller = Linked("127.0.0.2:0", (there,), clock)
        turn_until((caller,), lambda: [one for one in caller.transport._attempts.values() if one.is_reached])
        clock.now_s += transport.CONNECT_S_MAX
        caller.turn()
        clock.now_s += 1
        turn_until((caller,), lambda: caller.transport._attempts)
        assert [line.replace(there, "<there>") for line in refused(caplog, there)] == wording
        caller.transport.destroy()


def test_the_oldest_unauthenticated_connection_makes_room(nodes: Pair, caplog: Logs) -> None:
    """A node can connect even if the port is full of silent connections."""
    a, b = nodes
    crowd = [given_connection(a)]
    while not is_hung_up(crowd[0]):
        crowd.append(given_connection(a))
        turn_until(nodes, lambda: a.transport._unauthenticated)
    turn_until(nodes, lambda: len(a.transport._unauthenticated) == transport.UNAUTHENTICATED_MAX)
    assert not is_hung_up(crowd[-1])

    caller = Caller(a, third_of(a, b))
    caller.open()
    turn_until(nodes, lambda: third_of(a, b) in a.peers)

    assert len(refused(caplog)) == 1
    assert_they_talk(nodes)


def test_a_flood_is_logged_once_per_host_and_interval(nodes: Pair, clock: LinkClock, caplog: Logs) -> None:
    """Further refusals are only counted."""
    a, _ = nodes
    for _ in range(50):
        connection = given_connection(a)
        connection.send(b"x" * 8)
        turn_until(nodes, partial(is_hung_up, connection))
    assert len(refused(caplog)) == 1

    clock.now_s += logs.REFUSALS_S
    a.turn()
    assert "links_refused_too count=49 seconds=10" in caplog.messages
    given_connection(a).close()
    turn_until(nodes, lambda: len(refused(caplog)) == 2)


def test_hosts_beyond_the_limit_are_only_counted(clock: LinkClock, caplog: Logs) -> None:
    """A distributed flood cannot fill the log either."""
    said = logs.Refusals("link", clock.monotonic_s)
    for number in range(logs.REFUSED_HOSTS_MAX + 5):
        said.say(f"10.0.0.{number}", "noise")
    clock.now_s += logs.REFUSALS_S
    said.tell()
    assert len(caplog.messages) == logs.REFUSED_HOSTS_MAX + 1
    assert caplog.messages[-1] == "links_refused_too count=5 seconds=10"


def test_a_node_without_free_descriptors_pauses_accepting(nodes: Pair, clock: LinkClock, caplog: Logs) -> None:
    """It keeps its port and its open links, and accepts again later."""
    a, _ = nodes
    with socket.socket() as connection:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        free = os.dup(0)
        os.close(free)
        resource.setrlimit(resource.RLIMIT_NOFILE, (free, limits[1]))
        try:
            host, _, port = a.node_id.rpartition(":")
            connection.connect((host, int(port)))
            turn_until(nodes, lambda: [line for line in caplog.messages if line.startswith("link_not_accepted")])
            assert_they_talk(nodes)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        clock.now_s += transport.ACCEPT_PAUSE_S
        turn_until(nodes, lambda: a.transport._unauthenticated)
        assert len([line for line in caplog.messages if line.startswith("link_not_accepted")]) == 1


# -- slow, unreachable and changed nodes -------------------------------------------------------


def test_a_link_is_closed_when_its_buffer_is_full(nodes: Pair, caplog: Logs, wording) -> None:
    """Unsent data never exceeds the limit by more than one message."""
    a, b = nodes
    caplog.set_level("INFO")
    caller = Caller(a, third_of(a, b))
    caller.open()
    turn_until(nodes, lambda: third_of(a, b) in a.peers)
    link = a.transport._links[third_of(a, b)]
    message = {"type": "n", "data": bytes(100_000)}
    while a.transport.send(*_to(a, third_of(a, b), message)):
        a.turn()
        assert len(link._unwritten) <= BUFFER_BYTES_MAX + 110_000
    closed = [line for line in caplog.messages if line.startswith("link_closed")]
    assert without_numbers(closed[0]) == wording
    assert len(link._unwritten) == 0
    assert link._descriptor not in a.transport.poller._callbacks
    assert_they_talk(nodes)


def _to(node: Linked, other: str, message: Message) -> tuple[object, Message]:
    return next(peer for peer in node._others if peer.id == other), message


def test_nodes_with_different_secrets_log_the_reason(clock: LinkClock, caplog: Logs, wording) -> None:
    """The connecting node detects it first, since the other one sends its proof first."""
    with given_nodes(clock, secrets=("s" * 32, "t" * 32)) as nodes:
        a, b = nodes
        for _ in range(5):
            turn_until(
                nodes, lambda: b.transport._attempts or b.transport._unauthenticated or refused(caplog, a.node_id)
            )
            turn_until(nodes, lambda: not b.transport._attempts)
            clock.now_s += 0.6
        assert refused(caplog, a.node_id) == wording
        assert len(refused(caplog, "127.0.0.1")) <= 1
        assert (a.peers, b.peers) == (set(), set())


def test_a_new_link_replaces_the_old_one(nodes: Pair) -> None:
    """A node may notice a broken connection before the other one does."""
    a, b = nodes
    third = third_of(a, b)
    first, second = Caller(a, third), Caller(a, third)
    first.open()
    second.open()
    turn_until(nodes, lambda: is_hung_up(first.connection))
    assert third in a.peers
    second.say(second.link.seal({"type": "n"}))
    turn_until(nodes, lambda: a.received)


def test_a_node_whose_address_changed_is_reconnected(clock: LinkClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """A container may get another address when it joins its network again."""
    addresses = {"a.test": "127.0.0.1", "b.test": "127.0.0.2"}
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *_, **__: [(socket.AF_INET, 1, 6, "", (addresses[host], 0))]
    )
    monkeypatch.setattr(dns, "FRESH_S", 0.0)
    (at,) = free_ports("127.0.0.1")
    ids = [f"{name}:{at.rpartition(':')[2]}" for name in addresses]
    with closing(Linked(ids[0], (ids[1],), clock)) as a, closing(Linked(ids[1], (ids[0],), clock)) as b:
        turn_until((a, b), lambda: a.peers and b.peers)

        addresses["a.test"] = "127.0.0.4"
        b.transport._links[ids[0]].close("the network is unreachable")
        turn_until((a, b), lambda: not a.peers)

        def goes_by(what: Callable[[], object]) -> bool:
            clock.now_s += 0.1
            return bool(what())

        turn_until((a,), lambda: goes_by(lambda: list(a.transport._listeners) == ["127.0.0.4"]))
        turn_until((a, b), lambda: goes_by(lambda: a.peers and b.peers))


def test_a_node_removed_during_its_handshake_is_refused(nodes: Pair, caplog: Logs, wording) -> None:
    """It was a member when the handshake began."""
    a, b = nodes
    third = third_of(a, b)
    caller = Caller(a, third)
    turn_until(nodes, lambda: a.transport._unauthenticated)
    turn_until(nodes, lambda: next(iter(a.transport._unauthenticated)).link._transcript)
    a.transport.dropNode(_to(a, third, {})[0])
    caller.open()
    caller.say(caller.link.seal({"type": "n"}))
    turn_until(nodes, lambda: is_hung_up(caller.connection))
    assert refused(caplog) == wording
    assert a.received == []


def test_links_follow_the_membership(nodes: Pair) -> None:
    """The link to a removed node is closed; an added node can connect."""
    a, b = nodes
    peer = next(node for node in a._others if node.id == b.node_id)
    a.transport.dropNode(peer)
    turn_until(nodes, lambda: not a.peers and not b.peers)
    b.clock.now_s += 1
    turn_until(nodes, lambda: b.transport._attempts)
    turn_until(nodes, lambda: not b.transport._attempts)
    assert a.peers == set()
    a.transport.addNode(peer)
    b.clock.now_s += 1
    turn_until(nodes, lambda: a.peers and b.peers)
    assert_they_talk(nodes)
