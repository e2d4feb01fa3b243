"""`GET /stream`: messages, credit, invalid input, slow clients, and the end of a connection."""

from __future__ import annotations

import itertools
import json
import signal
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import gevent
import gevent.socket
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from websockets.exceptions import ConnectionClosed
from websockets.frames import Frame
from websockets.protocol import CLIENT, Protocol

from cqueue.server.core.types import constants
from cqueue.server.node import ipc
from cqueue.server.web.schemas.stream import Json
from cqueue.server.web.stream.session import OPEN_MESSAGES_MAX, POSTED_BYTES_MAX
from cqueue.server.web.stream.subscription import FRAME_BYTES, SendBuffer
from cqueue.server.web.stream.websocket import STALLED, WebSocket
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.stream.client import JSON, MSGPACK, StreamClient
from tests.server.web.web import ANSWER_S, Web, serving
from tests.support import eventually

SILENCE_S = 1
HANDSHAKE = {
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Protocol": JSON,
}


@pytest.fixture
def web(subprocesses: None) -> Iterator[Web]:
    """A web process for this test alone.

    After a stream has closed, the process still releases its jobs or changes their leases. In a shared process, those
    requests could reach the jobs of the next test, which have the same ids and lease tokens.
    """
    with serving({"body_bytes_max": 256 * 1024}, {}) as own:
        yield own


@pytest.fixture
def impatient_web(subprocesses: None, own_replica: StandInReplica) -> Iterator[Web]:
    """A web process that sends a ping to a WebSocket after SILENCE_S without a message."""
    settings: dict[str, int | str] = {"stream_silence_s": SILENCE_S, "body_bytes_max": 8 * 1024 * 1024}
    # A test reads megabytes through a small window before it comes to the reason for the end.
    web = Web(own_replica, own_replica.path.parent, settings, {"CLOSE_S": str(ANSWER_S)})
    try:
        web.start()
        eventually(lambda: web.send("GET", "/readyz").status == 200)
        yield web
    finally:
        web.stop()


def given_raw_stream(web: Web, receives_bytes: int = 0) -> socket.socket:
    """A WebSocket without a client library: after the handshake the test reads and writes the bytes itself."""
    connection = socket.socket()
    if receives_bytes:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receives_bytes)
    connection.settimeout(ANSWER_S)
    connection.connect(("127.0.0.1", web.port))
    lines = "".join(f"{name}: {value}\r\n" for name, value in HANDSHAKE.items())
    connection.sendall(f"GET /stream HTTP/1.1\r\nHost: x\r\n{lines}\r\n".encode())
    answer = b""
    while not answer.endswith(b"\r\n\r\n"):
        answer += connection.recv(1)
    assert answer.startswith(b"HTTP/1.1 101 ")
    return connection


def frame_of(payload: bytes, opcode: int = 1, *, announced: int | None = None) -> bytes:
    """A frame of a client, masked with zeros; `announced`: the length in its header (RFC 6455, 5.2)."""
    return (
        struct.pack(">BBQI", 0x80 | opcode, 0x80 | 127, len(payload) if announced is None else announced, 0) + payload
    )


def close_code_of(connection: socket.socket) -> int:
    """Read until the end of the connection; returns the code of the last close frame."""
    data = b""
    while part := connection.recv(65536):
        data += part
    start = data.rindex(b"\x88")
    return int(struct.unpack_from(">H", data, start + 2)[0])


# -- messages ------------------------------------------------------------------------------------


@pytest.mark.parametrize("subprotocol", [JSON, MSGPACK])
def test_one_connection_produces_and_consumes(web: Web, subprotocol: str) -> None:
    """A job is enqueued, pushed and concluded, both in JSON and in MessagePack."""
    with StreamClient(web.port, subprotocol, headers={"Consumer-Id": "mailer-1"}) as client:
        assert client.ask("subscribe", {"credit": 5})["body"] == {"credit": 5, "grace_seconds": 10}
        enqueued = client.ask("enqueue", [{"payload": {"to": "ada", "n": [1, 2.5, None, "ü"]}}, {"type": "B"}])
        assert (enqueued["status"], enqueued["body"]) == (201, {"ids": [1, 2]})
        jobs = client.jobs(2)
        assert [(job["id"], job["type"], job["consumer"]) for job in jobs] == [
            (1, "NOT_TIME_CRITICAL", "mailer-1"),
            (2, "B", "mailer-1"),
        ]
        assert jobs[0]["payload"] == {"to": "ada", "n": [1, 2.5, None, "ü"]}
        said = [{"id": job["id"], "lease_token": job["lease_token"], "result": job["id"]} for job in jobs]
        concluded = client.ask("conclude", {"jobs": said})
        assert concluded["status"] == 200
        assert concluded["index"] > enqueued["index"]
        assert [line["status"] for line in concluded["body"]["results"]] == ["CONCLUDED"] * 2
    assert web.send("GET", "/jobs/2").json["result"] == 2


