"""The processes under test: started, asked whether they are ready, weighed, ended.

Each server is a whole program in a process tree of its own, which dies with the benchmark. CPU time
is what the kernel booked for the tree's processes and those that ended (proc(5)); its grain is a clock
tick, usually 10 ms, so it means something for sums over many requests only.
"""

from __future__ import annotations

import os
import random
import re
import secrets
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import MappingProxyType
from typing import IO, Final

import msgspec
from msgspec import Struct

from benchmarks.harness import bare
from benchmarks.harness.load import Address, Connection, WrongAnswer, body_of, rendered
from cqueue.forking import fork
from cqueue.system.files import memory_file

READY_S_MAX: Final = 60.0
STOP_S_MAX: Final = 12.0
_POLL_S: Final = 0.02
_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
TICK_S: Final = 1 / _TICKS_PER_S
"""The kernel books CPU time in these: after a short slice there may be none, which has to count as one."""


class NotServed(Exception):
    """A server did not start, or ended early; the sentence has what it said."""


class Cpu(Struct, frozen=True):
    """CPU seconds. web: gunicorn, its workers and what started them; replica: Raft and the queue."""

    web_s: float = 0.0
    replica_s: float = 0.0

    @property
    def sum_s(self) -> float:
        """All of it."""
        return self.web_s + self.replica_s

    def __add__(self, other: Cpu) -> Cpu:
        return Cpu(self.web_s + other.web_s, self.replica_s + other.replica_s)

    def __sub__(self, other: Cpu) -> Cpu:
        return Cpu(self.web_s - other.web_s, self.replica_s - other.replica_s)


_ports: Final = iter(random.sample(range(10_000, 32_000), 22_000))
"""Each once. Clients get higher ones: see ip_local_port_range in ip(7)."""
_claims: Final = ExitStack()
"""An abstract Unix socket, named after each port that was given out: benchmarks beside this one leave these ports."""


