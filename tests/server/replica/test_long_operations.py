"""Operations on many jobs: several log entries with one reply."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.operations import Cancel, Enqueue, Idempotent, NewJob, Operation, Purge
from cqueue.server.node import ipc
from cqueue.server.node.ipc import encode
from cqueue.server.replica.replica import Replica
from cqueue.server.web.schemas import outcomes
from tests.server.replica.simulated import Asked, answered, leader_and_others, operate, replica_of, until
from tools.simulation.cluster import Cluster

COUNT = 600
CANCEL = Cancel(list(range(1, COUNT + 1)))


@pytest.fixture
def node_id(cluster: Cluster) -> str:
    """A follower, once there are jobs."""
    _, follower, _ = leader_and_others(cluster)
    answered(cluster, operate(cluster, follower, Enqueue([NewJob("A", b"null")] * COUNT)))
    return follower


def outcomes_of(asked: Asked) -> list[str]:
    """What became of each job."""
    outcome, _, body = asked.answer
    assert outcome == ipc.RESULT
    return [getattr(each, "status", None) or each.code for each in outcomes.decode(body).outcomes]


def test_other_requests_come_between_the_parts(cluster: Cluster, node_id: str) -> None:
    """One that arrives after the first part does not wait for the last."""
    long = operate(cluster, node_id, CANCEL)
    jobs = replica_of(cluster, node_id).machine.state.jobs
    until(cluster, lambda: jobs[1].status == "CANCELLED")
    other = operate(cluster, node_id, Cancel([COUNT]))
    answered(cluster, long, other)
    assert other.answer[1] < long.answer[1]
    assert outcomes_of(long) == ["CANCELLED"] * COUNT


def test_a_purge_of_plain_jobs_by_filter_takes_one_entry(cluster: Cluster, node_id: str) -> None:
    """Otherwise a purge of millions of jobs would spend its time waiting for syncs."""
    before = replica_of(cluster, node_id).index
    purge = operate(cluster, node_id, Purge(CANCEL.ids, by_filter=True))
    answered(cluster, purge)
    assert (outcomes_of(purge), purge.answer[1]) == (["QUEUED"] * COUNT, before + 1)


@pytest.mark.parametrize("has_level_4", [True, False])
def test_a_repeated_request_gets_the_same_outcomes(cluster: Cluster, node_id: str, *, has_level_4: bool) -> None:
    """At another node too, and also if the first one was done as a whole."""
    purged = Cancel([*CANCEL.ids, COUNT + 1])
    keyed = Idempotent("key", b"fingerprint", purged)
    replica = replica_of(cluster, node_id)
    with pytest.MonkeyPatch.context() as patched:
        if not has_level_4:
            patched.setattr("cqueue.server.replica.replica.is_divided", lambda *_: False)
        before = replica.index
        first = operate(cluster, node_id, keyed)
        answered(cluster, first)
    index = replica.index
    assert (index - before > 1) is has_level_4, "only a request that is divided takes several entries"
    again = operate(cluster, leader_and_others(cluster)[0], keyed)
    other = operate(cluster, node_id, Idempotent("key", b"other", purged))
    answered(cluster, again, other)
    assert outcomes_of(again) == outcomes_of(first) == ["CANCELLED"] * COUNT + ["not_found"]
    assert replica.index > index
    assert b"key_reused" in other.answer[2]


def test_the_outcome_is_unknown_if_a_later_part_fails(cluster: Cluster, node_id: str) -> None:
    """Part of it was done, so that 503 would be wrong."""
    leader, _, other = leader_and_others(cluster)
    long = operate(cluster, node_id, CANCEL)
    jobs = replica_of(cluster, node_id).machine.state.jobs
    until(cluster, lambda: jobs[1].status == "CANCELLED")
    for each in (leader, other):
        cluster.crash(each, wipe=False)
    until(cluster, lambda: long.reply, within_s=60)
    assert long.failure == "outcome_unknown"


@pytest.mark.parametrize("operation", [CANCEL, Idempotent("key", b"fingerprint", CANCEL)])
def test_a_request_of_which_nothing_was_done_is_refused(cluster: Cluster, node_id: str, operation: Operation) -> None:
    """As if it were short."""
    leader, _, other = leader_and_others(cluster)
    for each in (leader, other):
        cluster.crash(each, wipe=False)
    until(cluster, lambda: replica_of(cluster, node_id).status().leader is None, within_s=60)
    asked = Asked(cluster, node_id, ipc.OPERATE, encode(operation))
    until(cluster, lambda: asked.reply, within_s=60)
    assert asked.failure == "no_leader"


@pytest.mark.slow
def test_the_outcome_is_unknown_if_a_later_part_is_refused(cluster: Cluster, node_id: str, monkeypatch) -> None:
    long = operate(cluster, node_id, CANCEL)
    monkeypatch.setattr(Replica, "_why_not_now", lambda *_: ipc.Failure("not_ready", "later"))
    until(cluster, lambda: long.reply, 1)
    jobs = replica_of(cluster, node_id).machine.state.jobs
    assert (long.failure, jobs[1].status, jobs[COUNT].status) == ("outcome_unknown", "CANCELLED", "QUEUED")