def test_every_verb_has_the_result_that_it_has_over_http(web: Web) -> None:
    """Each in one message."""
    with StreamClient(web.port) as client:
        assert client.ask("enqueue", [])["body"] == {"ids": []}
        assert client.ask("fail", {"ids": []})["body"] == {"results": []}
        assert client.ask("enqueue", {"max_attempts": 1})["body"] == {"id": 1}
        client.ask("subscribe", {"credit": 1})
        assert [job["id"] for job in client.jobs(1)] == [1]
        client.ask("subscribe", {"credit": 0})
        assert client.ask("extend", {"jobs": [{"id": 1, "lease_seconds": 60}]})["status"] == 200
        assert client.ask("progress", {"jobs": [{"id": 1, "percent": 40}]})["status"] == 200
        assert web.send("GET", "/jobs/1").json["progress"]["percent"] == 40
        told = [
            client.ask("answer", {"ids": [1], "name": "approval", "value": True}),
            client.ask("fail", {"jobs": [{"id": 1, "error": "no"}]}),
            client.ask("redrive", {"ids": [1]}),
            client.ask("update", {"ids": [1], "changes": {"payload": 7}}),
            client.ask("end-lease", {"ids": [1]}),
            client.ask("release", {"ids": [1]}),
            client.ask("cancel", {"ids": [1]}),
            client.ask("purge", {"ids": [1]}),
        ]
    lines = [answer["body"]["results"][0] for answer in told]
    assert [line.get("status", line.get("code")) for line in lines] == [
        "IN_PROGRESS",
        "DEAD",
        "QUEUED",
        "QUEUED",
        "not_in_progress",
        "not_in_progress",
        "CANCELLED",
        "CANCELLED",
    ]


def test_each_message_of_a_frame_is_answered(web: Web) -> None:
    """They are applied in their order; an invalid one does not affect the others."""
    with StreamClient(web.port) as client:
        messages = [client.message("enqueue", {"payload": number}) for number in range(100)]
        messages[50] = client.message("enqueue", {"payload": 1, "typ": "x"})
        client.send(messages)
        frames: list[list[dict[str, Any]]] = []
        while sum(map(len, frames)) < 100:
            frames.append(client.frame())
        answers = {answer["re"]: answer for frame in frames for answer in frame}
    wrong = answers.pop(messages[50]["id"])
    assert (wrong["status"], wrong["body"]["code"], wrong["body"]["pointer"]) == (422, "invalid_field", "/typ")
    assert [answers[message["id"]]["body"]["id"] for message in messages if message["id"] in answers] == [
        *range(1, 100)
    ]


def test_queued_messages_are_sent_in_one_frame() -> None:
    """Up to FRAME_BYTES; the rest follows in the next frame."""
    here, there = gevent.socket.socketpair()
    with here, there:
        socket = WebSocket(here, is_binary=False, message_bytes_max=1_024, silence_s=ANSWER_S)
        outbox = SendBuffer(socket, Json(), lambda: None)
        for number in range(100):
            outbox.put({"number": number})
        outbox.put({"text": "x" * FRAME_BYTES})
        outbox.put({"number": 100})
        server = gevent.spawn(socket.serve, lambda _: None, outbox.go_on)
        frames = Protocol(CLIENT, max_size=None)
        received: list[Any] = []
        while len(received) < 3:
            frames.receive_data(there.recv(65_536))
            received += [json.loads(frame.data) for frame in frames.events_received() if isinstance(frame, Frame)]
        server.kill()
    assert received[0] == [{"number": number} for number in range(100)]
    assert received[1:] == [{"text": "x" * FRAME_BYTES}, {"number": 100}]
    assert not outbox


