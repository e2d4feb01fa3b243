"""HTTP/1.1 as specified, byte by byte: requests and how they are remembered, responses and their headers."""

from __future__ import annotations

import itertools
import json
import re
import socket
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any, BinaryIO

import gevent.socket
import pytest
from flask import Response
from gunicorn.config import Config
from gunicorn.http import message, wsgi
from gunicorn.http.errors import ParseException
from gunicorn.http.unreader import IterUnreader

from cqueue.server.node.config import Settings
from cqueue.server.web.auth import api_tokens
from cqueue.server.web.http.response import Answer, write
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.serving import exchange
from cqueue.server.web.serving.app import create_app
from cqueue.server.web.serving.exchange import KnownHeads
from cqueue.server.web.serving.request_reader import Request, peer_environ
from tests.server.web.web import ANSWER_S, Web
from tools.generators.openapi import given_app

ENQUEUE = "PUT /jobs/enqueue HTTP/1.1\r\nHost: x\r\n"


@contextmanager
def connected(web: Web) -> Iterator[tuple[socket.socket, BinaryIO]]:
    """A connection, and a file to read from it."""
    with (
        socket.create_connection(("127.0.0.1", web.port), timeout=ANSWER_S) as connection,
        connection.makefile("rb") as answers,
    ):
        yield connection, answers


def all_of(web: Web, request: str) -> bytes:
    """The response to `request`, until the node closes the connection."""
    with connected(web) as (connection, answers):
        connection.sendall(request.encode())
        return answers.read()


def head_of(answers: BinaryIO) -> list[bytes]:
    """The lines of the next head."""
    return [line.rstrip() for line in iter(answers.readline, b"\r\n")]


@pytest.mark.parametrize(
    ("version", "host", "status"),
    [
        ("1.1", "", 400),
        ("1.1", "Host: a b\r\n", 400),
        ("1.1", "Host: http://a\r\n", 400),
        ("1.1", "Host: a:b\r\n", 400),
        ("1.0", "Host: a/b\r\n", 400),
        ("1.0", "", 200),
        ("1.1", "Host:\r\n", 200),
        ("1.1", "Host: my_node.example:3000\r\n", 200),
        ("1.1", "Host: [::1]:3000\r\n", 200),
    ],
)
def test_a_request_needs_a_valid_host(web: Web, version: str, host: str, status: int) -> None:
    """Otherwise 400 (RFC 9112, 3.2), also when its head is repeated. In HTTP/1.0 the header may be missing."""
    for _ in range(2):
        answer = all_of(web, f"GET /livez HTTP/{version}\r\n{host}Connection: close\r\n\r\n")
        assert answer.startswith(b"HTTP/%b %d " % (b"1.1" if status == 400 else version.encode(), status))


@pytest.mark.parametrize("version", ["1.2", "1.9"])
def test_a_higher_minor_version_is_answered_as_http_1_1(web: Web, version: str) -> None:
    """RFC 9110, 2.5 and 6.2."""
    answer = all_of(web, f"GET /livez HTTP/{version}\r\nHost: x\r\nConnection: close\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 200 ")
    assert all_of(web, f"GET /livez HTTP/{version}\r\n\r\n").startswith(b"HTTP/1.1 400 ")


@pytest.mark.parametrize(
    ("codings", "status"),
    [
        ("chunked", 201),
        ("gzip, chunked", 501),
        ("gzip\r\nTransfer-Encoding: chunked", 501),
        ("deflate,Chunked", 501),
        ("x, chunked", 501),
        ("gzip", 400),
    ],
)
def test_a_transfer_coding_that_is_not_decoded_is_refused(web: Web, codings: str, status: int) -> None:
    """Only `chunked` is (RFC 9112, 6.1). The connection is closed."""
    head = f"{ENQUEUE}Connection: close\r\nTransfer-Encoding: {codings}\r\n\r\n"
    answer = all_of(web, f"{head}2\r\n{{}}\r\n0\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 %d " % status)
    assert (b'"code":"unsupported_transfer_coding"' in answer) == (status == 501)


