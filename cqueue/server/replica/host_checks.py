"""Checks this node's disk, memory and clock several times a second, and keeps the limits in the log up to date."""

import os
import shutil
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.server.core.capacity import capacity_of
from cqueue.server.core.snapshots import Piece
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.id_ranges import TIMED_TOKENS, first_id, number_of
from cqueue.server.core.types.operations import ChangeSchedule, Enqueue, Operation, SetBounds, SetSchedule, Spawn
from cqueue.server.core.types.results import Refusal, Result
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Failure
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.data_directory import EXIT_DATA
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.snapshots import EncodeState
from cqueue.server.replica.memory import MemoryWatch
from cqueue.system import files

log = logs.of(__name__)

ASK_TIME_S: Final = 5.0
ROUND_TRIP_MS_MAX: Final = 1_000
"""Slower answers about a member's clock are ignored, since they may be wrong by half of their round trip."""
OFFSET_KEPT_S: Final = 60.0
"""Older answers about a member's clock are ignored, because that member is down or was removed."""
CLOCK_OFF_MS: Final = 5_000
"""Above this offset the clock counts as wrong, and a warning is logged."""
TIME_OFF_MS: Final = 60_000
"""A clock that differs from the log's time by more than this is logged. If most clocks do, the log's time is wrong."""
CLOCK_RIGHT_MS: Final = 2_000
"""A clock that was reported as wrong counts as right again when its offset falls below this value."""

MEASURE_S: Final = 0.1
"""Time between two measurements of free disk space; a fast client writes a few megabytes in this time."""
NOTIFY_S: Final = 1.0
"""How often a node that is low on space notifies the leader."""
REPORT_S_MAX: Final = 5.0
"""A report of low disk space expires after this time. A member disconnected for longer counts as having no space."""

RESERVE_SHARE: Final = 20
"""By default, 1/20 of the file system is kept free, within `RESERVE_BYTES_MIN` and `RESERVE_BYTES_MAX`."""
RESERVE_BYTES_MIN: Final = 16 * 1024 * 1024
"""The least disk space kept free by default: the journal allocates 256 KiB at a time, and more for large batches."""
RESERVE_BYTES_MAX: Final = 1024 * 1024 * 1024
BALLAST_NAME: Final = "ballast"
BALLAST_BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum size of the ballast, a file that is deleted when the disk is full. It takes half of the disk reserve."""
SNAPSHOT_LEAVES_BYTES: Final = 4 * 1024 * 1024
"""A snapshot is not written if less than this would stay free, since the log needs space meanwhile."""
SNAPSHOT_JOB_BYTES: Final = 128
"""Size of a job in a snapshot, without payload and result: 63 bytes while it waits, 106 when it is finished."""

PROPOSE_AGAIN_S: Final = 1.0
"""Time after which a proposal is repeated, since it may be lost."""
RETRY_AFTER_S: Final = 5
DISK_FULL: Final = "disk_full"
WHY_DISK_FULL: Final = (
    "too few nodes have free disk space for new jobs: purge jobs that are not needed, or give the nodes larger disks"
)

LATELY_MS: Final = 10_000
"""How long a node's status reports a refusal at a limit. Usage may not show it: a large request is refused early."""
REFUSED_QUEUES_MAX: Final = 100
"""For how many queues the status has the last refusal. Beyond this number, the oldest refusal is forgotten."""
_AT_A_LIMIT: Final = frozenset(("queue_full", "keys_full"))

CHECK_S: Final = 0.05
"""Time between two runs of the host checks; under load the event loop runs far more often."""


