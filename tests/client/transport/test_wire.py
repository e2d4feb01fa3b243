"""Both clients read what proxies make of a response, and know which requests were never sent."""

from __future__ import annotations

import asyncio
import errno
import gzip
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from unittest.mock import Mock

import pytest

from cqueue import Client
from cqueue.client.transport import async_http, blocking_http, wire
from cqueue.client.transport.credentials import Tls
from cqueue.client.transport.sends import Lost, Response, Send, SendOutcome
from tests.client.traced import with_features

__all__ = ["with_features"]

OK = b"HTTP/1.1 200 OK\r\n"
WHOLE = OK + b"Content-Length: 2\r\n\r\n{}"
ZIPPED = gzip.compress(b"{}")

SendAll = Callable[[list[Send], Callable[[], object]], list[SendOutcome]]


def blocking(requests: list[Send], after_each: Callable[[], object]) -> list[SendOutcome]:
    """The replies to requests that share their connections."""
    http = blocking_http.Http(Tls())
    return [(http.send(request), after_each())[0] for request in requests]


def awaited(requests: list[Send], after_each: Callable[[], object]) -> list[SendOutcome]:
    """The same in an event loop, which `after_each` blocks."""

    async def main() -> list[SendOutcome]:
        http = async_http.Http(Tls())
        return [(await http.send(request), after_each())[0] for request in requests]

    return asyncio.run(main())


both = pytest.mark.parametrize("send_all", [blocking, awaited])


@contextmanager
def serving(response: bytes, closed: threading.Semaphore | None = None) -> Iterator[Send]:
    """A server that reads the start of a request, responds, and closes the connection. Yields a request to it."""

    def serve() -> None:
        with suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    connection.recv(65_536)
                    connection.sendall(response)
                if closed is not None:
                    closed.release()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield Send(f"http://localhost:{listener.getsockname()[1]}", "PUT", "/jobs/enqueue", {}, b"{}", 30)
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


@both
@pytest.mark.parametrize(
    "response",
    [
        WHOLE,
        WHOLE * 2,
        b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + WHOLE,
        OK + b"Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n",
        OK + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n%b" % (len(ZIPPED), ZIPPED),
        b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n{}",
    ],
    ids=["length", "twice", "interim", "chunks", "gzip", "until the end"],
)
def test_each_form_of_a_response_is_read(send_all: SendAll, response: bytes) -> None:
    """The second request finds its connection closed, and takes a new one instead of having an unknown outcome."""
    closed = threading.Semaphore(0)
    with serving(response, closed) as request:
        replies = send_all([request] * 2, closed.acquire)
    assert [isinstance(reply, Response) and (reply.status, reply.body) for reply in replies] == [(200, b"{}")] * 2


@both
@pytest.mark.parametrize(
    "response",
    [
        b"",
        WHOLE[:-1],
        OK + b"Content-Type: application/json\r\n\r\n",
        OK + b'Content-Type: application/json\r\n\r\n{"id":1',
        b"SSH-2.0-OpenSSH\r\n",
        OK + b"Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n",
        OK + b"Content-Encoding: gzip\r\nContent-Length: 2\r\n\r\n{}",
    ],
)
def test_a_broken_response_leaves_the_outcome_unknown(send_all: SendAll, response: bytes) -> None:
    """The request has arrived."""
    with serving(response) as request:
        assert [type(reply) for reply in send_all([request], int)] == [Lost]


