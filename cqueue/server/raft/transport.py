"""Connects the nodes over TCP, and sends Raft's messages once the log they refer to is on disk.

It replaces PySyncObj's TCP transport, which unpickles data from unauthenticated connections. Of two nodes, the
one with the greater id connects. Messages are held until what they promise is on disk
(`HoldingTransport`), since an acknowledgement or a vote must still be true after a crash. A connection that
cannot keep up is closed: Raft then resumes from the other node's last entry, whereas it could not cope with messages
missing in between. Connections that are not authenticated get little memory, time and log output
(docs/contributing/links.md).
"""

from __future__ import annotations  # msgspec 0.20 evaluates the annotations of a struct as it is defined

import errno
import ipaddress
import os
import random
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.logs import Refusals
from cqueue.server.node.config import EXIT_PORT_TAKEN
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.messages import Message
from cqueue.server.raft.pysyncobj_base import READ, WRITE, HoldingTransport
from cqueue.server.raft.secure_channel import Link, LinkRefused
from cqueue.system import sockets

if TYPE_CHECKING:
    from cqueue.server.raft.tls import Certificates, Tls
from cqueue.server.raft.threads import Thread

log = logs.of(__name__)

FRESH_S: Final = 5.0
FAILED_FRESH_S: Final = 1.0

SILENCE_MS_MAX: Final = 3_000
"""The connection is closed if sent data is not acknowledged for this long (TCP_USER_TIMEOUT)."""
_RECEIVED: Final = memoryview(bytearray(1024 * 1024))
"""One receive buffer for all connections: allocating one for each read costs three system calls."""
_OPTIONS: Final = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    *sockets.keepalive_options(idle_s=1, interval_s=1, probes=2),
    *sockets.stall_options(SILENCE_MS_MAX),
)

CONNECT_S_MAX: Final = 1.0
FAILED_KEPT_MAX: Final = 64
"""How many failed addresses of a peer are remembered. Beyond this number, the oldest failure is forgotten."""
HANDSHAKE_S_MAX: Final = 2.0
UNAUTHENTICATED_MAX: Final = 64
"""Accepted connections that are not authenticated yet; beyond this limit, the oldest is closed."""
ACCEPTED_MAX: Final = 16
"""Most connections accepted per loop iteration, so that a flood neither blocks the loop nor delays nodes for long."""
BACKLOG: Final = 256
ACCEPT_PAUSE_S: Final = 1.0
"""How long to stop accepting connections when descriptors or memory run out."""
_SHORT_OF: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


class NoTransport(HoldingTransport):
    """The transport of a node without a cluster: there are no nodes to send to."""

    def _has_link(self, node_id: str) -> bool:  # noqa: ARG002 - required by the interface
        return False


class LinkSettings(Struct, frozen=True):
    """Settings for all connections to other nodes."""

    secret: str
    clock: Clock
    resolver: Resolver
    retry_s: float
    buffer_bytes_max: int
    """Maximum length of a received frame, and maximum amount of unsent data per connection."""
    certificates: Certificates | None = None
    """The certificates for TLS; None without TLS."""
    fallback_secret: str = ""
    listen: str = ""
    """The host:port to listen on; "" for the node's id."""


