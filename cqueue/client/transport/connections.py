"""Opens the connections of both clients and their streams: which address of a name to use, and with which certificates.

The addresses of a name are tried as RFC 8305 says: IPv6 and IPv4 alternate, and the next attempt starts when one has
failed or has taken `NEXT_ADDRESS_S`. The first connection wins. An address that has failed goes last from then on, also
if it accepted a connection and then hung, as a frozen node does.

`Connector.connect` blocks, and uses only calls that gevent and eventlet make cooperative. Its twin for asyncio is in
`async_connections`, so that a blocking program does not load asyncio.

A host name may end with a dot, even with TLS. Each process loads the system's CA certificates once.
"""

import selectors
import socket
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import closing, suppress
from errno import ETIMEDOUT
from itertools import chain, zip_longest
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from cqueue import logs
from cqueue.client.transport.credentials import Tls
from cqueue.client.transport.environment_ca import EnvironmentCa
from cqueue.client.transport.sends import CONNECT_S_MAX
from cqueue.client.transport.wire import Address
from cqueue.system import sockets

if TYPE_CHECKING:
    from ssl import SSLContext

log = logs.of("cqueue.client.retry")

NEXT_ADDRESS_S: Final = 0.25
"""How long an attempt to connect runs alone before the next address is tried, too. Source: RFC 8305, 5."""
FAILURES_MAX: Final = 256
"""How many failed addresses a client remembers. Beyond this number, the oldest failure is forgotten."""
TIME_SLICE_S: Final = 0.01
"""How long one of several requests of a thread blocks before the thread continues with the next request."""

type Resumable[T] = Generator[None, None, T]
"""Blocking work that yields whenever it has waited for a while, so that one thread can wait for several nodes."""


def complete[T](work: Resumable[T]) -> T:
    """Run work to its end, and return its result."""
    with closing(work):
        try:
            while True:
                next(work)
        except StopIteration as done:
            return cast("T", done.value)


class Peer(NamedTuple):
    """One of the addresses of a node's name. `address` is the IP address and the port, as a socket takes them."""

    family: int
    address: tuple[Any, ...]


