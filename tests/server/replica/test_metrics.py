"""Metrics of replicas, on a simulated network and clock. Most events are counted on the requesting node only."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from cqueue.server.core.state.schedules import Schedules
from cqueue.server.core.types.jobs import DependsOn, Unique
from cqueue.server.core.types.operations import (
    Cancel,
    Changes,
    ChangeSchedule,
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    Extend,
    Extension,
    Held,
    Idempotent,
    NewJob,
    Options,
    Release,
    Rule,
    ScheduleSettings,
    Scoped,
    SetSchedule,
    Update,
)
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.node import ipc, metrics
from cqueue.server.node.ipc import encode
from cqueue.server.node.metrics import Histogram, Series, Tally
from cqueue.server.raft.pysyncobj_base import Epoch
from cqueue.server.replica.metrics import ReplicaMetrics
from tests.server.replica.simulated import Asked, answered, do, leader_and_others, let_pass, replica_of, replicas, until
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World

ONE = NewJob("A", b"null")
WAIT: Series = ("cqueue_job_wait_seconds", "default", "A")
RUN: Series = ("cqueue_job_run_seconds", "default", "A")
ENQUEUED: Series = ("cqueue_schedule_slots_total", "enqueued")


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three nodes with a leader."""
    with simulated(None):
        made = Cluster(World(11), Setup(3))
        until(made, lambda: all(replica.status().not_ready is None for replica in replicas(made)))
        yield made


def tally_of(cluster: Cluster, node_id: str) -> Tally:
    """The metrics of a node."""
    asked = Asked(cluster, node_id, ipc.TALLY, b"")
    return metrics.decode(asked.answer[2])


def observed(tally: Tally, series: Series) -> tuple[int, float]:
    """The number of observed values, and their sum."""
    histogram = tally.histograms.get(series, Histogram.of(series[0]))
    return sum(histogram.counts), histogram.sum


def test_wait_and_run_times_are_counted_on_the_requesting_node(cluster: Cluster) -> None:
    """All nodes apply the entry, but only one counts it."""
    leader, first, second = leader_and_others(cluster)
    do(cluster, leader, Enqueue([ONE, ONE, ONE]))
    let_pass(cluster, 20)
    do(cluster, first, Dequeue(2))
    let_pass(cluster, 3)
    do(cluster, second, Conclude([Conclusion(1), Conclusion(2)]), Conclude([Conclusion(1)]))
    waits, waited_s = observed(tally_of(cluster, first), WAIT)
    runs, ran_s = observed(tally_of(cluster, second), RUN)
    assert (waits, runs) == (2, 2)
    assert 40 <= waited_s < 44
    assert 6 <= ran_s < 10
    assert [observed(tally_of(cluster, node_id), WAIT)[0] for node_id in (leader, second)] == [0, 0]
    assert [observed(tally_of(cluster, node_id), RUN)[0] for node_id in (leader, first)] == [0, 0]


def test_a_reported_run_time_leaves_the_rest_as_a_wait_in_the_consumer(cluster: Cluster) -> None:
    """Job 2 is reported with more than the time since its hand-out, and job 3 with none."""
    leader, _, _ = leader_and_others(cluster)
    do(cluster, leader, Enqueue([ONE, ONE, ONE]), Dequeue(3))
    let_pass(cluster, 3)
    do(cluster, leader, Conclude([Conclusion(1, run_ms=50), Conclusion(2, run_ms=60_000), Conclusion(3)]))
    runs, ran_s = observed(tally_of(cluster, leader), RUN)
    waits, waited_s = observed(tally_of(cluster, leader), ("cqueue_job_consumer_wait_seconds", "default", "A"))
    assert (runs, waits) == (3, 2)
    assert ran_s == pytest.approx(0.05 + 2 * (waited_s + 0.05))


