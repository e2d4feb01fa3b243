"""Slow requests: they have a time limit, and then get 408 and a closed connection."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from typing import Any

import gevent
import pytest

from cqueue.server.web.serving import request_reader
from cqueue.server.web.serving.request_reader import BODY_BYTES_PER_S_MIN, RequestReader, TooSlow
from tests.server.web.web import ANSWER_S, Web, serving

JSON = "Content-Type: application/json\r\n"
MOMENT_S = 0.05


@pytest.fixture(scope="module")
def hasty(subprocesses: None) -> Iterator[Web]:
    """A web with a read timeout of one second."""
    with serving({"read_timeout_s": 1}) as web:
        yield web


def said_to(web: Web, data: str) -> bytes:
    """Send `data` and nothing more; returns all bytes that the web sends until it closes the connection."""
    with socket.create_connection(("127.0.0.1", web.port), timeout=ANSWER_S) as connection:
        connection.sendall(data.encode())
        with connection.makefile("rb") as answer:
            return answer.read()


def assert_too_slow(answer: bytes) -> dict[str, Any]:
    """Check that the response is a problem with 408 and closes the connection; returns the problem."""
    head, _, body = answer.partition(b"\r\n\r\n")
    lines = head.lower().split(b"\r\n")
    assert lines[0] == b"http/1.1 408 request timeout"
    assert {b"connection: close", b"content-type: application/problem+json"} <= {*lines}
    assert any(line.startswith(b"date: ") for line in lines)
    problem: dict[str, Any] = json.loads(body)
    assert (problem["status"], problem["code"]) == (408, "too_slow")
    return problem


@pytest.mark.parametrize(
    "begun", ["P", "PUT /jobs/enqueue HTTP/1.1\r\n", "PUT /jobs/enqueue HTTP/1.1\r\nHost: x\r\nX:"]
)
def test_an_incomplete_head_is_answered_408(hasty: Web, begun: str, wording) -> None:
    """Wherever it ends."""
    assert assert_too_slow(said_to(hasty, begun))["detail"] == wording


@pytest.mark.parametrize("length", ["Content-Length: 100", "Transfer-Encoding: chunked"])
@pytest.mark.parametrize("body", ["", "1"])
def test_an_incomplete_body_is_answered_408(hasty: Web, length: str, body: str, wording) -> None:
    """Nothing is changed."""
    for call in ("PUT /jobs/enqueue", "POST /jobs/cancel"):
        answer = said_to(hasty, f"{call} HTTP/1.1\r\nHost: x\r\n{JSON}{length}\r\n\r\n{body}")
        problem = assert_too_slow(answer)
        assert problem["detail"] == wording
        assert problem["instance"] == call.split()[1]
    assert sum(hasty.send("GET", "/jobs/stats").json["jobs"].values()) == 0


def test_a_connection_without_a_request_is_closed_without_a_response(hasty: Web) -> None:
    """Browsers open some connections in advance."""
    assert said_to(hasty, "") == b""


def test_later_requests_on_a_connection_have_the_same_time_limit(hasty: Web) -> None:
    """The first one is answered as usual."""
    first, _, second = said_to(hasty, "GET /livez HTTP/1.1\r\nHost: x\r\n\r\nGET /li").partition(b'"alive"}\n')
    assert first.startswith(b"HTTP/1.1 200 OK")
    assert_too_slow(second)


def test_an_unread_body_is_not_waited_for(hasty: Web) -> None:
    """The request was answered before its body arrived, so the start of the next request is unknown."""
    answer = said_to(hasty, "POST /nowhere HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n1")
    assert answer.startswith(b"HTTP/1.1 404 NOT FOUND")
    assert answer.count(b"HTTP/1.1") == 1
    assert "Traceback" not in hasty.log


# -- the reader alone ------------------------------------------------------------------------------


class Request:
    """The part of gunicorn's request that a reader uses."""

    closes = False

    def force_close(self) -> None:
        """Close the connection after the response."""
        self.closes = True


@pytest.fixture
def pair() -> Iterator[tuple[Any, Any]]:
    """Two ends of a connection."""
    mine, other = gevent.socket.socketpair()
    with mine, other:
        yield mine, other


def given_reader(connection: Any, read_timeout_s: float = MOMENT_S, idle_s: float = 60.0) -> RequestReader:
    """A reader of this connection."""
    return RequestReader(connection, read_timeout_s, idle_s)


def test_a_body_gets_more_time_as_it_arrives(pair: tuple[Any, Any]) -> None:
    """One second for each 1,000 bytes, so the rest may arrive after the read timeout."""
    reader = given_reader(pair[0])
    reader.await_body(Request())
    pair[1].sendall(b"x" * (60 * BODY_BYTES_PER_S_MIN))
    gevent.spawn_later(5 * MOMENT_S, pair[1].sendall, b"y")
    while not (data := reader.read()).endswith(b"y"):
        assert data
    with pytest.raises(TooSlow):
        given_body_of_few_bytes(pair)


