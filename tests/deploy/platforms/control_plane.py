"""A Kubernetes cluster whose only machine is a guest. It knows nothing of cqueue.

The control plane consists of ordinary processes on loopback, because it would be too slow in the guest. dnsmasq stands
in for CoreDNS, the volumes are folders, and nothing enforces network policies.
"""

from __future__ import annotations

import json
import os
import secrets
import ssl
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, suppress
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any, Final

from tests.deploy.platforms.guest import ADDRESS, BUILT, TEST_ADDRESS, CommandError, Guest, run, wait_until
from tests.support import SHARED

PROGRAMS: Final = BUILT / "kubernetes/bin"
VOLUME: Final = """
apiVersion: v1
kind: PersistentVolume
metadata:
  name: {name}
spec:
  storageClassName: "{storage_class}"
  accessModes: [ReadWriteOnce]
  capacity:
    storage: 100Gi
  local:
    path: /volumes/{name}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: Exists
"""


class ControlPlane(ExitStack):
    """Create it before its guest boots, and start it afterwards."""

    def __init__(self, folder: Path, guest: Guest) -> None:
        super().__init__()
        self._folder = folder
        self._guest = guest
        self._token = secrets.token_hex()
        self._port = guest.ports.reserve()
        self._kubelet_port = guest.forward(ADDRESS)
        self._is_closed = threading.Event()
        guest.offer(self._port, as_port=self._port)

    def start(self) -> None:
        (self._folder / "kubeconfig").write_text(self._kubeconfig("127.0.0.1"))
        self._start_api_server()
        shared = "--kubeconfig kubeconfig --secure-port 0 --leader-elect=false"
        self._spawn("kube-scheduler", shared)
        # The control plane has real time. It must not evict the pods of a guest that boots slowly on a busy machine.
        patient = "--node-monitor-grace-period 1h --controllers *,-taint-eviction-controller"
        self._spawn("kube-controller-manager", f"{shared} {patient} --flex-volume-plugin-dir flex")

        self._guest.write("/root/kubeconfig", self._kubeconfig(TEST_ADDRESS))
        self._guest.run(f"KUBELET_PORT={self._kubelet_port}\n" + Path(__file__).with_name("kubelet.sh").read_text())
        names = threading.Thread(target=self._publish_names, name=SHARED, daemon=True)
        names.start()
        self.callback(names.join)
        self.callback(self._is_closed.set)

    def shell(self, script: str, *, stdin: str = "", cwd: Path | None = None) -> str:
        """Run an operator's script, with `kubectl` and `cqueue`, up to the first command that fails."""
        environment = {
            "PATH": f"{PROGRAMS}:{Path(sys.executable).parent}:{os.defpath}",
            "HOME": str(self._folder),
            "KUBECONFIG": str(self._folder / "kubeconfig"),
        }
        return run("bash", "-ec", script, stdin=stdin, cwd=cwd or self._folder, env=environment)

    def get(self, path: str) -> Any:
        """Read from the API, which takes far less processor time than a start of kubectl."""
        trusted = ssl.create_default_context(cafile=self._folder / "certificates/apiserver.crt")
        with closing(HTTPSConnection("127.0.0.1", self._port, context=trusted)) as connection:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self._token}"})
            return json.load(connection.getresponse())

    def add_volume(self, name: str, storage_class: str = "") -> None:
        """Add a volume that looks like a new file system."""
        self._guest.run(f"install -d -m 0700 /volumes/{name}/lost+found")
        self.shell("kubectl create -f -", stdin=VOLUME.format(name=name, storage_class=storage_class))

    def _start_api_server(self) -> None:
        etcd = f"http://127.0.0.1:{self._guest.ports.reserve()}"
        peer = f"http://127.0.0.1:{self._guest.ports.reserve()}"
        self._spawn(
            "etcd",
            f"""--data-dir etcd --unsafe-no-fsync --listen-client-urls {etcd} --advertise-client-urls {etcd}
            --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}""",
        )
        (self._folder / "tokens.csv").write_text(f"{self._token},admin,1,system:masters\n")
        self.shell("openssl genrsa -out accounts.key 2048")
        self._spawn(
            "kube-apiserver",
            f"""--etcd-servers {etcd} --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port {self._port}
            --cert-dir certificates --token-auth-file tokens.csv --service-account-issuer test
            --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
            --service-cluster-ip-range 10.96.0.0/24 --endpoint-reconciler-type none
            --kubelet-preferred-address-types Hostname""",
        )
        wait_until(lambda: self.shell("kubectl get --raw /readyz"), ignoring=CommandError)

    def _spawn(self, program: str, options: str) -> None:
        with (self._folder / f"{program}.log").open("w") as log:
            process = subprocess.Popen([PROGRAMS / program, *options.split()], cwd=self._folder, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)

    def _kubeconfig(self, address: str) -> str:
        server = {"server": f"https://{address}:{self._port}", "insecure-skip-tls-verify": True}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        return json.dumps(config)

    def _publish_names(self) -> None:
        published = ""
        while not self._is_closed.wait(2):
            hosts = self._hosts()
            if hosts != published:
                with suppress(CommandError):  # the guest has no power
                    self._guest.run("cat > /etc/cluster-hosts; systemctl kill --signal HUP names", stdin=hosts)
                    published = hosts

    def _hosts(self) -> str:
        """The addresses and names of the services, and of the pods behind a headless service."""
        name_of = "{metadata[name]}.{metadata[namespace]}.svc.cluster.local".format_map
        services = [each for each in self.get("/api/v1/services")["items"] if each["spec"]["clusterIP"] != "None"]
        lines = [f"{service['spec']['clusterIP']} {name_of(service)}\n" for service in services]
        for endpoints in self.get("/api/v1/endpoints")["items"]:
            pods = [pod for subset in endpoints.get("subsets", []) for pod in subset.get("addresses", [])]
            lines += [f"{pod['ip']} {pod['hostname']}.{name_of(endpoints)}\n" for pod in pods if "hostname" in pod]
        return "".join(lines)
