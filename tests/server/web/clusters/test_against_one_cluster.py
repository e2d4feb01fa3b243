"""Random calls at the nodes of two clusters are answered as the same calls at one cluster that has all queues.

`CLUSTER_SEEDS=100-200` runs these seeds. A failure names its seed, and the calls until then.
"""

from __future__ import annotations

import os
import random
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any, Final

import pytest

from tests.harness.processes import Node, Ports
from tests.server.web.clusters.two_clusters import Two
from tests.support import eventually

FIRST, LAST = map(int, os.environ.get("CLUSTER_SEEDS", "1-8").split("-"))
CALLS: Final = 80
CONFLICT: Final = 409
VARYING: Final = re.compile(
    r"index|bytes|totals|rates|lease_token|until|.*_at|tries|.*_seconds|at|instance|request_id|next_run.*"
)
"""Fields with times, tokens and the like, and the counters and bytes of attempts that were taken back."""
LATE: Final = {"kind": "fixed", "seconds": 3600}
"""Failed jobs are not ready again during the test."""
NO_TOKEN: Final = 10**15 - 1
"""No lease has it."""

Call = tuple[str, str, Any]


class World:
    """The clusters that answer. ids: of the jobs, in the order in which they were added. tokens: of their leases."""

    def __init__(self, nodes: list[Node]) -> None:
        self._nodes = nodes
        self.ids: list[int] = []
        self.tokens: dict[int, int] = {}

    def ask(self, node: int, call: Call, headers: dict[str, str]) -> tuple[int, Any]:
        """The answer of one of the nodes, without what differs from run to run."""
        method, path, body = call
        answer = self._nodes[node % len(self._nodes)].ask(method, path, body, headers)
        found = answer.body if answer.data else None
        if path == "/jobs/enqueue" and answer.status == 201:
            # A repeated request answers with the same ones.
            self.ids += [job_id for job_id in found.get("ids") or [found["id"]] if job_id not in self.ids]
        return answer.status, self._plain(found)

    def leased(self, queues: list[str]) -> list[int]:
        """The number of jobs in progress in each of these queues."""
        paths = [f"/jobs/count?queue={queue}&status=IN_PROGRESS" for queue in queues]
        return [self._nodes[0].call("GET", path).body["matched"] for path in paths]

    def _plain(self, value: Any, name: str = "") -> Any:
        if isinstance(value, dict):
            if "lease_token" in value and value.get("id") in self.ids:
                self.tokens[self.ids.index(value["id"])] = value["lease_token"]
            if value.get("status") == "QUEUED":
                # One cluster hands out the next job before it knows whether the last one can be settled. If it takes
                # that job back, the progress of earlier attempts is gone.
                value = value | {"progress": None}
            if value.get("code") == "lease_lost":
                value = value | {"detail": ""}  # names a token
            return {key: self._plain(each, key) for key, each in value.items() if not VARYING.fullmatch(key)}
        if isinstance(value, list):
            # A cluster knows the consumers that have asked it for jobs.
            return [self._plain(each, name) for each in value if each != "no_consumer"]
        if isinstance(value, str):
            return re.sub(r"(?<=job[ /])\d+", lambda found: self._plain(int(found[0]), "id"), value)
        return f"#{self.ids.index(value)}" if name in {"id", "ids", "held_by"} and value in self.ids else value


@pytest.fixture(scope="module")
def worlds(subprocesses: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[], tuple[World, World]]]:
    """Makes two clusters, and one that has all queues."""
    with ExitStack() as cleanup:
        ports = Ports()
        cleanup.callback(ports.close)
        directory = tmp_path_factory.mktemp("worlds")
        two, one = Two(directory, ports), Node(ports, directory / "one.log", {})
        for node in (two.north, two.south, one):
            cleanup.callback(node.close)
        two.start_ready()
        one.start_ready()
        yield lambda: (World([two.north, two.south]), World([one]))


