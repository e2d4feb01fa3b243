"""Imports the fixtures that start real processes."""

from __future__ import annotations

from tests.harness.fixtures import cleanup, ports, start_cluster, start_command

__all__ = ["cleanup", "ports", "start_cluster", "start_command"]
