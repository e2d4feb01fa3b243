"""The local cluster of `cqueue dev`: its nodes and its clock, which `cqueue dev clock` moves forward.

Each node is a complete `cqueue serve` in a child process, with its own colour in the output, and is restarted when it
dies. The demo runs in another child; its counts stay on the last line. A single-threaded event loop handles their
output, signals and commands for the clock.
"""

from __future__ import annotations  # msgspec 0.20 evaluates the annotations of a struct as it is defined

import mmap
import os
import re
import selectors
import shlex
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from shutil import which
from typing import TYPE_CHECKING, Final, NoReturn

import click
import msgspec

from cqueue.errors import Unavailable, Unusable
from cqueue.server.raft.clock import SystemClock
from cqueue.system.sockets import CAN_RESERVE_PORTS, socket_directory

if TYPE_CHECKING:
    from cqueue.server.node.config import Settings

RAFT_PORTS_ABOVE: Final = 1000
"""Offset of the Raft ports from the HTTP ports."""
RESTART_S: Final = 2.0
STOP_S_MAX: Final = 11.0
_LEVELS: Final = ("DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL")
_LEVEL: Final = re.compile(rf"\S+Z ({'|'.join(_LEVELS)})\b")
_ELECTED: Final = re.compile(r" leader_elected .*term=(\d+)")
_COLOURS: Final = (
    "cyan",
    "magenta",
    "yellow",
    "green",
    "blue",
    "red",
    "bright_cyan",
    "bright_magenta",
    "bright_yellow",
)

_KEPT: Final[list[socket.socket]] = []


class _Node(msgspec.Struct):
    """One node of the local cluster.

    pid: the id of its process, or 0 while the node is not running.
    restart_at_s: the monotonic time of its next start, or None if no start is planned.
    """

    name: str
    colour: str
    settings: Settings
    pid: int = 0
    restart_at_s: float | None = 0.0


def run(port: int, addr: str, count: int, log_level: str, clock_options: str, *, with_demo: bool) -> int:
    """Run `count` nodes on `port` and the ports after it until Ctrl-C. Returns the exit code.

    clock_options: the options that `cqueue dev clock` needs to find this cluster, for the welcome message.

    Raises:
        Unusable: a port is in use.
    """
    from cqueue.server.node import supervisor  # noqa: PLC0415 - `cqueue dev clock` does not need it

    settings = _settings(port, addr, count, log_level)
    nodes = [
        _Node(f"node {number}", colour, each)
        for number, (each, colour) in enumerate(zip(settings, _COLOURS, strict=False), 1)
    ]
    for each in nodes:
        supervisor.bind(each.settings).close()
    return _Terminal(nodes, log_level, clock_options, with_demo=with_demo).run()


def _settings(port: int, addr: str, count: int, log_level: str) -> list[Settings]:
    from cqueue.server.node.config import IN_MEMORY, load  # noqa: PLC0415 - as above

    raft_addrs = [f"127.0.0.1:{_raft_port(port + RAFT_PORTS_ABOVE + position)}" for position in range(count)]
    secret = os.urandom(32).hex()
    # The web UI of a node calls the others. It may be opened as localhost or as 127.0.0.1.
    node_urls = ",".join(f"http://localhost:{port + other}" for other in range(count))
    origins = ",".join(f"http://127.0.0.1:{port + other}" for other in range(count))
    shared = {
        "addr": addr,
        "insecure": True,
        "data_dir": IN_MEMORY,
        "log_format": "console",
        "log_level": "debug" if log_level == "debug" else "info",
        "workers": 1,
        "cluster_secret": secret,
        "node_urls": node_urls,
        "allowed_origins": origins,
    }
    settings = []
    for position, raft_addr in enumerate(raft_addrs):
        peers = ",".join(peer for peer in raft_addrs if peer != raft_addr)
        settings.append(load(shared | {"port": port + position, "raft_addr": raft_addr, "peers": peers}, {}))
    return settings


def _raft_port(wanted: int) -> int:
    """Reserve the wanted port, or any free one if it is in use.

    Consecutive ports make the nodes easy to recognise in `/cluster`. The port stays bound here, without listening, so
    that no other process gets it while the node is down, if the system allows that.
    """
    for port in (wanted, 0):
        kept = socket.socket()
        kept.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with suppress(OSError, OverflowError):
            kept.bind(("127.0.0.1", port))
            found = int(kept.getsockname()[1])
            if CAN_RESERVE_PORTS:
                _KEPT.append(kept)
            else:
                kept.close()
            return found
        kept.close()
    raise Unusable("no port is free on 127.0.0.1")