class Server:
    """One server and its process tree.

    Args:
        command: the program, found in PATH, and its arguments.
        port: where it will listen, on 127.0.0.1.
        is_ready: whether the server at an address can be measured now; may raise OSError or WrongAnswer.
        raft_addr: a node's name among nodes; "" for all but nodes, which have no replica.
        environ: what it is told beside this process's environment.
    """

    def __init__(
        self,
        command: list[str],
        port: int,
        is_ready: Callable[[Address], bool],
        raft_addr: str = "",
        environ: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        self.address: Address = ("127.0.0.1", port)
        self.raft_addr = raft_addr
        self._command = command
        self._is_ready = is_ready
        self.environ = environ
        self._said: IO[bytes] = os.fdopen(memory_file(), "w+b")
        self.pid = 0
        self.start()

    def start(self) -> None:
        """Start it, or start it again after `kill`."""
        self.pid = fork(self._run)

    def _run(self) -> int:
        for stream in (1, 2):
            os.dup2(self._said.fileno(), stream)
        environ = {name: text for name, text in os.environ.items() if not name.startswith(("CQUEUE_", "CFQUEUE_"))}
        os.execvpe(self._command[0], self._command, environ | self.environ)  # noqa: S606 - replaced, no shell in it

    def wait_until_ready(self, within_s: float = READY_S_MAX) -> None:
        """Ask until it is up.

        Raises:
            NotServed: it ended, or was not up in time.
        """
        until_s = time.monotonic() + within_s
        while not self.is_ready():
            if self.has_ended() or time.monotonic() > until_s:
                why = "was not ready in time" if self.pid else "ended"
                raise NotServed(f"the server at {self.address[0]}:{self.address[1]} {why}: {self.said()}")
            time.sleep(_POLL_S)

    def is_ready(self) -> bool:
        """Whether it can be measured now."""
        try:
            return self._is_ready(self.address)
        except OSError, WrongAnswer:
            return False

    def has_ended(self) -> bool:
        """Whether the process is gone."""
        if self.pid and os.waitpid(self.pid, os.WNOHANG)[0]:
            self.pid = 0
        return not self.pid

    def said(self) -> str:
        """What it wrote, the last of it."""
        return self.log()[-2000:].strip() or "it said nothing"

    def log(self) -> str:
        """All it wrote."""
        return os.pread(self._said.fileno(), os.fstat(self._said.fileno()).st_size, 0).decode(errors="replace")

    def kill(self) -> None:
        """End it as a power cut would: nothing of it gets a word in."""
        os.kill(self.pid, signal.SIGKILL)
        while not self.has_ended():
            time.sleep(_POLL_S)

    def ask_to_stop(self) -> None:
        """Let it begin to end."""
        if not self.has_ended():
            os.kill(self.pid, signal.SIGTERM)

    def stop(self) -> None:
        """End it, first politely."""
        self.ask_to_stop()
        until_s = time.monotonic() + STOP_S_MAX
        while not self.has_ended():
            if time.monotonic() > until_s:
                os.kill(self.pid, signal.SIGKILL)
            time.sleep(_POLL_S)
        self._said.close()


def answers(request: bytes) -> Callable[[Address], bool]:
    """Whether a server of HTTP answers `request` with 2xx."""

    def is_ready(address: Address) -> bool:
        with Connection(address) as connection:
            return connection.exchange(request).startswith(b"HTTP/1.1 2")

    return is_ready


def start_reference() -> Server:
    """The bare Flask route."""
    port = free_port()
    return Server(
        [sys.executable, "-m", "benchmarks.harness.bare", str(port)], port, answers(rendered("PUT", bare.PATH))
    )


def start_nodes(
    count: int,
    data_dir: Path | None,
    *,
    fsync: str = "always",
    log_level: str = "warning",
    more: Sequence[str] = (),
    is_ready: Callable[[Address], bool] | None = None,
) -> list[Server]:
    """`count` nodes of one queue; with `data_dir` each keeps a journal there, in a directory named after its port.

    more: arguments of each. is_ready: for nodes without plain HTTP.
    """
    ports = [free_port() for _ in range(count)]
    raft_addrs = [f"127.0.0.1:{free_port()}" for _ in range(count)]
    secret = secrets.token_hex(32)
    nodes = []
    for port, raft_addr in zip(ports, raft_addrs, strict=True):
        arguments = [sys.executable, "-m", "cqueue", "serve", "--port", str(port), "--log-level", log_level]
        arguments += ["--log-format", "console", *more]
        if count > 1:
            peers = ",".join(peer for peer in raft_addrs if peer != raft_addr)
            arguments += ["--raft-addr", raft_addr, "--peers", peers, "--cluster-secret", secret]
        if data_dir is None:
            arguments += ["--data-dir", ":memory:"]
        else:
            arguments += ["--data-dir", str(data_dir / str(port)), "--fsync", fsync]
        nodes.append(Server(arguments, port, is_ready or answers(rendered("GET", "/readyz")), raft_addr))
    return nodes


@contextmanager
def running(nodes: list[Server], within_s: float = READY_S_MAX) -> Iterator[list[Server]]:
    """Wait until all `nodes` are ready; end them when the block ends."""
    try:
        for node in nodes:
            node.wait_until_ready(within_s)
        yield nodes
    finally:
        for node in nodes:
            node.ask_to_stop()
        for node in nodes:
            node.stop()


def free_port() -> int:
    """A port of 127.0.0.1 that is free, and that the system gives to no client before a server takes it."""
    for port in _ports:
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            _claims.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0cqueue-port-{port}")
            return port
    raise NotServed("no port is free")


class View(Struct):
    """Of the cluster, as one of its nodes sees it."""

    leader: str | None
    term: int


def view_of(node: Server) -> View:
    """Ask a node who leads."""
    with Connection(node.address) as connection:
        return msgspec.json.decode(body_of(connection.exchange(rendered("GET", "/cluster"))), type=View)


def leader_last(nodes: list[Server]) -> list[Server]:
    """The nodes, the one that leads at the end."""
    leader = view_of(nodes[0]).leader
    return sorted(nodes, key=lambda node: node.raft_addr == leader)


def cpu_of(servers: Iterable[Server]) -> Cpu:
    """The CPU time the servers have used since they started."""
    processes = _processes()
    total = Cpu()
    for server in servers:
        web_s = sum(processes[pid].cpu_s for pid in _web_pids(server, processes))
        replica = _replica_pid(server, processes)
        total += Cpu(web_s, processes[replica].cpu_s if replica else 0.0)
    return total


def tree_of(pid: int) -> list[int]:
    """The ids of a process and of its descendants."""
    return _tree_of(pid, _processes())


def tree_cpu_s(pid: int) -> float:
    """The CPU time that a process and its descendants have used."""
    processes = _processes()
    return sum(processes[each].cpu_s for each in _tree_of(pid, processes))


def exact_cpu_s(pids: list[int]) -> float:
    """The CPU time of the present threads of these processes, without the grain of clock ticks."""
    files = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(file.read_text(encoding="ascii").split()[0]) for file in files) / 1e9


