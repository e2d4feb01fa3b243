"""The first phase of the check of progress: under standing backlogs, every class of jobs gets its share of a limit.

Jobs that keep returning, after a failure, a sleep or a lost lease, must not keep a newer job waiting either.

The check counts what consumers receive, and knows nothing of how the queue decides. It runs on a healthy cluster of its
own, because the cluster of the faults has room for only a few jobs, and may still have an old feature level.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from itertools import permutations
from random import Random
from typing import Any, Final, NamedTuple

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.jobs import GroupKeys, Job, Options
from cqueue.server.core.types.results import Dequeued
from cqueue.server.core.types.settings import LimitSettings
from cqueue.server.node import ipc
from tools.simulation.cluster import Setup
from tools.simulation.scenario_steps import Stage
from tools.simulation.workload import Request, decode, encode, submit

SHARE_MIN: Final = 0.5
"""The part of its fair share that each class of jobs with a consumer must get."""
USE_MIN: Final = 0.8
"""The part of the limit that must be used."""
WARM_UP_S: Final = 1.0
MEASURED_S: Final = 6.0
POLL_S: Final = 0.15
LINK_S_MAX: Final = 0.006
BACKLOG: Final = 100
"""The jobs of each class: more than the limit lets through during the check."""
RATE: Final = 8
CONCURRENCY: Final = 4
COST: Final = 100
LIMITS: Final = {"max_in_progress": CONCURRENCY, "rate_milli": RATE * 1_000, "cost_milli": RATE * COST * 1_000}
IDLE_QUEUES: Final = tuple(f"idle{number}" for number in range(40))
RETURNING: Final = 12
RUN_MS: Final = 500
"""So many jobs keep returning, and each runs this long. A pass over them takes longer than their delay."""
RUNS_MAX: Final = 2
"""How often each returning job may run before a newer job: once in its turn, and once after its first return."""
FREE_SLEEPS: Final = 5
"""So many sleeps of each job allow a further run."""


class JobClass(NamedTuple):
    """Jobs that are alike. weight: their units of a shared limit. share: their part of the jobs, relative to others."""

    queue: str
    type: str
    weight: int = 1
    share: int = 1


class _Trial:
    """A cluster with one limit, and the jobs that its consumers have run.

    runs: (job type, start, end) of each job, in simulated seconds.
    has_workers: whether each consumer is a pair of workers, which send their load to any node, as behind a proxy.
    """

    def __init__(self, seed: int) -> None:
        self.stage = stage = Stage(seed, Setup(5 if seed % 4 == 0 else 3, durable=False))
        self.world, self.rng = stage.world, stage.world.random
        self.owner = self.rng.choice(("shared limit", "shared limit", "queue", "limit key"))
        self.setting = self.rng.choice(list(LIMITS))
        self.is_rate = self.setting != "max_in_progress"
        self.has_workers = seed % 3 == 0
        self.runs: list[tuple[str, float, float]] = []
        stage.open()
        stage.network.slow = {link: self.rng.uniform(0, LINK_S_MAX) for link in permutations(stage.ids, 2)}

    def send(
        self, operation: ops.Operation, node: str = "", then: Callable[[Any], None] = lambda _: None, wait_ms: int = 0
    ) -> None:
        """Send an operation to a node, by default to the leader, and pass its result to `then`."""
        request = Request(0, node or self.stage.ids[0], operation, self.world.now_s)
        submit(self.stage.cluster, request, wait_ms, lambda done: self.world.after(0.0005, then, decode(done.body)))

    def set_limit(self) -> None:
        """Define the limit. The limit of a queue or a key is in the queue `a`."""
        settings: dict[str, Any] = {"key_" * (self.owner == "limit key") + self.setting: LIMITS[self.setting]}
        is_shared = self.owner == "shared limit"
        self.send(ops.SetLimit("api", LimitSettings(**settings)) if is_shared else ops.SetQueue("a", **settings))

    def start_consumers(self) -> list[JobClass]:
        """Start one consumer for all classes of jobs, or one for each class. Returns the classes."""
        rng, is_shared = self.rng, self.owner == "shared limit"
        if is_shared and rng.choice((True, False, False)):
            for name in IDLE_QUEUES:
                self.send(ops.SetQueue(name))
            self._consume(queues=("a", "b", *IDLE_QUEUES), weights=(3, 1))
            return [JobClass("a", "A", share=3), JobClass("b", "B")]
        # Under a concurrency limit, units stay free while a heavy job waits for the rest.
        weights = (1, 1, 2) if is_shared and self.is_rate else (1,)
        kinds = rng.choice(("AB", "ABC"))
        classes = [JobClass(rng.choice("abc") if is_shared else "a", kind, rng.choice(weights)) for kind in kinds]
        for each in classes:
            self._consume(queues=(each.queue,), **rng.choice(({"types": (each.type,)}, {"tags": {"to": each.type}})))
        return classes

    def _consume(self, **wanted: Any) -> None:
        style = self.rng.choice(("waits", "takes next", "takes next", "polls"))
        names = [f"worker {self.rng.getrandbits(32)}" for _ in range(2)] if self.has_workers else [None]
        for name in names:
            _Consumer(self, self.rng.choice(self.stage.ids), style, wanted | {"consumer": name}).ask()

    def enqueue(self, jobs: JobClass) -> None:
        """Add the backlog of a class."""
        keys = {"shared limit": GroupKeys(shared="api", weight=jobs.weight), "limit key": GroupKeys(limit="host")}
        options = Options(group_keys=keys.get(self.owner), cost=COST, tags={"to": jobs.type})
        self.send(ops.Enqueue([ops.NewJob(jobs.type, b"1", jobs.queue, options)] * BACKLOG))

    def use(self, classes: list[JobClass], from_s: float) -> float:
        """The part of the limit that the jobs have used from `from_s` until now."""
        if self.is_rate:
            units = {each.type: each.weight if self.setting == "rate_milli" else 1 for each in classes}
            return sum(units[kind] for kind, start_s, _ in self.runs if start_s >= from_s) / (RATE * MEASURED_S)
        busy_s = sum(max(min(end_s, self.world.now_s) - max(start_s, from_s), 0) for _, start_s, end_s in self.runs)
        return busy_s / (CONCURRENCY * MEASURED_S)


@dataclass
class _Consumer:
    """A steady consumer, which could use the whole limit by itself. wanted: the fields of its dequeues."""

    trial: _Trial
    node: str
    style: str
    wanted: dict[str, Any]
    free: int = CONCURRENCY
    is_asking: bool = False
    sequence: int = 0

    def _choose_node(self, *, dequeues: bool, ended: int = 0) -> None:
        """If this consumer is a worker, choose the node for its next request, and send its load there."""
        if not self.trial.has_workers:
            return
        self.node = self.trial.rng.choice(self.trial.stage.ids)
        self.sequence += 1
        key = ipc.key_of(ops.Dequeue(1, **self.wanted)) if dequeues else None
        busy = max(CONCURRENCY - self.free - ended, 0)
        if replica := self.trial.stage.cluster.nodes[self.node].replica:
            replica.roster.note_load(ipc.Load(self.wanted["consumer"], busy, CONCURRENCY, key, ended, self.sequence))

    def ask(self) -> None:
        """Ask for as many jobs as the consumer has free slots, unless it is asking already."""
        if self.free and not self.is_asking:
            self.is_asking = True
            wait_ms = 0 if self.style == "polls" else 20_000
            self._choose_node(dequeues=True)
            self.trial.send(ops.Dequeue(self.free, **self.wanted), self.node, self._receive, wait_ms)

    def _receive(self, result: Dequeued) -> None:
        self._run(result.jobs)
        self.trial.world.after(0 if result.jobs else POLL_S, self._ask_again)

    def _ask_again(self) -> None:
        self.is_asking = False
        self.ask()

    def _run(self, jobs: list[Job]) -> None:
        trial, now_s = self.trial, self.trial.world.now_s
        self.free -= len(jobs)
        for job in jobs:
            run_s = trial.rng.uniform(0.7, 1.3) * (0.1 if trial.is_rate else 0.7)
            trial.runs.append((job.type, now_s, now_s + run_s))
            trial.world.after(run_s, self._conclude, job)

    def _conclude(self, job: Job) -> None:
        report = ops.Conclude([ops.Conclusion(job.id, job.lease_token)])
        self._choose_node(dequeues=self.style == "takes next", ended=1)
        if self.style == "takes next":
            self.trial.send(report, self.node)
            self.trial.send(ops.Dequeue(1, **self.wanted), self.node, lambda result: self._free_slot(result.jobs))
        else:
            self.trial.send(report, self.node, lambda _: self._free_slot([]))

    def _free_slot(self, next_jobs: list[Job]) -> None:
        self.free += 1
        self._run(next_jobs)
        self.ask()


def check(seed: int) -> list[str]:
    """Run the backlogs and consumers that the seed chooses, and return the violations as sentences."""
    trial = _Trial(seed)
    trial.set_limit()
    classes = trial.start_consumers()
    abandoned = JobClass("abandoned" if trial.owner == "shared limit" else "a", "abandoned")
    for jobs in (*classes, abandoned):
        trial.stage.run(0.05)
        trial.enqueue(jobs)
    trial.send(ops.Dequeue(BACKLOG, 1_000, queues=(abandoned.queue,), types=(abandoned.type,)))  # and never again
    trial.stage.run(WARM_UP_S)
    from_s = trial.world.now_s
    trial.stage.run(MEASURED_S)

    served = Counter(kind for kind, start_s, _ in trial.runs if start_s >= from_s)
    least = SHARE_MIN * served.total() / sum(each.share for each in classes)
    limit = f"{trial.setting} of a {trial.owner}"
    violations = [
        f"under backlogs at {limit}, {each} got {served[each.type]} of {served.total()} jobs"
        for each in classes
        if served[each.type] < least * each.share
    ]
    if (use := trial.use(classes, from_s)) < USE_MIN:
        violations.append(f"under backlogs, only {use:.0%} of {limit} was used")
    return violations + trial.stage.cluster.violations + _check_returns(trial.rng)


def _check_returns(rng: Random) -> list[str]:
    """Let one consumer return every job of a backlog again and again, and count the runs before a newer job starts."""
    machine, now_ms = StateMachine(), RUN_MS

    def perform(operation: ops.Operation) -> Any:
        entry = log_entry.stamp(log_entry.encode(0, 0, 0, [encode(operation)]), now_ms, LEVEL)
        [result] = machine.apply(machine.applied_index + 1, entry).results or []
        return result

    tags = rng.choice((None, {"to": "ada"}))
    options = Options(max_attempts=100, tags=tags, group_keys=rng.choice((None, GroupKeys("ada"), GroupKeys("", "b"))))
    perform(ops.SetQueue("a", ageing_ms=rng.choice((0, 1_000))))
    perform(ops.Enqueue([ops.NewJob(kind, b"1", "a", options) for kind in ["returning"] * RETURNING + ["newer"]]))
    sleeps: Counter[int] = Counter()
    run = 0
    while run <= RUNS_MAX * RETURNING + sleeps.total():
        run += 1
        now_ms += RUN_MS
        [job] = perform(ops.Dequeue(1, 2 * RUN_MS, queues=("a",), tags=tags)).jobs
        if job.type == "newer":
            return []
        sleep = ops.Release([ops.Held(job.id, job.lease_token, RUN_MS, f"sleep {run}")])
        ways: tuple[ops.Operation, ...] = (
            ops.Fail([ops.FailedAttempt(job.id, job.lease_token, retry_in_ms=RUN_MS)]),
            ops.Release([ops.Held(job.id, job.lease_token, RUN_MS)]),
            sleep,
            ops.Extend([ops.Extension(job.id, job.lease_token, RUN_MS)]),  # and then the lease is lost
        )
        way = rng.choice(ways)
        if way is sleep and sleeps[job.id] < FREE_SLEEPS:
            sleeps[job.id] += 1
        perform(way)
    return [f"a newer job still waits after {RUNS_MAX} runs for each of {RETURNING} jobs that keep returning"]
