"""Runs the web processes on gunicorn and gevent: one master, and workers with one application each.

All settings come from this module. gunicorn's configuration files, environment variables and command line are ignored.
It overrides gunicorn's internals, so gunicorn's version is pinned.
"""

import contextlib
import errno
import logging
import os
import signal
import tempfile
import time
from functools import partial
from typing import Any, Final, NoReturn

import gevent
import gevent.events
from gevent import GreenletExit
from gevent.event import Event
from gevent.pool import Pool
from gevent.server import StreamServer
from gevent.socket import IPPROTO_TCP, TCP_NODELAY
from gunicorn.app.base import BaseApplication
from gunicorn.arbiter import Arbiter
from gunicorn.glogging import Logger
from gunicorn.http.errors import (
    LimitRequestHeaders,
    LimitRequestLine,
    NoMoreData,
    ParseException,
    UnsupportedTransferCoding,
)
from gunicorn.util import close
from gunicorn.workers.ggevent import GeventWorker

from cqueue import logs
from cqueue.forking import keep_freed_memory, spare_the_collector
from cqueue.logs import Refusals
from cqueue.server.node import spool, vitals
from cqueue.server.node.config import Settings
from cqueue.server.node.tls import TlsFiles
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.push_hosts import PushHosts
from cqueue.server.web.http import permits, response
from cqueue.server.web.http.connection import STALLED_S_MAX, Tls, linger
from cqueue.server.web.http.problems import Problem, new_request_id
from cqueue.server.web.http.response import Answer, write
from cqueue.server.web.push import Pusher
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.serving.app import create_app
from cqueue.server.web.serving.exchange import Exchange, KnownHeads
from cqueue.server.web.serving.request_reader import Request, RequestReader, TooSlow, peer_environ
from cqueue.system import files, sockets
from cqueue.system.process_calls import die_with_parent

log = logs.of(__name__)

GRACEFUL_S: Final = 8
"""Seconds that requests have to complete after SIGTERM. The whole node has 10 s."""
STUCK_S: Final = 60
"""A worker whose event loop is blocked for this many seconds is replaced."""
BACKLOG: Final = 2048
HEADER_BYTES_MAX: Final = 16_384
"""The longest header. A token of Microsoft Entra with its maximum of 200 groups has about 12 kB."""
DESCRIPTORS_BESIDES: Final = 128
"""Files that a worker has open in addition to its connections."""
_ENVIRONMENT_OF_OTHERS: Final = ("SCRIPT_NAME", "GUNICORN_PID", "GUNICORN_FD", "LISTEN_PID", "LISTEN_FDS")

LINGER_S: Final = 30.0
"""How long a client may continue to send a refused body before it reads the response, in seconds."""
_HUNG_UP = frozenset((errno.EPIPE, errno.ECONNRESET, errno.ENOTCONN, errno.ETIMEDOUT))
_PARSER_CODES: Final = {
    LimitRequestLine: "uri_too_long",
    LimitRequestHeaders: "headers_too_large",
    UnsupportedTransferCoding: "unsupported_transfer_coding",
}
"""Error codes for the exceptions of gunicorn's parser. All other parser errors have the code `invalid_http`."""
_NOTIFY_S = 1.0
"""Interval of the heartbeat to the gunicorn master, and to the node's vitals."""
_CUT_OFF_S = 0.5
"""A worker gives up this long before its grace period ends, because the master then sends SIGKILL."""


def serve(settings: Settings, access: Access, listen_fd: int, replica_path: str) -> NoReturn:
    """Run the gunicorn master until SIGTERM, then exit with status 0.

    listen_fd: a bound TCP socket, which gunicorn owns from here on.
    replica_path: the path of the replica's unix socket, which need not exist yet.
    """
    die_with_parent()
    if settings.tls_hsts_s:
        response.lines_of_all.append(f"Strict-Transport-Security: max-age={settings.tls_hsts_s}\r\n")
    _allow_descriptors(settings.connections_max + DESCRIPTORS_BESIDES)
    for name in _ENVIRONMENT_OF_OTHERS:
        os.environ.pop(name, None)
    # When a worker starts, gevent would search the metadata of all installed packages for event subscribers, once for
    # each module it patches. cqueue needs none, so skip that.
    gevent.events.notify_and_call_entry_points = gevent.events.notify  # type: ignore[attr-defined] # not in its types
    application = _Application(settings, access, listen_fd, replica_path)
    application.log_certificate()
    _Master(application).run()
    raise SystemExit(0)


