"""The checks of disk and clock."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from cqueue.core.types import constants
from cqueue.core.types.feature_level import LEVEL
from cqueue.core.types.operations import (
    ChangeSchedule,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    NewJob,
    Operation,
    Purge,
    Rule,
    ScheduleSettings,
    SetQueue,
    SetSchedule,
)
from cqueue.node import ipc
from cqueue.node.ipc import encode
from cqueue.replica.host_checks import (
    BALLAST_NAME,
    DISK_FULL,
    REPORT_S_MAX,
    ClockOffset,
    DiskReserve,
    default_reserve_bytes,
    median_offset,
)
from cqueue.simulation.cluster import Cluster, Setup
from cqueue.simulation.runner import simulated
from cqueue.simulation.virtual_time import World
from tests.harness.wording import without_numbers
from tests.replica.simulated import (
    ENQUEUE,
    Asked,
    answered,
    keyed,
    leader_and_others,
    operate,
    replica_of,
    replicas,
    until,
)

RESERVE = 1_000_000
AMPLE = 100 * RESERVE
MIB = 1024 * 1024

HOUR_MS = 3_600_000


class Disks:
    """A cluster whose nodes have separate disks. free_bytes: the free space by node."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.free_bytes = dict.fromkeys(cluster.ids, AMPLE)
        for node_id in cluster.ids:
            node = cluster.nodes[node_id]
            (directory / node_id).mkdir()
            reserve = DiskReserve(directory / node_id, RESERVE, node.clock, partial(self._usage, node_id))
            assert node.consensus is not None
            reserve.attach(node.consensus)
            replica_of(cluster, node_id)._host_checks.disk_reserve = reserve

    def _usage(self, node_id: str, _directory: Path) -> tuple[int, int, int]:
        return AMPLE, 0, self.free_bytes[node_id]

    def fill(self, *node_ids: str) -> None:
        """Leave no free space on these nodes."""
        self.free_bytes.update(dict.fromkeys(node_ids, 0))

    def all_say(self, *, accepts_jobs: bool) -> None:
        """Advance time until every node reports this value."""
        until(self.cluster, lambda: all(each.status().accepts_jobs == accepts_jobs for each in replicas(self.cluster)))

    def do(self, node_id: str, operation: Operation) -> Asked:
        """Send an operation to a node, and wait for the reply."""
        asked = operate(self.cluster, node_id, operation)
        answered(self.cluster, asked)
        return asked


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[Disks]:
    """Disks of three nodes that have agreed on the newest feature level, which includes schedules."""
    with simulated(None):
        cluster = Cluster(World(23), Setup(3))
        until(cluster, lambda: all(each.status().level == LEVEL for each in replicas(cluster)))
        yield Disks(cluster, tmp_path)


def is_done(asked: Asked) -> bool:
    """Whether the reply is a result, and not a refusal."""
    return asked.answer[0] == ipc.RESULT and asked.answer[2][1] != 1


def test_two_full_disks_of_three_stop_new_jobs(disks: Disks) -> None:
    """One does not. All other operations continue, and refusals give the reason."""
    leader, first, second = leader_and_others(disks.cluster)
    assert is_done(disks.do(first, ENQUEUE))
    disks.fill(first)
    until(disks.cluster, lambda: replica_of(disks.cluster, first).status().disk_low)
    disks.cluster.world.run_until(disks.cluster.world.now_s + 2)
    assert is_done(disks.do(first, ENQUEUE))

    disks.fill(second)
    disks.all_say(accepts_jobs=False)
    rule = ScheduleSettings(Rule(every_ms=1_000), NewJob("A", b"null"))
    for node_id in disks.cluster.ids:
        for adding in (ENQUEUE, keyed("k", ENQUEUE), SetSchedule("s", rule), ChangeSchedule("s", "run")):
            assert disks.do(node_id, adding).failure == DISK_FULL
    for going_on in (Dequeue(1), Conclude([Conclusion(1)]), Purge([1, 2]), SetQueue("default", retention_jobs=1)):
        assert is_done(disks.do(leader, going_on))

    disks.free_bytes[first] = AMPLE
    disks.all_say(accepts_jobs=True)
    assert is_done(disks.do(second, ENQUEUE))


@pytest.mark.slow
def test_a_schedule_waits_until_there_is_space(disks: Disks) -> None:
    """Its slot is tried again."""
    leader, first, second = leader_and_others(disks.cluster)
    rule = ScheduleSettings(Rule(every_ms=30_000), NewJob("A", b"null"))
    assert is_done(disks.do(leader, SetSchedule("s", rule)))
    disks.fill(first, second)
    disks.all_say(accepts_jobs=False)
    state = replica_of(disks.cluster, leader).machine.state
    disks.cluster.world.run_until(disks.cluster.world.now_s + 35)
    assert not state.jobs

    disks.free_bytes[first] = AMPLE
    until(disks.cluster, lambda: len(state.jobs) > 0)


