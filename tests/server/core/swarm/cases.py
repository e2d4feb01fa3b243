"""Draws one case from a seed: its features, its thresholds, and steps that steer towards backlogs and full limits."""

from __future__ import annotations

from random import Random
from typing import Any, NamedTuple, get_args

from cqueue.server.core.lifecycle.margin import was_refused
from cqueue.server.core.types import log_entry, queries
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL, level_of
from cqueue.server.core.types.jobs import FINISHED, IN_PROGRESS, has_failed
from tests.server.core.swarm.requests import Requests
from tests.server.core.swarm.validity import CURRENT
from tests.server.core.swarm.values import (
    END_THEMES,
    LIFE_THEMES,
    LIMIT_THEMES,
    ORDER_THEMES,
    REACHES,
    THEMES,
    THRESHOLDS,
)

START_MS = 1_800_000_000_000
WRAPPERS = {
    ops.Scoped: ("reach", "operation"),
    ops.Idempotent: ("key", "fingerprint", "operation", "caller", "awaited", "untraced"),
}
"""The operations that wrap another one, with the fields that `Case._wrapped` and `Run.resolve` fill in."""
OPERATIONS = [kind for kind in get_args(ops.Operation) if kind not in WRAPPERS]
QUERIES = (*get_args(queries.Query), *[queries.Explain, queries.ListJobs, queries.Preview] * 4)
SETTINGS = (ops.SetQueue, ops.SetLimit, ops.SetQuota, ops.SetBounds, ops.SetSchedule)
AREAS = (ORDER_THEMES, *[ORDER_THEMES + LIMIT_THEMES] * 2, *[LIFE_THEMES + END_THEMES] * 3, END_THEMES)
"""A run takes most of its themes from one of these areas."""
STORED_JOBS_MAX = 300
UNTIL_DUE = -1
"""A gap between two entries that lasts until the next timer fires."""


class Step(NamedTuple):
    """A call of the method `action` of a `Run`. The jobs that a step adds are named after its `number`."""

    action: str
    value: Any = None
    at_ms: int = START_MS
    number: int = 0


class Setup(NamedTuple):
    """The feature level at which a run begins, and its lowered constants by (module, name)."""

    level: int
    thresholds: dict[tuple[str, str], int]