def memory_of(server: Server) -> tuple[float, float]:
    """Resident memory in MB: of the replica, and of the largest of the node's other processes."""
    processes = _processes()
    replica = _replica_pid(server, processes)
    others = [_resident_mb(pid) for pid in _web_pids(server, processes)]
    return _resident_mb(replica) if replica else 0.0, max(others)


def whole_memory_of(server: Server) -> tuple[float, float]:
    """Memory in MB of all of a server's processes together: what they share counted once, and in each of them.

    The first is the sum of PSS (proportional set size), which is what the machine has to spare for the
    server; the second that of RSS, which counts a page of the forked processes as often as they map it.
    The process of a snapshot counts, too.
    """
    rollups = []
    for pid in tree_of(server.pid):
        with suppress(FileNotFoundError, ProcessLookupError):  # The process of a snapshot may just have ended.
            rollups.append(Path(f"/proc/{pid}/smaps_rollup").read_text(encoding="ascii"))
    pss, rss = (
        sum(int(kb) for text in rollups for kb in re.findall(rf"^{name}: +(\d+) kB", text, re.MULTILINE))
        for name in ("Pss", "Rss")
    )
    return pss * 1024 / 1e6, rss * 1024 / 1e6


def written_bytes(node: Server) -> int:
    """What a node's replica has written to files since it started."""
    said = Path(f"/proc/{_replica_pid(node, _processes())}/io").read_text(encoding="ascii")
    return int(said.partition("wchar: ")[2].split()[0])


def loopback_bytes() -> int:
    """What has gone over 127.0.0.1 since the machine started, by everybody."""
    lines = Path("/proc/net/dev").read_text(encoding="ascii").splitlines()
    return next(int(line.split()[1]) for line in lines if line.split()[0] == "lo:")


class _Process(Struct):
    parent: int
    cpu_s: float


def _tree_of(pid: int, processes: dict[int, _Process]) -> list[int]:
    pids = [pid]
    for parent in pids:
        pids += [child for child, process in processes.items() if process.parent == parent]
    return pids


def _web_pids(server: Server, processes: dict[int, _Process]) -> list[int]:
    """The processes of a server but for its replica and what that has forked."""
    replica, found, unvisited = _replica_pid(server, processes), [], [server.pid]
    while unvisited:
        pid = unvisited.pop()
        if pid != replica:
            found.append(pid)
            unvisited += [child for child, process in processes.items() if process.parent == pid]
    return found


def _replica_pid(server: Server, processes: dict[int, _Process]) -> int | None:
    """A node forks its replica first."""
    children = [pid for pid, process in processes.items() if process.parent == server.pid]
    return min(children) if server.raft_addr and children else None


def _resident_mb(pid: int) -> float:
    pages = int(Path(f"/proc/{pid}/statm").read_text(encoding="ascii").split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def _processes() -> dict[int, _Process]:
    """All processes, by pid."""
    found = {}
    for entry in os.scandir("/proc"):
        if entry.name.isdecimal():
            try:
                stat = Path(entry.path, "stat").read_text(encoding="ascii", errors="replace")
            except FileNotFoundError, ProcessLookupError:
                continue
            # The name, in parentheses, may hold anything; after it come state, ppid, …, utime (14th), stime, and the
            # same of children that have ended.
            fields = stat.rpartition(")")[2].split()
            found[int(entry.name)] = _Process(int(fields[1]), sum(map(int, fields[11:15])) / _TICKS_PER_S)
    return found
