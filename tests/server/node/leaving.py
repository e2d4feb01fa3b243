"""Consumers that hang up while they wait."""

from __future__ import annotations

import json
import socket
import ssl
import struct
from typing import Any

from tests.harness.processes import Node


def given_consumer(
    node: Node,
    body: dict[str, Any],
    headers: str = "",
    receives_bytes: int = 0,
    *,
    tls: ssl.SSLContext | None = None,
    path: str = "/jobs/dequeue",
) -> socket.socket:
    """A consumer that has requested a job, and reads nothing yet."""
    connection = socket.socket()
    if receives_bytes:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receives_bytes)
    connection.connect((node.host, node.port))
    if tls is not None:
        connection = tls.wrap_socket(connection, server_hostname=node.host)
    text = json.dumps(body)
    connection.sendall(
        f"POST {path} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n{headers}"
        f"Content-Length: {len(text)}\r\n\r\n{text}".encode()
    )
    return connection


def reset(connection: socket.socket) -> None:
    """Reset the connection."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()
