"""Provides a project with the package."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from cqueue.testing import LocalQueue
from tests.compatibility.releases.conftest import older
from tests.harness.processes import START_S
from tests.javascript.package import installed, start
from tests.javascript.programs import HEAD, Run

__all__ = ["older"]


@pytest.fixture
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A project with the package."""
    return installed(tmp_path_factory.getbasetemp())


@pytest.fixture
def run(q: LocalQueue, project: Path, cleanup: ExitStack) -> Run:
    """Runs a program to its end. Returns what the program has shown."""

    def run(program: str, *, status: int = 0) -> list[Any]:
        process = start(HEAD + program, q.address, project, cleanup)
        printed, _ = process.communicate(timeout=START_S)
        assert process.returncode == status
        return [json.loads(line) for line in printed.splitlines()]

    return run
