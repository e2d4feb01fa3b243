"""The overlays render valid resources, whose commands work as local processes."""

import base64
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from cqueue import __version__
from cqueue.server.core.state_machine import StateMachine
from tests.deploy.manifests import DEPLOY, FOREIGN, RELEASES
from tests.deploy.platforms.guides import text_at
from tests.harness.processes import START_S, environment
from tests.server.raft import images
from tests.support import eventually

PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

pytestmark = pytest.mark.skipif(
    shutil.which("kubectl") is None and shutil.which("kustomize") is None,
    reason="neither kubectl nor kustomize on this machine",
)


@pytest.fixture(scope="module")
def overlays(subprocesses, tmp_path_factory):
    """A copy of the overlays, with the secrets that the commands of the guide make."""
    copy = tmp_path_factory.mktemp("overlays") / "kubernetes"
    shutil.copytree(DEPLOY, copy, ignore=shutil.ignore_patterns("tokens.toml"))
    guide = text_at("production/kubernetes.md#install-the-nodes")
    commands = [
        *re.findall(r"^(?:openssl rand|cqueue token new) .*", guide, re.MULTILINE),
        "cqueue tls dev-ca ca && cd ca",
        "cp ca.pem ../../tls/ca.crt && cp localhost.pem ../../tls/tls.crt && cp localhost.key ../../tls/tls.key",
    ]
    folder, variables = copy / "overlays" / "three-zones", environment() | {"PATH": PATH}
    subprocess.run(["sh", "-euc", "\n".join(commands)], cwd=folder, env=variables, check=True)
    return copy / "overlays"


def render(overlay):
    program = ["kustomize", "build"] if shutil.which("kustomize") else ["kubectl", "kustomize"]
    text = subprocess.check_output([*program, overlay], text=True)
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(text)}


def templates_of(resources):
    """The pod templates of the nodes and of the backup job."""
    job = resources["CronJob", "cqueue-backup"]["spec"]["jobTemplate"]
    return resources["StatefulSet", "cqueue"]["spec"]["template"], job["spec"]["template"]


def process_of(template, resources, root, name):
    """The arguments of `Popen` for a pod, whose volumes become folders below `root`."""
    (container,) = template["spec"]["containers"]
    volumes = {volume["name"]: volume for volume in template["spec"]["volumes"]}
    for mount in container["volumeMounts"]:
        folder = Path(f"{root}{mount['mountPath']}")
        folder.mkdir(parents=True)
        if secret := volumes.get(mount["name"], {}).get("secret"):
            data = resources["Secret", secret["secretName"]]["data"]
            for item in secret.get("items", [{"key": key, "path": key} for key in data]):
                (folder / item["path"]).write_bytes(base64.b64decode(data[item["key"]]))
                (folder / item["path"]).chmod(secret.get("defaultMode", 0o644))

    def moved(text):
        return re.sub(r"/(etc|var/lib)/cqueue", lambda path: f"{root}{path[0]}", text)

    variables = {entry["name"]: moved(entry["value"]) for entry in container["env"] if "value" in entry}
    return {
        "args": [moved(word) for word in container["command"] + container["args"]],
        "env": environment() | variables | {"PATH": PATH, "POD_NAME": name, "POD_NAMESPACE": "cqueue"},
        "cwd": f"{root}{container.get('workingDir', '')}",
    }


