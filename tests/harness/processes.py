"""Starts real `cqueue` processes on this machine, and stops, kills and suspends them.

    Ports     reserved ports of 127.0.0.1
    Command   any command in a new session, with all processes it starts
    Node      one `cqueue serve`, and an HTTP client for it
    Cluster   several nodes that know each other

It asserts nothing about the queue. It ends only processes of the sessions it opened, by their pids.
"""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from tests.harness.client import Client, Unreachable
from tests.harness.network import Network
from tests.harness.preloaded import Preloaded, cqueue
from tests.harness.served import Mortal, leader_of
from tests.support import eventually

HOST: Final = "127.0.0.1"
CQUEUE: Final = (sys.executable, "-m", "cqueue")
START_S: Final = 120
"""Until a node takes requests; far above what it needs, as the machine may be busy with something else."""
STOP_S: Final = 60
"""Until a node that was told to stop is gone; it takes 10 s by its own clock and kills what is left."""
PATIENT: Final = {
    "CQUEUE_ELECTION_MS_MIN": "3000",
    "CQUEUE_ELECTION_MS_MAX": "4000",
    "CQUEUE_REQUEST_TIMEOUT_S": "30",
    "CQUEUE_FSYNC": "never",
}
"""The environment variables that keep a busy machine or disk from failing a test.

With the defaults of production, a stall of one second causes an election, or refuses a change of the members. Without
syncs, the data still survives a kill of the node.
"""

Settings = Mapping[str, str | int]
"""Settings by their names, as in the TOML file."""


def environment(**variables: str) -> dict[str, str]:
    """This process's environment without settings of cqueue, plus `variables`.

    Logs are human-readable, and a node that is given no data directory leaves none in the repository.
    """
    # Each start of Node.js would parse the machine's certificates, which no test needs.
    dropped = ("CQUEUE_", "CFQUEUE_", "NODE_EXTRA_CA_CERTS")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(dropped)}
    return {**kept, "CQUEUE_LOG_FORMAT": "console", "CQUEUE_DEFAULT_DATA_DIR": ":memory:", **variables}


def flags(settings: Settings) -> list[str]:
    """`{"raft_addr": "a:1"}` → `["--raft-addr", "a:1"]`."""
    return [part for name, value in settings.items() for part in ("--" + name.replace("_", "-"), str(value))]


class Ports:
    """Reserves ports for servers that are restarted.

    Each port stays bound here with SO_REUSEADDR, without listening. A server that sets the same option can listen on
    it, while the kernel assigns it to no process that requests any free port. Connections to it are refused while no
    server listens.
    """

    def __init__(self) -> None:
        self._kept: list[socket.socket] = []

    def reserve(self) -> int:
        """Reserve a port."""
        return self._bind(0)

    def reserve_row(self, count: int, above: int) -> int:
        """Reserve `count` consecutive ports, and as many that are `above` ports higher; returns the first."""
        return eventually(partial(self._row, count, above), within_s=START_S, ignoring=(OSError, OverflowError))

    def close(self) -> None:
        """Release all ports."""
        for kept in self._kept:
            kept.close()

    def _row(self, count: int, above: int) -> int:
        first = self.reserve()
        for port in (*range(first + 1, first + count), *range(first + above, first + above + count)):
            self._bind(port)
        return first

    def _bind(self, port: int) -> int:
        kept = socket.socket()
        try:
            # With the option set first, this would also take a port that another test has reserved.
            kept.bind((HOST, port))
            kept.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        except BaseException:
            kept.close()
            raise
        self._kept.append(kept)
        return int(kept.getsockname()[1])


@dataclass(frozen=True, slots=True)
class Process:
    """A process as listed in /proc. state: a letter of proc(5); T means stopped."""

    pid: int
    state: str
    parent: int
    group: int
    session: int


def session_processes(session: int) -> list[Process]:
    """Every living process of a session, by pid.

    A killed process shows as a zombie once its first thread has ended. It lives, and holds its files and ports, until
    its other threads have ended too.
    """
    found = []
    for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdigit()):  # noqa: PTH208 - a tenth of the time
        try:
            if os.getsid(pid) != session:
                continue
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        except OSError:  # it has ended
            continue
        state, parent, group, threads = *fields[:3], int(fields[17])
        if state not in "ZX" or threads > 1:
            found.append(Process(pid, state, int(parent), int(group), session))
    return found


