"""A program that stores data of the previous version, which every later version must be able to read.

It runs a node of that version, sends it `STEPS`, and writes to kept/<level>: the node's journal (`journal`), a
backup of the same state (`backup`), and the answers about jobs and the settings of queues (`told.json`). Run it once,
with the change that raises `LEVEL`, and never change these files afterwards.
"""

from __future__ import annotations

import json
import shutil
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from tests.harness.processes import Node, Ports
from tools.releases import export, level_at, previous, variables_of

KEPT: Final = Path(__file__).with_name("kept")
TOKEN: Final = "of the last dequeue"  # noqa: S105 - a place holder
DAY_S: Final = 86_400
STEPS: Final[tuple[tuple[str, str, Any], ...]] = (
    ("PATCH", "/queues/mail", {"max_attempts": 2, "priorities": {"urgent": 7}, "retention_jobs": 50}),
    ("PATCH", "/queues/mail", {"backoff": {"kind": "fixed", "seconds": DAY_S}, "rate_per_second": 1000}),
    ("PUT", "/jobs/enqueue", {"type": "TIME_CRITICAL", "payload": {"to": "ann", "big": 2**70, "ünï": [None, 0.5]}}),
    ("POST", "/jobs/dequeue", {"lease_seconds": DAY_S}),
    ("POST", "/jobs/1/conclude", {"lease_token": TOKEN, "result": {"sent": True}}),
    ("PUT", "/jobs/enqueue", {"queue": "mail", "type": "urgent", "tags": {"to": "bob"}, "unique_key": "letter"}),
    ("POST", "/jobs/dequeue", {"queue": "mail", "lease_seconds": DAY_S}),
    ("POST", "/jobs/2/fail", {"lease_token": TOKEN, "error": "no such box"}),
    ("PUT", "/jobs/enqueue", {"queue": "mail", "backoff": {"kind": "linear", "seconds": 3}, "lease_seconds": 77}),
    ("POST", "/jobs/dequeue", {"queue": "mail", "lease_seconds": DAY_S}),
    ("POST", "/jobs/3/fail", {"lease_token": TOKEN, "error": "never", "retryable": False}),
    ("PUT", "/jobs/enqueue", [{"payload": number, "max_attempts": 9} for number in range(4)]),
    ("POST", "/jobs/dequeue", {"lease_seconds": DAY_S}),
    ("POST", "/jobs/4/progress", {"lease_token": TOKEN, "percent": 40, "note": "halfway"}),
    ("POST", "/jobs/4/extend", {"lease_token": TOKEN, "lease_seconds": DAY_S}),
    ("POST", "/jobs/dequeue", {"lease_seconds": DAY_S}),
    ("POST", "/jobs/5/release", {"lease_token": TOKEN}),
    ("POST", "/jobs/6/cancel", {}),
    ("PUT", "/jobs/enqueue", {"delay_seconds": DAY_S, "expires_in_seconds": 9 * DAY_S, "priority": 3}),
    ("POST", "/queues/mail/pause", None),
    ("PATCH", "/queues/mail", {"key_max_in_progress": 2, "ageing_seconds": 60, "fairness_weights": {"ann": 3}}),
    (
        "PUT",
        "/jobs/enqueue",
        {"queue": "mail", "fairness_key": "ann", "limit_key": "smtp", "expires_in_seconds": DAY_S},
    ),
    ("PUT", "/jobs/enqueue", [{"queue": "graph"}, {"queue": "graph", "depends_on": [{"position": 0}]}]),
    ("POST", "/jobs/dequeue", {"queue": "graph", "lease_seconds": DAY_S}),
    ("POST", "/jobs/10/fail", {"lease_token": TOKEN, "error": "never", "retryable": False}),
    (
        "PATCH",
        "/queues/orders",
        {"dead_letter_queue": "orders-failed", "expires_in_seconds": 9 * DAY_S, "accept_late_conclude": True},
    ),
    (
        "PUT",
        "/jobs/enqueue",
        {"queue": "orders", "max_attempts": 1, "lease_seconds": 77, "order_key": "ann", "unique_key": "order"}
        | {"unique_seconds": 9 * DAY_S, "attributes": {"language": {"data_type": "String", "value": "de"}}},
    ),
    ("POST", "/jobs/dequeue", {"queue": "orders", "lease_seconds": DAY_S}),
    ("POST", "/jobs/12/progress", {"lease_token": TOKEN, "log": ["page 1 of 2"]}),
    ("POST", "/jobs/12/fail", {"lease_token": TOKEN, "error": "no such article"}),
    ("PUT", "/jobs/enqueue", [{"queue": "orders", "order_key": "bob"}, {"queue": "orders", "order_key": "bob"}]),
    ("POST", "/jobs/14/update", {"expires_in_seconds": DAY_S, "tags": {"to": "bob"}}),
    ("PUT", "/schedules/nightly", {"cron": "0 3 * * *", "job": {"queue": "reports"}, "overlap": "replace"}),
    ("PUT", "/jobs/enqueue", {"queue": "refunds"}),
    ("POST", "/jobs/dequeue", {"queue": "refunds", "lease_seconds": DAY_S}),
    ("POST", "/jobs/15/progress", {"lease_token": TOKEN, "steps": [{"name": "check", "value": {"cents": 1250}}]}),
    ("POST", "/jobs/15/release", {"lease_token": TOKEN, "wait_for": "approval"}),
    ("PUT", "/jobs/enqueue", {"queue": "albums"}),
    ("POST", "/jobs/dequeue", {"queue": "albums", "lease_seconds": DAY_S}),
    ("POST", "/jobs/16/release", {"lease_token": TOKEN, "children": "resize", "enqueue": [{"queue": "photos"}] * 2}),
    ("POST", "/jobs/dequeue", {"queue": "photos", "lease_seconds": DAY_S}),
    ("POST", "/jobs/17/conclude", {"lease_token": TOKEN, "result": 640, "enqueue": [{"queue": "photos"}]}),
    ("PUT", "/quotas/chat*", {"max_bytes": 1_000_000}),
    ("PUT", "/jobs/enqueue", {"queue": "chat", "cost": 40, "on_failure": "apologise"}),
    ("POST", "/jobs/dequeue", {"queue": "chat", "lease_seconds": DAY_S}),
    ("POST", "/jobs/20/progress", {"lease_token": TOKEN, "output": [{"chunks": ["Forty", "-two."]}]}),
    ("POST", "/jobs/20/fail", {"lease_token": TOKEN, "error": "never", "retryable": False}),
    ("PATCH", "/queues/agents", {"max_steps_bytes": 2_000_000}),
    ("PUT", "/jobs/enqueue", {"queue": "agents", "on_failure": "refund", "order_key": "ann"}),
    ("POST", "/jobs/dequeue", {"queue": "agents", "lease_seconds": DAY_S}),
    ("POST", "/jobs/22/progress", {"lease_token": TOKEN, "steps": [{"name": "charge", "value": 1250}]}),
    ("POST", "/jobs/22/release", {"lease_token": TOKEN, "waits": [{"names": ["ok"], "answers_seen": 0}]}),
    ("POST", "/jobs/22/answer", {"name": "ok", "value": True}),
)