def test_jobs_of_a_frame_that_was_sent_in_part_are_given_back() -> None:
    """The client has gone, and cannot have read them."""
    here, there = gevent.socket.socketpair()
    with here, there:
        socket = WebSocket(here, is_binary=False, message_bytes_max=1_024, silence_s=ANSWER_S)
        outbox = SendBuffer(socket, Json(), lambda: None)
        job: Any = "a job"
        outbox.put({"text": "x" * 4_000_000}, [job])
        server = gevent.spawn(socket.serve, lambda _: None, outbox.go_on)
        gevent.sleep(0.05)
        socket.pause()  # so that writing finds out first
        there.close()
        server.join(ANSWER_S)
        assert server.successful()
        assert list(outbox.unseen()) == [job]


def test_a_message_with_a_key_can_be_sent_again(web: Web) -> None:
    """Also over another connection, and over HTTP."""
    with StreamClient(web.port) as client, StreamClient(web.port) as other:
        first = client.ask("enqueue", {"payload": 1}, key="k-1")
        assert other.ask("enqueue", {"payload": 1}, key="k-1")["body"] == first["body"]
        assert other.ask("enqueue", {"payload": 2}, key="k-1")["body"]["code"] == "key_reused"
        assert client.ask("enqueue", {"payload": 2}, key="")["body"]["pointer"] == "/key"
    assert web.send("PUT", "/jobs/enqueue", {"payload": 1}, Idempotency_Key="k-1").json == first["body"]


def test_a_message_cannot_ask_for_the_next_job(web: Web, wording) -> None:
    """Jobs are pushed. The job of the message stays as it is."""
    web.given_job_in_progress()
    with StreamClient(web.port) as client:
        answer = client.ask("conclude", {"ids": [1], "next": {}})
    assert (answer["status"], answer["body"]["code"], answer["body"]["pointer"]) == (422, "invalid_field", "/next")
    assert answer["body"]["detail"] == wording
    assert web.send("GET", "/jobs/1").json["status"] == "IN_PROGRESS"


def test_a_message_cannot_have_a_filter(web: Web) -> None:
    """A filter may need several operations, and a message is one."""
    with StreamClient(web.port) as client:
        for verb, more in (("cancel", {}), ("update", {"changes": {"priority": 1}})):
            answer = client.ask(verb, {"filter": {"queue": "default"}, **more})
            assert (answer["status"], answer["body"]["pointer"]) == (422, "/filter")


# -- credit --------------------------------------------------------------------------------------


def test_credit_is_the_number_of_jobs_that_a_client_may_hold(web: Web) -> None:
    """For each job that it settles, another one is pushed."""
    web.given_jobs(10)
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 3})
        held = [job["id"] for job in client.jobs(3)]
        client.ask("progress", {"jobs": [{"id": held[0], "percent": 1}]})
        assert web.send("GET", "/jobs/stats").json["queues"]["default"]["IN_PROGRESS"] == 3
        client.ask("conclude", {"ids": held[:2]})
        assert [job["id"] for job in client.jobs(2)] == [4, 5]
        client.ask("subscribe", {"credit": 0})
        client.ask("conclude", {"ids": [3, 4, 5]})
        client.ask("subscribe", {"credit": 1})
        assert [job["id"] for job in client.jobs(1)] == [6]


def test_a_subscription_replaces_the_previous_one(web: Web) -> None:
    """Jobs that match only the previous one are no longer pushed."""
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 1, "queue": "a"})
        eventually(lambda: web.replica.parked == 1)
        client.ask("subscribe", {"credit": 1, "queues": ["b", "c"], "types": ["T"]})
        web.given_jobs(queue="a")
        web.given_jobs(queue="c", type="S")
        (job_id,) = web.given_jobs(queue="c", type="T")
        assert [job["id"] for job in client.jobs(1)] == [job_id]


def test_a_job_that_the_client_ends_makes_room_at_once(own_web: Web) -> None:
    """The next job is requested with the same log entry, before any answer, and can be one that the client adds."""
    own_web.given_jobs()
    with StreamClient(own_web.port) as client:
        client.ask("subscribe", {"credit": 1})
        (job,) = client.jobs(1)
        own_web.replica.silent = True
        before = len(own_web.replica.kinds)
        done = {"id": job["id"], "lease_token": job["lease_token"]}
        client.send([client.message("conclude", {"jobs": [done]}), client.message("enqueue", {})])
        eventually(lambda: own_web.replica.kinds[before:] == 3 * [ipc.STREAM])
    own_web.replica.silent = False