def test_a_member_that_is_down_counts_as_full(disks: Disks) -> None:
    """Commits then depend on the other two, so neither of them may be low."""
    leader, low, down = leader_and_others(disks.cluster)
    disks.fill(low)
    until(disks.cluster, lambda: replica_of(disks.cluster, low).status().disk_low)
    disks.cluster.crash(down, wipe=False)
    until(disks.cluster, lambda: not replica_of(disks.cluster, leader).status().accepts_jobs, within_s=3 * REPORT_S_MAX)


def test_an_enqueue_in_flight_is_refused_with_the_reason(disks: Disks) -> None:
    """Although the log only holds a limit on the number of jobs."""
    leader, first, second = leader_and_others(disks.cluster)
    disks.fill(first, second)
    replica = replica_of(disks.cluster, leader)
    asked: list[Asked] = []

    def enqueue_until_refused() -> bool:
        asked.append(Asked(disks.cluster, first, ipc.OPERATE, encode(ENQUEUE)))
        return not replica.status().accepts_jobs

    until(disks.cluster, enqueue_until_refused)
    answered(disks.cluster, *asked)
    refused = [each.answer for each in asked if not is_done(each)]
    assert refused
    assert all(DISK_FULL.encode() in body for _, _, body in refused)


def test_a_low_node_needs_extra_space_to_recover(disks: Disks) -> None:
    """A quarter of the reserve more, in addition to the next snapshot."""
    leader, *_ = leader_and_others(disks.cluster)
    replica = replica_of(disks.cluster, leader)
    # This gives the node time to create the ballast, which counts as free space.
    disks.cluster.world.run_until(disks.cluster.world.now_s + 1)
    assert is_done(disks.do(leader, Enqueue([NewJob("A", b'"' + b"x" * RESERVE + b'"')])))
    world = disks.cluster.world
    for free_bytes, is_low in (
        (2 * RESERVE - 1_000, True),
        (2 * RESERVE + 2_000, True),
        (2 * RESERVE + RESERVE // 4 + 2_000, False),
        (2 * RESERVE + 2_000, False),
    ):
        disks.free_bytes[leader] = free_bytes - RESERVE // 2
        world.run_until(world.now_s + 1)
        assert replica.status().disk_low == is_low, free_bytes


def test_a_snapshot_is_taken_early_if_it_frees_space(disks: Disks) -> None:
    """As after a purge: the log that holds the jobs can be dropped."""
    leader, *_ = leader_and_others(disks.cluster)
    consensus = disks.cluster.nodes[leader].consensus
    assert consensus is not None
    assert is_done(disks.do(leader, Enqueue([NewJob("A", b'"' + b"x" * RESERVE + b'"')])))
    disks.fill(leader)
    disks.cluster.world.run_until(disks.cluster.world.now_s + 3)
    assert consensus._snapshots.latest is None
    assert is_done(disks.do(leader, Purge([1])))
    until(disks.cluster, lambda: consensus._snapshots.latest is not None)


@pytest.mark.parametrize(
    ("disk_bytes", "reserve_bytes"), [(60 * MIB, 16 * MIB), (4_000 * MIB, 200 * MIB), (1 << 40, 1 << 30)]
)
def test_the_default_reserve_fits_small_and_large_disks(disk_bytes: int, reserve_bytes: int) -> None:
    """A twentieth of the disk, within limits."""
    assert default_reserve_bytes(disk_bytes) == reserve_bytes


def test_a_snapshot_that_would_fill_the_disk_is_not_written(disks: Disks, wording) -> None:
    """The log needs the space; the reason is logged."""
    leader, *_ = leader_and_others(disks.cluster)
    reserve = replica_of(disks.cluster, leader)._host_checks.disk_reserve
    assert reserve.encode_if_it_fits(lambda: [b"state"]) == [b"state"]
    disks.free_bytes[leader] = constants.JOB_BYTES
    with pytest.raises(OSError) as raised:
        reserve.encode_if_it_fits(lambda: [b"state"])
    assert without_numbers(str(raised.value)) == wording


def test_the_ballast_is_released_at_start_if_the_disk_is_full(disks: Disks, tmp_path: Path) -> None:
    """It is created again once there is enough space."""
    leader, *_ = leader_and_others(disks.cluster)
    ballast = tmp_path / leader / BALLAST_NAME
    until(disks.cluster, ballast.exists)
    assert ballast.stat().st_size == RESERVE // 2
    reserve = replica_of(disks.cluster, leader)._host_checks.disk_reserve
    reserve.prepare()
    assert ballast.exists()
    disks.fill(leader)
    reserve.prepare()
    assert not ballast.exists()
    # A deleted file keeps its space while it is open.
    assert not any(str(ballast) in os.path.realpath(link) for link in Path("/proc/self/fd").iterdir())


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three nodes with a leader, whose clocks agree and are compared."""
    with simulated(None):
        made = Cluster(World(29), Setup(3))
        until(made, lambda: all(replica.status().not_ready is None for replica in replicas(made)))
        for node in made.nodes.values():
            node.clock.skew_ms = 0
            assert node.consensus is not None
            offset = ClockOffset(node.clock)
            offset.attach(node.consensus)
            replica_of(made, node.id)._host_checks.clock_offset = offset
        yield made


def offsets_ms(cluster: Cluster) -> dict[str, int]:
    """The clock offset that each node reports, without nodes that report none."""
    found = {replica.status().node: replica.status().clock_offset_ms for replica in replicas(cluster)}
    return {node_id: offset_ms for node_id, offset_ms in found.items() if offset_ms is not None}


def clock_events(caplog: pytest.LogCaptureFixture) -> list[str]:
    """The events that the clocks logged, without those of the rest of the cluster."""
    return [record.getMessage().split()[0] for record in caplog.records if record.name == "cqueue.replica.host_checks"]


@pytest.mark.slow
def test_only_the_node_with_the_wrong_clock_reports_an_offset(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """It logs that, and logs again when its clock is right."""
    caplog.set_level(logging.INFO, "cqueue.replica.host_checks")
    wrong, *others = leader_and_others(cluster)
    until(cluster, lambda: len(offsets_ms(cluster)) == 3)
    assert all(abs(offset_ms) < 1_000 for offset_ms in offsets_ms(cluster).values())
    assert clock_events(caplog) == []

    cluster.nodes[wrong].clock.skew_ms = HOUR_MS
    until(cluster, lambda: abs(offsets_ms(cluster)[wrong] - HOUR_MS) < 1_000)
    assert all(abs(offsets_ms(cluster)[other]) < 1_000 for other in others)

    cluster.nodes[wrong].clock.skew_ms = 0
    until(cluster, lambda: abs(offsets_ms(cluster)[wrong]) < 1_000)
    assert clock_events(caplog) == ["clock_off", "clock_right"]


@pytest.mark.parametrize(
    ("against_others_ms", "offset_ms"),
    [([], None), ([-7], -7), ([7], 7), ([0, 9], 0), ([9, 9], 9), ([0, 0, 9], 0), ([9, 9, 9], 9), ([1, 0, 0, 9], 0)],
)
def test_the_offset_is_the_median_over_all_members(against_others_ms: list[int], offset_ms: int | None) -> None:
    """With two clocks it is unknown which one is wrong, so both nodes report the difference."""
    assert median_offset(against_others_ms) == offset_ms


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("seed", range(3))
def test_the_limits_of_a_leader_hold_from_its_first_job_on(nodes: int, seed: int) -> None:
    """Also for an enqueue that has waited for the election."""
    with simulated(None):
        cluster = Cluster(World(seed), Setup(nodes, bounds=(2, constants.BYTES_MAX_DEFAULT)))
        asked = [operate(cluster, node_id, Enqueue([NewJob("A", b"null")] * 3)) for node_id in cluster.ids]
        answered(cluster, *asked)
        assert not any(is_done(each) for each in asked)
        assert any(b"queue_full" in each.answer[2] for each in asked)


def test_a_leader_reads_its_whole_log_before_it_moves_the_job_ids(wording) -> None:
    """Otherwise a wrong cluster number would enter the log, and then no longer look wrong."""
    with simulated(None):
        cluster = Cluster(World(5), Setup(3))
        until(cluster, lambda: all(each.status().level == LEVEL for each in replicas(cluster)))
        answered(cluster, operate(cluster, cluster.ids[0], ENQUEUE))
        for node_id in cluster.ids:
            cluster.crash(node_id, wipe=False)
        cluster.setup = replace(cluster.setup, number=1)
        for node_id in cluster.ids:
            cluster.start(node_id)
        until(cluster, lambda: bool(cluster.violations))
        assert cluster.violations[0] == wording


@pytest.mark.slow
def test_the_status_blames_only_the_member_with_the_wrong_clock(cluster: Cluster) -> None:
    leader, wrong, _ = leader_and_others(cluster)
    for replica in replicas(cluster):
        replica.member_watch.has_reload_failed = lambda: False
    watch = replica_of(cluster, leader).member_watch
    cluster.nodes[wrong].clock.skew_ms = -HOUR_MS
    cluster.world.run_until(cluster.world.now_s + 10)
    assert [each.subject for each in watch.findings(()) if each.code == "clock_off"] == [wrong]