@pytest.mark.parametrize("name", ["three-zones", "tls"])
def test_an_overlay_builds_valid_resources(overlays, name):
    resources = render(overlays / name)

    for (kind, _), one in resources.items():
        assert one["metadata"].get("namespace") == (None if kind == "Namespace" else "cqueue")
        for release in () if kind in FOREIGN else RELEASES:
            kubernetes_validate.validate(one, release, strict=True)
    (claim,) = resources["StatefulSet", "cqueue"]["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["storageClassName"] == "fast-local"
    images = {template["spec"]["containers"][0]["image"] for template in templates_of(resources)}
    assert images == {f"registry.example.org/cqueue:{__version__}"}


def test_the_archiver_runs_the_version_of_the_nodes_and_trusts_their_ca(overlays):
    (overlays / "archived").mkdir()
    (overlays / "archived" / "kustomization.yaml").write_text(
        "resources: [../three-zones]\ncomponents: [../../components/archiver, ../../components/tls]\n"
    )
    (container,) = render(overlays / "archived")["Deployment", "cqueue-archiver"]["spec"]["template"]["spec"][
        "containers"
    ]

    assert container["image"] == f"registry.example.org/cqueue:{__version__}"
    assert {entry["name"]: entry["value"] for entry in container["env"]} == {
        "CQUEUE_NODE": "https://cqueue:3000",
        "CQUEUE_CA": "/etc/cqueue-tls/ca.crt",
    }


def test_the_backup_job_is_a_client_and_no_node(overlays):
    resources = render(overlays / "tls")
    node, job = (template["metadata"]["labels"] for template in templates_of(resources))
    _, clients = resources["NetworkPolicy", "cqueue"]["spec"]["ingress"]
    here, elsewhere = clients["from"]

    assert not node.items() <= job.items()
    assert here["podSelector"]["matchLabels"].items() <= job.items()
    assert elsewhere == {"namespaceSelector": here["podSelector"], **here}


def test_probes_metrics_and_backups_work_with_tls(overlays, tmp_path):
    resources = render(overlays / "tls")
    node_template, job_template = templates_of(resources)
    with socket.create_server(("127.0.0.1", 0)) as web, socket.create_server(("127.0.0.1", 0)) as raft:
        port, raft_port = web.getsockname()[1], raft.getsockname()[1]
    node = process_of(node_template, resources, tmp_path / "node", "cqueue-0")
    node["env"] |= {"FIRST_MEMBERS": "", "CQUEUE_RAFT_ADDR": f"127.0.0.1:{raft_port}", "CQUEUE_PORT": str(port)}
    job = process_of(job_template, resources, tmp_path / "job", "backup")
    job["env"]["CQUEUE_NODE"] = job["env"]["CQUEUE_NODE"].replace("cqueue:3000", f"localhost:{port}")
    (scrape,) = resources["ServiceMonitor", "cqueue"]["spec"]["endpoints"]

    def secret(reference):
        return base64.b64decode(resources["Secret", reference["name"]]["data"][reference["key"]]).decode().strip()

    def answers(target, **headers):
        request = urllib.request.Request(f"{target['scheme']}://localhost:{port}{target['path']}", headers=headers)  # noqa: S310
        context = ssl.create_default_context(cadata=secret(scrape["tlsConfig"]["ca"]["secret"]))
        try:
            with urllib.request.urlopen(request, context=context, timeout=START_S):  # noqa: S310
                return True
        except OSError:
            return False

    def backups():
        return sorted(path.name for path in Path(job["cwd"]).glob("*.cqueue"))

    def back_up(**variables):
        return subprocess.run(**job | {"env": job["env"] | variables}, check=False).returncode

    old = [f"2020-01-0{day}T031700Z.cqueue" for day in range(1, 8)]
    for name in old:
        Path(job["cwd"], name).touch()
    # This `cqueue` damages each backup after it is written, as a bad disk would.
    (tmp_path / "cqueue").write_text(
        f'#!/bin/sh -e\nPATH="{PATH}"\ncqueue "$@"\n[ "$1" != backup ] || truncate -s -1 "$2"\n'
    )
    (tmp_path / "cqueue").chmod(0o700)

    with subprocess.Popen(**node) as process:
        try:
            (container,) = node_template["spec"]["containers"]
            probes = [container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
            eventually(lambda: all(map(answers, probes)), within_s=START_S)
            assert answers(scrape, Authorization=f"Bearer {secret(scrape['authorization']['credentials'])}")

            assert back_up(BACKUPS_KEPT="0") == 2
            assert back_up(PATH=f"{tmp_path}{os.pathsep}{PATH}") != 0
            assert Path(job["cwd"], "unchecked", "backup").exists()
            assert backups() == old

            assert back_up() == 0
            *kept, new = backups()
            assert kept == old[1:]
            assert Path(job["cwd"], new).stat().st_size > 0

            # One of the backups is ahead of the node, as after the cluster has lost its data.
            Path(job["cwd"], kept[0]).write_bytes(images.encode(1_000_000, 1, StateMachine().snapshot()))
            assert back_up() == 1
            assert backups() == [*kept, new]

            future = "2999-01-01T031700Z.cqueue"
            Path(job["cwd"], kept[0]).unlink()
            Path(job["cwd"], new).rename(Path(job["cwd"], future))
            assert back_up(BACKUPS_KEPT="1") == 0
            newest, *later = backups()
            assert (newest in old, later) == (False, [future])
        finally:
            process.terminate()


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="no kubectl on this machine")
def test_the_patch_for_a_restore_leaves_pods_with_their_volumes_but_without_nodes_and_probes(subprocesses):
    command = "kubectl patch --local -f base/statefulset.yaml --patch-file stopped.yaml -o yaml"
    patched = yaml.safe_load(subprocess.check_output(command.split(), cwd=DEPLOY))
    [container] = patched["spec"]["template"]["spec"]["containers"]
    assert [name for name in container if name.endswith("Probe")] == []
    assert "serve" not in container["args"][0]
    assert "/var/lib/cqueue" in [mount["mountPath"] for mount in container["volumeMounts"]]
