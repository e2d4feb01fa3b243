"""An empty queue, and the fixtures that start real processes."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from tests.harness.fixtures import cleanup, ports, start_cluster, start_command, start_node
from tests.worker.conftest import still_clock

__all__ = ["cleanup", "ports", "start_cluster", "start_command", "start_node", "still_clock"]


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue, for one test."""
    with testing.queue() as queue:
        yield queue