class TcpTransport(HoldingTransport):
    """TCP connections to the other nodes, in the event loop's poller.

    _links: {node id: open connection}. _attempts: {node id: outgoing connection that is not open yet}.
    _unauthenticated: accepted connections that are not authenticated yet, oldest first.
    _listeners: {address: listening socket}, for the addresses of this node's name that belong to this machine.
    _failed: {node id: the addresses that have failed since its last link opened, with the latest failure last}.

    Raises:
        Unusable: this node's address is in use, or does not belong to this machine.
    """

    def __init__(self, raft: Any, me: Any, others: set[Any], settings: LinkSettings) -> None:
        super().__init__(raft, me, others)
        self.poller = raft._poller
        self.buffer_bytes_max = settings.buffer_bytes_max
        self._settings = settings
        self._me = str(me.id)
        self._nodes = {str(node.id): node for node in others}
        self._links: dict[str, Connection] = {}
        self._attempts: dict[str, Connection] = {}
        self._unauthenticated: dict[Connection, None] = {}
        self._connect_at_s: dict[str, float] = {}
        self._accept_again_s = float("inf")
        self._refusals = Refusals("link", settings.clock.monotonic_s)
        self._local = settings.listen or self._me
        self._failed: dict[str, list[str]] = {}
        self._listeners = self._listen_on_all(settings.resolver.resolve_now(host_of(self._local)))
        self._start_accepting()
        raft.addOnTickCallback(self._on_tick)
        for node_id in self._nodes:
            # Log names that cannot be resolved right away, even if it is the other node that connects.
            settings.resolver.resolve(host_of(node_id))

    def addNode(self, node: Any) -> None:  # noqa: N802 - PySyncObj's name
        """Keep a connection to `node` from now on."""
        self._nodes[str(node.id)] = node

    def dropNode(self, node: Any) -> None:  # noqa: N802
        """Close the connection to `node`, and open no new one."""
        for connections in (self._links, self._attempts):
            if node.id in connections:
                connections[node.id].close("the peer is no longer a member", quietly=True)
        self._nodes.pop(str(node.id), None)
        self._failed.pop(str(node.id), None)

    def _has_link(self, node_id: str) -> bool:
        return node_id in self._links

    def _write(self, messages: list[tuple[str, Message]]) -> None:
        written: dict[Connection, None] = {}
        for node_id, message in messages:
            link = self._links.get(node_id)
            if link is not None:
                link.put(message)
                written[link] = None
        for link in written:
            link.write()

    def destroy(self) -> None:
        """Close all connections and the port. Held messages are discarded: what they depend on was never committed."""
        for address in list(self._listeners):
            self._stop_listening(address)
        for each in (*self._links.values(), *self._attempts.values(), *self._unauthenticated):
            each.close("this node is shutting down", quietly=True)

    def _on_tick(self) -> None:
        now_s = self._settings.clock.monotonic_s()
        for each in (*self._attempts.values(), *self._unauthenticated):
            if now_s >= each.give_up_s:
                why = "the peer did not authenticate in time" if each.is_reached else "timed out"
                each.close(why, quietly=not each.is_reached)
        for node_id in self._nodes:
            if node_id < self._me and node_id not in self._links and node_id not in self._attempts:
                self._connect(node_id, now_s)
        if len(self._links) < len(self._nodes) and now_s >= self._connect_at_s.get(self._me, 0):
            self._connect_at_s[self._me] = now_s + self._settings.retry_s
            self._follow_addresses()
            self._warn_of_loopback()
        if now_s >= self._accept_again_s:
            self._accept_again_s = float("inf")
            self._start_accepting()
        self._refusals.tell()

    def _warn_of_loopback(self) -> None:
        """Debian gives a machine's own name the address 127.0.1.1, at which no other machine can reach this node."""
        self.why_unreachable = ""
        if self._settings.listen:  # A tunnel or a proxy on this machine may forward to a loopback address.
            return
        if not all(map(_is_loopback, self._listeners)):
            return
        addresses = [
            address for node_id in self._nodes for address in self._settings.resolver.resolve(host_of(node_id))
        ]
        if not all(map(_is_loopback, addresses)):
            own = next(iter(self._listeners))
            remedy = f"in /etc/hosts, give {host_of(self._me)} the address at which the other machines reach this one"
            self.why_unreachable = f"it listens for its peers on the loopback address {own}: {remedy}"
            logs.warn_once(log, "listening_for_peers_on_loopback", address=own, remedy=remedy)

    def _follow_addresses(self) -> None:
        """Listen on the current addresses of this node's host name, which may change when a container reconnects."""
        addresses = self._settings.resolver.resolve(host_of(self._local))
        for address in addresses:
            if address not in self._listeners:
                with suppress(OSError):  # the name already has the new address, but the network interface does not
                    self._listeners[address] = _listen(address, port_of(self._local))
                    self._start_accepting()
                    log.info("address_changed", address=address)
        if any(address in self._listeners for address in addresses):
            for outdated in self._listeners.keys() - addresses:
                self._stop_listening(outdated)

    def _start_accepting(self) -> None:
        for listener in self._listeners.values():
            self.poller.subscribe(listener.fileno(), partial(self._accept, listener), READ)

    def _stop_listening(self, address: str) -> None:
        listener = self._listeners.pop(address)
        self.poller.unsubscribe(listener.fileno())
        listener.close()

    def _connect(self, node_id: str, now_s: float) -> None:
        """Connect to an address of the node that has not failed yet, or else to the one that failed longest ago."""
        if now_s < self._connect_at_s.get(node_id, 0):
            return
        host, failed = host_of(node_id), self._failed.get(node_id, [])
        addresses = self._settings.resolver.resolve(host)
        if not addresses:
            return
        address = min(addresses, key=lambda each: failed.index(each) if each in failed else -1)
        # Other nodes may be waiting for the same one, so add jitter.
        self._connect_at_s[node_id] = now_s + self._settings.retry_s * random.uniform(0.5, 1)  # noqa: S311
        try:
            connecting = _start_connecting(address, port_of(node_id))
        except OSError as error:
            self._note_failure(node_id, address, str(error.strerror))
            return
        certificates = self._settings.certificates
        tls = None if certificates is None else certificates.connect(host)
        attempt = Connection(self, connecting, self._link(node_id), tls, host=node_id, give_up_s=now_s + CONNECT_S_MAX)
        attempt.address = address
        self._attempts[node_id] = attempt

    def _note_failure(self, node_id: str, address: str, reason: str) -> None:
        """Try an address last from now on. Its first failure is logged, unless the node's id already shows it."""
        failed = self._failed.get(node_id, [])
        if address not in failed and address != host_of(node_id):
            log.info("peer_not_reached", peer=node_id, address=address, reason=reason)
        self._failed[node_id] = [*(each for each in failed if each != address), address][-FAILED_KEPT_MAX:]

    def _accept(self, listener: socket.socket, _descriptor: int, _events: int) -> None:
        now_s = self._settings.clock.monotonic_s()
        for _ in range(ACCEPTED_MAX):
            try:
                accepted, address = listener.accept()
            except OSError as error:
                if error.errno in _SHORT_OF:
                    # The connection stays in the queue, so the poller would report it again and again.
                    log.error("link_not_accepted", error=str(error))  # noqa: TRY400 - it has no trace to show
                    self.poller.unsubscribe(listener.fileno())
                    self._accept_again_s = now_s + ACCEPT_PAUSE_S
                return
            self._greet(accepted, address[0], now_s)

    def _greet(self, accepted: socket.socket, host: str, now_s: float) -> None:
        if len(self._unauthenticated) >= UNAUTHENTICATED_MAX:
            # Nodes authenticate at once, so the oldest connection is the least likely to be a node.
            next(iter(self._unauthenticated)).close("too many unauthenticated connections")
        accepted.setblocking(False)
        certificates = self._settings.certificates
        tls = None if certificates is None else certificates.accept()
        stranger = Connection(self, accepted, self._link(None), tls, host=host, give_up_s=now_s + HANDSHAKE_S_MAX)
        self._unauthenticated[stranger] = None

    def _link(self, connect_to: str | None) -> Link:
        return Link(
            self._settings.secret.encode(),
            self._me,
            {node_id for node_id in self._nodes if node_id > self._me},
            private_key=os.urandom(32),
            frame_bytes_max=self._settings.buffer_bytes_max,
            connect_to=connect_to,
            fallback_secret=self._settings.fallback_secret.encode(),
        )

    def opened(self, peer: str, connection: Connection) -> None:
        """Use `connection` for messages to `peer` from now on; called when the other end has proved to be `peer`."""
        self._unauthenticated.pop(connection, None)
        self._attempts.pop(peer, None)
        if peer not in self._nodes:
            connection.close("the peer is no longer a member")
            return
        older = self._links.get(peer)
        if older is not None:
            older.close("replaced by a newer connection", quietly=True)
        self._links[peer] = connection
        self._failed.pop(peer, None)
        log.info("link_opened", peer=peer)
        self._onNodeConnected(self._nodes[peer])

    def received(self, peer: str, message: Message) -> None:
        """Pass a message from `peer` on to Raft."""
        self._take_message(self._nodes[peer], message)

    def received_part(self, peer: str, arrived_bytes: int) -> None:
        """Tell Raft that `arrived_bytes` of a longer message from `peer` are here."""
        self._take_part(self._nodes[peer], arrived_bytes, self._settings.clock.monotonic_s())

    def closed(self, connection: Connection, reason: str, *, quietly: bool) -> None:
        """Forget a closed connection, and tell Raft if it was in use. A failed attempt is logged unless `quietly`."""
        peer = connection.link.peer
        self._unauthenticated.pop(connection, None)
        called = connection.link.connect_to
        if called is not None and self._attempts.get(called) is connection:
            del self._attempts[called]
            self._note_failure(called, connection.address, reason)
        if peer is not None and self._links.get(peer) is connection:
            del self._links[peer]
            self._drop_held(peer)
            log.info("link_closed", peer=peer, reason=reason)
            self._onNodeDisconnected(self._nodes[peer])
        elif not quietly:
            self._refusals.say(connection.host, reason)

    def _listen_on_all(self, addresses: Sequence[str]) -> dict[str, socket.socket]:
        """Listen on all of these addresses that the machine has, because a peer may reach only one of them."""
        listeners: dict[str, socket.socket] = {}
        errors: list[OSError] = []
        for address in addresses:
            try:
                listeners[address] = _listen(address, port_of(self._local))
            except OSError as error:
                errors.append(error)
        in_use = [error for error in errors if error.errno == errno.EADDRINUSE]
        if listeners and not in_use:
            return listeners
        for listener in listeners.values():
            listener.close()
        raise self._why_not_listening(next(iter(in_use + errors), None))

    def _why_not_listening(self, error: OSError | None) -> Unusable:
        flag, remedy = "--raft-listen", ""
        if not self._settings.listen:
            flag = "--raft-addr"
            remedy = f". Behind NAT or a container's published port, add --raft-listen 0.0.0.0:{port_of(self._me)}"
        if error is None:
            why = f"{host_of(self._local)!r} is not a name or address of this machine"
            return Unusable(f"{flag}: {why}{remedy}", exit_code=EXIT_PORT_TAKEN)
        why = "the address is already in use" if error.errno == errno.EADDRINUSE else str(error.strerror)
        if error.errno == errno.EADDRNOTAVAIL:
            why += remedy
        return Unusable(f"{flag}: cannot listen on {self._local}: {why}", exit_code=EXIT_PORT_TAKEN)