def given_body_of_few_bytes(pair: tuple[Any, Any]) -> None:
    """Read a body that ends after ten bytes, without the end of the connection."""
    reader = given_reader(pair[0])
    request = Request()
    reader.await_body(request)
    pair[1].sendall(b"0123456789")
    try:
        while reader.read():
            pass
    finally:
        assert request.closes


def test_an_open_connection_may_be_idle_for_longer_than_a_head_may_take(pair: tuple[Any, Any]) -> None:
    """The read timeout begins with the first byte of a request."""
    reader = given_reader(pair[0])
    pair[1].sendall(b"GET ")
    assert reader.read() == b"GET "
    reader.await_head()
    gevent.spawn_later(3 * MOMENT_S, pair[1].sendall, b"GET ")
    assert reader.read() == b"GET "
    assert reader.has_begun
    with pytest.raises(TooSlow):
        reader.read()


@pytest.mark.parametrize("in_loop", [False, True])
def test_a_connection_is_idle_for_a_limited_time(pair: tuple[Any, Any], *, in_loop: bool) -> None:
    """Wherever its last request was answered."""
    reader = given_reader(pair[0], ANSWER_S, MOMENT_S)
    pair[1].sendall(b"GET ")

    def begin(_data: bytes) -> bool:
        gevent.get_hub().loop.run_callback(reader.go_on)
        return in_loop

    if not in_loop:
        assert reader.await_request(begin) == b"GET "
    with pytest.raises(TooSlow):
        reader.await_request(begin)
    assert not reader.has_begun


def test_a_batch_that_has_arrived_is_read_at_once(pair: tuple[Any, Any]) -> None:
    """The event loop answers only requests that it has read whole."""
    batch = b"x" * 100_000
    pair[1].sendall(batch)
    assert given_reader(pair[0]).await_request(lambda _data: False) == batch


def test_a_body_that_follows_its_head_is_awaited_in_the_event_loop(pair: tuple[Any, Any]) -> None:
    """Many clients send it separately."""
    seen: list[bytes] = []

    def begin(data: bytes) -> bool | None:
        seen.append(data)
        if data != b"head":
            return False
        pair[1].sendall(b"body")
        return None

    pair[1].sendall(b"head")
    assert given_reader(pair[0], ANSWER_S).await_request(begin) == b"headbody"
    assert seen == [b"head", b"headbody"]


@pytest.mark.parametrize("ends", [False, True])
def test_what_has_arrived_is_read_if_the_rest_is_late(
    pair: tuple[Any, Any], monkeypatch: pytest.MonkeyPatch, *, ends: bool
) -> None:
    """Or never comes."""
    monkeypatch.setattr(request_reader, "REST_S_MAX", ANSWER_S if ends else MOMENT_S)
    pair[1].sendall(b"head")
    if ends:
        gevent.spawn_later(MOMENT_S, pair[1].shutdown, socket.SHUT_WR)
    reader = given_reader(pair[0], ANSWER_S)
    assert reader.await_request(lambda _data: None) == b"head"
    if not ends:
        gevent.spawn_later(3 * MOMENT_S, pair[1].sendall, b"body")
        assert reader.read() == b"body"


def test_the_rest_has_a_limited_time_however_it_arrives(pair: tuple[Any, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """Each piece does not begin it anew."""
    monkeypatch.setattr(request_reader, "REST_S_MAX", 4 * MOMENT_S)

    def send_slowly() -> None:
        for _ in range(100):
            pair[1].sendall(b"x")
            gevent.sleep(MOMENT_S)

    sender = gevent.spawn(send_slowly)
    reader = given_reader(pair[0], ANSWER_S)
    reader.missing_bytes = 100
    assert 0 < len(reader.await_request(lambda _data: None)) < 50
    sender.kill()


def test_a_stopping_worker_reads_only_a_request_that_has_begun_to_arrive(pair: tuple[Any, Any]) -> None:
    """It reads that one completely, even if the body arrives late."""
    here, there = pair
    reader = given_reader(here, ANSWER_S)
    there.sendall(b"head")
    reader.end_when_idle()
    assert reader.read() == b"head"
    gevent.spawn_later(MOMENT_S, there.sendall, b"body")
    assert reader.read() == b"body"
    reader.await_head()
    assert reader.read() == b""


def test_a_stopping_worker_does_not_wait_for_another_request(pair: tuple[Any, Any]) -> None:
    """A reader that is waiting ends at once, before the read timeout."""
    made: list[RequestReader] = []

    def wait() -> bytes:
        made.append(given_reader(pair[0], ANSWER_S))
        return made[0].read()

    waiting = gevent.spawn(wait)
    gevent.sleep(MOMENT_S)
    made[0].end_when_idle()
    assert waiting.get(timeout=ANSWER_S) == b""
