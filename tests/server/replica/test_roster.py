"""What the nodes know of workers, and what they advise a worker that checks in."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.replica import roster
from cqueue.server.replica.dispatcher import CLAIMS_MAX
from cqueue.server.replica.roster import SWEEP_S, WATCHERS_MAX
from cqueue.server.web.auth.principal import ANYBODY, PRINCIPAL
from cqueue.server.web.schemas import check_in
from tests.server.replica.simulated import (
    ENQUEUE,
    NODE,
    Tap,
    alone,
    answered,
    do,
    job_ids,
    leader_and_others,
    let_pass,
    lose_leader,
    replica_of,
    until,
)
from tests.server.replica.workers import SLOTS, Worker
from tools.simulation.cluster import REQUEST_TIMEOUT_S


def sees_idle_worker(cluster, node_id=NODE):
    """Whether the node tells a busy worker to give back a prefetched job."""
    return Worker(cluster, "busy", node_id).check_in(SLOTS + 1, waiting=[("default", "A")]).give_back


@alone
@pytest.mark.parametrize(
    ("wish", "busy", "is_idle"),
    [
        ({}, SLOTS - 1, True),
        ({"types": ("A",)}, 0, True),
        ({}, SLOTS, False),
        ({"types": ("B",)}, 0, False),
        ({"queues": ("other",)}, 0, False),
        ({"tags": {"to": "ada"}}, 0, False),
    ],
)
def test_prefetched_jobs_go_back_for_a_worker_that_waits_for_them_with_a_free_slot(calm, wish, busy, is_idle):
    Worker(calm, "other", **wish).wait(busy=busy)
    assert sees_idle_worker(calm) == is_idle


@alone
@pytest.mark.parametrize("end", ["stop_waiting", "cancel"])
def test_a_worker_is_idle_until_its_dequeue_ends_whatever_older_reports_say(calm, end):
    worker = Worker(calm, "other")
    asked = worker.wait()
    worker.check_in(SLOTS)
    assert (asked.reply, sees_idle_worker(calm)) == (None, True)
    getattr(replica_of(calm, NODE), end)(asked.request)
    assert not sees_idle_worker(calm)


@alone
def test_a_worker_is_not_idle_if_it_may_not_wait_or_wants_no_job(calm, monkeypatch):
    monkeypatch.setattr(replica_of(calm, NODE)._waiting, "_limit", 0)
    worker = Worker(calm, "other")
    assert (worker.ask().failure, sees_idle_worker(calm)) == ("too_many_waiting", False)
    do(calm, NODE, ENQUEUE)
    assert (worker.ask(0, wait_ms=0).reply, sees_idle_worker(calm)) == (None, False)


@pytest.mark.slow
def test_a_node_without_a_leader_lets_no_worker_wait_for_longer_than_its_time_limit(calm):
    _, node_id, _ = leader_and_others(calm)
    worker = Worker(calm, "other", node_id)
    worker.poll()
    assert lose_leader(calm) == node_id
    asked = worker.ask()
    let_pass(calm, REQUEST_TIMEOUT_S + 0.1)
    assert (asked.failure, sees_idle_worker(calm, node_id)) == ("no_leader", False)


@pytest.mark.slow
def test_a_worker_is_idle_for_the_other_members_while_its_own_member_is_connected(calm):
    leader, follower, _ = leader_and_others(calm)
    Worker(calm, "other", follower).wait()
    assert sees_idle_worker(calm, leader)
    calm.crash(follower, wipe=False)
    let_pass(calm, SWEEP_S + 0.2)
    assert (sees_idle_worker(calm, leader), replica_of(calm, leader).roster._idle) == (False, set())


@pytest.mark.slow
def test_a_report_at_another_member_frees_a_slot_for_the_waiting_dequeue(calm):
    """Behind a load balancer, the requests of one worker reach different members."""
    leader, follower, _ = leader_and_others(calm)
    worker = Worker(calm, "other", leader)
    worker.wait(busy=SLOTS)
    worker.node_id = follower
    worker.state_load(0)
    until(calm, lambda: sees_idle_worker(calm, leader), 1.5)


@pytest.mark.slow
def test_the_older_record_of_another_member_does_not_replace_a_load_that_has_just_arrived(calm):
    leader, follower, _ = leader_and_others(calm)
    worker, records = Worker(calm, "other", follower), Tap(calm, leader, "workers", holds=True)
    worker.wait()
    worker.node_id = leader
    worker.state_load(SLOTS)
    records.release()
    assert not sees_idle_worker(calm, leader)


@alone
@pytest.mark.parametrize(
    ("wish", "is_ok"),
    [({"types": ("A",)}, True), ({"types": ("B",)}, False), ({"queues": ("default",)}, True)],
    ids=["idle", "another type", "without the queue of other jobs"],
)
def test_a_failing_worker_learns_whether_another_worker_could_take_over_and_which_types_remain(calm, wish, is_ok):
    queues = {"queues": ("default", "mail")}
    Worker(calm, "other", **queues | wish).wait()
    do(calm, NODE, Enqueue([NewJob("C", b"1", "mail")]))
    advice = Worker(calm, "failing", **queues).check_in(health={"A": "failing"})
    assert (advice.ok_elsewhere, advice.ready_types) == ((["A"], ["C", "A"]) if is_ok else ([], ["C"]))


@alone
@pytest.mark.parametrize(("allowed", "is_shown"), [(("def*",), False), (("def*", "staff"), True), (None, True)])
def test_a_check_in_reveals_only_the_queues_that_its_token_allows(calm, allowed, is_shown):
    shared = Worker(calm, "shared", queues=("default", "staff"))
    shared.wait()
    shared.check_in(health={"payroll": "ok"})
    scope = check_in.read({PRINCIPAL: replace(ANYBODY, queues=allowed)}, check_in.CheckInBody()).scope
    advice = Worker(calm, "team").check_in(health={"payroll": "failing"}, waiting=[("staff", "payroll")], scope=scope)
    assert advice.give_back == is_shown
    assert advice.ok_elsewhere == advice.ready_types == ["payroll"] * is_shown


@alone
def test_the_newest_equal_workers_watch_for_unserved_types_whichever_checks_in_last(calm):
    workers = [Worker(calm, f"worker {number}") for number in range(WATCHERS_MAX + 1)]
    assert all(worker.check_in().watch for worker in workers)
    assert [worker.check_in().watch for worker in workers] == [False] + [True] * WATCHERS_MAX


@alone
def test_workers_beyond_the_limit_are_served_like_other_consumers(calm, monkeypatch):
    monkeypatch.setattr(roster, "WORKERS_MAX", 1)
    monkeypatch.setattr(roster, "GONE_S", 0.5)
    known, further = Worker(calm, "known"), Worker(calm, "further")
    known.poll()
    do(calm, NODE, Enqueue(ENQUEUE.jobs * 2))
    assert (job_ids(further.poll()), further.check_in()) == ([1, 2], ipc.Advice(level=LEVEL))
    let_pass(calm, 2 * SWEEP_S)
    assert further.check_in().watch
    let_pass(calm, 2 * SWEEP_S)
    assert list(replica_of(calm, NODE).roster.gone) == ["further"]


@alone
def test_the_dequeues_of_a_worker_beyond_the_limit_are_served_like_those_of_other_consumers(calm):
    worker = Worker(calm, "eager")
    asked = [worker.wait(1, channel=channel) for channel in range(CLAIMS_MAX + 1)]
    do(calm, NODE, Enqueue(ENQUEUE.jobs * len(asked)))
    answered(calm, *asked)
    assert sorted(job_ids(each) for each in asked) == [[1], [2], [3], [4]]


def records_of(cluster, name):
    let_pass(cluster, 2 * SWEEP_S)
    return [replica_of(cluster, node_id).roster.by_id[name].record for node_id in cluster.ids]


@pytest.mark.slow
@pytest.mark.parametrize(("sequence", "busy", "expected"), [(4, 3, 2), (4, 0, 2), (6, 1, 1)])
def test_all_members_keep_the_newest_load_and_the_newest_health(calm, sequence, busy, expected):
    leader, follower, _ = leader_and_others(calm)
    worker = Worker(calm, "moving", leader)
    worker.sequence = 5
    worker.ask(busy=2)
    worker.node_id, worker.sequence = follower, sequence
    worker.check_in(busy, health={"A": "flaky"})
    found = [(each.busy, each.is_asking, each.health) for each in records_of(calm, "moving")]
    assert found == [(expected, True, {"A": "flaky"})] * 3


@alone
@pytest.mark.parametrize(("sequence", "expected"), [(2, 1), (3, 0)])
def test_the_job_of_another_response_counts_unless_a_report_may_have_gone_elsewhere(calm, sequence, expected):
    worker = Worker(calm, "eager")
    worker.sequence = 1
    do(calm, NODE, ENQUEUE)
    worker.poll()
    worker.sequence = sequence
    worker.wait(channel=1)
    assert records_of(calm, "eager")[0].busy == expected


@pytest.mark.slow
def test_a_late_record_of_a_report_does_not_hide_the_dequeue_at_another_member(calm):
    leader, follower, third = leader_and_others(calm)
    worker = Worker(calm, "moving", leader)
    worker.sequence = 5
    worker.wait()
    late = ipc.encode([(roster.Wish(), [roster.Record("moving", slots=SLOTS, sequence=5)])])
    replica_of(calm, third).roster._on_changes(follower, {"teams": late})
    assert sees_idle_worker(calm, third)
