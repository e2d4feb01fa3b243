"""An emulated machine with a private copy of the disk that `make platforms-disk` builds.

The guest has no route to the outside. It reaches only the servers of the test that `Guest.offer` names, and its own
ports are forwarded from loopback only.
"""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from tests.harness.processes import Ports
from tools.pages import ROOT

BUILT: Final = ROOT / ".sdks/platforms"
ADDRESS: Final = "10.0.2.15"
TEST_ADDRESS: Final = "10.0.2.100"
"""Where the guest finds the servers of the test."""
PATIENCE_S: Final = 1200
"""Ends what hangs. Nothing takes nearly as long."""
KERNEL_OPTIONS: Final = (
    "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 mitigations=off tsc=reliable cryptomgr.notests"
)


class CommandError(Exception):
    """A command has ended with an exit code other than 0."""


def run(*command: str | Path, stdin: str = "", **options: Any) -> str:
    """Run a command on this machine, and return its output."""
    done = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=PATIENCE_S, check=False, **options
    )
    if done.returncode:
        raise CommandError(f"exit code {done.returncode} of {command[-1]}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def wait_until[T](condition: Callable[[], T], ignoring: type[Exception] | tuple[()] = ()) -> T:
    """Like `eventually`, whose frequent calls would leave the guest no time for its work."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        try:
            last = condition()
            if last:
                return last
        except ignoring as error:
            last = error
        assert time.monotonic() < deadline_s, f"the condition does not hold after {PATIENCE_S} s: {last!r}"
        time.sleep(2)


class Machine:
    """A root shell over SSH, in the guest or in one of its containers. All commands share one connection."""

    def __init__(self, folder: Path, port: int) -> None:
        self._folder = folder
        self._ssh = ["ssh", "-F", "none", "-i", str(BUILT / "key"), "-p", str(port), "root@127.0.0.1"]
        self._ssh += ["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oLogLevel=ERROR"]
        self._ssh += ["-oBatchMode=yes", "-oConnectTimeout=20", "-oServerAliveInterval=10", "-oServerAliveCountMax=90"]
        self._ssh += ["-oControlMaster=auto", "-oControlPersist=yes", "-oControlPath=ssh-%p"]

    def run(self, script: str, stdin: str = "") -> str:
        """Run a script in the machine's checkout, up to the first command that fails."""
        return run(*self._ssh, f"set -e; cd /root/cqueue\n{script}", stdin=stdin, cwd=self._folder)

    def write(self, path: str, text: str, mode: str = "0644") -> None:
        self.run(f"install -D -m {mode} /dev/stdin {shlex.quote(path)}", stdin=text)

    def wait_for_ssh(self) -> None:
        wait_until(lambda: self.run("hostname"), ignoring=CommandError)


class Guest(Machine):
    """The emulated machine itself. Forward and offer its ports before it boots."""

    def __init__(self, folder: Path) -> None:
        self.ports = Ports()
        self._network = ["user", "model=virtio-net-pci", "restrict=on"]
        self._emulator: subprocess.Popen[bytes] | None = None
        super().__init__(folder, self.forward(ADDRESS, 22))
        run("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", BUILT / "disk", folder / "disk")

    def forward(self, address: str, port: int | None = None) -> int:
        """Return a port on loopback that leads to a port in the guest, by default to that with the same number."""
        outer_port = self.ports.reserve()
        self._network.append(f"hostfwd=tcp:127.0.0.1:{outer_port}-{address}:{port or outer_port}")
        return outer_port

    def offer(self, outer_port: int, *, as_port: int) -> None:
        """Let the guest reach a server on loopback at `TEST_ADDRESS`."""
        self._network.append(f"guestfwd=tcp:{TEST_ADDRESS}:{as_port}-cmd:nc.openbsd -q 0 127.0.0.1 {outer_port}")

    def boot(self) -> None:
        command = ["qemu-system-x86_64", "-accel", "tcg", "-m", "4096", "-display", "none"]
        # The guest's clock counts instructions, so that timeouts in the guest hold however slow this machine is.
        command += ["-icount", "shift=0"]
        command += ["-kernel", f"{BUILT}/debian/vmlinuz", "-initrd", f"{BUILT}/debian/initrd.img"]
        command += ["-append", KERNEL_OPTIONS, "-serial", "file:console.log", "-device", "virtio-rng-pci"]
        command += ["-drive", "file=disk,if=virtio,cache=unsafe", "-nic", ",".join(self._network)]
        self._emulator = subprocess.Popen(command, cwd=self._folder, stdin=subprocess.DEVNULL)
        self.wait_for_ssh()

    def cut_power(self) -> None:
        """End the guest at once. It loses what its kernel has not written to the disk."""
        if self._emulator is not None:
            self._emulator.kill()
            self._emulator.wait()

    def close(self) -> None:
        self.cut_power()
        self.ports.close()
        (self._folder / "disk").unlink()
