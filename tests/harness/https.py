"""Certificates of `cqueue tls dev-ca`, and TLS connections that use them."""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import pytest

from tests.harness import preloaded
from tests.harness.fixtures import StartNode
from tests.harness.processes import HOST, Node, environment

ANSWER_S: Final = 30.0
_NAME: Final = "127.0.0.1"


class DevCa:
    """A development CA with one certificate for 127.0.0.1. A new instance replaces the files in its directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        arguments = ["tls", "dev-ca", directory, "--host", f"{_NAME},localhost", "--force"]
        preloaded.run(arguments, environment()).check_returncode()
        self.ca, self.cert, self.key = (str(directory / name) for name in ("ca.pem", f"{_NAME}.pem", f"{_NAME}.key"))

    @property
    def flags(self) -> dict[str, str]:
        """The settings of a node with its certificate."""
        return {"tls_cert": self.cert, "tls_key": self.key}

    @property
    def der(self) -> bytes:
        """The current certificate in DER format."""
        return ssl.PEM_cert_to_DER_cert(Path(self.cert).read_text())

    def trust(self, other: DevCa | None = None) -> ssl.SSLContext:
        """The TLS context of a client that trusts this CA, and sends the certificate of `other`, if any."""
        context = ssl.create_default_context(cafile=self.ca)
        if other is not None:
            context.load_cert_chain(other.cert, other.key)
        return context


def connected(node: Node, context: ssl.SSLContext) -> ssl.SSLSocket:
    """A TLS connection that raises an error if the node closes it without a `close_notify` alert."""
    connection = socket.create_connection((HOST, node.port), timeout=ANSWER_S)
    return context.wrap_socket(connection, server_hostname=HOST, suppress_ragged_eofs=False)


def shown(node: Node, context: ssl.SSLContext) -> bytes:
    """The certificate that a node uses for new connections, in DER format."""
    with connected(node, context) as connection:
        return connection.getpeercert(binary_form=True) or b""


def request(method: str, path: str, body: Any = None) -> bytes:
    """The bytes of an HTTP request."""
    data = b"" if body is None else json.dumps(body).encode()
    kind = "Content-Type: application/json\r\n" if data else ""
    return f"{method} {path} HTTP/1.1\r\nHost: x\r\n{kind}Content-Length: {len(data)}\r\n\r\n".encode() + data


def is_let_in(node: Node, context: ssl.SSLContext) -> bool:
    """Whether a client is answered. In TLS 1.3, its handshake ends before the node verifies its certificate."""
    with connected(node, context) as connection:
        connection.sendall(request("GET", "/livez"))
        return connection.recv(65_536).startswith(b"HTTP/1.1 200")


def answers(connection: ssl.SSLSocket, count: int) -> list[bytes]:
    """The status lines of the next answers."""
    lines = []
    with connection.makefile("rb") as file:
        for _ in range(count):
            lines.append(file.readline().strip())
            length = 0
            while (line := file.readline().strip()) != b"":
                if line.lower().startswith(b"content-length:"):
                    length = int(line.partition(b":")[2])
            file.read(length)
    return lines


@pytest.fixture
def ca(tmp_path: Path) -> DevCa:
    """Certificates for the node."""
    return DevCa(tmp_path / "tls")


@pytest.fixture
def start_tls(start_node: StartNode, ca: DevCa) -> Callable[..., Node]:
    """Starts nodes that serve HTTPS."""

    def started(**settings: Any) -> Node:
        return start_node(tls=ca.trust(), **ca.flags, **settings)

    return started
