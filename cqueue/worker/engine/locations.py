"""Tells an operator where a job's code is: while the job runs for long, and when it is stopped.

    a long run    a check-in brings the frames to the nodes, which keep them only in memory, for `explain`
    a timeout     the frames follow the error, whether the worker or its lease keeper reports it
    a cancel      the frames go into the job's log, because the job gets no error
    a shutdown    the same

The lease keeper has no codecs. So a worker with codecs gives it no frames, and also logs those of a timeout.

While a handler holds the GIL, nothing here runs. So a location carries the time at which it was read, and not the time
at which it has finally left the process.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

from cqueue.client.requests.request import Request
from cqueue.client.values.values import encode
from cqueue.worker.engine.attempts import Attempt, Attempts
from cqueue.worker.engine.courier import REPORT_BYTES_MAX, Courier
from cqueue.worker.engine.decisions import FAILURES
from cqueue.worker.engine.executors import Executors
from cqueue.worker.engine.frames import Frames
from cqueue.worker.engine.lease_keeper import JOBS_MAX, by_cluster
from cqueue.worker.handler_run import Reason
from cqueue.worker.plan import Plan

LOCATE_S: Final = 20.0
"""A run is located at this age."""
AGAIN_S: Final = 40.0
"""The time between two locations of a run. Nodes keep a location for a minute, so a request may fail a few times."""
ROUND_S: Final = 4.0
"""The time between two searches for runs that are due."""
LEVEL: Final = 18
"""Older nodes reject a check-in with locations."""
HEADINGS: Final[dict[Reason, str]] = {
    "cancelled": "the job was cancelled while its task was here:",
    "stopping": "the worker's grace period ended while the task was here:",
    "timed_out": "the time limit passed while the task was here:",
}


class Locations:
    """Locates the attempts of one engine, in the engine's thread.

    level: returns the feature level of the cluster.
    log: adds lines to the log of a job, ahead of the job's outcome.
    """

    def __init__(
        self,
        plan: Plan,
        executors: Executors,
        courier: Courier,
        level: Callable[[], Awaitable[int]],
        log: Callable[[Attempt, Reason, Sequence[str]], None],
    ) -> None:
        self._executors, self._courier, self._level, self._log = executors, courier, level, log
        self._held: Attempts = executors.held
        self._has_codecs = plan.codecs is not None and bool(plan.codecs.chain)
        self._frames: Frames | None = None
        self._next_round_s = 0.0
        self._sending: set[int] = set()
        """The clusters to which locations are under way."""

    def note_stop(self, attempt: Attempt, reason: Reason) -> None:
        """Record where a handler is, just before it is asked to stop."""
        if reason not in HEADINGS or not _is_running(attempt):
            return
        frames = self._frames_after(attempt.begun_s).of(attempt)
        if not frames:
            return
        attempt.frames = frames
        if reason != "timed_out" or self._has_codecs:
            self._log(attempt, reason, [HEADINGS[reason], *frames.split("\n")])
        else:
            self._held.table.set_frames(attempt.row, attempt.job.lease_token or 0, frames)

    def check(self, now_s: float) -> None:
        """Send the locations that are due, if it is time to look for them."""
        if now_s < self._next_round_s:
            return
        self._next_round_s = now_s + ROUND_S
        due_s = now_s - LOCATE_S
        old = takewhile(lambda attempt: attempt.taken_s <= due_s, self._held)
        long_runs = (each for each in old if _is_running(each) and each.begun_s <= due_s)
        due = [each for each in long_runs if not each.located_s or each.located_s <= now_s - AGAIN_S]
        for cluster, attempts in by_cluster(due, lambda attempt: attempt.job.id).items():
            if cluster not in self._sending:
                self._sending.add(cluster)
                self._courier.start(self._send(cluster, attempts))

    def _frames_after(self, begun_s: float) -> Frames:
        """Read the threads and tasks only once if many attempts are stopped in one iteration of the event loop."""
        loop = self._courier.loop
        if self._frames is None or self._frames.at_s <= begun_s:
            now_s = loop.time()
            self._frames = Frames(self._executors.coroutines.all_tasks(), now_s)
            loop.call_soon(setattr, self, "_frames", None)
        return self._frames

    async def _send(self, cluster: int, attempts: Sequence[Attempt]) -> None:
        try:
            with suppress(*FAILURES):  # The attempts stay due.
                if await self._level() >= LEVEL:
                    await self._locate(attempts)
        finally:
            self._sending.discard(cluster)

    async def _locate(self, attempts: Sequence[Attempt]) -> None:
        now_s = self._courier.loop.time()
        items = [item for attempt in attempts if (item := self._item_of(attempt))]
        for some in _parts_of(items):
            await self._courier.send(Request("POST", "/consumers/check-in", bytes, encode({"jobs": some})))
        for attempt in attempts:
            attempt.located_s = now_s

    def _item_of(self, attempt: Attempt) -> dict[str, Any] | None:
        frames = self._frames_after(attempt.begun_s)
        text = frames.of(attempt)
        return attempt.item({"frames": text, "held_seconds": round(frames.at_s - attempt.taken_s, 3)}) if text else None


def _is_running(attempt: Attempt) -> bool:
    return attempt.phase == "running" and attempt.begun_s > 0


def _parts_of(items: Sequence[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """Divide locations into requests. Half of a request's size is left for what JSON and codecs add."""
    part: list[dict[str, Any]] = []
    size_bytes = 0
    for item in items:
        part.append(item)
        size_bytes += len(item["frames"].encode())
        if size_bytes >= REPORT_BYTES_MAX // 2 or len(part) == JOBS_MAX:
            yield part
            part, size_bytes = [], 0
    if part:
        yield part
