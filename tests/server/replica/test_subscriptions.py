"""Push targets and events, which web workers request from their replica: it answers when they change."""

from __future__ import annotations

import msgspec
from msgspec.structs import astuple, replace

from cqueue.server.core.state.change_feed import ChangeFilter, Followed
from cqueue.server.core.state.queues import DEFAULTS
from cqueue.server.core.types import constants
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Pushed, Target
from cqueue.server.replica.requests import Request
from cqueue.server.replica.subscriptions import PushTargets
from tests.server.replica.simulated import (
    ENQUEUE,
    NODE,
    Asked,
    alone,
    answered,
    do,
    leader_and_others,
    replica_of,
    until,
)

MAIL = Target("mail", "http://a/", "s", 10_000, 10)


class Node:
    """The state of a node that the handler uses, and a web worker that sends requests."""

    def __init__(self) -> None:
        self.leads = True
        self.pushed: dict[str, QueueSettings] = {}
        self.targets = PushTargets(lambda: self.leads, lambda: self.pushed)
        self.answers: list[Pushed] = []

    def ask(self, revision: int) -> Request:
        """Request the push targets as soon as they differ from those of `revision`."""
        request = Request(ipc.PUSH, revision, self._take, 1, 0.0)
        self.targets.take(request, 1, 60_000)
        return request

    def _take(self, outcome: int, _index: int, body: bytes) -> None:
        assert outcome == ipc.RESULT
        self.answers.append(ipc.decode_pushed(body))

    def set_target(self) -> None:
        """Apply an entry that sets the target of a queue."""
        self.pushed = {"mail": replace(DEFAULTS, push_url=MAIL.url, push_secret=MAIL.secret)}
        self.targets.advance(2, 0.0)


def test_a_request_waits_until_the_targets_change() -> None:
    """Entries that change no target do not answer it."""
    node = Node()
    node.targets.advance(1, 0.0)
    node.ask(1)
    node.targets.advance(2, 0.0)
    assert node.answers == []
    node.set_target()
    assert node.answers == [Pushed(2, [MAIL])]
    node.ask(1)
    assert node.answers[1:] == [Pushed(2, [MAIL])]


def test_a_former_leader_has_no_targets() -> None:
    """Its worker is notified, and the next leader's worker gets the targets."""
    node = Node()
    node.set_target()
    node.ask(1)
    node.leads = False
    node.targets.advance(3, 0.0)
    assert node.answers == [Pushed(2, [])]


def test_a_stopping_worker_is_answered_at_once() -> None:
    """With no targets."""
    node = Node()
    node.set_target()
    node.targets.stop(node.ask(1), 3)
    assert node.answers == [Pushed(1, [])]
    node.leads = False
    node.targets.advance(4, 0.0)
    assert len(node.answers) == 1


def test_only_a_current_node_refuses_a_position_ahead_of_its_log(cluster) -> None:
    """A subscriber that comes from another node must not be told by a lagging node that its events are gone."""
    leader, lagging, other = leader_and_others(cluster)
    ahead = ipc.encode(ChangeFilter(after=(1_000, 0)))
    refused = Asked(cluster, leader, ipc.FOLLOW, ahead, 3_000)
    answered(cluster, refused)
    assert refused.failure == "events_gone"

    for node_id in (leader, other):
        cluster.crash(node_id, wipe=False)
    until(cluster, lambda: replica_of(cluster, lagging).status().leader is None)
    waiting = Asked(cluster, lagging, ipc.FOLLOW, ahead, 3_000)
    answered(cluster, waiting)
    assert waiting.answer[0] == ipc.RESULT


@alone
def test_a_subscriber_gets_a_new_position_when_a_search_has_read_its_most_changes(calm) -> None:
    """Otherwise it would wait, although a later change may match."""
    do(calm, NODE, Enqueue(ENQUEUE.jobs * constants.LOOK_JOBS_MAX), Enqueue([NewJob("B", b"1")]))
    after, found = (0, 0), []
    for _ in range(2):
        asked = Asked(calm, NODE, ipc.FOLLOW, ipc.encode(ChangeFilter(after, types=("B",))), 20_000)
        changes, after = astuple(msgspec.msgpack.decode(asked.answer[2], type=Followed))
        found.append([change.type for change in changes])
    assert found == [[], ["B"]]