@pytest.mark.parametrize("connection", ["close", "Foo, Close", "close , foo", "foo\r\nConnection: close"])
def test_close_may_be_one_of_several_connection_options(web: Web, connection: str) -> None:
    """`Connection` is a list (RFC 9110, 7.6.1)."""
    answer = all_of(web, f"GET /livez HTTP/1.1\r\nHost: x\r\nConnection: {connection}\r\n\r\n")
    assert b"\r\nConnection: close\r\n" in answer


@pytest.mark.parametrize("request_line", ["HEAD /livez", "HEAD /jobs/1", "HEAD /nowhere", "HEAD /jobs/stats?x=1"])
def test_the_response_to_head_has_no_body(web: Web, request_line: str) -> None:
    """Also for errors, and for a request without Host."""
    for host in ("Host: x\r\n", ""):
        answer = all_of(web, f"{request_line} HTTP/1.1\r\n{host}Connection: close\r\n\r\n")
        assert answer.endswith(b"\r\n\r\n")


@pytest.mark.parametrize("connection", ["keep-alive", "close"])
@pytest.mark.parametrize("chunked", [False, True])
def test_a_client_that_sends_before_it_reads_gets_the_refusal(web: Web, connection: str, *, chunked: bool) -> None:
    """413 and not a connection reset, however large the body is."""
    body = b"x" * 20 * 1024 * 1024
    length = "Transfer-Encoding: chunked" if chunked else f"Content-Length: {len(body)}"
    with connected(web) as (client, answers):
        client.sendall(f"{ENQUEUE}Connection: {connection}\r\n{length}\r\n\r\n".encode())
        client.sendall(b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body) if chunked else body)
        head, _, problem = answers.read().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 413 ")
    assert b"\r\nConnection: close" in head
    assert json.loads(problem)["code"] == "body_too_large"


def test_invalid_http_is_refused_however_much_follows(web: Web) -> None:
    """The response is not lost in a connection reset."""
    with connected(web) as (client, answers):
        client.sendall(b"GET / HTTP/9.9\r\n\r\n")
        client.sendall(b"x" * 5_000_000)
        assert answers.readline() == b"HTTP/1.1 400 BAD REQUEST\r\n"


def test_expect_100_continue_is_answered_before_the_body(web: Web) -> None:
    """RFC 9110, 10.1.1; the connection stays open."""
    with connected(web) as (client, answers):
        for _ in range(2):
            client.sendall(f"{ENQUEUE}Expect: 100-continue\r\nContent-Length: 2\r\n\r\n".encode())
            assert head_of(answers) == [b"HTTP/1.1 100 Continue"]
            client.sendall(b"{}")
            head = head_of(answers)
            assert head[0] == b"HTTP/1.1 201 CREATED"
            assert b"Connection: keep-alive" in head
            answers.readline()


@pytest.mark.parametrize(
    ("request_line", "lines", "status"),
    [
        ("PUT /jobs/enqueue", "Content-Length: 99999999", 413),
        ("PUT /jobs/enqueue", "Content-Length: 2\r\nContent-Type: text/plain", 415),
        ("PUT /jobs/enqueue?x=1", "Content-Length: 2", 422),
        ("PUT /jobs/enqueue", "Content-Length: 2\r\nOrigin: https://other.example", 403),
        ("POST /nowhere", "Transfer-Encoding: chunked", 404),
    ],
)
def test_a_refused_request_gets_no_100_continue(web: Web, request_line: str, lines: str, status: int) -> None:
    """It is answered at once. The connection is closed, because the body may still arrive."""
    answer = all_of(web, f"{request_line} HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n{lines}\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 %d " % status)
    assert b"\r\nConnection: close\r\n" in answer


@pytest.mark.parametrize("page", ["ui", "docs"])
def test_a_page_with_a_trailing_slash_redirects_to_the_page(web: Web, page: str) -> None:
    """To a relative address, which is also correct behind a proxy."""
    answer = web.send("GET", f"/{page}/")
    assert (answer.status, answer.headers["Location"]) == (308, f"../{page}")


# -- parsing of requests and writing of responses --------------------------------------------------


