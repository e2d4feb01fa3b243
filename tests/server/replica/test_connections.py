"""The replica's connections to its web workers: no request, gauge or descriptor outlives its connection."""

from __future__ import annotations

import socket
from types import SimpleNamespace

import pytest

from cqueue.server.core.types.operations import Cancel, Dequeue, Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.raft.pysyncobj_base import ERROR, READ, WRITE
from cqueue.server.replica.ipc_server import IpcServer
from cqueue.server.replica.wait_queue import NOTHING
from cqueue.system.sockets import is_readable
from tests.server.replica.simulated import ENQUEUE, answered, operate, replicas, until

pytestmark = pytest.mark.slow

WAITING = ipc.request(1, ipc.OPERATE, ipc.encode(Dequeue(1)), 20_000)


class Web:
    """A web worker whose dequeue waits, and the poller of its replica."""

    def __init__(self, cluster, listener, own, accepted):
        self.cluster, self.replica, self.socket, self.accepted = cluster, replicas(cluster)[0], own, accepted
        self.watched, self._frames = {}, ipc.FrameReader(ipc.REPLY)
        self.listener = listener
        methods = {name: getattr(listener, name) for name in ("setblocking", "fileno", "close")}
        self.server = IpcServer(SimpleNamespace(accept=lambda: (accepted, None), **methods), self, self.replica)
        self.watched[listener.fileno()][0](0, READ)
        self.send(WAITING)
        until(cluster, lambda: self.replica.status().consumers_waiting)

    def subscribe(self, descriptor, callback, events):
        self.watched[descriptor] = callback, events

    def unsubscribe(self, descriptor):
        del self.watched[descriptor]

    def notify(self, events):
        self.watched[self.accepted.fileno()][0](0, events)

    def send(self, data):
        self.socket.sendall(data)
        self.notify(READ)

    def replies(self):
        self.server.flush()
        frames = self._frames.feed(self.socket.recv(1 << 20, socket.MSG_DONTWAIT))
        return [(number, outcome, bytes(body)) for number, outcome, _, body in frames]


@pytest.fixture
def web(cluster):
    own, accepted = socket.socketpair()
    with own, accepted, socket.socket() as listener:
        made = Web(cluster, listener, own, accepted)
        assert (listener.getblocking(), accepted.getblocking()) == (False, False)
        yield made
        made.server.close()
        assert (made.watched, listener.fileno(), accepted.fileno()) == ({}, -1, -1)


@pytest.mark.parametrize("cause", ["end", "error", "garbage", "write"])
def test_a_broken_connection_leaves_nothing_and_takes_no_job(web, cluster, cause):
    [connection] = web.server.connections
    web.replica.metrics._levels[connection] = {}
    web.send(ipc.request(2, ipc.STATUS))
    if cause == "garbage":
        web.send(bytes(20))
    web.socket.close()
    if cause == "write":
        web.server.flush()
    elif cause != "garbage":
        web.notify(READ if cause == "end" else 0)
    assert not [*web.server.connections, *web.server.unwritten, *web.replica.metrics._levels, *connection._requests]
    connection.close()
    answered(cluster, operate(cluster, cluster.ids[0], ENQUEUE))
    assert (web.replica.machine.state.jobs[1].status, web.replica.status().consumers_waiting) == ("QUEUED", 0)


@pytest.mark.parametrize("notice", [ipc.STOP, ipc.DRAIN, ipc.CANCEL])
def test_a_notice_ends_a_wait_at_once(web, notice):
    web.send(ipc.request(1, notice) * 2 + ipc.request(2, ipc.OPERATE, b"\x90"))
    *ended, (_, outcome, _) = web.replies()
    assert ended == ([] if notice == ipc.CANCEL else [(1, ipc.RESULT, NOTHING)])
    assert (outcome, web.replica.status().consumers_waiting) == (ipc.REFUSED, 0)


@pytest.mark.parametrize(("kind", "has_payload"), [(ipc.OPERATE, True), (ipc.SETTLE, False)])
def test_a_report_gets_its_job_back_only_if_it_wants_the_job(web, cluster, kind, has_payload):
    answered(cluster, operate(cluster, cluster.ids[0], Enqueue([NewJob("A", b'"large"', "other")])))
    web.send(ipc.request(2, kind, ipc.encode(Cancel([1]))))
    until(cluster, lambda: is_readable(web.socket.fileno()))
    [(_, outcome, body)] = web.replies()
    assert (outcome, b"CANCELLED" in body, b"large" in body) == (ipc.RESULT, True, has_payload)


def test_a_large_reply_continues_when_the_socket_has_room(web, cluster):
    web.accepted.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
    payload = b"1" * 50_000
    answered(cluster, operate(cluster, cluster.ids[0], Enqueue([NewJob("A", payload)])))
    until(cluster, lambda: is_readable(web.socket.fileno()))
    while not (replies := web.replies()):
        assert web.watched[web.accepted.fileno()][1] == READ | WRITE
        web.notify(WRITE)
    assert (payload in replies[0][2], web.watched[web.accepted.fileno()][1]) == (True, READ)


def test_the_load_of_a_worker_reaches_the_roster(web):
    web.send(ipc.request(0, ipc.LOAD, ipc.encode(ipc.Load("worker", busy=1, slots=4, key="series"))))
    record = web.replica.roster.by_key["series"].record
    assert (record.id, record.busy, record.slots) == ("worker", 1, 4)


def test_an_error_of_the_socket_closes_the_connection(web):
    web.notify(ERROR)
    assert (web.server.connections, web.replica.status().consumers_waiting) == (set(), 0)