class Command:
    """A command and all processes it starts; their output is appended to `log_path`.

    variables: environment variables, used from the next start on.
    """

    def __init__(self, arguments: Sequence[str], log_path: Path, variables: Mapping[str, str] | None = None) -> None:
        self.arguments = list(arguments)
        self.log_path = log_path
        self.variables = dict(variables or {})
        self._started: subprocess.Popen[bytes] | Preloaded | None = None

    @property
    def pid(self) -> int:
        """The pid of the command itself, which is also its group and session."""
        assert self._started is not None, "it was never started"
        return self._started.pid

    @property
    def log(self) -> str:
        """All of its output so far."""
        return self.log_path.read_text(errors="replace")

    def start(self) -> None:
        """Start it, or restart it after it has ended. Its other processes may end a moment later than it does."""
        self.wait_gone()
        is_cqueue = tuple(self.arguments[: len(CQUEUE)]) == CQUEUE
        if is_cqueue and not any(name.startswith("PYTHON") for name in self.variables):
            main = partial(cqueue, self.arguments[len(CQUEUE) :])
            self._started = Preloaded(main, environment(**self.variables), self.log_path, self.log_path)
            return
        with self.log_path.open("ab") as log:
            self._started = subprocess.Popen(
                self.arguments,
                env=environment(**self.variables),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def processes(self) -> list[Process]:
        """Its living processes, itself included."""
        return [] if self._started is None else session_processes(self._started.pid)

    def children(self, pid: int) -> list[int]:
        """The pids of the living children of one of its processes."""
        return [process.pid for process in self.processes() if process.parent == pid]

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the command itself, if it has not ended."""
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)

    def send_signal_to_group(self, number: signal.Signals) -> None:
        """Send a signal to its process group, as a terminal does for Ctrl-C."""
        os.killpg(self.pid, number)

    def wait(self, within_s: float = STOP_S) -> int:
        """Wait until the command has ended; returns its exit code, negative if a signal ended it."""
        assert self._started is not None, "it was never started"
        return self._started.wait(within_s)

    def wait_gone(self, within_s: float = STOP_S) -> None:
        """Wait until all of its processes have ended."""
        eventually(lambda: not self.processes(), within_s=within_s)

    def wait_stoppable(self) -> None:
        """Wait until the command has a handler for SIGTERM. While it starts, that signal would kill it."""

        def has_handler() -> bool:
            caught = Path(f"/proc/{self.pid}/status").read_text().partition("SigCgt:")[2].split()[0]
            return bool(int(caught, 16) >> (signal.SIGTERM - 1) & 1)

        eventually(has_handler, within_s=START_S)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Stop it with a signal, and wait until it has ended; returns the exit code."""
        self.send_signal(number)
        return self.wait()

    def kill(self) -> None:
        """SIGKILL the command itself, and wait until its other processes have ended too."""
        self.send_signal(signal.SIGKILL)
        self.wait()
        self.wait_gone()

    def pause(self) -> None:
        """SIGSTOP all of its processes; returns once all are stopped."""
        self.send_signal_to_group(signal.SIGSTOP)
        eventually(self._all_stopped)

    def resume(self) -> None:
        """SIGCONT all of its processes."""
        self.send_signal_to_group(signal.SIGCONT)

    def close(self) -> None:
        """SIGKILL all of its processes that are still running."""
        eventually(self._all_killed, within_s=STOP_S)
        if self._started is not None:
            self._started.wait(STOP_S)

    def _all_stopped(self) -> bool:
        # If the signal stops a child between `vfork` and `exec`, its parent waits for it in the state D.
        living = self.processes()
        parents = {process.parent for process in living}
        return all(process.state == "T" or (process.state == "D" and process.pid in parents) for process in living)

    def _all_killed(self) -> bool:
        living = self.processes()
        for process in living:
            with suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)
        return not living


