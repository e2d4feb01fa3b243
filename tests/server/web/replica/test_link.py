"""The link between web and replica: the errors when the replica is slow, stops, or does not answer."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import gevent
import pytest

from cqueue.errors import OutcomeUnknown, Unavailable
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.schemas import enqueue
from tests.server.web.conftest import ask_until_connected
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import Web, serving
from tests.support import eventually

ENQUEUE = ipc.encode(Enqueue([NewJob("A", b"null")]))


def test_without_its_replica_a_node_is_not_ready(own_web: Web) -> None:
    """503 with Retry-After at once, but alive; it is ready again when the replica is back."""
    own_web.replica.stop()
    eventually(lambda: own_web.send("GET", "/readyz").status == 503)
    for method, path in (("PUT", "/jobs/enqueue"), ("GET", "/jobs/1"), ("GET", "/cluster"), ("GET", "/readyz")):
        reply = own_web.send(method, path)
        assert (reply.status, reply.json["code"], reply.headers["Retry-After"]) == (503, "not_ready", "1")
    assert own_web.send("GET", "/livez").status == 200
    own_web.replica.start()
    eventually(lambda: own_web.send("GET", "/readyz").status == 200)
    assert own_web.send("PUT", "/jobs/enqueue").json == {"id": 1}


def test_a_broken_connection_fails_the_requests_in_flight(own_web: Web) -> None:
    """Changes get 504, because their outcome is unknown; reads get 503 and can be sent again."""
    own_web.replica.silent = True
    calls = [("PUT", "/jobs/enqueue"), ("POST", "/jobs/dequeue"), ("GET", "/jobs/1"), ("GET", "/readyz")]
    with ThreadPoolExecutor(len(calls)) as threads:
        asked = len(own_web.replica.kinds)
        waiting = [threads.submit(own_web.send, *call) for call in calls]
        eventually(lambda: len(own_web.replica.kinds) == asked + len(calls))
        own_web.replica.drop_connections()
        replies = [reply.result() for reply in waiting]
    assert [(reply.status, reply.json["code"]) for reply in replies] == [
        (504, "outcome_unknown"),
        (504, "outcome_unknown"),
        (503, "not_ready"),
        (503, "not_ready"),
    ]
    assert "Retry-After" not in replies[0].headers
    own_web.replica.silent = False
    eventually(lambda: own_web.send("PUT", "/jobs/enqueue").status == 201)


@pytest.mark.usefixtures("subprocesses")
def test_requests_to_a_silent_replica_time_out() -> None:
    """Changes get 504 after the timeout, reads get 503, and the replica gets CANCEL."""
    with serving({"request_timeout_s": 1}) as web, ThreadPoolExecutor(2) as threads:
        web.replica.silent = True
        change = threads.submit(web.send, "PUT", "/jobs/enqueue")
        look = threads.submit(web.send, "GET", "/jobs/1")
        assert (change.result().status, change.result().json["code"]) == (504, "outcome_unknown")
        assert (look.result().status, look.result().json["code"]) == (503, "not_ready")
        eventually(lambda: web.replica.kinds.count(ipc.CANCEL) == 2)
        web.replica.silent = False
        assert web.send("PUT", "/jobs/enqueue").status == 201


# -- ReplicaLink alone, on the event loop of this process (gevent patches nothing) -------------------


def test_each_request_gets_its_own_reply(link: ReplicaLink) -> None:
    """Many greenlets share one connection."""
    asking = [gevent.spawn(link.ask, ipc.OPERATE, ENQUEUE) for _ in range(200)]
    gevent.joinall(asking, timeout=30, raise_error=True)
    replies = [greenlet.get() for greenlet in asking]
    assert len({reply[0] for reply in replies}) == 200
    assert [enqueue.decode(reply[3]).ids for reply in replies] == [[job_id] for job_id in range(1, 201)]


def test_a_frame_larger_than_the_sockets_buffer_arrives_completely(
    link: ReplicaLink, own_replica: StandInReplica
) -> None:
    """The rest is sent when there is room, before the next frame."""
    payload = b'"' + b"x" * (8 * 1024 * 1024) + b'"'
    large = ipc.encode(Enqueue([NewJob("A", payload)]))
    asking = [gevent.spawn(link.ask, ipc.OPERATE, body) for body in (ENQUEUE, large, ENQUEUE, large)]
    gevent.joinall(asking, timeout=30, raise_error=True)
    assert [len(job.payload) for job in own_replica.machine.state.jobs] == [4, len(payload), 4, len(payload)]


def test_a_lone_request_that_meets_a_broken_connection_is_refused_at_once(link, own_replica, monkeypatch):
    """Nothing was done, so the client may repeat the request."""
    link._socket.shutdown(socket.SHUT_WR)
    with monkeypatch.context() as patch:
        patch.setattr(link, "_hub", SimpleNamespace(loop=SimpleNamespace(pendingcnt=0)))
        with pytest.raises(Unavailable):
            link.post(gevent.getcurrent(), ipc.OPERATE, ENQUEUE, is_last=True)
    ask_until_connected(link)
    assert not link._prompt
    assert ipc.OPERATE not in own_replica.kinds


def test_a_greenlet_that_is_killed_cancels_its_request(link: ReplicaLink, own_replica: StandInReplica) -> None:
    """The replica gets CANCEL, and a late reply is ignored."""
    own_replica.silent = True
    asking = gevent.spawn(link.ask, ipc.OPERATE, ENQUEUE)
    gevent.sleep(0)
    asking.kill()
    own_replica.silent = False
    link.ask(ipc.STATUS)
    assert ipc.CANCEL in own_replica.kinds


def test_closing_the_link_fails_the_requests_in_flight(link: ReplicaLink, own_replica: StandInReplica) -> None:
    """No request is left waiting on a closed connection, and new ones are refused."""
    own_replica.silent = True
    asking = gevent.spawn(link.ask, ipc.OPERATE, ENQUEUE)
    gevent.sleep(0)
    link.close()
    asking.join(timeout=30)
    assert isinstance(asking.exception, OutcomeUnknown)
    with pytest.raises(Unavailable):
        link.ask(ipc.STATUS)


def test_an_invalid_frame_closes_the_connection(link: ReplicaLink, own_replica: StandInReplica) -> None:
    """The link connects again, because it cannot know where the next frame begins."""
    own_replica.garbage = b"x" * ipc.FRAME_BYTES_MAX
    with pytest.raises(Unavailable):
        link.ask(ipc.STATUS)
    own_replica.garbage = None
    ask_until_connected(link)
