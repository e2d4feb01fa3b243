"""Runs one simulation, with random faults from a seed or with a scripted scenario, and returns the verdict."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import combinations
from operator import itemgetter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pysyncobj.syncobj as pysyncobj_module
from msgspec.structs import replace

from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_FIRST, LEVEL_MIN
from cqueue.server.node import ipc
from cqueue.server.raft import compaction, raft_log
from cqueue.server.replica import erasures
from tools.simulation import (  # noqa: F401 - the scenarios and faults are registered
    backlogs,
    checkers,
    disk,
    draining,
    election_scenarios,
    mutations,
    node_scenarios,
    safety_scenarios,
    slips,
    slow_scenarios,
)
from tools.simulation.archiving import Archiving
from tools.simulation.calls import Program, simulated_client
from tools.simulation.checkers import Undecided
from tools.simulation.cluster import Cluster, Setup, SimNode
from tools.simulation.faults import FAULTS, Faults
from tools.simulation.features import Subset
from tools.simulation.mutations import replaced
from tools.simulation.scenario_steps import SCENARIOS, Failed, Stage
from tools.simulation.virtual_time import START_S, World
from tools.simulation.workload import LEASES_MS, OperationGenerator, Request, Workload

__all__ = ["SCENARIOS", "Verdict", "judge", "run", "run_scenario", "simulated"]

KINDS: Final = frozenset(FAULTS)
"""Names of all kinds of faults."""
SETTLE_S: Final = 15.0
"""Time after all repairs in which the nodes must agree and become ready."""
STALLED_S: Final = 1.5
"""Replaces `raft_log.STALLED_S`, so that short runs have nodes that are behind their disks."""
ARCHIVE_BYTES_MAX: Final = 8_000
"""Replaces `compaction.ARCHIVE_BYTES_MAX`, so that the archiver meets gaps, and followers still need snapshots."""
RECHECK_S: Final = 0.05
RECHECKS: Final = 20
"""How many times the final check that all nodes agree is repeated, in case a change was still in progress."""
SEARCHED_S_MAX: Final = 6.0
"""Runs up to this length also get the linearizability search; they use only basic operations and long leases."""
DURABLE_SHARE: Final = 0.6
RESTORED_SHARE: Final = 0.4
FSYNC_MODES: Final = ("always", "always", "interval", "never")
WRITE_S: Final = (0.0005, 0.004, 0.02)
COMPACT_BYTES: Final = (2_000, 20_000, 1 << 40)
TRAILING_ENTRIES: Final = (0, 20, 1_000)
LIMITS: Final = {
    "CHANGES_KEPT_MAX": 6,
    "CHILDREN_MAX": 5,
    "FIRM_RETRIES": 0,
    "EARLY_GAP_MS": 100,
    "PARENT_WAIT_MS": 1_500,
    "PAUSES_MAX": 2,
    "INDEX_JOBS_MAX": 2,
    "LOOK_JOBS_MAX": 15,
    "ROOM_JOBS_MAX": 3,
    "OCCURRENCES_PLANNED_MAX": 4,
    "OCCURRENCES_PLANNED_MIN": 2,
    "OCCURRENCE_RETRY_MS": 700,
    "OCCURRENCE_LATE_MS": 1_500,
    "SMALL_RESULT_BYTES_MAX": 2,
    "SUSPECT_LEASES": 1,
    "SUSPECT_SPANS_MS": (300, 600, 900),
    "SWEEP_JOBS_MAX": 3,
    "SWEEP_SLOTS_MAX": 2,
}
"""Overrides for `types.constants`, small enough to be reached in a run and for the slow model to keep up."""
LEVELS: Final = (LEVEL, LEVEL_MIN, LEVEL)
"""The feature levels that clusters start with, chosen by seed. Older clusters are upgraded during the run."""
NUMBERS: Final = (None, None, 0, None, None, 1, None)
"""The cluster numbers, chosen by seed. A number selects a range of job ids; None is a standalone cluster."""
BOUNDS: Final = ((60, 45_000), (60, 35_000))
"""Limits for jobs and bytes, low enough to be reached."""


@dataclass
class Verdict:
    """The result of one run. violations: as sentences; trace: (seconds, line).

    searched: the history was also checked without the log, see `checkers.search`.
    level_reached: the feature level of the newest rules in the log. `setup` has the level with which the run began.
    """

    seed: int
    setup: Setup
    operations: int = 0
    acknowledged: int = 0
    entries: int = 0
    terms: int = 0
    snapshots: int = 0
    searched: bool = False
    level_reached: int = LEVEL_FIRST
    violations: list[str] = field(default_factory=list)
    trace: list[tuple[float, str]] = field(default_factory=list)

    @property
    def levels(self) -> str:
        """The feature levels that the run has played, in words."""
        if self.level_reached > self.setup.level_max:
            return f"feature level {self.setup.level_max}, upgraded to {self.level_reached}"
        return f"feature level {self.setup.level_max}"


def run(
    seed: int,
    *,
    nodes: int = 3,
    seconds: float = 20.0,
    faults: frozenset[str] = KINDS,
    without: str | None = None,
    with_children: bool = True,
    with_calls: bool = False,
    with_archiver: bool = False,
    with_progress: bool = False,
) -> Verdict:
    """Simulate a cluster under random faults, repair the faults, wait for the nodes to agree, and check the run.

    Args:
        seed: determines the whole run, and which features its clients use.
        nodes: 1 to 9.
        seconds: simulated duration.
        faults: names from `KINDS`.
        without: a fix to switch off, see `tools.simulation.mutations`. The clients then use all features.
        with_children: whether consumers also add child jobs and follow-up jobs, and odd seeds have quotas.
        with_calls: whether a program also calls the cluster through the shipped client, unless the run is short.
            Half of the other clients then send their load, as workers do.
        with_archiver: whether an archiver follows the cluster, and restores from its folder are checked.
        with_progress: whether to check afterwards that every job gets its turn; see `backlogs` and `draining`.
    """
    world = World(seed)
    rng = world.random
    is_short = seconds <= SEARCHED_S_MAX
    setup = Setup(
        nodes,
        spares=1 if "members" in faults and nodes > 1 else 0,
        durable=rng.random() < DURABLE_SHARE,
        compact_bytes=rng.choice(COMPACT_BYTES),
        trailing_entries=rng.choice(TRAILING_ENTRIES),
        bounds=BOUNDS[seed % len(BOUNDS)],
        level_max=LEVELS[seed % len(LEVELS)],
        fsync=rng.choice(FSYNC_MODES) if "power" in faults else "always",
        jitter_s=rng.choice(WRITE_S),
        number=None if is_short else NUMBERS[seed % len(NUMBERS)],
    )
    if "restored-again" in faults and setup.durable and setup.level_max == LEVEL:
        setup = replace(setup, is_restored=rng.random() < RESTORED_SHARE)
    with simulated(without), simulated_client(world), TemporaryDirectory() as folder:
        cluster = Cluster(world, setup)
        injector = Faults(world, cluster, faults)
        leases_ms = LEASES_MS[-1:] if is_short else LEASES_MS
        generator = OperationGenerator(
            rng,
            leases_ms,
            only_original=is_short,
            with_children=with_children,
            with_quotas=with_children and seed % 2 == 1,
            subset=None if is_short or without else Subset(seed),
        )
        workload = Workload(world, cluster, generator, workers=3 if with_calls and not is_short else 0)
        program = Program(cluster) if with_calls and not is_short else None
        archiving = Archiving(cluster, seed, Path(folder)) if with_archiver else None
        world.run_until(START_S + seconds)
        injector.stop()
        world.run_until(START_S + seconds + 2.0)
        workload.stop()
        if program:
            program.stop()
        verdict = judge(seed, cluster, workload.history, program)
        verdict.violations += archiving.violations() if archiving else []
        if is_short and not cluster.lost_entries:
            levels = {log_entry.RULES[data[0] - 1] for data in cluster.log.values()} or {LEVEL}
            try:
                verdict.violations += checkers.search(workload.history, setup.bounds, levels)
                verdict.searched = True
            except Undecided:
                pass
        if with_progress and not verdict.violations:
            replicas = [node.replica for node in cluster.nodes.values() if node.replica is not None]
            snapshot = max(replicas, key=lambda replica: replica.index).machine.snapshot()
            verdict.violations = check_progress(seed, snapshot)
    return verdict


def check_progress(seed: int, snapshot: bytes) -> list[str]:
    """Check that jobs get their shares under backlogs, and that all jobs of a snapshot end. Returns the violations."""
    with replaced(constants, INDEX_JOBS_MAX=backlogs.BACKLOG):
        return backlogs.check(seed) + draining.check(seed, snapshot)


@contextmanager
def simulated(without: str | None) -> Iterator[None]:
    """Set up the process for a simulation: small limits, no logging, and one fix switched off."""
    sources = {name: getattr(pysyncobj_module, name) for name in ("random", "monotonicTime")}  # nodes replace them
    logging.disable(logging.CRITICAL)
    try:
        with (
            mutations.without(without),
            replaced(constants, **LIMITS),
            replaced(raft_log, STALLED_S=STALLED_S),
            replaced(compaction, ARCHIVE_BYTES_MAX=ARCHIVE_BYTES_MAX),
            replaced(erasures, REST_FACTOR=0),  # a run ends before a rest would
            replaced(pysyncobj_module, **sources),
        ):
            yield
    finally:
        disk.remove_all()
        logging.disable(logging.NOTSET)


def judge(seed: int, cluster: Cluster, history: list[Request], program: Program | None = None) -> Verdict:
    """Run a repaired cluster until its nodes have had time to agree, and check the nodes and the client history."""
    world = cluster.world
    world.run_until(world.now_s + SETTLE_S)
    unsettled = _unsettled(cluster)
    for _ in range(RECHECKS):
        if unsettled:  # a lease may be ending at this moment
            world.run_until(world.now_s + RECHECK_S)
            unsettled = _unsettled(cluster)
    verdict = Verdict(seed, cluster.setup)
    verdict.operations = len(history)
    verdict.acknowledged = sum(request.outcome == ipc.RESULT for request in history)
    verdict.entries, verdict.terms = len(cluster.log), len(cluster.leaders)
    verdict.level_reached = log_entry.RULES[max([data[0] for data in cluster.log.values()], default=1) - 1]
    verdict.snapshots = sum(node.disk.snapshot is not None for node in cluster.nodes.values())
    if cluster.lost_entries:
        # Nodes lost entries that they had acknowledged: jobs may be missing, and states may differ.
        verdict.violations = cluster.unexcused + unsettled
    else:
        replay = checkers.Replay(on_unnumbered=program.note) if program else None
        verdict.violations = cluster.violations + checkers.check(cluster.log, history, replay) + unsettled
        verdict.violations += program.violations() if program else []
    verdict.trace = _trace(world, history, verdict.violations)
    return verdict


def _unsettled(cluster: Cluster) -> list[str]:
    """Violations after all repairs: nodes that are not ready, or whose members, levels, states or logs differ."""
    violations = []
    states = set()
    running = [node.consensus for node in cluster.nodes.values() if node.consensus is not None]
    if not running:
        return ["all nodes are down"]
    members = max(running, key=lambda consensus: (consensus.is_leader, consensus.term)).members
    nodes = [cluster.nodes[member] for member in members]
    for node in nodes:
        if node.replica is None:
            violations.append(f"{node.id} is down")
            continue
        reason = node.replica.status().not_ready
        if reason is not None:
            violations.append(f"{node.id} is not ready: {reason}")
        erased_index = node.replica.machine.state.erased_index
        if erased_index and node.consensus is not None and node.consensus.compaction.oldest_index <= erased_index:
            violations.append(f"{node.id} still has a snapshot or an entry from before the erasure at {erased_index}")
        states.add((node.replica.index, node.replica.machine.snapshot()))
        if node.consensus is not None and node.consensus.members != members:
            violations.append(f"{node.id} knows the members {node.consensus.members}, the leader {members}")
        if node.consensus is not None and node.consensus.level != min(member.supports for member in nodes):
            violations.append(f"{node.id} has level {node.consensus.level}, the members {[m.supports for m in nodes]}")
    unplanned = [
        schedule.name
        for node in nodes
        if node.replica is not None
        for schedule in node.replica.machine.state.schedules
        if not schedule.slots and not schedule.paused
    ]
    if unplanned:
        violations.append(f"schedules have no planned slots: {sorted(set(unplanned))}")
    if len(states) > 1:
        violations.append(f"the nodes' states differ: at {sorted(index for index, _ in states)}")
    return violations + _differing_logs(nodes)


def _differing_logs(nodes: list[SimNode]) -> list[str]:
    """Find indexes at which two logs have entries of different terms."""
    violations = []
    logs = {
        node.id: {index: term for _, index, term in node.consensus._journal[:]}
        for node in nodes
        if node.consensus is not None
    }
    for a, b in combinations(logs, 2):
        differing = [index for index in logs[a].keys() & logs[b].keys() if logs[a][index] != logs[b][index]]
        if differing:
            violations.append(f"the logs of {a} and {b} differ: at {min(differing)}")
    return violations


def _trace(world: World, history: list[Request], violations: list[str]) -> list[tuple[float, str]]:
    """The events in order, with the requests that the violations mention."""
    numbers = {word for line in violations for word in line.split()}
    about = [request for request in history if str(request.number) in numbers]
    lines = [
        (request.sent_s, f"operation {request.number}: {request.node} gets {type(request.what).__name__}")
        for request in about
    ]
    outcomes = {
        ipc.RESULT: "is answered",
        ipc.UNAVAILABLE: "was not done",
        ipc.UNKNOWN: "has an unknown outcome",
    }
    lines += [
        (request.answered_s, f"operation {request.number} {outcomes[request.outcome]}, as of index {request.index}")
        for request in about
        if request.answered_s is not None and request.outcome is not None
    ]
    return sorted([*world.trace, *((at_s - START_S, line) for at_s, line in lines)], key=itemgetter(0))


def run_scenario(name: str, *, seed: int = 0, without: str | None = None) -> Verdict:
    """Run the scenario `name` of `SCENARIOS`, repair all faults, wait for the nodes to agree, and check the run.

    Args:
        name: the name of the scenario.
        seed: determines what the scenario leaves open, such as delays.
        without: a fix to switch off, see `tools.simulation.mutations`.
    """
    chosen = SCENARIOS[name]
    with simulated(without):
        stage = Stage(seed, chosen.setup)
        try:
            stage.open()
            chosen.steps(stage, *stage.ids)
        except Failed:
            stage.violations.append("the scenario did not reach a state that it requires")
        stage.repair()
        verdict = judge(seed, stage.cluster, stage.history)
    verdict.violations = stage.violations + verdict.violations
    return verdict
