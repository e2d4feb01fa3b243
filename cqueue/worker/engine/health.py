"""Tracks how each type of job fares in this worker, and steps back from a type that fails only here. Does no I/O.

The model is the outlier detection of Envoy: consecutive failures eject a host, for longer each time. The nodes say
whether another worker runs the type well; see `check_ins`. packages/javascript has the same rules. Times are monotonic.
"""

import math
from collections.abc import Collection
from typing import Final

from msgspec import Struct

from cqueue import logs
from cqueue.client.job_fields import FailedAttempt, Job
from cqueue.text.error_lines import folded, last_line

log = logs.of("cqueue.worker.engine")

FAILING_STREAK: Final = 2
FAILING_S: Final = 30.0
"""After so many failures in a row, the nodes prefer other workers for this long."""
SUSPECT_STREAK: Final = 5
"""After so many failures in a row, the worker steps back if another worker runs the type well."""
MIXED_STREAK: Final = 20
"""Replaces both numbers while a type has mixed outcomes: from a success after a failure, until so many successes.

Such a type has jobs that fail everywhere. Their retries come in waves, and so count only with a new error.
"""
PROBE_S_MIN: Final = 1.0
PROBE_S_MAX: Final = 10.0
"""The pause between two probes, the jobs that a worker takes after it has stepped back. Each pause is twice as long."""
LATELY_S: Final = 60.0
FORGET_S: Final = 600.0
"""A type is forgotten if no attempt has ended for `LATELY_S`, or for `FORGET_S` if the last attempt has failed."""
TYPES_MAX: Final = 1_000
"""Further types are not tracked. Source: docs/reference/api/statistics.md#post-consumerscheck-in."""
OWN_FAILURES_MAX: Final = 1_000
"""So many failed attempts are remembered as this worker's own. Names cannot tell, because workers may share a name."""


class _Record(Struct, gc=False):
    """The recent outcomes of one type.

    mixed: for how many more successes the outcomes count as mixed.
    streak: the failures since the last success that may be this worker's fault.
    excused: the other failures since then, of jobs that have failed in the same way at another worker.
    """

    mixed: int = 0
    streak: int = 0
    excused: int = 0
    ended_s: float = 0.0
    pause_s: float = 0.0


class Health:
    """The recent outcomes of each type. probes_s: when the next probe is due, for each type that has stepped back."""

    def __init__(self, *, may_step_back: bool) -> None:
        self._may_step_back = may_step_back
        self._records: dict[str, _Record] = {}
        self._own_failures: dict[tuple[int, int], None] = {}
        self.probes_s: dict[str, float] = {}

    @property
    def types(self) -> Collection[str]:
        """The types of which an attempt has ended lately."""
        return self._records.keys()

    def note(self, job: Job, now_s: float, *, has_failed: bool, error: str = "") -> None:
        """Count a success, or a failure with `error` that the handler has not asked for."""
        kind = job.type
        record = self._records.get(kind)
        if record is None:
            if len(self._records) >= TYPES_MAX:
                return
            record = self._records[kind] = _Record()
        if has_failed:
            self._note_failure(record, job, error, now_s)
            return
        record.ended_s = now_s
        if record.streak or record.excused:
            record.streak, record.excused, record.mixed = 0, 0, MIXED_STREAK
            self._resume(kind, "a job has succeeded")
        elif record.mixed:
            record.mixed -= 1

    def _note_failure(self, record: _Record, job: Job, error: str, now_s: float) -> None:
        alike = _failures_like(error, job)
        is_excused = any((job.id, each.attempt) not in self._own_failures for each in alike)
        self._own_failures[job.id, job.attempt] = None
        if len(self._own_failures) > OWN_FAILURES_MAX:
            del self._own_failures[next(iter(self._own_failures))]
        if alike and record.mixed and record.streak < MIXED_STREAK:
            return
        record.ended_s = now_s
        if is_excused:
            record.excused += 1
        else:
            record.streak += 1

    def is_suspect(self, kind: str) -> bool:
        """Whether the worker has to step back from a type, if another worker runs that type well."""
        record = self._records.get(kind)
        has_streak = record is not None and record.streak >= (MIXED_STREAK if record.mixed else SUSPECT_STREAK)
        return has_streak and self._may_step_back and kind not in self.probes_s

    def compare(self, ok_elsewhere: Collection[str], now_s: float) -> bool:
        """Step back or resume, by the types that other workers run well. Returns whether the worker steps back now."""
        for kind in [kind for kind in self.probes_s if kind not in ok_elsewhere]:
            self._resume(kind, "no other worker runs the type without failing")
        suspects = list(filter(self.is_suspect, ok_elsewhere))
        for kind in suspects:
            log.warning("worker_steps_back", type=kind, failures=self._records[kind].streak)
            self._records[kind].pause_s = PROBE_S_MIN
            self.probes_s[kind] = now_s + PROBE_S_MIN
        return bool(suspects)

    def _resume(self, kind: str, why: str) -> None:
        if self.probes_s.pop(kind, None) is not None:
            log.warning("worker_resumes", type=kind, why=why)

    def avoids(self, kind: str, now_s: float) -> bool:
        """Whether the worker wants no job of this type now."""
        return now_s < self.probes_s.get(kind, -math.inf)

    def admits(self, job: Job, now_s: float) -> bool:
        """Whether a job that has arrived may run. A probe never uses up the last retry of a job."""
        if job.type not in self.probes_s:
            return True
        if self.avoids(job.type, now_s):
            return False
        if job.attempt > 1 and job.attempt >= job.max_attempts:
            return False
        record = self._records[job.type]
        record.pause_s = min(2 * record.pause_s, PROBE_S_MAX)
        self.probes_s[job.type] = now_s + record.pause_s
        return True

    def put_off(self, kind: str, now_s: float) -> None:
        """Delay the next probe after a job was not admitted, because the worker would get the same job again."""
        if not self.avoids(kind, now_s):
            self.probes_s[kind] = now_s + self._records[kind].pause_s

    def states(self, now_s: float) -> dict[str, str]:
        """The state of each type, for a check-in. Old records are forgotten."""
        for kind, record in list(self._records.items()):
            if now_s > record.ended_s + (FORGET_S if record.streak or record.excused else LATELY_S):
                self._resume(kind, "no job of the type has ended for a long time")
                del self._records[kind]
        return {kind: self._state_of(kind, record, now_s) for kind, record in self._records.items()}

    def _state_of(self, kind: str, record: _Record, now_s: float) -> str:
        if kind in self.probes_s:
            return "stepped_back"
        streak_max = MIXED_STREAK if record.mixed else FAILING_STREAK
        if record.streak >= streak_max:
            return "failing" if self._may_step_back and now_s < record.ended_s + FAILING_S else "flaky"
        # Excused failures are no evidence that the worker runs the type well, either.
        return "flaky" if record.streak + record.excused >= streak_max else "ok"


def _failures_like(error: str, job: Job) -> list[FailedAttempt]:
    """The earlier failures of a job whose errors are in the same group as `error`."""
    if not job.errors:
        return []
    group = _error_group(error)
    return [each for each in job.errors if _error_group(each.error) == group]


def _error_group(error: str | None) -> str:
    return folded(last_line(error or ""))
