"""A pushed job reaches some address of its target, and gets its own final response."""

import socket
import threading
from contextlib import ExitStack, suppress
from urllib.parse import urlsplit

import pytest
from urllib3 import HTTPHeaderDict

from cqueue.server.node.ipc import Target
from cqueue.server.node.spool import SpooledParts
from cqueue.server.web.auth.push_hosts import PushHosts
from cqueue.server.web.push.sender import ConnectFailed, Failed, RetryLater, Sender, Succeeded, answer_of
from tests.server.web.push.receiver import HOST, SECRET, Receiver, Says

JSON = {"Content-Type": "application/json"}
NAME = "target.test"
OTHER = "127.0.0.2"


@pytest.fixture
def send(monkeypatch):
    """Returns a function that makes the `send` of a target, whose name resolves to `addresses`."""
    resolve, senders = socket.getaddrinfo, []
    monkeypatch.setattr(Sender, "_signature", lambda *_: {})

    def make(port, addresses=(HOST,), allowed="127.0.0.0/8", timeout_ms=60_000):
        def resolve_name(host, *arguments, **options):
            hosts = addresses if host == NAME else [host]
            return [found for each in hosts for found in resolve(each, *arguments, **options)]

        monkeypatch.setattr(socket, "getaddrinfo", resolve_name)
        sender = Sender(Target("mail", f"http://{NAME}:{port}/", SECRET, timeout_ms, 1), PushHosts((NAME, allowed)))
        senders.append(sender)
        return lambda: sender.send(None, SpooledParts([b"{}"]))

    yield make
    for sender in senders:
        for connection in sender._idle:
            connection.close()


@pytest.fixture
def bind():
    """Returns a function that binds a socket, which refuses connections until it listens."""
    with ExitStack() as stack:

        def make(address, port=0):
            bound = stack.enter_context(socket.socket())
            bound.bind((address, port))
            return bound

        yield make


def port_of(receiver):
    return urlsplit(receiver.url).port


def test_interim_responses_are_skipped_and_the_connection_is_reused(send):
    answers = iter((Says(200, b"1", JSON, interim=(102, 100, 103, 102)), Says(200, b"2", JSON)))
    with Receiver(lambda _: next(answers)) as receiver:
        post = send(port_of(receiver))
        assert [post(), post()] == [Succeeded(b"1"), Succeeded(b"2")]
    assert len({delivery.port for delivery in receiver.deliveries}) == 1


@pytest.mark.parametrize(
    "broken",
    [Says(200, b"no chunk\r\n", {"Transfer-Encoding": "chunked"}), Says(500, b"x" * 70_000)],
    ids=["unreadable", "too long"],
)
def test_a_connection_is_not_reused_after_an_incomplete_response(send, broken):
    answers = iter((broken, Says(200, b"2", JSON)))
    with Receiver(lambda _: next(answers)) as receiver:
        post = send(port_of(receiver))
        assert isinstance(post(), Failed)
        assert post() == Succeeded(b"2")
    assert len({delivery.port for delivery in receiver.deliveries}) == 2


def test_a_response_that_is_cut_off_fails_the_attempt(send, wording):
    cut = Says(200, b"123", {**JSON, "Content-Length": "6", "Connection": "close"})
    with Receiver(lambda _: cut) as receiver:
        assert send(port_of(receiver))().error == wording


def test_a_job_is_not_repeated_at_once_after_an_interim_response(send, bind, wording):
    listener = bind(HOST)
    listener.listen()

    def serve():
        with listener, listener.accept()[0] as connection, connection.makefile("rb") as requests:
            for status in (b"204 No Content", b"102 Processing"):
                while requests.readline().strip():
                    pass
                requests.read(2)
                connection.sendall(b"HTTP/1.1 %b\r\n\r\n" % status)

    post = send(listener.getsockname()[1])
    server = threading.Thread(target=serve)
    server.start()
    first, second = post(), post()
    server.join()
    assert (first, type(second)) == (Succeeded(None), Failed)
    assert second.error == wording


@pytest.mark.parametrize(("header", "pause_s"), [("2", 2), ("2.0", 2), ("2.5 ", 2.5), ("0.1", 1), ("9" * 400, 3_600)])
def test_retry_after_may_have_a_fraction(header, pause_s):
    answer = answer_of(429, HTTPHeaderDict({"Retry-After": header}), b"")
    assert (type(answer), answer.pause_s) == (RetryLater, pause_s)


@pytest.mark.parametrize("header", ["", "nan", "inf", "-1", "1e3", "soon"])
def test_an_invalid_retry_after_fails_the_attempt(header):
    assert isinstance(answer_of(429, HTTPHeaderDict({"Retry-After": header}), b""), Failed)


def test_the_next_address_is_tried_if_one_refuses(send, bind):
    with Receiver() as receiver:
        bind(OTHER, port_of(receiver))
        assert send(port_of(receiver), (OTHER, HOST))() == Succeeded(None)


@pytest.mark.slow
def test_a_silent_address_leaves_time_for_the_next_and_is_then_avoided(send, bind):
    """A listener whose backlog is full ignores further connections."""
    with Receiver(lambda _: Says(headers={"Connection": "close"})) as receiver:
        silent = bind(OTHER, port_of(receiver))
        silent.listen(0)
        bind(HOST).connect(silent.getsockname())
        post = send(port_of(receiver), (OTHER, HOST), timeout_ms=3_000)
        assert post() == Succeeded(None)
        silent.accept()[0].close()
        assert post() == Succeeded(None)
        assert not has_connection(silent)


def test_a_failure_to_connect_names_each_address(send, bind, wording):
    port = bind(HOST).getsockname()[1]
    bind(OTHER, port)
    answer = send(port, (OTHER, HOST))()
    assert isinstance(answer, ConnectFailed)
    assert answer.error == wording


def test_a_job_that_was_sent_goes_to_no_other_address(send, bind):
    with Receiver(lambda _: None) as receiver:
        other = bind(OTHER, port_of(receiver))
        other.listen()
        answer = send(port_of(receiver), (HOST, OTHER))()
    assert (type(answer), HOST in answer.error, has_connection(other)) == (Failed, True, False)


def test_an_address_that_is_not_allowed_is_never_tried(send, bind):
    port = bind(HOST).getsockname()[1]
    forbidden = bind(OTHER, port)
    forbidden.listen()
    assert isinstance(send(port, (HOST, OTHER), allowed=HOST)(), ConnectFailed)
    assert not has_connection(forbidden)


def has_connection(listener):
    listener.setblocking(False)
    with suppress(BlockingIOError), listener.accept()[0]:
        return True
    return False
