"""The compose files match their schema, grant no privileges, and name only files and settings that exist."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from cqueue.server.node import config, supervisor
from tests.deploy.platforms.guides import block

ROOT: Final = Path(__file__).parents[2]
FILES: Final = ("compose.yaml", "compose.cluster.yaml")

each_file = pytest.mark.parametrize("file", FILES)


def given_compose(file: str) -> dict[str, Any]:
    """The parsed file, with its anchors resolved."""
    compose: dict[str, Any] = yaml.safe_load((ROOT / file).read_text())
    return compose


def given_nodes() -> dict[str, dict[str, Any]]:
    """The services of both files that run a node, by file and name."""
    return {
        f"{file} {name}": service
        for file in FILES
        for name, service in given_compose(file)["services"].items()
        if name.startswith("node")
    }


@pytest.mark.usefixtures("subprocesses")
@each_file
def test_the_file_matches_the_schema(file: str) -> None:
    """That of the Compose Specification."""
    done = subprocess.run(
        [sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.compose-spec", str(ROOT / file)],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout


@each_file
def test_no_container_has_privileges(file: str) -> None:
    """No capabilities, a read-only root file system, a user other than root, and ports on 127.0.0.1 only."""
    compose = given_compose(file)
    for name, service in compose["services"].items():
        assert service["read_only"] is True, name
        assert service["cap_drop"] == ["ALL"], name
        assert service["security_opt"] == ["no-new-privileges:true"], name
        # The user of cqueue's own image is set in the Dockerfile.
        assert "cqueue" in service["image"] or re.fullmatch(r"[1-9]\d*:\d+", service["user"]), name
        assert all(port.startswith("127.0.0.1:") for port in service.get("ports", [])), name
    assert "USER 10001:10001" in (ROOT / "Dockerfile").read_text()


@each_file
def test_images_are_named_with_registry_and_version(file: str) -> None:
    """Podman requires the registry. `cqueue:local` is built."""
    for name, service in given_compose(file)["services"].items():
        image = re.sub(r"\$\{\w+:-(.+)\}", r"\1", service["image"])
        assert image == "cqueue:local" or re.fullmatch(r"docker\.io/[\w-]+/[\w-]+:v?\d[\d.]*", image), name
    bases = re.findall(r"^FROM (\S+)", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    assert {base.split("/")[0] for base in bases} == {"docker.io"}


@each_file
def test_every_mounted_folder_and_volume_exists(file: str) -> None:
    """And every declared volume is used."""
    compose = given_compose(file)
    sources = {mount.split(":")[0] for service in compose["services"].values() for mount in service.get("volumes", [])}
    folders = {source for source in sources if source.startswith("./")}
    assert {folder for folder in folders if not (ROOT / folder).is_dir()} == set()
    assert sources - folders == set(compose["volumes"])


def test_the_variables_of_every_node_are_valid_settings() -> None:
    """Each node is durable, and the peers of a node in the cluster are the two others."""
    members = []
    for name, service in given_nodes().items():
        # With the defaults that compose uses for variables that the host does not set.
        variables = {key: re.sub(r"\$\{\w+:?-([^}]*)\}", r"\1", value) for key, value in service["environment"].items()}
        if variables.pop("CQUEUE_CLUSTER_SECRET_FILE", None):
            variables["CQUEUE_CLUSTER_SECRET"] = "0" * config.SECRET_CHARS_MIN
        assert set(variables) <= {config.variable_of(setting) for setting in config.Settings.__dataclass_fields__}
        settings = config.load({}, variables)
        assert settings.mode == "durable", name
        if settings.is_cluster:
            members.append(settings)
    ids = {settings.node_id for settings in members}
    assert len(ids) == 3
    assert all(set(settings.peers) == ids - {settings.node_id} for settings in members)


def test_the_grace_period_is_longer_than_a_node_takes_to_stop() -> None:
    """After it, the engine kills the container."""
    for name, service in given_nodes().items():
        grace_s = int(service["stop_grace_period"].removesuffix("s"))
        assert grace_s > supervisor.STOP_S_MAX, name


def test_prometheus_and_the_proxy_know_every_node() -> None:
    """And Grafana reads from Prometheus."""
    services = given_compose("compose.cluster.yaml")["services"]
    nodes = {f"{name}:3000" for name in services if name.startswith("node")}
    prometheus = yaml.safe_load((ROOT / "deploy" / "prometheus" / "prometheus.yml").read_text())
    (scrape,) = prometheus["scrape_configs"]
    assert set(scrape["static_configs"][0]["targets"]) == nodes
    proxy = (ROOT / "deploy" / "haproxy" / "haproxy.cfg").read_text()
    assert set(re.findall(r"^ +server \S+ (\S+)$", proxy, re.MULTILINE)) == nodes
    provisioning = ROOT / "deploy" / "grafana" / "provisioning"
    (source,) = yaml.safe_load((provisioning / "datasources" / "prometheus.yml").read_text())["datasources"]
    assert source["url"] == "http://prometheus:9090"
    assert "prometheus" in services


def test_the_file_in_the_manual_runs_the_node_as_our_own_file_does() -> None:
    services = yaml.safe_load(block("production/docker.md", "services:"))["services"]
    ours = given_compose("compose.yaml")["services"]["node"]

    for key in ("environment", "volumes", "restart", "stop_grace_period"):
        assert services["node"][key] == ours[key]
    assert services["node"]["ports"] == ["127.0.0.1:3000:3000"]
    assert services["worker"]["environment"] == {"CQUEUE_NODE": "node:3000"}
