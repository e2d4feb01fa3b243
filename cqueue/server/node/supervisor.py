"""Starts, watches and stops the processes of one node (`cqueue serve`).

    supervisor (this module)
    ├── replica      cqueue.server.replica.event_loop
    └── web          cqueue.server.web.serving.gunicorn: gunicorn's master
        └── workers

The supervisor binds the HTTP port before it starts any process, so that a port conflict is a single error message. It
serves no requests. If the replica or the web master dies, the node stops; the master replaces workers that die. All
processes end with the supervisor, even if it is killed.
"""

import errno
import ipaddress
import os
import select
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.forking import fork
from cqueue.server.node import clusters, memory, spool, vitals
from cqueue.server.node.config import EXIT_CONFIG, EXIT_NOT_YET, EXIT_PORT_TAKEN, Settings
from cqueue.server.node.log_output import NodeLog
from cqueue.server.node.tls import TlsFiles
from cqueue.server.web.auth.authenticator import Access
from cqueue.system import signals, sockets

if TYPE_CHECKING:
    from cqueue.server.raft.clock import Clock

log = logs.of(__name__)

EXIT_CHILD_DIED: Final = 1
WEB_STOP_S_MAX: Final = 8.2
"""How long the web processes may take to stop before they are killed: their grace period (8 s) plus a margin."""
STOP_S_MAX: Final = 9.9
"""How long the whole node may take to stop. The replica uses the time left after web to hand over and sync."""

_SIGNALS: Final = {signal.SIGTERM, signal.SIGINT, signal.SIGCHLD, signal.SIGHUP}
_STOP_SIGNALS: Final = {"replica": signal.SIGUSR1, "web": signal.SIGTERM}
"""The signal that stops each child. The replica ignores SIGTERM and SIGINT, which may be sent to all processes."""
_BACKLOG: Final = 2048
_POLL_S: Final = 0.1
_RENEW_S_MIN: Final = 1.0
_RENEW_S_MAX: Final = 60.0
"""The longest pause between attempts to reload unusable TLS or token files. The pause doubles after each attempt."""


def serve(
    settings: Settings,
    announce: Callable[[str], None],
    clock: Clock | None = None,
    read_again: Callable[[], Settings] | None = None,
) -> int:
    """Run a node until a signal stops it; returns the exit code.

    announce: called once, with the URL, when the node accepts requests.
    clock: the clock for the replica. With None, the replica uses the machine's clock.
    read_again: reads the settings anew, so that a reload can report the changes that need a restart.

    Raises:
        Unusable: the node cannot start; the message says why.
    """
    signals.hold(_SIGNALS)
    vitals.of_node = vitals.Vitals()
    memory.prepare_measuring()
    spool.of_process = spool.Spool(spool.budget_of(settings), settings.data_dir)
    logs.configure(settings.log_level, settings.log_format, NodeLog)
    with _files_may_change():
        access = Access(settings, _node_secret(settings))
        clusters.load(settings)
        _check_tls(settings)
    if settings.jwt_jwks:
        code = _run_in_child(lambda: _check_keys(access))
        if code:
            return code
    listener = bind(settings)
    with listener, _bind_for_workers() as (inbox, inbox_path):
        with inbox:
            # While a node loads its data, requests wait. A member refuses them instead, so that they go to another.
            if not settings.is_cluster:
                inbox.listen(_BACKLOG)
            ready, started = os.pipe()
            replica = fork(
                lambda: _run_replica(settings, listener, inbox, started, clock, access=access), ignore_interrupt=True
            )
            os.close(started)
        web = fork(lambda: _run_web(settings, access, listener, inbox_path), ignore_interrupt=True)
        children = {replica: "replica", web: "web"}
        url = _url(settings, listener)
        # Only web keeps the socket: once it stops listening, new connections are refused instead of left waiting.
        listener.close()
        if _wait_for_start(ready):
            announce(url)
        os.close(ready)
        return _watch(children, replica, web, lambda: _renew(settings, access, web, read_again or (lambda: settings)))


def _node_secret(settings: Settings) -> str:
    """The secret of a single node whose tickets have to outlast a restart; empty for other nodes."""
    if settings.cluster_secret or not (settings.requires_authentication and settings.data_dir):
        return ""
    from cqueue.server.raft.data_directory import node_secret  # noqa: PLC0415 - most nodes start faster without it

    return node_secret(Path(settings.data_dir))


