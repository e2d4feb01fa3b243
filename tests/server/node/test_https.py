"""A node that serves HTTPS: everything works as it does over HTTP."""

from __future__ import annotations

import os
import re
import signal
import socket
import ssl
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from tests.harness.https import ANSWER_S, DevCa, answers, connected, request
from tests.harness.processes import HOST, Node
from tests.server.node.leaving import given_consumer, reset
from tests.server.web.routes.event_stream import LIFE, following, given_life
from tests.server.web.stream.client import JSON, MSGPACK, StreamClient
from tests.support import eventually

WAIT_S = 40


def test_a_node_with_a_certificate_serves_https(start_tls: Callable[..., Node], ca: DevCa) -> None:
    """It announces an https URL and supports TLS 1.3; no header names gunicorn."""
    node = start_tls()
    eventually(lambda: f" https://localhost:{node.port} " in node.log)
    assert f"tls_loaded cert={ca.cert} valid_until=" in node.log
    assert node.call("PUT", "/jobs/enqueue", {"payload": "x" * 200_000}).body == {"id": 1}
    assert len(node.call("POST", "/jobs/dequeue").body["payload"]) == 200_000
    with connected(node, ca.trust()) as connection:
        assert connection.version() == "TLSv1.3"
        assert connection.selected_alpn_protocol() is None
        connection.sendall(request("GET", "/livez") * 3)
        assert answers(connection, 3) == [b"HTTP/1.1 200 OK"] * 3
    with socket.create_connection((HOST, node.port)) as plain, plain.makefile("rb") as answer:
        plain.sendall(request("GET", "/livez"))
        assert re.match(rb"HTTP/1.1 400 Bad Request\r\nDate: [^\r]+ GMT\r\n.*https://", answer.read(), re.DOTALL)


@pytest.mark.parametrize(("settings", "said"), [({}, None), ({"tls_hsts_s": 300}, "max-age=300")])
def test_hsts_is_sent_only_if_configured(
    start_tls: Callable[..., Node], settings: dict[str, int], said: str | None
) -> None:
    """It affects every port of the host name."""
    node = start_tls(**settings)
    for method, path in (("GET", "/livez"), ("PUT", "/jobs/enqueue"), ("GET", "/nowhere")):
        assert node.call(method, path).headers.get("strict-transport-security") == said


# -- disconnects -------------------------------------------------------------------------------------------


def say_goodbye(connection: ssl.SSLSocket) -> None:
    """Close the TLS layer, but not the TCP connection."""
    connection.settimeout(0)
    # The alert is sent at once; `unwrap` then fails, as the node's alert has not arrived or follows unread data.
    with pytest.raises(ssl.SSLError):
        connection.unwrap()


def close_below(connection: ssl.SSLSocket) -> None:
    """Close the TCP connection, but not the TLS layer."""
    connection.close()


