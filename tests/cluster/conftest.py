"""Fixtures that start real processes, and a queue in this process."""

from __future__ import annotations

from tests.harness.fixtures import cleanup, ports, start_cluster, start_command, start_node
from tests.worker.conftest import q, still_clock

__all__ = ["cleanup", "ports", "q", "start_cluster", "start_command", "start_node", "still_clock"]
