"""A request that spans several iterations gets a response and frees its handler, however the request ends."""

from __future__ import annotations

from unittest.mock import Mock

import msgspec
import pytest

from cqueue.forking import Failed
from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.node import ipc
from cqueue.server.replica import subscriptions
from cqueue.server.replica.roster import GONE_S, Wish
from cqueue.server.replica.wait_queue import NOTHING
from tests.server.replica.simulated import (
    ENQUEUE,
    Asked,
    answered,
    do,
    leader_and_others,
    let_pass,
    operate,
    replica_of,
    replicas,
    until,
)

pytestmark = pytest.mark.slow

FOLLOW = ipc.encode(ChangeFilter())


def submit(replica, kind, body, wait_ms=20_000):
    """Returns the request, and a list that gets the outcome and the body of its response."""
    replies = []
    return replica.submit(kind, body, wait_ms, lambda outcome, _, body: replies.extend((outcome, body))), replies


@pytest.mark.parametrize("cause", ["timeout", "stop", "cancel", "no-fork"])
def test_a_backup_that_is_given_up_ends_its_child(cluster, cause):
    replica, child = replicas(cluster)[0], Mock(found=lambda: None)
    backups = replica._long_requests.handlers[ipc.BACKUP]
    backups._start = Mock(side_effect=[Failed("memory") if cause == "no-fork" else child])
    request, replies = submit(replica, ipc.BACKUP, b"/unused", 100 if cause == "timeout" else 20_000)
    if cause == "stop":
        replica.stop_waiting(request)
    elif cause == "cancel":
        replica.cancel(request)
    until(cluster, lambda: backups.open is None, 0.5)
    assert child.end.call_count == (cause != "no-fork")
    assert replies[:1] == ([] if cause == "cancel" else [ipc.UNAVAILABLE])


def test_a_backup_begins_again_without_an_entry_that_fails(cluster):
    children = [Mock(found=lambda: ipc.encode((99, "bug"))), Mock(found=lambda: b"")]
    start = replicas(cluster)[0]._long_requests.handlers[ipc.BACKUP]._start = Mock(side_effect=children)
    asked = Asked(cluster, cluster.ids[0], ipc.BACKUP, b"/unused", 5_000)
    answered(cluster, asked)
    assert (asked.answer[0], start.call_count) == (ipc.RESULT, 2)


@pytest.mark.parametrize("cause", ["no-fork", "crash", "stop"])
def test_a_comparison_does_not_wait_for_a_digest_that_cannot_come(cluster, cause):
    asking, _, failing = replicas(cluster)
    child = Mock(found=Mock(return_value=None, side_effect=Failed("killed") if cause == "crash" else None))
    failing._consistency_check._start = Mock(side_effect=[Failed("memory") if cause == "no-fork" else child])
    request, replies = submit(asking, ipc.VERIFY, b"")
    cluster.world.run_until(cluster.world.now_s + 1)
    if cause == "stop":
        asking.stop_waiting(request)
    until(cluster, lambda: replies, 0.5)
    states = [member.state for member in msgspec.msgpack.decode(replies[1], type=ipc.Verdict).members]
    assert states == ["equal", "equal", "silent" if cause == "stop" else "busy"]


@pytest.mark.parametrize("cause", ["change", "timeout", "stop", "cancel"])
def test_a_subscription_frees_its_place(cluster, cause, monkeypatch):
    monkeypatch.setattr(subscriptions, "SUBSCRIPTIONS_MAX", 1)
    leader, follower, _ = leader_and_others(cluster)
    replica = replica_of(cluster, follower)
    request, replies = submit(replica, ipc.FOLLOW, FOLLOW, 100 if cause == "timeout" else 20_000)
    assert Asked(cluster, follower, ipc.FOLLOW, FOLLOW, 100).failure == "too_many_followers"
    if cause == "change":
        operate(cluster, leader, ENQUEUE)
    elif cause != "timeout":
        (replica.cancel if cause == "cancel" else replica.stop_waiting)(request)
    until(cluster, lambda: not replica._subscriptions.open, 0 if cause == "stop" else 0.5)
    assert replies[:1] == ([] if cause == "cancel" else [ipc.RESULT])