LINES = [
    b"Host: a\r\nContent-Length: 2\r\n",
    b"Host: a\r\nContent-Type: application/json\r\nContent-Length: 2\r\nConnection: close\r\n",
    b"Host: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n",
    b"Host: a\r\nTransfer-Encoding: chunked\r\n",
    b"Host: a\r\nX-Forwarded-Proto: https\r\n",
    b"Host: a\r\nHost: b\r\n",
    b"Host: a\r\nX_Y: 1\r\n",
    b"Host: a\r\nContent-Length: 2\r\nContent-Length: 3\r\n",
    b"Host: a\r\nX: \x01\r\n",
    b"Host: a\r\n folded: 1\r\n",
    b"Host: a\r\n" + b"".join(b"X-%d: 1\r\n" % number for number in range(101)),
    b"Host: a\r\nX: " + b"x" * exchange.KEPT_BYTES_MAX + b"\r\n",
]
SIGNED = b"Host: a\r\nAuthorization: AWS4-HMAC-SHA256 Credential=%b, Signature=%b\r\nX-Amz-Date: %b\r\n"
LINES += [
    SIGNED % (key, signature, date) + more
    for key, signature, date in ((b"a", b"0", b"1"), (b"b", b"1", b"2"))
    for more in (
        b"Content-Length: 2\r\n",
        b"amz-sdk-invocation-id: x\r\ncontent-length: 1\r\n",
        b"amz-sdk-request: attempt=%b \r\n" % date,
        b"Connection: close\r\nContent-Length: 2\r\n",
        b"Content-Length: +2\r\n",
        b"Content-Length: 2\r\nContent-Length: 2\r\n",
        b"Content-Length: 2\r\nTransfer-Encoding: chunked\r\n",
        b"X-Amz-Date: 3\r\n",
        b"X-Amz-Date: \r\n",
        b"X: Authorization: 1\r\n",
        b"X_Amz-Date: 3\r\n",
        b"Authorization : 3\r\n",
        b"amz-sdk-request: \xe9\r\n",
        b"amz-sdk-request: 1\r\n 2\r\n",
    )
]
LINES += [
    b"Host: a\r\nDequeue-Key: b7.%d.0\r\nContent-Length: 2\r\n" % number + more
    for number in range(2)
    for more in (b"", b"dequeue-key: 1\r\n", b"Authorization: Bearer %d\r\n" % number)
]
FIRSTS = [
    b"PUT /jobs/enqueue HTTP/1.1",
    b"PUT /jobs/enqueue HTTP/1.0",
    b"POST /jobs/17/conclude HTTP/1.1",
    b"GET //jobs?x=%41&y=a?b HTTP/1.1",
    b"GET /jobs?x#y HTTP/1.1",
    b"GET /queues/a%20b HTTP/1.1",
    b"GET http://a/jobs HTTP/1.1",
    b"get /jobs HTTP/1.1",
    b"CONNECT /jobs HTTP/1.1",
    b"GET /jobs",
]
DATE = re.compile(rb"Date: [^\r]*\r\n")
OF_GUNICORN = re.compile(r"wsgi\.|SERVER_SOFTWARE|RAW_URI|REMOTE_PORT")
"""What only gunicorn's environment has."""
PEER = ("127.0.0.1", 1)
SERVER = ("127.0.0.1", 3000)
CONNECTION = SimpleNamespace(send=lambda _data: None, _sock=None)


@cache
def config() -> Config:
    """The settings of gunicorn, as the server has them."""
    cfg = Config()
    cfg.set("http_parser", "python")
    return cfg


@pytest.fixture
def heads() -> KnownHeads:
    """An empty memory."""
    app: Any = given_app()
    return KnownHeads(app.wsgi_app, 1024)


def read(heads: KnownHeads, data: bytes) -> tuple[bool, dict[str, Any], tuple[Any, ...], Callable[[], bool]]:
    """Whether the head is known, the environment, the variables of the path, and whether the connection ends."""
    peer = peer_environ(CONNECTION, PEER)
    known = heads.find(data, peer)
    if isinstance(known, tuple):
        environ, _, values, closes = known
        return True, environ, values, lambda: closes
    request = Request(config(), IterUnreader([data]), PEER)
    environ = request.environ(peer, SERVER)
    route, values = heads.front.find(environ)
    heads.remember(request, environ, route, values)
    return False, environ, values, request.should_close


