"""Keeps the jobs within the memory of the members, which all hold the same state and would all die together.

Each member measures its memory and reports to all others. What its next snapshot will need does not count as free; see
`fork_memory`. The reports of the running members count, except for the worst one, if the other members are a majority:
one member must not stop the cluster. Five rules follow:

- Without `--max-bytes`, the limit for jobs is what fits into the smallest member, but never less than what is stored.
- While a member has less than its reserve free, the limit stays at what is stored: new jobs can only take the place of
  finished ones.
- While a member has less than half of its reserve free, every node refuses new jobs, before they reach the log.
- If the jobs are then far above their limit, consumers' results, errors and steps that would enlarge jobs for
  long are refused, too.
- While a member has less than a quarter of its reserve free, so is every large value, such as a result. The log keeps
  it in memory until the next snapshot, even if the jobs do not grow.
"""

import gc
from collections import Counter
from collections.abc import Callable
from itertools import chain, islice
from typing import Any, Final

from cqueue import logs
from cqueue.forking import Child, return_freed_memory
from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.log_entry import inner_of
from cqueue.server.core.types.operations import Conclude, Fail, Operation, Progress
from cqueue.server.core.types.results import Finding
from cqueue.server.node.ipc import Failure
from cqueue.server.node.memory import MIB, Memory, measure
from cqueue.server.node.spool import SMALL_BYTES
from cqueue.server.raft import messages
from cqueue.server.raft.configuration import majority
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.fork_memory import ForkMemory

log = logs.of(__name__)

MEASURE_S: Final = 0.25
MEASURE_BYTES: Final = MIB
"""A member measures its memory again after `MEASURE_S`, or as soon as the jobs have grown by this much.

While more than half of its memory is free, it waits for `REPORT_S` instead, since a measurement reads many files.
While a forked process runs, it measures at every opportunity.
"""
REPORT_S: Final = 1.0
"""Time between two memory reports to other members. A member that is short of memory sends every measurement."""

STEP_BYTES: Final = 16 * MIB
"""Each time the jobs shrink by this much, freed memory is returned, and a byte limit that is too high is lowered."""
RELIEF_S: Final = 5.0
"""While memory is short, a member frees what it can once in this time."""
COPIES_ALONE: Final = 3
COPIES_IN_CLUSTER: Final = 8
"""An accepted operation takes up to so many times its size: as a request, in the log, in its job, and on the links."""
SAMPLE_MAX: Final = 20_000
"""To find the steps that fill the memory, the status examines about so many jobs, and so many steps."""
STEPS_SHARE: Final = 4
"""Steps count as the cause of a shortage if they take 1/STEPS_SHARE of the size of the jobs."""
COLLECT_JOBS: Final = 50_000
"""Garbage is collected after this many new jobs, to keep each collection short.

Python does not count jobs when it plans a collection, but visits all jobs that were added since the last collection.
With five million jobs, that delays a heartbeat.
"""


