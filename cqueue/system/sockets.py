"""Socket operations that differ between Linux, macOS and Windows."""

import os
import select
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Literal, NamedTuple

DIRECTORY_BYTES_MAX: Final = 64
"""The longest directory path for Unix sockets, whose whole path has at most 103 bytes on macOS. Source: unix(4)."""

CAN_RESERVE_PORTS: Final = sys.platform == "linux"
"""Whether a socket can hold a port without listening, while another socket with `SO_REUSEADDR` listens on that port.

macOS refuses the second socket, so a port cannot be kept from other programs there. Source: getsockopt(2) of macOS.
"""

_LOOPBACK: Final = "127.0.0.1"
_ESTABLISHED: Final = b"\1"
"""The first byte of `struct tcp_info` (linux/tcp.h) while neither end has closed the connection."""
_TCP_KEEPALIVE: Final = 0x10
"""What macOS has in place of `TCP_KEEPIDLE`. Source: tcp(4) and netinet/tcp.h of macOS."""
_SO_NWRITE: Final = 0x1024
"""The socket option for the bytes in the send buffer. Source: getsockopt(2) and sys/socket.h of macOS."""

Option = tuple[int, int, int]
"""The arguments of `setsockopt`."""
Direction = Literal["read", "write"]


# -- TCP -------------------------------------------------------------------------------------------


def keepalive_options(idle_s: int, interval_s: int, probes: int) -> list[Option]:
    """The options that close an idle connection whose other end has vanished."""
    if sys.platform == "darwin":
        idle = _TCP_KEEPALIVE
    else:
        idle = socket.TCP_KEEPIDLE
    return [
        (socket.IPPROTO_TCP, idle, idle_s),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes),
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    ]


def stall_options(limit_ms: int) -> list[Option]:
    """Return the socket options that close a connection whose peer takes no data for `limit_ms`; 0 means never.

    Only Linux has such an option. On macOS, a client that stops reading keeps its connection, and a link between nodes
    that was cut stays open until TCP gives up. Source: tcp(4) of macOS.
    """
    if sys.platform == "linux":
        return [(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, limit_ms)]
    return []