@both
def test_a_silent_node_leaves_the_outcome_unknown(send_all: SendAll, wording) -> None:
    """Also one that does not read a large request."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        request = Send(f"http://127.0.0.1:{listener.getsockname()[1]}", "PUT", "/", {}, b"{}", 0.05)
        outcomes = send_all([request, request._replace(body=bytes(20 << 20))], int)
        assert [(type(outcome), outcome.is_timeout) for outcome in outcomes] == [(Lost, True)] * 2
        assert [outcome.why for outcome in outcomes] == wording


def test_a_refusal_is_read_although_the_server_does_not_read_the_body() -> None:
    """Some proxies answer a large request at once, and stop reading. both_languages/ has the same for `Client`."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        request = Send(f"http://127.0.0.1:{listener.getsockname()[1]}", "PUT", "/", {}, bytes(20 << 20), 2)
        replies = threads.submit(awaited, [request], int)
        with listener.accept()[0] as connection:
            connection.recv(1)
            connection.sendall(b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\n\r\n")
            assert [reply.status for reply in replies.result()] == [413]


def test_a_client_closes_after_a_call_was_cancelled_while_it_connected(monkeypatch: pytest.MonkeyPatch) -> None:
    """In that case uvloop reports that the connection was made, but never that it was lost."""

    async def connect(make: Callable[[], asyncio.Protocol], *_address: object) -> None:
        make().connection_made(Mock())
        raise asyncio.CancelledError

    async def main() -> None:
        monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", connect)
        http = async_http.Http(Tls())
        with pytest.raises(asyncio.CancelledError):
            await http.send(Send("http://127.0.0.1", "GET", "/", {}, None, 30))
        await asyncio.wait_for(http.close(), 30)

    asyncio.run(main())


def test_a_header_cannot_become_two(wording) -> None:
    """A token that was read from a file may end with a line break."""
    request = Send("http://localhost", "GET", "/", {"Authorization": "Bearer secret\n"}, None, 1)
    with pytest.raises(ValueError) as raised:
        wire.encode_request(request, wire.address_of(request.node))
    assert str(raised.value) == wording


def test_a_name_and_a_password_in_the_address_are_for_a_proxy() -> None:
    """They are no part of the host."""
    request = Send("https://ann:se%40cret@[::1]", "GET", "/", {}, None, 1)
    address = wire.address_of(request.node)
    lines = wire.encode_request(request, address).split(b"\r\n")
    assert address[:3] == ("::1", 443, True)
    assert {b"Host: [::1]", b"Authorization: Basic YW5uOnNlQGNyZXQ="} <= set(lines)


@pytest.mark.parametrize("key", ["DOMAIN\\user-17", '{"order":17}'])
def test_a_key_may_have_quotes_and_backslashes(cqueue_queue, key, with_features):
    """It is the same key over HTTP and on a stream."""
    with with_features(Client)(cqueue_queue.address) as client, client.stream(credit=0) as stream:
        assert client.enqueue(key=key).id == stream.enqueue(key=key).id


@pytest.mark.parametrize("interruption", [KeyboardInterrupt, SystemExit, RuntimeError, ValueError])
def test_an_interruption_inside_the_parser_is_not_taken_for_a_bad_response(monkeypatch, interruption):
    """A signal handler may raise any exception. Celery's soft time limit raises an ordinary one."""
    monkeypatch.setattr(wire, "_Headers", Mock(side_effect=interruption))

    with pytest.raises(interruption):
        wire.Responses().feed(WHOLE)


@pytest.mark.parametrize("response", [WHOLE * 2, OK + b"Content-Encoding: gzip\r\nContent-Length: 2\r\n\r\n{}", b"SSH"])
def test_a_bad_response_is_not_taken_for_the_interruption_that_the_caller_handles(response):
    outside, inside = wire.Responses(), wire.Responses()
    outside.feed(response)

    try:
        sys.exit()
    except SystemExit:
        inside.feed(response)

    assert (inside.is_over, inside.is_reusable, inside.failure) == (True, False, outside.failure)


@pytest.mark.parametrize("step", ["getsockopt", "send", "recv"])
def test_a_timeout_error_of_the_program_is_not_taken_for_a_silent_node(cqueue_queue, monkeypatch, step):
    """A handler of SIGALRM raises it just after the step. A request that was sent again would shift all responses."""
    ids = [cqueue_queue.enqueue(number).id for number in range(3)]
    real, caller, time_up = getattr(socket.socket, step), threading.current_thread(), TimeoutError("time is up")

    def interrupted(*arguments):
        result = real(*arguments)
        if threading.current_thread() is not caller:
            return result
        monkeypatch.setattr(socket.socket, step, real)
        raise time_up

    with Client(cqueue_queue.address) as client:
        monkeypatch.setattr(socket.socket, step, interrupted)
        with pytest.raises(TimeoutError) as raised:
            client.get(ids[0])

        assert raised.value is time_up
        assert [client.get(each).id for each in reversed(ids)] == ids[::-1]


@pytest.mark.parametrize("error", [TimeoutError(errno.ETIMEDOUT, "time is up"), InterruptedError(), BlockingIOError()])
def test_any_error_of_the_program_ends_the_wait_for_a_response(monkeypatch, error):
    monkeypatch.setattr(blocking_http, "wait_for_socket", Mock(side_effect=error))

    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(OSError) as raised:
        blocking([Send(f"http://127.0.0.1:{silent.getsockname()[1]}", "PUT", "/", {}, b"{}", 30)], int)

    assert raised.value is error
