"""Remembers for the status which queues have lost DEAD jobs before the end of their retention time."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from cqueue.core.types import constants

Cause = Literal["retention_jobs", "memory"]


class EarlyDeletion(Struct, array_like=True, frozen=True, gc=False):
    """How many DEAD jobs a queue has lost without an hour's break, and when and why it lost the last one."""

    jobs: int
    at_ms: int
    cause: Cause

    def is_recent(self, now_ms: int) -> bool:
        """Whether the status still reports the deletion."""
        return now_ms < self.at_ms + constants.LATELY_MS

    def describe(self) -> str:
        """The detail of the problem in the status."""
        jobs = "1 dead job was" if self.jobs == 1 else f"{self.jobs:,} dead jobs were"
        limit = "--max-bytes or a quota" if self.cause == "memory" else "the queue's retention_jobs"
        return f"{jobs} deleted early, because {limit} was reached"


def note(by_queue: dict[str, EarlyDeletion], queue: str, cause: Cause, now_ms: int) -> None:
    """Count one deleted job. Beyond `constants.QUEUES_MAX` queues, the one with the oldest deletion is forgotten."""
    last = by_queue.pop(queue, None)
    earlier = last.jobs if last is not None and last.is_recent(now_ms) else 0
    by_queue[queue] = EarlyDeletion(earlier + 1, now_ms, cause)
    if len(by_queue) > constants.QUEUES_MAX:
        del by_queue[next(iter(by_queue))]
