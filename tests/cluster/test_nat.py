"""The Docker guide's "On several machines", with network namespaces as machines and containers, and real NAT."""

import re
import secrets
import shlex
import subprocess
from contextlib import closing

import pytest

from cqueue import Client
from cqueue.errors import CqueueError
from tests.docs.examples import DOCS
from tests.harness.network import Network
from tests.harness.processes import CQUEUE, Command
from tests.server.web.callers import Callers
from tests.support import eventually

pytestmark = pytest.mark.root

CONTAINER = """
ip link add docker0 type veth peer name eth0 netns {name}
ip address add 172.17.0.1/16 dev docker0
ip link set docker0 up
ip -n {name} address add 172.17.0.2/16 dev eth0
ip -n {name} link set eth0 up
ip -n {name} link set lo up
ip -n {name} route add default via 172.17.0.1
echo 1 > /proc/sys/net/ipv4/ip_forward
nft add table nat
nft 'add chain nat inward {{ type nat hook prerouting priority -100; }}'
nft 'add chain nat outward {{ type nat hook postrouting priority 100; }}'
nft add rule nat outward oifname eth0 masquerade
"""


@pytest.mark.usefixtures("subprocesses")
def test_three_containers_with_published_ports_form_a_cluster(cleanup, tmp_path):
    network = cleanup.enter_context(closing(Network(3)))
    guide = (DOCS / "production/docker.md").read_text().replace("\\\n", "")
    of_docker, of_node = re.search(r"docker run (.*) cqueue:local (.*)", guide).groups()
    script = CONTAINER
    for outer, inner in re.findall(r"-p (\d+):(\d+)", of_docker):
        script += f"nft add rule nat inward iifname eth0 tcp dport {outer} dnat to 172.17.0.2:{inner}\n"
    (tmp_path / "cluster-secret").write_text(secrets.token_hex(32))
    token = Callers(tmp_path).add("admin", "admin")
    nodes, clients = [], []
    for number in range(3):
        name = f"cq{secrets.token_hex(4)}"
        subprocess.run(["ip", "netns", "add", name], check=True)
        cleanup.callback(subprocess.run, ["ip", "netns", "delete", name], check=True)
        subprocess.run([*network.command(number), "sh", "-ec", script.format(name=name)], check=True)
        words = of_node.replace("/etc/cqueue", str(tmp_path)).replace("/var/lib/cqueue", str(tmp_path / name))
        for place in range(3):
            words = words.replace(f"10.0.0.{place + 1}", network.host((number + place) % 3))
        arguments = ["ip", "netns", "exec", name, *CQUEUE, *shlex.split(words)]
        node = Command(arguments, tmp_path / f"{name}.log", {"CQUEUE_ADDR": "0.0.0.0"})  # as in the image
        nodes.append(cleanup.enter_context(closing(node)))
        node.start()
        clients.append(cleanup.enter_context(Client(f"{network.host(number)}:3000", token=token)))

    eventually(lambda: not any(each.status().problems for each in clients), within_s=120, ignoring=CqueueError)
    clients[0].enqueue("kept")
    nodes[0].stop()
    clients[2].conclude(clients[1].dequeue())
    nodes[0].start()
    assert eventually(lambda: clients[0].get(1), within_s=120, ignoring=CqueueError).status == "CONCLUDED"
