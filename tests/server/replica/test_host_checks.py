"""The checks of disk and clock."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.id_ranges import TIMED_TOKENS, number_of
from cqueue.server.core.types.operations import (
    ChangeSchedule,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    NewJob,
    Purge,
    Rule,
    ScheduleSettings,
    SetBounds,
    SetQueue,
    SetSchedule,
)
from cqueue.server.core.types.results import Refusal
from cqueue.server.node import ipc
from cqueue.server.node.ipc import encode
from cqueue.server.replica import host_checks
from cqueue.server.replica.host_checks import (
    ASK_TIME_S,
    BALLAST_NAME,
    CLOCK_OFF_MS,
    CLOCK_RIGHT_MS,
    DISK_FULL,
    REPORT_S_MAX,
    Bounds,
    ClockOffset,
    DiskReserve,
    default_reserve_bytes,
    median_offset,
    with_reason,
)
from tests.harness.wording import without_numbers
from tests.server.replica.disks import AMPLE, RESERVE, Disks, is_done
from tests.server.replica.simulated import (
    ENQUEUE,
    Asked,
    Tap,
    answered,
    consensus_of,
    do,
    keyed,
    leader_and_others,
    let_pass,
    operate,
    operations_after,
    replica_of,
    replicas,
    start_calm,
    until,
)
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World

MIB = 1024 * 1024

HOUR_MS = 3_600_000


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[Disks]:
    """Disks of three nodes that have agreed on the newest feature level, which includes schedules."""
    with simulated(None):
        cluster = Cluster(World(23), Setup(3))
        until(cluster, lambda: all(each.status().level == LEVEL for each in replicas(cluster)))
        yield Disks(cluster, tmp_path)


def refusal_code(asked: Asked) -> str:
    """The code with which the state machine has refused an operation."""
    return msgspec.msgpack.decode(asked.answer[2], type=Refusal).code


def test_two_full_disks_of_three_stop_new_jobs(disks: Disks, logged) -> None:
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
    status = replica_of(disks.cluster, leader).status()
    assert status.capacity["disk"] == (status.disk_required_bytes, 0)
    assert status.capacity["jobs"] == (2, constants.JOBS_MAX_DEFAULT)
    for going_on in (Dequeue(1), Conclude([Conclusion(1)]), Purge([1, 2]), SetQueue("default", retention_jobs=1)):
        assert is_done(disks.do(leader, going_on))
    assert refusal_code(disks.do(leader, ChangeSchedule("s", "pause"))) == "schedule_not_found"
    let_pass(disks.cluster, 0.3)
    assert (len(logged["new_jobs_refused"]), len(logged["new_jobs_accepted"])) == (3, 0)

    disks.free_bytes[first] = AMPLE
    disks.all_say(accepts_jobs=True, within_s=1)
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
    until(disks.cluster, lambda: consensus._snapshots.latest is not None, 2)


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
            checks = replica_of(made, node.id)._host_checks
            checks.clock_offset = ClockOffset(node.clock)
            checks.attach(node.consensus)
        yield made


def offsets_ms(cluster: Cluster) -> dict[str, int]:
    """The clock offset that each node reports, without nodes that report none."""
    found = {replica.status().node: replica.status().clock_offset_ms for replica in replicas(cluster)}
    return {node_id: offset_ms for node_id, offset_ms in found.items() if offset_ms is not None}


def clock_events(caplog: pytest.LogCaptureFixture) -> list[str]:
    """The events about the differences between the members' clocks."""
    events = [record.getMessage().split()[0] for record in caplog.records]
    return [event for event in events if event in {"clock_off", "clock_right"}]


@pytest.mark.slow
def test_only_the_node_with_the_wrong_clock_reports_an_offset(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """It logs that, and logs again when its clock is right."""
    caplog.set_level(logging.INFO, "cqueue.server.replica.host_checks")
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
    assert len(watch.findings(())) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("hours", "code"), [(8, "time_behind"), (-8, "time_ahead")])
def test_the_status_says_how_far_the_time_is_from_all_clocks(cluster: Cluster, hours, code, wording) -> None:
    do(cluster, cluster.ids[0], ENQUEUE)  # A leader that has stamped no entry would adopt the time of the clocks.
    for node in cluster.nodes.values():
        node.replica.member_watch.has_reload_failed = lambda: False
        node.clock.skew_ms = hours * HOUR_MS
    let_pass(cluster, 2 * ASK_TIME_S)
    (found,) = {(each.code, each.detail) for one in replicas(cluster) for each in one.member_watch.findings(())}
    assert found[0] == code
    assert found[1] == wording


