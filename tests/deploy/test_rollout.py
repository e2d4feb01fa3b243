"""A rollout on Kubernetes stops a serving pod only if the cluster can spare it."""

import os
import subprocess

import pytest

from tests.deploy.manifests import DEPLOY, given_one, given_resources

KUBECTL = """#!/bin/sh
case "$*" in
  *statefulset*) printf '3 2 2 new' ;;
  *"get pods"*) cat pods ;;
  *" exec "*) while [ "$1" != -- ]; do shift; done; shift; "$@" ;;
  *eviction*) cut -d '"' -f 14 >> evicted ;;
esac
"""
PROGRAMS = {
    "kubectl": KUBECTL,
    "cqueue": '#!/bin/sh\n[ "$CQUEUE_TOKEN" = secret ] && cat status',
    "date": "#!/bin/sh\ncat now",
    "sleep": "#!/bin/sh\necho $(($(cat now) + 30)) > later; mv later now",
}
OLD, NEW, OLD_UNREADY = "old True <none> true", "new True <none> true", "old False <none> true"
OLD_DOWN, NEW_DOWN = "old False <none> false", "new <none> <none> <none>"
STOPPING = "old True 2027-01-31T03:17:00Z true"


def test_kubernetes_itself_replaces_no_pod_and_puts_three_pods_into_three_zones():
    assert given_one("StatefulSet")["spec"]["updateStrategy"] == {"type": "OnDelete"}
    [zones] = [each for each in given_resources("overlays/three-zones") if each["kind"] == "StatefulSet"]
    [spread] = zones["spec"]["template"]["spec"]["topologySpreadConstraints"]
    assert (spread["minDomains"], spread["whenUnsatisfiable"]) == (3, "DoNotSchedule")


@pytest.fixture
def roll_out(tmp_path, subprocesses):
    """Runs the script, each of whose rounds takes 30 simulated seconds. Returns the evicted pods and the exit code."""

    def run(pods, *, seconds=0, status="", caller="secret"):
        listed = "".join(f"cqueue-{number} {pod}\n" for number, pod in enumerate(pods))
        for name, text in (PROGRAMS | {"pods": listed, "status": status, "now": "1000", "evicted": ""}).items():
            (tmp_path / name).write_text(text)
            (tmp_path / name).chmod(0o755)
        variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CQUEUE_TOKEN": caller}
        done = subprocess.run([DEPLOY / "rollout.sh", "cqueue", str(seconds)], cwd=tmp_path, env=variables, check=False)
        return (tmp_path / "evicted").read_text().split(), done.returncode

    return run


@pytest.mark.parametrize(
    ("pods", "evicted", "exit_code"),
    [
        ((NEW, NEW, NEW), [], 0),
        ((OLD, OLD, NEW), ["cqueue-1"], 1),
        ((OLD_DOWN, OLD, OLD), ["cqueue-0"], 1),
        ((NEW_DOWN, OLD, OLD), [], 1),
        ((OLD_UNREADY, OLD, OLD), ["cqueue-0"], 1),
        ((NEW_DOWN, OLD_DOWN, OLD), ["cqueue-1"], 1),
        ((OLD_DOWN, OLD_DOWN, OLD_DOWN), ["cqueue-2"], 1),
        ((STOPPING, OLD, OLD), [], 1),
        ((OLD, OLD), [], 1),
    ],
)
def test_the_script_evicts_a_ready_pod_only_if_all_others_are_ready(pods, evicted, exit_code, roll_out):
    assert roll_out(pods) == (evicted, exit_code)


def test_running_pods_are_evicted_only_if_they_stay_unready_for_longer_than_an_election(roll_out):
    assert roll_out((OLD_UNREADY, OLD_UNREADY, NEW_DOWN), seconds=30) == ([], 1)
    assert roll_out((OLD_UNREADY, OLD_UNREADY, NEW_DOWN), seconds=60) == (["cqueue-1"], 1)


def test_a_ready_pod_is_evicted_only_if_the_status_shows_that_the_cluster_can_spare_it(roll_out):
    assert roll_out([OLD] * 3, status="  critical: cluster a and b, since 03:17 [link_down]\n") == ([], 1)
    assert roll_out([OLD] * 3, caller="wrong") == ([], 1)
    assert roll_out([OLD] * 3, status="  critical: queue mail, since 03:17 [failing]\n") == (["cqueue-2"], 1)
