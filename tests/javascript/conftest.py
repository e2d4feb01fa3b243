"""Provides a queue, and a project with the package."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from tests.harness.fixtures import cleanup, ports, start_node
from tests.javascript.package import installed
from tests.versions.conftest import without_step_errors, without_steps

__all__ = ["cleanup", "ports", "start_node", "without_step_errors", "without_steps"]


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """An empty queue, for one test."""
    with testing.queue() as queue:
        yield queue


@pytest.fixture
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A project with the package."""
    return installed(tmp_path_factory.getbasetemp())