def unacknowledged_bytes(connection: socket.socket) -> int:
    """How many of the bytes that were written to a connection the other end has not acknowledged yet.

    The result is 0 for a closed connection. Windows does not tell, so there an upload seems to stand still once its
    rest fits into the send buffer. Source: tcp(7) of Linux, `SIOCOUTQ`.
    """
    with suppress(OSError, ValueError):
        if sys.platform == "linux":
            import fcntl  # noqa: PLC0415 - only slow uploads need these
            import termios  # noqa: PLC0415

            return int.from_bytes(fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
        if sys.platform == "darwin":
            return connection.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
    return 0


def is_established(connection: socket.socket) -> bool:
    """Whether it is certain that neither end has closed a connection. Its socket must not block.

    Linux tells the state of the connection. Elsewhere a connection with unread data counts as uncertain, because its
    end may follow the data.
    """
    if sys.platform == "linux":
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == _ESTABLISHED
    try:
        connection.send(b"")  # fails if this end has shut down its side
        connection.recv(1, socket.MSG_PEEK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def is_readable(descriptor: int) -> bool:
    """Whether a socket has data to read, or has been closed by its other end.

    A client uses no idle connection that is readable: a request on it would have an unknown outcome, although no node
    has ever read the request.
    """
    return is_ready(descriptor, 0, "read")


def is_ready(descriptor: int, timeout_s: float, direction: Direction) -> bool:
    """Wait up to `timeout_s` until a socket can be read or written, or has failed. Returns False if the time is up.

    Windows has no `poll`, and Unix has no `select` for descriptors above 1023. Source: Python, `select`.
    eventlet removes `poll`, and its own `select` has no such limit.
    """
    if sys.platform == "win32" or not hasattr(select, "poll"):
        readers, writers = ([], [descriptor]) if direction == "write" else ([descriptor], [])
        return any(select.select(readers, writers, [], timeout_s))
    watch = select.poll()
    watch.register(descriptor, select.POLLOUT if direction == "write" else select.POLLIN)
    return bool(watch.poll(timeout_s * 1000))


def text_of(error: ConnectionError) -> str | None:
    """The system's words for an error of a connection. On Windows, `strerror` knows no errors of sockets."""
    if sys.platform == "win32":
        return error.strerror
    return os.strerror(error.errno) if error.errno else None


def error_of(number: int) -> OSError:
    """The exception for the number in a socket's `SO_ERROR`. On Windows, `strerror` knows no errors of sockets."""
    if sys.platform == "win32":
        import ctypes  # noqa: PLC0415 - only needed when a connection fails

        return ctypes.WinError(number)
    return OSError(number, os.strerror(number))


def is_tried_first(ip_address: str) -> bool:
    """Whether a client tries this IP address before the others of its name.

    `localhost` is ::1 first, and a node listens on 127.0.0.1 by default. Windows repeats a refused attempt before it
    gives up, which would delay the first connection of each client. So Windows tries 127.0.0.1 first.
    """
    return sys.platform == "win32" and ip_address == _LOOPBACK


# -- Unix sockets ----------------------------------------------------------------------------------


def socket_directory() -> Path:
    """Where to make Unix sockets: the directory for temporary files, unless its path is too long."""
    import tempfile  # noqa: PLC0415 - the client needs neither of them
    from pathlib import Path  # noqa: PLC0415

    directory = tempfile.gettempdir()
    return Path(directory if len(os.fsencode(directory)) <= DIRECTORY_BYTES_MAX else "/tmp")  # noqa: S108 - see above


@contextmanager
def bound_privately(listener: socket.socket) -> Iterator[str]:
    """Bind a Unix socket for this process and its forks; yields the path to which they connect.

    On Linux the socket's file is deleted at once, and the forks connect through a descriptor of the file
    (proc(5)). So nothing is left behind, however the process ends. On macOS the file stays in a folder of this
    user until the `with` statement ends, so a process that is killed leaves that folder behind.

    Raises:
        OSError: the directory for temporary files cannot be written.
    """
    from tempfile import TemporaryDirectory  # noqa: PLC0415 - as above

    if sys.platform == "linux":
        with TemporaryDirectory(prefix="cqueue-") as name:
            directory = os.open(name, os.O_PATH)
            listener.bind(f"/proc/self/fd/{directory}/replica.sock")
            file = os.open("replica.sock", os.O_PATH, dir_fd=directory)
            os.close(directory)
        yield f"/proc/self/fd/{file}"
        os.close(file)
    else:
        with TemporaryDirectory(prefix="cqueue-", dir=socket_directory()) as name:
            listener.bind(f"{name}/replica.sock")
            yield f"{name}/replica.sock"


class OpenConnection(NamedTuple):
    """A connection of this process. peer: the host and the port at its other end, or the path of a Unix socket."""

    descriptor: int
    inode: int
    peer: str

    @property
    def is_open(self) -> bool:
        """Whether the descriptor still belongs to this connection."""
        try:
            return os.fstat(self.descriptor).st_ino == self.inode
        except OSError:
            return False


def open_connections() -> list[OpenConnection]:
    """The connected stream sockets of this process, also those of C libraries, but not the standard streams.

    Windows has no /dev/fd, and gets an empty list. Source: fd(4) of macOS; proc(5).
    """
    descriptors = {int(path.name) for path in Path("/dev/fd").glob("*")} - {0, 1, 2}
    found = []
    for descriptor in sorted(descriptors):
        with suppress(OSError):  # it is no socket, or is not connected
            if peer := _peer_of(descriptor):
                found.append(OpenConnection(descriptor, os.fstat(descriptor).st_ino, peer))
    return found


def _peer_of(descriptor: int) -> str:
    """The other end of a stream socket. It is empty for other sockets, and for a pair within one program."""
    if sys.platform == "win32":
        return ""
    is_blocking = os.get_blocking(descriptor)
    borrowed = socket.socket(fileno=descriptor)
    try:
        peer = borrowed.getpeername() if borrowed.type == socket.SOCK_STREAM else ""
    finally:
        borrowed.detach()
        os.set_blocking(descriptor, is_blocking)  # Python changes that after `socket.setdefaulttimeout`.
    return f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else os.fsdecode(peer)
