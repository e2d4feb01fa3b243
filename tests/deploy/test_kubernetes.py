"""The Kubernetes resources match their schemas and each other, and configure valid nodes."""

from __future__ import annotations

import itertools
import os
import subprocess
from pathlib import Path
from typing import Any, Final

import kubernetes_validate
import pytest

from cqueue import __version__
from cqueue.server.node import config, supervisor
from cqueue.server.web.routes.route_spec import specs_of
from tests.deploy.manifests import FOREIGN, RELEASES, ROOT, given_one, given_resources
from tools.generators.openapi import given_app

SPECS: Final = specs_of(given_app())


def given_pod() -> dict[str, Any]:
    """The specification in the pod template."""
    pod: dict[str, Any] = given_one("StatefulSet")["spec"]["template"]["spec"]
    return pod


def given_environment(pod_name: str, tmp_path: Path) -> dict[str, str]:
    """The environment that the container's shell passes to `cqueue serve` in this pod. A script replaces `cqueue`."""
    (container,) = given_pod()["containers"]
    environment = {"POD_NAME": pod_name, "POD_NAMESPACE": "queues", "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    for entry in container["env"]:
        value = entry.get("value", environment.get(entry["name"]))
        for name, known in environment.items():
            value = value.replace(f"$({name})", known)
        environment[entry["name"]] = value
    (tmp_path / "cqueue").write_text('#!/bin/sh\n[ "$*" = serve ] && env\n')
    (tmp_path / "cqueue").chmod(0o700)
    done = subprocess.run(
        [*container["command"], *container["args"]],
        env=environment,
        capture_output=True,
        text=True,
        check=True,
        timeout=30,
    )
    return dict(line.split("=", 1) for line in done.stdout.splitlines())


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize(
    "folder", ["base", "components/monitoring", "components/archiver", "components/backup", "components/keda"]
)
def test_every_resource_matches_its_schema(folder: str, release: str) -> None:
    """Fields that Kubernetes does not know are errors."""
    own = [one for one in given_resources(folder) if one["kind"] not in FOREIGN]
    assert own
    for one in own:
        kubernetes_validate.validate(one, release, strict=True)


def test_the_image_has_the_version_of_the_package() -> None:
    """In the kustomization of the base."""
    (kustomization,) = [one for one in given_resources("base") if one["kind"] == "Kustomization"]
    assert [image["newTag"] for image in kustomization["images"]] == [__version__]


def test_git_ignores_the_secrets_of_overlays() -> None:
    """The operator creates these files in the folder of the overlay."""
    ignored = (ROOT / ".gitignore").read_text().splitlines()
    assert {
        f"/deploy/kubernetes/overlays/*/{name}" for name in ("cluster-secret", "tokens.toml", "*.token", "tls.key")
    } <= set(ignored)


@pytest.mark.usefixtures("subprocesses")
def test_the_pods_form_one_cluster(tmp_path: Path) -> None:
    """Each is a durable node with authentication; its peers are the other pods, by their stable names."""
    (tmp_path / "secret").write_text("0" * config.SECRET_CHARS_MIN)
    settings = []
    for number in range(given_one("StatefulSet")["spec"]["replicas"]):
        environment = given_environment(f"cqueue-{number}", tmp_path)
        # The secret is in a volume, and the image sets the address.
        environment |= {"CQUEUE_CLUSTER_SECRET_FILE": str(tmp_path / "secret"), "CQUEUE_ADDR": "0.0.0.0"}
        settings.append(config.load({}, environment))

    ids = {one.node_id for one in settings}
    assert ids == {f"cqueue-{number}.cqueue-raft.queues.svc.cluster.local:4000" for number in range(len(settings))}
    for one in settings:
        assert (one.mode, one.requires_authentication, set(one.peers)) == ("durable", True, ids - {one.node_id})


@pytest.mark.usefixtures("subprocesses")
def test_an_added_pod_has_all_earlier_pods_as_peers(tmp_path: Path) -> None:
    """Any of them may be the leader when `cqueue cluster add` runs."""
    peers = given_environment("cqueue-4", tmp_path)["CQUEUE_PEERS"].split(",")
    assert [peer.partition(".")[0] for peer in peers] == ["cqueue-0", "cqueue-1", "cqueue-2", "cqueue-3"]


def test_every_variable_is_a_setting_or_used_by_the_shell() -> None:
    """A node ignores a misspelt variable without an error."""
    (container,) = given_pod()["containers"]
    names = {entry["name"] for entry in container["env"]}
    settings = {config.variable_of(name) for name in config.Settings.__dataclass_fields__}
    assert {name for name in names if name.startswith(config.ENV_PREFIX)} <= settings
    assert all(f"${name}" in container["args"][0] for name in names - settings - {"POD_NAME"})


def test_service_links_are_disabled() -> None:
    """For a service `cqueue`, Kubernetes would set `CQUEUE_PORT` in each pod, which is a setting."""
    assert given_one("Service")["metadata"]["name"] == "cqueue"
    assert given_pod()["enableServiceLinks"] is False


def test_nodes_find_each_other_before_they_are_ready() -> None:
    """A node needs others to become ready, so all pods start in parallel, and their names resolve at once."""
    stateful = given_one("StatefulSet")["spec"]
    headless = given_one("Service", stateful["serviceName"])["spec"]
    assert stateful["podManagementPolicy"] == "Parallel"
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)