def test_the_wait_of_a_job_is_counted_once(cluster: Cluster) -> None:
    """Not again after a release, or for a repeated answer to an idempotent dequeue."""
    leader, _, _ = leader_and_others(cluster)
    dequeue = Idempotent("k", b"f", Dequeue(1))
    do(cluster, leader, Enqueue([ONE]), dequeue, dequeue, Release([Held(1)]), Dequeue(1))
    tally = tally_of(cluster, leader)
    assert observed(tally, WAIT)[0] == 1
    assert tally.counts["cqueue_deduplicated_total", "idempotency_key"] == 1


@pytest.mark.slow
def test_the_wait_of_a_delayed_job_begins_after_its_delay(cluster: Cluster) -> None:
    """The requested delay does not count."""
    leader, _, _ = leader_and_others(cluster)
    do(cluster, leader, Enqueue([NewJob("A", b"null", options=Options(delay_ms=30_000))]))
    let_pass(cluster, 35)
    do(cluster, leader, Dequeue(1))
    waits, waited_s = observed(tally_of(cluster, leader), WAIT)
    assert waits == 1
    assert 4 <= waited_s < 8


@pytest.mark.slow
def test_the_wait_of_a_blocked_job_begins_when_it_is_unblocked(cluster: Cluster) -> None:
    """No consumer could get it before."""
    # This gives the members time to agree on a feature level that includes dependencies.
    let_pass(cluster, 5)
    leader, _, _ = leader_and_others(cluster)
    child = NewJob("A", b"null", options=Options(depends_on=DependsOn((0,))))
    do(cluster, leader, Enqueue([NewJob("first", b"null"), child]))
    let_pass(cluster, 30)
    do(cluster, leader, Dequeue(1), Conclude([Conclusion(1)]))
    let_pass(cluster, 5)
    do(cluster, leader, Dequeue(1))
    waits, waited_s = observed(tally_of(cluster, leader), WAIT)
    assert waits == 1
    assert 4 <= waited_s < 8


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_a_changed_job_waits_since_its_enqueue_and_a_cancelled_job_has_no_run_time(calm: Cluster) -> None:
    (node_id,) = calm.ids
    do(calm, node_id, Enqueue([ONE, ONE]))
    let_pass(calm, 1)
    do(calm, node_id, Update([1], Changes(priority=1)), Dequeue(1), Cancel([2]))
    assert observed(tally_of(calm, node_id), WAIT) == (1, pytest.approx(1, abs=0.2))
    assert observed(tally_of(calm, node_id), RUN) == (0, 0)


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_a_short_delay_is_no_wait_and_each_slot_is_counted(calm: Cluster) -> None:
    (node_id,) = calm.ids
    do(calm, node_id, Enqueue([NewJob("A", b"null", options=Options(delay_ms=1_000))]))
    do(calm, node_id, SetSchedule("tick", ScheduleSettings(Rule(every_ms=1_000), NewJob("B", b"null", "other"))))
    let_pass(calm, 1.5)
    do(calm, node_id, Dequeue(1))
    tally = tally_of(calm, node_id)
    assert observed(tally, WAIT) == (1, pytest.approx(0.5, abs=0.2))
    assert tally.counts[ENQUEUED] == len(replica_of(calm, node_id).machine.state.jobs) - 1


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_slots_that_are_applied_again_after_a_restart_are_not_counted(calm: Cluster) -> None:
    (node_id,) = calm.ids
    do(calm, node_id, SetSchedule("tick", ScheduleSettings(Rule(every_ms=500), ONE)))
    until(calm, lambda: replica_of(calm, node_id).machine.state.jobs)
    do(calm, node_id, ChangeSchedule("tick", "pause"))
    calm.crash(node_id, wipe=False)
    calm.start(node_id)
    until(calm, lambda: replica_of(calm, node_id).machine.state.jobs)
    assert ENQUEUED not in tally_of(calm, node_id).counts


