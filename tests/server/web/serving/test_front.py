"""What every request passes: a table of raw requests, the access log, and compression."""

from __future__ import annotations

import gzip
import json
import re
import socket
import ssl
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import pytest
from flask import Response

from cqueue.server.web.http.response import Answer
from cqueue.server.web.serving.front import compress
from tests.harness.https import DevCa
from tests.server.web.sqs.client import signed
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.web import ANSWER_S, Reply, Web, serving
from tests.support import eventually

LARGEST_ID = 2**63 - 1
PIECE_S = 0.002
"""Pause between the pieces of a request, so that most arrive separately."""
VARYING = re.compile(
    rb"(?<=Date: )[^\r]+|(?<=\")\d{4}-\d\d-\d\dT[\d:.]+Z|(?<=[Ii]d: )[0-9a-f]{16}|(?<=\"request_id\":\")[0-9a-f]{16}"
    rb"|(?<=under )[0-9a-f]{16}|\"(?:uptime|pid|rss)\w*\":\d+"
)
LENGTH = re.compile(rb"\r\nContent-Length: (\d+)\r\n").search


def raw(line: str, body: str = "", *lines: str, json: bool = True) -> bytes:
    """A request as it is sent."""
    head = [f"{line} HTTP/1.1", "Host: localhost", *lines]
    if body:
        head += ["Content-Type: application/json"] * json + [f"Content-Length: {len(body.encode())}"]
    return "\r\n".join((*head, "", body)).encode()


