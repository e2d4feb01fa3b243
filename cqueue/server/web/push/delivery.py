"""Posts the jobs of one queue to its HTTP endpoint (the target), and concludes, releases or fails each by the response.

    2xx                      conclude, with the response as the result
    429, 503 and Retry-After release, which costs no attempt; the whole queue pauses for that time
    no connection            release, as the target got nothing; the queue's pause grows up to `UNREACHED_S_MAX`
    other or no response     fail: the queue's backoff and attempts apply

A lease is longer than the target's timeout, so it is still valid when the job is settled.
"""

import logging
import time
from contextlib import suppress
from typing import Any, Final

import gevent
from gevent import GreenletExit
from gevent.hub import Waiter
from gevent.pool import Pool

from cqueue import logs
from cqueue.errors import CqueueError
from cqueue.server.core.types import constants, operations
from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.results import Dequeued
from cqueue.server.core.types.settings import PushState
from cqueue.server.node.ipc import BY_REFERENCE, OPERATE, REFUSED, RESULT, SETTLE, Target, encode
from cqueue.server.web.auth.push_hosts import Forbidden, PushHosts
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.push.sender import PAUSE_S_MIN, ConnectFailed, Failed, RetryLater, Sender, Succeeded
from cqueue.server.web.replica.link import ReplicaLink, ReplicaReply
from cqueue.server.web.replica.references import Pins, spooled, take_pin
from cqueue.server.web.schemas import dequeue
from cqueue.server.web.schemas.fields import now_ms
from cqueue.server.web.schemas.job import job_json

CONSUMER: Final = "push"
"""The consumer name of push delivery."""
WAIT_MS: Final = 3_600_000
"""How long one request for jobs waits. It is long because each request is an entry in the log."""
LEASE_MS_BEYOND: Final = 10_000
"""Leases exceed the target's timeout by this much, to leave time to settle the job, if necessary with a new leader."""
AGAIN_S: Final = 0.5
"""Seconds before a failed request to the replica is repeated."""
FORBIDDEN_S: Final = 30.0
"""Seconds before a forbidden target is checked again."""
UNREACHED_S_MAX: Final = 30.0
"""Longest pause after a failed connection; the first lasts a second, and each is twice as long as the last."""
NOTES_S: Final = 1.0
"""Changes of the target's state are reported after this delay, so at most once a second."""

log = logs.of(__name__)

_Note = tuple[PushState, int, str | None]
"""State of the target, until when it applies, and the error; see `NotePush`."""