def gunicorn_options(settings: Settings, listen_fd: int) -> dict[str, Any]:
    """Translate cqueue's settings into gunicorn's configuration options."""
    return {
        # The worker itself handles TLS (`Tls`). These options only let gunicorn know about it, so that it reports the
        # scheme https to the application.
        "certfile": settings.tls_cert or None,
        "keyfile": settings.tls_key or None,
        "do_handshake_on_connect": True,
        "bind": f"fd://{listen_fd}",
        "backlog": BACKLOG,
        "workers": spool.web_processes_of(settings),
        "worker_class": CqueueWorker,
        "worker_connections": settings.connections_max,
        "keepalive": settings.keepalive_timeout_s,
        "graceful_timeout": GRACEFUL_S,
        "timeout": STUCK_S,
        # Workers change a file in this directory each second. On a disk, that waits while the file system is frozen.
        "worker_tmp_dir": files.memory_directory(),
        "preload_app": False,
        "http_parser": "python",
        "limit_request_field_size": HEADER_BYTES_MAX,
        "sendfile": False,
        "control_socket_disable": True,
        "accesslog": None,
        "logger_class": QuietLogger,
        "loglevel": settings.log_level,
        "proc_name": "cqueue-web",
        # Trust no proxy: the application does not use the address and scheme that gunicorn would derive.
        "forwarded_allow_ips": "",
        "forwarder_headers": "",
    }


def _allow_descriptors(needed: int) -> None:
    """Raise the soft limit of open files. The usual 1,024 is far below `connections_max`."""
    allowed = files.allow_open_files(needed)
    if allowed < needed:
        log.warning("open_files_limited", allowed=allowed, needed=needed)


class _Application(BaseApplication):  # type: ignore[misc] # gunicorn has no types
    def __init__(self, settings: Settings, access: Access, listen_fd: int, replica_path: str) -> None:
        self._settings = settings
        self._access = access
        self.read_timeout_s = settings.read_timeout_s
        self._listen_fd = listen_fd
        self._replica_path = replica_path
        self.link: ReplicaLink
        self.tls = Tls(TlsFiles.of_http(settings)) if settings.tls_cert else None
        self.pusher: Pusher
        self._push_lock = tempfile.TemporaryFile()  # noqa: SIM115 - open for the lifetime of the node
        super().__init__()

    def load_config(self) -> None:
        for name, value in gunicorn_options(self._settings, self._listen_fd).items():
            self.cfg.set(name, value)

    def load(self) -> Any:
        self._access.load_keys()
        settings = self._settings
        self.link = ReplicaLink(
            self._replica_path, request_timeout_s=settings.request_timeout_s, overload_ms=settings.overload_ms
        )
        budget_bytes = min(spool.budget_of(settings), permits.RUNNING_BYTES_MAX)
        permits.of_process = permits.Permits(budget_bytes, settings.request_timeout_s, self._end_waits_of)
        self.pusher = Pusher(self.link, PushHosts(settings.push_hosts), self._push_lock.fileno())
        front: Any = create_app(self.link, settings, self._access, self.tls).wsgi_app
        self.heads = KnownHeads(front, settings.body_bytes_max)
        return front

    def _end_waits_of(self, clients: set[object]) -> None:
        self.link.clients.stop_where(clients.__contains__)

    def renew(self, *, with_keys: bool) -> bool:
        """Reload the credential and TLS files, and `with_keys` the JWT keys. Return False if a file is invalid."""
        if self._access.renew(with_keys=with_keys) and (self.tls is None or self.tls.renew()):
            return True
        self._access.reload_failed = True
        return False

    def refresh_keys(self, *, soon: bool = False) -> None:
        """Start a download of the provider's keys if one is due; called by the workers."""
        self._access.refresh_keys(soon=soon)

    def announce_expiries(self) -> None:
        """Announce the tokens and certificates that are near their end; called by the workers."""
        self._access.announce_expiries()
        if self.tls is not None:
            self.tls.announce_expiries()

    def log_certificate(self) -> None:
        """Log which certificate is in use; called by the master."""
        if self.tls is not None:
            self.tls.log_certificate()