PLAIN = [
    raw("PUT /jobs/enqueue"),
    raw("PUT /jobs/enqueue", '{"type":"report","payload":{"to":"ada@example.org"}}'),
    raw("PUT /jobs/enqueue", '[{"payload":1},{"Type":"TIME_CRITICAL"},{"payload":[2]}]'),
    raw("PUT /jobs/enqueue", '{"queue":"a","priority":1,"unique_key":"u","delay_seconds":0}'),
    raw("POST /jobs/dequeue"),
    raw("POST /jobs/dequeue", "{}", "Consumer-Id: mailer-1"),
    raw("POST /jobs/dequeue", '{"count":2}', "Prefer: wait=0"),
    raw("POST /jobs/dequeue", "", "Dequeue-Key: b7.1.0"),
    raw("POST /jobs/3/conclude", '{"lease_token":1,"result":{"sent":true}}'),
    raw("POST /jobs/3/conclude"),
    raw("POST /jobs/conclude/2"),
    raw("POST /jobs/conclude", '{"jobs":[{"id":2,"lease_token":3},{"id":98}]}'),
    raw("PUT /jobs/enqueue", "{}", 'Idempotency-Key: "k 1"'),
    raw("PUT /jobs/enqueue", "{}", 'Idempotency-Key: "k 1"'),
    raw("POST /jobs/1/extend", '{"lease_seconds":5}'),
    raw("POST /jobs/1/progress", '{"percent":50}'),
    raw("POST /jobs/1/fail", '{"error":"boom","retry_in_seconds":0,"next":{"queue":"a"}}'),
    raw("POST /jobs/release", '{"ids":[6],"next":{"queue":"a","count":2}}'),
    raw("POST /jobs/cancel", '{"filter":{"queue":"a"}}'),
    raw("GET /jobs/1"),
    raw("GET /jobs/1?wait=0&until=finished"),
    raw("GET /jobs?limit=1", "", "Accept-Encoding: gzip"),
    raw("GET /openapi.json", "", "Accept-Encoding: gzip"),
    raw("GET /ui/app.js", "", "Accept-Encoding: gzip"),
    raw("PUT /queues/a%20b/pause"),
    raw("POST /queues/a%20b/pause"),
    raw("GET /queues/a%20b"),
]
ODD = [
    raw("HEAD /jobs/1"),
    raw("HEAD /ui/app.js"),
    raw("OPTIONS /jobs/dequeue"),
    raw("OPTIONS *"),
    raw("POST //jobs/dequeue"),
    raw("GET http://localhost/jobs/1"),
    raw("POST /jobs/dequeue", "", "Connection: close"),
    raw("PUT /jobs/enqueue", "{}", "Expect: 100-continue"),
    raw("PUT /jobs/enqueue", "{}", "Content-Type: application/x-www-form-urlencoded", json=False),
    raw("PUT /jobs/enqueue", "", "Transfer-Encoding: chunked") + b"2\r\n{}\r\n0\r\n\r\n",
    raw("PUT /jobs/enqueue").replace(b"1.1", b"1.0", 1),
    raw("POST /jobs/dequeue", '{"count":1000}'),
    b"\r\n" + raw("POST /jobs/dequeue"),
]
REFUSED = [
    raw("PUT /jobs/enqueue", "{}", 'Idempotency-Key: "'),
    raw("PUT /jobs/enqueue", '{"typ":"report"}'),
    raw("PUT /jobs/enqueue", '[{},{"type":"a","Type":"b"}]'),
    raw("PUT /jobs/enqueue", "{"),
    raw("PUT /jobs/enqueue", "{}", "Content-Type: text/plain", json=False),
    raw("PUT /jobs/enqueue", "{}", "Content-Encoding: gzip"),
    raw("PUT /jobs/enqueue", " " * 2_000),
    raw("PUT /jobs/enqueue?now=1"),
    raw("PATCH /jobs/enqueue"),
    raw("POST /jobs/dequeue", "", f"Consumer-Id: {'x' * 129}"),
    raw("POST /jobs/99/conclude"),
    raw(f"POST /jobs/{LARGEST_ID}/conclude"),
    raw(f"POST /jobs/{LARGEST_ID + 1}/conclude"),
    raw("POST /jobs/007/conclude"),
    raw("POST /jobs//conclude"),
    raw("POST /jobs/{id}/conclude"),
    raw("POST /jobs/conclude", "{}"),
    raw("POST /jobs/1/fail", '{"retryable":0}'),
    raw("GET /jobs/6/extend"),
    raw("GET /nowhere"),
    raw("GET /stream"),
    b"GET /livez HTTP/1.1\r\n\r\n",
    b"GET /livez HTTP/9.9\r\nHost: a\r\n\r\n",
    raw("PUT /jobs/enqueue", "", "Content-Length: 2", "Content-Length: 3") + b"{}",
]
PAGES = [
    raw("OPTIONS /jobs/enqueue", "", "Origin: https://app.example", "Access-Control-Request-Method: PUT"),
    raw("PUT /jobs/enqueue", "{}", "Origin: https://app.example"),
    raw("PUT /jobs/enqueue", "{}", "Origin: https://other.example"),
    raw("GET /jobs/1", "", "Origin: https://other.example"),
    raw("POST /jobs/dequeue", "", "Sec-Fetch-Site: same-origin"),
]
SQS = [
    raw(line, body, f"X-Amz-Target: AmazonSQS.{action}", "X-Request-Id: sqs")
    for line, action, body in (
        ("POST /", "CreateQueue", '{"QueueName":"mail"}'),
        ("POST /000000000000/mail", "SendMessage", '{"MessageBody":"hello"}'),
        ("POST /", "ReceiveMessage", '{"QueueUrl":"mail","WaitTimeSeconds":0}'),
        ("POST /000000000000/mail", "DeleteMessage", '{"ReceiptHandle":"x"}'),
        ("POST /", "Nothing", "{}"),
        ("POST /?a=1", "ListQueues", "{}"),
    )
] + [
    raw("POST /", "Action=ListQueues", "Content-Type: application/x-www-form-urlencoded", "X-Request-Id: a", json=False)
]
TABLE = PLAIN + ODD + REFUSED + PAGES + SQS

SETTINGS: dict[str, int | str] = {"body_bytes_max": 1024, "allowed_origins": "https://app.example"}


