"""Remembers for the status which queues have lost jobs early that an operator could have redriven."""

from typing import Literal

from msgspec import Struct

from cqueue.server.core.types import constants

Cause = Literal["retention_jobs", "memory"]


class EarlyDeletion(Struct, array_like=True, frozen=True, gc=False):
    """How many jobs a queue has lost without an hour's break, and when and why it lost the last one.

    stopped: how many of these jobs were EXPIRED or CANCELLED. The others were DEAD.
    """

    jobs: int
    at_ms: int
    cause: Cause
    stopped: int = 0

    def is_recent(self, now_ms: int) -> bool:
        """Whether the status still reports the deletion."""
        return now_ms < self.at_ms + constants.LATELY_MS

    def describe(self) -> str:
        """The detail of the problem in the status."""
        counts = {"dead": self.jobs - self.stopped, "expired or cancelled": self.stopped}
        kinds = " and ".join(f"{count:,} {kind}" for kind, count in counts.items() if count)
        jobs = f"{kinds} job was" if self.jobs == 1 else f"{kinds} jobs were"
        limit = "--max-bytes or a quota" if self.cause == "memory" else "the queue's retention_jobs"
        return f"{jobs} deleted early, because {limit} was reached"


def note(by_queue: dict[str, EarlyDeletion], queue: str, cause: Cause, now_ms: int, *, is_dead: bool = True) -> None:
    """Count one deleted job. Beyond `constants.QUEUES_MAX` queues, the one with the oldest deletion is forgotten."""
    last = by_queue.pop(queue, None)
    if last is None or not last.is_recent(now_ms):
        last = EarlyDeletion(0, now_ms, cause)
    by_queue[queue] = EarlyDeletion(last.jobs + 1, now_ms, cause, last.stopped + (not is_dead))
    if len(by_queue) > constants.QUEUES_MAX:
        del by_queue[next(iter(by_queue))]
