"""The fixtures of the tests for macOS and Windows, which use nothing of the other tests: those need Linux.

    make systems                                                  on macOS
    pytest --confcutdir tests/system tests/system               on Windows, with TEST_NODE

Windows runs no node, so `TEST_NODE` has to name one there, for example in WSL. The tests delete the jobs in that
node's queue `default`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from cqueue import Client
from tests.system.running import Machine


@pytest.fixture(scope="session")
def subprocesses() -> None:
    """As in tests/harness/tiers.py, which is not loaded on macOS and Windows."""


@pytest.fixture
def machine(subprocesses: None, platform: str, tmp_path: Path) -> Iterator[Machine]:
    """The system of the test, with an empty folder."""
    with ExitStack() as cleanup:
        yield Machine(platform, tmp_path, cleanup)


@pytest.fixture
def client(machine: Machine, request: pytest.FixtureRequest) -> Iterator[Client]:
    """A client of a node with an empty queue `default`. The processes of `machine` talk to the same node."""
    address = os.environ.get("TEST_NODE") or request.getfixturevalue("cqueue_queue").address
    machine.variables["CQUEUE_NODE"] = address
    with Client(address) as opened:
        yield opened
        opened.purge_queue("default", statuses=["SCHEDULED", "QUEUED"])