class Connector:
    """Opens the connections of one client, and remembers which addresses have failed."""

    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self._environment_ca = EnvironmentCa(tls)
        self._context: SSLContext | None = None
        self._failed: list[Peer] = []
        self._why_distrusted: str | None = None

    def check_scheme(self, address: Address) -> None:
        """Raise `OSError` for an address without TLS if a certificate has failed, which an attacker may have caused."""
        if self._why_distrusted is not None and not address.is_tls:
            remedy = "correct the certificate; to go back to plain HTTP, restart this program after the nodes"
            logs.warn_once(log, "plain_http_refused", why=self._why_distrusted, remedy=remedy)
            raise OSError(f"the client sends no plain HTTP after an error of a certificate: {self._why_distrusted}")

    def error_for(self, failures: list[OSError]) -> OSError:
        """The error to report if all addresses have failed. A bad certificate says more than a refused connection."""
        for error in failures:
            if hasattr(error, "verify_code"):  # an `ssl.SSLCertVerificationError`
                self._why_distrusted = why_failed(error)
                return error
        return next((error for error in failures if hasattr(error, "library")), failures[-1])  # an `ssl.SSLError`

    def tls_options(self, address: Address) -> dict[str, Any]:
        """The arguments `ssl` and `server_hostname` for a new connection, or no arguments if the node has no TLS.

        Raises:
            OSError: the files with the certificates have never been usable.
        """
        if not address.is_tls:
            return {}
        try:
            self._context = self._tls.context()
        except OSError:
            if self._context is None:
                raise
        context = self._environment_ca.context_for(address) or self._context
        # Certificates have names without the dot that ends an absolute name. Source: RFC 6066, 3.
        return {"ssl": context, "server_hostname": address.host.removesuffix(".")}

    def note_failure(self, peer: Peer) -> None:
        """Try this address after all others from now on."""
        self._failed = [*(each for each in self._failed if each != peer), peer][-FAILURES_MAX:]

    def note_winner(self, winner: Peer, peers: list[Peer]) -> None:
        """Count the addresses before the winner as failed, because they have lost in spite of their head start."""
        for peer in peers[: peers.index(winner)]:
            self.note_failure(peer)

    def in_order(self, found: Iterable[tuple[Any, ...]]) -> list[Peer]:
        """Sort the result of `getaddrinfo` into the order in which its addresses are tried."""
        by_family: dict[int, list[Peer]] = {}
        for peer in dict.fromkeys(Peer(each[0], each[-1]) for each in found):
            by_family.setdefault(peer.family, []).append(peer)
        # IPv6 and IPv4 alternate, so that a broken family does not delay the other one.
        alternating = chain.from_iterable(zip_longest(*by_family.values()))
        peers = [peer for peer in alternating if peer is not None]
        ranks = {peer: rank for rank, peer in enumerate(self._failed, 1)}
        return sorted(peers, key=lambda peer: (ranks.get(peer, 0), not sockets.is_tried_first(peer.address[0])))

    def connect[T](
        self, address: Address, shake_hands: Callable[[socket.socket], Resumable[T]]
    ) -> Resumable[tuple[T, Peer]]:
        """Connect to a node. Returns the result of `shake_hands`, and the address that was reached.

        `shake_hands` starts TLS or a WebSocket on a new socket. If it raises `OSError`, the next address is tried.

        Raises:
            OSError: the name is unknown, or all its addresses have failed.
            UnicodeError: the name is invalid.
        """
        self.check_scheme(address)
        peers = self.in_order(socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM))
        failures: list[OSError] = []
        while winner := (yield from _race(peers, failures)):
            connected, peer = winner
            self.note_winner(peer, peers)
            peers = peers[peers.index(peer) + 1 :]
            try:
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return (yield from shake_hands(connected)), peer
            except BaseException as error:
                connected.close()
                if not isinstance(error, OSError):
                    raise
                self.note_failure(peer)
                failures.append(error)
        raise self.error_for(failures)


def _race(peers: list[Peer], failures: list[OSError]) -> Resumable[tuple[socket.socket, Peer] | None]:
    """Return the first TCP connection to one of the addresses, or None. Appends the errors of others to `failures`."""
    untried = peers[::-1]
    with selectors.DefaultSelector() as attempts:
        try:
            while untried or attempts.get_map():
                if untried:
                    peer = untried.pop()
                    try:
                        attempts.register(_start_connecting(peer), selectors.EVENT_WRITE, peer)
                    except OSError as error:
                        failures.append(error)
                        continue
                until_s = time.monotonic() + (NEXT_ADDRESS_S if untried else CONNECT_S_MAX)
                while not (ended := attempts.select(TIME_SLICE_S)) and time.monotonic() < until_s:
                    yield
                if not ended and not untried:
                    failures.append(TimeoutError(ETIMEDOUT, "timed out"))
                    break
                for key, _ in ended:
                    attempt = cast("socket.socket", key.fileobj)
                    number = attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    attempts.unregister(attempt)
                    if not number:
                        return attempt, key.data
                    attempt.close()
                    failures.append(sockets.error_of(number))
        finally:
            for key in list(attempts.get_map().values()):
                cast("socket.socket", attempts.unregister(key.fileobj).fileobj).close()
    return None


def _start_connecting(peer: Peer) -> socket.socket:
    """Return a socket that becomes writable when its attempt to connect has succeeded or failed."""
    attempt = socket.socket(peer.family, socket.SOCK_STREAM)
    try:
        attempt.setblocking(False)
        with suppress(BlockingIOError):
            attempt.connect(peer.address)
    except BaseException:
        attempt.close()
        raise
    return attempt


def why_failed(error: Exception) -> str:
    """Describe a socket error in words, without the error number that Python adds."""
    if isinstance(error, ConnectionError) and (text := sockets.text_of(error)):
        return text
    return getattr(error, "strerror", None) or str(error) or "timed out"