@contextmanager
def _files_may_change() -> Iterator[None]:
    """Turn the exit code `EXIT_CONFIG` of errors into `EXIT_NOT_YET`, so that a service manager restarts the node.

    For code that runs after the settings were validated: the problem is then in the content of a file, such as a
    certificate that is not valid yet or is being replaced.
    """
    try:
        yield
    except Unusable as error:
        if error.exit_code != EXIT_CONFIG:
            raise
        raise Unusable(error.detail, exit_code=EXIT_NOT_YET) from error


def _wait_for_start(ready: int) -> bool:
    """Wait until the replica reports that it has started; False if it died or a stop signal arrived first."""
    while not select.select([ready], [], [], _POLL_S)[0]:
        if signal.sigpending() & {signal.SIGTERM, signal.SIGINT}:
            return False
    return bool(os.read(ready, 1))


def _watch(children: dict[int, str], replica: int, web: int, renew: Callable[[], bool]) -> int:
    """Wait for a stop signal or the end of a child, then stop the remaining children.

    renew: called on SIGHUP, and again after a pause if it returns False.
    """
    pause_s = 0.0
    while True:
        signalled = signals.wait(_SIGNALS, pause_s or None)
        if signalled is None or signalled == signal.SIGHUP:
            before_s = pause_s if signalled is None else 0.0
            pause_s = 0.0 if renew() else min(max(2 * before_s, _RENEW_S_MIN), _RENEW_S_MAX)
        elif signalled == signal.SIGCHLD:
            for pid, code in _reap():
                name = children.pop(pid, None)
                if name is not None:
                    return _fail(children, name, code)
        else:
            log.info("node_stopping", signal=signal.Signals(signalled).name)
            until_s = time.monotonic() + STOP_S_MAX
            is_web_clean = _stop(children, web, WEB_STOP_S_MAX)
            is_replica_clean = _stop(children, replica, until_s - time.monotonic())
            return 0 if is_web_clean and is_replica_clean else EXIT_CHILD_DIED


def _renew(settings: Settings, access: Access, web: int, read_again: Callable[[], Settings]) -> bool:
    """Make the web processes reload their TLS and token files, if all are usable.

    Returns False if a file is not usable. The replica needs no signal: it reads its own files for every new connection.
    """
    has_files = access.is_on or bool(settings.tls_cert)
    are_usable = not has_files or _run_in_child(lambda: _reload(settings, access)) == 0
    access.reload_failed = _needs_restart(settings, read_again) or not are_usable
    if has_files and are_usable:
        os.kill(web, signal.SIGHUP)
        before = access.token_names
        if access.is_on and access.renew(with_keys=False):
            names = access.token_names
            log.info("access_renewed", added=sorted(names - before), removed=sorted(before - names))
    return are_usable


def _needs_restart(settings: Settings, read_again: Callable[[], Settings]) -> bool:
    """Log and return whether the settings have changed since the start, which a reload cannot apply."""
    try:
        changed = [name for name, value in asdict(read_again()).items() if value != getattr(settings, name)]
    except Unusable as error:
        why = f"the changed settings are invalid, and would prevent a restart of the node: {error.detail}"
    else:
        why = f"a reload cannot change {', '.join(changed)}: restart the node" if changed else ""
    if why:
        log.error("settings_kept", why=why)
    return bool(why)


def _reload(settings: Settings, access: Access) -> int:
    if not access.renew(with_keys=True):
        return 1
    try:
        _check_tls(settings)
    except Unusable as error:
        log.warning("tls_kept", reason=error.detail)
        return 1
    return 0


def _check_tls(settings: Settings) -> None:
    if settings.tls_cert:
        from cqueue.server.node.certificates import check_serves  # noqa: PLC0415 - load certificate parsing only if TLS is on

        check_serves(TlsFiles.of_http(settings), datetime.now(UTC))


def _check_keys(access: Access) -> int:
    with _files_may_change():
        access.load_keys()
    return 0


def _run_in_child(body: Callable[[], int]) -> int:
    """Run `body` in a child and return its exit code, so that the modules it imports stay out of this process."""
    return os.waitstatus_to_exitcode(os.waitpid(fork(body), 0)[1])


def _fail(children: dict[int, str], name: str, code: int) -> int:
    log.error("node_failed", process=name, exit_code=code)
    for pid in list(children):
        _stop(children, pid, 1.0)
    return code if 0 < code < 128 else EXIT_CHILD_DIED  # noqa: PLR2004 - from 128 on: ended by a signal


