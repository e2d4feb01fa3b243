"""Trusts the file in `CQUEUE_CA` in addition to the system's CAs, but only for the nodes in `CQUEUE_NODE`.

The addresses decide, because the processes of a worker pass the addresses from that variable to their clients.
"""

import os
from typing import TYPE_CHECKING

from cqueue import logs
from cqueue.client.transport.credentials import Tls, log
from cqueue.client.transport.node_urls import urls_of
from cqueue.client.transport.wire import Address, address_of
from cqueue.text.addresses import NODE_VARIABLE

if TYPE_CHECKING:
    from ssl import SSLContext


class EnvironmentCa:
    """Both variables as a new client finds them. A client with its own `ca_file` ignores them."""

    def __init__(self, tls: Tls) -> None:
        path = os.environ.get("CQUEUE_CA", "").strip() if tls.ca_file is None else ""
        self._path = path and os.path.abspath(path)  # noqa: PTH100 - the client does not load pathlib
        self._nodes = os.environ.get(NODE_VARIABLE, "")
        self._tls = tls
        self._context: SSLContext | None = None

    def context_for(self, address: Address) -> SSLContext | None:
        """The context for a node of `CQUEUE_NODE`; None for other nodes, or if the file has never been usable."""
        if not self._path or not self._covers(address):
            return None
        try:
            # `context` is cached until a file changes, so each new connection can check for a renewed file.
            self._context = self._tls._replace(added_ca_file=self._path).context()
        except OSError as error:
            if self._context is None:
                logs.warn_once(log, "ca_file_ignored", variable="CQUEUE_CA", file=self._path, error=str(error))
        return self._context

    def _covers(self, address: Address) -> bool:
        try:
            nodes = [address_of(url) for url in urls_of([self._nodes])]
        except ValueError:
            return False
        return any((node.host, node.port) == (address.host, address.port) for node in nodes)