class Node(Command, Mortal):
    """One `cqueue serve`. Settings that are not given come from `PATIENT`, or else have their defaults.

    patient: False leaves out `PATIENT`, for a test of elections, disks or readiness.
    prefix: a command that starts it elsewhere, such as in a network namespace.
    tls: the TLS context of its clients.
    """

    def __init__(
        self,
        ports: Ports,
        log_path: Path,
        settings: Settings,
        variables: Mapping[str, str] | None = None,
        *,
        patient: bool = True,
        host: str = HOST,
        prefix: Sequence[str] = (),
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.host, self.port = host, ports.reserve()
        elsewhere = {} if host == HOST else {"addr": host}
        self.settings: dict[str, str | int] = {"port": self.port, **elsewhere, **settings}
        if patient:
            variables = {**PATIENT, **(variables or {})}
        Mortal.__init__(self, log_path.stem, Client(host, self.port, tls=tls))
        Command.__init__(self, [*prefix, *CQUEUE, "serve", *flags(self.settings)], log_path, variables)

    def wait_ready(self) -> None:
        """Wait until the node is ready."""

        def ready() -> bool:
            assert self.processes(), f"{self.name} ended:\n{self.log}"
            return self.is_ready()

        eventually(ready, within_s=START_S, ignoring=Unreachable)

    def start_ready(self) -> None:
        """Start or restart it, and wait until it is ready."""
        self.start()
        self.wait_ready()

    @property
    def web_pid(self) -> int:
        """The pid of its web master: the child that has children."""
        return eventually(lambda: next((pid for pid in self.children(self.pid) if self.children(pid)), 0))

    @property
    def replica_pid(self) -> int:
        """The pid of its replica: the other child."""
        web = self.web_pid
        (replica,) = (pid for pid in self.children(self.pid) if pid != web)
        return replica

    @property
    def worker_pids(self) -> list[int]:
        """The pids of its web workers."""
        return self.children(self.web_pid)

    def copy_data(self, into: Path) -> Path:
        """Copy its data directory while it is suspended; returns the copy."""
        self.pause()
        try:
            return Path(shutil.copytree(str(self.settings["data_dir"]), into / self.name))
        finally:
            self.resume()

    def close(self) -> None:
        """Kill it, and close the connections to it."""
        self.client.close()
        super().close()


class Cluster:
    """Several nodes that know each other.

    Args:
        ports: reserves the ports of the nodes.
        directory: for logs, and for data directories if `durable`.
        count: the number of nodes.
        durable: give each node a data directory, which it keeps across restarts.
        settings: more settings, the same for every node.
        network: the network of the nodes, if it is not 127.0.0.1.
        variables: environment variables, the same for every node.
        patient: see `Node`.
    """

    def __init__(
        self,
        ports: Ports,
        directory: Path,
        count: int,
        *,
        durable: bool,
        settings: Settings,
        network: Network | None = None,
        variables: Mapping[str, str] | None = None,
        patient: bool = True,
    ) -> None:
        hosts = [HOST if network is None else network.host(number) for number in range(count)]
        raft_addrs = [f"{host}:{ports.reserve()}" for host in hosts]
        # Only the test can reach its virtual network, so that the nodes need no authentication.
        open_to_all = {} if network is None else {"CQUEUE_INSECURE": "1"}
        shared = {"CQUEUE_CLUSTER_SECRET": secrets.token_hex(32), **open_to_all, **(variables or {})}
        self.nodes: list[Node] = []
        for number, (host, raft_addr) in enumerate(zip(hosts, raft_addrs, strict=True), 1):
            own: dict[str, str | int] = {
                "raft_addr": raft_addr,
                "peers": ",".join(other for other in raft_addrs if other != raft_addr),
                **({"data_dir": str(directory / f"node{number}")} if durable else {}),
                **settings,
            }
            prefix = () if network is None else network.command(number - 1)
            log_path = directory / f"node{number}.log"
            self.nodes.append(Node(ports, log_path, own, shared, patient=patient, host=host, prefix=prefix))
        # The URLs are known only after all nodes have their ports.
        urls = flags({"node_urls": ",".join(node.url for node in self.nodes)})
        for node in self.nodes:
            node.arguments += urls

    def start(self) -> None:
        """Start every node."""
        for node in self.nodes:
            node.start()

    def wait_ready(self) -> None:
        """Wait until every node is ready."""
        for node in self.nodes:
            node.wait_ready()

    def others(self, node: Node) -> list[Node]:
        """All nodes but this one."""
        return [other for other in self.nodes if other is not node]

    def leader(self, among: Sequence[Node] = ()) -> Node:
        """Wait until all nodes of `among`, by default all of the cluster, name one of them as leader; returns it.

        A leader that is not in `among`, because it is dead or suspended, does not count.
        """
        return leader_of(list(among) or self.nodes)

    def close(self) -> None:
        """Kill every node."""
        for node in self.nodes:
            node.close()