def test_a_node_without_events_refuses_subscriptions(cluster):
    replicas(cluster)[0].machine.state.feed = None
    assert Asked(cluster, cluster.ids[0], ipc.FOLLOW, FOLLOW, 100).failure == "events_off"


@pytest.mark.parametrize("cause", ["drain", "diverge"])
def test_a_node_that_cannot_go_on_sends_its_consumers_away(cluster, cause):
    replica, dequeue = replica_of(cluster, leader_and_others(cluster)[1]), ipc.encode(Dequeue(1))
    _, replies = submit(replica, ipc.OPERATE, dequeue)
    until(cluster, lambda: replica.status().consumers_waiting)
    (replica.drain if cause == "drain" else replica._consensus.origins.diverge)()
    until(cluster, lambda: replies, 0.5)
    assert replies == [ipc.RESULT, NOTHING]
    _, later = submit(replica, ipc.OPERATE, dequeue)
    until(cluster, lambda: later, 0.5)
    assert later[0] == (ipc.RESULT if cause == "drain" else ipc.UNAVAILABLE)
    assert ipc.decode_status(submit(replica, ipc.STATUS, b"")[1][1]).not_ready


def test_a_frozen_node_refuses_the_requests_that_have_waited_for_it(cluster):
    leader, frozen, _ = leader_and_others(cluster)
    cluster.nodes[frozen].paused_until_s = cluster.world.now_s + 22
    cluster.world.run_until(cluster.world.now_s + 21)
    assert Asked(cluster, frozen, ipc.ORDER, ipc.encode(ipc.Order("remove", leader))).failure == "not_ready"
    assert operate(cluster, frozen, ENQUEUE).failure == "not_ready"
    let_pass(cluster, 4.5)
    do(cluster, frozen, ENQUEUE)


def test_a_withdrawn_entry_keeps_the_requests_that_still_have_time(cluster):
    _, follower, _ = leader_and_others(cluster)
    replica = replica_of(cluster, follower)
    hasty, refused = submit(replica, ipc.OPERATE, ipc.encode(ENQUEUE), 0)
    hasty.deadline_s = cluster.world.now_s + 0.5
    patient = operate(cluster, follower, ENQUEUE)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replica._consensus, "propose", lambda _data, _ticket: None)
        until(cluster, lambda: hasty.proposed)
    answered(cluster, patient)
    assert refused[0] != ipc.RESULT
    assert (patient.answer[0], len(replica.machine.state.jobs)) == (ipc.RESULT, 1)


def test_large_requests_get_entries_of_their_own_in_their_order(cluster, monkeypatch):
    monkeypatch.setattr("cqueue.server.replica.proposals.ENTRY_BYTES_MAX", 1)
    asked = [operate(cluster, cluster.ids[0], ENQUEUE) for _ in range(3)]
    answered(cluster, *asked)
    assert {each.answer[0] for each in asked} == {ipc.RESULT}
    assert asked[0].answer[1] < asked[1].answer[1] < asked[2].answer[1]


def test_all_members_forget_a_worker_that_is_gone(cluster):
    rosters = [replica.roster for replica in replicas(cluster)]
    for key in "abcde":
        worker = rosters[0].note_load(ipc.Load(worker="gone", busy=0, slots=1, key=key))
    rosters[0].set_wish(worker, Wish.of(Dequeue(1)))
    assert list(rosters[0].by_key) == ["e"]
    until(cluster, lambda: all(roster.consumers_of("default") for roster in rosters), 0.5)
    until(cluster, lambda: all(roster.gone for roster in rosters), GONE_S + 2)
    for roster in rosters:
        assert [name for name, kept in vars(roster).items() if isinstance(kept, dict | set) and kept] == ["gone"]
