"""Proxies in front of nodes, as the guide configures them, send no enqueue twice."""

from __future__ import annotations

import re
import shutil
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import urllib3

from tests.harness.fixtures import Ports, StartCommand, StartNode
from tests.harness.processes import Node
from tests.support import eventually

ROOT = Path(__file__).parents[2]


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


def nginx(directory: Path, port: int, servers: list[str]) -> list[str]:
    """The command for nginx with the configuration in the guide."""
    text = (
        (ROOT / "docs" / "reference/deployment.md")
        .read_text(encoding="utf-8")
        .partition("```nginx\n")[2]
        .partition("```")[0]
    )
    text = re.sub(r" +server node\d:3000;\n", "", text).replace("listen 3000", f"listen 127.0.0.1:{port}")
    text = text.replace("upstream cqueue {", f"upstream cqueue {{ server {'; server '.join(servers)};")
    # Only root may create the default folders for temporary files.
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    folders = " ".join(f"{kind}_temp_path {directory}/{kind};" for kind in kinds)
    path = directory / "nginx.conf"
    path.write_text(
        f"daemon off; pid {directory}/pid; error_log stderr; events {{}} http {{ access_log off; {folders} {text} }}"
    )
    return ["nginx", "-p", str(directory), "-c", str(path)]


def haproxy(directory: Path, port: int, servers: list[str]) -> list[str]:
    """The command for HAProxy with the configuration in deploy/."""
    text = (ROOT / "deploy" / "haproxy" / "haproxy.cfg").read_text()
    text = re.sub(r"\n +server .*", "", text).replace("bind :3000", f"bind 127.0.0.1:{port}")
    text = text.replace("maxconn 20000", "maxconn 100")  # it needs two files for each
    path = directory / "haproxy.cfg"
    path.write_text(text + "".join(f"    server node{at} {each}\n" for at, each in enumerate(servers)))
    return ["haproxy", "-f", str(path)]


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
        eventually(
            lambda: urllib3.request("GET", f"{url}/readyz", retries=False).status == 200,
            ignoring=urllib3.exceptions.HTTPError,
        )
        statuses = [enqueue(url) for _ in range(4)]
        dying.shutdown()
    assert set(statuses) > {201}
    assert len(node.call("GET", "/jobs").body["jobs"]) == len(statuses)
