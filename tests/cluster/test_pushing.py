"""Push delivery when the leader is killed: every job reaches its target, and has its effect once."""

from __future__ import annotations

import signal
import threading
import time
from itertools import count
from typing import Final

from tests.harness.fixtures import StartCluster
from tests.server.web.push.receiver import Delivery, Receiver, Says
from tests.support import eventually

JOBS: Final = 200
DONE_S: Final = 90


class Effects:
    """Effects of jobs on a receiver, guarded by fencing tokens. done: {job id: token}. doubled: ids of duplicates."""

    def __init__(self) -> None:
        self.done: dict[int, int] = {}
        self.doubled: list[int] = []
        self._fences: dict[int, int] = {}
        self._lock = threading.Lock()

    def __call__(self, delivery: Delivery) -> Says:
        """Refuse older tokens from now on, work, and have the effect unless a newer token has arrived since."""
        job_id, token = delivery.job["id"], delivery.job["lease_token"]
        with self._lock:
            if token < self._fences.get(job_id, 0):
                return Says(409)
            self._fences[job_id] = token
            if job_id in self.done:
                return Says()
        time.sleep(0.02)
        with self._lock:
            if token < self._fences[job_id]:
                return Says(409)
            self.doubled += [job_id] if job_id in self.done else []
            self.done[job_id] = token
        return Says()


def test_a_new_leader_continues_push_delivery(start_cluster: StartCluster) -> None:
    """The old leader is killed while it delivers jobs."""
    cluster = start_cluster(push_hosts="127.0.0.1")
    effects = Effects()
    deliveries, done_at_the_kill = count(1), []

    def answer(delivery: Delivery) -> Says:
        # The kill is here, because the thread of the test might wake up only after the last delivery.
        if next(deliveries) == JOBS // 10:
            leader.send_signal_to_group(signal.SIGKILL)
            done_at_the_kill.append(len(effects.done))
        return effects(delivery)

    with Receiver(answer) as receiver:
        leader = cluster.leader()
        target = receiver.target(push_concurrency=4, push_timeout_seconds=1, paused=True)
        assert leader.call("PATCH", "/queues/mail", target).status == 200
        ids = set(leader.call("PUT", "/jobs/enqueue", [{"queue": "mail"}] * JOBS).body["ids"])
        (survivor, _) = cluster.others(leader)
        assert survivor.call("POST", "/queues/mail/resume").status == 200
        assert eventually(lambda: done_at_the_kill)[0] < JOBS

        def all_are_concluded() -> bool:
            queue = survivor.call("GET", "/queues/mail").body
            return bool(queue["jobs"]["CONCLUDED"] == JOBS)

        eventually(all_are_concluded, within_s=DONE_S)
    assert effects.done.keys() == ids
    assert effects.doubled == []
    assert survivor.call("GET", "/queues/mail").body["push"]["state"] == "taking"