class HostChecks:
    """Runs one node's checks of disk, memory and clock, and on the leader derives the cluster's job limits from them.

    Args:
        bounds: the node's limits for the number of jobs and bytes in the cluster.
        cluster_number: selects the range of job ids if several clusters work together; otherwise None.
        disk_reserve: watches the free disk space. It is None if the node has no data directory.
        clock_offset, memory: watch the members' clocks and memory. None switches that check off.
    """

    def __init__(
        self,
        clock: Clock,
        bounds: tuple[int, int],
        cluster_number: int | None,
        disk_reserve: DiskReserve | None,
        *,
        clock_offset: ClockOffset | None,
        memory: MemoryWatch | None,
    ) -> None:
        self.memory = memory
        self.disk_reserve = disk_reserve or DiskReserve(None, 0, clock)
        self.clock_offset = clock_offset
        self._clock = clock
        self._is_off_log_time = False
        self.bounds = Bounds(bounds, cluster_number)
        self._next_s = 0.0
        self._leads = False
        self._refused: tuple[str | None, int] = None, 0
        self._refused_by_queue: dict[str, tuple[Refusal, int]] = {}
        self._consensus: Consensus

    def attach(self, consensus: Consensus) -> None:
        """Set the consensus that connects the node with the others."""
        self._consensus = consensus
        self.disk_reserve.attach(consensus)
        if self.clock_offset is not None:
            self.clock_offset.attach(consensus)
        if self.memory is not None:
            self.memory.attach(consensus)

    def advance(self, machine: StateMachine, now_s: float) -> None:
        """Run the checks if they are due. A new leader runs them at once, so that its limits precede its first job.

        Raises:
            Unusable: the cluster's jobs have ids of another range.
        """
        leads = self._consensus.is_leader
        if now_s < self._next_s and leads == self._leads:
            return
        self._next_s, self._leads = now_s + CHECK_S, leads
        self.bounds.check(machine.state)
        self.disk_reserve.advance(machine, now_s)
        if self.clock_offset is not None:
            self.clock_offset.advance(now_s)
        self._compare_with_log_time()
        has_space = not leads or self.disk_reserve.has_majority(now_s)
        max_bytes, memory_bytes = self.bounds.settings[1], 0
        if self.memory is not None:
            self.memory.advance(machine, now_s)
            if leads:
                max_bytes = self.memory.max_bytes(machine.state)
                memory_bytes = self.memory.limiting_bytes
        wanted = SetBounds(self.bounds.settings[0] if has_space else 0, max_bytes, memory_bytes=memory_bytes)
        self.bounds.keep(self._consensus, machine, now_s, wanted)

    def _compare_with_log_time(self) -> None:
        """Warn when this node's clock gets far from the log's time. A single node has nothing else to compare."""
        log_ms = self._consensus.log_ms
        ahead_ms = 0 if log_ms is None else self._clock.wall_ms() - log_ms
        if abs(ahead_ms) > TIME_OFF_MS and not self._is_off_log_time:
            self._is_off_log_time = True
            log.warning("clock_off_log_time", ahead_s=ahead_ms // 1000)
        elif abs(ahead_ms) < CLOCK_OFF_MS:
            self._is_off_log_time = False

    def why_no_capacity(self, operation: Operation, machine: StateMachine) -> Failure | None:
        """The failure for an operation for which the members lack disk space or memory; None if they have enough."""
        if not accepts_jobs(machine) and adds_jobs(operation):
            return Failure(DISK_FULL, WHY_DISK_FULL, RETRY_AFTER_S)
        if self.memory is None or self.memory.failure is None:
            return None
        is_too_much = adds_jobs(operation) or self.memory.refuses_report(operation, machine.state)
        return self.memory.failure if is_too_much else None

    def note_refusals(self, entry: bytes, results: list[Result], now_ms: int) -> None:
        """Remember for the node's status if a result of the entry is a refusal with `queue_full` or `keys_full`."""
        operations: list[Operation] = []
        for position, result in enumerate(results):
            if isinstance(result, Refusal) and result.code in _AT_A_LIMIT:
                self._refused = result.code, now_ms
                operations = operations or log_entry.decode(entry)[-1]
                operation = log_entry.inner_of(operations[position])
                queues = {new.queue for new in operation.new_jobs} if isinstance(operation, Enqueue | Spawn) else set()
                # The reason for a request with several queues may name the queue or the quota of another team.
                refused = result if len(queues) == 1 else Refusal(result.code, result.code), now_ms
                for queue in queues:
                    self._refused_by_queue.pop(queue, None)
                    self._refused_by_queue[queue] = refused
        for queue in list(self._refused_by_queue)[:-REFUSED_QUEUES_MAX]:
            del self._refused_by_queue[queue]

    @property
    def refused_lately_by_queue(self) -> dict[str, Refusal]:
        """Like `refused_lately`, for each queue that would have got jobs. The newest refusal comes last."""
        since_ms = self._consensus.now_ms() - LATELY_MS
        return {queue: refusal for queue, (refusal, at_ms) in self._refused_by_queue.items() if at_ms > since_ms}

    @property
    def refused_lately(self) -> str | None:
        """The code (`queue_full` or `keys_full`) of the last such refusal within `LATELY_MS`; otherwise None."""
        code, at_ms = self._refused
        return code if self._consensus.now_ms() < at_ms + LATELY_MS else None

    def capacity(self, machine: StateMachine) -> dict[str, tuple[int, int]]:
        """Return {limit: (used, allowed)} for the limits of `cqueue.server.core.capacity`, the disk and the memory."""
        found = capacity_of(machine, self._consensus.now_ms())
        disk = self.disk_reserve
        if not accepts_jobs(machine):
            found["jobs"] = machine.state.live, self.bounds.settings[0]
            found["disk"] = disk.required_bytes, 0
        elif disk.required_bytes:
            found["disk"] = disk.required_bytes, disk.free_bytes
        if self.memory is not None and (fullest := self.memory.fullest) is not None:
            found["memory"] = fullest.used_bytes, fullest.allowed_bytes
        return found


class Bounds:
    """Keeps the limits for jobs and bytes in the log up to date, and the job ids in the range given to this cluster.

    The limits are the leader's settings. While disks are nearly full, the leader logs a maximum of 0 jobs, which no
    setting allows, to refuse all new jobs. Every node reads the limits from the log, so an enqueue is refused before
    its payload takes space there.

    If several clusters work together, each has a number that selects its range of job ids. No job is added before the
    log has the first id of the range. A cluster whose jobs have ids of another range does not start: a consumer could
    conclude a job of one cluster while it means a job of another.

    first_id: the first job id of this cluster's range, or 0 if the cluster works alone.
    settings: the limits (jobs, bytes) to use while the disks have space.
    _proposed: the last proposal, which is not repeated before `_again_s`.
    """

    def __init__(self, settings: tuple[int, int], cluster_number: int | None) -> None:
        self.settings = settings
        self._proposed: SetBounds | None = None
        self._number = cluster_number
        self.first_id = 0 if cluster_number is None else first_id(cluster_number)
        self._again_s = 0.0
        self._accepts_jobs = True

    def check(self, state: State) -> None:
        """Check that the job ids assigned so far are in this cluster's range.

        Raises:
            Unusable: the ids are in the range of another cluster number.
        """
        given = number_of(state.next_id)
        if self._number not in {None, given} and state.next_id > 1:
            raise Unusable(
                f"--cluster: this cluster is configured with the number {self._number}, but its job ids belong to "
                f"the number {given} (up to id {state.next_id - 1}). Set its number to {given} in the --clusters "
                "file. If another cluster already uses that number, run this cluster without --clusters until its "
                "queues are empty, save its settings and schedules with `cqueue export`, and then start all its "
                "nodes with new data directories",
                exit_code=EXIT_DATA,
            )

    def why_no_ids(self, state: State) -> str | None:
        """Why the node is not ready yet: the log is about to get the first job id of this cluster's range."""
        return "the cluster is still setting up its range of job ids" if state.next_id < self.first_id else None

    def keep(self, consensus: Consensus, machine: StateMachine, now_s: float, wanted: SetBounds) -> None:
        """On the leader: propose the `wanted` limits if those in the log differ."""
        if self._accepts_jobs and not accepts_jobs(machine):
            self._accepts_jobs = False
            log.warning("new_jobs_refused", index=machine.applied_index)
        elif not self._accepts_jobs and accepts_jobs(machine):
            self._accepts_jobs = True
            log.info("new_jobs_accepted", index=machine.applied_index)
        if not consensus.is_leader:
            return
        state, operation = machine.state, replace(wanted, first_id=self.first_id)
        # A cluster with a range of job ids also derives its lease tokens from the log's time.
        has_ids = state.next_id >= self.first_id and state.next_token >= TIMED_TOKENS
        has_bounds = SetBounds(state.max_jobs, state.max_bytes, memory_bytes=state.memory_bytes) == wanted
        is_in_log = has_bounds and (has_ids or not self.first_id)
        # A leader that has not applied its whole log yet may have jobs of another range, which `check` has not seen.
        if not is_in_log and not consensus.is_current:
            operation, is_in_log = wanted, has_bounds
        if not is_in_log and (now_s >= self._again_s or operation != self._proposed):
            self._proposed = operation
            self._again_s = now_s + PROPOSE_AGAIN_S
            consensus.propose(log_entry.encode(0, 0, 0, [ipc.encode(operation)]))


def accepts_jobs(machine: StateMachine) -> bool:
    """Whether new jobs are accepted, according to the log."""
    return machine.state.max_jobs > 0


def adds_jobs(operation: Operation) -> bool:
    """Whether an operation adds jobs, now or by a schedule. Other operations stay allowed, to finish or purge jobs."""
    operation = log_entry.inner_of(operation)
    return isinstance(operation, Enqueue | Spawn | SetSchedule) or (
        isinstance(operation, ChangeSchedule) and operation.verb == "run"
    )


def with_reason(result: Result) -> Result:
    """Turn a "queue_full" refusal into "disk_full", for an operation applied while the disks were nearly full."""
    if isinstance(result, Refusal) and result.code == "queue_full":
        return Refusal(DISK_FULL, WHY_DISK_FULL)
    return result


class DiskReserve:
    """Keeps free disk space in the cluster: without any, a node cannot write its log, not even to purge jobs.

    A node is low on space if less than the reserve would be free after the next snapshot. It notifies the leader, which
    counts the members that have space; while they are not a majority, `Bounds` makes the log refuse new jobs. All other
    operations continue and use the reserve.

    Part of the reserve is a file, the ballast. A node that finds its disk full at start deletes it, which frees the
    space that it needs until jobs can be purged. Source: cockroachlabs.com/docs/stable/cockroach-debug-ballast

    is_low: whether this node is low on space.
    required_bytes, free_bytes: the required and the free space, as last measured. Both are 0 without a directory.

    Args:
        directory: the data directory. A node without one passes None, and always has space.
        reserve_bytes: space that has to be free after the next snapshot. 0 selects a default from the disk's size.
        usage: returns the (total, used, free) bytes of a directory's file system.
    """

    def __init__(
        self,
        directory: Path | None,
        reserve_bytes: int,
        clock: Clock,
        usage: Callable[[Path], tuple[int, int, int]] = shutil.disk_usage,
    ) -> None:
        self._directory = directory
        self._reserve_bytes = reserve_bytes
        self._clock = clock
        self._usage = usage
        self.is_low = False
        self.required_bytes = self.free_bytes = 0
        self._ballast_bytes = 0
        self._measure_at_s = 0.0
        self._notify_at_s = inf
        self._low_s: dict[str, float] = {}
        self._linked_s: dict[str, float] = {}
        self._has_majority = True
        self._count_at_s = 0.0
        self._consensus: Consensus

    def attach(self, consensus: Consensus) -> None:
        """Set the consensus whose leader is notified."""
        self._consensus = consensus
        consensus.on_message("disk_space", self._on_space)

    def prepare(self) -> None:
        """If the disk is full, delete the ballast file, which only reserves space; called before the log is opened."""
        if self._directory is None:
            return
        ballast = self._directory / BALLAST_NAME
        with suppress(OSError):  # the file may not exist yet; opening the log reports problems with the directory
            self._ballast_bytes = ballast.stat().st_size
            if self._usage(self._directory)[2] < self._ballast_bytes:
                ballast.unlink()
                log.warning("disk_ballast_released", bytes=self._ballast_bytes)
                self._ballast_bytes = 0

    def advance(self, machine: StateMachine, now_s: float) -> None:
        """Measure the free space if that is due, and notify the leader."""
        if self._directory is None or now_s < self._measure_at_s:
            return
        self._measure_at_s = now_s + MEASURE_S
        total_bytes, _, free_bytes = self._usage(self._directory)
        free_bytes += self._ballast_bytes
        reserve_bytes = self._reserve_bytes or default_reserve_bytes(total_bytes)
        state = machine.state
        snapshot_bytes = state.bytes - len(state.jobs) * (constants.JOB_BYTES - SNAPSHOT_JOB_BYTES)  # an estimate
        self.required_bytes, self.free_bytes = reserve_bytes + snapshot_bytes, free_bytes
        self._update_is_low(free_bytes, reserve_bytes)
        if free_bytes < self.required_bytes + reserve_bytes:
            # The snapshot would replace the last one, and the log before it could be dropped.
            freed_bytes_min = max(reserve_bytes, snapshot_bytes) // 4
            self._consensus.compaction.take_early(self._consensus.applied_index, snapshot_bytes, freed_bytes_min)
        elif not self._ballast_bytes:
            self._ballast_bytes = _make_ballast(
                self._directory / BALLAST_NAME, min(reserve_bytes // 2, BALLAST_BYTES_MAX)
            )
        self._notify_leader(now_s)

    def _notify_leader(self, now_s: float) -> None:
        leader = self._consensus.leader_id
        if now_s >= self._notify_at_s and leader not in {None, self._consensus.node_id}:
            self._notify_at_s = now_s + NOTIFY_S if self.is_low else inf
            self._consensus.send_message(str(leader), "disk_space", is_low=self.is_low)

    def _update_is_low(self, free_bytes: int, reserve_bytes: int) -> None:
        """Update `is_low`. It is cleared only with an extra quarter of the reserve free, so that it does not flap."""
        if not self.is_low and free_bytes < self.required_bytes:
            self.is_low, self._notify_at_s = True, 0.0
            log.warning("disk_low", free_bytes=free_bytes, required_bytes=self.required_bytes)
        elif self.is_low and free_bytes >= self.required_bytes + reserve_bytes // 4:
            self.is_low, self._notify_at_s = False, 0.0
            log.info("disk_recovered", free_bytes=free_bytes, required_bytes=self.required_bytes)

    def encode_if_it_fits(self, state: EncodeState) -> Iterable[Piece]:
        """Encode the state for a snapshot. If disk space may be short, first encode it once just to learn its size.

        Raises:
            OSError: writing it would leave too little space for the log.
        """
        free_bytes = inf if self._directory is None else self._usage(self._directory)[2]
        # The estimate counts characters, of which each may take four bytes.
        if free_bytes < 4 * self.required_bytes + SNAPSHOT_LEAVES_BYTES:
            size = sum(map(len, state()))
            if free_bytes < size + SNAPSHOT_LEAVES_BYTES:
                raise OSError(f"the disk is nearly full: the snapshot needs {size} bytes, and {free_bytes} are free")
        return state()

    def _on_space(self, node_id: str, message: messages.DiskSpace) -> None:
        if message["is_low"]:
            self._low_s[node_id] = self._clock.monotonic_s()
        else:
            self._low_s.pop(node_id, None)

    def has_majority(self, now_s: float) -> bool:
        """Whether a majority of the members has disk space, as far as this node, the leader, knows.

        The result is False only if some member is low. Members that are down then count as without space: commits
        depend on the low member, whose disk must not fill up. The members are counted every `MEASURE_S`.
        """
        if now_s >= self._count_at_s:
            self._count_at_s = now_s + MEASURE_S
            self._has_majority = self._count_members(now_s)
        return self._has_majority

    def _count_members(self, now_s: float) -> bool:
        peers = self._consensus.peer_states
        for member, is_linked in peers:
            if is_linked or member not in self._linked_s:
                self._linked_s[member] = now_s
        low = [member for member, _ in peers if now_s - self._low_s.get(member, -inf) < REPORT_S_MAX]
        if not low and not self.is_low:
            return True
        others = [member for member, _ in peers if member not in low]
        away = [member for member in others if now_s - self._linked_s[member] > REPORT_S_MAX]
        count = len(peers) + 1
        return (count - len(low) - len(away) - self.is_low) * 2 > count


def default_reserve_bytes(total_bytes: int) -> int:
    """How much disk space to keep free by default on a file system of this size."""
    return min(max(total_bytes // RESERVE_SHARE, RESERVE_BYTES_MIN), RESERVE_BYTES_MAX)


def _make_ballast(path: Path, size_bytes: int) -> int:
    """Create the ballast file unless it exists; returns its size, or 0 if it cannot be created."""
    try:
        ballast = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            files.allocate(ballast, 0, size_bytes)
        finally:
            os.close(ballast)
    except OSError as error:
        log.warning("disk_ballast_failed", why=str(error))
        return 0
    return size_bytes


class ClockOffset:
    """Measures how far this node's wall clock differs from those of the other members, for monitoring only.

    Every few seconds a node asks the others for their time. As in NTP, an answer is assumed to be half a round trip
    old. The offset is the median over all members, including the node itself: of three nodes, only the one whose clock
    is wrong reports an offset.

    offset_ms: how far this node's clock is ahead, negative if behind; None if no member has answered.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ask_at_s = 0.0
        self._answers: dict[str, tuple[float, int]] = {}
        self._is_off = False
        self.offset_ms: int | None = None
        self._consensus: Consensus

    def attach(self, consensus: Consensus) -> None:
        """Set the consensus whose members are asked."""
        self._consensus = consensus
        consensus.on_message("time_query", self._on_query)
        consensus.on_message("time_answer", self._on_answer)

    def advance(self, now_s: float) -> None:
        """Ask the other members for their time, if that is due."""
        if now_s < self._ask_at_s:
            return
        self._ask_at_s = now_s + ASK_TIME_S
        self._answers = {member: heard for member, heard in self._answers.items() if now_s - heard[0] < OFFSET_KEPT_S}
        for member, is_linked in self._consensus.peer_states:
            if is_linked:
                self._consensus.send_message(member, "time_query", asked_ms=int(now_s * 1000))
        self._update_offset()

    def _on_query(self, node_id: str, message: messages.TimeQuery) -> None:
        self._consensus.send_message(
            node_id, "time_answer", asked_ms=message["asked_ms"], wall_ms=self._clock.wall_ms()
        )

    def _on_answer(self, node_id: str, message: messages.TimeAnswer) -> None:
        now_s = self._clock.monotonic_s()
        round_trip_ms = int(now_s * 1000) - message["asked_ms"]
        if 0 <= round_trip_ms <= ROUND_TRIP_MS_MAX:
            there_ms = message["wall_ms"] + round_trip_ms // 2
            self._answers[node_id] = now_s, self._clock.wall_ms() - there_ms
            self._update_offset()

    def _update_offset(self) -> None:
        self.offset_ms = median_offset([offset_ms for _, offset_ms in self._answers.values()])
        if self.offset_ms is None:
            return
        if not self._is_off and abs(self.offset_ms) > CLOCK_OFF_MS:
            self._is_off = True
            log.warning("clock_off", ahead_s=self.offset_ms / 1000)
        elif self._is_off and abs(self.offset_ms) < CLOCK_RIGHT_MS:
            self._is_off = False
            log.info("clock_right", ahead_s=self.offset_ms / 1000)


def median_offset(offsets_ms: list[int]) -> int | None:
    """The median of a clock's offsets to the other clocks and to itself (0); None if there is no other clock.

    With an even number of clocks two values are in the middle. The one further from zero counts, so that both of
    two nodes report their difference.
    """
    if not offsets_ms:
        return None
    ascending = sorted([0, *offsets_ms])
    return max(ascending[(len(ascending) - 1) // 2], ascending[len(ascending) // 2], key=abs)
