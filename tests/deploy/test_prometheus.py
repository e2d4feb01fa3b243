"""A real Prometheus, configured as in deploy/, scrapes a real node: dashboard and alerts find their metrics."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import pytest
import yaml

from tests.docs.monitoring import EXPRESSIONS, PROMETHEUS
from tests.harness.client import Client, Unreachable
from tests.harness.fixtures import StartCommand, StartNode
from tests.harness.processes import HOST, Node, Ports
from tests.support import eventually

PROGRAM: Final = shutil.which("prometheus")
EVERY: Final = "200ms"
_NOT_HERE: Final = re.compile(r" [=>]=? ?0$|^cqueue_clock_offset_seconds|_expiry_")
"""Such an expression has data only when something is wrong, with other nodes, or with credentials that expire."""

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="no prometheus on this machine")


@pytest.fixture
def node(start_node: StartNode, tmp_path: Path) -> Node:
    """A node with a data directory, which some metrics need."""
    return start_node(data_dir=str(tmp_path / "data"))


@pytest.fixture
def prometheus(node: Node, start_command: StartCommand, ports: Ports, tmp_path: Path) -> Iterator[Client]:
    """A Prometheus that scrapes the node several times a second."""
    configuration: dict[str, Any] = yaml.safe_load((PROMETHEUS / "prometheus.yml").read_text())
    configuration["global"] = {"scrape_interval": EVERY, "scrape_timeout": EVERY, "evaluation_interval": EVERY}
    configuration["rule_files"] = [str(PROMETHEUS / name) for name in configuration["rule_files"]]
    configuration["scrape_configs"][0]["static_configs"] = [{"targets": [node.url.removeprefix("http://")]}]
    file = tmp_path / "prometheus.yml"
    file.write_text(yaml.safe_dump(configuration))
    port = ports.reserve()
    kept = f"--storage.tsdb.path={tmp_path / 'series'}"
    start_command([str(PROGRAM), f"--config.file={file}", kept, f"--web.listen-address={HOST}:{port}"])
    with closing(Client(HOST, port)) as client:
        eventually(lambda: client.ask("GET", "/-/ready").status == 200, within_s=60, ignoring=Unreachable)
        yield client


def test_every_panel_of_the_dashboard_has_data(node: Node, prometheus: Client) -> None:
    """Once jobs are done, except for panels that only show problems."""
    node.ask("PATCH", "/queues/default", {"max_depth": 1_000})
    node.ask("PUT", "/quotas/*", {"max_bytes": 100_000_000})
    filled_in = [
        each.replace("$job", "cqueue").replace("$queue", ".*").replace("$__rate_interval", "10s")
        for each in EXPRESSIONS
        if not _NOT_HERE.search(each)
    ]

    def without_figures() -> list[str]:
        """The expressions without data yet; rates need changes between two scrapes."""
        node.ask("PUT", "/jobs/enqueue")
        node.ask("POST", f"/jobs/{node.ask('POST', '/jobs/dequeue').body['id']}/conclude", {"run_seconds": 0})
        answers = {each: prometheus.ask("GET", f"/api/v1/query?query={quote(each)}").body for each in filled_in}
        return [each for each, answer in answers.items() if not answer["data"]["result"]]

    eventually(lambda: not without_figures(), within_s=60)


def test_all_alerts_are_evaluated_and_none_fires_on_a_healthy_node(prometheus: Client) -> None:
    """Prometheus accepts the rules."""

    def rules() -> set[tuple[str, str]]:
        groups = prometheus.ask("GET", "/api/v1/rules").body["data"]["groups"]
        return {(rule["health"], rule["state"]) for group in groups for rule in group["rules"]}

    eventually(lambda: rules() == {("ok", "inactive")}, within_s=60)
