"""RabbitMQ: a quorum queue, with publisher confirms and consumers that acknowledge (AMQP 0-9-1)."""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final

from benchmarks.harness import servers
from benchmarks.harness.load import Connection, Speech, WrongAnswer
from benchmarks.harness.servers import Server
from benchmarks.peers.peer import FSYNC, INSTALLED, Client, Peer, Stage, Talk, converse

_DEBIAN: Final = Path("/usr/lib/rabbitmq/lib")
_PATIENCE: Final = "handshake_timeout = 60000\n"
"""A thousand clients connect before the first of them speaks."""
_LOOPBACK: Final = "-kernel inet_dist_use_interface {127,0,0,1}"
_FRAME_BYTES: Final = 131_072
_HEAD: Final = struct.Struct(">BHI")
_METHOD: Final = struct.Struct(">HH")
_TAG: Final = struct.Struct(">Q")
_CONFIRM, _DELIVER, _CLOSED, _CHANNEL_CLOSED = (60, 80), (60, 60), (10, 50), (20, 40)
_MULTIPLE: Final = b"\x01"


def _short(text: bytes) -> bytes:
    return bytes([len(text)]) + text


def _long(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def _frame(kind: int, body: bytes) -> bytes:
    return _HEAD.pack(kind, 1, len(body)) + body + b"\xce"


def _method(number: tuple[int, int], arguments: bytes = b"", *, channel: int = 1) -> bytes:
    body = _METHOD.pack(*number) + arguments
    return _HEAD.pack(1, channel, len(body)) + body + b"\xce"


_PROTOCOL: Final = b"AMQP\x00\x00\x09\x01"
_START_OK: Final = _method((10, 11), _long(b"") + _short(b"PLAIN") + _long(b"\0guest\0guest") + _short(b"C"), channel=0)
_TUNE_OK: Final = _method((10, 31), struct.pack(">HIH", 1, _FRAME_BYTES, 0), channel=0)
_OPEN: Final = _method((10, 40), _short(b"/") + b"\0\0", channel=0)
_OPEN_CHANNEL: Final = _method((20, 10), b"\0")
_CONFIRM_SELECT: Final = _method((85, 10), b"\0")
_QUORUM: Final = _long(_short(b"x-queue-type") + b"S" + _long(b"quorum"))
_DECLARE: Final = _method((50, 10), b"\0\0" + _short(b"jobs") + b"\x02" + _QUORUM)
_CONSUME: Final = _method((60, 20), b"\0\0" + _short(b"jobs") + _short(b"me") + b"\x08" + _long(b""))
_CANCEL: Final = _method((60, 30), _short(b"me") + b"\x01")


def _content(payload: bytes) -> bytes:
    """A message that is to be kept: its header and its body."""
    return _frame(2, struct.pack(">HHQHB", 60, 0, len(payload), 0x1000, 2)) + _frame(3, payload)


class _Answers:
    """Reads frames, which come in pieces. confirmed: publishes the queue has; delivered: jobs that have come.

    last: the newest delivery's tag. heard: methods, by number, that are nothing of these.
    """

    def __init__(self) -> None:
        self._rest = b""
        self._above: set[int] = set()
        self.confirmed = 0
        self.delivered = 0
        self.last = 0
        self.heard: list[tuple[int, int]] = []

    def read(self, data: bytes) -> None:
        data = self._rest + data
        at = 0
        while at + _HEAD.size <= len(data):
            kind, _, size = _HEAD.unpack_from(data, at)
            body, at_next = at + _HEAD.size, at + _HEAD.size + size + 1
            if at_next > len(data):
                break
            if kind == 1:
                self._method(data, body, at_next)
            elif kind == 3:
                self.delivered += 1
            at = at_next
        self._rest = data[at:]

    def _method(self, data: bytes, body: int, end: int) -> None:
        number = _METHOD.unpack_from(data, body)
        if number == _DELIVER:
            (self.last,) = _TAG.unpack_from(data, body + _METHOD.size + 1 + data[body + _METHOD.size])
        elif number == _CONFIRM:
            (tag,) = _TAG.unpack_from(data, body + _METHOD.size)
            self._confirm(tag, multiple=data[end - 2] == 1)
        elif number in {_CLOSED, _CHANNEL_CLOSED}:
            raise WrongAnswer(f"RabbitMQ closed: {data[body:end].decode(errors='replace')!r}")
        else:
            self.heard.append(number)

    def _confirm(self, tag: int, *, multiple: bool) -> None:
        """Count those confirmed without a gap: a later one may be confirmed before an earlier one."""
        if multiple:
            self.confirmed = max(self.confirmed, tag)
            self._above = {other for other in self._above if other > tag}
        else:
            self._above.add(tag)
        while self.confirmed + 1 in self._above:
            self.confirmed += 1
            self._above.remove(self.confirmed)


def _await(request: bytes, *methods: tuple[int, int]) -> Talk[None]:
    """Send a request and read until these methods have come."""
    answers = _Answers()
    answers.read((yield request))
    while not set(methods) <= set(answers.heard):
        answers.read((yield b""))


def _hello() -> Talk[None]:
    yield from _await(_PROTOCOL, (10, 10))
    yield from _await(_START_OK, (10, 30))
    yield from _await(_TUNE_OK + _OPEN, (10, 41))
    yield from _await(_OPEN_CHANNEL, (20, 11))
    yield from _await(_CONFIRM_SELECT, (85, 11))


def _greet(connection: Connection) -> None:
    converse(connection, _hello())


class RabbitMQ(Peer):
    """A quorum queue syncs its log before it confirms, always."""

    name = "RabbitMQ quorum queue"
    program = "rabbitmq-server"
    stages = frozenset({Stage(3, FSYNC)})
    speech = Speech(_greet, len)
    more_settings: tuple[str, ...] = ()
    """Further lines of the configuration, for each node."""

    def _home(self) -> Path:
        """Its scripts in PATH would run as another user."""
        [home] = [INSTALLED / "lib/rabbitmq"] if (INSTALLED / "lib/rabbitmq").exists() else _DEBIAN.iterdir()
        return home

    def version(self) -> str:
        """As its files say it: the program would need seconds."""
        [plugin] = (self._home() / "plugins").glob("rabbit-*")
        return plugin.name.partition("-")[2]

    def start(self, stage: Stage, directory: Path) -> list[Server]:
        """Each becomes Erlang's port mapper's parent, if it is the first; left to itself, that would outlive them."""
        cookie = directory / ".erlang.cookie"
        cookie.write_text("peers")
        cookie.chmod(0o400)
        command = f'setpriv --pdeathsig=KILL epmd -port "$ERL_EPMD_PORT" & exec {self._home()}/sbin/rabbitmq-server'
        environ = {"ERL_EPMD_PORT": str(servers.free_port()), "ERL_EPMD_ADDRESS": "127.0.0.1", "HOME": str(directory)}
        ports = [servers.free_port() for _ in range(stage.nodes)]
        names = [f"rabbit{port}@localhost" for port in ports]
        members = "cluster_formation.peer_discovery_backend = classic_config\n"
        members += "".join(f"cluster_formation.classic_config.nodes.{i} = {name}\n" for i, name in enumerate(names))
        nodes = []
        for port, name, more in zip(ports, names, self.more_settings or [""] * len(ports), strict=True):
            place = directory / str(port)
            place.mkdir()
            listener = f"listeners.tcp.1 = 127.0.0.1:{port}\ndistribution.listener.interface = 127.0.0.1\n"
            (place / "rabbitmq.conf").write_text(listener + _PATIENCE + members + more)
            (place / "enabled_plugins").write_text("[].")
            told = {
                "detached": "1",  # the script becomes the server, rather than its parent
                "RABBITMQ_NODENAME": name,
                "RABBITMQ_DIST_PORT": str(servers.free_port()),
                "RABBITMQ_CONFIG_FILE": str(place / "rabbitmq.conf"),
                "RABBITMQ_ENABLED_PLUGINS_FILE": str(place / "enabled_plugins"),
                "RABBITMQ_MNESIA_BASE": str(place),
                "RABBITMQ_LOG_BASE": str(place),
                "ERL_CRASH_DUMP_SECONDS": "0",
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"+sbwt none +sbwtdcpu none +sbwtdio none {_LOOPBACK}",
            }
            nodes.append(Server(["sh", "-c", command], port, self.is_up, environ=environ | told))
        return nodes

    def prepare(self, stage: Stage) -> Talk[None]:
        """Make the queue."""
        del stage
        yield from _await(_DECLARE, (50, 11))

    def client(self, payloads: list[bytes]) -> Client:
        """Publishes in a row; a batch is what may be delivered before it is acknowledged."""
        return _Client(payloads)


class _Client(Client):
    """unsaid: what goes out with the next request: nobody waits for an answer to it."""

    def __init__(self, payloads: list[bytes]) -> None:
        publish = _method((60, 40), b"\0\0" + _short(b"") + _short(b"jobs") + b"\0")
        self._batch = len(payloads)
        self._enqueue = b"".join([publish + _content(payload) for payload in payloads])
        self._consume = _method((60, 10), struct.pack(">IHB", 0, self._batch, 0)) + _CONSUME
        self._unsaid = b""
        self._answers = _Answers()
        self._confirmed = 0
        self._delivered = 0

    def enqueue(self) -> Talk[None]:
        self._confirmed += self._batch
        request, self._unsaid = self._unsaid + self._enqueue, b""
        self._answers.read((yield request))
        while self._answers.confirmed < self._confirmed:
            self._answers.read((yield b""))

    def dequeue(self) -> Talk[bytes]:
        self._delivered += self._batch
        request, self._consume = self._unsaid + self._consume, b""
        self._unsaid = b""
        parts = []
        if request:
            parts.append((yield request))
            self._answers.read(parts[-1])
        while self._answers.delivered < self._delivered:
            parts.append((yield b""))
            self._answers.read(parts[-1])
        self._unsaid = _method((60, 80), _TAG.pack(self._answers.last) + _MULTIPLE)
        return b"".join(parts)

    def conclude(self) -> Talk[None]:
        yield from ()

    def leave(self) -> Talk[None]:
        """Nothing more is delivered to who has said that, before what it held is acknowledged."""
        yield from _await(_CANCEL + self._unsaid + _method((60, 10), struct.pack(">IHB", 0, 1, 0)), (60, 11))
