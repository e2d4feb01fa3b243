"""The image's health check with real nodes: it reports the result of `GET /readyz`, also over TLS."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tests.harness.fixtures import StartNode
from tests.harness.https import DevCa
from tests.harness.processes import HOST, Node, Ports
from tests.support import eventually

CHECK: Final = Path(__file__).parents[2] / "deploy" / "docker" / "healthcheck.py"


def exit_code_of(node: Node, **variables: str) -> int:
    """The exit code of the check for a node; it must not print a traceback."""
    done = subprocess.run(
        [sys.executable, "-IS", str(CHECK)],
        env={"PATH": os.environ["PATH"], "CQUEUE_PORT": str(node.port), **variables},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert "Traceback" not in done.stderr
    return done.returncode


def test_a_running_node_is_healthy(start_node: StartNode) -> None:
    """Over plain HTTP; a stopped node is not."""
    node = start_node()
    assert exit_code_of(node) == 0
    node.kill()
    assert exit_code_of(node) == 1


def test_a_node_without_a_leader_is_not_healthy(start_node: StartNode, ports: Ports) -> None:
    """It answers that it is not ready."""
    own, absent = (f"{HOST}:{ports.reserve()}" for _ in range(2))
    node = start_node(wait=False, raft_addr=own, peers=absent, cluster_secret="0" * 32)
    eventually(lambda: node.call("GET", "/livez").status == 200, within_s=60, ignoring=OSError)
    assert exit_code_of(node) == 1


def test_a_node_with_tls_is_healthy(start_tls: Callable[..., Node]) -> None:
    """Whatever host its certificate is for."""
    assert exit_code_of(start_tls()) == 0


def test_the_check_sends_a_client_certificate_if_configured(start_node: StartNode, ca: DevCa) -> None:
    """The environment names it; without it, the check fails."""
    node = start_node(tls=ca.trust(ca), **ca.flags, tls_client_ca=ca.ca)
    assert exit_code_of(node) == 1
    assert exit_code_of(node, CQUEUE_CERT=ca.cert, CQUEUE_KEY=ca.key) == 0
