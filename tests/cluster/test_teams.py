"""On three nodes, one team floods its quota in every way, and another team notices nothing.

`FLOOD_SECONDS=300 .venv/bin/pytest -s --timeout 400 tests/cluster/test_teams.py` lets the flood go on for five minutes.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from typing import Any, Final

from tests.harness.fixtures import StartCluster
from tests.harness.processes import Node
from tests.server.web.callers import Callers

SECONDS: Final = float(os.environ.get("FLOOD_SECONDS", "0"))
QUOTA_A, QUOTA_B = 2_000_000, 8_000_000
ROUNDS_MIN: Final = 4
JOBS_OF_B_MAX: Final = 5_000
"""So many finished jobs fit into the quota of team B, which therefore deletes none of them itself."""
LARGE: Final = "x" * 200_000


class Team:
    """Sends the requests of one team to a node, and counts the responses by status or error code."""

    def __init__(self, node: Node, header: dict[str, str]) -> None:
        self._node, self._header = node, header
        self.responses: Counter[int | str] = Counter()

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        """The body of the response, or None for an error. A request that meets an election is repeated."""
        while True:
            answer = self._node.ask(method, path, body, self._header)
            if answer.status < 400:
                self.responses[answer.status] += 1
                return answer.body
            if answer.body["code"] not in {"no_leader", "outcome_unknown", "overloaded"}:
                self.responses[answer.body["code"]] += 1
                return None

    def take(self, queue: str) -> Callable[..., Any] | None:
        """Add a job to a queue and lease one. Returns a function that reports on it, or None if there was none."""
        self.ask("PUT", "/jobs/enqueue", {"queue": queue})
        jobs = self.ask("POST", "/jobs/dequeue", {"queue": queue, "count": 1})["jobs"]
        if not jobs:
            return None
        path, token = f"/jobs/{jobs[0]['id']}", jobs[0]["lease_token"]
        return lambda verb, **fields: self.ask("POST", f"{path}/{verb}", {"lease_token": token, **fields})


def flood(team: Team, number: int) -> int:
    """One round of all ways to take memory; returns the bytes taken. A purge then leaves room for the next round."""
    reports: list[tuple[str, dict[str, Any]]] = [
        ("conclude", {"result": LARGE}),
        ("conclude", {"enqueue": [{"queue": "a-heap", "payload": LARGE}]}),
        ("fail", {"error": LARGE, "retry_in_seconds": 0}),
        ("progress", {"log": ["x" * 1_000] * 100, "note": "x" * 1_000}),
        ("progress", {"steps": [{"name": f"step-{number}", "value": LARGE * 2}]}),
        ("release", {"children": f"parts-{number}", "enqueue": [{"queue": "a-heap", "payload": "x" * 2_000}] * 100}),
    ]
    held = [team.take("a-work") for _ in range(2 * len(reports))]
    for report, (verb, fields) in zip(held, reports * 2, strict=True):
        team.ask("PUT", "/jobs/enqueue", {"queue": "a-heap", "payload": LARGE})
        if report is not None:
            report(verb, **fields)
    team.ask("PUT", "/jobs/enqueue", [{"queue": f"a-{number}-{each}"} for each in range(20)])
    team.ask("PUT", "/jobs/enqueue", {"queue": "a-heap", "unique_key": str(number), "unique_seconds": 3_600})
    team.ask(
        "PUT", f"/schedules/a-{number % 20}", {"every_seconds": 1, "job": {"queue": "a-heap", "payload": "x" * 20_000}}
    )
    team.ask("PATCH", f"/queues/a-{number % 5}", {"labels": {"note": "x" * 16_000}})
    while team.ask("PUT", "/jobs/enqueue", [{"queue": "a-heap", "type": "tiny"}] * 20):
        pass
    for _ in range(3):
        for job in team.ask("POST", "/jobs/dequeue", {"queue": "a-heap", "types": ["tiny"], "count": 20})["jobs"]:
            team.ask("POST", f"/jobs/{job['id']}/release", {"lease_token": job["lease_token"]})
    taken_bytes: int = team.ask("GET", "/quotas")["quotas"][0]["bytes"]
    for report in filter(None, held):
        report("fail", retryable=False)
    team.ask("POST", "/queues/a-heap/purge")
    if number % 10 == 9:
        for queue in team.ask("GET", "/queues?limit=1000")["queues"][:200]:
            team.ask("POST", "/jobs/purge", {"filter": {"queue": queue["name"]}, "force": True})
    return taken_bytes


def test_a_flood_of_one_team_costs_another_nothing(start_cluster: StartCluster, tmp_path: Path) -> None:
    """Team B gets no refusal and keeps all its finished jobs. The cluster holds just both quotas with their margins."""
    callers = Callers(tmp_path)
    callers.add("admin", "admin")
    for name in "ab":
        callers.add(name, "operator", queues=(f"{name}-*",))
    cluster = start_cluster(3, tokens=str(callers.path), max_bytes=(QUOTA_A + QUOTA_B) * 5 // 4)
    admin, a, b = (Team(node, callers.header(name)) for node, name in zip(cluster.nodes, callers.secrets, strict=True))
    for pattern, max_bytes in (("a-*", QUOTA_A), ("b-*", QUOTA_B)):
        while admin.ask("PUT", f"/quotas/{pattern}", {"max_bytes": max_bytes}) is None:
            assert admin.responses.keys() <= {200, "not_upgraded"}
    finished: Counter[str] = Counter()

    def flood_on() -> int:
        until_s, most_bytes = time.monotonic() + SECONDS, 0
        for number in count():
            if number >= ROUNDS_MIN and time.monotonic() >= until_s:
                break
            most_bytes = max(most_bytes, flood(a, number))
        return most_bytes

    def work(verb: str, **fields: Any) -> None:
        if report := b.take("b-invoices"):
            finished[(report(verb, **fields) or {}).get("status", "refused")] += 1

    with ThreadPoolExecutor(1) as pool:
        flooding = pool.submit(flood_on)
        while not finished or not flooding.done():
            work("conclude", result="sent")
            work("fail", error="the bank is down", retryable=False)
            time.sleep(2 * max(SECONDS, 10) / JOBS_OF_B_MAX)

    kept = b.ask("GET", "/queues/b-invoices")["jobs"]
    print(f"A: {dict(a.responses)}, at most {flooding.result()} bytes; B: {dict(b.responses)}, {dict(finished)}")  # noqa: T201
    assert a.responses["queue_full"] > 0
    assert QUOTA_A < flooding.result() <= QUOTA_A * 5 // 4
    assert b.responses.keys() <= {200, 201}
    assert {status: kept[status] for status in finished} == finished