def main() -> None:
    """Store the data of the previous version."""
    commit = previous()
    with TemporaryDirectory() as scratch, closing(Ports()) as ports:
        data = Path(scratch, "data")
        version = Path(scratch, "version")
        version.mkdir()
        variables = variables_of(export(commit, version))
        with closing(Node(ports, Path(scratch, "log"), {"data_dir": str(data)}, variables)) as node:
            node.start_ready()
            assert node.status()["level_max"] == level_at(commit), "another version runs"
            _go_through(node)
            told = _told(node)
            backup = node.call("GET", "/cluster/backup").data
            node.stop()
        directory = KEPT / str(level_at(commit))
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        shutil.copytree(data / "journal", directory / "journal")
        (directory / "backup").write_bytes(backup)
        (directory / "told.json").write_text(json.dumps(told, indent=1, ensure_ascii=False) + "\n")


def _go_through(node: Node) -> None:
    token = 0
    for method, path, body in STEPS:
        said = {**body, "lease_token": token} if isinstance(body, dict) and "lease_token" in body else body
        answer = node.call(method, path, said)
        assert answer.status in {200, 201}, (method, path, answer)
        token = answer.body.get("lease_token", token)


def _told(node: Node) -> dict[str, Any]:
    """The answers about all jobs and the settings of queues, by path."""
    ids = range(1, node.call("GET", "/jobs/stats").body["total"] + 1)
    paths = [path for job_id in ids for path in (f"/jobs/{job_id}", f"/jobs/{job_id}/history")]
    told = {path: node.call("GET", path).body for path in paths}
    for path in ("/queues/default", "/queues/mail"):
        told[path] = {"settings": node.call("GET", path).body["settings"]}
    return told


if __name__ == "__main__":
    main()