def test_queues_and_types_beyond_the_limit_are_counted_together(cluster: Cluster) -> None:
    """The first pairs keep their labels, so that a series never changes its meaning."""
    leader, _, _ = leader_and_others(cluster)
    replica_of(cluster, leader).metrics.labels_max = 2
    kinds = [("A", "mail"), ("B", "mail"), ("A", "images"), ("C", "mail"), ("A", "mail")]
    do(cluster, leader, Enqueue([NewJob(kind, b"null", queue=queue) for kind, queue in kinds]))
    for queue in ("mail", "images"):
        do(cluster, leader, Dequeue(9, queues=(queue,)))
    do(cluster, leader, Conclude([Conclusion(job_id) for job_id in range(1, 6)]))
    histograms = tally_of(cluster, leader).histograms
    assert {(name, *labels): sum(histograms[name, *labels].counts) for name, *labels in histograms if labels} == {
        (name, *labels): jobs
        for name in ("cqueue_job_wait_seconds", "cqueue_job_run_seconds")
        for labels, jobs in ((("mail", "A"), 2), (("mail", "B"), 1), (("other", "other"), 2))
    }


def test_duplicates_of_a_unique_key_are_counted(cluster: Cluster) -> None:
    """Jobs that were added are not."""
    leader, _, _ = leader_and_others(cluster)
    unique = NewJob("A", b"null", options=Options(unique=Unique("order-1")))
    do(cluster, leader, Enqueue([ONE]))
    assert ("cqueue_deduplicated_total", "unique_key") not in tally_of(cluster, leader).counts
    do(cluster, leader, Enqueue([unique, unique, ONE]), Enqueue([unique]))
    assert tally_of(cluster, leader).counts["cqueue_deduplicated_total", "unique_key"] == 2


def test_operations_after_a_lost_lease_are_counted_by_kind(cluster: Cluster) -> None:
    """One for each refused job; other refusals do not count."""
    leader, _, _ = leader_and_others(cluster)
    do(
        cluster,
        leader,
        Enqueue([ONE, ONE]),
        Dequeue(2),
        Conclude([Conclusion(1, 99), Conclusion(2, 98), Conclusion(7)]),
        Scoped(("*",), Extend([Extension(1, 99)])),
        Idempotent("k", b"f", Scoped(("*",), Release([Held(1, 99)]))),
        Release([Held(1)]),
        Release([Held(1)]),
    )
    fenced = {series[1]: times for series, times in tally_of(cluster, leader).counts.items() if "fenced" in series[0]}
    assert fenced == {"conclude": 2, "extend": 1, "release": 1}


@pytest.mark.slow
def test_schedule_slots_are_counted_by_the_leader(cluster: Cluster) -> None:
    """Although all nodes apply the entry; the next leader continues."""
    let_pass(cluster, 5)
    leader, first, _ = leader_and_others(cluster)
    do(cluster, first, SetSchedule("tick", ScheduleSettings(Rule(every_ms=1_000), ONE)))
    let_pass(cluster, 10)
    cluster.nodes[leader].paused_until_s = cluster.world.now_s + 20
    # The next leader's clock may be behind; it must not repeat slots because of that.
    let_pass(cluster, 120)
    do(cluster, first, ChangeSchedule("tick", "pause"))
    counted = [tally_of(cluster, node_id).counts.get(ENQUEUED, 0) for node_id in cluster.ids]
    jobs = len(replica_of(cluster, first).machine.state.jobs)
    # A slot in the last entry of the paused leader may not be counted.
    assert jobs - 1 <= sum(counted) <= jobs
    assert sorted(count > 0 for count in counted) == [False, True, True]