class Case:
    """The random choices of one run. level: the feature level whose operations and fields the run may use."""

    def __init__(self, seed, level=LEVEL):
        self.rng = rng = Random(seed)  # noqa: S311 - a seed has to repeat its case
        area = rng.choice(AREAS)
        themes = rng.sample(area, rng.randint(1, len(area) // 3 + 1)) + rng.sample(THEMES, rng.choice((0, 1, 2, 4)))
        self.requests = Requests(rng, set(" ".join(themes).split()), rng.choice((0, 0, 0.03, 0.15)), level)
        self.weights = self._draw_weights()
        self.batches = rng.choice(((1,), (1,), (0, 1, 1, 2, 3), (1, 2, 5)))
        self.gaps_ms = [0, *rng.sample((0, 0, 1, 20, 100, 250, 1_000, 1_000, 3_000, 31_000, UNTIL_DUE), 3)]
        self.keyed, self.scoped = rng.choices((0, 0.4), (5, 1), k=2)
        self.length = rng.choice((50, 100, 100, 250))
        self.backlog = rng.choice((2, 6, 15, 15, 40))
        self.setup = Setup(LEVEL - (rng.random() < 0.15), self._draw_thresholds())
        self._first_kinds = [kind for kind in SETTINGS if kind in self.weights] * 2
        self._phase = list(self.weights.values())
        self._sent = []

    def _draw_weights(self):
        """How often the run sends each kind of operation."""
        rng = self.rng
        usual = {ops.Enqueue: (2, 5), ops.Dequeue: (3, 6, 12), ops.Conclude: (0, 2, 6), ops.SetQueue: (0, 0.3, 2)}
        weights = {kind: rng.choice(choices) for kind, choices in usual.items()}
        for kind in OPERATIONS:
            if kind.__name__ in self.requests.features or rng.random() < self.requests.stray + 0.08:
                is_frequent = kind in usual or issubclass(kind, ops.PerJob | ops.Erase)
                weights[kind] = rng.choice((1, 3, 6)) * (1 if is_frequent else 0.2)
        return weights

    def _draw_thresholds(self):
        share, lowered = self.rng.choice((0, 0.2, 0.7)), {}
        for module, words in THRESHOLDS.items():
            for name, _, value in (word.partition("=") for word in words.split()):
                # Timers that lag behind meet every other feature.
                if self.rng.random() < (4 * share if name == "DUE_JOBS_MAX" else share):
                    lowered[module, name] = int(value or self.rng.randint(1, 3))
        return lowered

    def steps(self, run):
        """Yield the steps. Each one depends on the state in which the earlier steps have left `run`."""
        rng, requests = self.rng, self.requests
        if rng.random() < 0.01:  # Such a run takes twenty times as long as others.
            yield from (Step("upgrade"), Step("fill_with_workflows", rng.getrandbits(32)), Step("purge"))
            return
        upgrade_at = rng.randrange(self.length)
        chances = {"restore": rng.choice((0, 0.02, 0.06)), "check": 0.008}
        if ops.ResumeAll in self.weights:
            chances["pause_all"] = rng.choice((0, 0.02))
        for number in range(1, self.length):
            yield self.entry(run, number)
            if rng.random() < 0.15:
                yield Step("ask", requests.make(rng.choice(QUERIES)), requests.now_ms + rng.choice((0, 2_000)))
            if rng.random() < 0.1:
                yield Step("wait", requests.make(ops.Dequeue))
            yield from (Step(action) for action, chance in chances.items() if rng.random() < chance)
            if number == 1 and ("fairness" in requests.features or rng.random() < 0.3):
                yield Step("restore")
            if number == upgrade_at:
                yield Step("upgrade")
            if len(run.state.jobs) > STORED_JOBS_MAX:
                break
        yield from map(Step, ("upgrade", "check"))
        if rng.random() < 0.6:
            yield Step("drain")
        yield Step("purge")

    def entry(self, run, number):
        """The step for the next log entry."""
        requests = self.requests
        requests.number += 1
        requests.now_ms = self._next_time(run)
        requests.jobs = _names_of_jobs(run, requests.now_ms)
        requests.is_setup = bool(self._first_kinds)
        held = requests.jobs["held"]
        if len(held) > 10 + self.backlog and self.rng.random() < 0.2:
            operations = [ops.Conclude([ops.Conclusion(name, CURRENT) for name in held[3:]])]
        else:
            operations = [self._wrapped(requests.make(kind)) for kind in self._kinds()]
        for name in requests.jobs["refused"] if ops.Outage not in map(type, operations) else ():  # as a worker would
            operations.append(ops.Release([ops.Held(name, CURRENT, 1_000)]))
        known = [operation for operation in operations if level_of(operation) <= requests.level]
        return Step("apply", sorted(known, key=log_entry.rank), requests.now_ms, number)

    def _next_time(self, run):
        now_ms = run.now_ms
        gap_ms = 700_000 if self.rng.random() < 0.003 else self.rng.choice(self.gaps_ms)
        if gap_ms == UNTIL_DUE:
            return max(now_ms, min(run.machine.next_due_ms() or 0, now_ms + 400_000))
        return now_ms + gap_ms

    def _kinds(self):
        """The kinds of the operations in the next entry."""
        rng = self.rng
        if self._first_kinds:
            return [self._first_kinds.pop()]
        if rng.random() < 0.03:  # a new phase, in which the queues may fill or run empty
            self._phase = [weight * rng.choice((0.05, 1, 1, 3)) for weight in self.weights.values()]
        kinds = rng.choices(list(self.weights), self._phase, k=rng.choice(self.batches))
        return [ops.Outage] if ops.Outage in kinds else list(map(self._steered, kinds))

    def _steered(self, kind):
        """Keep the waiting jobs near `backlog`. Without this, the queues would be empty most of the time."""
        jobs, draw = self.requests.jobs, self.rng.random
        waiting = len(jobs["live"]) - len(jobs["held"])
        if kind in {ops.Enqueue, ops.Spawn} and waiting > self.backlog and draw() < 0.9:
            kind = ops.Dequeue
        if issubclass(kind, ops.OnHeldJob) and not jobs["held"] and draw() < 0.8:
            kind = ops.Dequeue
        if kind is ops.Dequeue and waiting <= self.backlog // 2 and draw() < 0.7:
            kind = ops.Enqueue
        return kind

    def _wrapped(self, operation):
        """Sometimes add a scope or an idempotency key, or repeat an earlier request instead."""
        rng = self.rng
        if rng.random() < self.scoped and isinstance(operation, ops.PerJob | ops.Enqueue):
            operation = ops.Scoped(("*",) if hasattr(operation, "new_jobs") else rng.choice(REACHES), operation)
        if rng.random() >= self.keyed or not isinstance(operation, ops.ClientOperation):
            return operation
        self.requests.number += 1
        number = self.requests.number
        key, awaited = rng.choice(((f"k{number}", 0), (f"{'s' * 16}.{number}", max(number - 30, 1))))
        self._sent.append(ops.Idempotent(key, b"", operation, rng.choice(("", "ann")), awaited))
        return rng.choice(self._sent[-20:]) if rng.random() < 0.25 else self._sent[-1]


def _names_of_jobs(run, now_ms):
    jobs = [(run.names[job.id], job) for job in run.state.jobs]
    return {
        "any": [name for name, _ in jobs],
        "live": [name for name, job in jobs if job.status not in FINISHED],
        "held": [name for name, job in jobs if job.status == IN_PROGRESS],
        "due": [name for name, job in jobs if 0 < job.due_ms <= now_ms],
        "refused": [name for name, job in jobs if job.status == IN_PROGRESS and was_refused(run.state, job)],
        "failed": [name for name, job in jobs if job.details and has_failed(job)],
    }
