"""The replica process: starts the node's parts, and runs its single-threaded event loop.

In each iteration the loop waits for messages (from nodes and web workers) and timers, and reads them; the replica
proposes; Raft elects, commits and applies; the journal's thread begins its next write; messages and answers are sent.
The end of a write wakes the loop like a message. Messages are read before timers are checked, so that a loop that was
stalled sees its leader's heartbeats before it considers an election.
"""

import logging
import secrets
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Final

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.forking import Child, freeze_long_lived_objects, spare_the_collector
from cqueue.server.core.snapshots import UnreadableSnapshot
from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.node import clusters
from cqueue.server.node.config import IN_MEMORY, Settings
from cqueue.server.node.memory import warn_of_unknown_memory
from cqueue.server.node.tls import TlsFiles
from cqueue.server.raft import rejoin
from cqueue.server.raft.clock import Clock, SystemClock
from cqueue.server.raft.compaction import COMPACT_BYTES, TRAILING_ENTRIES
from cqueue.server.raft.data_directory import EXIT_DATA, Damaged, NotLocked, rejoin_advice, why_not_written
from cqueue.server.raft.file_log_store import SINGLE, FileStore
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.pysyncobj_base import READ, LoopPoller, Timing
from cqueue.server.raft.raft_log import Journal, NotWritten, Store
from cqueue.server.raft.snapshots import EncodeState, FileSnapshots, Snapshots
from cqueue.server.raft.transport import LinkSettings, NoTransport, Resolver, TcpTransport, host_of
from cqueue.server.raft.writer import ThreadWriter
from cqueue.server.replica.bugs import EntryFailed, last_message
from cqueue.server.replica.host_checks import ClockOffset, DiskReserve
from cqueue.server.replica.ipc_server import IpcServer
from cqueue.server.replica.memory import MemoryWatch
from cqueue.server.replica.replica import Replica
from cqueue.server.replica.watchdog import Watchdog

if TYPE_CHECKING:
    from cqueue.server.raft.tls import Certificates

log = logs.of(__name__)

RETRY_S: Final = 0.5
"""Time between two attempts to connect to a node."""
LINK_BYTES_MAX: Final = 32 * 1024 * 1024
"""Limit for a message between nodes, and for a connection's unsent data. Twice the largest request body is added."""
LOG_BYTES_ALONE: Final = 1024 * 1024
"""Log size at which a single node without a data directory drops its log, which no other node needs."""
LEAVE_S_MAX: Final = 1.5
"""How long a leader tries to hand leadership over before it stops anyway."""
LONGEST_LOGGED_S: Final = 1.0
"""Once per this period, the longest loop iteration is logged, to help find what delays a node."""
ITERATION_S_LONG: Final = 0.1
"""Iterations at least this long are logged as warnings: with the default settings, a heartbeat is late."""
CPU_READ_S: Final = 0.01
"""The loop reads its CPU time only this often, because Linux may give the core to another process at that call."""


def run(
    settings: Settings,
    listener: socket.socket,
    on_started: Callable[[], object],
    clock: Clock | None = None,
    has_reload_failed: Callable[[], bool] = lambda: False,
) -> None:
    """Run the node's replica until SIGUSR1.

    listener: the listening unix socket that the web workers connect to.
    on_started: called once, when the replica is about to answer workers.
    clock: the source of time. With None, the machine's clock is used.
    has_reload_failed: returns whether the node's last reload of tokens and certificates has failed.

    Raises:
        Unusable: the node cannot start or continue; the message says why.
    """
    stop = _StopSignal()
    clock = clock or SystemClock()
    with _reading(settings):
        consensus, replica, inbox = prepare(settings, listener, clock)
    replica.member_watch.has_reload_failed = has_reload_failed
    stop.wake(consensus._poller)
    spare_the_collector()
    freeze_long_lived_objects()
    Sharded.forks = Child.running
    log.info("replica_started", node=consensus.node_id, mode=settings.mode)
    Watchdog(lambda: consensus._poller.woke_s, settings.data_dir).start()
    on_started()
    try:
        with _reading(settings):
            timer = _IterationTimer(consensus._poller)
            while not stop.requested:
                run_iteration(consensus, replica, inbox)
                timer.on_end()
            _leave(consensus, replica, inbox, clock)
    except EntryFailed as error:
        left_out = consensus.applied_from(error.index, 0)[:1] + consensus.unapplied()
        raise Unusable(last_message(error, settings.data_dir, left_out)) from error
    except NotWritten as error:
        raise why_not_written(Path(settings.data_dir), error.cause) from error
    finally:
        inbox.close()
        consensus.destroy()
    log.info("replica_stopped", node=consensus.node_id, index=replica.index)