class MemoryWatch:
    """Measures this node's memory, exchanges reports with the other members, and derives the limit for jobs.

    Attributes:
        failure: the answer to new jobs while a member has too little memory; None while new jobs are accepted.
        drop_unread: drops the deleted jobs that only stalled readers still need. It is called while memory is short.
        _reports: {member: its last report}, also of this node and of members that are down.
        _running: {member: its last report}, only for this node and the connected members.
        _counted: the same, without the fullest member if the others are a majority.
        _unmeasured_bytes: the size of the large operations that this node has accepted since its last measurement.
        _copied_bytes: what a snapshot would copy, as of the last measurement.
        _peak_bytes: the most that the jobs took since freed memory was last returned.

    Args:
        given_bytes: the value of `--max-bytes`. With 0, the limit is derived from the members' memory.
    """

    def __init__(self, given_bytes: int, measure: Callable[[], Memory] = measure) -> None:
        self._given_bytes, self._measure = given_bytes, measure
        self.failure: Failure | None = None
        self.drop_unread: Callable[[State], None] = lambda _state: None
        self._reports: dict[str, Memory] = {}
        self._running: dict[str, Memory] = {}
        self._counted: dict[str, Memory] = {}
        self._taken_bytes = self._max_bytes = self._unmeasured_bytes = 0
        self._measure_at_s = self._report_at_s = self._relieve_at_s = 0.0
        self._peak_bytes = self._logged_bytes = self._measure_at_bytes = 0
        self._collect_at_id = COLLECT_JOBS
        self._forks = ForkMemory()
        self._copied_bytes = 0
        self._consensus: Consensus

    def attach(self, consensus: Consensus) -> None:
        """Set the consensus whose members exchange their reports, and warn if the given limit cannot fit."""
        self._consensus = consensus
        consensus.on_message("memory", self._on_report)
        own = self._reports[consensus.node_id] = self._measure_own()
        if self._given_bytes > own.fitting_bytes:
            log.warning("max_bytes_too_high", max_bytes=self._given_bytes, fitting_bytes=own.fitting_bytes)

    def _measure_own(self) -> Memory:
        own = self._measure()
        self._forks.follow(own)
        return self._forks.set_aside(own, self._copied_bytes)

    def _on_report(self, node_id: str, message: messages.MemoryReport) -> None:
        self._reports[node_id] = Memory(message["limit_bytes"], message["used_bytes"], message["free_bytes"])

    def advance(self, machine: StateMachine, now_s: float) -> None:
        """Collect garbage, measure and report, if that is due."""
        state = machine.state
        if state.next_id >= self._collect_at_id:
            self._collect_at_id = state.next_id + COLLECT_JOBS
            gc.collect()
        if now_s >= self._measure_at_s or state.taken_bytes >= self._measure_at_bytes:
            self._copied_bytes = machine.snapshot_copied_bytes()
            self._measure_and_report(state, now_s)
        elif Child.running:
            self._forks.follow(self._measure())

    def _measure_and_report(self, state: State, now_s: float) -> None:
        self._peak_bytes = max(self._peak_bytes, state.taken_bytes)
        if state.taken_bytes + STEP_BYTES <= self._peak_bytes:
            self._peak_bytes = state.taken_bytes
            return_freed_memory()
        me, own = self._consensus.node_id, self._measure_own()
        self._reports[me], self._unmeasured_bytes = own, 0
        if own.is_short and now_s >= self._relieve_at_s:
            self._relieve_at_s = now_s + RELIEF_S
            self.drop_unread(state)
            return_freed_memory()
        self._measure_at_s = now_s + (REPORT_S if own.free_bytes > own.limit_bytes // 2 else MEASURE_S)
        self._measure_at_bytes = state.taken_bytes + MEASURE_BYTES
        linked = [member for member, is_linked in self._consensus.peer_states if is_linked]
        if now_s >= self._report_at_s or own.is_short:
            self._report_at_s = now_s + REPORT_S
            for member in linked:
                self._consensus.send_message(member, "memory", **own._asdict())
        self._running = {member: self._reports[member] for member in (me, *linked) if member in self._reports}
        self._counted = self._without_worst(lambda memory: memory.fullness)
        self._taken_bytes, self._max_bytes = state.taken_bytes, state.max_bytes
        self._update_failure()

    def _without_worst(self, badness: Callable[[Memory], Any]) -> dict[str, Memory]:
        """The reports of the running members, without the worst one if the other members are a majority."""
        reports = dict(self._running)
        if len(reports) > majority(len(self._consensus.members)):
            del reports[max(reports, key=lambda member: badness(reports[member]))]
        return reports

    def is_low(self, member: str) -> bool:
        """Whether a member is short of memory, or too small for the jobs, as far as its last report shows."""
        memory = self._reports.get(member)
        if memory is None:
            return False
        if memory.is_short and member in self._running:
            return True
        is_near = 100 * self._taken_bytes >= constants.NEAR_PERCENT * memory.fitting_bytes
        return is_near and memory.fitting_bytes < self._max_bytes

    def _update_failure(self) -> None:
        low = [member for member, memory in self._counted.items() if memory.used_bytes >= memory.allowed_bytes]
        if low and self.failure is None:
            log.warning("memory_low", nodes=low)
        elif self.failure is not None and not low:
            log.info("memory_recovered")
        self.failure = _used_up(low) if low else None

    @property
    def fullest(self) -> Memory | None:
        """The memory report of the counted member that is nearest to its limit; None before the first measurement."""
        return max(self._counted.values(), key=lambda memory: memory.fullness, default=None)

    def findings(self, state: State) -> list[Finding]:
        """While steps make the memory short: the queue whose steps take the most, with their type as the detail."""
        if self.fullest is None or not self.fullest.is_short:
            return []
        taken = _step_bytes(state)
        if not taken or taken.total() * STEPS_SHARE < state.taken_bytes:
            return []
        [((queue, kind), _)] = taken.most_common(1)
        return [Finding("steps_fill_memory", queue, detail=kind)]

    def why_too_large(self, operation: Operation, size: int) -> Failure | None:
        """The failure for an operation of `size` bytes with large values that no longer fit; otherwise None."""
        inner = inner_of(operation)
        if size <= SMALL_BYTES * len(getattr(inner, "jobs", None) or getattr(inner, "ids", None) or [inner]):
            return None
        me = self._consensus.node_id
        own = self._reports[me]
        copies = COPIES_ALONE if self._consensus.is_alone else COPIES_IN_CLUSTER
        if not own.is_short and own.free_bytes - copies * (self._unmeasured_bytes + size) < own.reserve_bytes:
            self._reports[me] = self._measure_own()
            self._unmeasured_bytes = 0
        needed_bytes = copies * (self._unmeasured_bytes + size)
        low = [member for member in self._counted if self._reports[member].is_used_up_by(needed_bytes)]
        if low:
            return _used_up(low)
        self._unmeasured_bytes += size
        return None

    def refuses_report(self, operation: Operation, state: State) -> bool:
        """While memory is low: whether to refuse a result, error or step because the jobs far exceed their limit."""
        margin_bytes = min([memory.reserve_bytes for memory in self._counted.values()]) // 4
        is_far_above = state.taken_bytes > state.max_bytes + margin_bytes
        return is_far_above and _enlarges_kept_jobs(inner_of(operation), state)

    @property
    def fitting_bytes(self) -> int:
        """The highest `--max-bytes` that the members have the memory for. It is 0 while memory is short."""
        is_short = any(memory.is_short for memory in self._counted.values())
        return self._smallest.fitting_bytes if self._running and not is_short else 0

    @property
    def _smallest(self) -> Memory:
        return min(self._without_worst(lambda memory: -memory.limit_bytes).values())

    @property
    def limiting_bytes(self) -> int:
        """The smallest member's memory, if it is small enough to limit the space for idempotency keys; otherwise 0."""
        limit_bytes = self._smallest.limit_bytes
        return limit_bytes if limit_bytes // constants.KEYS_MEMORY_SHARE < constants.KEYS_BYTES_MAX else 0

    def max_bytes(self, state: State) -> int:
        """On the leader: compute the limit for the total size of the jobs, which is to be written to the log."""
        if not self._consensus.is_current:  # what is stored is not known yet
            return self._given_bytes or state.max_bytes
        fitting_bytes = min(constants.BYTES_MAX_DEFAULT, self._smallest.fitting_bytes)
        stored_bytes = min(-(-state.taken_bytes // STEP_BYTES) * STEP_BYTES, state.max_bytes)
        wanted_bytes = self._given_bytes or max(fitting_bytes, stored_bytes)
        if any(memory.is_short for memory in self._counted.values()):
            # The limit falls only once, because jobs that end leave memory which new ones can use.
            wanted_bytes = state.max_bytes if state.max_bytes < wanted_bytes else min(wanted_bytes, state.taken_bytes)
        if wanted_bytes != self._logged_bytes:
            self._logged_bytes = wanted_bytes
            log.info("max_bytes_chosen", max_bytes=wanted_bytes, memory_bytes=self._smallest.limit_bytes)
        return wanted_bytes


def _used_up(members: list[str]) -> Failure:
    why = f"the memory of {' and '.join(members)} is nearly used up: purge jobs, or give the nodes more memory"
    return Failure("queue_full", why, 5)


def _step_bytes(state: State) -> Counter[tuple[str, str]]:
    """Estimate the size of all steps by (queue, type), from evenly spaced jobs and steps."""
    spacing = len(state.jobs) // SAMPLE_MAX | 1  # odd, so that alternating types are all seen
    jobs = filter(None, chain.from_iterable(block[::spacing] for block in state.jobs.blocks()))
    with_steps = [(job, steps) for job in jobs if (steps := steps_of(job))]
    step_spacing = sum([len(steps) for _, steps in with_steps]) // SAMPLE_MAX | 1
    taken: Counter[tuple[str, str]] = Counter()
    for number, (job, steps) in enumerate(with_steps):
        sample = islice(steps.values(), number % step_spacing, None, step_spacing)
        taken[job.queue, job.type] += spacing * step_spacing * sum([len(step.value) for step in sample])
    return taken


def _enlarges_kept_jobs(operation: Operation, state: State) -> bool:
    """Whether an operation stores data that stays long: a retried job's error, a step, or a result other jobs need."""
    if isinstance(operation, Conclude):
        jobs = state.jobs.stored([item.id for item in operation.jobs if item.result is not None])
        return any(job.origin or state.dependencies.is_needed(job.id) for job in jobs)
    if isinstance(operation, Progress):
        return any(item.steps or item.step_errors for item in operation.jobs)
    return isinstance(operation, Fail) and any(item.retryable for item in operation.jobs)