@pytest.mark.parametrize("verb", ["conclude", "fail", "release"])
def test_a_job_that_could_not_be_ended_still_uses_credit(web: Web, verb: str) -> None:
    """Until its lease expires; then it is handed out again, before the job behind it."""
    web.replica.clock_runs = True
    web.given_jobs(2)
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 1, "lease_seconds": 3})
        (job,) = client.jobs(1)
        web.replica.failure = ipc.UNAVAILABLE, ipc.Failure("no_leader", "no leader", 1)
        done = {"id": job["id"], "lease_token": job["lease_token"]}
        assert client.ask(verb, {"jobs": [done]})["status"] == 503
        client.event("interrupted")
        web.replica.failure = None
        assert [(job["id"], job["attempt"]) for job in client.jobs(1)] == [(1, 2)]


def test_a_job_whose_steps_were_refused_still_uses_credit(web: Web) -> None:
    """The client still holds it. One that waits for a step makes room."""
    web.given_jobs(2)
    web.send("PATCH", "/queues/default", {"max_steps_bytes": constants.STEPS_BYTES_MAX})
    parts = [200_000] * 5 + [constants.STEPS_BYTES_MAX - 1_000_000]
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 1})
        (job,) = client.jobs(1)
        held = {"id": job["id"], "lease_token": job["lease_token"]}
        for name, size in zip("abcdef", parts, strict=True):
            client.ask("progress", {"jobs": [held | {"steps": [{"name": name, "value": "x" * (size - 2)}]}]})
        for verb, fields in (("progress", {"steps": [{"name": "a", "value": 1}]}), ("release", {"wait_for": "g"})):
            (refused,) = client.ask(verb, {"jobs": [held | fields]})["body"]["results"]
            assert refused["code"] in {"step_exists", "steps_full"}
        assert web.send("GET", "/jobs/2").json["status"] == "QUEUED"
        client.ask("release", {"jobs": [held | {"wait_for": "a", "delay_seconds": 60}]})
        assert [(job["id"], len(job["steps"])) for job in client.jobs(1)] == [(1, 6)]
        client.ask("purge", {"ids": [1], "force": True})
        client.jobs(1)
        client.ask("release", {"jobs": [{"id": 2, "wait_for": "approval"}]})
        client.ask("answer", {"ids": [2], "name": "approval", "value": 2**64})
        assert [(job["id"], job["steps"][0]["value"]) for job in client.jobs(1)] == [(2, 2**64)]


def test_a_job_with_an_expired_lease_no_longer_uses_credit(web: Web) -> None:
    """Even if the client never settles it."""
    web.replica.clock_runs = True
    web.given_jobs(2)
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 1, "lease_seconds": 1})
        attempts = [client.jobs(1)[0]["attempt"] for _ in range(2)]
    assert attempts == [1, 2]


def test_a_job_whose_lease_the_client_ends_early_makes_room_for_another(web: Web) -> None:
    """At the new end of its lease, or at once."""
    web.replica.clock_runs = True
    web.given_jobs(3)
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 1})
        assert [job["id"] for job in client.jobs(1)] == [1]
        client.ask("end-lease", {"jobs": [{"id": 1, "in_seconds": 0.1}]})
        assert [job["id"] for job in client.jobs(1)] == [1]
        client.ask("end-lease", {"ids": [1]})
        assert [job["id"] for job in client.jobs(1)] == [2], "after its second return, job 1 is last in line"


def test_a_job_that_the_client_purges_makes_room_for_another(web: Web) -> None:
    """With `force`, since the client holds it."""
    web.given_jobs(2)
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 1})
        assert [job["id"] for job in client.jobs(1)] == [1]
        client.ask("purge", {"ids": [1], "force": True})
        assert [job["id"] for job in client.jobs(1)] == [2]


def test_an_interrupted_subscription_continues_by_itself(web: Web) -> None:
    """There is one event at the start of the interruption, then jobs are pushed again."""
    web.replica.failure = ipc.UNAVAILABLE, ipc.Failure("no_leader", "no leader", 1)
    with StreamClient(web.port) as client:
        client.ask("subscribe", {"credit": 1})
        assert client.event("interrupted")["body"]["code"] == "no_leader"
        answer = client.ask("enqueue", {})
        assert (answer["status"], answer["retry_after"], answer["body"]["code"]) == (503, 1, "no_leader")
        web.replica.failure = None
        client.ask("enqueue", {})
        assert client.frame()[0]["event"] == "jobs"


