"""Imports the fixtures that start real processes."""

from tests.harness.fixtures import cleanup

__all__ = ["cleanup"]
