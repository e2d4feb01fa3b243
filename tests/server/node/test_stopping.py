"""Graceful shutdown: a node answers pending requests, and its exit code is 0."""

from __future__ import annotations

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import pytest

from tests.harness.client import NoAnswer, NotSent
from tests.harness.fixtures import StartNode
from tests.harness.processes import START_S, Node
from tests.support import eventually


def test_a_stopping_node_answers_pending_requests(start_node: StartNode) -> None:
    """Waiting consumers, and a request sent halfway; the exit code is 0."""
    node = start_node(workers=1)
    waiting = [node.send_waiting({"wait": 60}) for _ in range(10)]
    many = node.send_waiting({"wait": 60, "count": 5})
    half_sent, rest = node.client.send_part("PUT", "/jobs/enqueue", {"payload": "late"})

    node.send_signal(signal.SIGTERM)
    answers = [consumer.answer() for consumer in waiting]
    empty = many.answer()
    half_sent.finish(rest)

    assert {answer.status for answer in answers} == {204}
    assert (empty.status, empty.body) == (200, {"jobs": []})
    late = half_sent.answer()
    assert (late.status, late.body) == (201, {"id": 1})
    assert node.wait() == 0
    node.wait_gone()
    assert "Traceback" not in node.log
    assert "process_killed" not in node.log


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_a_signal_to_the_process_group_stops_the_node_gracefully(start_node: StartNode, name: str) -> None:
    """As sent by Ctrl-C and service managers: the replica outlives the pending requests."""
    node = start_node(workers=1)
    waiting = node.send_waiting({"wait": 60})
    half_sent, rest = node.client.send_part("PUT", "/jobs/enqueue", {"payload": "late"})

    node.send_signal_to_group(signal.Signals[name])
    assert waiting.answer().status == 204
    half_sent.finish(rest)

    assert half_sent.answer().status == 201
    assert node.wait() == 0
    node.wait_gone()
    assert "Traceback" not in node.log


def test_a_slow_replica_has_the_time_that_web_did_not_need(start_node: StartNode) -> None:
    """On a busy machine, handing over the leadership and syncing the files can take seconds."""
    node = start_node(workers=1)
    replica = node.replica_pid
    os.kill(replica, signal.SIGSTOP)

    node.send_signal(signal.SIGTERM)
    eventually(lambda: node.children(node.pid) == [replica])
    time.sleep(2)  # longer than its share if web takes all of its own
    os.kill(replica, signal.SIGCONT)

    assert node.wait() == 0
    assert "replica_stopped" in node.log


def test_acknowledged_jobs_survive_a_stop_under_load(start_node: StartNode, tmp_path: Path) -> None:
    """After a restart they are there, and refused ones are not."""
    node = start_node(workers=1, data_dir=str(tmp_path / "data"))
    clients = [_Client(node, name) for name in "abcd"]

    with ThreadPoolExecutor(len(clients)) as pool:
        running = [pool.submit(client.run) for client in clients]
        eventually(lambda: all(len(client.written) > 10 for client in clients), within_s=START_S)
        code = node.stop()
        for one in running:
            one.result()

    assert code == 0
    node.start_ready()
    total = node.call("GET", "/jobs/stats").body["total"]
    payloads = {job_id: node.call("GET", f"/jobs/{job_id}").body["payload"] for job_id in range(1, total + 1)}
    written = {job_id: payload for client in clients for job_id, payload in client.written.items()}
    assert {job_id: payloads.get(job_id) for job_id in written} == written
    unknown = [payload for client in clients for payload in client.unknown]
    assert [payload for payload in payloads.values() if payload not in [*written.values(), *unknown]] == []


class _Client:
    """Enqueues until connections are refused. written: {id: payload}; unknown: payloads with an unknown outcome."""

    def __init__(self, node: Node, name: str) -> None:
        self._node = node
        self._name = name
        self.written: dict[int, str] = {}
        self.unknown: list[str] = []

    def run(self) -> None:
        for number in count():
            payload = f"{self._name} {number}"
            try:
                answer = self._node.ask("PUT", "/jobs/enqueue", {"payload": payload})
            except NotSent:
                return
            except NoAnswer:
                # The node may close an idle connection while the client sends a request: HTTP cannot prevent that.
                self.unknown.append(payload)
                continue
            assert answer.status in {201, 503}, answer
            if answer.status == 201:
                self.written[answer.body["id"]] = payload


def test_a_node_can_be_stopped_while_it_starts(start_node: StartNode) -> None:
    """Whichever of its processes are running, none is left behind."""
    node = start_node(wait=False)

    node.send_signal(signal.SIGTERM)

    assert node.wait() in {0, -signal.SIGTERM}
    node.wait_gone()
    assert "Traceback" not in node.log


def test_a_node_can_be_stopped_as_soon_as_it_serves(start_node: StartNode) -> None:
    """Its web workers may still be starting."""
    node = start_node(wait=False)
    eventually(lambda: f":{node.port}/ui" in node.log, within_s=START_S)

    assert node.stop() == 0
    node.wait_gone()
    assert "Traceback" not in node.log
