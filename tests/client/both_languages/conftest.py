"""Provides a node that most scenarios share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.harness.processes import Node, Ports


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """A node without authentication."""
    with ExitStack() as stack:
        kept = Ports()
        stack.callback(kept.close)
        node = Node(kept, tmp_path_factory.mktemp("node") / "node.log", {})
        stack.callback(node.close)
        node.start_ready()
        yield node