def _listen(address: str, port: int) -> socket.socket:
    listener = socket.socket(_family(address), socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((address, port))
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    listener.setblocking(False)
    return listener


def _start_connecting(address: str, port: int) -> socket.socket:
    connecting = socket.socket(_family(address), socket.SOCK_STREAM)
    connecting.setblocking(False)
    number = connecting.connect_ex((address, port))
    if number not in {0, errno.EINPROGRESS}:
        connecting.close()
        raise sockets.error_of(number)
    return connecting


def _is_loopback(address: str) -> bool:
    return ipaddress.ip_address(address).is_loopback


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


class Connection:
    """A connection to another node: moves bytes between its socket and the `Link`, through TLS if configured.

    It tells its transport when the other node is authenticated, when a message arrives, and when it is closed.

    Args:
        connected: the non-blocking socket, either accepted or still connecting.
        link: authenticates and encrypts the messages. Its `connect_to` is None if the socket was accepted.
        tls: the TLS layer; None without TLS.
        host: the other end, as far as known: an IP address, or a node's id.
        give_up_s: when the transport should close the connection if it is not open by then, in monotonic seconds.
    """

    def __init__(
        self, owner: TcpTransport, connected: socket.socket, link: Link, tls: Tls | None, *, host: str, give_up_s: float
    ) -> None:
        self.link = link
        self.host = host
        self.address = ""
        """The IP address to which this node has connected; empty if the socket was accepted."""
        self.give_up_s = give_up_s
        self.is_reached = link.connect_to is None
        """Whether the TCP connection is established."""
        self._owner = owner
        self._socket = connected
        self._descriptor = connected.fileno()
        self._tls = tls
        self._unwritten = bytearray()
        self._is_announced = False
        self.is_closed = False
        self._polled = 0
        for level, option, value in _OPTIONS:
            with suppress(OSError):  # the other end has closed it already; the first read will report that
                connected.setsockopt(level, option, value)
        self._queue(link.take_unsent())
        self._poll(READ | WRITE if self._unwritten else READ)

    def put(self, message: Message) -> None:
        """Encrypt `message` and queue it; close the connection if too much unsent data has piled up."""
        if self.is_closed:
            return
        self._queue(self.link.seal(message))
        if len(self._unwritten) > self._owner.buffer_bytes_max:
            self.close("the peer is reading too slowly")

    def write(self) -> None:
        """Write as much as the socket takes; the rest follows when it is writable again."""
        if self.is_closed:
            return
        try:
            if self._unwritten:
                sent = self._socket.send(self._unwritten)
                del self._unwritten[:sent]
        except BlockingIOError:
            pass
        except OSError as error:
            self._hung_up(str(error.strerror))
            return
        self._poll(READ | WRITE if self._unwritten else READ)

    def close(self, reason: str, *, quietly: bool = False) -> None:
        """Close the socket and notify the transport, once."""
        if self.is_closed:
            return
        self.is_closed = True
        self._owner.poller.unsubscribe(self._descriptor)
        self._socket.close()
        self._unwritten.clear()
        self._owner.closed(self, reason, quietly=quietly)

    def _on_event(self, _descriptor: int, events: int) -> None:
        if self.is_closed:  # closed while another socket's event was handled in this iteration
            return
        if not self.is_reached:
            code = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code:
                self.close(os.strerror(code), quietly=True)
                return
            self.is_reached = True
        if events & READ or not events & WRITE:
            self._read()
        if events & WRITE:
            self.write()

    def _read(self) -> None:
        try:
            size = self._socket.recv_into(_RECEIVED)
        except BlockingIOError:
            return
        except OSError as error:
            self._hung_up(str(error.strerror))
            return
        if not size:
            self._hung_up("the peer closed the connection")
            return
        try:
            self._take(_RECEIVED[:size])
        except LinkRefused as error:
            if self._tls is not None:
                # Send TLS's alert, which tells the other end what was wrong.
                with suppress(OSError):
                    self._socket.send(self._tls.take_unsent())
            self.close(str(error))

    def _take(self, data: memoryview | bytes) -> None:
        """Pass received bytes to the link, and authentication and messages on to the transport."""
        if self._tls is not None:
            data = self._tls.decrypt(data)
        for message in self.link.receive(data):
            if not self._is_announced:
                self._announce()
            if not self.is_closed:
                self._owner.received(str(self.link.peer), message)
            if self.is_closed:
                return
        # TLS gives out nothing of an incomplete record.
        if self._is_announced and (self.link.incomplete_bytes or not data):
            self._owner.received_part(str(self.link.peer), self.link.incomplete_bytes)
        if self._tls is not None or not self._is_announced:
            # Only the handshakes, and TLS, produce data to send besides the messages from `put`.
            self._announce()
            self._queue(self.link.take_unsent())
            self.write()

    def _announce(self) -> None:
        peer = self.link.peer
        if peer is None or self._is_announced:
            return
        if self._tls is not None:
            self._tls.check_is_for(host_of(peer))
        self._is_announced = True
        self._owner.opened(peer, self)

    def _hung_up(self, reason: str) -> None:
        if self.link.connect_to is not None and not self.link.is_open:
            reason += " before it authenticated; the peer's log may say why"
        self.close(reason)

    def _queue(self, plain: bytes) -> None:
        if self._tls is None:
            self._unwritten += plain
            return
        if plain:
            self._tls.encrypt(plain)
        self._unwritten += self._tls.take_unsent()

    def _poll(self, events: int) -> None:
        if events != self._polled:
            self._polled = events
            self._owner.poller.subscribe(self._descriptor, self._on_event, events)


class Resolver:
    """Resolves the host names of other nodes in threads, without blocking the event loop.

    A lookup can block for seconds, and a container's address may change when it restarts. So results are cached for a
    few seconds only. Until the first lookup ends, `resolve` returns no address, and the transport tries again later.

    _addresses: {host: (time of the lookup in monotonic seconds, addresses)}. A failed lookup keeps the last
        addresses, so that links can be opened while DNS is down. The handshake refuses any other node at an address.
    """

    def __init__(self) -> None:
        self._addresses: dict[str, tuple[float, Sequence[str]]] = {}
        self._lookups: dict[str, Thread] = {}
        self._failed: set[str] = set()

    def resolve(self, hostname: str) -> Sequence[str]:
        """Return the host's last known addresses; start a lookup in a thread if the cached result is old."""
        if _is_address(hostname):
            return (hostname,)
        looked_up_s, addresses = self._addresses.get(hostname, (float("-inf"), ()))
        fresh_s = FAILED_FRESH_S if hostname in self._failed else FRESH_S
        is_pending = hostname in self._lookups and self._lookups[hostname].is_alive()
        if time.monotonic() - looked_up_s > fresh_s and not is_pending:
            self._lookups[hostname] = Thread(target=self._look_up, args=(hostname,))
            self._lookups[hostname].start()
        return addresses

    def resolve_now(self, hostname: str) -> Sequence[str]:
        """Resolve a host's addresses and wait for them; used at start, for this node's own name."""
        self._look_up(hostname)
        return self._addresses[hostname][1]

    def _look_up(self, hostname: str) -> None:
        _, addresses = self._addresses.get(hostname, (0, ()))
        try:
            found = socket.getaddrinfo(hostname, None, type=socket.SOCK_STREAM)
            addresses = tuple(dict.fromkeys(str(each[4][0]) for each in found))
            self._failed.discard(hostname)
        except OSError as error:
            if hostname not in self._failed:
                self._failed.add(hostname)
                log.warning("peer_name_not_resolved", host=hostname, error=str(error))
        self._addresses[hostname] = (time.monotonic(), addresses)


def host_of(node_id: str) -> str:
    """The host in a node id: `[::1]:4000` → `::1`."""
    return node_id.rpartition(":")[0].strip("[]")


def port_of(node_id: str) -> int:
    """The port in a node id: `[::1]:4000` → 4000."""
    return int(node_id.rpartition(":")[2])


def _is_address(hostname: str) -> bool:
    try:
        ipaddress.ip_address(hostname)
    except ValueError:
        return False
    return True