class Delivery:
    """Dequeues the jobs of one queue and sends them to its target, until `end` is called.

    resumes_s: the end of the current pause, on the monotonic clock.
    unreached_s: the length of the pause after the last failed connection; 0 once the target has responded.
    now, reported: the target's current state, and the state that was last reported to the cluster.
    """

    def __init__(self, link: ReplicaLink, target: Target, hosts: PushHosts) -> None:
        self.target = target
        self._link = link
        self._sender = Sender(target, hosts)
        self._under_way = Pool(target.concurrency)
        self._request_id: int | None = None
        self._resumes_s = self._unreached_s = 0.0
        self._now: _Note | None = None
        self._reported: _Note | None = None
        self._reporter: Any = None
        self._ended = False
        self._taker = gevent.spawn(self._take)

    def end(self) -> None:
        """Take no more jobs. Those in progress are completed."""
        self._ended = True
        if self._request_id is None:
            self._taker.kill()
        else:
            # The reply may already be on its way with jobs, which must be released.
            self._link.stop(self._request_id)

    @property
    def is_busy(self) -> bool:
        """Whether jobs are in progress."""
        return len(self._under_way) > 0

    def finish(self, patience_s: float) -> None:
        """Take no more jobs and wait for those in progress. Jobs that take longer than `patience_s` are released."""
        self.end()
        # The taker releases jobs that are on their way to it.
        gevent.wait([self._taker, *self._under_way], timeout=patience_s)
        self._under_way.kill()

    def _take(self) -> None:
        while self._may_go_on():
            pause_s = self._resumes_s - time.monotonic()
            if pause_s > 0:
                gevent.sleep(pause_s)
            elif self._is_allowed():
                self._under_way.wait_available()
                self._start_deliveries()

    def _start_deliveries(self) -> None:
        pins: Pins = {}
        jobs = self._next(self._under_way.free_count(), pins)
        if self._may_go_on() and time.monotonic() >= self._resumes_s:
            for job in jobs:
                self._under_way.spawn(self._deliver, job, pins)
        elif jobs:
            self._is_done(operations.Release.of_unbegun(jobs))

    def _may_go_on(self) -> bool:
        return not self._ended and not self._link.draining

    def _is_allowed(self) -> bool:
        try:
            self._sender.check()
        except Forbidden as error:
            self._pause("refused", str(error), FORBIDDEN_S)
            return False
        return True

    def _next(self, count: int, pins: Pins) -> list[Job]:
        lease_ms = self.target.timeout_ms + LEASE_MS_BEYOND
        wish = operations.Dequeue(min(count, constants.DEQUEUE_JOBS_MAX), lease_ms, CONSUMER, (self.target.queue,))
        waiter: Waiter[ReplicaReply] = Waiter()
        with suppress(CqueueError):
            self._request_id = self._link.post(waiter, OPERATE | BY_REFERENCE, encode(wish), WAIT_MS)
            try:
                _, outcome, _, data = take_pin(self._link, waiter.get(), pins)
            finally:
                self._request_id = None
            dequeued = dequeue.decode(data) if outcome == RESULT else None
            if isinstance(dequeued, Dequeued):
                return dequeued.jobs
        gevent.sleep(AGAIN_S)
        return []

    def _pause(self, state: PushState, error: str, pause_s: float) -> None:
        """Take no jobs for `pause_s` seconds, record the target's state, and stop the dequeue that is waiting."""
        self._resumes_s = max(self._resumes_s, time.monotonic() + pause_s)
        self._note(state, error, now_ms() + int(pause_s * 1000))
        if self._request_id is not None:
            self._link.stop(self._request_id)

    def _deliver(self, job: Job, pins: Pins) -> None:
        held = operations.Held(job.id, job.lease_token)
        try:
            body = spooled(job_json(job), pins)
            job.payload, job.details = b"", None  # The target may stall.
            answer = self._sender.send(job, body)
        except (CqueueError, Problem) as error:
            self._pause("backing_off", error.detail, PAUSE_S_MIN)
            self._settle(job, operations.Release.of_unbegun([job]))
        except Forbidden as error:
            self._pause("refused", str(error), FORBIDDEN_S)
            self._settle(job, operations.Release.of_unbegun([job]))
        except GreenletExit:
            self._settle(job, operations.Release([held]))
        else:
            if not isinstance(answer, ConnectFailed):
                self._unreached_s = 0.0
            match answer:
                case Succeeded(result):
                    self._note("taking")
                    self._settle(job, operations.Conclude([operations.Conclusion(job.id, job.lease_token, result)]))
                case Failed(why, text):
                    self._note("failing", why)
                    failed = operations.FailedAttempt(job.id, job.lease_token, f"{why}: {text}" if text else why)
                    self._settle(job, operations.Fail([failed]))
                case RetryLater(why, pause_s):
                    self._pause("backing_off", why, pause_s)
                    self._put_off(job)
                case ConnectFailed(why):
                    if time.monotonic() >= self._resumes_s:  # not for each job that was sent at the same time
                        self._unreached_s = min(max(2 * self._unreached_s, PAUSE_S_MIN), UNREACHED_S_MAX)
                        self._pause("backing_off", why, self._unreached_s)
                    self._settle(job, operations.Release([held]))

    def _put_off(self, job: Job) -> None:
        """Release a job with the shortest delay, so that a job that keeps returning joins the end of the line."""
        self._settle(job, operations.Release([operations.Held(job.id, job.lease_token, delay_ms=1)]))

    def _settle(self, job: Job, operation: operations.Operation) -> None:
        """Conclude, fail or release a job, and retry until the replica has answered.

        A lease outlasts an outage, so only a node that shuts down gives up at the time at which the lease would end.
        """
        while not self._is_done(operation) and (not self._link.draining or now_ms() < job.due_ms):
            gevent.sleep(AGAIN_S)

    def _is_done(self, operation: operations.Operation) -> bool:
        with suppress(CqueueError):
            return self._link.ask(SETTLE, encode(operation))[1] in {RESULT, REFUSED}
        return False

    def _note(self, state: PushState, error: str | None = None, until_ms: int = 0) -> None:
        """Record the target's state for the next report. During a pause, a state without `until_ms` is ignored."""
        if until_ms or time.monotonic() >= self._resumes_s:
            self._now = state, until_ms, error
            if self._now != self._reported and self._reporter is None:
                self._reporter = gevent.spawn_later(NOTES_S, self._report)

    def _report(self) -> None:
        """Report the target's state to the replicated state and to this node's log."""
        self._reporter, now = None, self._now
        if now is None or now == self._reported:
            return
        state, _, error = now
        if self._reported is None or self._reported[0] != state:
            level = logging.INFO if state == "taking" else logging.WARNING
            log.log(level, "push_state_changed", queue=self.target.queue, state=state, error=error)
        self._reported = now
        if not self._is_done(operations.NotePush(self.target.queue, *now)):
            self._reported = None
