"""Finds out which types of jobs fill the slots of a process with long runs. Does no I/O.

The worker samples its running jobs, so a quick job costs nothing here, and a run counts long before it ends.
packages/javascript has the same rules. Times are monotonic seconds.
"""

import math
from collections.abc import Iterable
from itertools import takewhile
from typing import Final, NamedTuple

from cqueue.client.models import Job
from cqueue.worker.engine.attempts import Attempt

LONG_S: Final = 1.0
"""A run is long from this age on. It counts for equally long after its end, until its successor can be long, too."""
SAMPLE_S: Final = 0.2
"""The least time between two samples, each of which may cover thousands of jobs."""
SATURATED_S: Final = 5.0
"""A process stays saturated until long runs have had at most a quarter of its slots for this long."""


class Run(NamedTuple):
    """A long run, when it was last seen, and its age at that time."""

    job: Job
    seen_s: float
    took_s: float


class LongRuns:
    """The long runs of a process. A batch is one run."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._runs: dict[object, Run] = {}
        self._sampled_s = self._saturated_until_s = -math.inf

    def sample(self, attempts: Iterable[Attempt], now_s: float) -> None:
        """Note the long runs among these attempts, which are in the order of their arrival."""
        if now_s < self._sampled_s + SAMPLE_S:
            return
        self._sampled_s = now_s
        self._runs = {key: run for key, run in self._runs.items() if now_s < run.seen_s + LONG_S}
        long_s = now_s - LONG_S
        old = takewhile(lambda attempt: attempt.taken_s <= long_s, attempts)
        running = (each for each in old if each.phase == "running")
        long_running = (each for each in running if 0 < each.begun_s <= long_s)
        runs = {each.batch or each: each for each in long_running}  # The jobs of a batch are one run.
        for key, attempt in runs.items():
            self._runs[key] = Run(attempt.job, now_s, now_s - attempt.begun_s)
        stays_saturated = self.is_saturated(now_s) and 4 * len(self._runs) > self._slots
        if stays_saturated or len(self._runs) >= self._slots:
            self._saturated_until_s = now_s + SATURATED_S

    def is_saturated(self, now_s: float) -> bool:
        """Whether long runs have filled all slots, and have kept many of them since."""
        return now_s < self._saturated_until_s

    @property
    def fill_most_slots(self) -> bool:
        """Whether more than half of the slots have long runs."""
        return 2 * len(self._runs) > self._slots

    def of_dominant_types(self) -> list[Run]:
        """The newest run of each type whose long runs have more than a quarter of the slots."""
        by_type: dict[str, list[Run]] = {}
        for run in self._runs.values():
            by_type.setdefault(run.job.type, []).append(run)
        return [runs[-1] for runs in by_type.values() if 4 * len(runs) > self._slots]
