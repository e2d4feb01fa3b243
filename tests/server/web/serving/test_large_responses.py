"""A real node sends large values by reference, and its clients get the same responses as if it had copied them."""

from __future__ import annotations

import gzip
import json
import socket
from contextlib import closing
from http.client import HTTPConnection
from types import SimpleNamespace
from xml.etree import ElementTree as ET

import msgspec
import pytest
from websockets.sync.client import connect

from cqueue.server.node import ipc
from cqueue.server.node.spool import PIECE_BYTES
from cqueue.server.web.http.connection import TlsSocket
from tests.worker.running import eventually

LOOKALIKE = f"{ipc.REFERENCE_PREFIX}{'0' * ipc.SECRET_CHARS}:0:5"
PAYLOADS = [f'<{number}> "é"\n' * 30_000 for number in range(4)] + [LOOKALIKE, {"rows": list(range(60_000))}]
ERROR = 'a "line" with é\n' * 3_000


@pytest.fixture
def node(start_node):
    node = start_node()
    for payload in PAYLOADS:
        node.call("PUT", "/jobs/enqueue", {"payload": payload})
    return node


def fetch(node, method, path, body=None, headers=None):
    connection = HTTPConnection(node.host, node.port, timeout=60)
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response, response.read()
    finally:
        connection.close()


def test_a_list_is_the_same_plain_compressed_and_as_a_head(node):
    _, plain = fetch(node, "GET", "/jobs")
    assert [job["payload"] for job in json.loads(plain)["jobs"]] == PAYLOADS
    response, packed = fetch(node, "GET", "/jobs", headers={"Accept-Encoding": "gzip"})
    assert (response.headers["Content-Encoding"], gzip.decompress(packed)) == ("gzip", plain)
    assert fetch(node, "HEAD", "/jobs")[0].headers["Content-Length"] == str(len(plain))


def test_steps_errors_results_and_next_jobs_arrive_whole(node):
    def act(verb, job, **fields):
        return node.call("POST", f"/jobs/{job['id']}/{verb}", {"lease_token": job["lease_token"], **fields}).body

    act("fail", node.call("POST", "/jobs/dequeue", {}).body, error=ERROR, retry_in_seconds=0)
    job, *_ = sorted(node.call("POST", "/jobs/dequeue", {"count": 6}).body["jobs"], key=lambda job: job["id"])
    assert (job["payload"], job["errors"][0]["error"]) == (PAYLOADS[0], ERROR)
    act("progress", job, steps=[{"name": "fetch", "value": PAYLOADS[1]}], log=["fetched"])
    assert act("extend", job)["steps"][0]["value"] == PAYLOADS[1]
    assert node.call("GET", "/jobs/1/log").body["lines"][0]["text"] == "fetched"
    node.call("PUT", "/jobs/enqueue", {"payload": PAYLOADS[3]})
    both = act("conclude", job, result=PAYLOADS[2], next={})
    assert (both["job"]["result"], both["next"]["payload"]) == (PAYLOADS[2], PAYLOADS[3])


@pytest.mark.parametrize(
    ("protocol", "codec"),
    [("cqueue.v1", msgspec.json), ("cqueue.v1.msgpack", msgspec.msgpack)],
    ids=["json", "msgpack"],
)
def test_a_stream_sends_and_gets_large_jobs_in_order(node, protocol, codec):
    def send(**message):
        stream.send(codec.encode(message), text=codec is msgspec.json)

    with connect(f"ws://{node.host}:{node.port}/stream", subprotocols=[protocol], max_size=1 << 20) as stream:
        send(id=1, do="enqueue", body={"payload": PAYLOADS[0]})
        send(id=2, do="subscribe", body={"credit": 10})
        payloads = []
        while len(payloads) <= len(PAYLOADS):
            frame = codec.decode(stream.recv(60))
            for message in frame if isinstance(frame, list) else [frame]:
                payloads += [job["payload"] for job in message.get("jobs", ())]
    assert payloads == [*PAYLOADS, PAYLOADS[0]]


def test_sqs_gets_large_messages_in_both_protocols(node):
    headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": "AmazonSQS.ReceiveMessage"}
    _, body = fetch(node, "POST", "/", json.dumps({"QueueUrl": "default", "MaxNumberOfMessages": 2}), headers)
    assert [message["Body"] for message in json.loads(body)["Messages"]] == PAYLOADS[:2]
    form = "Action=ReceiveMessage&QueueUrl=default&MaxNumberOfMessages=3"
    _, body = fetch(node, "POST", "/", form, {"Content-Type": "application/x-www-form-urlencoded"})
    assert [each.text for each in ET.fromstring(body).iterfind(".//{*}Body")] == PAYLOADS[2:5]  # noqa: S314 - from our own node


def test_a_consumer_that_leaves_in_the_middle_of_its_response_costs_no_attempt(node):
    for _ in range(6):
        node.call("PUT", "/jobs/enqueue", {"payload": "p" * 900_000})
    with socket.socket() as consumer:
        consumer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        consumer.connect((node.host, node.port))
        consumer.sendall(b'POST /jobs/dequeue HTTP/1.1\r\nHost: a\r\nContent-Length: 12\r\n\r\n{"count":12}')
        assert consumer.recv(12) == b"HTTP/1.1 200"
    eventually(lambda: node.call("GET", "/jobs/stats").body["jobs"]["QUEUED"] == 12)
    assert node.call("GET", "/jobs/1").body["attempt"] == 0


def test_a_blocked_tls_write_can_be_repeated_with_one_piece_of_the_spool():
    """OpenSSL fails if the repetition is shorter than what it has already encrypted."""
    connection = SimpleNamespace(_sslobj=SimpleNamespace(write=len))
    assert 0 < TlsSocket.send_now(connection, bytes(1_000_000)) <= PIECE_BYTES


def test_a_dequeue_with_thousands_of_types_keeps_waiting_beside_large_requests(start_node):
    node = start_node(body_bytes_max=10_000_000)
    body = {"types": [f"tasks.module.name_{number}" for number in range(2_000)], "wait": 60}
    with closing(HTTPConnection(node.host, node.port, timeout=60)) as consumer:
        consumer.request("POST", "/jobs/dequeue", json.dumps(body))
        eventually(lambda: b'cqueue_consumers_waiting{transport="http"} 1' in node.ask("GET", "/metrics").data)
        assert node.call("PUT", "/jobs/enqueue", {"payload": "p" * 3_000_000}).status == 201
        node.call("PUT", "/jobs/enqueue", {"type": body["types"][0]})
        assert json.load(consumer.getresponse())["id"] == 2


def test_a_large_request_that_waits_for_its_next_job_gives_way_to_other_large_requests(start_node):
    """Together, the two requests are above any budget."""
    node = start_node(body_bytes_max=10_000_000)
    node.call("PUT", "/jobs/enqueue", {})
    token = node.call("POST", "/jobs/dequeue", {}).body["lease_token"]
    body = {"lease_token": token, "result": "r" * 9_000_000, "next": {"wait": 60}}
    with closing(HTTPConnection(node.host, node.port, timeout=60)) as consumer:
        consumer.request("POST", "/jobs/1/conclude", json.dumps(body))
        eventually(lambda: node.call("GET", "/jobs/stats").body["jobs"]["CONCLUDED"])
        assert node.call("PUT", "/jobs/enqueue", {"payload": "p" * 9_000_000}).status == 201
        assert json.load(consumer.getresponse())["next"] is None
