"""Fixtures that start real processes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.harness.fixtures import StartNode
from tests.harness.processes import Node
from tests.node.https import DevCa


@pytest.fixture
def ca(tmp_path: Path) -> DevCa:
    """Certificates for the node."""
    return DevCa(tmp_path / "tls")


@pytest.fixture
def start_tls(start_node: StartNode, ca: DevCa) -> Callable[..., Node]:
    """Starts nodes that serve HTTPS."""

    def started(**settings: Any) -> Node:
        return start_node(tls=ca.trust(), **ca.flags, **settings)

    return started
