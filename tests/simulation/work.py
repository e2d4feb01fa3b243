"""Measures the work of log entries and queries as lines of Python, so that the speed of the machine does not matter."""

import sys
from contextlib import contextmanager
from random import Random

from msgspec.structs import replace

from cqueue.server.core.handlers.dequeue import needs_index
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.results import Refusal
from tests.server.core.driver import Driver

TYPES = ("mail", "scan", "bill", "sync")


@contextmanager
def counting_lines(counts):
    """Append the number of lines that run in the block to the list `counts`."""
    lines = 0

    def count(_frame, _event, _argument):
        nonlocal lines
        lines += 1
        return count

    before = sys.gettrace()
    sys.settrace(count)
    try:
        yield
    finally:
        sys.settrace(before)
        counts.append(lines)


class Node(Driver):
    """Uses a state machine as a replica does. If `work` is a list, it gets the work of each entry and each query."""

    def __init__(self):
        super().__init__()
        self.work = None
        self.pick = Random(1).randrange  # noqa: S311 - not for secrets

    def step(self, function, *arguments):
        """Make one call, during which a replica would serve no other client."""
        if self.work is None:
            return function(*arguments)
        with counting_lines(self.work):
            return function(*arguments)

    def apply(self, data, stamp_ms=None):
        """Apply an entry, a millisecond after the previous entry."""
        self.now_ms += 1
        return self.step(super().apply, data, stamp_ms)

    def ask(self, *queries):
        """Answer each query."""
        for query in queries:
            self.step(self.machine.query, query, self.now_ms)

    def wait(self, ms, ticks_max=1_000):
        """Let time pass, and log the ticks that a leader would log."""
        self.now_ms += ms
        for _ in range(ticks_max):
            due_ms = self.step(self.machine.next_due_ms)
            if due_ms is None or due_ms > self.now_ms:
                return
            self.pass_time(0)

    def fill(self, count, options=lambda _: None, queue=lambda _: "default"):
        """Enqueue jobs of all types. The two functions get the number of each job."""
        jobs = [ops.NewJob(TYPES[self.pick(len(TYPES))], b"1", queue(at), options(at)) for at in range(count)]
        for start in range(0, count, 20):
            [result] = self.perform(ops.Enqueue(jobs[start : start + 20]))
            assert not isinstance(result, Refusal)

    def take(self, count=3, types=TYPES, lease_ms=30_000, **more):
        """Send the dequeue of a worker, and return its jobs."""
        dequeue = ops.Dequeue(count, lease_ms, "worker", types=types, knows_step_errors=True, **more)
        self.step(self.machine.available, dequeue, count)
        while needs_index(self.machine.state, dequeue):
            self.perform(replace(dequeue, count=0))
        return self.perform(dequeue)[0].jobs

    def take_all(self, **more):
        """Lease all jobs that may start."""
        return self.take(1_000, **more)

    def conclude_all(self, jobs):
        """Conclude leased jobs."""
        if jobs:
            self.perform(ops.Conclude([ops.Conclusion(job.id) for job in jobs]))

    def fail_all(self, jobs, **how):
        """Fail leased jobs."""
        if jobs:
            self.perform(ops.Fail([ops.FailedAttempt(job.id, None, "TimeoutError", **how) for job in jobs]))
