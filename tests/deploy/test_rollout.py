"""A rollout on Kubernetes stops no pod while another one is down."""

import os
import subprocess

import pytest

from tests.deploy.test_kubernetes import DEPLOY, given_one, given_resources

KUBECTL = """#!/bin/sh
case "$*" in
  *statefulset*) printf '3 2 2 new' ;;
  *"get pods"*) cat pods ;;
  *eviction*) cut -d '"' -f 14 >> evicted ;;
esac
"""
OLD, NEW, OLD_DOWN, NEW_DOWN = "old True <none>", "new True <none>", "old False <none>", "new <none> <none>"
STOPPING = "old True 2027-01-31T03:17:00Z"


def test_kubernetes_itself_replaces_no_pod_and_puts_three_pods_into_three_zones():
    assert given_one("StatefulSet")["spec"]["updateStrategy"] == {"type": "OnDelete"}
    [zones] = [each for each in given_resources("overlays/three-zones") if each["kind"] == "StatefulSet"]
    [spread] = zones["spec"]["template"]["spec"]["topologySpreadConstraints"]
    assert (spread["minDomains"], spread["whenUnsatisfiable"]) == (3, "DoNotSchedule")


@pytest.mark.parametrize(
    ("pods", "evicted", "exit_code"),
    [
        ((NEW, NEW, NEW), [], 0),
        ((OLD, OLD, NEW), ["cqueue-1"], 1),
        ((OLD_DOWN, OLD, OLD), ["cqueue-0"], 1),
        ((NEW_DOWN, OLD, OLD), [], 1),
        ((NEW_DOWN, OLD_DOWN, OLD), [], 1),
        ((STOPPING, OLD, OLD), [], 1),
        ((OLD, OLD), [], 1),
    ],
)
def test_the_script_evicts_an_outdated_pod_only_if_all_others_are_ready(
    pods, evicted, exit_code, tmp_path, subprocesses
):
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    (tmp_path / "pods").write_text("".join(f"cqueue-{number} {pod}\n" for number, pod in enumerate(pods)))
    (tmp_path / "evicted").touch()
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run([DEPLOY / "rollout.sh", "cqueue", "0"], cwd=tmp_path, env=variables, check=False)
    assert ((tmp_path / "evicted").read_text().split(), done.returncode) == (evicted, exit_code)