# -- invalid input ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("frame", "code", "reason"),
    [
        ("{", 4400, "invalid_json: "),
        ('[{"do": "enqueue", "id": 1}, NaN]', 4400, "invalid_json: "),
        ("7", 4422, "invalid_field: "),
        ('{"do": "enqueue"}', 4422, "invalid_field: /id"),
        ('{"do": "enqueue", "id": null}', 4422, "invalid_field: /id"),
        ('{"do": "enqueue", "id": 1, "token": 2}', 4422, "invalid_field: /token"),
        ('{"do": "fly", "id": 1}', 4404, "unknown_verb: "),
        ('{"do": "dequeue", "id": 1}', 4404, "unknown_verb: "),
        ('{"do": "subscribe", "id": 1}', 4422, "invalid_field: /credit"),
        ('{"do": "subscribe", "id": 1, "body": {"credit": -1}}', 4422, "invalid_field: /credit"),
        ('{"do": "subscribe", "id": 1, "body": {"credit": 10001}}', 4422, "invalid_field: /credit"),
        ('{"do": "subscribe", "id": 1, "body": {"credit": 1, "wait": 3}}', 4422, "invalid_field: /wait"),
        ('{"do": "subscribe", "id": 1, "body": {"credit": 1, "queue": "a/b"}}', 4422, "invalid_field: /queue"),
        ('{"do": "subscribe", "id": 1, "body": {"credit": 1, "grace_seconds": 0}}', 4422, "invalid_field: /grace_s"),
        ('{"do": "subscribe", "id": 1, "body": {"credit": 1, "consumer": "\\n"}}', 4422, "invalid_field: /consumer"),
        (b"{}", 1003, ""),
    ],
)
def test_an_invalid_message_closes_the_connection(
    web: Web, frame: str | bytes, code: int, reason: str, wording
) -> None:
    """The close frame has a code and the reason; the node stays ready."""
    with StreamClient(web.port) as client:
        client.web_socket.send(frame)
        closed = client.closed()
    assert closed[0] == code
    assert closed[1].startswith(reason)
    assert not reason or closed[1] == wording
    assert web.send("GET", "/readyz").status == 200


@pytest.mark.parametrize(
    ("frame", "code"),
    [
        (b"\xc1", 4400),
        (msgspec.msgpack.encode({"do": "enqueue", "id": 1, "body": {"payload": b"raw"}}), 4400),
        (msgspec.msgpack.encode({"do": "enqueue", "id": 1, "body": {"payload": float("nan")}}), 4400),
        (msgspec.msgpack.encode({"do": "enqueue", "id": 1, "body": {1: 2}}), 4400),
        (msgspec.msgpack.encode([{"do": "fly", "id": 1}]), 4404),
        (b"\x91" * 5_000, 4400),
        ("{}", 1003),
    ],
)
def test_messagepack_is_limited_to_the_values_of_json(web: Web, frame: str | bytes, code: int) -> None:
    """Payloads are stored as JSON, and must be returned as they were sent."""
    with StreamClient(web.port, MSGPACK) as client:
        client.web_socket.send(frame)
        assert client.closed()[0] == code
    assert web.send("GET", "/jobs").json["jobs"] == []


@pytest.mark.parametrize("odd", ['{"wei":100000000000000000000}', "1e400", "1" * 5_001])
def test_a_payload_with_a_number_too_large_for_messagepack_is_sent_as_json(web: Web, odd: str) -> None:
    """As a binary value, which no other payload is. Other jobs in the frame are not affected."""
    web.request("PUT", "/jobs/enqueue", f'[{{"payload":1}},{{"payload":{odd}}},{{"payload":[2]}}]'.encode())
    with StreamClient(web.port, MSGPACK) as client:
        client.say("subscribe", {"credit": 10})
        assert [job["payload"] for job in client.jobs(3)] == [1, odd.encode(), [2]]


@pytest.mark.parametrize("odd", ['{"wei":100000000000000000000}', "1e400", "1" * 5_001])
def test_a_number_of_any_size_is_returned_as_it_was_sent(web: Web, odd: str) -> None:
    """Payloads and results are not decoded."""
    sent = f'"payload":{odd}'.encode()
    assert web.pool.request("PUT", "/jobs/enqueue", body=b"{%b}" % sent).status == 201
    with StreamClient(web.port) as client:
        client.say("subscribe", {"credit": 1})
        frames = b""
        while sent not in frames:
            frames += str(client.web_socket.recv(timeout=ANSWER_S)).encode()
    said = f'{{"result":{odd}}}'.encode()
    assert web.pool.request("POST", "/jobs/1/conclude", body=said).status == 200
    for path in ("/jobs/1", "/jobs"):
        assert sent in web.pool.request("GET", path).data
    assert f'"result":{odd}'.encode() in web.pool.request("GET", "/jobs/1").data


