"""schemathesis checks the responses of a real node against its OpenAPI document.

It generates valid and invalid requests from the document, follows the document's links from job to job, and checks the
status, the content type, the headers and the body of each response.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.fixtures import StartNode
from tests.harness.processes import Node

HERE = Path(__file__).parent
PROBE_S = 1_800
"""A probe takes one or two minutes, but up to ten on a slow machine beside other tiers of tests."""
JOBS = 1_000
"""So that a dequeue finds one."""
SEEDS = (1, 2, 3, 4)
"""A walk along the links can end after about 20 scenarios, whatever `max-examples` says, and so miss a link."""
LIFE = {
    "PUT /jobs/enqueue 201",
    "POST /jobs/dequeue 200",
    "GET /jobs/{id} 200",
    "GET /jobs/{id}/history 200",
    "GET /jobs/{id}/explain 200",
    "POST /jobs/{id}/conclude 200",
    "POST /jobs/{id}/fail 200",
    "POST /jobs/{id}/extend 200",
    "POST /jobs/{id}/progress 200",
    "POST /jobs/{id}/cancel 200",
    "DELETE /jobs/{id} 204",
    "PATCH /queues/{name} 200",
    "GET /queues/{name} 200",
}
"""What must have come up by links alone; otherwise the probe has only asked about jobs that do not exist."""


pytestmark = [pytest.mark.probe, pytest.mark.timeout(PROBE_S + 20)]


def probe(node: Node, seen: Path, *options: str) -> None:
    """Run schemathesis. It writes the responses that it reached through links to `seen`."""
    asked = subprocess.run(
        [
            str(Path(sys.executable).with_name("schemathesis")),
            "--config-file",
            str(HERE / "schemathesis.toml"),
            "run",
            f"http://127.0.0.1:{node.port}/openapi.json",
            *options,
            "--no-color",
        ],
        capture_output=True,
        cwd=HERE.parents[2],
        env=os.environ | {"SCHEMATHESIS_HOOKS": "tests.compatibility.api.hooks", "SEEN_BY_LINKS": str(seen)},
        text=True,
        timeout=PROBE_S,
        check=False,
    )
    assert asked.returncode == 0, asked.stdout + asked.stderr
    assert "request_failed" not in node.log
    assert node.ask("GET", "/readyz").status == 200


def test_a_node_responds_as_documented(start_node: StartNode, tmp_path: Path) -> None:
    """No 500, no undocumented status or error code, and no body with another schema."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{}] * JOBS)
    probe(node, tmp_path / "seen", "--phases=examples,coverage,fuzzing")


def test_links_cover_the_life_cycle_of_a_job(start_node: StartNode, tmp_path: Path) -> None:
    """Each link leads to a documented response, and together they reach everything in `LIFE`."""
    reached = set()
    for seed in SEEDS:
        node, seen = start_node(), tmp_path / f"seen-{seed}"
        node.call("PUT", "/jobs/enqueue", [{}] * JOBS)
        probe(node, seen, "--phases=stateful", f"--seed={seed}")
        reached.update(seen.read_text(encoding="utf-8").splitlines())
    assert reached >= LIFE
