"""Follows `GET /events` on a real node."""

from __future__ import annotations

import json
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import urllib3

from tests.harness.processes import Node

PATIENCE_S = 30.0


class Stream:
    """A connection to `GET /events`. Each block it has received is parsed into {field: text}, without comments."""

    def __init__(self, answer: urllib3.BaseHTTPResponse) -> None:
        self.answer = answer
        self._blocks = self._parse()

    def _parse(self) -> Iterator[dict[str, str]]:
        rest = b""
        for part in self.answer.stream(65_536):
            *blocks, rest = (rest + part).split(b"\n\n")
            for block in blocks:
                lines = (line.partition(": ") for line in block.decode().split("\n") if not line.startswith(":"))
                yield {field: value for field, _, value in lines}

    def event(self) -> tuple[str, dict[str, Any]]:
        """The next event with data: its id and its data."""
        block = next(block for block in self._blocks if "data" in block)
        return block.get("id", ""), {"event": block.get("event"), **json.loads(block["data"])}

    def events(self, count: int) -> list[tuple[str, str, int]]:
        """The next events: (id, type, job id)."""
        found = [self.event() for _ in range(count)]
        return [(place, data["event"], data["id"]) for place, data in found]


@contextmanager
def following(node: Node, query: str = "", tls: ssl.SSLContext | None = None, **headers: str) -> Iterator[Stream]:
    """Follow a node's events."""
    with urllib3.PoolManager(retries=False, timeout=PATIENCE_S, ssl_context=tls) as http:
        answer = http.request("GET", f"{node.url}/events{query}", headers=headers, preload_content=False)
        try:
            assert answer.status == 200, answer.read()
            yield Stream(answer)
        finally:
            answer.close()


def given_life(node: Node) -> int:
    """A job that fails once and is then concluded."""
    job_id = int(node.call("PUT", "/jobs/enqueue", {"type": "mail"}).body["id"])
    node.ask("POST", "/jobs/dequeue", {}, headers={"Consumer-Id": "ada"})
    node.call("POST", f"/jobs/{job_id}/fail", {"error": "no", "retry_in_seconds": 0})
    node.call("POST", "/jobs/dequeue")
    node.call("POST", f"/jobs/{job_id}/conclude")
    return job_id


LIFE = ["enqueue", "hand_out", "retry_now", "hand_out", "conclude"]
