"""Slips of an operator, as faults: a member is started with a data directory that is not its own.

A node with data of another origin is a *stray*. What it applies is not compared with the cluster's log, but what it
tells clients is checked as for any node. After a while, the operator repairs it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pysyncobj.syncobj as pysyncobj_module
from msgspec.structs import replace

from cqueue.server.raft import rejoin
from cqueue.server.raft.configuration import majority
from cqueue.server.replica import backups
from tools.simulation import forks
from tools.simulation.cluster import Cluster, Setup, SimNode
from tools.simulation.disk import Disk
from tools.simulation.faults import Faults, fault
from tools.simulation.mutations import replaced
from tools.simulation.scenario_steps import Stage, scenario

Fill = Callable[[SimNode], None]
"""Writes data to the new and empty disk of a node."""


def backup_of(node: SimNode) -> Fill:
    """Make a backup of a running node, and return the function that restores it."""
    assert node.replica is not None and node.consensus is not None  # noqa: PT018 - callers check it
    backup = node.replica.index, node.consensus.applied_term, node.replica.machine.snapshot()

    def restore(target: SimNode) -> None:
        with target.disk.in_use():
            backups.restore(*backup, target.disk.path, force=False)

    return restore


def _has_id_range(node: SimNode) -> bool:
    """Whether a node has applied its cluster's range of job ids. A real backup waits until its node has caught up."""
    replica = node.replica
    return replica is not None and not replica._host_checks.bounds.why_no_ids(replica.machine.state)


def run_elsewhere(cluster: Cluster, node: SimNode, *, is_alone: bool) -> None:
    """Give a node the data that it would have after a few jobs without peers, or in another cluster."""
    random = cluster.world.random
    # Each cluster sets these to its own world.
    with replaced(pysyncobj_module, random=random, monotonicTime=pysyncobj_module.monotonicTime):
        setup = Setup(1, first=cluster.ids.index(node.id) + 1) if is_alone else Setup(cluster.setup.nodes)
        stage = Stage(random.getrandbits(32), replace(setup, number=cluster.setup.number))
        stage.open()
        stage.write_each(node.id, *random.choice((1, 100)) * [1])
        stage.cluster.crash(node.id, wipe=False)
    node.disk.copy_from(stage.cluster.nodes[node.id].disk)


def start_with(cluster: Cluster, node: SimNode, fill: Fill, *, is_stray: bool = True) -> None:
    """Restart a node on a new disk."""
    cluster.crash(node.id, wipe=False)
    node.disk, node.is_stray = Disk(cluster.world), is_stray
    fill(node)
    cluster.start(node.id)


def repair(cluster: Cluster, node: SimNode, own: Disk | None = None) -> None:
    """Restart a node with its `own` disk, or else after `cqueue cluster rejoin`."""
    cluster.world.log(f"an operator repairs {node.id}")
    cluster.crash(node.id, wipe=False)
    node.disk, node.is_stray = own or node.disk, False
    node.disk.repair()
    if own is None:
        node.disk.stored = ()
        with node.disk.in_use():
            rejoin.request(node.disk.path)
    cluster.start(node.id)


def _victims(faults: Faults, count: int = 1) -> list[SimNode]:
    """Random members to slip with; none unless the cluster is whole, and has its first members and its id."""
    cluster = faults.cluster
    nodes = [cluster.nodes[node_id] for node_id in cluster.first_ids]
    is_settled = all(
        node.consensus is not None
        and node.consensus.members == cluster.first_ids
        and node.consensus._journal.origin.cluster
        and len(node.consensus._configuration.incarnations) == len(nodes)
        for node in nodes
    )
    is_whole = cluster.setup.durable and not forks.number(cluster) and cluster.may_lose_data(nodes[0].id)
    return faults.world.random.sample(nodes, count) if is_settled and is_whole and not faults.is_over else []


def _slip(faults: Faults, what: str, fill: Fill) -> None:
    for node in _victims(faults):
        faults.world.log(f"{node.id} is started with {what}")
        start_with(faults.cluster, node, fill)
        faults.world.after(faults.world.random.uniform(0.5, 4.0), repair, faults.cluster, node)


@fault("restored", needs_links=True)
def _restored(faults: Faults) -> None:
    """One member is restored from a backup that was made a little earlier."""
    for node in filter(_has_id_range, _victims(faults)):
        faults.world.after(faults.world.expo(0.3), _slip, faults, "an older backup", backup_of(node))


@fault("ran-alone", needs_links=True)
def _ran_alone(faults: Faults) -> None:
    _slip(faults, "the data of a run without peers", partial(run_elsewhere, faults.cluster, is_alone=True))


@fault("other-cluster", needs_links=True)
def _other_cluster(faults: Faults) -> None:
    _slip(faults, "the data of another cluster", partial(run_elsewhere, faults.cluster, is_alone=False))


@fault("majority-restored", needs_links=True)
def _majority_restored(faults: Faults) -> None:
    """A majority is restored, and runs as a new cluster beside the other members until it gets its own data back."""
    cluster = faults.cluster
    victims = _victims(faults, majority(cluster.setup.nodes))
    if victims and _has_id_range(victims[0]):
        restore, repair_s = backup_of(victims[0]), faults.world.random.uniform(1.0, 4.0)
        for node in victims:
            faults.world.log(f"{node.id} is started with a backup, as part of a majority")
            faults.world.after(repair_s, repair, cluster, node, node.disk)
            start_with(cluster, node, restore)


@fault("restored-again", needs_links=True)
def _restored_again(faults: Faults) -> None:
    """One member is restored from the backup with which the cluster began. It recovers without an operator."""
    for node in _victims(faults) if faults.cluster.setup.is_restored else ():
        faults.world.log(f"{node.id} is started with the first backup again")
        start_with(faults.cluster, node, SimNode.restore_first_backup, is_stray=False)


@scenario("origins-stay-apart", Setup(3))
def restored_member(stage: Stage, n1: str, _n2: str, n3: str) -> None:
    """One member is restored from a backup, whose last entry has the same index and term as in the leader's log."""
    node = stage.cluster.nodes[n3]
    restore = backup_of(node)
    stage.write_through(n1)
    start_with(stage.cluster, node, restore)
    stage.write(n3)
    stage.expect("it serves nothing", lambda: "backup-" in (stage.node(n3).origins.why_excluded or ""), 2.0)
    repair(stage.cluster, node)
