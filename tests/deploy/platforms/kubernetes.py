"""Follows the guides for Kubernetes, with the overlay `three-zones`.

These steps differ from the guides:

- The images are loaded from a file, so `make push-image` is left out.
- There is one small machine, so the pods are not spread over zones, and request less CPU and memory.
- There is no Prometheus operator, so the archiver takes the place of the component `monitoring`.
- The workers get a memory limit.
"""

from __future__ import annotations

import re
import shlex
import shutil
from pathlib import Path
from typing import Final, NamedTuple

from tests.deploy.platforms.control_plane import ControlPlane
from tests.deploy.platforms.guest import ADDRESS, wait_until
from tests.deploy.platforms.guides import block, deploy_file, inline, substitute
from tests.deploy.platforms.installation import RECOVERY, WORKER_MEMORY_MIB, WORKERS, Installation
from tools.pages import ROOT

GUIDE: Final = "production/kubernetes.md"
SMALL_REQUESTS: Final = """\
  - target: {kind: StatefulSet}
    patch: |
      - {op: replace, path: /spec/template/spec/containers/0/resources/requests, value: {cpu: 200m, memory: 200Mi}}
"""
WORKER_IMAGE: Final = f"""image: cqueue-test-shop:1
          resources:
            requests:
              memory: 100Mi
            limits:
              memory: {WORKER_MEMORY_MIB}Mi"""


class Pod(NamedTuple):
    is_ready: bool
    is_stopping: bool
    restarts: int


class Kubernetes(Installation):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.plane = self.enter_context(ControlPlane(folder, self.guest))
        self._http_port = self.guest.forward(ADDRESS, 3000)
        self._overlay = folder / "deploy/kubernetes/overlays/three-zones"
        secrets = shutil.ignore_patterns("cluster-secret", "tokens.toml", "*.token")
        shutil.copytree(ROOT / "deploy/kubernetes", folder / "deploy/kubernetes", ignore=secrets)

    def shell(self, script: str, stdin: str = "") -> str:
        """Run a script in the overlay's folder."""
        return self.plane.shell(script, stdin=stdin, cwd=self._overlay)

    def pods(self, *applications: str) -> dict[str, Pod]:
        """The pods of these applications, by their uids."""
        pods = {}
        for pod in self.plane.get("/api/v1/pods")["items"]:
            if pod["metadata"]["labels"]["app.kubernetes.io/name"] in applications:
                [container] = pod["status"].get("containerStatuses", [{"ready": False, "restartCount": 0}])
                is_stopping = "deletionTimestamp" in pod["metadata"]
                pods[pod["metadata"]["uid"]] = Pod(container["ready"], is_stopping, container["restartCount"])
        return pods

    def power_on(self) -> None:
        def have_restarted() -> bool:
            return all(pod.is_ready and pod.restarts > before[uid].restarts for uid, pod in self.pods(*names).items())

        names = ("cqueue", "cqueue-archiver", "shop-worker")
        before = self.pods(*names)
        self.guest.boot()
        wait_until(have_restarted)

    def install_nodes(self) -> None:
        """Install the nodes and the archiver."""
        for number in range(3):
            self.plane.add_volume(f"fast-{number}", "fast-local")
        for number in range(2):
            self.plane.add_volume(f"plain-{number}")

        kustomization = self._overlay / "kustomization.yaml"
        archiver = inline("production/backups.md", "components/")
        text = substitute(kustomization.read_text(), "../../components/monitoring", archiver)
        kustomization.write_text(substitute(text, "  - path: zones.yaml\n", SMALL_REQUESTS))
        self.plane.shell(re.sub(r"make push-image.*", "", block(GUIDE, "kubectl apply")))

        self.shell(f"kubectl -n cqueue expose service cqueue --name for-tests --external-ip {ADDRESS} --port 3000")
        self.connect([self._http_port], self.shell("cat operator.token"))
        self.wait_for_members()

    def install_workers(self, namespace: str) -> None:
        self.shell(f"{inline(WORKERS, 'create secret')} -n {namespace}")
        manifest = substitute(deploy_file("kubernetes/worker.yaml"), "image: shop", WORKER_IMAGE)
        # Pod Security only warns of a Deployment whose pods it will reject.
        self.shell(f"kubectl -n {namespace} apply --warnings-as-errors -f -", stdin=manifest)

    def set_worker_token(self, token: str) -> None:
        patch = shlex.quote(f"stringData: {{token: {token}}}")
        self.shell(f"kubectl -n shop patch secret shop-worker --patch {patch}")

    def wait_for_workers(self) -> None:
        """Wait until the rollout is complete, and the old pods are gone."""
        self.shell("kubectl -n shop rollout status deployment/shop-worker")
        wait_until(lambda: all(pod.is_ready and not pod.is_stopping for pod in self.pods("shop-worker").values()))

    def run_in_worker(self, program: str) -> str:
        return self.shell(f"kubectl -n shop exec deployment/shop-worker -- python -c {shlex.quote(program)}")

    def inspect_archive(self) -> str:
        return self.shell("kubectl -n cqueue exec deployment/cqueue-archiver -- cqueue inspect /archive/log")

    def restore(self) -> None:
        self.shell(block(RECOVERY, "stopped.yaml") + block(RECOVERY, "apply -k"))
        self.shell("../../rollout.sh cqueue")

    def resume(self) -> None:
        environment = f"export CQUEUE_NODE=127.0.0.1:{self._http_port} CQUEUE_TOKEN=$(cat operator.token)\n"
        self.shell(environment + block(RECOVERY, "cluster resume"))
