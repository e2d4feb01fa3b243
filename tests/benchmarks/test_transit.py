"""A small version of `benchmarks.node.transit`: the memory of a node does not grow with the number of its clients."""

from __future__ import annotations

import pytest

from benchmarks.node import transit
from benchmarks.node.transit import MIB

CLIENTS = 32


@pytest.mark.usefixtures("subprocesses")
def test_no_kind_of_large_request_takes_much_memory():
    """With a copy for each client, each kind would take between 30 and 200 MiB. The log keeps the uploads."""
    with transit.running(limit_bytes=transit.FULL_BYTES * 2) as node:
        for name, client in transit.kinds_of(transit.prepare(node, jobs=64, steps=4)).items():
            grown = transit.measure(node, client, CLIENTS)
            logged_bytes = CLIENTS * transit.UPLOAD_BYTES if name.startswith("upload o") else 0
            assert set(grown.statuses) <= {0, 200, 201}, name
            assert grown.web_bytes < 24 * MIB, name
            assert grown.replica_bytes < 24 * MIB + logged_bytes, name