def served(settings: dict[str, int | str], tls: ssl.SSLContext | None = None) -> Iterator[Web]:
    """A web of its own."""
    with serving(SETTINGS | settings, tls=tls) as web:
        yield web


@pytest.fixture(scope="module")
def alone(subprocesses: None) -> Iterator[Web]:
    """A node of the only cluster."""
    yield from served({})


@pytest.fixture(scope="module")
def expected(alone: Web) -> list[bytes]:
    """The answers to the first requests of the node, each on a connection of its own."""
    return one_by_one(alone)


def connected(web: Web) -> socket.socket:
    """A connection to it."""
    connection = socket.create_connection(("127.0.0.1", web.port), timeout=ANSWER_S)
    return connection if web.tls is None else web.tls.wrap_socket(connection, server_hostname="127.0.0.1")


def answer_on(said: BinaryIO, request: bytes) -> bytes:
    """The next answer; empty: the connection has ended."""
    head = b"".join(iter(said.readline, b"\r\n"))
    if head.startswith(b"HTTP/1.1 100"):
        return answer_on(said, request)
    length = None if request.startswith(b"HEAD") else LENGTH(head)
    return VARYING.sub(b"*", head + said.read(int(length[1]) if length else 0))


def one_by_one(web: Web, pieces: int = 1) -> list[bytes]:
    """The answers to all requests, each on a connection of its own, and sent in so many pieces."""
    web.replica.reset()
    answers = []
    for request in TABLE:
        with connected(web) as connection, connection.makefile("rb") as said:
            size = -(-len(request) // pieces)
            for start in range(0, len(request), size):
                if start:
                    time.sleep(PIECE_S)
                connection.sendall(request[start : start + size])
            answers.append(answer_on(said, request))
    return answers


def on_one_connection(web: Web, ends: list[bool], *, pipelined: bool) -> list[bytes]:
    """The answers on as few connections as possible. ends: which requests end theirs. pipelined: sent all at once."""
    web.replica.reset()
    answers: list[bytes] = []
    while len(answers) < len(TABLE):
        requests = TABLE[len(answers) : ends.index(True, len(answers)) + 1 if True in ends[len(answers) :] else None]
        with connected(web) as connection, connection.makefile("rb") as said:
            if pipelined:
                connection.sendall(b"".join(requests))
            for request in requests:
                if not pipelined:
                    connection.sendall(request)
                answers.append(answer_on(said, request))
    return answers


def assert_alike(answers: list[bytes], expected: list[bytes]) -> None:
    """Compare the answers to all requests."""
    for request, answer, before in zip(TABLE, answers, expected, strict=True):
        assert answer == before, request


def test_the_first_answer_is_the_one_that_the_request_asks_for(expected: list[bytes]) -> None:
    """Of each kind of request."""
    statuses = [int(answer[9:12]) for answer in expected]
    assert set(statuses[: len(PLAIN)]) <= {200, 201, 204, 405, 409}
    refused = statuses[len(PLAIN) + len(ODD) :][: len(REFUSED)]
    assert all(400 <= status < 500 for status in refused)


def test_later_requests_are_answered_as_the_first(alone: Web, expected: list[bytes]) -> None:
    """The node has seen their heads before."""
    for _ in range(2):
        assert_alike(one_by_one(alone), expected)


@pytest.mark.parametrize("pipelined", [False, True])
def test_requests_that_share_a_connection_are_answered_alike(
    alone: Web, expected: list[bytes], *, pipelined: bool
) -> None:
    """Whether they are sent one after the other or all at once."""
    ends = [b"\r\nConnection: close\r\n" in answer for answer in expected]
    assert_alike(on_one_connection(alone, ends, pipelined=pipelined), expected)


def test_a_request_in_pieces_is_answered_alike(alone: Web, expected: list[bytes]) -> None:
    """Wherever it is cut."""
    assert_alike(one_by_one(alone, pieces=3), expected)


def test_a_node_with_other_clusters_answers_alike(tmp_path: Path, expected: list[bytes]) -> None:
    """If it has the queues itself."""
    file = tmp_path / "clusters.toml"
    file.write_text(
        """
        [clusters]
        north = {number = 0, nodes = ["http://127.0.0.1:1"]}
        south = {number = 1, nodes = ["http://127.0.0.1:2"]}
        [queues]
        "south-*" = "south"
        "*" = "north"
        """,
        encoding="utf-8",
    )
    for web in served({"clusters": str(file), "cluster": "north"}):
        for _ in range(2):
            assert_alike(one_by_one(web), expected)


def test_requests_over_tls_are_answered_alike(tmp_path: Path, expected: list[bytes]) -> None:
    """Except for the scheme in the URLs of queues of SQS."""
    ca = DevCa(tmp_path)
    for web in served({"tls_cert": ca.cert, "tls_key": ca.key}, ca.trust()):
        assert_alike([without_tls(answer) for answer in one_by_one(web)], expected)


def without_tls(answer: bytes) -> bytes:
    """The answer with URLs as they are without TLS, which are shorter."""
    urls = answer.count(b"https://localhost")
    answer = answer.replace(b"https://localhost", b"http://localhost")
    return re.sub(rb"(?<=Content-Length: )\d+", lambda length: b"%d" % (int(length[0]) - urls), answer, count=1)


# -- the access log --------------------------------------------------------------------------------


@pytest.fixture
def logging_web(subprocesses: None, own_replica: StandInReplica) -> Iterator[Web]:
    """A web that logs requests."""
    web = Web(own_replica, own_replica.path.parent, {"access_log": "1"})
    web.start()
    yield web
    web.stop()


def lines_of(web: Web) -> list[str]:
    """The lines about requests, without timestamps and durations."""
    lines = [line.partition(" request_answered ")[2] for line in web.log.splitlines() if " request_answered " in line]
    return [f"{before} {after.partition(' ')[2]}" for before, _, after in (line.partition(" ms=") for line in lines)]


def test_a_line_has_the_request_and_its_job(logging_web: Web) -> None:
    """Request id, job, index and consumer only where they apply; never the query string."""
    web = logging_web
    named = {"X-Request-Id": "r-1", "Consumer-Id": "a b"}
    web.request("PUT", "/jobs/enqueue", None, named)
    web.request("POST", "/jobs/conclude/1", None, {})
    web.request("GET", "/jobs/1?ticket=secret", None, {"X-Request-Id": "not safe"})
    web.request("GET", "/no%0Aroute", None, {"X-Request-Id": "r-2"})
    wanted = [
        "method=PUT path=/jobs/enqueue status=201 address=127.0.0.1 request_id=r-1 job_id=1 index=1 consumer='a b'",
        "method=POST path=/jobs/conclude/1 status=409 address=127.0.0.1 request_id=",
        "method=GET path=/jobs/1 status=422 address=127.0.0.1 request_id=",
        "method=GET path=/no%0Aroute status=404 address=127.0.0.1 request_id=r-2",
    ]

    def found() -> list[str]:
        return [line for line in lines_of(web) if "path=/livez" not in line and "path=/readyz" not in line]

    eventually(lambda: len(found()) >= len(wanted))
    for line, start in zip(found(), wanted, strict=True):
        assert line.startswith(start)
    assert " job_id=1" in found()[1]
    assert "secret" not in web.log


def test_a_line_about_a_signed_request_has_no_access_key(logging_web: Web) -> None:
    """It is a token. The line has the request id that the client got."""
    headers = signed("cqueue_secret") | {"X-Amz-Target": "AmazonSQS.CreateQueue"}
    reply = logging_web.request("POST", "/", b'{"QueueName": "mail"}', headers)
    request_id = f"request_id={reply.headers['x-amzn-RequestId']}"
    assert eventually(lambda: [line for line in lines_of(logging_web) if "method=POST path=/ status=200" in line])
    assert len([line for line in logging_web.log.splitlines() if request_id in line]) == 2  # with the audit log
    assert "secret" not in logging_web.log


def test_a_stop_loses_no_line(logging_web: Web) -> None:
    """Lines wait a moment for each other."""
    for _ in range(50):
        logging_web.request("PUT", "/jobs/enqueue", None, {})
    logging_web.stop()
    assert len([line for line in lines_of(logging_web) if "status=201" in line]) == 50


def test_requests_are_not_logged_by_default(web: Web) -> None:
    """The access log costs time for each request."""
    web.given_jobs()
    assert "request_answered" not in web.log


# -- compressed responses --------------------------------------------------------------------------


def get(web: Web, path: str, accepted: str = "gzip, deflate, br", **headers: str) -> Reply:
    """The response as it was sent, not decompressed."""
    lines = {"Accept-Encoding": accepted} | {name.replace("_", "-"): text for name, text in headers.items()}
    answer = web.pool.request("GET", path, headers=lines, decode_content=False)
    return Reply(answer.status, answer.headers, answer.data)


def test_long_answers_are_compressed(web: Web) -> None:
    """With the content that other clients get, and a fraction of its size."""
    web.given_jobs(100, payload="x" * 1_000)
    plain, packed = get(web, "/jobs", "identity"), get(web, "/jobs")

    assert packed.headers["Content-Encoding"] == "gzip"
    assert int(packed.headers["Content-Length"]) == len(packed.body) < len(plain.body) / 10
    assert gzip.decompress(packed.body) == plain.body
    assert "Content-Encoding" not in plain.headers
    assert plain.headers["Vary"] == packed.headers["Vary"] == "Accept-Encoding"
    assert plain.index == packed.index


@pytest.mark.parametrize("path", ["/ui", "/ui/app.js", "/ui/style.css", "/openapi.json", "/docs/swagger-ui.css"])
def test_the_pages_and_their_files_are_compressed(web: Web, path: str) -> None:
    """Also when they are sent again."""
    plain = get(web, path, "identity")
    for _ in range(2):
        assert gzip.decompress(get(web, path).body) == plain.body


def test_browsers_may_cache_a_compressed_file(web: Web) -> None:
    """Its ETag is weak, since the plain file has other bytes."""
    etag = get(web, "/ui/app.js").headers["ETag"]
    assert etag == f"W/{get(web, '/ui/app.js', 'identity').headers['ETag']}"
    assert get(web, "/ui/app.js", if_none_match=etag).status == 304


@pytest.mark.parametrize("accepted", ["", "identity", "gzip;q=0", "br"])
def test_a_client_that_does_not_accept_gzip_gets_plain_answers(web: Web, accepted: str) -> None:
    """As do clients that do not say."""
    web.given_jobs(100)
    reply = get(web, "/jobs", accepted)
    assert len(json.loads(reply.body)["jobs"]) == 100


@pytest.mark.parametrize("path", ["/jobs", "/jobs/1", "/docs/favicon-32x32.png", "/livez"])
def test_short_answers_and_images_are_not_compressed(web: Web, path: str) -> None:
    """It would not pay."""
    web.given_jobs()
    assert "Content-Encoding" not in get(web, path).headers


def test_streams_are_not_compressed() -> None:
    """Each event has to arrive at once."""
    stream = Answer.of(Response((b"x" * 1_000 for _ in range(5)), mimetype="text/event-stream"), {})
    compress(stream, {"HTTP_ACCEPT_ENCODING": "gzip"})
    assert "Content-Encoding" not in stream.lines
    assert stream.parts is not None
    assert next(stream.parts) == b"x" * 1_000


def test_a_head_request_has_the_headers_of_the_answer(web: Web) -> None:
    """Including its length."""
    lines = {"Accept-Encoding": "gzip"}
    answer = web.pool.request("HEAD", "/ui/app.js", headers=lines, decode_content=False)
    assert answer.headers["Content-Length"] == get(web, "/ui/app.js").headers["Content-Length"]