def test_the_grace_period_is_longer_than_a_node_takes_to_stop() -> None:
    """It includes the wait of the preStop hook. After it, Kubernetes kills the pod."""
    pod = given_pod()
    (container,) = pod["containers"]
    _, wait_s = container["lifecycle"]["preStop"]["exec"]["command"]
    longest_s = int(wait_s) + supervisor.STOP_S_MAX
    assert pod["terminationGracePeriodSeconds"] > longest_s


def test_selectors_and_ports_match_the_pods() -> None:
    """Those of the services, the disruption budget, the network policies and the service monitor."""
    stateful = given_one("StatefulSet")["spec"]
    labels = stateful["template"]["metadata"]["labels"]
    (container,) = given_pod()["containers"]
    ports = {port["name"] for port in container["ports"]}
    services = [one for one in given_resources("base") if one["kind"] == "Service"]
    for service in services:
        assert service["spec"]["selector"] == labels
        assert {port["targetPort"] for port in service["spec"]["ports"]} <= ports
    assert stateful["selector"]["matchLabels"] == labels
    assert given_one("PodDisruptionBudget")["spec"]["selector"]["matchLabels"] == labels
    for one in itertools.chain(*map(given_resources, ["base", "components/monitoring", "components/keda"])):
        if one["kind"] == "NetworkPolicy":
            assert one["spec"]["podSelector"]["matchLabels"] == labels
            rules = one["spec"]["ingress"] + one["spec"].get("egress", [])
            assert {port["port"] for rule in rules for port in rule["ports"]} <= {*ports, 53, 5353}
    (monitor,) = [one for one in given_resources("components/monitoring") if one["kind"] == "ServiceMonitor"]
    (watched,) = [
        service
        for service in services
        if service["metadata"].get("labels", {}).items() >= monitor["spec"]["selector"]["matchLabels"].items()
    ]
    (endpoint,) = monitor["spec"]["endpoints"]
    assert endpoint["port"] in {port["name"] for port in watched["spec"]["ports"]}
    assert "monitor" in (SPECS[f"GET {endpoint['path']}"].roles or ())


def test_probes_need_no_token() -> None:
    """Only readiness depends on the other nodes."""
    (container,) = given_pod()["containers"]
    asked = {probe: f"GET {container[probe]['httpGet']['path']}" for probe in container if probe.endswith("Probe")}
    assert asked == {
        "startupProbe": "GET /livez",
        "livenessProbe": "GET /livez",
        "readinessProbe": "GET /readyz",
    }
    assert all(SPECS[route].roles is None for route in asked.values())