class Calls:
    """Makes random calls about the queues of one seed. Each is a function, as ids and tokens are those of a world."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)  # noqa: S311 - no secrets
        self.queues = [f"{place}{seed}-{name}" for place in ("", "south-") for name in "ab"]
        self.jobs = 0

    def next(self) -> Callable[[World], Call]:
        """Make a call."""
        kinds = [self._enqueue, self._dequeue, self._settle, self._settle_many, self._read, self._manage]
        return self.random.choices(kinds, (5, 5, 5, 3, 4, 3))[0]()

    def _some(self, most: int) -> list[int]:
        return self.random.sample(range(self.jobs), min(self.jobs, self.random.randint(1, most)))

    def _enqueue(self) -> Callable[[World], Call]:
        queue, count = self.random.choice(self.queues), self.random.randint(1, 4)
        options = self.random.choice([{}, {"priority": 1}, {"payload": {"next": 1.10}}, {"tags": {"a": "b"}}])
        jobs = [{"queue": queue, "max_attempts": 2, "backoff": LATE, **options} for _ in range(count)]
        self.jobs += count
        return lambda _: ("PUT", "/jobs/enqueue", jobs if count > 1 else jobs[0])

    def _wish(self) -> dict[str, Any]:
        queues = self.random.sample(self.queues, self.random.randint(1, len(self.queues)))
        count = self.random.choice([{}, {}, {"count": self.random.randint(1, 5)}])
        return {"queues": queues, "wait": 0, **count}

    def _dequeue(self) -> Callable[[World], Call]:
        wish = self._wish()
        return lambda _: ("POST", "/jobs/dequeue", wish)

    def _following(self) -> dict[str, Any]:
        return self.random.choice([{}, {"next": self._wish()}])

    def _settle(self) -> Callable[[World], Call]:
        if not self.jobs:
            return self._enqueue()
        [job], verb = self._some(1), self.random.choice(["conclude", "fail", "release", "extend", "progress"])
        more = {"extend": {"lease_seconds": 600}, "progress": {"percent": 5}}.get(verb) or self._following()
        return lambda world: (
            "POST",
            f"/jobs/{world.ids[job]}/{verb}",
            {"lease_token": world.tokens.get(job, NO_TOKEN), **more},
        )

    def _settle_many(self) -> Callable[[World], Call]:
        if not self.jobs:
            return self._enqueue()
        jobs, verb = self._some(4), self.random.choice(["conclude", "fail", "release", "cancel", "redrive", "answer"])
        others: dict[str, Any] = {"cancel": {}, "redrive": {}, "answer": {"name": "a", "value": len(jobs)}}
        more = others[verb] if verb in others else self._following()
        return lambda world: ("POST", f"/jobs/{verb}", {"ids": [world.ids[job] for job in jobs], **more})

    def _read(self) -> Callable[[World], Call]:
        queue = self.random.choice(self.queues)
        if self.random.random() < 0.5 or not self.jobs:
            path = self.random.choice([f"/queues/{queue}", f"/jobs?queue={queue}", f"/jobs/count?queue={queue}&type=x"])
            return lambda _: ("GET", path, None)
        [job], what = self._some(1), self.random.choice(["", "/log", "/explain", "/parents", "/graph"])
        return lambda world: ("GET", f"/jobs/{world.ids[job]}{what}", None)

    def _manage(self) -> Callable[[World], Call]:
        # Slots are multiples of the interval since 1970, so a short one may fall into the test and add unknown jobs.
        queue, seconds = self.random.choice(self.queues), self.random.randint(3600, 7200) * 4_000
        if self.jobs and self.random.random() < 0.3:
            [job] = self._some(1)
            verb, body = self.random.choice([("purge", None), ("update", {"priority": 1}), ("cancel", None)])
            return lambda world: ("POST", f"/jobs/{world.ids[job]}/{verb}", body)
        calls: list[Call] = [
            ("PATCH", f"/queues/{queue}", {"max_in_progress": self.random.randint(2, 9)}),
            ("POST", f"/queues/{queue}/pause", None),
            ("POST", f"/queues/{queue}/resume", None),
            ("POST", f"/queues/{queue}/resume", None),
            ("POST", f"/queues/{queue}/redrive", None),
            ("DELETE", f"/queues/{queue}", None),
            ("POST", "/jobs/cancel", {"filter": {"queue": queue}}),
            ("PUT", f"/schedules/{queue}", {"every_seconds": seconds, "job": {"queue": queue}}),
            ("GET", f"/schedules/{queue}", None),
            ("DELETE", f"/schedules/{queue}", None),
        ]
        call = self.random.choice(calls)
        return lambda _: call


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_two_clusters_answer_as_one(worlds: Callable[[], tuple[World, World]], seed: int) -> None:
    """Apart from ids and times."""
    both, calls, done = worlds(), Calls(seed), []
    for number in range(CALLS):
        make, node = calls.next(), calls.random.randrange(2)
        headers = calls.random.choice([{}, {}, {}, {"Idempotency-Key": f"{seed}-{number}"}])
        sent = [make(world) for world in both]
        for _ in range(1 + len(headers)):  # with a key, it is repeated
            two, one = (world.ask(node, call, headers) for world, call in zip(both, sent, strict=True))
            done.append(f"node {node}: {sent[1]} {headers} -> {one}")
            if two != one:
                pytest.fail("\n".join([*done, f"two clusters: {two}", f"seed {seed}"]))
            if one[0] == CONFLICT and "next" in str(sent):
                # The first part was refused, so the next jobs are given back, which happens after the answer.
                eventually(lambda: both[0].leased(calls.queues) == both[1].leased(calls.queues))
