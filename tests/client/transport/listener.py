"""A server that gives fixed responses, and records its connections."""

from __future__ import annotations

import os
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager

ADDED = b'HTTP/1.1 201 CREATED\r\nContent-Type: application/json\r\nContent-Length: 8\r\n\r\n{"id":1}'


class Listener:
    """A server that is not a node. heads: those of the received requests."""

    def __init__(self, answers: int, tls: ssl.SSLContext | None = None) -> None:
        self.heads: list[bytes] = []
        self._answers, self._tls = answers, tls
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._socket.getsockname()[1]}"

    def run(self) -> None:
        """Answer a number of requests on each connection, then close it; over TLS, send an invalid record."""
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            with connection:
                try:
                    self._serve(
                        connection if self._tls is None else self._tls.wrap_socket(connection, server_side=True)
                    )
                except OSError:
                    continue  # the client has rejected the certificate

    def _serve(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as received:
            for number in range(self._answers + 1):
                head = b""
                while not head.endswith(b"\r\n\r\n"):
                    line = received.readline()
                    if not line:
                        return
                    head += line
                length = next(
                    int(line[15:]) for line in head.lower().splitlines() if line.startswith(b"content-length:")
                )
                received.read(length)
                self.heads.append(head)
                if number < self._answers:
                    connection.sendall(ADDED)
                elif self._tls is not None:
                    os.write(connection.fileno(), b"no record of TLS")

    def close(self) -> None:
        """Stop listening."""
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()


@contextmanager
def listening(answers: int, tls: ssl.SSLContext | None = None) -> Iterator[Listener]:
    """Run a listener in a thread."""
    listener = Listener(answers, tls)
    thread = threading.Thread(target=listener.run)
    thread.start()
    try:
        yield listener
    finally:
        listener.close()
        thread.join()