class _Master(Arbiter):  # type: ignore[misc] # gunicorn has no types
    def init_signals(self) -> None:
        super().init_signals()
        # Ctrl-C reaches the whole process group; the supervisor stops the processes in order.
        signal.signal(signal.SIGINT, signal.SIG_IGN)

    def spawn_worker(self) -> int:
        """Start a worker with signals blocked until it has installed its handlers."""
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGHUP})
        try:
            return int(super().spawn_worker())
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM, signal.SIGHUP})

    def handle_hup(self) -> None:
        """On SIGHUP, reload credentials and TLS files in the master and all workers, without replacing workers."""
        if self.app.renew(with_keys=False):
            self.app.log_certificate()
            self.kill_workers(signal.SIGHUP)


class QuietLogger(Logger):  # type: ignore[misc] # gunicorn has no types
    """Sends gunicorn's log messages to the standard library's logging, informational ones at level debug."""

    def setup(self, cfg: Any) -> None:
        """Keep the levels and handlers that are configured for this process."""
        self.cfg = cfg
        self.error_log = logging.getLogger("cqueue.web.gunicorn")

    def info(self, msg: str, *args: Any, **kwargs: Any) -> None:
        """Log at level debug."""
        self.debug(msg, *args, **kwargs)


class CqueueWorker(GeventWorker):  # type: ignore[misc] # gunicorn has no types
    """One web process: serves connections with gevent, and drains them quickly on shutdown.

    gunicorn's own gevent worker checks only once a second whether to stop, waits for idle connections until their
    keep-alive timeout, and cuts off waiting requests without a response. On SIGTERM this worker answers all waiting
    dequeues, closes idle connections, closes the others after their response, and exits when the last one is closed.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._readers: set[RequestReader] = set()
        self._stopping: Event | None = None
        self._refusals = Refusals("request", time.monotonic)

    def init_process(self) -> None:
        """Run this worker in the newly forked process, and exit the process when the worker stops."""
        die_with_parent(self.ppid)
        # Cache the settings: each access would cost three calls.
        self.cfg.__dict__.update({name: setting.get() for name, setting in self.cfg.settings.items()})
        with contextlib.suppress(SystemExit):
            super().init_process()
        # Exit here: returning would run through the master's stack frames, which the fork inherited, and gevent and
        # logging print errors when the interpreter shuts down normally.
        logging.shutdown()
        os._exit(0)

    def init_signals(self) -> None:
        """Install the signal handlers. The supervisor handles Ctrl-C, which reaches the whole process group."""
        super().init_signals()
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGHUP, self._handle_hangup)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM, signal.SIGHUP})  # see _Master.spawn_worker

    def handle_exit(self, sig: int, frame: Any) -> None:
        """SIGTERM: stop at once, without waiting for the next heartbeat."""
        super().handle_exit(sig, frame)
        if self._stopping is not None:
            # A signal handler can interrupt any instruction, so leave the work to the event loop.
            gevent.spawn(self._stopping.set)

    def _handle_hangup(self, _sig: int, _frame: Any) -> None:
        """On SIGHUP, make the event loop reload the credential and TLS files, which is unsafe in a signal handler."""
        gevent.spawn(self.app.renew, with_keys=True)
        gevent.spawn(self.app.refresh_keys, soon=True)

    def run(self) -> None:
        """Serve connections until a stop is requested, then let the open requests finish."""
        self._stopping = Event()
        pool = Pool(self.worker_connections)
        servers = [self._serve(listener, pool) for listener in self.sockets]
        spare_the_collector()
        keep_freed_memory()
        try:
            while self.alive:
                self.notify()
                vitals.of_node.note_web_heartbeat()
                self.app.refresh_keys()
                self.app.announce_expiries()
                self._stopping.wait(_NOTIFY_S)
            self._drain(servers, pool)
        finally:
            if self.wsgi.access_log is not None:
                self.wsgi.access_log.flush()

    def handle(self, server: Any, client: Any, addr: Any) -> None:
        """Serve one connection. `server` is the address of the listener, which a shutdown may have closed by now."""
        if self.app.tls is not None:
            # In this connection's greenlet, so that a handshake delays no other connection.
            client = self.app.tls.accept(client)
        # Connections accepted before gunicorn took over the listening socket have not inherited this option. Without it
        # each response would be delayed by 40 ms (Nagle's algorithm and delayed ACK).
        with contextlib.suppress(OSError):
            client.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)
            for option in sockets.stall_options(STALLED_S_MAX * 1000):
                client.setsockopt(*option)
        if self.app.tls is None or self.app.tls.shake_hands(client, addr[0]):
            self._converse(server, client, addr)

    def _converse(self, server: Any, client: Any, addr: Any) -> None:
        """Answer the requests of one connection in sequence, as gunicorn's `handle` does, but with `RequestReader`."""
        reader = self._reader_of(client)
        exchange = Exchange(self.app.heads, reader, peer_environ(client, addr))
        req: Any = None
        lingers = False
        try:
            while data := reader.await_request(exchange.begin):
                reader.unread(data)
                del data  # The request may wait for long.
                req = Request(self.cfg, reader, addr)
                reader.await_body(req)
                with contextlib.suppress(GreenletExit):  # the worker is shutting down and cannot wait any longer
                    exchange.answer(req, server)
                if reader.ends or not req.finish_body():
                    lingers = req.unread_bytes() > 0
                    break
                req = None
        except StopIteration, NoMoreData:
            pass
        except (TooSlow, ParseException) as error:
            problem, lingers = self._problem_of(error, addr[0]), req is None and reader.has_begun
            if lingers:
                self._refuse(client, problem, is_head=reader.is_head)
        except OSError as error:
            if error.errno not in _HUNG_UP:
                self.log.exception("connection_failed")
        except Exception as error:  # noqa: BLE001 - unexpected errors are logged, and end this connection only
            self.handle_error(req, client, addr, error)
        finally:
            exchange.close()
            self._readers.remove(reader)
            reader.close()
            req = None  # with the buffered part of its body
            if lingers:
                # Closing a connection with unread data sends a reset, which can discard the response.
                linger(client, LINGER_S if self.alive else _CUT_OFF_S)
            close(client)

    def _reader_of(self, client: Any) -> RequestReader:
        reader = RequestReader(client, self.app.read_timeout_s, self.cfg.keepalive)
        self._readers.add(reader)
        if not self.alive:
            reader.end_when_idle()
        return reader

    def _refuse(self, client: Any, problem: Problem, *, is_head: bool) -> None:
        answer = Answer.refusing(problem, "/", new_request_id())
        if is_head:
            answer.drop_body()
        with contextlib.suppress(OSError):
            write(client, answer, closes=True)

    def _problem_of(self, error: TooSlow | ParseException, address: str) -> Problem:
        if isinstance(error, TooSlow):
            return Problem.of(error)
        self._refusals.say(address, str(error))
        detail = str(error)
        if isinstance(error, LimitRequestHeaders):
            fields, size = self.cfg.limit_request_fields, self.cfg.limit_request_field_size
            detail = f"a header is longer than {size:,} bytes, or the request has more than {fields} headers"
        return Problem(_PARSER_CODES.get(type(error), "invalid_http"), detail)

    def _serve(self, listener: Any, pool: Pool) -> StreamServer:
        listener.setblocking(1)
        server = StreamServer(listener, handle=partial(self.handle, listener.getsockname()), spawn=pool)
        if self.cfg.workers > 1:
            # Otherwise one worker accepts a burst of connections while the others stay idle.
            server.max_accept = 1
        server.start()
        return server

    def _drain(self, servers: list[StreamServer], pool: Pool) -> None:
        log.debug("worker_draining", connections=len(self._readers))
        give_up_at = time.monotonic() + self.cfg.graceful_timeout - _CUT_OFF_S
        for server in servers:
            # Closing a listener resets the connections in its backlog, whose clients have already sent their requests.
            with contextlib.suppress(OSError):
                while not pool.full() and (accepted := server.do_read()):
                    server.do_handle(*accepted)
            server.close()
        for reader in list(self._readers):
            reader.end_when_idle()
        self.app.link.drain()
        pushed = gevent.spawn(self.app.pusher.finish)
        pool.join(timeout=max(0.0, give_up_at - time.monotonic()))
        pushed.join(timeout=max(0.0, give_up_at - time.monotonic()))
        if len(pool):
            log.warning("requests_cut_off", count=len(pool))
            pool.kill(timeout=_CUT_OFF_S)