def _stop(children: dict[int, str], pid: int, patience_s: float) -> bool:
    """Ask a child to stop, and kill it after `patience_s` seconds. Returns whether the child ended cleanly."""
    if pid not in children:
        return False
    os.kill(pid, _STOP_SIGNALS[children[pid]])
    until_s = time.monotonic() + patience_s
    code = -1
    while pid in children:
        left_s = until_s - time.monotonic()
        if left_s <= 0:
            log.warning("process_killed", process=children[pid])
            os.kill(pid, signal.SIGKILL)
            left_s = 1.0
        signals.wait({signal.SIGCHLD}, left_s)
        for ended, ended_code in _reap():
            children.pop(ended, None)
            if ended == pid:
                code = ended_code
    # A web master that has not installed its signal handlers yet is ended by SIGTERM itself; it has served nothing.
    return code in {0, 128 + signal.SIGTERM}


def _reap() -> list[tuple[int, int]]:
    """Reap all ended children, even adopted orphans. Returns (pid, exit code) pairs; signal N gives 128 + N."""
    ended: list[tuple[int, int]] = []
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return ended
        if pid == 0:
            return ended
        code = os.waitstatus_to_exitcode(status)
        ended.append((pid, code if code >= 0 else 128 - code))


def _run_replica(
    settings: Settings,
    listener: socket.socket,
    inbox: socket.socket,
    started: int,
    clock: Clock | None,
    *,
    access: Access,
) -> int:
    if not os.isatty(2):  # a reload may be sent to all processes; in a terminal, the signal means that it was closed
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    from cqueue.server.replica import event_loop  # noqa: PLC0415 - the web process and the supervisor must not load it

    def on_started() -> None:
        inbox.listen(_BACKLOG)
        os.write(started, b".")

    listener.close()
    with _files_may_change():
        event_loop.run(settings, inbox, on_started, clock, lambda: access.reload_failed)
    return 0


def _run_web(settings: Settings, access: Access, listener: socket.socket, inbox_path: str) -> NoReturn:
    signals.block({signal.SIGHUP})  # a reload stays pending until gunicorn handles it
    from cqueue.server.web.serving import gunicorn  # noqa: PLC0415 - the replica and the supervisor must not load it

    with _files_may_change():
        gunicorn.serve(settings, access, listener.fileno(), inbox_path)


@contextmanager
def _bind_for_workers() -> Iterator[tuple[socket.socket, str]]:
    """Bind a unix socket; yields it and the path under which the web workers reach it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener, ExitStack() as stack:
        try:
            path = stack.enter_context(sockets.bound_privately(listener))
        except OSError as error:
            raise Unusable(
                f"TMPDIR: cannot create a socket in the temporary directory: {error.strerror}; set TMPDIR to a "
                "writable directory"
            ) from error
        yield listener, path


def bind(settings: Settings) -> socket.socket:
    """Listen on the HTTP address.

    Raises:
        Unusable: the address is in use, is not one of this machine, or is reachable by others without authentication.
    """
    try:
        found = socket.getaddrinfo(settings.addr, settings.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except OSError as error:
        raise Unusable(
            f"--addr: {settings.addr!r} is not a valid host name or IP address: {error}", exit_code=EXIT_PORT_TAKEN
        ) from error
    family, kind, number, _, address = found[0]
    _check_exposure(settings, str(address[0]))
    listener = socket.socket(family, kind, number)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(address)
        listener.listen(_BACKLOG)
    except OSError as error:
        listener.close()
        is_taken = error.errno == errno.EADDRINUSE
        why = (
            "the port is taken; choose another with --port, or with PORT=4000 if you use make"
            if is_taken
            else str(error.strerror)
        )
        raise Unusable(f"cannot listen on {settings.addr}:{settings.port}: {why}", exit_code=EXIT_PORT_TAKEN) from error
    return listener


def _check_exposure(settings: Settings, address: str) -> None:
    if settings.requires_authentication or ipaddress.ip_address(address.partition("%")[0]).is_loopback:
        return
    if not settings.insecure:
        raise Unusable(
            f"--addr: {settings.addr} is reachable from other machines, and authentication is off: create tokens "
            "(cqueue token new) and set --tokens FILE, or set --jwt-issuer; or set --insecure (CQUEUE_INSECURE=1) "
            "to give every caller full access",
            exit_code=EXIT_CONFIG,
        )
    log.warning("node_open", addr=settings.addr)


def _url(settings: Settings, listener: socket.socket) -> str:
    scheme = "https" if settings.tls_cert else "http"
    host, port = listener.getsockname()[:2]
    shown = "localhost" if host in {"127.0.0.1", "::1"} else f"[{host}]" if ":" in host else host
    return f"{scheme}://{shown}:{port}"
