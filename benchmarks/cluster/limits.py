"""`python -m benchmarks.cluster.limits`: what limits one group of nodes, and what several groups would do beyond it.

1. Three nodes with data directories are loaded, and what a job costs each part is measured: the leader's replica, which
   is one thread; a follower's; the web processes; the journal; the links between the nodes. Syncing is timed alone.
   Single jobs come from a thousand clients. The leader's thread has a fixed cost for each log entry, and requests that
   wait for a saturated thread share large entries. Few clients would make small entries, and overstate the cost.
2. From that follows, on paper, how many jobs a second each part would let through if nothing else were in the way.
3. A second cluster is loaded at the same time, to see whether groups that share nothing but the machine cost more.
4. Then queues of very different sizes are dealt out to groups by their names: as the busiest group is full first, that
   says what is left of so many times one group.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from statistics import fmean, median
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

import click

from benchmarks.harness import load, servers, workload
from benchmarks.harness.crowd import allow_open_files
from benchmarks.harness.load import Result, Scripts
from benchmarks.harness.servers import Server
from benchmarks.peers.contest import lifecycles
from benchmarks.peers.cqueue import Cqueue
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue.server.replica.proposals import ENTRY_BYTES_MAX, ENTRY_OPERATIONS_MAX

LINK_BYTES_PER_S: Final = 125_000_000
"""Of 1 Gbit/s."""
MACHINE_CORES: Final = 8
GROUPS: Final = (1, 2, 4, 8, 16)
QUEUES: Final = 1_000
DEALS: Final = 100
"""How often the queues get new names."""
SYNCS: Final = 50
BATCH: Final = len(workload.PAYLOADS)
_SYNCED_BYTES: Final = 64 * 1024
_TICK_US: Final = servers.TICK_S * 1e6


class Cost(NamedTuple):
    """What one job's lifecycle costs. web_us: of all nodes. link_bytes: between all nodes; disk_bytes: of one node."""

    leader_us: float
    follower_us: float
    web_us: float
    link_bytes: float
    disk_bytes: float

    @property
    def sum_us(self) -> float:
        """On all three machines."""
        return self.leader_us + 2 * self.follower_us + self.web_us


_LEAST: Final = Cost(leader_us=_TICK_US, follower_us=_TICK_US, web_us=_TICK_US, link_bytes=1, disk_bytes=1)
"""What a slice costs at least: CPU time and written bytes are booked late."""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--clients", default=1_000, show_default=True, type=click.IntRange(1), help="Clients with single jobs.")
@click.option("--repetitions", default=7, show_default=True, type=click.IntRange(1, 100), help="Slices of each kind.")
@click.option("--slice-s", default=1.0, show_default=True, type=click.FloatRange(0.01, 60), help="How long one is.")
@scale.data_dir_option
@scale.options
def main(*, clients: int, repetitions: int, slice_s: float, directory: Path, file: Path, check: bool) -> None:
    """Measure what a job costs each part of three nodes, and reckon what that allows: about a minute."""
    about = (
        f"Whole lifecycles on three nodes with data directories, --fsync always, {repetitions} slices of "
        f"{slice_s:g} s, single jobs from {clients:,} clients. What follows from it is for machines with "
        f"{MACHINE_CORES} cores and links of 1 Gbit/s."
    )
    scale.conclude("limits", about, lambda: _measure(clients, repetitions, slice_s, directory), file, check=check)