def reset_below(connection: ssl.SSLSocket) -> None:
    """Reset the TCP connection."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


@pytest.mark.parametrize("leave", [say_goodbye, close_below, reset_below])
def test_a_client_that_disconnects_while_waiting_gets_no_job(
    start_tls: Callable[..., Node], ca: DevCa, leave: Callable[[ssl.SSLSocket], None]
) -> None:
    """Whether TLS, TCP or neither is closed properly; the next consumer gets the job."""
    node = start_tls()
    with connected(node, ca.trust()) as first:
        first.sendall(request("POST", "/jobs/dequeue", {"wait": WAIT_S}))
        eventually(lambda: node.status()["consumers_waiting"] == 1)
        second = node.send_waiting({"wait": WAIT_S})
        leave(first)

        job_id = node.call("PUT", "/jobs/enqueue").body["id"]

        answer = second.answer()
        assert (answer.body["id"], answer.body["attempt"]) == (job_id, 1)


class Records:
    """A TLS client whose records are sent by the test."""

    def __init__(self, node: Node, context: ssl.SSLContext) -> None:
        self.socket = socket.create_connection((HOST, node.port), timeout=ANSWER_S)
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out, server_hostname=HOST)
        self._until_done(self._tls.do_handshake)

    def sealed(self, data: bytes) -> bytes:
        """The TLS records that contain this data."""
        self._tls.write(data)
        return self._out.read()

    def heard(self) -> bytes:
        """The next data from the node."""
        return bytes(self._until_done(lambda: self._tls.read(65_536)))

    def _until_done(self, do: Callable[[], Any]) -> Any:
        while True:
            try:
                return do()
            except ssl.SSLWantReadError:
                self.socket.sendall(self._out.read())
                data = self.socket.recv(65_536)
                assert data, "the node ended the connection"
                self._in.write(data)
            finally:
                self.socket.sendall(self._out.read())


def test_a_partial_tls_record_is_not_a_disconnect(start_tls: Callable[..., Node], ca: DevCa) -> None:
    """The consumer is served, and its next request is read when the rest of the record arrives."""
    node = start_tls()
    client = Records(node, ca.trust())
    with client.socket:
        client.socket.sendall(client.sealed(request("POST", "/jobs/dequeue", {"wait": WAIT_S})))
        eventually(lambda: node.status()["consumers_waiting"] == 1)
        record = client.sealed(request("GET", "/livez"))
        client.socket.sendall(record[:9])
        job_id = node.call("PUT", "/jobs/enqueue").body["id"]

        answer = client.heard()
        while b"\r\n\r\n" not in answer or not answer.endswith(b"}\n"):
            answer += client.heard()
        assert f'"id":{job_id}'.encode() in answer
        client.socket.sendall(record[9:])
        assert client.heard().startswith(b"HTTP/1.1 200 OK")


def test_a_pipelined_request_is_not_a_disconnect(start_tls: Callable[..., Node], ca: DevCa) -> None:
    """Both requests are answered: checking for a disconnect consumes no data."""
    node = start_tls()
    with connected(node, ca.trust()) as connection:
        connection.sendall(request("POST", "/jobs/dequeue", {"wait": WAIT_S}))
        eventually(lambda: node.status()["consumers_waiting"] == 1)
        connection.sendall(request("PUT", "/jobs/enqueue", {"payload": "mine"}) + request("GET", "/livez"))
        node.call("PUT", "/jobs/enqueue", {"payload": "yours"})
        assert answers(connection, 3) == [b"HTTP/1.1 200 OK", b"HTTP/1.1 201 CREATED", b"HTTP/1.1 200 OK"]
    assert node.call("GET", "/jobs/2").body["payload"] == "mine"


def test_a_job_is_released_if_its_answer_cannot_be_written(start_tls: Callable[..., Node], ca: DevCa) -> None:
    """As without TLS."""
    node = start_tls(body_bytes_max=16_000_000)
    job_id = node.call("PUT", "/jobs/enqueue", {"payload": "x" * 8_000_000}).body["id"]
    consumer = given_consumer(node, {"lease_seconds": 300}, receives_bytes=4_096, tls=ca.trust())
    eventually(lambda: node.call("GET", f"/jobs/{job_id}").body["status"] == "IN_PROGRESS")

    reset(consumer)

    again = node.ask("POST", "/jobs/dequeue", {"wait": WAIT_S})
    assert (again.status, again.body["id"], again.body["attempt"]) == (200, job_id, 1)


# -- streams -----------------------------------------------------------------------------------------------


def test_events_are_streamed_over_tls(start_tls: Callable[..., Node], ca: DevCa) -> None:
    """Including the last event of a stopping node."""
    node = start_tls()
    with following(node, tls=ca.trust()) as stream:
        given_life(node)
        assert [event for _, event, _ in stream.events(len(LIFE))] == LIFE
        node.send_signal(signal.SIGTERM)
        _, end = stream.event()
        assert (end["event"], end["code"]) == ("end", "shutting_down")
    assert node.wait() == 0


def test_a_closed_event_stream_releases_its_connection(start_tls: Callable[..., Node], ca: DevCa) -> None:
    """The node closes a connection whose TLS layer was closed."""
    node = start_tls()
    with connected(node, ca.trust()) as connection:
        connection.sendall(request("GET", "/events"))
        assert connection.recv(65_536).startswith(b"HTTP/1.1 200 OK")
        say_goodbye(connection)
        with socket.socket(fileno=os.dup(connection.fileno())) as below:
            below.settimeout(ANSWER_S)
            while below.recv(65_536):
                pass
    assert "WARNING" not in node.log


@pytest.mark.parametrize("subprotocol", [JSON, MSGPACK])
def test_a_websocket_stream_runs_over_tls(start_tls: Callable[..., Node], ca: DevCa, subprotocol: str) -> None:
    """With jobs larger than a TLS record, until the node closes it."""
    node = start_tls()
    payload = "x" * 100_000
    with StreamClient(node.port, subprotocol, tls=ca.trust()) as client:
        client.ask("subscribe", {"credit": 10})
        ids = client.ask("enqueue", [{"payload": payload} for _ in range(8)])["body"]["ids"]
        jobs = client.jobs(8)
        assert [job["id"] for job in jobs] == ids
        assert all(job["payload"] == payload for job in jobs)
        done = client.ask("conclude", {"jobs": [{k: job[k] for k in ("id", "lease_token")} for job in jobs]})
        assert {one["status"] for one in done["body"]["results"]} == {"CONCLUDED"}
        node.send_signal(signal.SIGTERM)
        assert client.closed()[0] == 1001
    assert node.wait() == 0
    assert "Traceback" not in node.log


# -- stopping ----------------------------------------------------------------------------------------------


def test_a_stopping_node_answers_pending_requests(start_tls: Callable[..., Node], ca: DevCa) -> None:
    """It closes idle connections properly, and an unfinished handshake does not delay it."""
    node = start_tls(workers=1)
    waiting = [node.send_waiting({"wait": 60}) for _ in range(3)]
    half_sent, rest = node.client.send_part("PUT", "/jobs/enqueue", {"payload": "late"})
    with (
        socket.create_connection((HOST, node.port), timeout=ANSWER_S) as speaks_late,
        connected(node, ca.trust()) as idle,
        socket.create_connection((HOST, node.port), timeout=ANSWER_S) as never_spoke,
    ):
        idle.sendall(request("GET", "/livez"))
        assert answers(idle, 1) == [b"HTTP/1.1 200 OK"]
        node.send_signal(signal.SIGTERM)
        assert {one.answer().status for one in waiting} == {204}
        assert idle.recv(1) == b""
        with suppress(OSError):  # On a slow machine, the time for this handshake may be over.
            ca.trust().wrap_socket(speaks_late, server_hostname=HOST).close()
        assert never_spoke.recv(1) == b""
        half_sent.finish(rest)
        assert half_sent.answer().body == {"id": 1}
        assert node.wait() == 0
    node.wait_gone()
    assert "requests_cut_off" not in node.log
    assert "Traceback" not in node.log
