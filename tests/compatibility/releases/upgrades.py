"""Changes the version that a node runs."""

from __future__ import annotations

from collections.abc import Mapping

from tests.harness.processes import Node


def restart(node: Node, version: Mapping[str, str]) -> None:
    """Stop a node gracefully, and start another version in its place; {} is the current one."""
    assert node.stop() == 0
    install(node, version)
    node.start_ready()


def install(node: Node, version: Mapping[str, str]) -> None:
    """Change the version that a node runs from its next start on."""
    node.variables = {name: value for name, value in node.variables.items() if "PYTHON" not in name} | dict(version)
