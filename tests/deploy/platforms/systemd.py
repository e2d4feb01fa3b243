"""Follows the guides for systemd. The nodes' machines are containers of systemd-nspawn, each with its own systemd.

The worker runs beside the first node, and the archiver on the guest itself. The units are not changed. These steps
differ from the guides:

- `pip install` has run once for all machines, in `disk/disk.sh`.
- The application's environment is a link to `/opt/cqueue`.
- The worker gets a memory limit.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from tests.deploy.platforms.guest import Machine, run, wait_until
from tests.deploy.platforms.guides import block, deploy_file, inline
from tests.deploy.platforms.installation import RECOVERY, WORKER_MEMORY_MIB, WORKERS, Installation
from tests.deploy.platforms.shop import tasks
from tools.pages import ROOT

GUIDE: Final = "production/cluster.md#install-three-nodes"
ADDRESSES: Final = {f"node{number}": f"10.0.2.2{number}" for number in (1, 2, 3)}
NODES: Final = ",".join(f"{name}.internal:3000" for name in ADDRESSES)
READY_FILE: Final = "/run/cqueue-worker/alive.ready"


def property_of(machine: Machine, unit: str, name: str) -> str:
    return machine.run(f"systemctl show --value --property {name} {unit}")


def journal_of(machine: Machine, unit: str) -> str:
    return machine.run(f"journalctl --output cat --unit {unit}")


def wait_for_file(machine: Machine, unit: str, pattern: str) -> None:
    """Wait until a unit that has just been started creates a file. Fail if the unit ends instead."""

    def exists() -> bool:
        state = machine.run(f"systemctl show --property NRestarts,SubState {unit}")
        assert set(state.split()) == {"NRestarts=0", "SubState=running"}, journal_of(machine, unit)
        return bool(machine.run(f"ls {pattern} || true"))

    wait_until(exists)


def copy_units(machine: Machine) -> None:
    """Put `deploy/systemd` into the machine's checkout."""
    archive = run("sh", "-c", "tar -c deploy/systemd | base64", cwd=ROOT)
    machine.run("base64 -d | tar -x", stdin=archive)


def installation_of(guide: str) -> str:
    """The first commands of a guide, without `pip install`, which has run when the disk was built."""
    return re.sub(r".*pip install.*", "", block(guide, "pip install"))


def settings_of(name: str) -> list[str]:
    """The guide's lines for the second machine, with the names swapped for another machine."""
    swapped = {"node2": name, name: "node2"}
    lines = re.sub(r"node\d", lambda found: swapped.get(found[0], found[0]), block(GUIDE, "raft_addr"))
    return lines.splitlines()


class Systemd(Installation):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.nodes = {name: Machine(folder, self.guest.forward(address, 22)) for name, address in ADDRESSES.items()}
        self.node1 = self.nodes["node1"]
        self._http_ports = [self.guest.forward(address, 3000) for address in ADDRESSES.values()]

    def power_on(self) -> None:
        self.guest.boot()
        self.guest.run("systemctl start systemd-nspawn@node{1,2,3}")
        for node in self.nodes.values():
            node.wait_for_ssh()

    def install_nodes(self) -> None:
        for machine in (self.guest, *self.nodes.values()):
            copy_units(machine)
            machine.run(installation_of(GUIDE))

        self.guest.run(block(GUIDE, "openssl rand"))
        self.guest.run(
            "umask 077; /opt/cqueue/bin/cqueue token new --name backup --role backup --queues '*' --file tokens.toml"
            " > backup.token"
        )
        for name, node in self.nodes.items():
            self.guest.run(f"scp cluster-secret tokens.toml {name}:cqueue")
            node.run(block(GUIDE, "install -d"))
            for line in settings_of(name):
                key = line.split()[0]
                node.run(f"sed -i 's/^{key} = .*/{line}/' /etc/cqueue/cqueue.toml")

        for node in self.nodes.values():
            node.run(inline(GUIDE, "systemctl enable"))
        self.connect(self._http_ports, self.guest.run("cat admin.token"))
        self.wait_for_members()

    def install_archiver(self) -> None:
        """Follow the first lines of the archiver's unit. The token keeps the mode with which it was made."""
        [enable] = re.findall(r"`(systemctl .*)`", deploy_file("systemd/cqueue-archiver.service"))
        self.guest.run("mkdir -p /etc/cqueue; cp -p backup.token /etc/cqueue/backup.token")
        self.guest.run("cp deploy/systemd/cqueue-archiver.service /etc/systemd/system")
        self.guest.run(enable)
        wait_for_file(self.guest, "cqueue-archiver", "/var/lib/cqueue-archive/*[0-9]*")

    def install_worker(self) -> None:
        self.node1.write("/srv/shop/shop/tasks.py", Path(tasks.__file__).read_text())
        self.node1.run("ln -sfn /opt/cqueue /srv/shop/.venv")
        self.set_worker_token(self.guest.run("cat app.token"))
        self.node1.run("cp deploy/systemd/cqueue-worker* /etc/systemd/system")
        self.node1.run(inline(WORKERS, "systemctl enable"))
        self.node1.run(f"systemctl set-property cqueue-worker MemoryMax={WORKER_MEMORY_MIB}M")
        wait_for_file(self.node1, "cqueue-worker", READY_FILE)

    def set_worker_token(self, token: str) -> None:
        self.node1.write(inline(WORKERS, ".env"), f"CQUEUE_NODE={NODES}\nCQUEUE_TOKEN={token}\n", mode="0600")

    def inspect_archive(self) -> str:
        return self.guest.run("/opt/cqueue/bin/cqueue inspect /var/lib/cqueue-archive")

    def restore(self) -> None:
        self.guest.run(block(RECOVERY, "systemctl stop") + block(RECOVERY, "systemctl start"))

    def resume(self) -> None:
        environment = f"export PATH=/opt/cqueue/bin:$PATH CQUEUE_NODE={NODES} CQUEUE_TOKEN=$(cat admin.token)\n"
        self.guest.run(environment + block(RECOVERY, "cluster resume"))
