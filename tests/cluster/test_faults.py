"""Failures that tests.harness.outages does not cover: nodes in memory, disks that are never synced, and stale reads."""

from __future__ import annotations

import signal
from collections.abc import Callable
from typing import Any, Final

import pytest

from tests.harness.client import Answer
from tests.harness.fixtures import StartCluster
from tests.harness.load import Load, told_by_all
from tests.support import eventually

FAILOVER_S: Final = 60
"""Far above what an election takes, as the machine may be busy with something else."""
PAUSE_S: Final = 5
"""Longer than an election, and than the silence after which a link is given up."""


@pytest.mark.quick
def test_no_acknowledged_job_is_lost_when_the_leader_is_killed(start_cluster: StartCluster) -> None:
    """Under load: the other nodes continue, no job is handed out twice, and the killed node catches up."""
    cluster = start_cluster(patient=False)
    leader = cluster.leader()
    survivors = cluster.others(leader)
    load = Load(cluster.nodes)

    with load.running():
        load.wait_progress(10, cluster.nodes)
        known = load.last_id()
        leader.kill()
        written = len(load.record.written)
        load.wait_progress(20, survivors)
        since = [job_id for job_id, _ in load.record.written[written:]]
        leader.start_ready()
        load.wait_progress(5, cluster.nodes)

    assert max(since) > known
    load.record.check(cluster.nodes)


def test_a_suspended_leader_serves_no_stale_reads_when_it_resumes(start_cluster: StartCluster) -> None:
    """Another node has led since; requests that arrived meanwhile get a current answer or an error."""
    cluster = start_cluster(patient=False)
    old = cluster.leader()
    rest = cluster.others(old)
    before = old.status()["term"]
    job_id = old.call("PUT", "/jobs/enqueue", {"payload": "before"}).body["id"]
    token = old.call("POST", "/jobs/dequeue").body["lease_token"]

    old.pause()
    new = cluster.leader(rest)
    assert new.call("POST", f"/jobs/{job_id}/conclude", {"lease_token": token}).status == 200
    # No job is enqueued: this only lets time pass.
    assert new.call("POST", "/jobs/dequeue", {"wait": PAUSE_S}).status == 204
    looks = [old.send("GET", f"/jobs/{job_id}") for _ in range(5)]
    counts = [old.send("GET", "/jobs/stats") for _ in range(5)]
    writes = {
        f"write {number}": old.send("PUT", "/jobs/enqueue", {"payload": f"write {number}"}) for number in range(5)
    }
    old.resume()

    for look in looks:
        _is_error_or(look.answer(), lambda body: body["status"] == "CONCLUDED")
    for count in counts:
        _is_error_or(count.answer(), lambda body: body["jobs"]["CONCLUDED"] == 1)
    answers = {payload: write.answer() for payload, write in writes.items()}
    eventually(lambda: old.status()["role"] == "follower" and old.status()["term"] > before, within_s=FAILOVER_S)

    def told_the_truth() -> bool:
        _is_error_or(old.ask("GET", f"/jobs/{job_id}"), lambda body: body["status"] == "CONCLUDED")
        return old.is_ready()

    eventually(told_the_truth, within_s=FAILOVER_S)
    assert old.call("PUT", "/jobs/enqueue", {"payload": "after"}).status == 201
    told = {job["payload"]: job["id"] for job in told_by_all(cluster.nodes).values()}
    assert len(told) == 2 + sum(payload in told for payload in answers)
    for payload, answer in answers.items():
        if answer.status == 201:
            assert told[payload] == answer.body["id"]
        elif answer.did_nothing:
            assert payload not in told
        else:
            assert answer.is_unknown, answer


def test_a_restarted_follower_catches_up_before_it_is_ready(start_cluster: StartCluster) -> None:
    """Without a data directory, it gets all entries from the other nodes."""
    cluster = start_cluster(patient=False)
    leader = cluster.leader()
    follower, _ = cluster.others(leader)
    first = leader.call("PUT", "/jobs/enqueue", [{"payload": number} for number in range(500)]).body["ids"]

    follower.kill()
    second = leader.call("PUT", "/jobs/enqueue", [{"payload": number} for number in range(500, 510)]).body["ids"]
    follower.start_ready()

    last = follower.ask("GET", f"/jobs/{second[-1]}?consistency=stale")
    assert (last.status, last.body["payload"]) == (200, 509)
    assert first + second == list(range(1, 511))
    assert follower.call("PUT", "/jobs/enqueue").body == {"id": 511}


def test_a_node_without_a_majority_serves_only_stale_reads(
    start_cluster: StartCluster,
) -> None:
    """It is not ready; other reads are refused with 503, and writes with 503 or 504."""
    cluster = start_cluster(patient=False, request_timeout_s=2)
    last = cluster.leader()
    job_id = last.call("PUT", "/jobs/enqueue").body["id"]

    for other in cluster.others(last):
        other.kill()
    eventually(lambda: not last.is_ready(), within_s=FAILOVER_S)

    ready, read, write = (
        last.ask("GET", "/readyz"),
        last.ask("GET", f"/jobs/{job_id}"),
        last.ask("PUT", "/jobs/enqueue"),
    )
    assert (ready.status, ready.body["code"]) == (503, "not_ready")
    assert (read.status, read.body["code"]) == (503, "no_leader")
    assert "retry-after" in read.headers
    assert write.body["code"] in {"no_leader", "outcome_unknown"}
    assert last.ask("GET", f"/jobs/{job_id}?consistency=stale").status == 200


def test_no_acknowledged_job_is_lost_when_all_nodes_are_killed(start_cluster: StartCluster) -> None:
    """With data directories, leases and conclusions are kept too, and ids continue after the last one."""
    cluster = start_cluster(durable=True, fsync="never")
    load = Load(cluster.nodes)

    with load.running():
        load.wait_progress(20, cluster.nodes)
        for node in cluster.nodes:
            node.send_signal(signal.SIGKILL)
    for node in cluster.nodes:
        node.wait()
        node.wait_gone()
    cluster.start()
    cluster.wait_ready()

    told = load.record.check(cluster.nodes)
    assert cluster.nodes[0].call("PUT", "/jobs/enqueue").body == {"id": max(told) + 1}


def _is_error_or(answer: Answer, is_true: Callable[[Any], bool]) -> None:
    """Check that the answer is 503, or 200 with a body that `is_true` accepts."""
    if not answer.did_nothing:
        assert answer.status == 200, answer
        assert is_true(answer.body), answer