def text_of(environ: dict[str, Any]) -> dict[str, str]:
    """What the head determines of an environment."""
    return {name: text for name, text in environ.items() if isinstance(text, str) and not OF_GUNICORN.match(name)}


def body_of(environ: dict[str, Any]) -> bytes:
    """The body of a request."""
    body: bytes = environ["cqueue.body"] if "cqueue.body" in environ else environ["wsgi.input"].read()
    return body


def parsed(heads: KnownHeads | None, data: bytes) -> Any:
    """The request as text, or the error if it is refused. heads: None: gunicorn's own parser reads it."""
    try:
        if heads is not None:
            _, environ, _, closes = read(heads, data)
        else:
            request = message.Request(config(), IterUnreader([data]), PEER)
            environ, closes = wsgi.create(request, CONNECTION, PEER, SERVER, config())[1], request.should_close
        return text_of(environ), body_of(environ), closes()
    except ParseException as error:
        return type(error), str(error)


@pytest.mark.slow
def test_a_known_head_gives_the_same_request_as_a_new_one(heads: KnownHeads) -> None:
    """And the same as gunicorn's parser; an invalid head is refused each time."""
    for (first, lines), _ in itertools.product(itertools.product(FIRSTS, LINES), range(3)):
        chunked = b"chunked" in lines
        data = (
            first
            + b"\r\n"
            + lines
            + b"\r\n"
            + (b"2\r\n{}\r\n0\r\n\r\n" if chunked else b"{}" if b"2" in lines else b"")
        )
        assert parsed(heads, data) == parsed(None, data), (first, lines)


@pytest.mark.parametrize(
    ("requests", "known"),
    [
        ([("PUT /jobs/enqueue", "", "{}")] * 2, [False, True]),
        ([("PUT /jobs/enqueue", "", "[]"), ("PUT /jobs/enqueue", "", "[{}]")], [False, True]),
        ([("PUT /jobs/enqueue", f"Idempotency-Key: {key}\r\n", "{}") for key in "abc"], [False, True, True]),
        ([(f"POST /jobs/{job}/conclude", "", "{}") for job in (1, 17, 10**17)], [False, True, True]),
        ([("POST /jobs/1/conclude", "", ""), ("POST /jobs//conclude", "", "")], [False, False]),
        ([("POST /jobs/1/conclude", "", ""), ("POST /jobs/1/extend", "", "")], [False, False]),
        ([("GET /jobs/1", "", ""), ("GET /jobs/2", "X: 1\r\n", "")], [False, False]),
    ],
)
def test_heads_are_known_apart_from_what_differs_each_time(heads: KnownHeads, requests: Any, known: list[bool]) -> None:
    """The id of a job, the length of the body, and headers such as `Idempotency-Key`; each request has its own."""
    found = []
    for line, header, body in requests:
        data = f"{line} HTTP/1.1\r\nHost: a\r\n{header}Content-Length: {len(body)}\r\n\r\n{body}".encode()
        is_known, environ, values, _ = read(heads, data)
        found.append(is_known)
        assert (environ["PATH_INFO"], body_of(environ)) == (line.partition(" ")[2], body.encode())
        assert values == tuple(int(part) for part in line.split("/") if part.isdecimal())
        assert header.strip() in {"", f"Idempotency-Key: {environ.get('HTTP_IDEMPOTENCY_KEY')}", "X: 1"}
    assert found == known


def test_no_request_gets_the_key_of_an_earlier_request(heads: KnownHeads) -> None:
    lines = ["", "Idempotency-Key: k#\r\n", 'idempotency-key: "a #"\r\n', "IDEMPOTENCY-KEY: c#\r\n"]
    lines += ["X-Idempotency-Key: x#\r\n", "Idempotency-Awaited: #\r\n", "Idempotency-Awaited: x#\r\n"]
    for chosen, number in itertools.product(itertools.product(lines, repeat=2), "123"):
        data = f"POST /jobs/enqueue HTTP/1.1\r\nHost: a\r\n{''.join(chosen)}\r\n".replace("#", number).encode()
        assert parsed(heads, data) == parsed(None, data)


