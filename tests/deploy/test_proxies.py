"""Proxies in front of nodes, as deploy/ configures them, repeat no enqueue and fail no request."""

from __future__ import annotations

import re
import shutil
import signal
import socket
import threading
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import urllib3

from tests.deploy.proxies import haproxy, nginx, wait_ready
from tests.harness.fixtures import Ports, StartCommand, StartNode
from tests.harness.processes import Node
from tests.support import do_without, eventually


def cutter(node: Node) -> ThreadingHTTPServer:
    """Passes requests on to a node. Of a PUT it loses the answer, as a node that dies at that moment."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def pass_on(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            answer = urllib3.request(self.command, node.url + self.path, body=body, headers=dict(self.headers))
            self.close_connection = self.command == "PUT"
            if not self.close_connection:
                self.send_response(answer.status)
                self.send_header("Content-Length", str(len(answer.data)))
                self.end_headers()
                self.wfile.write(answer.data)

        def do_GET(self) -> None:
            self.pass_on()

        def do_PUT(self) -> None:
            self.pass_on()

        def log_message(self, *_: object) -> None:
            """Log nothing."""

    return ThreadingHTTPServer(("127.0.0.1", 0), Handler)


def enqueue(url: str) -> int:
    """Enqueue a job without a key; returns the status. HAProxy can also close the connection without an answer."""
    try:
        return urllib3.request("PUT", f"{url}/jobs/enqueue", json={}, retries=False).status
    except urllib3.exceptions.ProtocolError:
        return 0


@pytest.mark.parametrize("command", [nginx, haproxy], ids=["nginx", "haproxy"])
def test_each_request_makes_one_job(
    start_node: StartNode,
    start_command: StartCommand,
    ports: Ports,
    tmp_path: Path,
    command: Callable[[Path, int, list[str]], list[str]],
) -> None:
    """Although a node dies while it answers. The proxy then does not repeat the request."""
    if shutil.which(command.__name__) is None:
        pytest.skip(f"no {command.__name__} on this machine")
    node, port = start_node(), ports.reserve()
    with cutter(node) as dying:
        threading.Thread(target=dying.serve_forever, daemon=True).start()
        start_command(command(tmp_path, port, [f"127.0.0.1:{dying.server_port}", f"{node.host}:{node.port}"]))
        url = f"http://127.0.0.1:{port}"
        wait_ready(port)
        statuses = [enqueue(url) for _ in range(4)]
        dying.shutdown()
    assert set(statuses) > {201}
    assert len(node.call("GET", "/jobs").body["jobs"]) == len(statuses)


@pytest.fixture
def start_proxy(start_command, ports, tmp_path):
    def start(command, *node_ports):
        if shutil.which(command.__name__) is None:
            do_without(f"no {command.__name__} (`make tools` installs it)")
        port = ports.reserve()
        proxy = start_command(command(tmp_path, port, [f"127.0.0.1:{each}" for each in node_ports]))
        wait_ready(port)
        return proxy, port

    return start


def send(port, path, body, length=None):
    connection = socket.create_connection(("127.0.0.1", port), timeout=60)
    head = f"POST {path} HTTP/1.1\r\nHost: queue\r\nContent-Length: {length or len(body)}\r\n\r\n"
    connection.sendall(f"{head}{body}".encode())
    return connection


@pytest.mark.parametrize("command", [nginx, haproxy])
def test_a_closed_port_and_a_half_closed_client_fail_no_enqueue(start_node, start_proxy, ports, command):
    _, port = start_proxy(command, start_node().port, ports.reserve())
    assert [enqueue(f"http://127.0.0.1:{port}") for _ in range(4)] == [201] * 4
    with send(port, "/jobs/enqueue", "{}") as connection:
        connection.shutdown(socket.SHUT_WR)
        assert connection.recv(12) == b"HTTP/1.1 201"


@pytest.mark.parametrize("command", [nginx, haproxy])
def test_a_consumer_that_has_left_waits_no_longer(start_node, start_proxy, command):
    node = start_node()
    _, port = start_proxy(command, node.port)

    def count_waiting():
        metrics = urllib3.request("GET", f"{node.url}/metrics").data.decode()
        return sum(map(float, re.findall(r"^cqueue_consumers_waiting\S* (\S+)$", metrics, re.MULTILINE)))

    with send(port, "/jobs/dequeue", '{"wait": 60}'), send(port, "/jobs/fail", '{"ids": [9], "next": {"wait": 60}}'):
        eventually(lambda: count_waiting() == 2)
    eventually(lambda: count_waiting() == 0, within_s=30)


@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "a"}])
def test_nginx_passes_on_the_503_of_the_last_node(start_node, start_proxy, headers):
    node = start_node(max_jobs=1)
    node.call("PUT", "/jobs/enqueue")
    _, port = start_proxy(nginx, node.port)
    response = urllib3.request("POST", f"http://127.0.0.1:{port}/jobs/enqueue", headers=headers, retries=False)
    assert (response.status, response.json()["code"]) == (503, "queue_full")


@pytest.mark.realtime
def test_haproxy_lets_a_stopping_node_finish_a_request(start_node, start_proxy):
    node = start_node()
    proxy, port = start_proxy(haproxy, node.port)
    with send(port, "/jobs/enqueue", "{", length=2) as connection:
        wait_ready(port)
        node.send_signal(signal.SIGTERM)
        eventually(lambda: "nodes/node1" in proxy.log)
        connection.sendall(b"}")
        assert connection.recv(12) == b"HTTP/1.1 201"


@pytest.mark.realtime
def test_a_stopping_node_takes_one_more_request_on_a_new_connection_and_on_that_of_a_proxy(start_node):
    node = start_node()
    with closing(HTTPConnection(node.host, node.port)) as new, closing(HTTPConnection(node.host, node.port)) as used:
        new.connect()
        used.request("GET", "/livez", headers={"X-Forwarded-For": "127.0.0.1"})
        used.getresponse().read()
        with send(node.port, "/jobs/dequeue", '{"wait": 60}') as waiting:
            node.send_signal(signal.SIGTERM)
            assert waiting.recv(12) == b"HTTP/1.1 204"
        for connection in (new, used):
            connection.request("POST", "/jobs/enqueue")
            with connection.getresponse() as response:
                assert (response.status, response.will_close) == (201, True)
