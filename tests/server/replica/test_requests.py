"""Decoding requests, and those that span several iterations."""

from __future__ import annotations

import re
from typing import Any

import msgspec
import pytest

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types.log_entry import PURGE_JOBS_MAX
from cqueue.server.core.types.operations import Conclude, Dequeue, Enqueue, Idempotent, NewJob, Options, SetQueue
from cqueue.server.core.types.queries import GetJob, GetStats, ListJobs
from cqueue.server.node import ipc, metrics
from cqueue.server.node.ipc import Failure, encode
from cqueue.server.node.metrics import Histogram, Tally
from cqueue.server.replica.requests import InvalidRequest, decode_request
from tests.server.replica.simulated import (
    ENQUEUE,
    Asked,
    Tap,
    answered,
    do,
    job_ids,
    leader_and_others,
    let_pass,
    operate,
    replica_of,
    until,
)
from tools.simulation.cluster import REQUEST_TIMEOUT_S, Cluster, Setup

_encode = msgspec.msgpack.Encoder().encode

COMMITS = ("cqueue_raft_commit_seconds",)

UNSOUND: dict[str, tuple[int, Any]] = {
    "a kind there is not": (99, b""),
    "a kind that is no request": (0, b""),
    "nothing": (ipc.OPERATE, b""),
    "no operation": (ipc.OPERATE, [99, 1]),
    "a query as an operation": (ipc.OPERATE, GetJob(1)),
    "an operation as a query": (ipc.QUERY, Dequeue(1)),
    "text that is none": (ipc.OPERATE, b"\x95\x02\x01\x00\xa1\xff\x90"),
    "nesting without end": (ipc.OPERATE, b"\x91" * 100_000 + b"\xc0"),
    "two operations": (ipc.OPERATE, _encode(Dequeue(1)) * 2),
    "no jobs": (ipc.OPERATE, Enqueue([])),
    "no jobs, under a key": (ipc.OPERATE, Idempotent("k", b"", Enqueue([]))),
    "a queue without a name": (ipc.OPERATE, SetQueue("")),
    "a burst that no snapshot holds": (ipc.OPERATE, SetQueue("a", rate_burst=2**32 + 1)),
    "more jobs than may be handed out": (ipc.OPERATE, Dequeue(1_001)),
    "a time that lies behind": (ipc.OPERATE, Dequeue(1, -1)),
    "a time beyond all times": (ipc.OPERATE, Dequeue(1, 2**53 + 1)),
    "a page beyond all pages": (ipc.QUERY, ListJobs(count=PURGE_JOBS_MAX + 1)),
    "no page at all": (ipc.PEEK, ListJobs(count=0)),
    "more changes than are told": (ipc.FOLLOW, ChangeFilter(None, 1_001)),
    "an index that is none": (ipc.AWAIT, "17"),
    "a revision that is none": (ipc.PUSH, b""),
    "one operation where two are needed": (ipc.NEXT, [b""]),
    "a path that depends on where one is": (ipc.BACKUP, b"backup"),
    "a path that ends early": (ipc.BACKUP, b"/tmp/a\0b"),
    "a path in no encoding": (ipc.BACKUP, b"/tmp/\xff"),
    "what nobody counts": (ipc.REPORT, Tally({("cqueue_jokes_total",): 1})),
    "a count of nothing": (ipc.REPORT, Tally(levels={(): 1})),
    "a count without its labels": (ipc.REPORT, Tally({("cqueue_fenced_total",): 1})),
    "other buckets": (ipc.REPORT, Tally(histograms={("cqueue_job_wait_seconds",): Histogram((1.0,), [1, 2])})),
    "too few buckets": (ipc.REPORT, Tally(histograms={COMMITS: Histogram(Histogram.of(COMMITS[0]).bounds, [1])})),
    "an order there is not": (ipc.ORDER, ipc.Order("promote", "node4:4000")),
    "to add nobody": (ipc.ORDER, ipc.Order("add")),
    "to add who has no address": (ipc.ORDER, ipc.Order("add", "node4")),
    "to remove nobody": (ipc.ORDER, ipc.Order("remove")),
    "a cluster of who has no address": (ipc.ORDER, ipc.Order("bootstrap", members=["node1"])),
    "to wait for what is over": (ipc.ORDER, ipc.Order("add", "node4:4000", -1)),
}


def counted() -> Tally:
    """A worker's report."""
    tally = Tally()
    tally.count(("cqueue_fenced_total", "extend"))
    tally.observe(("cqueue_job_wait_seconds", "default", "A"), 0.5)
    tally.shift(("cqueue_consumers_waiting", "http"), 1)
    return tally


SOUND: list[tuple[int, bytes]] = [
    (ipc.OPERATE, _encode(Enqueue([NewJob("A", b"null", "default", Options(1, delay_ms=5))]))),
    (ipc.OPERATE, _encode(Idempotent("k", b"x" * 32, Dequeue(1_000)))),
    (ipc.OPERATE, _encode(Conclude([]))),
    (ipc.QUERY, _encode(GetJob(2**63 - 1))),
    (ipc.PEEK, _encode(ListJobs(count=1_000))),
    (ipc.STATUS, b""),
    (ipc.FOLLOW, _encode(ChangeFilter((0, 0)))),
    (ipc.AWAIT, _encode(17)),
    (ipc.PUSH, _encode(0)),
    (ipc.NEXT, _encode(ipc.Next(b"", b"", is_strict=True))),
    (ipc.BACKUP, b"/tmp/caf\xc3\xa9"),
    (ipc.VERIFY, b""),
    (ipc.TALLY, b""),
    (ipc.WAITS, b""),
    (ipc.REPORT, metrics.encode(counted())),
    (ipc.ORDER, _encode(ipc.Order("add", "node4:4000", 120_000))),
    (ipc.ORDER, _encode(ipc.Order("remove", "whoever"))),
    (ipc.ORDER, _encode(ipc.Order("transfer"))),
    (ipc.ORDER, _encode(ipc.Order("bootstrap", members=["node1:4000"]))),
]