@pytest.mark.slow
def test_a_clock_must_be_nearly_right_to_recover_and_old_answers_expire(cluster: Cluster, logged, monkeypatch) -> None:
    monkeypatch.setattr(host_checks, "OFFSET_KEPT_S", ASK_TIME_S + 1)
    leader, wrong, other = leader_and_others(cluster)
    let_pass(cluster, ASK_TIME_S + 1)
    queries = Tap(cluster, leader, "time_query")
    for skew_ms in (CLOCK_OFF_MS + 1_000, CLOCK_RIGHT_MS + 1_000):
        cluster.nodes[wrong].clock.skew_ms = skew_ms
        let_pass(cluster, ASK_TIME_S + 1)
    assert (len(logged["clock_off"]), len(logged["clock_right"])) == (1, 0)
    assert [sender for sender, _ in queries.seen].count(wrong) == 2

    for node_id in (leader, other):
        cluster.crash(node_id, wipe=False)
    until(cluster, lambda: replica_of(cluster, wrong).status().clock_offset_ms is None, 3 * ASK_TIME_S)


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_a_single_node_refuses_jobs_when_its_own_disk_is_full(calm: Cluster, tmp_path: Path) -> None:
    disks, (node_id,) = Disks(calm, tmp_path), calm.ids
    let_pass(calm, 0.5)
    assert replica_of(calm, node_id).status().capacity["disk"] == (RESERVE, AMPLE + RESERVE // 2)
    disks.fill(node_id)
    disks.all_say(accepts_jobs=False, within_s=1)


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_the_disk_is_measured_ten_times_a_second_against_the_default_reserve(calm: Cluster, tmp_path: Path) -> None:
    (node_id,), free_bytes = calm.ids, iter([0, 0, 60 * MIB])
    reserve = DiskReserve(tmp_path, 0, calm.nodes[node_id].clock, lambda _: (4_000 * MIB, 0, next(free_bytes)))
    reserve.attach(consensus_of(calm, node_id))
    for now_s in (1.0, 1.05, 1.11, 1.15, 1.2, 1.22):
        reserve.advance(StateMachine(), now_s)
    assert (reserve.required_bytes, reserve.free_bytes, reserve.is_low) == (200 * MIB, 60 * MIB, True)
    assert not (tmp_path / BALLAST_NAME).exists(), "the ballast must not take the last space"


@pytest.mark.slow
def test_a_member_that_a_new_leader_has_never_seen_counts_as_full_only_later(calm: Cluster, tmp_path: Path) -> None:
    leader, low, down = leader_and_others(calm)
    disks = Disks(calm, tmp_path)
    calm.crash(down, wipe=False)
    calm.network.disconnect(leader, down)
    disks.fill(low)
    let_pass(calm, REPORT_S_MAX - 1)
    assert replica_of(calm, leader).status().accepts_jobs
    let_pass(calm, 2)
    assert not replica_of(calm, leader).status().accepts_jobs


@pytest.mark.slow
def test_a_node_that_ran_low_without_a_leader_tells_the_next_leader_at_once(calm: Cluster, tmp_path: Path) -> None:
    disks, (leader, low, _) = Disks(calm, tmp_path), leader_and_others(calm)
    reports = Tap(calm, leader, "disk_space")
    disks.fill(low)
    until(calm, lambda: reports.seen)
    calm.network.stall(leader, low)
    until(calm, lambda: consensus_of(calm, low).leader_id is None)
    disks.free_bytes[low] = AMPLE
    let_pass(calm, 0.3)
    calm.network.heal_all()
    until(calm, lambda: not reports.seen[-1][1]["is_low"], 2)


def test_only_a_refusal_at_the_limit_for_jobs_is_blamed_on_the_disks() -> None:
    codes = [with_reason(Refusal(code, "")).code for code in ("queue_full", "not_found")]
    assert codes == [DISK_FULL, "not_found"]


@pytest.mark.parametrize("calm", [Setup(1, bounds=(1, constants.BYTES_MAX_DEFAULT))], indirect=True)
def test_the_status_has_the_last_refusals_at_a_limit_by_queue(calm: Cluster, monkeypatch) -> None:
    monkeypatch.setattr(host_checks, "REFUSED_QUEUES_MAX", 2)
    (node_id,) = calm.ids
    do(calm, node_id, ChangeSchedule("unknown", "pause"))
    assert replica_of(calm, node_id).status().refused is None
    do(calm, node_id, *[Enqueue([NewJob("A", b"1", queue)] * 2) for queue in "abac"])
    status = replica_of(calm, node_id).status()
    assert (status.refused, list(status.refused_by_queue)) == ("queue_full", ["a", "c"])


@pytest.mark.slow
def test_a_leader_repeats_its_limits_once_a_second_and_proposes_new_limits_at_once(calm: Cluster) -> None:
    leader, *_ = leader_and_others(calm)
    consensus, machine = consensus_of(calm, leader), replica_of(calm, leader).machine
    bounds, before = Bounds((1, 1), None), consensus.last_index
    for now_s, max_jobs in ((1.0, 5), (1.5, 5), (2.0, 5), (2.1, 0)):
        bounds.keep(consensus, machine, now_s, SetBounds(max_jobs, 9))
    assert operations_after(calm, leader, before) == [[SetBounds(5, 9)], [SetBounds(5, 9)], [SetBounds(0, 9)]]


@pytest.mark.slow
@pytest.mark.parametrize("number", [0, 1])
def test_a_cluster_with_a_number_takes_its_ids_from_its_range_and_its_tokens_from_the_time(number: int) -> None:
    with simulated(None):
        cluster = start_calm(Setup(3, number=number))
        do(cluster, cluster.ids[0], ENQUEUE, Dequeue(1))
        (job,) = replica_of(cluster, cluster.ids[0]).machine.state.jobs
        assert (number_of(job.id), job.lease_token >= TIMED_TOKENS) == (number, True)
