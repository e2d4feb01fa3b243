"""`CountingRelay`: passes TCP connections on to a server, and counts their bytes."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import Final

from benchmarks.harness.load import Address

_READ_BYTES: Final = 1 << 20


class CountingRelay(ThreadingTCPServer):
    """Listens on a free port of 127.0.0.1. `bytes` is the sum of both directions."""

    daemon_threads = True

    def __init__(self, target: Address) -> None:
        super().__init__(("127.0.0.1", 0), _Link)
        self.target = target
        self.bytes = 0
        self._lock = threading.Lock()

    def carry(self, source: socket.socket, target: socket.socket) -> None:
        """Copy one direction of a connection until it ends."""
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(_READ_BYTES):
                with self._lock:
                    self.bytes += len(data)
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class _Link(BaseRequestHandler):
    server: CountingRelay

    def handle(self) -> None:
        with socket.create_connection(self.server.target) as far:
            threading.Thread(target=self.server.carry, args=(far, self.request), daemon=True).start()
            self.server.carry(self.request, far)