@contextmanager
def _reading(settings: Settings) -> Iterator[None]:
    try:
        yield
    except NotLocked as error:
        remedies = f"Choose another directory with --data-dir, or keep jobs only in memory with --data-dir {IN_MEMORY}"
        raise Unusable(f"{error.detail}. {remedies}", exit_code=EXIT_DATA) from error
    except Damaged as error:
        raise error.in_directory(Path(settings.data_dir), is_cluster=settings.is_cluster) from error
    except (UnreadableEntry, UnreadableSnapshot) as error:
        where = f"--data-dir: {settings.data_dir}: " if settings.data_dir else ""
        raise Unusable(f"{where}the stored data cannot be read: {error}", exit_code=EXIT_DATA) from error


def prepare(settings: Settings, listener: socket.socket, clock: Clock) -> tuple[Consensus, Replica, IpcServer]:
    """Create the replica's parts with the state restored from disk. Web workers connect to `listener`.

    Raises:
        Unusable: the node cannot start; the message says why.
    """
    session = secrets.randbits(63) | 1
    directory = Path(settings.data_dir) if settings.data_dir else None
    disk_reserve = DiskReserve(directory, settings.disk_reserve_bytes, clock)
    disk_reserve.prepare()
    found = clusters.load(settings)
    memory = MemoryWatch(settings.max_bytes)
    replica = Replica(
        session=session,
        clock=clock,
        mode=settings.mode,
        request_timeout_s=settings.request_timeout_s,
        bounds=(settings.max_jobs, settings.max_bytes),
        cluster_number=None if found is None else found.number,
        events_max=settings.events_max,
        waiting_max=settings.waiting_max,
        disk_reserve=disk_reserve,
        clock_offset=ClockOffset(clock) if settings.is_cluster else None,
        memory=memory,
    )
    warn_of_unknown_memory()
    replica.metrics.labels_max = settings.metrics_labels_max
    state = partial(disk_reserve.encode_if_it_fits, replica.state)
    certificates = _certificates(settings, clock)
    consensus = _consensus(settings, replica, clock, session, state, certificates=certificates)
    replica.attach(consensus)
    if certificates is not None:
        replica.member_watch.announce_expiries = certificates.announce_expiries
    inbox = IpcServer(listener, consensus._poller, replica)
    memory.drop_unread = inbox.drop_unread
    return consensus, replica, inbox


def run_iteration(consensus: Consensus, replica: Replica, inbox: IpcServer) -> None:
    """Wait for messages and timers, then handle them."""
    consensus.poll(min(consensus.wait_s_max(), replica.wait_s_max()))
    step(consensus, replica, inbox.flush)


def step(consensus: Consensus, replica: Replica, answer: Callable[[], None]) -> None:
    """Run a loop iteration from after the reading of messages, also in the simulator. `answer` sends the answers."""
    consensus.begin_iteration()
    replica.advance()
    consensus.tick()
    consensus.flush()
    answer()


def _leave(consensus: Consensus, replica: Replica, inbox: IpcServer, clock: Clock) -> None:
    """Answer pending requests, hand leadership over, and write the rest of the log."""
    replica.drain()
    until_s = clock.monotonic_s() + LEAVE_S_MAX
    while clock.monotonic_s() < until_s and not (replica.is_idle and consensus.changes.leave()):
        consensus.poll(min(consensus.wait_s_max(), 0.01))
        step(consensus, replica, inbox.flush)
    consensus._journal.commit()