class _Terminal:
    """Starts, restarts and stops the nodes, and prints their output."""

    def __init__(self, nodes: list[_Node], log_level: str, clock_options: str, *, with_demo: bool) -> None:
        self._with_demo, self._clock_options = with_demo, clock_options
        self._demo = 0
        self._counts = ""
        self._is_seen = sys.stderr.isatty()
        self._addresses = [f"127.0.0.1:{each.settings.port}" for each in nodes]
        self._clock = _SharedClock()
        self._leader: _Node | None = None
        self._nodes = nodes
        self._log_level = _LEVELS.index(log_level.upper())
        self._selector = selectors.DefaultSelector()
        self._stopping = 0
        self._announced = 0
        self._is_welcomed = False

    def run(self) -> int:
        path = _clock_socket(self._nodes[0].settings.port)
        path.parent.mkdir(mode=0o700, exist_ok=True)  # only the user may move the clock
        path.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(path))
            listener.listen()
            self._selector.register(listener, selectors.EVENT_READ, partial(_take_command, listener, self._clock))
            try:
                return self._run()
            finally:
                path.unlink(missing_ok=True)

    def _run(self) -> int:
        signals, writer = socket.socketpair()
        for end in (signals, writer):
            end.setblocking(False)
        signal.set_wakeup_fd(writer.fileno())
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGCHLD):
            signal.signal(number, self._on_signal)
        self._selector.register(signals, selectors.EVENT_READ, lambda: signals.recv(64))
        stop_at_s = float("inf")
        while True:
            self._reap()
            if self._stopping and stop_at_s == float("inf"):
                stop_at_s = time.monotonic() + STOP_S_MAX
                self._echo("stopping …")
                if self._demo:
                    with suppress(ProcessLookupError):
                        os.kill(self._demo, signal.SIGKILL)
                self._kill(signal.SIGTERM)
            if self._stopping > 1 or time.monotonic() > stop_at_s:
                self._kill(signal.SIGKILL)
            if self._stopping and not any(each.pid for each in self._nodes):
                return 0
            if not self._stopping:
                self._start_due()
            for key, _ in self._selector.select(0.5):
                key.data()

    def _on_signal(self, number: int, _frame: object) -> None:
        if number != signal.SIGCHLD:
            self._stopping += 1

    def _start_due(self) -> None:
        for each in self._nodes:
            if each.restart_at_s is not None and each.restart_at_s <= time.monotonic():
                each.restart_at_s = None
                each.pid = self._fork(partial(_serve, each.settings, self._clock), partial(self._pass_on, each))

    def _fork(self, body: Callable[[int], int], take: Callable[[str], None], *, ignore_interrupt: bool = False) -> int:
        """Fork a child that runs `body` with the write end of a pipe, and return the child's pid.

        The event loop calls `take` with each line that the child writes to the pipe.
        """
        from cqueue.forking import fork  # noqa: PLC0415 - as above

        reader, writer = os.pipe()
        pid = fork(partial(body, writer), ignore_interrupt=ignore_interrupt)
        os.close(writer)
        rest = b""

        def show() -> None:
            nonlocal rest
            data = os.read(reader, 65536)
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                take(line.decode(errors="replace"))
            if not data:
                self._selector.unregister(reader)
                os.close(reader)

        os.set_blocking(reader, False)
        self._selector.register(reader, selectors.EVENT_READ, show)
        return pid

    @property
    def _can_fail_over(self) -> bool:
        """Whether the nodes besides the leader are a majority."""
        return 2 * (len(self._nodes) - 1) > len(self._nodes)

    def _pass_on(self, each: _Node, line: str) -> None:
        """Print a log line of a node if its level is high enough. Elections are always reported."""
        elected = _ELECTED.search(line)
        level = _LEVEL.match(line)
        if elected:
            self._leader = each
            trial = f"; to test a failover, run kill -9 {each.pid}" if self._can_fail_over else ""
            self._say(each, f"is the leader now, term {elected[1]}{trial}")
        elif level is None or _LEVELS.index(level[1]) >= self._log_level:
            self._say(each, line)

    def _say(self, each: _Node, line: str) -> None:
        self._echo(click.style(f"{each.name} │ ", fg=each.colour) + line)
        self._announced += line.startswith("serving ")
        if not self._is_welcomed and self._leader is not None and self._announced >= len(self._nodes):
            self._is_welcomed = True
            self._welcome(self._leader)

    def _echo(self, line: str) -> None:
        """Print a line; on a terminal, above the counts of the demo."""
        if self._is_seen and self._counts:
            click.echo(f"\r\x1b[K{line}\n{self._counts}", err=True, nl=False)
        else:
            click.echo(line, err=True)

    def _count(self, counts: str) -> None:
        self._counts = click.style("demo │ ", bold=True) + counts
        click.echo(f"\r\x1b[K{self._counts}" if self._is_seen else self._counts, err=True, nl=not self._is_seen)

    def _welcome(self, leader: _Node) -> None:
        first = self._nodes[0].settings.port
        cqueue = "cqueue" if which("cqueue") else shlex.join([sys.executable, "-m", "cqueue"])
        kill = f"Kill the leader, {leader.name}. The others continue, and it restarts:\n  kill -9 {leader.pid}\n"
        nodes = f"{len(self._nodes)} nodes, one queue. Any node accepts any request" if self._nodes[1:] else "One node"
        self._echo(
            "\n"
            f"{nodes}. Try this in another terminal:\n"
            f"  curl -X PUT localhost:{first}/jobs/enqueue\n"
            f"  curl -X POST localhost:{first + len(self._nodes) - 1}/jobs/dequeue\n"
            f"{kill if self._can_fail_over else ''}"
            f"Watch the queues:\n  {cqueue} top --node {','.join(self._addresses)}\n"
            f"Move the clock by a week:\n  {cqueue} dev clock +7d{self._clock_options}\n"
            "Ctrl-C stops all nodes. They are temporary, so they then forget their jobs.\n"
        )
        if self._with_demo:
            self._demo = self._fork(partial(_demonstrate, self._addresses), self._count, ignore_interrupt=True)

    def _reap(self) -> None:
        if self._demo and os.waitpid(self._demo, os.WNOHANG)[0]:
            self._demo = 0
        for each in self._nodes:
            if each.pid and os.waitpid(each.pid, os.WNOHANG)[0]:
                each.pid = 0
                if not self._stopping:
                    self._say(each, f"died; restarting in {RESTART_S:.0f} s")
                    each.restart_at_s = time.monotonic() + RESTART_S

    def _kill(self, number: signal.Signals) -> None:
        for each in self._nodes:
            if each.pid:
                os.kill(each.pid, number)


