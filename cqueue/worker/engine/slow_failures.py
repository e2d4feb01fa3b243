"""Keeps types of jobs that fail slowly, as when a service hangs, from filling all slots of a worker. Does no I/O.

These types share half of the slots, which are filled in the usual order. For the other slots, the worker first sends a
dequeue that leaves the failing types out. Only if that dequeue finds too few jobs do they get the remaining slots.
A process with a single slot divides its time instead: after a slow failure, other types come first for equally long.

A failing job never yields to a job of a worse `Rank`. A dequeue cannot filter by priority, so the worker gives such a
job back, and leaves its type out for a moment. packages/javascript has the same rules. Times are monotonic seconds.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct, msgpack

from cqueue.client.models import Job
from cqueue.worker.engine.health import TYPES_MAX
from cqueue.worker.plan import Plan

SLOW_S: Final = 0.25
"""A failure is slow if its attempt has taken at least this long."""
PAUSE_S: Final = 30.0
"""A type no longer counts as failing after this time without a slow failure, plus the duration of its last one."""
DRAINED_S: Final = 0.1
"""For how long the worker relies on a response that had too few healthy jobs."""
WORSE_S: Final = 1.0
"""For how long a type is left out after one of its jobs had a worse rank than the failing jobs."""

Rank = tuple[int, int]
"""The position of a job's queue in the worker's list, or 0 with weights, and the job's priority. Lower is better."""


class _Failing(Struct, array_like=True):
    """A type that fails slowly. rank: that of its last job. ended_s, took_s: describe its last slow failure."""

    rank: Rank
    ended_s: float
    took_s: float


class Request(Struct, frozen=True):
    """What the next dequeue may ask for. types: None for the usual types."""

    count: int
    types: list[str] | None = None


class SlowFailures:
    """The types that fail slowly in a worker process, and the dequeue in flight.

    failing: is empty most of the time, and then the other methods need not be called.
    _seen: {healthy type: the rank of its last job, and until when that rank counts}.
    _has_backlog: whether failing jobs may be ready, so that a usual dequeue must not ask for many jobs.
    _drained: the worst rank up to which no healthy job was ready, and until when that counts.
    _bound: for a dequeue of healthy jobs, the worst rank that it accepts; None for a usual dequeue.
    _room: for a usual dequeue, how many failing jobs it accepts if it gets all jobs that it has asked for.
    """

    def __init__(self, plan: Plan) -> None:
        settings = plan.settings
        self.is_on = not settings.never_step_back and settings.concurrency * settings.processes > 1
        self._slots, self._queues, self._note = settings.concurrency, plan.options["queues"], plan.shared_note
        self.failing: dict[str, _Failing] = {}
        if self._note is not None and (inherited := self._note.read()):
            self.failing = msgpack.decode(inherited, type=dict[str, _Failing])
        self._seen: dict[str, tuple[Rank, float]] = {}
        self._has_backlog = True
        self._drained: tuple[Rank, float] = ((0, 0), -math.inf)
        self._bound: Rank | None = None
        self._room = math.inf

    def note_failure(self, job: Job, ended_s: float, took_s: float) -> bool:
        """Count a failed attempt. Returns whether its type has not been failing slowly before."""
        is_new = job.type not in self.failing
        if took_s < SLOW_S or not self.is_on or (is_new and len(self.failing) >= TYPES_MAX):
            return False
        self.failing[job.type] = _Failing(self._rank_of(job), ended_s, took_s)
        self._has_backlog = True
        self._pass_on()
        return is_new

    def note_success(self, job: Job) -> None:
        """Let the type of a concluded job use all slots again."""
        if self.failing.pop(job.type, None) is not None:
            self._pass_on()

    def _pass_on(self) -> None:
        """Tell the processes that start later. A time limit or `max_jobs` may replace a process after each job."""
        if self._note is not None:
            self._note.write(msgpack.encode(self.failing))

    def forget_old(self, now_s: float) -> None:
        """Forget the types whose failures have paused, and the outdated ranks of healthy types."""
        self.failing = {kind: it for kind, it in self.failing.items() if now_s < it.ended_s + it.took_s + PAUSE_S}
        self._seen = {kind: seen for kind, seen in self._seen.items() if now_s < seen[1]}

    def choose(self, count: int, types: Iterable[str], held: Iterable[Job], free: int, now_s: float) -> Request:
        """Decide on the next dequeue. `refuse` has to follow with its jobs.

        count, types: what a usual dequeue would ask for. held: the jobs that run or wait. free: the free slots.
        """
        self.forget_old(now_s)
        self._bound, self._room = None, math.inf
        if not self.failing:
            return Request(count)
        room = self._share(now_s) - sum([job.type in self.failing for job in held])
        if room <= 0 and (healthy := self._healthy_types(list(types), now_s)):
            return Request(count, healthy)
        self._room = room if room > 0 else max(free, 0)
        return Request(min(count, self._room) if self._has_backlog else count)

    def _share(self, now_s: float) -> int:
        """How many slots the failing types may fill although healthy jobs are ready."""
        if self._slots > 1:
            return self._slots // 2
        return int(all(now_s >= each.ended_s + each.took_s for each in self.failing.values()))

    def _healthy_types(self, types: Collection[str], now_s: float) -> list[str]:
        """The types that come before the best failing jobs that have not yielded yet. Sets `_bound` to their rank."""
        drained, until_s = self._drained
        ranks = {each.rank for each in self.failing.values()}
        for bound in sorted([rank for rank in ranks if now_s >= until_s or rank > drained]):
            left_out = {kind for kind, each in self.failing.items() if each.rank >= bound}
            left_out.update([kind for kind, (rank, _) in self._seen.items() if rank > bound])
            if healthy := [kind for kind in types if kind not in left_out]:
                self._bound = bound
                return healthy
        return []

    def refuse(self, jobs: Sequence[Job], count: int, now_s: float) -> set[int]:
        """Learn from the response to a dequeue for `count` jobs. Returns the ids of the jobs to give back."""
        bound, room, is_full = self._bound, self._room, len(jobs) == count
        self._bound, self._room = None, math.inf
        failing = []
        for job in jobs:
            if job.type in self.failing:
                self.failing[job.type].rank = self._rank_of(job)
                failing.append(job.id)
            else:
                self._seen[job.type] = self._rank_of(job), now_s + WORSE_S
        if bound is None:
            self._has_backlog = bool(failing) or (self._has_backlog and not is_full)
            return set(failing[int(room) :]) if is_full and len(failing) > room else set()
        worse = {job.id for job in jobs if self._rank_of(job) > bound}
        if worse or not is_full:
            self._drained = bound, now_s + DRAINED_S
        return worse

    @property
    def left_out(self) -> list[str]:
        """The types that a dequeue may leave out, although the worker takes them."""
        return [*self.failing, *self._seen]

    def _rank_of(self, job: Job) -> Rank:
        queues = self._queues
        is_listed = not isinstance(queues, Mapping) and job.queue in queues
        return list(queues).index(job.queue) if is_listed else 0, job.priority