def _consensus(
    settings: Settings,
    replica: Replica,
    clock: Clock,
    incarnation: int,
    state: EncodeState,
    *,
    certificates: Certificates | None,
) -> Consensus:
    """Create the node's consensus, and restore its state from disk. `state` encodes the state for a snapshot."""
    timing = Timing(settings.election_ms_min / 1000, settings.election_ms_max / 1000, settings.heartbeat_ms / 1000)
    store: Store = Store()
    snapshots = Snapshots()
    repair = "restart the node. A restart discards its data; to keep a copy, first run `cqueue backup --stale`"
    if settings.data_dir:
        directory = Path(settings.data_dir)
        repair = rejoin_advice(directory)
        rejoin.carry_out(directory, clock, is_cluster=settings.is_cluster)
        store = FileStore(
            directory, settings.raft_addr or SINGLE, settings.fsync, clock, replica.metrics.journal_synced
        )
        snapshots = FileSnapshots(directory, on_made=replica.metrics.snapshot_made)
        snapshots.load()
    elif settings.is_cluster:
        snapshots = FileSnapshots(None, on_made=replica.metrics.snapshot_made)
    writer = ThreadWriter() if settings.data_dir else None
    journal = Journal(store, writer)  # first, because it frees the old entries before the state takes its memory
    if not settings.is_cluster and journal.configuration and len(journal.configuration.members) > 1:
        others = ",".join(journal.configuration.others(settings.node_id))
        raise Unusable(
            f"--peers: missing; {settings.data_dir} has the data of a member of a cluster. Add --peers {others}",
            exit_code=EXIT_DATA,
        )
    if snapshots.latest is not None:
        replica.restore(snapshots.state())
    needs_no_log = not isinstance(snapshots, FileSnapshots)
    links = LinkSettings(
        secret=settings.cluster_secret,
        clock=clock,
        resolver=Resolver(),
        retry_s=RETRY_S,
        buffer_bytes_max=LINK_BYTES_MAX + 2 * settings.body_bytes_max,
        certificates=certificates,
        fallback_secret=settings.cluster_secret_fallback,
        listen=settings.raft_listen,
    )
    compact_bytes, trailing_entries = COMPACT_BYTES, TRAILING_ENTRIES
    if needs_no_log:
        compact_bytes, trailing_entries = LOG_BYTES_ALONE, 0
    consensus = Consensus(
        settings.node_id,
        settings.peers,
        incarnation=incarnation,
        journal=journal,
        snapshots=snapshots,
        timing=timing,
        clock=clock,
        transport=partial(TcpTransport, settings=links) if settings.is_cluster else NoTransport,
        on_apply=replica.on_apply,
        on_install=replica.restore,
        state=state,
        state_bytes=lambda: replica.machine.state.bytes,
        state_ms=lambda: replica.machine.now_ms,
        restored=snapshots.latest,
        compact_bytes=compact_bytes,
        trailing_entries=trailing_entries,
        hold_level=settings.hold_level,
        repair=repair,
    )
    if writer is not None:
        consensus._poller.subscribe(writer.descriptor, writer.on_readable, READ)
    return consensus


def _certificates(settings: Settings, clock: Clock) -> Certificates | None:
    """The certificates for connections between nodes; None without TLS."""
    if not (settings.raft_tls_cert and settings.is_cluster):
        return None
    from cqueue.server.raft.tls import Certificates  # noqa: PLC0415 - loaded only if TLS is used

    files = TlsFiles(settings.raft_tls_cert, settings.raft_tls_key, settings.raft_tls_ca)
    return Certificates(files, host_of(settings.raft_addr), clock)


class _IterationTimer:
    """Logs the longest iteration of each second; as a warning, if it was long enough to delay a heartbeat.

    A long iteration with little CPU time means that the process was blocked, by the disk or by other processes. The
    logged CPU time may include up to `CPU_READ_S` of earlier iterations.
    """

    def __init__(self, poller: LoopPoller) -> None:
        self._poller = poller
        self._logged_s = self._cpu_read_s = time.monotonic()
        self._longest_s = self._cpu_s = 0.0
        self._cpu_before_s = time.thread_time()

    def on_end(self) -> None:
        """Record that an iteration has just ended."""
        now_s = time.monotonic()
        took_s = now_s - self._poller.woke_s
        if took_s <= self._longest_s and now_s - self._cpu_read_s < CPU_READ_S:
            return
        cpu_s = time.thread_time()
        if took_s > self._longest_s:
            self._longest_s, self._cpu_s = took_s, min(took_s, cpu_s - self._cpu_before_s)
        self._cpu_before_s, self._cpu_read_s = cpu_s, now_s
        if now_s - self._logged_s >= LONGEST_LOGGED_S:
            level = logging.WARNING if self._longest_s >= ITERATION_S_LONG else logging.DEBUG
            log.log(level, "round_longest", ms=round(self._longest_s * 1000, 1), cpu_ms=round(self._cpu_s * 1000, 1))
            self._logged_s, self._longest_s = now_s, 0.0


class _StopSignal:
    """The supervisor's stop signal, SIGUSR1, as a socket that the loop can wait for.

    SIGTERM and SIGINT are ignored: they may reach every process of a node at once (Ctrl-C, a service manager), and
    the replica must outlive the web workers that are still answering.
    """

    def __init__(self) -> None:
        self.requested = False
        self._reader, self._writer = socket.socketpair()
        for end in (self._reader, self._writer):
            end.setblocking(False)
        signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
        signal.signal(signal.SIGUSR1, self._on_signal)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.signal(signal.SIGINT, signal.SIG_IGN)

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.requested = True

    def wake(self, poller: LoopPoller) -> None:
        """Let the signal end the poller's wait."""
        poller.subscribe(self._reader.fileno(), lambda _descriptor, _events: self._reader.recv(64), 1)
