"""The limit for jobs follows the memory of the members, and new jobs are refused before a member runs out of it."""

from __future__ import annotations

import gc
import logging
import resource
import signal
import weakref
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pytest

from cqueue.forking import Child, Failed, can_allocate
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DependsOn, Options
from cqueue.server.core.types.operations import (
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    Fail,
    FailedAttempt,
    NewJob,
    Progress,
    Purge,
    Report,
    StepError,
)
from cqueue.server.node import ipc
from cqueue.server.node.memory import MIB, Memory, measure
from cqueue.server.replica.ipc_server import submit_next
from cqueue.server.replica.memory import COLLECT_JOBS, MemoryWatch
from tests.server.replica.disks import is_done
from tests.server.replica.simulated import (
    ENQUEUE,
    Tap,
    answered,
    consensus_of,
    do,
    leader_and_others,
    let_pass,
    lose_leader,
    operate,
    replica_of,
    replicas,
    until,
)
from tests.support import eventually
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World

LARGE = Memory(64_000 * MIB, 100 * MIB, 60_000 * MIB)
ONE_GIB = Memory(1_024 * MIB, 100 * MIB, 900 * MIB)


class Machines:
    """A cluster whose nodes have separate memory, and no `--max-bytes`. memory: what each node measures."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.leader, self.follower, self.other = leader_and_others(cluster)
        self.memory = dict.fromkeys(cluster.ids, LARGE)
        for node_id, node in cluster.nodes.items():
            watch = MemoryWatch(0, partial(self.memory.__getitem__, node_id))
            assert node.consensus is not None
            watch.attach(node.consensus)
            replica_of(cluster, node_id)._host_checks.memory = watch

    def limit_with(self, memory: Memory, other: Memory | None = None) -> int:
        """The limit in the log once the followers have reported this memory, or one of them the `other`."""
        self.memory[self.follower], self.memory[self.other] = memory, other or memory
        self.cluster.world.run_until(self.cluster.world.now_s + 3)
        [max_bytes] = {each.machine.state.max_bytes for each in replicas(self.cluster)}
        return max_bytes

    def does(self, operation: object) -> bool:
        """Whether the leader carries out an operation."""
        asked = operate(self.cluster, self.leader, operation)
        answered(self.cluster, asked)
        return is_done(asked)


@pytest.fixture
def machines() -> Iterator[Machines]:
    """Three nodes with much memory."""
    with simulated(None):
        cluster = Cluster(World(23), Setup(3))
        until(cluster, lambda: all(each.status().not_ready is None for each in replicas(cluster)))
        yield Machines(cluster)


def test_one_member_with_too_little_memory_is_named_and_stops_no_jobs(machines: Machines) -> None:
    assert machines.does(Enqueue([NewJob("A", b"1" * 2 * MIB)]))
    assert machines.limit_with(Memory(8 * MIB, 8 * MIB, 0), LARGE) == constants.BYTES_MAX_DEFAULT
    assert machines.does(ENQUEUE)
    machines.cluster.crash(machines.follower, wipe=False)
    machines.cluster.world.run_until(machines.cluster.world.now_s + 3)
    assert machines.does(ENQUEUE)
    findings = replica_of(machines.cluster, machines.leader).status().findings
    assert [(each.code, each.subject) for each in findings] == [
        (code, machines.follower) for code in ("member_down", "memory_low")
    ]


def test_the_smallest_member_that_a_majority_needs_decides_the_limit(machines: Machines) -> None:
    """Up to 8 GiB."""
    assert machines.limit_with(LARGE) == constants.BYTES_MAX_DEFAULT
    assert machines.limit_with(ONE_GIB) == 556 * MIB
    assert {each.machine.state.memory_bytes for each in replicas(machines.cluster)} == {ONE_GIB.limit_bytes}
    assert machines.limit_with(ONE_GIB, LARGE) == constants.BYTES_MAX_DEFAULT
    machines.cluster.crash(machines.other, wipe=False)
    machines.cluster.world.run_until(machines.cluster.world.now_s + 3)
    assert replica_of(machines.cluster, machines.leader).machine.state.max_bytes == 556 * MIB


def test_a_derived_limit_does_not_fall_below_what_is_stored(machines: Machines) -> None:
    """A small member makes the cluster delete no job."""
    assert machines.does(Enqueue([NewJob("A", b"1" * 2 * MIB)]))
    assert machines.limit_with(Memory(8 * MIB, MIB, 7 * MIB)) > 2 * MIB


def test_within_the_reserve_new_jobs_only_take_the_place_of_finished_ones(machines: Machines) -> None:
    """So a queue that its consumers have emptied accepts jobs again."""
    assert machines.does(ENQUEUE)
    assert machines.limit_with(ONE_GIB._replace(free_bytes=80 * MIB)) < MIB
    assert not machines.does(ENQUEUE)
    assert machines.does(Dequeue(1))
    assert machines.does(Conclude([Conclusion(1)]))
    assert machines.does(ENQUEUE)
    assert machines.limit_with(ONE_GIB) == 556 * MIB


def test_all_nodes_refuse_new_jobs_while_a_member_that_is_needed_is_out_of_memory(machines: Machines) -> None:
    """The refusal names the member. Consumers are served, and a member that is down does not count."""
    assert machines.does(ENQUEUE)
    machines.limit_with(ONE_GIB._replace(free_bytes=10 * MIB), ONE_GIB._replace(free_bytes=5 * MIB))
    for node_id in machines.cluster.ids:
        asked = operate(machines.cluster, node_id, ENQUEUE)
        answered(machines.cluster, asked)
        assert (asked.failure, machines.follower in ipc.decode_failure(asked.answer[2]).detail) == ("queue_full", True)
        used, allowed = replica_of(machines.cluster, node_id).status().capacity["memory"]
        assert used >= allowed
    assert machines.does(Dequeue(1))
    machines.memory[machines.other] = LARGE
    machines.cluster.crash(machines.follower, wipe=False)
    machines.cluster.world.run_until(machines.cluster.world.now_s + 3)
    assert machines.does(ENQUEUE)


def test_reports_cannot_enlarge_the_jobs_until_a_member_dies(machines: Machines) -> None:
    """Only those are refused whose data would have to be kept, and only once the jobs are far above their limit."""
    machines.limit_with(LARGE)
    child = NewJob("A", b"1", options=Options(depends_on=DependsOn((0, -1))))
    assert machines.does(Enqueue([*[NewJob("A", b"1")] * 4, child]))
    assert machines.does(Dequeue(4, 600_000))
    machines.limit_with(Memory(200_000, 200_000, 0))
    assert machines.does(Conclude([Conclusion(1, result=b"1" * 16_000)]))

    assert not machines.does(Conclude([Conclusion(2, result=b"1")]))
    assert not machines.does(Progress([Report(3, steps=(("charge", b"1"),))]))
    assert not machines.does(Progress([Report(3, step_errors=(StepError("charge", b"1"),))]))
    assert not machines.does(Fail([FailedAttempt(3)]))
    assert machines.does(Fail([FailedAttempt(3, retryable=False)]))
    assert machines.does(Conclude([Conclusion(4, result=b"1")]))
    machines.limit_with(LARGE)
    assert machines.does(Conclude([Conclusion(2, result=b"1")]))


def test_every_node_names_a_refusal_for_a_while(machines: Machines) -> None:
    """A request can be too large for a limit that is not near."""
    machines.limit_with(Memory(8 * MIB, MIB, 7 * MIB))
    assert not machines.does(Enqueue([NewJob("A", b"1" * 10_000)] * 200))
    for seconds, expected in ((1, "queue_full"), (10, None)):
        machines.cluster.world.run_until(machines.cluster.world.now_s + seconds)
        assert {each.status().refused for each in replicas(machines.cluster)} == {expected}


def test_garbage_is_collected_as_jobs_are_added(machines: Machines, monkeypatch: pytest.MonkeyPatch) -> None:
    """So that no collection has to visit a whole backlog."""
    collections: list[int] = []
    monkeypatch.setattr(gc, "collect", lambda: collections.append(1))
    watch = replica_of(machines.cluster, machines.leader)._host_checks.memory
    for next_id in (1, COLLECT_JOBS, 2 * COLLECT_JOBS - 1, 2 * COLLECT_JOBS):
        machine = StateMachine()
        machine.state.next_id = next_id
        watch.advance(machine, 0.0)
    assert len(collections) == 2


def test_a_report_that_takes_the_next_job_leaves_no_garbage(machines: Machines) -> None:
    """Its answers may be large, and the next collection far away."""
    assert machines.does(ENQUEUE)
    assert machines.does(Dequeue(1))
    body = ipc.encode(ipc.Next(ipc.encode(Conclude([Conclusion(1)])), ipc.encode(Dequeue(1)), is_strict=False))
    answers: list[tuple[int, int, bytes]] = []

    def reply(*answer: object) -> None:
        answers.append(answer)

    kept = weakref.ref(reply)
    request = submit_next(replica_of(machines.cluster, machines.leader), body, 0, reply)
    del reply
    until(machines.cluster, lambda: bool(answers) and request.done)
    machines.cluster.world.run_until(machines.cluster.world.now_s + 1)
    assert (answers[0][0], kept()) == (ipc.RESULT, None)


def test_a_node_warns_of_a_given_limit_that_cannot_fit(machines: Machines, caplog: pytest.LogCaptureFixture) -> None:
    """It names the highest one that does."""
    logging.disable(logging.NOTSET)  # A simulation logs nothing.
    MemoryWatch(600 * MIB, lambda: ONE_GIB).attach(machines.cluster.nodes[machines.leader].consensus)
    assert f"max_bytes_too_high max_bytes={600 * MIB} fitting_bytes={556 * MIB}" in caplog.text


@pytest.mark.slow
def test_no_higher_limit_fits_while_memory_is_short(machines: Machines) -> None:
    watch = replica_of(machines.cluster, machines.leader)._host_checks.memory
    machines.limit_with(ONE_GIB)
    assert watch.fitting_bytes == 556 * MIB
    machines.limit_with(ONE_GIB._replace(free_bytes=10 * MIB))
    assert watch.fitting_bytes == 0


def test_a_resource_limit_counts_as_the_memory_of_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """What the process takes already is not free."""
    limited = {resource.RLIMIT_DATA: 64 * MIB}
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limited.get(kind, resource.RLIM_INFINITY),) * 2)
    memory = measure()
    assert (memory.limit_bytes, memory.free_bytes < 64 * MIB, memory.used_bytes > 0) == (64 * MIB, True, True)


@pytest.mark.parametrize(("gap_mib", "free_mib"), [(79, 10), (300, 80)])
def test_below_a_resource_limit_only_a_large_gap_in_the_heap_counts_as_free(monkeypatch, gap_mib, free_mib):
    limited = {resource.RLIMIT_DATA: 400 * MIB}
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limited.get(kind, resource.RLIM_INFINITY),) * 2)
    monkeypatch.setattr("cqueue.server.node.memory.own_memory", lambda: {"VmData": 390 * MIB})
    monkeypatch.setattr("cqueue.server.node.memory.can_allocate", lambda size: size <= gap_mib * MIB)
    assert measure().free_bytes == free_mib * MIB


def test_a_block_beyond_the_address_space_cannot_be_allocated():
    assert (can_allocate(MIB), can_allocate(1 << 60)) == (True, False)


@pytest.mark.slow
def test_a_shortage_its_end_and_each_new_limit_are_logged_once(machines: Machines, logged) -> None:
    for memory in (ONE_GIB, ONE_GIB._replace(free_bytes=10 * MIB), ONE_GIB):
        machines.limit_with(memory)
    assert (len(logged["memory_low"]), len(logged["memory_recovered"])) == (3, 3)
    assert [line["max_bytes"] for line in logged["max_bytes_chosen"]][-3:] == [556 * MIB, 0, 556 * MIB]


@pytest.mark.slow
def test_a_member_that_is_short_reports_each_measurement_and_counts_only_while_it_runs(machines: Machines) -> None:
    cluster, short = machines.cluster, machines.follower
    machines.limit_with(LARGE._replace(free_bytes=MIB), LARGE)
    reports = Tap(cluster, machines.leader, "memory")
    let_pass(cluster, 1.2)
    counts = Counter(sender for sender, _ in reports.seen)
    assert (counts[short] >= 3, counts[machines.other] <= 2) == (True, True)
    status = replica_of(cluster, machines.leader).status
    assert [(each.code, each.subject) for each in status().findings] == [("memory_low", short)]
    cluster.crash(short, wipe=False)
    let_pass(cluster, 1.5)
    assert [(each.code, each.subject) for each in status().findings] == [("member_down", short)]


@pytest.mark.slow
def test_jobs_near_the_limit_are_no_problem_of_the_members_that_fit_it(machines: Machines) -> None:
    small = Memory(8 * MIB, MIB, 7 * MIB)
    assert machines.limit_with(small) == MIB
    assert machines.does(Enqueue([NewJob("A", b"1" * 10_000)] * 90))
    watch = MemoryWatch(0, lambda: small)
    watch.attach(consensus_of(machines.cluster, machines.leader))
    machine = replica_of(machines.cluster, machines.leader).machine
    for max_bytes, is_low in ((MIB, False), (2 * MIB, True)):
        machine.state.max_bytes = max_bytes
        watch.advance(machine, max_bytes)
        assert watch.is_low(machines.leader) == is_low


@pytest.mark.parametrize("calm", [Setup(1, durable=False)], indirect=True)
def test_memory_is_measured_as_soon_as_the_jobs_grow_and_returned_when_they_shrink(calm, monkeypatch) -> None:
    (node_id,), events = calm.ids, []
    monkeypatch.setattr("cqueue.server.replica.memory.STEP_BYTES", MIB)
    monkeypatch.setattr("cqueue.server.replica.memory.return_freed_memory", lambda: events.append("returned"))
    watch, machine = MemoryWatch(0, lambda: events.append("measured") or LARGE), replica_of(calm, node_id).machine
    watch.attach(consensus_of(calm, node_id))
    for now_s, operation, expected in (
        (1.0, ENQUEUE, ["measured"]),
        (1.1, ENQUEUE, []),
        (1.2, Enqueue([NewJob("A", b"1" * MIB)]), ["measured"]),
        (3.0, Purge([3]), ["returned", "measured"]),
        (5.0, Purge([2]), ["measured"]),
    ):
        events.clear()
        do(calm, node_id, operation)
        watch.advance(machine, now_s)
        assert events == expected, now_s


@pytest.mark.slow
def test_a_node_that_has_not_applied_its_log_leaves_the_limit_alone(calm) -> None:
    """A lower limit could delete finished jobs that it does not know yet."""
    watch, machine = MemoryWatch(0, lambda: ONE_GIB), StateMachine()
    machine.state.max_bytes = 900 * MIB
    watch.attach(consensus_of(calm, lose_leader(calm)))
    watch.advance(machine, 1.0)
    assert watch.max_bytes(machine.state) == 900 * MIB


def test_new_jobs_stop_while_the_next_snapshot_still_fits(machines: Machines, monkeypatch) -> None:
    assert machines.does(ENQUEUE)
    assert machines.limit_with(ONE_GIB._replace(free_bytes=300 * MIB)) == 556 * MIB
    monkeypatch.setattr(StateMachine, "snapshot_copied_bytes", lambda _: 220 * MIB)
    assert machines.limit_with(ONE_GIB._replace(free_bytes=300 * MIB)) < MIB
    assert not machines.does(ENQUEUE)


def test_however_much_a_snapshot_needs_new_jobs_take_the_place_of_finished_ones(machines, monkeypatch) -> None:
    assert machines.does(ENQUEUE)
    assert machines.does(Dequeue(1))
    assert machines.does(Conclude([Conclusion(1)]))
    monkeypatch.setattr(StateMachine, "snapshot_copied_bytes", lambda _: 900 * MIB)
    assert machines.limit_with(ONE_GIB._replace(free_bytes=300 * MIB)) < MIB
    assert machines.does(ENQUEUE)


@pytest.mark.usefixtures("subprocesses")
def test_memory_is_measured_at_every_opportunity_while_a_forked_process_runs(machines: Machines) -> None:
    replica = replica_of(machines.cluster, machines.leader)
    watch, now_s = replica._host_checks.memory, machines.cluster.world.now_s + 100_000
    watch.advance(replica.machine, now_s)
    child = Child(signal.pause)
    machines.memory[machines.leader] = LARGE._replace(free_bytes=0)
    watch.advance(replica.machine, now_s)
    with pytest.raises(Failed, match="short of memory"):
        eventually(child.found)


@pytest.mark.slow
def test_the_type_whose_steps_fill_the_memory_is_found_only_while_memory_is_short(machines: Machines) -> None:
    replica = replica_of(machines.cluster, machines.leader)
    watch, short = replica._host_checks.memory, ONE_GIB._replace(free_bytes=10 * MIB)
    assert machines.does(Enqueue([NewJob(kind, b"1") for kind in ("mail", "mail", "review")]))
    assert machines.does(Dequeue(3, 600_000))
    machines.limit_with(short)
    assert watch.findings(replica.machine.state) == []
    machines.limit_with(ONE_GIB)
    assert machines.does(Progress([Report(job_id, steps=(("fetch", b"1"),)) for job_id in (1, 2)]))
    assert machines.does(Progress([Report(3, steps=(("fetch", b"1" * 100_000),))]))
    assert watch.findings(replica.machine.state) == []
    machines.limit_with(short)
    assert [(each.subject, each.detail) for each in watch.findings(replica.machine.state)] == [("default", "review")]


@pytest.mark.slow
def test_at_the_very_end_of_the_memory_only_small_results_are_accepted(machines: Machines) -> None:
    large = b"1" * 100_000
    assert machines.does(Enqueue([NewJob("A", b"1")] * 3))
    assert machines.does(Dequeue(3, 600_000))
    machines.limit_with(ONE_GIB._replace(free_bytes=40 * MIB))
    assert machines.does(Conclude([Conclusion(1, result=large)]))
    machines.limit_with(ONE_GIB._replace(free_bytes=20 * MIB))
    assert not machines.does(Conclude([Conclusion(2, result=large)]))
    assert machines.does(Conclude([Conclusion(3, result=b"1")]))
