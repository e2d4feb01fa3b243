"""Push delivery: sends a queue's jobs to an HTTP endpoint (the target), whose response concludes or fails each job.

One web worker of the leader's node runs a delivery for each target. The workers of a node compete for a lock
on a shared file; the kernel releases it when its owner exits. While no queue has a target, this costs one pending
request to the replica.

Push delivery is a consumer like any other: leases and fencing tokens keep it correct even if two nodes send at the same
time. docs/other-languages/push.md explains how to use it.
"""

import fcntl
from typing import TYPE_CHECKING, Final

import gevent

from cqueue.errors import CqueueError
from cqueue.server.node.ipc import PUSH, RESULT, Target, decode_pushed, encode
from cqueue.server.web.auth.push_hosts import PushHosts
from cqueue.server.web.replica.link import ReplicaLink

if TYPE_CHECKING:
    from cqueue.server.web.push.delivery import Delivery

WAIT_MS: Final = 3_600_000
"""How long one request for the list of targets waits for a change."""
AGAIN_S: Final = 1.0
"""Seconds before the replica or the lock is tried again."""
PATIENCE_S: Final = 3.0
"""Seconds that a node waits for its targets on shutdown. The next leader sends nothing until this node has stopped."""


class Pusher:
    """Runs a `Delivery` for each queue with a push target, once this web worker holds the node's file lock.

    `lock` is the descriptor of the locked file. `_ended` has the stopped deliveries that still have jobs in progress.
    """

    def __init__(self, link: ReplicaLink, hosts: PushHosts, lock: int) -> None:
        self._link, self._hosts, self._lock = link, hosts, lock
        self._deliveries: dict[str, Delivery] = {}
        self._ended: list[Delivery] = []
        self._greenlet = gevent.spawn(self._run)

    def finish(self) -> None:
        """Take no more jobs and wait for those in progress. Jobs that take longer than `PATIENCE_S` are released."""
        self._greenlet.kill()
        gevent.joinall(
            [gevent.spawn(delivery.finish, PATIENCE_S) for delivery in (*self._deliveries.values(), *self._ended)]
        )

    def _run(self) -> None:
        while not self._has_lock():
            gevent.sleep(AGAIN_S)
        revision = 0
        while True:
            try:
                _, outcome, _, data = self._link.ask(PUSH, encode(revision), WAIT_MS)
            except CqueueError:
                outcome = None
            if outcome == RESULT:
                pushed = decode_pushed(data)
                revision = pushed.revision
                self._follow(pushed.targets)
            else:
                gevent.sleep(AGAIN_S)

    def _has_lock(self) -> bool:
        try:
            fcntl.lockf(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            return False
        return True

    def _follow(self, targets: list[Target]) -> None:
        """Deliver to these targets from now on, and to no others."""
        wanted = {target.queue: target for target in targets}
        for queue, delivery in list(self._deliveries.items()):
            if wanted.get(queue) != delivery.target:
                delivery.end()
                del self._deliveries[queue]
                self._ended = [each for each in (*self._ended, delivery) if each.is_busy]
        if wanted:
            from cqueue.server.web.push.delivery import Delivery  # noqa: PLC0415 - load the HTTP client only if it is needed

            for queue, target in wanted.items():
                if queue not in self._deliveries:
                    self._deliveries[queue] = Delivery(self._link, target, self._hosts)
