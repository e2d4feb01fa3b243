"""A dequeue gets its job even if finding that job takes several log entries."""

import pytest

from cqueue.server.core.structures import searches
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import Options
from cqueue.server.node import ipc
from tests.server.replica.simulated import Asked, answered, job_ids, leader_and_others, let_pass, operate

pytestmark = [pytest.mark.parametrize("wait_ms", [0, 9_000]), pytest.mark.parametrize("has_key", [False, True])]


def ask(cluster, node, dequeue, wait_ms, has_key):
    operation = ops.Idempotent("take", b"", dequeue) if has_key else dequeue
    return Asked(cluster, node, ipc.OPERATE, ipc.encode(operation), wait_ms)


def test_a_consumer_gets_the_fresh_job_behind_expired_jobs(cluster, monkeypatch, wait_ms, has_key):
    leader, follower, _ = leader_and_others(cluster)
    fresh = ops.NewJob("mail", b"1", options=Options(expires_in_ms=900_000))
    answered(cluster, operate(cluster, leader, ops.SetQueue("default", expires_in_ms=900_000)))
    answered(cluster, operate(cluster, leader, ops.Enqueue([ops.NewJob("mail", b"1")] * 40 + [fresh])))
    let_pass(cluster, 2)
    monkeypatch.setattr(constants, "DUE_JOBS_MAX", 2)
    answered(cluster, operate(cluster, leader, ops.SetQueue("default", expires_in_ms=1)))
    asked = ask(cluster, follower, ops.Dequeue(1), wait_ms, has_key)
    answered(cluster, asked)
    assert job_ids(asked) == [41]


def test_all_nodes_index_a_backlog_in_steps_before_a_dequeue_gets_jobs(cluster, monkeypatch, wait_ms, has_key):
    monkeypatch.setattr(searches, "_FILL_JOBS", 2)
    _, follower, _ = leader_and_others(cluster)
    tags = {"region": "eu"}
    added = operate(cluster, follower, ops.Enqueue([ops.NewJob("mail", b"1", options=Options(tags=tags))] * 19))
    answered(cluster, added)
    asked = ask(cluster, follower, ops.Dequeue(2, types=("mail",), tags=tags), wait_ms, has_key)
    answered(cluster, asked)
    assert job_ids(asked) == [1, 2]
    assert asked.answer[1] - added.answer[1] > 10