@pytest.mark.parametrize(("kind", "body"), SOUND)
def test_valid_requests_are_accepted(kind: int, body: bytes) -> None:
    """One of each kind."""
    decode_request(kind, body)


@pytest.mark.parametrize("case", UNSOUND)
def test_invalid_requests_are_refused(case: str) -> None:
    """In the log, they would stop every node that applies them."""
    kind, body = UNSOUND[case]
    with pytest.raises(InvalidRequest) as raised:
        decode_request(kind, body if isinstance(body, bytes) else _encode(body))
    assert re.search(rf"\b{kind}\b", str(raised.value))


def test_a_request_can_wait_for_an_index_on_every_node(cluster: Cluster) -> None:
    """It is answered at once if the node has already applied that index."""
    leader, *others = leader_and_others(cluster)
    wanted = replica_of(cluster, leader).index + 3
    waiting = [Asked(cluster, node_id, ipc.AWAIT, encode(wanted)) for node_id in cluster.ids]
    assert [each.reply for each in waiting] == [None] * 3
    for _ in range(3):
        answered(cluster, operate(cluster, others[0], ENQUEUE))
    answered(cluster, *waiting)
    assert all(each.answer[0] == ipc.RESULT and each.answer[1] >= wanted for each in waiting)
    assert Asked(cluster, leader, ipc.AWAIT, encode(wanted)).answer[0] == ipc.RESULT


def test_waiting_for_an_index_times_out(cluster: Cluster) -> None:
    """With 503. A cancelled request is not answered."""
    node_id = cluster.ids[0]
    late = Asked(cluster, node_id, ipc.AWAIT, encode(2**63 - 1))
    replies: list[object] = []
    replica = replica_of(cluster, node_id)
    unwanted = replica.submit(ipc.AWAIT, encode(10_000), 0, lambda *reply: replies.append(reply))
    replica.cancel(unwanted)
    cluster.world.run_until(cluster.world.now_s + REQUEST_TIMEOUT_S - 0.5)
    assert late.reply is None
    cluster.world.run_until(cluster.world.now_s + 1.0)
    assert late.failure == "index_not_reached"
    assert replies == []


def test_long_requests_end_when_their_worker_stops(cluster: Cluster) -> None:
    """Both kinds are answered at once."""
    replica = replica_of(cluster, cluster.ids[0])
    codes: list[str] = []

    def reply(outcome: int, _index: int, body: bytes) -> None:
        assert outcome == ipc.UNAVAILABLE
        codes.append(msgspec.msgpack.decode(body, type=Failure).code)

    waiting = replica.submit(ipc.AWAIT, encode(10_000), 0, reply)
    comparing = replica.submit(ipc.VERIFY, b"", 60_000, reply)
    for request in (waiting, comparing):
        replica.stop_waiting(request)
    cluster.wake(cluster.ids[0])
    until(cluster, lambda: len(codes) == 2, within_s=1.0)
    assert codes == ["index_not_reached", "no_leader"]
    answered(cluster, Asked(cluster, cluster.ids[0], ipc.QUERY, encode(GetStats())))


@pytest.mark.slow
def test_the_entry_that_opens_a_term_ends_only_the_waits_for_its_index(calm: Cluster) -> None:
    leader, follower, _ = leader_and_others(calm)
    index = replica_of(calm, follower).index
    near, far = (Asked(calm, follower, ipc.AWAIT, encode(index + ahead)) for ahead in (1, 5))
    calm.leave(leader)
    until(calm, lambda: near.reply, 2)
    let_pass(calm, 0.1)
    assert (near.answer[0], far.reply) == (ipc.RESULT, None)
    do(calm, follower, *[ENQUEUE] * 4)
    assert far.answer[:2] == (ipc.RESULT, index + 5)


@pytest.mark.slow
@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
@pytest.mark.parametrize("wait_s", [0.3, REQUEST_TIMEOUT_S + 0.7])
def test_a_wait_ends_on_time_whether_it_is_shorter_or_longer_than_the_time_limit(calm: Cluster, wait_s: float) -> None:
    asked = Asked(calm, calm.ids[0], ipc.OPERATE, encode(Dequeue(1)), round(wait_s * 1000))
    let_pass(calm, wait_s - 0.01)
    assert asked.reply is None
    let_pass(calm, 0.05)
    assert job_ids(asked) == []


@pytest.mark.slow
def test_a_proposed_request_that_times_out_has_an_unknown_outcome_unless_it_is_a_query(calm: Cluster) -> None:
    leader, follower, _ = leader_and_others(calm)
    Tap(calm, leader, "apply_command", holds=True)
    write, read = operate(calm, follower, ENQUEUE), Asked(calm, follower, ipc.QUERY, encode(GetStats()))
    let_pass(calm, REQUEST_TIMEOUT_S + 0.1)
    assert (write.failure, read.failure) == ("outcome_unknown", "no_leader")