@settings(max_examples=300, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from((0, 1, 125, 126, 127, 300, 1_000)), st.booleans()), max_size=6),
    st.lists(st.integers(1, 1_200), max_size=6),
)
def test_messages_arrive_whole_however_they_are_sent(sent: list[tuple[int, bool]], cuts: list[int]) -> None:
    """In one frame or two, and in pieces of any size."""
    frames = Protocol(CLIENT, max_size=None)
    messages = [bytes((97 + number,)) * size for number, (size, _) in enumerate(sent)]
    for message, (size, is_split) in zip(messages, sent, strict=True):
        if is_split:
            frames.send_text(message[: size // 2], fin=False)
            frames.send_ping(b"")
            frames.send_continuation(message[size // 2 :], fin=True)
        else:
            frames.send_text(message)
    data = frames.data_to_send()
    if cuts:
        joined = b"".join(data)
        ends = [*itertools.accumulate(cuts), len(joined)]
        data = [joined[start:end] for start, end in itertools.pairwise([0, *ends]) if joined[start:end]]
    here, there = gevent.socket.socketpair()
    with here, there:
        found: list[bytes] = []
        server = WebSocket(here, is_binary=False, message_bytes_max=1_000, silence_s=ANSWER_S)
        serving = gevent.spawn(server.serve, found.append, lambda: None)
        for piece in data:
            there.sendall(piece)
            gevent.sleep(0)
        there.shutdown(socket.SHUT_WR)
        serving.join()
    assert found == messages


def test_a_message_beyond_the_limit_is_refused_also_if_it_arrives_whole() -> None:
    """The close frame has the code 1009."""
    frames = Protocol(CLIENT)
    frames.send_text(b"x" * 101)
    here, there = gevent.socket.socketpair()
    with here, there:
        there.sendall(b"".join(frames.data_to_send()))
        received: list[bytes] = []
        WebSocket(here, is_binary=False, message_bytes_max=100, silence_s=ANSWER_S).serve(received.append, lambda: None)
        assert not received
        assert there.recv(4)[2:] == (1009).to_bytes(2)


def test_an_invalid_frame_closes_the_connection(web: Web) -> None:
    """With the code 1002 of RFC 6455, for reserved bits and for a missing mask."""
    for junk in (b"\xff\xff\xff\xff", b"\x81\x02{}"):
        with given_raw_stream(web) as connection:
            connection.sendall(junk)
            assert close_code_of(connection) == 1002


def test_a_frame_that_is_too_large_is_refused_by_its_header(web: Web) -> None:
    """The node does not wait for the rest of the 100 MB."""
    with given_raw_stream(web) as connection:
        connection.sendall(frame_of(b"[", announced=100 * 1024 * 1024))
        assert close_code_of(connection) == 1009


def test_a_message_may_be_fragmented_with_a_ping_in_between(web: Web) -> None:
    """The size limit applies to the whole message."""
    with StreamClient(web.port) as client:
        client.web_socket.send(iter(['{"do": "enq', "", 'ueue", "id": "a"}']))
        client.web_socket.ping().wait(ANSWER_S)
        assert client.frame()[0]["body"] == {"id": 1}
        with suppress(ConnectionClosed):
            client.web_socket.send(iter(["[" + " " * 100_000] * 100))
        assert client.closed()[0] == 1009


@pytest.mark.parametrize(
    ("change", "status", "code"),
    [
        ({"Upgrade": ""}, 426, "upgrade_required"),
        ({"Connection": "keep-alive"}, 426, "upgrade_required"),
        ({"Upgrade": "h2c"}, 426, "upgrade_required"),
        ({"Sec-WebSocket-Key": "short"}, 400, "invalid_handshake"),
        ({"Sec-WebSocket-Version": "8"}, 400, "invalid_handshake"),
        ({"Sec-WebSocket-Protocol": "chat"}, 400, "invalid_handshake"),
        ({"Consumer-Id": "x" * 129}, 422, "invalid_field"),
    ],
)
def test_an_invalid_handshake_gets_an_http_error(web: Web, change: dict[str, str], status: int, code: str) -> None:
    """Its headers have the protocol and the version that the node supports."""
    headers = {name: value for name, value in (HANDSHAKE | change).items() if value}
    answer = web.request("GET", "/stream", None, headers)
    assert (answer.status, answer.json["code"]) == (status, code)
    assert answer.headers.get("Upgrade") == ("websocket" if status == 426 else None)
    assert answer.headers.get("Sec-WebSocket-Version") == (None if status == 422 else "13")


def test_a_handshake_without_a_subprotocol_is_refused_with_the_supported_ones(web: Web, wording) -> None:
    """A server may choose only subprotocols that the client offers."""
    headers = {name: value for name, value in HANDSHAKE.items() if name != "Sec-WebSocket-Protocol"}
    answer = web.request("GET", "/stream", None, headers)
    assert answer.status == 400
    assert answer.json["detail"] == wording


# -- slow and silent clients ---------------------------------------------------------------------


def test_a_slow_client_gets_complete_frames(web: Web) -> None:
    """With a receive buffer of a few kilobytes, while jobs and answers alternate."""
    with StreamClient(web.port, receives_bytes=2_048) as client:
        sent = [client.message("enqueue", [{"payload": "x" * 5_000 + str(n)} for n in range(20)]) for _ in range(20)]
        client.say("subscribe", {"credit": 400})
        for message in sent:
            client.send(message)
        jobs = client.jobs(400)
        assert {client.answer_to(message["id"])["status"] for message in sent} == {201}
    assert sorted(job["id"] for job in jobs) == [*range(1, 401)]
    assert {job["payload"] for job in jobs} == {"x" * 5_000 + str(n) for n in range(20)}


def test_a_client_that_never_reads_is_disconnected_with_a_reason(impatient_web: Web) -> None:
    """Jobs that were not sent return to their queue before their leases expire."""
    impatient_web.given_jobs(1_000, payload="x" * 7_000)
    with given_raw_stream(impatient_web, receives_bytes=2_048) as connection:
        connection.sendall(frame_of(b'{"do": "subscribe", "id": 1, "body": {"credit": 1000}}'))
        eventually(lambda: "IN_PROGRESS" in impatient_web.send("GET", "/jobs/1").body.decode())
        last = "/jobs/1000"
        eventually(lambda: impatient_web.send("GET", last).json["status"] == "QUEUED", within_s=30)
        assert close_code_of(connection) == STALLED


def test_the_node_stops_reading_from_a_client_with_many_unanswered_messages(own_web: Web) -> None:
    """They wait at the client and use no memory of the node."""
    own_web.replica.silent = True
    with given_raw_stream(own_web) as connection:
        before = len(own_web.replica.kinds)
        connection.sendall(frame_of(b'{"do": "enqueue", "id": 1}') * (OPEN_MESSAGES_MAX + 2_000))
        eventually(lambda: len(own_web.replica.kinds) - before > OPEN_MESSAGES_MAX)
        # The node still applies what it has read at once: up to 64 KiB, in frames of 40 bytes.
        assert len(own_web.replica.kinds) - before < OPEN_MESSAGES_MAX + 1_800
    own_web.replica.silent = False


def test_large_messages_wait_in_the_stream_where_they_cannot_run_out_of_time(own_web: Web) -> None:
    """Otherwise a slow cluster would refuse some of them, and accept later jobs with the same order key."""
    own_web.replica.silent = True
    with StreamClient(own_web.port, JSON) as client:
        for payload in [*8 * ["x" * (POSTED_BYTES_MAX // 8)], "small"]:
            client.say("enqueue", {"payload": payload})
        eventually(lambda: own_web.replica.kinds.count(ipc.STREAM) >= 8)
        assert own_web.send("GET", "/openapi.json").status == 200
        assert own_web.replica.kinds.count(ipc.STREAM) == 8
        own_web.replica.silent = False
        own_web.replica.drop_connections()  # so that the stream reads again, and sees the client's close


def test_a_stream_goes_on_after_its_large_messages_are_answered(web: Web) -> None:
    with StreamClient(web.port, JSON) as client:
        sent = [client.say("enqueue", {"payload": "x" * (POSTED_BYTES_MAX // 8)}) for _ in range(30)]
        assert [client.answer_to(each)["body"]["id"] for each in sent] == list(range(1, 31))


@pytest.mark.realtime
def test_a_silent_client_gets_a_ping_and_is_then_disconnected(impatient_web: Web) -> None:
    """A client that answers the ping stays connected."""
    with StreamClient(impatient_web.port) as client, given_raw_stream(impatient_web) as gone:
        assert gone.recv(2) == b"\x89\x00"
        assert gone.recv(1) == b""
        assert client.ask("enqueue", {})["status"] == 201


# -- the end of a connection ---------------------------------------------------------------------


@pytest.mark.parametrize("leave", ["closes", "vanishes"])
def test_a_disconnected_client_keeps_its_jobs_for_its_grace_period(web: Web, leave: str) -> None:
    """Until then it can settle them over HTTP; afterwards other consumers get them."""
    first, second = web.given_jobs(2)
    client = StreamClient(web.port)
    client.ask("subscribe", {"credit": 2, "lease_seconds": 600, "grace_seconds": 30})
    jobs = client.jobs(2)
    tokens, due = ({job["id"]: job[name] for job in jobs} for name in ("lease_token", "lease_expires_at"))
    if leave == "closes":
        client.web_socket.close()
    else:
        client.socket.shutdown(socket.SHUT_RDWR)

    eventually(lambda: web.send("GET", f"/jobs/{second}").json["lease_expires_at"] < due[second])
    assert web.send("POST", f"/jobs/{first}/conclude", {"lease_token": tokens[first]}).status == 200
    web.replica.clock_ahead_ms = 31_000
    taken = web.send("POST", "/jobs/dequeue").json
    assert (taken["id"], taken["attempt"]) == (second, 2)
    assert web.send("POST", f"/jobs/{second}/conclude", {"lease_token": tokens[second]}).json["code"] == "lease_lost"


def test_a_lease_that_was_extended_elsewhere_outlasts_its_stream(web: Web) -> None:
    """A frozen node notices the end of a connection only when it continues."""
    web.given_jobs(2)
    client = StreamClient(web.port)
    client.ask("subscribe", {"credit": 2, "lease_seconds": 600, "grace_seconds": 30})
    kept, cut = client.jobs(2)
    web.send("POST", f"/jobs/{kept['id']}/extend", {"lease_token": kept["lease_token"], "lease_seconds": 900})
    client.web_socket.close()

    eventually(lambda: web.send("GET", f"/jobs/{cut['id']}").json["lease_expires_at"] < cut["lease_expires_at"])
    assert web.send("GET", f"/jobs/{kept['id']}").json["lease_expires_at"] > kept["lease_expires_at"]


def test_a_client_that_disconnects_while_waiting_gets_no_job(web: Web) -> None:
    """The next consumer gets the job, as its first attempt."""
    client = StreamClient(web.port)
    client.ask("subscribe", {"credit": 1})
    eventually(lambda: web.replica.parked == 1)
    client.web_socket.close()
    eventually(lambda: web.replica.parked == 0)
    web.given_jobs()
    assert web.send("POST", "/jobs/dequeue").json["attempt"] == 1


def test_a_stopping_node_lets_its_clients_settle_their_jobs(own_web: Web, wording) -> None:
    """It pushes no more jobs, and closes each connection when all its jobs are settled."""
    with StreamClient(own_web.port) as busy, StreamClient(own_web.port) as idle:
        own_web.given_jobs(2)
        busy.ask("subscribe", {"credit": 2})
        held = [job["id"] for job in busy.jobs(2)]
        idle.ask("subscribe", {"credit": 2})
        own_web.process.send_signal(signal.SIGTERM)
        assert idle.event("drain")["seconds"] > 0
        assert idle.closed() == (1001, wording)
        busy.event("drain")
        assert busy.ask("conclude", {"ids": held})["status"] == 200
        assert busy.closed()[0] == 1001
    assert own_web.process.wait(ANSWER_S) == 0
    assert "Traceback" not in own_web.log
    assert "requests_cut_off" not in own_web.log


def test_a_stopping_node_does_not_wait_for_jobs_that_are_not_settled(own_web: Web) -> None:
    """It shortens their leases before it exits."""
    with StreamClient(own_web.port) as client:
        own_web.given_jobs()
        client.ask("subscribe", {"credit": 1, "lease_seconds": 600})
        client.jobs(1)
        own_web.process.send_signal(signal.SIGTERM)
        assert client.closed()[0] == 1001
    assert own_web.process.wait(ANSWER_S) == 0
    state = own_web.replica.machine.state
    assert state.jobs[1].due_ms - state.now_ms <= 10_000
    assert "Traceback" not in own_web.log
