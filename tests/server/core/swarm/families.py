"""Fills a cluster with workflows of three levels until it refuses, and checks that all of them finish.

Each family fits into the margin. The seed draws the shape of the families, their queues and keys, and the workers.
"""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from cqueue.server.core.lifecycle.margin import NO_CAPACITY
from cqueue.server.core.memory.job_memory import CHILD_BYTES, RESERVED_FOR_NEW_BYTES, needed_by
from cqueue.server.core.state.margin import Size
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import GroupKeys, Options
from cqueue.server.core.types.results import Refusal
from tests.server.core.swarm.endings import DAY_MS, wait_for_timer

NO_ROOM_MS = 5_000
"""The delay with which the workers give back a job whose new jobs were refused."""
STALLED_MS = 600_000
"""A run fails if no job concludes for this long."""


class Level(NamedTuple):
    """The jobs of one level. Each adds `width` jobs under each of its `steps`; the step "" stands for next jobs."""

    job: ops.NewJob
    width: int
    steps: tuple[str, ...]


class Workflows:
    """The programs and workers. run: a `Run` of the swarm without jobs."""

    def __init__(self, run, seed):
        self.run, self.rng = run, Random(seed)  # noqa: S311 - a seed has to repeat its case
        rng = self.rng
        queues = rng.choice((["w"], ["w"], ["w", "x"], ["w", "x", "y"]))
        self.has_keys, self.is_recursive = rng.choices((False, True), (3, 1), k=2)
        self.levels = [self._draw_level(number, rng.choice(queues)) for number in range(3)]
        self.queues = tuple(rng.sample(queues, len(queues)))
        self.slots, self.failing = rng.choice((1, 4, 30)), rng.choice((0, 0, 0.2))
        self.sleep_ms = rng.choice((0, 0, 60_000))
        self.step_bytes = rng.choice((0, 0, 3_000, 30_000))
        self.at_once = rng.choice((0, 0, 1, 2))
        self.concluded = 0

    def _draw_level(self, number, queue):
        rng = self.rng
        payload = b'"%d%s"' % (number, b"x" * rng.choice((0, 1_000) if number else (2_000, 6_000)))
        options = Options(max_attempts=1_000, group_keys=GroupKeys("k0") if self.has_keys else None)
        steps = rng.choice((("s",), ("s",), ("s", "t"), ("",))) if number < 2 else ()
        job = ops.NewJob("T" if self.is_recursive else f"T{number}", payload, queue, options)
        return Level(job, rng.randint(1, 3 // (len(steps) or 1)), steps)

    def _descendants(self, number=0):
        """What the descendants of one job of a level may borrow."""
        level, size = self.levels[number], Size()
        for _ in level.steps:
            each = Size(1, needed_by([self.levels[number + 1].job]) + CHILD_BYTES) + self._descendants(number + 1)
            size = sum([each] * level.width, size + Size(0, RESERVED_FOR_NEW_BYTES))
        return size

    def fill(self):
        """Set limits whose margin holds just one family, and add workflows up to them. Returns their number."""
        family, share = self._descendants(), constants.MARGIN_SHARE
        jobs_factor, bytes_factor = self.rng.choice(((100, 1), (100, 1), (1, 1), (1, 100)))
        self.run.perform(ops.SetBounds(family.jobs * share * jobs_factor, family.bytes * share * bytes_factor))
        while not isinstance(self.run.perform(ops.Enqueue([self._new_root()]))[0], Refusal):
            pass
        return self.run.state.live

    def _new_root(self):
        job = self.levels[0].job
        keys = GroupKeys(f"k{self.rng.randrange(3)}") if self.has_keys else None
        return ops.NewJob(job.type, job.payload, job.queue, Options(max_attempts=1_000, group_keys=keys))

    def finish(self, workflows):
        run, jobs = self.run, workflows * (1 + self._descendants().jobs)
        reached_ms = {}
        while run.now_ms < reached_ms.setdefault(self.concluded, run.now_ms) + STALLED_MS:
            if not run.state.live or not (self._work() or wait_for_timer(run, DAY_MS)):
                break
            if self.rng.random() < 0.01:
                run.restore()
        assert self.concluded == jobs, f"workflows never end in a full cluster\n{self.concluded} of {jobs} jobs did"
        run.check()

    def _work(self):
        """Lease some jobs, and let each do its next step. Returns whether there were any."""
        run = self.run
        run.now_ms += 10
        [dequeued] = run.perform(ops.Dequeue(self.slots, queues=self.queues))
        self._store_steps(dequeued.jobs)
        reports = [(job, self._report(job)) for job in self.rng.sample(dequeued.jobs, len(dequeued.jobs))]
        refused = []
        for (job, _), settled in zip(reports, run.perform(*[report for _, report in reports]), strict=True):
            if isinstance(outcome := settled.outcomes[0], Refusal):
                assert outcome.code == "queue_full", f"a report is refused as {outcome.code}"
                refused.append(ops.Held(job.id, job.lease_token, NO_ROOM_MS))
            else:
                self.concluded += outcome.status == "CONCLUDED"
        if refused:
            run.perform(ops.Release(refused))
        self._check_bounds([held.id for held in refused])
        return bool(reports)

    def _store_steps(self, jobs):
        """Let the first job of each family store a large step, with which it may have to wait for room."""
        steps = (("quote", b"1" * self.step_bytes),)
        reports = [ops.Report(job.id, job.lease_token, steps=steps) for job in jobs if job.payload[1:2] == b"0"]
        if self.step_bytes and reports:
            self.run.perform(ops.Progress(reports))

    def _report(self, job):
        lease, number = (job.id, job.lease_token), int(job.payload[1:2])
        level, done = self.levels[number], (job.details and job.details.steps) or {}
        if self.rng.random() < self.failing:
            return ops.Fail([ops.FailedAttempt(*lease, retry_in_ms=100)])
        if self.sleep_ms and done and "nap" not in done:
            return ops.Release([ops.Held(*lease, self.sleep_ms, "nap")])
        step = next((step for step in level.steps if step not in done), None)
        if step is None:
            return ops.Conclude([ops.Conclusion(*lease)])
        then = {"held": ops.Held(*lease, 9 * DAY_MS, step)} if step else {"conclusion": ops.Conclusion(*lease)}
        news = [self.levels[number + 1].job] * level.width
        return ops.Spawn([ops.Spawning(*lease, news, step, at_once=self.at_once if step else 0, **then)])

    def _check_bounds(self, waiting_ids):
        state = self.run.state
        assert state.margin.size.fits(Size(state.max_jobs // 4, state.max_bytes // 4)), "the margin is exceeded"
        for job in state.jobs.some(waiting_ids):
            tries = [change for change in job.details.changes[-4:] if change.error == NO_CAPACITY]
            assert len(tries) == 1, "a job that waits for room grows with each try"