def test_the_body_of_a_known_head_may_follow_later(heads: KnownHeads) -> None:
    """If its size is allowed, and the client does not wait for an invitation."""
    head = b"PUT /jobs/enqueue HTTP/1.1\r\nHost: a\r\n%bContent-Length: %d\r\n\r\n"
    short, long, invited = head % (b"", 2), head % (b"", 99_999), head % (b"Expect: 100-continue\r\n", 2)
    for each in (short, long, invited):
        read(heads, each)
    assert [heads.find(data, {}) for data in (short, short + b"{")] == [2, 1]
    for other in (short[:40], short + b"{}G", b"", long, invited):
        assert heads.find(other, {}) == 0


def test_the_event_loop_collects_a_large_body_only_for_a_valid_token(tmp_path: Path) -> None:
    """Otherwise callers without a token could fill the node's memory."""
    secret, token = api_tokens.new("shop", ["producer"], ["*"], None)
    api_tokens.append(tmp_path / "tokens.toml", token)
    with closing(ReplicaLink("/nowhere", request_timeout_s=1)) as link:
        app: Any = create_app(link, Settings(tokens=str(tmp_path / "tokens.toml")))
    heads, small, large = KnownHeads(app.wsgi_app, 1 << 20), exchange.UNKNOWN_REST_BYTES_MAX, 1_000_000
    awaited = []
    for header, length in [(f"Bearer {secret}", large), ("Bearer wrong", large), ("", large), ("", small)]:
        line = f"Authorization: {header}\r\n" if header else ""
        head = f"{ENQUEUE}{line}Content-Length: {length}\r\n\r\n".encode()
        read(heads, head)
        awaited.append(heads.find(head, {}))
    assert awaited == [large, 0, 0, small]


def test_the_head_of_a_signed_request_is_not_parsed_again(heads: KnownHeads) -> None:
    """Each request of a client has its own signature, time and length, and no value of the one before."""
    found = []
    for number in range(3):
        lines = SIGNED % (b"c%d" % number, b"0", b"%d" % number) + b"X: signed\r\nContent-Length: %d\r\n" % number
        is_known, environ, _, _ = read(heads, b"POST / HTTP/1.1\r\n" + lines + b"\r\n" + b"x" * number)
        found.append((is_known, environ["HTTP_X_AMZ_DATE"], body_of(environ)))
        assert f"Credential=c{number}," in environ["HTTP_AUTHORIZATION"]
    assert found == [(False, "0", b""), (True, "1", b"x"), (True, "2", b"xx")]


def test_a_known_head_does_not_lift_the_limit_on_the_length_of_a_header(heads: KnownHeads) -> None:
    """Otherwise a long token would work only after another caller had sent a short one."""
    head = b"GET /whoami HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer %b\r\n\r\n"
    read(heads, head % b"short")
    assert [read(heads, head % (b"x" * 8_000))[0], heads.find(head % (b"x" * 9_000), {})] == [True, False]


def test_the_number_of_known_heads_is_limited(heads: KnownHeads) -> None:
    """Each request here has a header of its own."""
    for number in range(exchange.KEPT_MAX + 2):
        read(heads, b"PUT /jobs/enqueue HTTP/1.1\r\nHost: a\r\nX-%d: 1\r\n\r\n" % number)
        assert max(len(heads._heads), len(heads._forms)) <= exchange.KEPT_MAX


def served(answer: Answer, version: str = "HTTP/1.1") -> list[bytes]:
    """The response as a list of its writes, without its date."""
    ours, theirs = gevent.socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs:
        write(ours, answer, closes=False, version=version)
        ours.shutdown(socket.SHUT_WR)
        return [DATE.sub(b"", data) for data in iter(lambda: theirs.recv(65536), b"")]