def test_schedules_are_counted_by_state_with_the_oldest_late_slot() -> None:
    """A slot is late while there is no room for its job."""
    rule = ScheduleSettings(Rule(every_ms=1_000), ONE)
    schedules = Schedules()
    schedules.put(Schedule("a", rule, 1, 0, slots=(9_000, 10_000)))
    schedules.put(Schedule("b", rule, 1, 0, slots=(7_500,)))
    schedules.put(Schedule("c", rule, 1, 0, paused=True))
    schedules.put(Schedule("d", rule, 1, 0))
    for now_ms, age_s in ((7_000, 0), (8_499, 0), (10_500, 3)):
        assert metrics.decode(ReplicaMetrics().encoded(schedules, now_ms)).levels == {
            ("cqueue_schedules", "active"): 3,
            ("cqueue_schedules", "paused"): 1,
            ("cqueue_schedule_oldest_slot_age_seconds",): age_s,
        }


def test_batches_and_their_commits_are_counted_where_they_were_proposed(cluster: Cluster) -> None:
    """With the number of their operations."""
    leader, first, _ = leader_and_others(cluster)
    together = [Asked(cluster, first, ipc.OPERATE, encode(Enqueue([ONE]))) for _ in range(5)]
    answered(cluster, *together)
    tally = tally_of(cluster, first)
    batches, operations = observed(tally, ("cqueue_raft_batch_operations",))
    commits, seconds = observed(tally, ("cqueue_raft_commit_seconds",))
    assert operations == 5
    assert 1 <= batches == commits <= 5
    assert 0 < seconds < 5
    assert observed(tally_of(cluster, leader), ("cqueue_raft_batch_operations",)) == (0, 0)


def test_a_new_leader_counts_as_a_change(cluster: Cluster) -> None:
    """On every node that knew both."""
    series = ("cqueue_raft_leader_changes_total",)
    leader, first, second = leader_and_others(cluster)
    before = [tally_of(cluster, node_id).counts.get(series, 0) for node_id in (first, second)]
    cluster.crash(leader, wipe=False)
    until(cluster, lambda: replica_of(cluster, first).status().leader not in {None, leader})
    until(cluster, lambda: replica_of(cluster, second).status().leader not in {None, leader})
    let_pass(cluster, 1)
    after = [tally_of(cluster, node_id).counts.get(series, 0) for node_id in (first, second)]
    assert after == [count + 1 for count in before]


def test_the_first_leader_is_not_a_change() -> None:
    """The same leader in a later term is one, since there was none in between."""
    counted = ReplicaMetrics()
    series = ("cqueue_raft_leader_changes_total",)
    for epoch, changes in (((1, None), 0), ((2, "a"), 0), ((2, "a"), 0), ((3, None), 0), ((3, "a"), 1), ((4, "b"), 2)):
        counted.observe_leader(Epoch(*epoch))
        assert metrics.decode(counted.encoded(Schedules(), 0)).counts.get(series, 0) == changes


def test_the_counts_of_a_dead_worker_are_kept() -> None:
    """Its gauges, such as waiting consumers, are dropped."""
    counted = ReplicaMetrics()
    for worker in ("first", "second"):
        report = Tally()
        report.count(("cqueue_http_requests_total", "/", "GET", "200"), 2)
        report.observe(("cqueue_http_request_duration_seconds", "/", "GET"), 0.02)
        report.shift(("cqueue_consumers_waiting", "http"), 3)
        counted.report(worker, metrics.encode(report))
    counted.forget("first")
    told = metrics.decode(counted.encoded(Schedules(), 0))
    assert told.counts == {("cqueue_http_requests_total", "/", "GET", "200"): 4}
    assert observed(told, ("cqueue_http_request_duration_seconds", "/", "GET")) == (2, 0.04)
    assert told.levels["cqueue_consumers_waiting", "http"] == 3


def test_a_value_on_a_bucket_bound_is_in_that_bucket() -> None:
    """As `le` means: less than or equal."""
    histogram = Histogram.of("cqueue_raft_batch_operations")
    for value in (1, 1.5, 1_000, 1_001):
        histogram.observe(value)
    assert histogram.counts == [1, 1, 0, 0, 0, 0, 0, 0, 0, 1, 1]
