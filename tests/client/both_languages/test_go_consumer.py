"""Runs the consumer of docs/other-languages/consumers.md through scenarios, on three nodes that require tokens.

The consumer runs one job at a time from one queue, and has no steps, progress or prefetching. So it runs those shared
scenarios that need none of these, and its own in go/scenarios.yaml. The Python client makes the calls of a scenario.
"""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from tests.client.both_languages.scenarios import FOLDER, SCENARIOS, Driver, Scenario
from tests.docs.examples import DOCS
from tests.harness.fixtures import StartCluster
from tests.harness.processes import environment
from tests.server.web.callers import Callers
from tests.support import do_without

SHARED: Final = {scenario["name"]: scenario for scenario in SCENARIOS}
OWN: Final = yaml.safe_load((FOLDER / "go" / "scenarios.yaml").read_bytes())


class GoDriver(Driver):
    """Starts the consumer in Go as the worker of a scenario. token: that of the consumer."""

    def __init__(self, folder: Path, token: str, cleanup: ExitStack) -> None:
        if shutil.which("go") is None:
            do_without("no Go (`make tools` installs it)")
        shutil.copy(DOCS / "other-languages/consumer.go", folder)
        shutil.copy(FOLDER / "go" / "handlers.go", folder)
        subprocess.run(["go", "build", "-o", "consumer", "consumer.go", "handlers.go"], cwd=folder, check=True)
        self._program, self._token = folder / "consumer", token
        super().__init__("python", folder, cleanup)

    def start(self, mode: str, arguments: list[Any], cleanup: ExitStack) -> subprocess.Popen[str]:
        """See `Driver`."""
        if mode != "work":
            return super().start(mode, arguments, cleanup)
        nodes, *others = arguments
        command = [self._program, *map(json.dumps, others)]
        variables = environment(CQUEUE_NODE=nodes, CQUEUE_TOKEN=self._token)
        process = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        cleanup.callback(process.communicate)
        cleanup.callback(process.kill)
        return process


@pytest.fixture
def run(start_cluster: StartCluster, tmp_path: Path, cleanup: ExitStack) -> Callable[..., None]:
    """Runs scenarios one after the other. They share the cluster and the compiled program, which cost the most."""
    callers = Callers(tmp_path)
    admin, consumer = callers.add("admin", "admin"), callers.add("go", "consumer")
    cluster = start_cluster(patient=False, tokens=str(callers.path))
    for node in cluster.nodes:
        node.client.token = admin
    driver = GoDriver(tmp_path, consumer, cleanup)

    def run_all(*scenarios: dict[str, Any]) -> None:
        for scenario in scenarios:
            print("---", scenario["name"])  # noqa: T201 - pytest shows it with a failure
            leader = cluster.leader()
            with ExitStack() as stack:
                running = Scenario(driver, scenario, [leader, *cluster.others(leader)], stack)
                for step in scenario["steps"]:
                    running.run(step)

    return run_all


@pytest.mark.long
def test_the_consumer_outlasts_refusals_lost_responses_and_failing_nodes(run: Callable[..., None]) -> None:
    """The leader is killed in the last scenario."""
    names = (
        "A worker whose queue has an invalid name ends with an error",
        "A worker with the address of another server ends with an error",
        "A result that is too large for a proxy fails only its own job",
        "A worker outlasts the refusals of a proxy",
        "A worker starts although its first node refuses the token",
        "A worker survives lost answers",
        "A second signal ends a worker at once",
        "After its grace a worker gives back the job of a handler that does not stop, and ends",
        "Nothing is lost when the leader is killed",
    )
    run(*OWN, *(SHARED[name] for name in names))


@pytest.mark.realtime
def test_the_consumer_keeps_its_leases_and_stops_in_time(run: Callable[..., None]) -> None:
    names = (
        "Leases are extended while a handler runs",
        "A handler learns that its job was cancelled",
        "A handler learns that it has lost the lease",
        "A worker ends in time if no node answers any more",
    )
    run(*(SHARED[name] for name in names))