def _serve(settings: Settings, clock: _SharedClock, output: int) -> int:
    """Run one node, in a process of its own."""
    from cqueue.server.node import supervisor  # noqa: PLC0415 - as above

    os.dup2(output, 1)
    os.dup2(output, 2)
    signal.set_wakeup_fd(-1)
    return supervisor.serve(
        settings,
        lambda url: print(f"serving {url} pid {os.getpid()}", file=sys.stderr, flush=True),  # noqa: T201
        clock,
    )


# -- the clock -------------------------------------------------------------------------------------

_DAYS_MAX: Final = 3_660
"""How many days the clock can be moved ahead in total. This equals the longest retention of jobs."""
_AHEAD: Final = struct.Struct("<q")
_BYTES_MAX: Final = 4_096
_ANSWER_S_MAX: Final = 5.0


class _SharedClock(SystemClock):
    """A `Clock` whose wall time has an offset, shared by all forks of this process.

    The offset moves the timestamps in the Raft log, but not monotonic timers. Only `cqueue dev` uses this clock.
    """

    def __init__(self) -> None:
        self._ahead = mmap.mmap(-1, _AHEAD.size)

    @property
    def ahead_s(self) -> int:
        """How many seconds this clock is ahead of the machine's clock."""
        ahead_s: int = _AHEAD.unpack(self._ahead[:])[0]
        return ahead_s

    def move(self, seconds: int) -> None:
        """Move the clock forward."""
        if seconds < 0:
            raise ValueError("the clock cannot run backwards")
        if self.ahead_s + seconds > _DAYS_MAX * 86_400:
            raise ValueError(f"the clock can be moved at most {_DAYS_MAX:,} days ahead")
        self._ahead[:] = _AHEAD.pack(self.ahead_s + seconds)

    def wall_ms(self) -> int:
        """See `Clock`."""
        return super().wall_ms() + self.travelled_ms()

    def travelled_ms(self) -> int:
        """See `Clock`."""
        return self.ahead_s * 1_000


def _clock_socket(port: int) -> Path:
    """The path of the unix socket for clock commands to the `cqueue dev` whose first node is on `port`."""
    return socket_directory() / f"cqueue-dev-{os.getuid()}" / f"{port}.sock"


def _take_command(listener: socket.socket, clock: _SharedClock) -> None:
    """Serve one `cqueue dev clock` request: move the clock, and reply with its new offset or an error message."""
    connection, _ = listener.accept()
    with connection, suppress(OSError):
        connection.settimeout(_ANSWER_S_MAX)
        try:
            clock.move(int(connection.recv(_BYTES_MAX)))
            answer = str(clock.ahead_s)
        except ValueError as error:
            answer = str(error)
        connection.sendall(answer.encode())


def move_clock(port: int, seconds: int) -> int:
    """Move the clock of the `cqueue dev` whose first node is on `port` forward. Returns its offset in seconds."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(_ANSWER_S_MAX)
            connection.connect(str(_clock_socket(port)))
            connection.sendall(str(seconds).encode())
            answer = connection.recv(_BYTES_MAX).decode()
    except OSError as error:
        raise Unavailable(
            f"no `cqueue dev` is running on port {port}; set --port to the port of its first node"
        ) from error
    if not answer.isdecimal():
        raise Unusable(answer)
    return int(answer)


def _demonstrate(nodes: Sequence[str], output: int) -> NoReturn:
    """Run the demo, and write its counts to `output` until the process is killed."""
    from cqueue.cli.nodes import demo  # noqa: PLC0415 - the nodes must not import the HTTP client

    os.dup2(output, 1)
    signal.set_wakeup_fd(-1)
    demo.run(nodes)
