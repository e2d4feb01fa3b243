"""Imports the fixtures that start real processes."""

from __future__ import annotations

from tests.harness.fixtures import cleanup, ports, start_cluster, start_command, start_node

__all__ = ["cleanup", "ports", "start_cluster", "start_command", "start_node"]

collect_ignore = ["project"]
"""Django runs the tests of that project, in an environment of its own."""
