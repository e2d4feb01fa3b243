"""The first steps of a user, with real processes. Unlike most tests with processes, these run in `make test`."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from cqueue import Client
from tests.harness.fixtures import StartCommand, StartNode
from tests.support import WITHIN_S

pytestmark = pytest.mark.quick

SHOP = """
from cqueue import App, context

app = App()


def charge(cents: int) -> int:
    with open("charges", "a") as charges:
        charges.write(f"{cents}\\n")
    return cents


@app.task
def order(cents: int) -> dict[str, int]:
    paid = context().step("charge", charge, cents)
    if context().job.attempt == 1:
        raise ConnectionError
    return {"paid": paid}
"""


def test_a_node_answers_the_five_original_calls(start_node: StartNode) -> None:
    """They enqueue, dequeue, conclude and read a job, and count the jobs."""
    node = start_node()
    added = [node.call("PUT", "/jobs/enqueue", {"Type": kind}) for kind in ("NOT_TIME_CRITICAL", "TIME_CRITICAL")]
    assert [(answer.status, answer.body) for answer in added] == [(201, {"id": 1}), (201, {"id": 2})]
    leased = node.call("POST", "/jobs/dequeue").body
    assert (leased["id"], leased["type"], leased["status"]) == (2, "TIME_CRITICAL", "IN_PROGRESS")
    assert node.call("POST", "/jobs/2/conclude").status == 200
    assert [node.call("GET", f"/jobs/{job_id}").body["status"] for job_id in (1, 2)] == ["QUEUED", "CONCLUDED"]
    counts = node.call("GET", "/jobs/stats").body["jobs"]
    assert {status: count for status, count in counts.items() if count} == {"QUEUED": 1, "CONCLUDED": 1}
    assert node.stop() == 0


def test_a_worker_runs_the_step_of_a_task_once_in_two_attempts(
    start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    node = start_node()
    (tmp_path / "shop.py").write_text(SHOP)
    command = ["env", "-C", str(tmp_path), str(Path(sys.executable).with_name("cqueue")), "worker", "shop:app"]
    worker = start_command(command, {"CQUEUE_NODE": node.url})
    with Client(node.url) as client:
        added = client.enqueue({"cents": 1990}, type="order", backoff={"seconds": 0.01})
        assert client.result(added, timeout_s=WITHIN_S) == {"paid": 1990}
        assert client.get(added).attempt == 2
    assert (tmp_path / "charges").read_text() == "1990\n"
    assert worker.stop() == 0