def _measure(clients: int, repetitions: int, slice_s: float, directory: Path) -> list[Figure]:
    allow_open_files(2 * clients + 100)
    with TemporaryDirectory(dir=directory) as name:
        sync_s = _sync_s(Path(name))
        nodes, others = (servers.start_nodes(3, Path(name)) for _ in range(2))
        alone = servers.start_nodes(1, None)

        def one_by_one(loaded: list[Server]) -> Result:
            return _load(loaded, clients, slice_s, _scripts(1))

        def in_batches(loaded: list[Server]) -> Result:
            return _load(loaded, 4, slice_s, _scripts(BATCH))

        with servers.running([*nodes, *others, *alone]):
            singles, batches = (_cost(nodes, alone, run, repetitions) for run in (one_by_one, in_batches))
            shared = median(_shared(nodes, others, slice_s) for _ in range(repetitions))
    figures = [Figure("syncing 64 KiB to this disk, median", sync_s * 1_000, "ms")]
    for what, cost, jobs_per_entry in (
        ("one by one", singles, ENTRY_OPERATIONS_MAX / 3),
        ("by 1,000", batches, ENTRY_BYTES_MAX / batches.disk_bytes),
    ):
        figures += [
            Figure(f"{what}: CPU time of the leader's replica for a job", cost.leader_us, "µs"),
            Figure("of a follower's replica", cost.follower_us, "µs"),
            Figure("of all web processes", cost.web_us, "µs"),
            Figure("bytes between the nodes", cost.link_bytes),
            Figure("bytes to the disk of each node", cost.disk_bytes),
            Figure("the leader's replica allows", 1e6 / cost.leader_us, "jobs/s"),
            Figure("its link allows", LINK_BYTES_PER_S / cost.link_bytes, "jobs/s"),
            Figure("its disk allows, with full entries", jobs_per_entry / sync_s, "jobs/s"),
            Figure("the cores of three machines allow", 3 * MACHINE_CORES * 1e6 / cost.sum_us, "jobs/s"),
        ]
    figures.append(Figure("by 1,000: CPU time for a job with two groups under load / with one", shared))
    one_group = min(
        1e6 / batches.leader_us, LINK_BYTES_PER_S / batches.link_bytes, 3 * MACHINE_CORES * 1e6 / batches.sum_us
    )
    for groups in GROUPS:
        even = evenness(groups)
        figures.append(
            Figure(f"{groups} groups, each on three machines: by 1,000", one_group * groups * even, "jobs/s", at=groups)
        )
    return figures


def _scripts(batch: int) -> Scripts:
    """Jobs like those of other benchmarks, but no two the same: what repeats itself costs no journal and no link."""
    return lifecycles(lambda: Cqueue().client(workload.PAYLOADS[:batch]), batch)


def _load(nodes: list[Server], clients: int, slice_s: float, scripts: Scripts) -> Result:
    return load.run([node.address for node in nodes], clients, slice_s, scripts)


def _cost(nodes: list[Server], alone: list[Server], run: Callable[[list[Server]], Result], repetitions: int) -> Cost:
    """The medians of what a job costs. alone: a node without others, where only its clients use the network."""
    begun = servers.loopback_bytes()
    found = run(alone)
    client_bytes = (servers.loopback_bytes() - begun) / found.jobs
    *followers, leader = servers.leader_last(nodes)
    costs = []
    for _ in range(repetitions):
        before = _used(leader, followers)
        found = run(nodes)
        costs.append(
            [
                max(after - begun, least) / found.jobs
                for begun, after, least in zip(before, _used(leader, followers), _LEAST, strict=True)
            ]
        )
    cost = Cost(*map(median, zip(*costs, strict=True)))
    # Loopback carries what other programs say, too: on a busy machine that may be more than the nodes'.
    return cost._replace(link_bytes=max(cost.link_bytes - client_bytes, 1.0))


def _used(leader: Server, followers: list[Server]) -> Cost:
    """The same since the nodes started, by all jobs."""
    leading, following = servers.cpu_of([leader]), servers.cpu_of(followers)
    return Cost(
        leader_us=leading.replica_s * 1e6,
        follower_us=following.replica_s * 1e6 / len(followers),
        web_us=(leading.web_s + following.web_s) * 1e6,
        link_bytes=servers.loopback_bytes(),
        disk_bytes=fmean(servers.written_bytes(node) for node in (leader, *followers)),
    )


def _shared(nodes: list[Server], others: list[Server], slice_s: float) -> float:
    """CPU time for a job where two clusters are loaded, to that where one is."""
    costs_us = []
    for loaded in ([*nodes, *others], nodes):
        before = servers.cpu_of(loaded)
        # With six clients each node has as many, whether there are three or six.
        found = _load(loaded, 6, slice_s, _scripts(BATCH))
        costs_us.append(max((servers.cpu_of(loaded) - before).sum_s, servers.TICK_S) / found.jobs)
    return costs_us[0] / costs_us[1]


def _sync_s(directory: Path) -> float:
    taken_s = []
    with (directory / "synced").open("wb", buffering=0) as file:
        for _ in range(SYNCS):
            file.write(b"x" * _SYNCED_BYTES)
            begun_s = time.perf_counter()
            os.fsync(file)
            taken_s.append(time.perf_counter() - begun_s)
    return median(taken_s)


def evenness(groups: int) -> float:
    """What part of so many groups is of use before the busiest is full.

    The queue that is n-th in size has 1/n of the load of the largest, and its name decides where it is.
    """
    parts = []
    for deal in range(DEALS):
        loads = [0.0] * groups
        for queue in range(1, QUEUES + 1):
            loads[int.from_bytes(sha256(b"%d/%d" % (deal, queue)).digest()[:8]) % groups] += 1 / queue
        parts.append(fmean(loads) / max(loads))
    return fmean(parts)


if __name__ == "__main__":
    main()