@pytest.mark.parametrize(
    ("answer", "tail"),
    [
        (Answer(200, b'{"id":1}', 7), b'\r\n\r\n{"id":1}\n'),
        (Answer(204, b"", 7, [("Preference-Applied", "wait=1")]), b"\r\n\r\n"),
    ],
)
def test_a_response_is_sent_in_one_write(answer: Answer, tail: bytes) -> None:
    """Head and body together."""
    (written,) = served(answer)
    assert written.endswith(tail)
    assert b"\r\nX-Cqueue-Index: 7\r\n" in written


def stream(**headers: str) -> Answer:
    """A response that is sent while it is made."""

    def parts() -> Iterator[bytes]:
        yield from (b"", b"one", b"two")

    return Answer.of(Response(parts(), headers=headers), {"REQUEST_METHOD": "GET"})


def test_a_stream_sends_each_part_at_once() -> None:
    """As a chunk, if its length is unknown; or until the end of the connection in HTTP/1.0."""
    first, *rest = served(stream())
    assert first.endswith(b"Transfer-Encoding: chunked\r\n\r\n")
    assert rest == [b"3\r\none\r\n", b"3\r\ntwo\r\n", b"0\r\n\r\n"]
    assert served(stream(**{"Content-Length": "6"}))[1:] == [b"one", b"two"]
    first, *rest = served(stream(), "HTTP/1.0")
    assert b"\r\nConnection: close\r\n" in first
    assert rest == [b"one", b"two"]


def test_a_partial_write_is_continued() -> None:
    """The response arrives completely, and no byte is repeated."""
    body = b"x" * 4_000_000
    ours, theirs = gevent.socket.socketpair()
    with ours, theirs:
        ours.settimeout(30)

        def send() -> None:
            write(ours, Answer(200, body), closes=True)
            ours.shutdown(socket.SHUT_WR)

        writer = gevent.spawn(send)
        taken = b"".join(iter(lambda: theirs.recv(65536), b""))
        writer.join()
    assert taken.partition(b"\r\n\r\n")[2] == body + b"\n"


# -- response headers that restrict browsers and caches, and details that no response reveals ------


CALLS: list[tuple[str, str, Any, int]] = [
    ("PUT", "/jobs/enqueue", {}, 201),
    ("POST", "/jobs/dequeue", {}, 200),
    ("POST", "/jobs/1/conclude", {}, 200),
    ("POST", "/jobs/dequeue", {}, 204),
    ("POST", "/jobs/dequeue", {"x": 1}, 422),
    ("POST", "/jobs/9/cancel", None, 404),
    ("GET", "/jobs/1", None, 200),
    ("HEAD", "/jobs/1", None, 200),
    ("GET", "/jobs/9", None, 404),
    ("GET", "/nowhere", None, 404),
    ("GET", "/jobs/enqueue", None, 405),
    ("GET", "/livez", None, 200),
    ("OPTIONS", "/jobs/1", None, 200),
]


def test_every_response_forbids_browsers_to_guess_its_type(web: Web) -> None:
    """`nosniff`, for successes and errors."""
    for method, path, body, status in CALLS:
        answer = web.send(method, path, body)
        assert answer.status == status, (method, path)
        assert answer.headers.getlist("X-Content-Type-Options") == ["nosniff"], (method, path)


def test_get_responses_are_not_cached(web: Web) -> None:
    """They may contain payloads and are soon outdated; caches do not keep responses to other methods."""
    for method, path, body, _ in CALLS:
        caching = web.send(method, path, body).headers.getlist("Cache-Control")
        assert caching == (["no-store"] if method in {"GET", "HEAD"} else []), (method, path)


def test_no_response_names_the_server_or_its_version(web: Web) -> None:
    """Attackers could look up its known vulnerabilities."""
    for method, path, body, _ in CALLS:
        assert "Server" not in web.send(method, path, body).headers, (method, path)
    refused = web.request("GET", "/livez", headers={"X\x01": "1"})
    assert refused.status == 400
    assert b"gunicorn" not in refused.body.lower()
    assert "Server" not in refused.headers
